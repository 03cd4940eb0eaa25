// SPDX-License-Identifier: GPL-2.0
//! The requests of a session that wait for a worker: behind their probes, or as a sync.

use crate::credentials;
use crate::credentials::Credentials;
use crate::protocol::failed;
use crate::protocol::failure;
use crate::protocol::Answer;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SocketRequest;
use crate::protocol::NO_REPLY;
use crate::server::grants::Grants;
use crate::server::probes::Call;
use crate::server::probes::Lane;
use crate::server::probes::Probe;
use crate::server::session::Session;
use crate::server::workers::Workers;
use crate::store;
use crate::store::SessionId;
use crate::store::Store;
use nix::errno::Errno;
use pmig_sys::file;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

/// The result of a request's probes, with its answer if the worker has carried it out.
pub(super) type Probed = io::Result<Option<Answer>>;

/// What a worker has done.
pub(super) enum Finished {
    /// The request with this ID.
    Sync(u64, io::Result<()>),
    /// The probes of this lane's first request.
    Probes(Lane, Probed),
}

/// Returns the file of a read or a write that needs nothing of the store.
fn transferable(store: &Store, session: SessionId, call: &Call) -> Option<Arc<File>> {
    let (Request::Read(handle, ..) | Request::Write(handle, _)) = call.request else {
        return None;
    };
    let file = store.shared_file(session, handle).ok()?;
    // A write must not land after the lock that guards it is released.
    let is_guarded = matches!(call.request, Request::Write(..)) && store.has_locks();
    let is_plain = !is_guarded
        && call.further.is_empty()
        && call.context.dentries.is_empty()
        && !call.context.is_write_back
        && !store.has_base(session, file).ok()?;
    is_plain.then(|| file.clone())
}

impl Session {
    /// Carries out a request, now or after its [probes](crate::server::probes).
    pub(super) fn apply_as(
        &mut self,
        (store, grants): (&mut Store, &Grants),
        id: u64,
        (caller, context): (Option<Credentials>, Context),
        mut request: Request,
        data: &[u8],
    ) {
        let caller = caller.or_else(|| match &request {
            Request::Socket(
                SocketRequest::Connect { user, .. } | SocketRequest::Kill { user, .. },
            ) => Some(user.clone().into()),
            _ => None,
        });
        let caller = caller.map(|claimed| grants.rights.bound(claimed));
        match &mut request {
            Request::Cancel(waiting) if self.lanes.cancel(*waiting) => {
                return self.answer(*waiting, &failed(Errno::EINTR))
            }
            Request::Forget(all) => self.lanes.postpone(all),
            _ => {}
        }
        let tracker = self.tracker.as_mut();
        // The request finds such an error itself, and a `Close` must not be lost for it.
        let probes = tracker.and_then(|own| own.probes(store, &context, &mut request).ok());
        let (lanes, probes): (Vec<_>, _) = probes.into_iter().flatten().unzip();
        let mut further = self.lanes.ahead_of(&request);
        let Some(lane) = further.pop().or(lanes.into_iter().next()) else {
            return self.apply_now((store, grants), id, (caller, context), request, data);
        };
        let call = Call {
            id,
            caller,
            context,
            request,
            data: data.to_vec(),
            further,
            transfer: None,
        };
        if self.lanes.push(lane.clone(), call, probes) {
            self.start_probes((store, grants), lane);
        }
    }

    /// Starts those of a lane's first request. While there is no thread for them, its requests block this one.
    fn start_probes(&mut self, (store, grants): (&mut Store, &Grants), lane: Lane) {
        while let Some(((call, probes), workers)) =
            self.lanes.first(&lane).zip(self.workers.as_mut())
        {
            let file = transferable(store, self.id, call).filter(|_| self.error.is_none());
            // One that has only followed another into this lane has no probes.
            let file = file.filter(|_| matches!(probes[..], [Probe::FileSystem(_)]));
            let own = lane.clone();
            let started = credentials::with(call.caller.as_ref(), || match file {
                Some(file) => {
                    let (request, data) = (call.request.clone(), call.data.clone());
                    let done = call.transfer.insert(Arc::default()).clone();
                    workers.start(move || {
                        let answer = store::transfer(&file, &request, &data);
                        done.get_or_init(|| ());
                        Finished::Probes(own, answer.map(Some))
                    })
                }
                None => {
                    let probes = probes.clone();
                    let run = move || probes.iter().try_for_each(Probe::run);
                    workers.start(move || Finished::Probes(own, run().map(|()| None)))
                }
            });
            if let Ok(Ok(())) = started {
                return;
            }
            self.apply_first((store, grants), &lane, Ok(None));
        }
    }

    fn apply_first(&mut self, with: (&mut Store, &Grants), lane: &Lane, probed: Probed) {
        match (self.lanes.pop(lane), probed) {
            (Some(call), Ok(None)) => {
                let of_caller = (call.caller, call.context);
                self.apply_now(with, call.id, of_caller, call.request, &call.data)
            }
            // Such a file is not watched, and so never exclusive.
            (Some(call), Ok(Some((Outcome::Written(count), _)))) => {
                self.answer(call.id, &(Outcome::Stored(count, false), Vec::new()))
            }
            (Some(call), Ok(Some(answer))) => self.answer(call.id, &answer),
            (Some(call), Err(error)) => self.answer(call.id, &failure(&error)),
            (None, _) => {}
        }
    }

    /// Carries out the next request whose probes are done. Returns whether there was one.
    pub(super) fn apply_probed(&mut self, (store, grants): (&mut Store, &Grants)) -> bool {
        let Some((lane, probed)) = self.probed.pop_front() else {
            return false;
        };
        self.apply_first((store, grants), &lane, probed);
        self.start_probes((store, grants), lane);
        true
    }

    pub(super) fn finish(&mut self, finished: Finished) {
        match finished {
            Finished::Sync(id, Ok(())) => self.answer_late(id, &(Outcome::Done, Vec::new())),
            Finished::Sync(id, Err(error)) => self.answer_late(id, &failure(&error)),
            Finished::Probes(lane, probed) => self.probed.push_back((lane, probed)),
        }
    }

    /// Completes the requests that wait for a worker, since they cannot be saved.
    pub(in crate::server) fn wait_for_workers(&mut self, store: &mut Store, grants: &Grants) {
        loop {
            while self.apply_probed((store, grants)) {}
            match self.workers.as_mut().and_then(Workers::wait) {
                Some(finished) => self.finish(finished),
                None => return,
            }
        }
    }

    /// Has a worker carry out `request` if it is a sync. Returns whether one does.
    pub(super) fn start_sync(&mut self, store: &Store, id: u64, request: &Request) -> bool {
        let (Request::Sync(handle, _) | Request::SyncFs(handle)) = request else {
            return false;
        };
        let file = store.file(self.id, *handle).and_then(File::try_clone);
        let (Ok(file), Some(workers), request) = (file, &mut self.workers, request.clone()) else {
            return false;
        };
        let work = move || Finished::Sync(id, store::sync(&file, &request));
        workers.start(work).is_ok()
    }

    /// Drops the waiting requests of a client that is gone. Its appends may have been delayed, and so have already returned:
    /// they go to new workers, since their mount may hang.
    pub(super) fn flush_appends(&mut self, store: &Store) {
        fn append(file: &File, call: &Call) {
            if let Some(done) = &call.transfer {
                return *done.wait();
            }
            let write = || file::write_at(file.as_fd(), &call.data, None);
            // As with a write-back after `close`, no caller can get the error.
            drop(credentials::with(call.caller.as_ref(), write));
        }
        self.workers = Workers::new().ok();
        for mut calls in std::mem::take(&mut self.lanes).into_queues() {
            // A write without an open file would have failed with `EBADF`.
            let file_of = |call: &Call| match call.request {
                Request::Write(handle, None) => store.file(self.id, handle).ok(),
                _ => None,
            };
            calls.retain(|call| file_of(call).is_some());
            let files: Vec<&File> = calls.iter().filter_map(file_of).collect();
            let copies: io::Result<Vec<File>> = files.iter().map(|own| own.try_clone()).collect();
            let calls = Arc::new(calls);
            let own = calls.clone();
            let started = copies.ok().zip(self.workers.as_mut());
            let started = started.map(|(copies, workers)| {
                workers.start(move || {
                    let all = copies.iter().zip(&*own);
                    all.for_each(|(file, call)| append(file, call));
                    Finished::Sync(NO_REPLY, Ok(()))
                })
            });
            // Without file descriptors or a thread for it, the server waits.
            if !matches!(started, Some(Ok(()))) {
                let all = files.into_iter().zip(&*calls);
                all.for_each(|(file, call)| append(file, call));
            }
        }
    }
}
