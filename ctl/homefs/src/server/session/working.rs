// SPDX-License-Identifier: GPL-2.0
//! Gives the requests of a session to its workers, and takes their results.

use crate::automount;
use crate::credentials;
use crate::paths::Inode;
use crate::protocol::failure;
use crate::protocol::Answer;
use crate::protocol::NodeNumber;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::server::grants::Grants;
use crate::server::lanes::Call;
use crate::server::lanes::Lane;
use crate::server::lanes::Step;
use crate::server::nodes::Remote;
use crate::server::operation::Effect;
use crate::server::operation::Executed;
use crate::server::operation::Operation;
use crate::server::session::Session;
use crate::server::workers::Workers;
use crate::store;
use crate::store::Done;
use crate::store::Store;
use nix::errno::Errno;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

/// What a worker has done for the first request of a lane.
pub(super) enum Work {
    /// The root of the mount, and what is known of it if it is remote.
    Mounted(NodeNumber, io::Result<(File, Option<Remote>)>),
    Executed(Box<Operation>, Executed),
    /// The request of a client without a tracker.
    Answered(Option<Answer>),
    /// Nothing, because the path leaves the lane's file system.
    Crossed,
}

/// A part of the store, with the inode that it was lent for.
type Part = (Option<Inode>, Store);

/// What a worker has done.
pub(super) enum Finished {
    /// The request with this ID.
    Sync(u64, io::Result<()>),
    Step(Lane, Box<(Work, Option<Part>)>),
    /// It has tried the locks that are waited for.
    Retry(Box<Part>),
}

impl Session {
    pub(super) fn start(
        &mut self,
        with: (&mut Store, &Arc<Grants>),
        lane: Lane,
        mut call: Call,
        step: Step,
    ) {
        self.started_at = Instant::now();
        let caller = call.caller.clone();
        let start = || match step {
            Step::Mount(number) => self.start_mount(&lane, number),
            Step::Run(inode) => self.start_run(with, &lane, &mut call, inode),
            Step::Follow => Err(Errno::EINVAL.into()),
        };
        match credentials::with(caller.as_ref(), start).and_then(|started| started) {
            Ok(ControlFlow::Continue(())) => self.lanes.start(lane, call),
            Ok(ControlFlow::Break(outcome)) => self.answer_late(call.id, &(outcome, Vec::new())),
            Err(error) => self.answer_late(call.id, &failure(&error)),
        }
    }

    fn start_mount(&mut self, lane: &Lane, number: NodeNumber) -> io::Result<ControlFlow<Outcome>> {
        let both = self.tracker.as_mut().zip(self.workers.as_mut());
        let ((tracker, workers), lane) = (both.ok_or(Errno::EIO)?, lane.clone());
        let trigger = tracker.nodes.open(number)?;
        workers.run(move || {
            let root = automount::mount(&trigger);
            let found = root.and_then(|root| Remote::of(&root, None).map(|own| (root, own)));
            Finished::Step(lane, Box::new((Work::Mounted(number, found), None)))
        });
        Ok(ControlFlow::Continue(()))
    }

    /// Breaks with the outcome of a request that needs no worker after all.
    fn start_run(
        &mut self,
        (store, grants): (&mut Store, &Arc<Grants>),
        lane: &Lane,
        call: &mut Call,
        inode: Option<Inode>,
    ) -> io::Result<ControlFlow<Outcome>> {
        let workers = self.workers.as_mut().ok_or(Errno::EIO)?;
        let (request, key) = (call.request.clone(), (self.id, call.id));
        let begun = self.tracker.as_mut().map(|own| {
            own.begin(
                store,
                grants,
                call.id,
                call.context.clone(),
                request.clone(),
            )
        });
        let operation = match begun.transpose()? {
            Some(ControlFlow::Break(outcome)) => return Ok(ControlFlow::Break(outcome)),
            Some(ControlFlow::Continue(operation)) => Some(operation),
            None => None,
        };
        let device = match lane {
            Lane::Device(device) => Some(*device),
            _ => None,
        };
        let must_stay = device.is_some() && request.only_reads();
        let (lane, grants, roots) = (lane.clone(), grants.clone(), self.roots.clone());
        let (mut part, data) = (store.lend(inode), std::mem::take(&mut call.data));
        workers.run(move || {
            let work = match operation {
                Some(own) if must_stay && own.crosses_mount() => Work::Crossed,
                Some(own) => {
                    let executed = own.run_in_worker(&mut part, &grants, &data, device);
                    Work::Executed(Box::new(own), executed)
                }
                None => Work::Answered(part.apply(&roots, key, request, &data)),
            };
            part.retry_remote();
            Finished::Step(lane, Box::new((work, Some((inode, part)))))
        });
        Ok(ControlFlow::Continue(()))
    }

    /// Has workers try the locks on remote files that this session waits for.
    pub(super) fn start_retries(&mut self, store: &mut Store) {
        let Some(workers) = &mut self.workers else {
            return;
        };
        for inode in store.awaited_remote(self.id) {
            self.started_at = Instant::now();
            let mut part = store.lend(Some(inode));
            workers.run(move || {
                part.retry_remote();
                Finished::Retry(Box::new((Some(inode), part)))
            });
        }
    }

    pub(super) fn finish(&mut self, store: &mut Store, finished: Finished) {
        match finished {
            Finished::Sync(id, Ok(())) => self.answer_late(id, &(Outcome::Done, Vec::new())),
            Finished::Sync(id, Err(error)) => self.answer_late(id, &failure(&error)),
            Finished::Retry(part) => {
                self.retried_at = Instant::now();
                store.take_back(part.0, part.1);
            }
            Finished::Step(lane, done) => {
                let (work, part) = *done;
                part.into_iter()
                    .for_each(|(inode, part)| store.take_back(inode, part));
                if let Some(call) = self.lanes.finish(&lane) {
                    self.finish_step(store, lane, call, work);
                }
                // It is that of a request without an answer.
                store.bound = None;
            }
        }
    }

    fn finish_step(&mut self, store: &mut Store, lane: Lane, mut call: Call, work: Work) {
        if matches!(call.request, Request::Open { .. }) && (self.is_over || self.error.is_some()) {
            self.has_to_release = true;
        }
        let (id, caller) = (call.id, call.caller.clone());
        let finish = || match (work, &mut self.tracker) {
            (Work::Answered(answer), _) => answer.iter().for_each(|own| self.answer(id, own)),
            (Work::Executed(_, executed), None) => match executed.effect {
                Ok((Effect::Done(Done::Answer(answer)), _)) => self.answer(id, &answer),
                Ok(_) => {}
                Err(error) => self.answer(id, &failure(&error)),
            },
            (_, None) => {}
            (Work::Crossed, _) => {
                call.crosses_mount = true;
                self.lanes.put_back(lane, call);
            }
            (Work::Mounted(number, found), Some(tracker)) => {
                match found.and_then(|(root, remote)| tracker.nodes.enter(number, &root, remote)) {
                    Ok(()) => {
                        call.mounted.push(number);
                        self.lanes.put_back(lane, call);
                    }
                    Err(error) => self.answer(id, &failure(&error)),
                }
            }
            (Work::Executed(operation, executed), Some(tracker)) => {
                let answer = tracker.finish(store, &operation, executed);
                self.conclude(store, call, false, answer);
            }
        };
        if let Err(error) = credentials::with(caller.as_ref(), finish) {
            self.answer(id, &failure(&error));
        }
    }

    /// Returns whether a request is in a lane or has a worker.
    pub(in crate::server) fn is_busy(&self) -> bool {
        self.has_to_release
            || !self.lanes.is_empty()
            || self.workers.as_ref().is_some_and(Workers::is_busy)
    }

    /// Waits for the next worker, if one runs.
    pub(in crate::server) fn wait_for_worker(&mut self, store: &mut Store) {
        if let Some(finished) = self.workers.as_mut().and_then(Workers::wait) {
            self.finish(store, finished);
        }
    }

    /// Has a worker carry out `request` if it is a sync, which holds up no lane. Returns whether it is.
    pub(super) fn start_sync(&mut self, store: &Store, id: u64, request: &Request) -> bool {
        let Some(handle) = request.handle().filter(|_| request.is_sync()) else {
            return false;
        };
        let file = store.file(self.id, handle).and_then(File::try_clone);
        match (file, &mut self.workers, request.clone()) {
            (Ok(file), Some(workers), request) => {
                workers.run(move || Finished::Sync(id, store::sync(&file, &request)));
                true
            }
            // Without a file descriptor for it, the server waits.
            _ => false,
        }
    }
}
