// SPDX-License-Identifier: GPL-2.0
//! Where a checkpoint is written: to a stream, or to a file that gets its name only when it is whole and synced.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::io::Read;
use std::net::Shutdown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;

use pmig_checkpoint::baseline::Baseline;
use pmig_checkpoint::encryption;
use pmig_checkpoint::reader::Checkpoint;
use pmig_checkpoint::series;
use pmig_checkpoint::series::Member;
use pmig_net::cancel::Cancel;
use pmig_net::transport::unix::UnixConnection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use tempfile::TempPath;

use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::Place;
use crate::api::checkpoint::JOB_FILE;
use crate::checkpoint::claims;
use crate::shared::checkpoints::ChainStamp;
use crate::shared::checkpoints::Stop;
use crate::shared::checkpoints::Store;
use crate::shared::folder::act;
use crate::shared::folder::Folder;
use pmig_host::stored_process::Process;

/// How many checkpoints of a series are kept by default.
const KEEP: u32 = 3;
/// How long a stream may take nothing.
const STALL_LIMIT: Duration = Duration::from_secs(60);
/// How often a wait for storage checks for cancellation.
const STEP: Duration = Duration::from_millis(50);

pub(crate) fn unwritable(error: io::Error) -> Failure {
    Failure::new(
        FailureCode::CheckpointUnwritable,
        format!("cannot write the checkpoint: {error}"),
    )
}

/// What a request has passed.
#[derive(Debug)]
pub(crate) enum Sink {
    Stream(UnixStream),
    Folder(Folder),
}

/// A checkpoint on its way to storage. Dropping it removes an unpublished file.
#[derive(Debug)]
pub(super) struct Output<'a> {
    sink: &'a Sink,
    request: &'a CheckpointRequest,
    job: &'a Process,
    name: OsString,
    partial: Option<TempPath>,
    /// Leads to the thread that encrypts and writes, so that a hung file system does not keep the processes frozen.
    pub(super) socket: UnixConnection,
    outcome: Receiver<io::Result<()>>,
}

fn stamp_of(chain: &[File]) -> io::Result<ChainStamp> {
    let stamp = |file: &File| {
        file.metadata()
            .and_then(|own| Ok((own.ino(), own.len(), own.modified()?)))
    };
    chain.iter().map(stamp).collect()
}

/// Fails if a series belongs to another process, which also fences a job that has been restored elsewhere.
pub(super) fn ensure_own(folder: &Folder, job: &Process) -> Result<(), Failure> {
    if folder.read(JOB_FILE).map_err(unwritable)?.as_ref() == Some(job) {
        return Ok(());
    }
    let text = format!(
        "{} has the checkpoints of another process; --force takes it over",
        folder.shown().display()
    );
    Err(Failure::new(FailureCode::CheckpointExists, text))
}

/// Returns the next file of a series, and what it can leave out.
fn next_in(
    folder: &Folder,
    store: &Store,
    job: &Process,
    forces: bool,
) -> Result<(Member, Baseline), Failure> {
    let last = folder.act(series::list).map_err(unwritable)?.pop();
    if last.is_none() || forces {
        folder.write(JOB_FILE, job, true).map_err(unwritable)?;
    }
    ensure_own(folder, job)?;
    let baseline = |path: &Path| {
        let chain = series::open_chain(path, last.ok_or(io::ErrorKind::NotFound)?)?;
        match store.take_baseline(job.pid) {
            Some((stamp, known)) if stamp == stamp_of(&chain)? => Ok(known),
            _ => Ok(Baseline::of(&Checkpoint::open(chain)?)?),
        }
    };
    // After a chain that is damaged or cannot be decrypted, a new one begins.
    let baseline = folder.act(baseline).ok().filter(Baseline::takes_increment);
    let number = last.map_or(1, |last| last.number.saturating_add(1));
    Ok((
        Member {
            number,
            is_increment: baseline.is_some(),
        },
        baseline.unwrap_or_default(),
    ))
}

fn ensure_free(folder: &Folder, name: &OsString, forces: bool) -> Result<(), Failure> {
    let remedy = match folder.act(|path| path.join(name).symlink_metadata()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(unwritable(error)),
        Ok(found) if !found.is_file() => ", and is no regular file; `-` writes to standard output",
        Ok(_) if forces => return Ok(()),
        Ok(_) => "; --force replaces it",
    };
    Err(Failure::new(
        FailureCode::CheckpointExists,
        format!("{} exists{remedy}", folder.shown().join(name).display()),
    ))
}

impl<'a> Output<'a> {
    /// Begins the file. Also returns the baseline, if it is one of a series.
    pub(super) fn begin(
        sink: &'a Sink,
        request: &'a CheckpointRequest,
        job: &'a Process,
        store: &Store,
    ) -> Result<(Self, Option<Baseline>), Failure> {
        let (name, baseline) = match (sink, &request.place) {
            (Sink::Stream(_), _) => ("-".into(), None),
            (Sink::Folder(folder), Place::File(name)) => {
                ensure_free(folder, name, request.forces).map(|()| (name.clone(), None))?
            }
            (Sink::Folder(folder), _) => {
                let (next, baseline) = next_in(folder, store, job, request.forces)?;
                (next.name().into(), Some(baseline))
            }
        };
        Ok((
            Self::start(sink, request, job, name).map_err(unwritable)?,
            baseline,
        ))
    }

    fn start(
        sink: &'a Sink,
        request: &'a CheckpointRequest,
        job: &'a Process,
        name: OsString,
    ) -> io::Result<Self> {
        let ((stream, mut from), (done, outcome)) = (UnixStream::pair()?, mpsc::channel());
        let (recipients, thread) = (
            request.settings.recipients.clone(),
            thread::Builder::new().name("pmig-output".into()),
        );
        let partial = match sink {
            Sink::Stream(client) => {
                let mut client = client.try_clone()?;
                client.set_write_timeout(Some(STALL_LIMIT))?;
                client.set_read_timeout(Some(STALL_LIMIT))?;
                let stalled = |error: io::Error| match error.kind() {
                    io::ErrorKind::WouldBlock => io::Error::other(format!(
                        "its reader has made no progress for {STALL_LIMIT:?}"
                    )),
                    _ => error,
                };
                thread.spawn(move || {
                    let sent = encryption::encrypt(&mut from, &client, &recipients);
                    done.send(
                        sent.and_then(|()| client.shutdown(Shutdown::Write))
                            .and_then(|()| client.read_exact(&mut [0]))
                            .map_err(stalled),
                    )
                })?;
                None
            }
            Sink::Folder(folder) => {
                let purpose = if request.place == Place::Series {
                    "".as_ref()
                } else {
                    name.as_os_str()
                };
                let ((file, path), user) =
                    (folder.begin(purpose)?.into_parts(), folder.user.clone());
                thread.spawn(move || {
                    let write = || {
                        encryption::encrypt(&mut from, &file, &recipients)
                            .and_then(|()| file.sync_data())
                    };
                    done.send(act(user.as_ref(), write))
                })?;
                Some(path)
            }
        };
        let socket = UnixConnection {
            stream,
            peer: String::new(),
        };
        Ok(Self {
            sink,
            request,
            job,
            name,
            partial,
            socket,
            outcome,
        })
    }

    fn folder(&self) -> Option<&'a Folder> {
        match self.sink {
            Sink::Folder(folder) => Some(folder),
            Sink::Stream(_) => None,
        }
    }

    fn series(&self) -> Option<(&'a Folder, Member)> {
        self.folder()
            .zip(Member::named(&self.name))
            .filter(|_| self.request.place == Place::Series)
    }

    pub(super) fn is_increment(&self) -> bool {
        self.series().is_some_and(|(_, member)| member.is_increment)
    }

    pub(super) fn path(&self) -> String {
        self.folder()
            .map(Folder::shown)
            .unwrap_or_default()
            .join(&self.name)
            .display()
            .to_string()
    }

    /// Returns the error of the storage, which a writer to the socket sees only as `EPIPE`.
    pub(super) fn error(&self) -> Option<Failure> {
        self.outcome.try_recv().ok()?.err().map(unwritable)
    }

    /// Waits until all data is stored.
    pub(super) fn sync(&self, cancel: &Cancel) -> Result<(), Failure> {
        self.socket
            .stream
            .shutdown(Shutdown::Write)
            .map_err(unwritable)?;
        loop {
            match self.outcome.recv_timeout(STEP) {
                Err(RecvTimeoutError::Timeout) => cancel.check()?,
                outcome => {
                    return outcome
                        .unwrap_or_else(|error| Err(io::Error::other(error)))
                        .map_err(unwritable)
                }
            }
        }
    }

    /// Returns the owner that the file system has given the file.
    pub(super) fn owner(&self) -> Result<Option<u32>, Failure> {
        let own = self.folder().zip(self.partial.as_ref());
        let status = own.map(|(folder, partial)| folder.act(|_| partial.metadata()));
        Ok(status.transpose().map_err(unwritable)?.map(|own| own.uid()))
    }

    /// Opens the synced file after those that it needs, unless it is a stream or encrypted.
    pub(super) fn chain(&self) -> Result<Option<Vec<File>>, Failure> {
        let own = self.folder().zip(self.partial.as_ref());
        let Some((folder, partial)) = own.filter(|_| self.request.settings.recipients.is_empty())
        else {
            return Ok(None);
        };
        let is_increment = self.is_increment();
        let open = |path: &Path| {
            let parent = is_increment
                .then(|| series::list(path))
                .transpose()?
                .and_then(|mut all| all.pop());
            let mut chain = parent.map_or(Ok(Vec::new()), |last| series::open_chain(path, last))?;
            chain.push(series::open(partial)?);
            Ok(Some(chain))
        };
        folder.act(open).map_err(unwritable)
    }

    /// Returns how a later agent finds out whether [`Self::publish`] has happened.
    pub(super) fn stop(&self) -> io::Result<Option<Stop>> {
        let Some((folder, partial)) = self.folder().zip(self.partial.as_ref()) else {
            return Ok(None);
        };
        Ok(Some(Stop {
            directory: folder.path()?.into(),
            mount_point: folder.mount_point()?,
            name: self.name.clone(),
            inode: folder.act(|_| partial.metadata())?.ino(),
            user: folder.user.clone(),
        }))
    }

    /// Gives the file its name.
    pub(super) fn publish(&mut self) -> Result<(), Failure> {
        self.series()
            .map_or(Ok(()), |(folder, _)| ensure_own(folder, self.job))?;
        let replaces = self.request.forces && self.series().is_none();
        let file = self.folder().zip(self.partial.take());
        file.map_or(Ok(()), |(folder, partial)| {
            folder
                .publish(partial, &self.name, replaces)
                .map_err(unwritable)
        })
    }

    /// Returns whether its open directory, which may have been removed or renamed, has no file of its name.
    pub(super) fn is_absent(&self) -> bool {
        let name = &self.name;
        let look = |folder: &Folder| folder.act(|path| path.join(name).symlink_metadata());
        self.folder().is_none_or(|folder| {
            look(folder).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        })
    }

    /// Removes old checkpoints of a series, and prepares the next one.
    pub(super) fn rotate(&self, store: &Store, baseline: Baseline) {
        let (Some((folder, member)), settings) = (self.series(), &self.request.settings) else {
            return;
        };
        let rotated = folder.act(|path| {
            if settings.every_ms.is_some() && !self.request.stops {
                store.keep_baseline(
                    self.job.pid,
                    folder.user.as_ref().map(|user| user.uid),
                    stamp_of(&series::open_chain(path, member)?)?,
                    baseline,
                );
            }
            series::prune(path, settings.keep.unwrap_or(KEEP).max(1) as usize)
        });
        if let Err(error) = rotated.and_then(|()| claims::prune_series(folder)) {
            tracing::warn!(%error, "cannot remove old checkpoints");
        }
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        // The client has gone, or the next attempt removes the file.
        let _ = match (self.sink, self.partial.take()) {
            (Sink::Stream(client), _) => client.shutdown(Shutdown::Both),
            (Sink::Folder(folder), partial) => {
                partial.map_or(Ok(()), |path| folder.act(|_| path.close()))
            }
        };
    }
}
