// SPDX-License-Identifier: GPL-2.0
//! Tells whether a vessel can claim a TID on this host.

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use pmig_host::error::VesselError;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use std::io;
use std::time::Duration;

/// How long a number without a task, a process group or a session may take to be freed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether a task of this host has this TID.
fn in_use(tid: u32) -> bool {
    // Equivalent to checking `/proc`, without a path walk for each of many threads.
    match i32::try_from(tid) {
        Ok(0) | Err(_) => false,
        Ok(tid) => kill(Pid::from_raw(tid), None) != Err(Errno::ESRCH),
    }
}

/// Returns whether a process has `number` as its PGID or SID.
fn has_members(number: u32) -> io::Result<bool> {
    for pid in tasks::processes()? {
        let stat = Stat::read(pid?).unless_unreadable()?;
        if stat.is_some_and(|stat| [stat.group(), stat.session()].contains(&Some(number))) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the first of `numbers` that is a TID, PGID or SID on this host. Waits for those that an ending task has yet to free.
pub fn first_taken(numbers: impl IntoIterator<Item = u32>) -> Result<Option<u32>, VesselError> {
    let deadline = Deadline::after(RELEASE_TIMEOUT);
    for number in numbers {
        while is_allocated(number) {
            if in_use(number)
                || has_members(number).map_err(VesselError::agent("list the processes"))?
            {
                return Ok(Some(number));
            }
            pause(number, deadline)?;
        }
    }
    Ok(None)
}

/// Fails unless `tids` are free by the `deadline`. An ending task frees its TID last, after it has woken `clear_child_tid`,
/// its pidfd and its parent (`release_task()`, kernel/exit.c).
pub fn wait_until_free(
    tids: impl IntoIterator<Item = u32>,
    deadline: Deadline,
) -> Result<(), VesselError> {
    for tid in tids {
        while is_allocated(tid) {
            pause(tid, deadline)?;
        }
    }
    Ok(())
}

fn is_allocated(number: u32) -> bool {
    // The first test needs no file descriptor.
    in_use(number) || process::is_pid_allocated(number)
}

fn pause(tid: u32, deadline: Deadline) -> Result<(), VesselError> {
    if !deadline.pause(Duration::from_micros(100)) {
        let what = format!("wait until TID {tid} is free");
        return Err(VesselError::agent(what)(io::ErrorKind::TimedOut.into()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn a_pgid_is_taken_while_it_has_members_and_a_timeout_is_an_error() {
        let spawn = |group| {
            Command::new("cat")
                .stdin(Stdio::piped())
                .process_group(group)
                .spawn()
        };
        let mut leader = spawn(0).expect("a leader");
        let group = leader.id();
        let mut member = spawn(group as i32).expect("a member");
        leader.wait().expect("reaped");
        assert_eq!(first_taken([group]).expect("an answer"), Some(group));
        assert!(wait_until_free([group], Deadline::after(Duration::ZERO)).is_err());
        member.wait().expect("reaped");
        assert_eq!(first_taken([group]).expect("an answer"), None);
    }
}
