// SPDX-License-Identifier: GPL-2.0
//! What the client does without its server.
//!
//! Requests wait for an unreachable server, as on a hard NFS mount, and fail with `EIO` once the tie is severed. This host's own
//! directories, which the mounts cover, hold other people's files. They answer only for a *twin*: a mapped file that they had
//! too at the migration, unless it is locked. So a program keeps its code.

use crate::client::nodes::Side;
use crate::client::permissions::ACCESS_ACL;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::protocol::failed;
use crate::protocol::Answer;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use nix::errno::Errno;
use pmig_relay::files::Place;
use pmig_relay::view;
use pmig_sys::procfs;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;
use std::time::Instant;

/// How long the server may be unreachable before a restore fails.
const AWAY_LIMIT: Duration = Duration::from_secs(15);
/// How often requests are looked at while it is unreachable.
const AWAY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether a fatal signal waits for a task. The kernel waits for the answer to its request all the same.
fn is_dying(tid: u32) -> bool {
    let status = procfs::read_to_string(procfs::path::of(tid, "status")).unwrap_or_default();
    let pending = status.lines().find_map(|line| line.strip_prefix("SigPnd:"));
    let pending = pending.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
    pending.is_some_and(|set| set & 1 << (libc::SIGKILL - 1) != 0)
}

/// Returns whether a task is one of the agent's, which must not wait for a link that it has to make itself.
fn is_agent(tid: u32) -> bool {
    let status = procfs::read_to_string(procfs::path::of(tid, "status")).unwrap_or_default();
    let field = |name| {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next())
    };
    let comm = |pid| procfs::read_to_string(procfs::path::of(pid, "comm")).ok();
    field("Uid:") == Some("0")
        && field("Tgid:")
            .and_then(comm)
            .is_some_and(|name| name == "pmigctl\n")
}

impl Client {
    /// Returns whether a mapped file is read on this host. The restore knows those by their paths.
    pub(super) fn is_twin(&self, place: &Place) -> bool {
        self.origin.is_none() && self.setup.twins.contains(place)
    }

    /// Before a lock: replaces this host's copy of an open file, on which that would exclude nobody, with the home node's.
    /// If that fails, so does the lock.
    pub(super) fn leave_twin(&mut self, handle: Handle) {
        let file = self.files.get(&handle);
        let twin = file.filter(|file| file.side == Side::Local && !self.is_severed);
        let Some(place) = twin.and_then(|file| self.nodes.place(file.node)) else {
            return;
        };
        self.setup.twins.retain(|twin| *twin != place);
        let open = Request::Open {
            handle,
            target: Target::Path(place),
            flags: libc::O_RDONLY,
            mode: 0,
            creator: (0, 0),
        };
        let context = Context {
            is_restore: self.origin.is_none(),
            ..Context::default()
        };
        let sequel = move |client: &mut Self, answer: Answered| match (
            answer.outcome,
            client.files.get_mut(&handle),
        ) {
            _ if client.is_severed => {}
            (Outcome::Failed(number), _) => {
                let error = io::Error::from_raw_os_error(number);
                client.stream.report(&format!(
                    "cannot open a mapped file at home to lock it: {error}"
                ));
            }
            (_, Some(file)) => {
                file.side = Side::Home;
                client.tell(Side::Local, Request::Close(handle));
            }
            (_, None) => client.tell(Side::Home, Request::Close(handle)),
        };
        let caller = self.own_caller();
        self.call(caller, (open, context), &[], Box::new(sequel));
    }

    /// Returns the last known answer to a `stat`. A failed lookup would make the kernel drop the processes' dentry.
    fn remembered(&self, id: u64) -> Option<Answer> {
        let node = match &self.pending.get(&id)?.request {
            Request::Stat(Target::Path(place)) => self.nodes.at(place),
            Request::Stat(Target::Open(handle)) => self.nodes.get(self.files.get(handle)?.node),
            // The kernel goes on to the caller's capabilities.
            Request::GetXattr(_, Some(name)) if name == ACCESS_ACL.as_bytes() => {
                return Some(failed(Errno::EACCES))
            }
            _ => None,
        };
        Some((Outcome::Attributes(node?.attributes), Vec::new()))
    }

    /// Returns whether this host answers a request once the tie is severed: it reads a twin, or the operating system.
    pub(super) fn outlasts_sever(&self, request: &Request) -> bool {
        if let Some(handle) = request.handle() {
            let is_twin = self
                .files
                .get(&handle)
                .is_some_and(|own| own.side == Side::Local);
            return is_twin
                && (request.only_reads()
                    || matches!(request, Request::Flush(..) | Request::Sync(..)));
        }
        let is_system = |place: &&mut Place| {
            let path = Path::new("/").join(OsStr::from_bytes(&place.path));
            self.fill_in.is_some() && view::FILLED_IN.iter().any(|top| path.starts_with(top))
        };
        request.only_reads() && request.clone().places().iter().all(is_system)
    }

    /// Returns this host's answer to a request that was waiting for the server when the tie was severed.
    fn try_locally(&mut self, id: u64) -> Option<Answer> {
        let request = self.pending.get(&id)?.request.clone();
        self.outlasts_sever(&request)
            .then(|| self.apply_locally(id, request, &[]))?
    }

    fn waiting_for_home(&self) -> Vec<(u64, u32)> {
        let all = self
            .pending
            .iter()
            .filter(|(_, own)| own.side == Side::Home);
        all.map(|(id, own)| (*id, own.tid)).collect()
    }

    /// Answers what must not wait for an unreachable server. Returns when to look again.
    pub(super) fn watch_link(&mut self) -> Option<Duration> {
        if self.stream.is_linked() || self.is_severed {
            self.unlinked_at = None;
            return None;
        }
        let is_away = self.unlinked_at.get_or_insert_with(Instant::now).elapsed() >= AWAY_LIMIT;
        for (id, tid) in self.waiting_for_home() {
            let is_agent = self.origin.is_some() && is_agent(tid);
            if let Some(answer) = self.remembered(id).filter(|_| is_agent) {
                self.finish(id, Side::Home, answer);
                continue;
            }
            let answer = match () {
                () if is_agent => Some(failed(Errno::EIO)),
                () if tid != 0 && is_dying(tid) => Some(failed(Errno::EINTR)),
                () if is_away && self.origin.is_none() => Some(failed(Errno::EIO)),
                () => None,
            };
            if let Some(answer) = answer {
                self.finish(id, Side::Local, answer);
            }
        }
        (!self.pending.is_empty()).then_some(AWAY_INTERVAL)
    }

    /// Gives up the server.
    pub(super) fn sever(&mut self) {
        (self.is_severed, self.is_overdue) = (true, false);
        self.channels.reset();
        self.drop_leases();
        self.send_writes();
        for place in self
            .pending
            .values_mut()
            .flat_map(|own| own.request.places())
        {
            // No root has this number, so the request fails.
            let nowhere = Place {
                root: u32::MAX,
                path: Vec::new(),
            };
            *place = self.nodes.path_of(place).unwrap_or(nowhere);
        }
        self.invalidate_all();
        self.nodes.drop_numbers();
        for (id, _) in self.waiting_for_home() {
            let answer = self.try_locally(id).unwrap_or(failed(Errno::EIO));
            self.finish(id, Side::Local, answer);
        }
        self.stream.abandon();
        self.stream.finish();
    }
}
