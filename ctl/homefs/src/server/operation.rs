// SPDX-License-Identifier: GPL-2.0
//! The system calls of one request. They need nothing of the [tracker](super::tracker), so a worker can make them.

use crate::automount;
use crate::credentials;
use crate::credentials::Credentials;
use crate::credentials::ALL_CAPABILITIES;
use crate::paths;
use crate::paths::Roots;
use crate::protocol::Context;
use crate::protocol::NodeNumber;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::protocol::Target;
use crate::protocol::OPEN_FOR_EXEC;
use crate::server::grants::Grants;
use crate::server::nodes::Remote;
use crate::server::opens;
use crate::server::opens::Writers;
use crate::store::Done;
use crate::store::Store;
use nix::sched;
use nix::sched::CloneFlags;
use nix::sys::stat::umask;
use nix::sys::stat::Mode;
use nix::unistd::AccessFlags;
use pmig_relay::files::Place;
use std::fs::File;
use std::io;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) session: SessionId,
    pub(super) id: u64,
    pub(super) context: Context,
    pub(super) request: Request,
    pub(super) places: Vec<Place>,
    pub(super) roots: Roots,
    /// The entries among the places that were not watched before.
    pub(super) new_entries: Vec<(NodeNumber, Vec<u8>)>,
    /// For an open: the file to find another writer of, and what is known of that.
    pub(super) opened: Option<(Arc<File>, Writers)>,
    /// For a close: see [`super::opens::Opens::sole_writer`].
    pub(super) closed: Option<NodeNumber>,
    /// For a write-back: whether to look for a rival.
    pub(super) is_search_due: bool,
}

/// What a request has come to.
pub(super) enum Effect {
    Done(Done),
    /// In place of a [`Done::File`] that only a worker may touch.
    Remote(Remote),
}

pub(super) struct Executed {
    /// With whether another process had the file of an open open for writing.
    pub(super) effect: io::Result<(Effect, bool)>,
    /// After a search for a rival: what the user has to be told.
    pub(super) search: Option<Option<String>>,
}

impl Operation {
    pub(super) fn run(&self, store: &mut Store, grants: &Grants, data: &[u8]) -> Executed {
        let mut run = || {
            let has_writer = match (&self.opened, &self.request) {
                (Some((path, known)), Request::Open { flags, .. }) => {
                    opens::has_writer(*known, store, path, *flags)?
                }
                _ => false,
            };
            // The usual one is empty.
            let wanted = self.context.umask;
            let usual = (wanted != 0).then(|| umask(Mode::from_bits_truncate(wanted)));
            let done = self.execute(store, grants, data);
            usual.map(umask);
            let done = match done {
                Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
                    self.execute_granted(store, grants)
                }
                done => done,
            };
            let done = done?;
            self.protect(store).inspect_err(|_| self.undo_open(store))?;
            Ok((Effect::Done(done), has_writer))
        };
        let effect = run();
        let search = self.search(store).unwrap_or_else(|error| {
            Some(Some(format!(
                "cannot find the writers of a mapped file: {error}"
            )))
        });
        Executed { effect, search }
    }

    /// Like [`Self::run`] in a worker. See [`Remote::of`] for `device`.
    pub(super) fn run_in_worker(
        &self,
        store: &mut Store,
        grants: &Grants,
        data: &[u8],
        device: Option<u64>,
    ) -> Executed {
        if self.context.umask != 0
            || matches!(self.request, Request::Create(..) | Request::Open { .. })
        {
            // Each changes the umask and the working directory for a moment, so the copy may have the main thread's.
            if let Err(errno) = sched::unshare(CloneFlags::CLONE_FS) {
                let (effect, search) = (Err(errno.into()), None);
                return Executed { effect, search };
            }
            umask(Mode::empty());
        }
        let mut executed = self.run(store, grants, data);
        if let Ok((effect, _)) = &mut executed.effect
            && let Effect::Done(Done::File(file)) = effect
        {
            match Remote::of(file, device) {
                Ok(Some(remote)) => *effect = Effect::Remote(remote),
                Ok(None) => {}
                Err(error) => {
                    executed.effect = Err(error);
                    self.undo_open(store);
                }
            }
        }
        executed
    }

    /// After an open: keeps a program from being overwritten. A restore opens it like any other file.
    fn protect(&self, store: &mut Store) -> io::Result<()> {
        match self.request {
            Request::Open { handle, flags, .. } if flags & OPEN_FOR_EXEC != 0 => {
                store.protect(self.session, handle)
            }
            Request::Open { handle, .. }
                if self.context.is_restore && self.request.only_reads() =>
            {
                match store.protect(self.session, handle) {
                    // So nobody runs it.
                    Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => Ok(()),
                    protected => protected,
                }
            }
            _ => Ok(()),
        }
    }

    /// Closes the file of an open whose answer is an error.
    pub(super) fn undo_open(&self, store: &mut Store) {
        if let Request::Open { handle, .. } = self.request {
            store.close(self.session, handle);
        }
    }

    /// Returns whether a path leads into another mount. That one is not asked.
    pub(super) fn crosses_mount(&self) -> bool {
        self.places.iter().any(|place| {
            let root = self.roots.0.get(&place.root);
            root.is_some_and(|root| paths::crosses_mount(root, &place.path))
        })
    }

    fn execute(&self, store: &mut Store, grants: &Grants, data: &[u8]) -> io::Result<Done> {
        let (session, roots) = (self.session, &self.roots);
        let looked_up = self.request.looked_up();
        if looked_up.is_some() || !matches!(self.request, Request::Stat(_)) {
            roots.0.values().try_for_each(|root| grants.check(root))?;
        }
        match (&self.request, looked_up) {
            (_, Some(place)) => automount::look_up(roots, place).map(Done::File),
            (Request::Write(handle, Some(start)), _) if self.context.is_write_back => {
                store.write_back((session, *handle), *start, data)
            }
            (
                Request::Open {
                    handle,
                    target,
                    flags,
                    ..
                },
                _,
            ) if flags & OPEN_FOR_EXEC != 0 => {
                let program = open_program(&store.find(roots, session, target)?, grants)?;
                store.insert(session, *handle, program)
            }
            (request, _) => store.execute(roots, (session, self.id), request.clone(), data),
        }
    }

    /// Carries out a request that the user may not make, if a restore needs it.
    fn execute_granted(&self, store: &mut Store, grants: &Grants) -> io::Result<Done> {
        let denied = || io::Error::from_raw_os_error(libc::EACCES);
        let root = |place: &Place| self.roots.0.get(&place.root).ok_or_else(denied);
        match &self.request {
            Request::Stat(Target::Path(place)) => {
                let found = grants.find(root(place)?, &place.path)?;
                found.map(Done::File).ok_or_else(denied)
            }
            Request::Open {
                handle,
                target: Target::Path(place),
                flags,
                ..
            } if self.context.is_restore && place.path.is_empty() => {
                let file = root(place)?;
                let opened = grants.open(file, *flags, store.is_open(file, *flags)?)?;
                store.insert(self.session, *handle, opened)
            }
            _ => Err(denied()),
        }
    }

    /// Returns [`Executed::search`].
    fn search(&self, store: &Store) -> io::Result<Option<Option<String>>> {
        let Some(handle) = self.request.handle().filter(|_| self.is_search_due) else {
            return Ok(None);
        };
        let file = store.file(self.session, handle)?;
        if !opens::may_have_rival(store, file)? {
            return Ok(None);
        }
        let Some(pid) = opens::find_rival(store, file)? else {
            return Ok(Some(None));
        };
        let path = paths::path_of(file)?;
        Ok(Some(Some(format!("{} is not shared memory with process {pid} of the home node, which has it open for writing: migrate the job home if they need that", path.display()))))
    }
}

/// Opens a file for `execve`. The caller need not be allowed to read it, but the job must: its host gets the content.
fn open_program(file: &File, grants: &Grants) -> io::Result<File> {
    paths::check_access(file, AccessFlags::X_OK)?;
    let open = || paths::reopen(file, libc::O_RDONLY);
    open().or_else(|_| {
        let widest = grants.rights.bound(Credentials {
            capabilities: ALL_CAPABILITIES,
            ..grants.rights.usual()
        });
        credentials::with(Some(&widest), open)?
    })
}
