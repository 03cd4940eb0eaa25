// SPDX-License-Identifier: GPL-2.0
//! Mounts a directory of the home node, as a visitor has it.

use crate::link::Hosts;
use anyhow::Result;
use pmig_relay::files::ClientSetup;
use pmig_relay::files::FileUser;
use pmig_relay::files::FilesSetup;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_relay::program::Spawned;
use pmig_sys::mount;
use pmig_sys::procfs;
use std::ffi::CString;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;

const NOBODY: u32 = 65534;

/// Mounts `home` at `away` for the user `nobody`. The client ends with the mount.
pub(crate) fn mount(hosts: &Hosts, home: &str, away: &str) -> Result<()> {
    let user = FileUser {
        uid: NOBODY,
        gid: NOBODY,
        groups: Vec::new(),
    };
    let (server, client) = (
        Spawned::new(program::FILE_SERVER)?,
        Spawned::new(program::FILE_CLIENT)?,
    );
    let (_lease, theirs) = mailbox::pair()?;
    server.start(
        FilesSetup::Server(user.clone()),
        &[File::open(home)?.into(), theirs],
    )?;
    let setup = ClientSetup {
        user,
        roots: vec![0],
        ..ClientSetup::default()
    };
    let top = client.mount(setup, vec![File::open(away)?.into()])?;
    let root = CString::new(format!("{}/0", procfs::path::own_fd(top.as_raw_fd())))?;
    mount::attach(mount::copy(&root, false)?.as_fd(), &CString::new(away)?)?;
    hosts.link((&server, Order::Session(1)), &client)?;
    // The answer shows that both have their orders.
    Ok(std::fs::read_dir(away).map(drop)?)
}
