// SPDX-License-Identifier: GPL-2.0
//! `pmigctl attach`

use crate::cmd::context::Context;
use nix::errno::Errno;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::unistd;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::job;
use pmig_sys::terminal;
use pmig_sys::terminal::Termios;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;

/// Ctrl-], as in telnet and `virsh console`.
const DETACH: u8 = 0x1d;

/// Keeps the user's terminal in raw mode.
struct RawMode<'a>(BorrowedFd<'a>, Termios);

impl Drop for RawMode<'_> {
    fn drop(&mut self) {
        // It fails only if the terminal has hung up.
        let _ = terminal::set_termios(self.0, self.1);
    }
}

/// Connects the user's terminal to that of a process.
pub(super) fn run(context: &Context, pid: u32) -> anyhow::Result<ExitStatus> {
    let stdin = io::stdin();
    let own = stdin.as_fd();
    let before = terminal::termios(own).map_err(|_| {
        Failure::new(
            FailureCode::NoRelay,
            "attach needs a terminal as its standard input",
        )
    })?;
    let (scrollback, master, loan) = Client::connect(&context.socket)?.attach(pid)?;
    writeln!(io::stderr(), "attached to {pid}; Ctrl-] detaches")?;
    let raw_mode = RawMode(own, before);
    terminal::set_termios(own, before.raw())?;
    show(&scrollback)?;
    let copied = copy(own, master.as_fd(), loan.as_fd());
    drop(raw_mode);
    writeln!(io::stderr(), "\n{}", copied?)?;
    Ok(ExitStatus::Success)
}

fn show(output: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(output).and_then(|()| out.flush())
}

/// Copies keys and output, and follows the window size. Returns why it has stopped.
fn copy(
    own: BorrowedFd<'_>,
    master: BorrowedFd<'_>,
    loan: BorrowedFd<'_>,
) -> io::Result<&'static str> {
    let signals = job::catch_signals()?;
    terminal::set_window(master, terminal::window(own)?)?;
    let (mut buffer, mut keys) = ([0; 4096], Vec::new());
    loop {
        let writable = if keys.is_empty() {
            PollFlags::empty()
        } else {
            PollFlags::POLLOUT
        };
        let mut entries =
            [own, master, signals.as_fd(), loan].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        entries[1].set_events(PollFlags::POLLIN | writable);
        poll(&mut entries, None::<u8>)?;
        let [has_keys, _, _, is_over] = entries.map(|entry| entry.any() != Some(false));
        // The master is non-blocking.
        match unistd::read(master, &mut buffer) {
            Ok(count @ 1..) => show(&buffer[..count])?,
            Err(Errno::EAGAIN) if !is_over => {}
            Err(Errno::EAGAIN) => {
                return Ok("detached: the process has ended or moved, or the agent has stopped")
            }
            _ => return Ok("detached: the process has ended or moved"),
        }
        if has_keys {
            let count = unistd::read(own, &mut buffer).unwrap_or(0);
            let typed = buffer[..count].split(|key| *key == DETACH).next();
            keys.extend_from_slice(typed.unwrap_or_default());
            if typed.map_or(0, <[u8]>::len) < count || count == 0 {
                // What does not fit now is dropped.
                let _ = unistd::write(master, &keys);
                return Ok("detached");
            }
        }
        if !keys.is_empty() {
            keys.drain(..unistd::write(master, &keys).unwrap_or(0));
        }
        while let Some(info) = signals.read_signal()? {
            match info.ssi_signo as i32 {
                libc::SIGWINCH => terminal::set_window(master, terminal::window(own)?)?,
                libc::SIGCONT | libc::SIGCHLD => {}
                _ => return Ok("detached"),
            }
        }
    }
}
