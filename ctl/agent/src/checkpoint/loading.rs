// SPDX-License-Identifier: GPL-2.0
//! Watches a restored job while its memory is loaded, and kills it if some of that cannot be read.

use crate::agent::Agent;
use crate::checkpoint::api::PEER;
use crate::process::Process;
use pmig_host::process_tree;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_state::memory::postcopy::receiver::PostcopyTransfer;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// How often the job's processes are listed. A read is retried for much longer before it counts as failed.
const INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the memory of a restored job is loaded, or this agent leaves that to the next.
pub(super) fn await_memory(agent: &Agent, id: MigrationId, job: &Process) -> Result<(), Failure> {
    let transfer = agent.postcopy_table.get(id);
    let watched = watch(
        || {
            transfer
                .clone()
                .filter(|_| !agent.is_ended() && !agent.registry.is_stopping())
        },
        job.clone(),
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
            if let Err(failure) = watch(|| transfer.upgrade(), job) {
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
    job: Process,
) -> Result<(), Failure> {
    // One that dies of `SIGBUS` leaves orphans, which are no longer below it.
    let mut members = vec![job];
    while let Some(transfer) = transfer() {
        let is_over = transfer.wait(INTERVAL);
        let listed = extend(&mut members);
        if let Some(reason) = transfer.loss() {
            kill(&members)
                .and(listed)
                .map_err(system_error("a job that has lost memory"))?;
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

/// Replaces `members` by those that are alive, and their descendants.
fn extend(members: &mut Vec<Process>) -> io::Result<()> {
    let mut alive = Vec::new();
    for one in members.iter() {
        alive.extend(one.find()?.map(|_| one.pid));
    }
    let all = process_tree::below(&alive)?.into_iter();
    let all = all.filter_map(|pid| Process::of(pid).unless_gone().transpose());
    *members = all.collect::<io::Result<_>>()?;
    Ok(())
}

fn kill(members: &[Process]) -> io::Result<()> {
    for one in members {
        if let Some(pidfd) = one.find()? {
            process::pidfd_send_signal(pidfd.as_fd(), libc::SIGKILL).unless_gone()?;
        }
    }
    Ok(())
}
