// SPDX-License-Identifier: GPL-2.0
//! homefs: the files of the home node, as a migrated process sees them on another host.
//!
//! ```text
//! directories ── server ── agent ═══ TLS ═══ agent ── client ── FUSE ── process
//! ```
//!
//! Both ends are the program `pmig-relay`, and talk over its reliable stream. So each request is carried out once, and
//! they outlive either agent. The server acts with each caller's credentials, and only beneath the directories.
//! It has one session for each client: during a further migration the old and the new one overlap.
//!
//! The client's kernel caches entries, attributes and data that the server watches, until it is told of a change. That
//! takes a moment, so each open and each change by name also has the server check the entries that it has come through.
//! A lease spares a repeated open that check, and makes the change wait instead.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod credentials;
mod stand_in;

mod protocol;

mod sockets;

mod paths;

mod automount;
mod programs;

mod trail;

mod store;

mod client;
mod server;

#[cfg(test)]
mod released;

use pmig_relay::files::FilesSetup;
use pmig_relay::mailbox::Mailbox;
use std::io;
use std::os::fd::OwnedFd;

/// Runs as the end that `setup` describes.
pub fn run(mailbox: Mailbox, setup: FilesSetup, mut files: Vec<OwnedFd>) -> io::Result<()> {
    let last = files.pop().ok_or(io::ErrorKind::InvalidData)?;
    // The umask is that of each request.
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    match setup {
        FilesSetup::Server(user) => server::run(&mailbox, (user, false), files, last),
        FilesSetup::ViewServer(user) => server::run(&mailbox, (user, true), files, last),
        FilesSetup::Resumed(suspended) => server::resume(&mailbox, suspended, last),
        FilesSetup::StandIn(own) => stand_in::run(own, last),
        FilesSetup::Client(setup) => client::run(&mailbox, setup, None, files, last),
        FilesSetup::View(setup, view) => {
            let fill_in = files.pop().ok_or(io::ErrorKind::InvalidData)?;
            client::run(&mailbox, setup, Some((view, fill_in)), files, last)
        }
    }
}
