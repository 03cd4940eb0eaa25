// SPDX-License-Identifier: GPL-2.0
//! Freezes a process tree, while its processes fork and exit.

use crate::host::common::failure;
use crate::host::common::members_with;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use std::collections::HashSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;

/// The timeout of one freeze request: a thread that cannot be frozen stalls all the others for this long.
const FREEZE_LIMIT: Duration = Duration::from_secs(5);
/// How long to wait for processes that are exiting while their tree is frozen.
const ENDING_LIMIT: Duration = Duration::from_millis(500);

/// How long to retry while another session holds a process. A survey holds it for less.
const HELD_LIMIT: Duration = Duration::from_millis(500);

fn forks_too_fast() -> Failure {
    Failure::new(
        FailureCode::FreezeFailed,
        "the process forks faster than its children can be frozen",
    )
}

/// A target's processes, and the module session in which they are frozen. Dropping it thaws them.
#[derive(Debug)]
pub(crate) struct Frozen {
    pub(crate) kernel: Box<dyn Kernel>,
    pub(crate) session: u32,
    pub(crate) migration: MigrationId,
    target: Target,
    /// The detached helpers of the target.
    pub(crate) helpers: Vec<u32>,
    /// All of them, while they are frozen.
    pub(crate) pids: Vec<u32>,
}

impl Frozen {
    /// Opens a session without freezing anything yet.
    pub(crate) fn new(
        mut kernel: Box<dyn Kernel>,
        migration: MigrationId,
        target: &Target,
    ) -> Result<Self, KernelError> {
        let session = kernel.session_new(Role::Source.into(), migration)?;
        Ok(Self {
            kernel,
            session,
            migration,
            target: target.clone(),
            helpers: Vec::new(),
            pids: Vec::new(),
        })
    }

    /// Freezes the tree. A frozen process cannot fork, so the tree is complete once every process found is frozen.
    pub(crate) fn freeze(&mut self, deadline: Duration) -> Result<(), Failure> {
        let begin = Instant::now();
        let end = begin + deadline;
        let mut ending = None;
        let mut frozen = HashSet::new();
        loop {
            // Read before the listing, which misses a child that is forked meanwhile.
            let born = process_tree::last_allocated_pid();
            let found = members_with(&self.target, &self.helpers)?;
            let known: HashSet<u32> = self.pids.iter().copied().collect();
            let new = |pid: &&u32| !known.contains(*pid);
            let new: Vec<u32> = found.iter().filter(new).copied().collect();
            // Some may have exited while others were being frozen.
            self.pids = found;
            let now = Instant::now();
            let may_have_missed = || {
                let has_forked = born.is_none() || process_tree::last_allocated_pid() != born;
                Ok::<_, Failure>(
                    has_forked
                        && process::has_others(&self.target, &self.pids)
                            .map_err(failure(FailureCode::SystemError))?,
                )
            };
            if new.is_empty() && may_have_missed()? {
                match now < end {
                    true => continue,
                    false => return Err(forks_too_fast()),
                }
            }
            if new.is_empty() {
                // A process whose parent exited during the freeze has been reparented out of the tree, and stays on
                // this host.
                let here: HashSet<u32> = self.pids.iter().copied().collect();
                let mut left = frozen.difference(&here);
                if left.any(|pid| !process_tree::is_ending(*pid)) {
                    self.thaw()?;
                    frozen.clear();
                    continue;
                }
                // An exiting process is not frozen, and briefly keeps references to files that the others share.
                if !self.pids.iter().copied().any(process_tree::is_ending) {
                    return Ok(());
                }
                if now > *ending.get_or_insert(now + ENDING_LIMIT) {
                    self.pids.retain(|pid| !process_tree::is_ending(*pid));
                    return Ok(());
                }
                thread::sleep(Duration::from_millis(1));
                continue;
            }
            let left = end.saturating_duration_since(now).min(FREEZE_LIMIT);
            if left.is_zero() {
                return Err(forks_too_fast());
            }
            match self.kernel.freeze(self.session, &new, left) {
                // A newly forked process has exited.
                Err(error)
                    if error.is_gone()
                        && members_with(&self.target, &self.helpers)? != self.pids =>
                {
                    self.pids.retain(|pid| !new.contains(pid));
                }
                // Or it is exiting: all others are frozen, and it is waited for above.
                Err(error)
                    if error.is_gone()
                        && !frozen.is_empty()
                        && new.iter().copied().all(process_tree::is_ending) => {}
                Err(error) if error.is_busy() && begin.elapsed() < HELD_LIMIT => {
                    self.pids.retain(|pid| !new.contains(pid));
                    thread::sleep(Duration::from_millis(1));
                }
                outcome => {
                    outcome?;
                    frozen.extend(new);
                    // If nothing has forked on this host and no member is exiting, which would reparent its children,
                    // another listing would find the same. It takes longer than the freeze, so skip it.
                    let is_same = born.is_some() && process_tree::last_allocated_pid() == born;
                    if is_same && !self.pids.iter().copied().any(process_tree::is_ending) {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Keeps the processes frozen until the result is dropped, but at most for `limit`: the survey may block on one of
    /// them, such as a FUSE server.
    pub(crate) fn hold(mut self, limit: Duration) -> FreezeGuard {
        let (end, is_over) = mpsc::channel();
        let expired = Arc::new(AtomicBool::new(false));
        let flag = expired.clone();
        let thread = thread::spawn(move || {
            // Nothing is ever sent.
            flag.store(
                is_over.recv_timeout(limit) == Err(RecvTimeoutError::Timeout),
                Ordering::Relaxed,
            );
            // On failure the session still ends when its owner closes it.
            let _ = self.kernel.session_end(self.session);
        });
        FreezeGuard {
            end: Some(end),
            expired,
            thread: Some(thread),
        }
    }

    /// Thaws the processes. They can be frozen again.
    pub(crate) fn thaw(&mut self) -> Result<(), KernelError> {
        self.kernel.session_end(self.session)?;
        self.session = self
            .kernel
            .session_new(Role::Source.into(), self.migration)?;
        self.pids.clear();
        Ok(())
    }
}

/// Keeps processes frozen for a limited time.
#[derive(Debug)]
pub(crate) struct FreezeGuard {
    end: Option<Sender<()>>,
    expired: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FreezeGuard {
    /// Returns a function that tells, after the drop, whether the time had run out before it.
    pub(crate) fn has_expired(&self) -> impl Fn() -> bool + use<> {
        let expired = self.expired.clone();
        move || expired.load(Ordering::Relaxed)
    }
}

impl Drop for FreezeGuard {
    fn drop(&mut self) {
        drop(self.end.take());
        // They are thawed when the join returns.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
