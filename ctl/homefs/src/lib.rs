// SPDX-License-Identifier: GPL-2.0
//! homefs: directories of the home node, as a migrated process sees them on another host.
//!
//! ```text
//! directories ── server ── agent ═══ TLS ═══ agent ── client ── FUSE ── process
//! ```
//!
//! Both ends are the program `pmig-relay`, and talk over its reliable stream. So each request is carried out once, and
//! they outlive either agent. The server has the user's credentials, and resolves paths only beneath the directories.
//! It has one session for each client: during a further migration the old and the new one overlap.
//!
//! Nothing is cached but mapped pages, so the process and those at home see each other's writes and locks at once.
#![forbid(unsafe_code)]

mod client;
mod protocol;
#[cfg(test)]
mod released;
mod server;
mod store;

use pmig_relay::files::FileUser;
use pmig_relay::files::FilesSetup;
use pmig_relay::mailbox::Mailbox;
use pmig_sys::process;
use std::io;
use std::os::fd::OwnedFd;

/// Runs as the end that `setup` describes.
pub fn run(mailbox: Mailbox, setup: FilesSetup, mut files: Vec<OwnedFd>) -> io::Result<()> {
    let last = files.pop().ok_or(io::ErrorKind::InvalidData)?;
    // The process's kernel has applied its umask.
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    match setup {
        FilesSetup::Server(user) => server::run(&mailbox, &user, files, &last),
        FilesSetup::Client(setup) => client::run(&mailbox, setup, files, last),
    }
}

/// Gives this thread and its later ones the user's rights. The real UID stays, so a logout does not end them.
fn become_user(user: &FileUser) -> io::Result<()> {
    process::set_thread_groups(&user.groups)?;
    process::set_thread_effective_ids(user.uid, user.gid)
}
