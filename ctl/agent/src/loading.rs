// SPDX-License-Identifier: GPL-2.0
//! Watches a restored job while its memory is loaded, and kills it if some of that cannot be read.

use crate::agent::Agent;
use crate::api::checkpoint::PEER;
use pmig_host::process_tree;
use pmig_host::stored_process::Process;
use pmig_host::view;
use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// How often the transfer is asked whether it has lost memory.
const INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the memory of a restored job is loaded, or this agent leaves that to the next.
pub(crate) fn await_memory(agent: &Agent, id: MigrationId, job: &Process) -> Result<(), Failure> {
    let transfer = agent.postcopy_table.get(id);
    let watched = watch(
        || {
            transfer
                .clone()
                .filter(|_| !agent.is_ended() && !agent.registry.is_stopping())
        },
        job,
    );
    // This forgets a transfer that is over.
    agent.postcopy_table.has(id);
    watched
}

/// Goes on watching the job `pid`, if the post-copy `id` of a previous agent is a restore.
pub(crate) fn resume(agent: &Agent, id: MigrationId, pid: u32) {
    let entry = agent.journal.entry(id, Role::Destination);
    let transfer = agent.postcopy_table.get(id);
    let Some(transfer) = transfer.filter(|_| entry.is_some_and(|own| own.peer.host == PEER)) else {
        return;
    };
    let transfer = Arc::downgrade(&transfer);
    let start = |job| {
        thread::Builder::new().spawn(move || {
            if let Err(failure) = watch(|| transfer.upgrade(), &job) {
                tracing::error!(pid, %failure, "a restore has failed");
            }
        })
    };
    if let Err(error) = Process::of(pid).and_then(start) {
        tracing::error!(pid, %error, "cannot watch a restored job; an access to unreadable memory raises SIGBUS");
    }
}

fn watch(
    transfer: impl Fn() -> Option<Arc<dyn PostcopyTransfer>>,
    job: &Process,
) -> Result<(), Failure> {
    // Before the first process can die of `SIGBUS`. An error matters only if memory is lost.
    let members = Members::of(job);
    while let Some(transfer) = transfer() {
        let is_over = transfer.wait(INTERVAL);
        if let Some(reason) = transfer.loss() {
            members
                .and_then(|members| members.kill())
                .map_err(system_error("cannot kill a job that has lost memory"))?;
            let code = match transfer.is_damaged() {
                true => FailureCode::CheckpointDamaged,
                false => FailureCode::CheckpointUnreadable,
            };
            return Err(Failure::new(
                code,
                format!("the job is killed, because its memory cannot be read: {reason}"),
            ));
        }
        if is_over {
            break;
        }
    }
    Ok(())
}

/// The processes of a restored job. Its orphans are known by the time namespace that the restore has created.
struct Members {
    first: Process,
    /// `None` if its clocks happened to need no offset.
    namespace: Option<File>,
    /// Its proxy and the init of its PID namespace, which must live to report its end.
    ancestors: Vec<u32>,
}

impl Members {
    fn of(job: &Process) -> io::Result<Self> {
        let namespace = File::open(procfs::path::ns(process_tree::first_alive(job.pid), "time"))?;
        let host = fs::metadata(procfs::path::ns(procfs::path::SELF, "time"))?;
        if job.has_ended()? {
            return Err(io::Error::other("its first process has ended"));
        }
        Ok(Self {
            first: job.clone(),
            namespace: (namespace.metadata()?.ino() != host.ino()).then_some(namespace),
            ancestors: process_tree::lineage(job.pid).split_off(1),
        })
    }

    fn is_in_namespace(&self, pid: u32) -> io::Result<bool> {
        let Some(namespace) = &self.namespace else {
            return Ok(false);
        };
        Ok(view::namespace(pid, "time")? == Some(namespace.metadata()?.ino()))
    }

    fn kill(&self) -> io::Result<()> {
        let mut killed = Vec::new();
        // Until none has forked meanwhile.
        loop {
            let before = killed.len();
            let mut roots = Vec::from_iter(self.first.find()?.map(|_| self.first.pid));
            for pid in tasks::processes()? {
                let pid = pid?;
                if self.is_in_namespace(pid)? && !self.ancestors.contains(&pid) {
                    roots.push(pid);
                }
            }
            for pid in process_tree::below(&roots)? {
                let Some(member) = Process::of(pid)
                    .unless_gone()?
                    .filter(|member| !killed.contains(member))
                else {
                    continue;
                };
                if let Some(pidfd) = member.find()? {
                    process::pidfd_send_signal(pidfd.as_fd(), libc::SIGKILL).unless_gone()?;
                }
                killed.push(member);
            }
            if killed.len() == before {
                return Ok(());
            }
        }
    }
}
