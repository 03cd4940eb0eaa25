// SPDX-License-Identifier: GPL-2.0
//! A stand-in: it has the PID, the name, the arguments and the user of a migrated process on its home node, so that `ps`,
//! `pgrep` and `kill` find that. It writes each signal to its parent, the server, and ends with it.

use nix::sys::prctl;
use nix::unistd;
use nix::unistd::Pid;
use pmig_relay::files::StandIn;
use pmig_relay::poll;
use pmig_sys::job;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How often it tries to join its process group, whose leader may come later.
const JOIN_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn run(own: StandIn, server: OwnedFd) -> io::Result<()> {
    let signals = job::catch_signals()?;
    let ([real, effective, saved], gid) = (own.uids.map(Into::into), own.gid.into());
    unistd::setgroups(&[])?;
    unistd::setresgid(gid, gid, gid)?;
    unistd::setresuid(real, effective, saved)?;
    prctl::set_dumpable(false)?;
    prctl::set_name(&CString::new(own.name)?)?;
    let mut group = own.group.map(|id| Pid::from_raw(id as i32));
    loop {
        group.take_if(|id| unistd::setpgid(Pid::this(), *id).is_ok());
        let mut entries = [server.as_fd(), signals.as_fd()].map(|fd| poll::entry(fd, libc::POLLIN));
        job::poll(&mut entries, group.map(|_| JOIN_INTERVAL))?;
        if entries[0].revents != 0 {
            return Ok(());
        }
        // init signals all processes at a shutdown, and this one is not of this host any more.
        if let Some(info) = signals.read_signal()?.filter(|info| info.ssi_pid != 1) {
            unistd::write(&server, &[info.ssi_signo as u8])?;
        }
    }
}
