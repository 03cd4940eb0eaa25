// SPDX-License-Identifier: GPL-2.0
//! Turns `pmigctl restore` into the deputy of its job: it relays the terminal and the standard streams, forwards signals, and
//! stops and exits as the job does.

use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::FdFlag;
use nix::sys::stat::fstat;
use nix::unistd::getpgrp;
use pmig_relay::mailbox;
use pmig_relay::setup::Setup;
use pmig_resources::ties::checkpoint::CallerFile;
use pmig_resources::ties::checkpoint::CallerFiles;
use pmig_resources::ties::checkpoint::CallerSetup;
use pmig_sys::procfs;
use pmig_sys::terminal;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

fn open(which: CallerFile) -> io::Result<OwnedFd> {
    match which {
        CallerFile::Terminal => File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/tty")
            .map(OwnedFd::from),
        CallerFile::Stream(0) => io::stdin().as_fd().try_clone_to_owned(),
        CallerFile::Stream(1) => io::stdout().as_fd().try_clone_to_owned(),
        CallerFile::Stream(_) => io::stderr().as_fd().try_clone_to_owned(),
    }
}

/// Describes the terminal and the standard streams of this process.
pub(super) fn own_files() -> CallerFiles {
    let device = |which| terminal::device(open(which).ok()?.as_fd()).ok();
    let inode = |fd| {
        fstat(open(CallerFile::Stream(fd)).ok()?)
            .ok()
            .map(|own| (own.st_dev, own.st_ino))
    };
    let controlling = device(CallerFile::Terminal);
    let stream = |fd| match fd {
        _ if controlling.is_some() && device(CallerFile::Stream(fd)) == controlling => {
            CallerFile::Terminal
        }
        // One channel keeps the order of their lines.
        2 if inode(1) == inode(2) => CallerFile::Stream(1),
        _ => CallerFile::Stream(fd),
    };
    CallerFiles {
        has_terminal: controlling.is_some(),
        streams: [0, 1, 2].map(stream),
    }
}

/// Executes the relay `program` with the two ends of its mailbox.
pub(super) fn become_deputy(
    job: CallerSetup,
    [program, agents, own]: [OwnedFd; 3],
) -> io::Result<Infallible> {
    if let Some(termios) = job.termios {
        let tty = open(CallerFile::Terminal)?;
        if terminal::foreground(tty.as_fd())? == getpgrp().as_raw() as u32 {
            // The speed and the framing are the line's.
            let now = terminal::termios(tty.as_fd())?;
            terminal::set_termios(
                tty.as_fd(),
                terminal::Termios {
                    control: now.control,
                    speeds: now.speeds,
                    ..termios
                },
            )?;
        }
    }
    let files = job
        .files
        .into_iter()
        .map(open)
        .collect::<io::Result<Vec<_>>>()?;
    let passed: Vec<_> = [&agents]
        .into_iter()
        .chain(&files)
        .map(AsFd::as_fd)
        .collect();
    mailbox::send(agents.as_fd(), &Setup::Deputy(job.setup), &passed)?;
    fcntl(&own, FcntlArg::F_SETFD(FdFlag::empty()))?;
    let mut relay = Command::new(procfs::path::own_fd(program.as_raw_fd()));
    relay
        .arg0("pmigctl")
        .args(std::env::args_os().skip(1))
        .env(DEPUTY_VARIABLE, own.as_raw_fd().to_string());
    Err(relay.exec())
}
