// SPDX-License-Identifier: GPL-2.0
//! The two ends of a relay: the [`deputy`] on a process's home node, and the [`proxy`] on the host where it runs.
//!
//! ```text
//! parent, terminal, peers ── deputy ── agent ═══ TLS ═══ agent ── proxy ── process
//!                               ╚═══════ kTLS, for the data of a busy relay ══════╝
//! ```
//!
//! Both are the program `pmig-relay`. They hold all state, and the agents only carry [`frame`]s between them, so a relay
//! outlives either agent and any connection. [`stream`] makes the [`message`]s reliable. Each pipe, terminal or socket
//! is a [`channel`] with its own flow control. An agent reaches its local end through a [`mailbox`].
//!
//! The program is linked statically and executed from a memfd, because a deputy keeps the root directory and the
//! Landlock domain of its process, and may be unable to open any file.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod filter;
pub mod flow;
pub mod frame;
pub mod poll;
pub mod spec;
mod window;

mod doorbell;
pub mod files;
mod link;
pub mod message;

pub mod stream;
pub mod view;

pub mod setup;

// These import each other.
pub mod channel;
mod datagram;
mod passing;

pub mod channel_set;
pub mod homecoming;
pub mod mailbox;
mod terminal;

mod channels;
mod failure;
pub mod program;

mod deputy;
pub mod forwarder;
pub mod guard;
pub mod proxy;
mod session;

#[cfg(test)]
mod tests;

use crate::mailbox::Mailbox;
use crate::setup::Setup;
use pmig_sys::job::Startup;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use std::io;

/// The version of all formats of this crate. A relay keeps running the program that started it, whatever is installed
/// later, so they only ever grow: variants are added at the end, and fields never.
pub const VERSION: u32 = 1;

/// Runs one end of homefs, with the file descriptors of its setup.
pub type Homefs = fn(Mailbox, files::FilesSetup, Vec<std::os::fd::OwnedFd>) -> io::Result<()>;

/// Runs as what the first message in the mailbox describes.
pub fn run(startup: Startup, homefs: Homefs) -> io::Result<()> {
    let fd = std::env::var(DEPUTY_VARIABLE).ok();
    let fd = fd.and_then(|text| text.parse().ok());
    let fd = fd.ok_or_else(|| io::Error::other("only the pmig agent starts this program"))?;
    let ([own, spare], forker) = startup.keep_only(fd)?;
    // The user's other processes, which may be more confined, must not ptrace it. Nor does it dump core.
    nix::sys::prctl::set_dumpable(false)?;
    failure::linger_on_panic(false);
    let opened = match Mailbox::open(own, spare) {
        // The agent has given up before the setup.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(error),
        opened => opened.unwrap_or_else(|error| failure::linger(&error, false)),
    };
    let deputy = |mailbox, state, files, own_terminal| {
        deputy::run(mailbox, state, files, own_terminal, &forker)
            .or_else(|error| failure::linger(&error, false))
    };
    match opened {
        (mailbox, Setup::Deputy(setup), files) => deputy(mailbox, setup.into(), files, false),
        (mailbox, Setup::DeputyOfOwnTerminal(setup), files) => {
            deputy(mailbox, setup.into(), files, true)
        }
        (mailbox, Setup::Resumed(state), files) => deputy(mailbox, *state, files, false),
        (mailbox, Setup::Proxy(setup), files) => {
            failure::linger_on_panic(true);
            proxy::run(mailbox, *setup, files).or_else(|error| failure::linger(&error, true))
        }
        (mailbox, Setup::Files(setup), files) => {
            // A client that stays would block every access to its mounts.
            drop(std::panic::take_hook());
            let resumes = matches!(setup, files::FilesSetup::Resumed(_));
            homefs(mailbox, setup, files).inspect_err(|error| {
                if resumes {
                    mailbox::sign_failure(&error.to_string());
                }
            })
        }
        (mailbox, Setup::Forwarder { is_home }, _) => {
            // Nobody takes its end for that of a process, and its agent reports it.
            drop(std::panic::take_hook());
            forwarder::run(mailbox, is_home)
        }
        (mailbox, Setup::Session { uid }, _fifo) => session::run(&mailbox, uid),
        (_, Setup::Guards, mut files) => {
            drop(std::panic::take_hook());
            guard::serve(&forker, files.pop().ok_or(io::ErrorKind::InvalidData)?)
        }
        (mailbox, Setup::Trial, _) => {
            mailbox.sign(mailbox::STARTED);
            Ok(())
        }
    }
}
