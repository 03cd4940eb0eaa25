// SPDX-License-Identifier: GPL-2.0
//! The leader of a user's logind session. The end of his last session removes his IPC objects and runtime files, also
//! those of jobs that have none. So it stays while he has a process or such an object. A system user's stays for his file servers.

use crate::mailbox;
use crate::mailbox::Mailbox;
use crate::program;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn run(mailbox: &Mailbox, uid: u32) -> io::Result<()> {
    nix::sys::prctl::set_name(program::SESSION)?;
    mailbox.sign(mailbox::STARTED);
    loop {
        thread::sleep(INTERVAL);
        if !is_needed(uid).unwrap_or(true) {
            return Ok(());
        }
    }
}

/// Returns the entries of a directory that a user owns.
fn owned(directory: &str, uid: u32) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).unless_gone()?.into_iter().flatten() {
        let entry = entry?;
        all.extend(
            entry
                .metadata()
                .unless_gone()?
                .filter(|own| own.uid() == uid)
                .map(|_| entry.path()),
        );
    }
    Ok(all)
}

fn is_needed(uid: u32) -> io::Result<bool> {
    let processes = owned(procfs::path::PROC, uid)?;
    // A system user always has processes.
    if uid <= program::LAST_SYSTEM_UID {
        let pids = processes
            .iter()
            .filter_map(|path| path.file_name()?.to_str()?.parse().ok());
        for pid in pids {
            if program::is_named(pid, program::FILE_SERVER)? {
                return Ok(true);
            }
        }
        return Ok(false);
    }
    for process in processes {
        // His manager ends with the session.
        let cgroups = fs::read_to_string(process.join("cgroup")).unless_gone()?;
        if cgroups.is_some_and(|own| !own.contains(&format!("/user@{uid}.service/"))) {
            return Ok(true);
        }
    }
    for kind in ["shm", "sem", "msg"] {
        let table = fs::read_to_string(format!("{}/sysvipc/{kind}", procfs::path::PROC))
            .unless_gone()?
            .unwrap_or_default();
        let mut rows = table.lines().map(str::split_whitespace);
        let column = rows
            .next()
            .and_then(|mut names| names.position(|name| name == "uid"));
        if column
            .is_some_and(|column| rows.any(|mut row| row.nth(column) == Some(&uid.to_string())))
        {
            return Ok(true);
        }
    }
    Ok(!(owned("/dev/shm", uid)?.is_empty() && owned("/dev/mqueue", uid)?.is_empty()))
}
