// SPDX-License-Identifier: GPL-2.0
//! Relabels what the restore has created, and has the module label the threads and sockets.

use crate::engine::prelude::*;
use crate::engine::stage::ModuleRecords;
use crate::selinux::capture::link;
use crate::selinux::contexts;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_image::file_rules::runtime_files;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::selinux;
use pmig_sys::setns;
use pmig_wire::selinux::subject;
use pmig_wire::selinux::SelinuxContext;
use pmig_wire::selinux::SelinuxSocket;
use std::collections::btree_map::Entry;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;

/// What the agent holds for the module.
#[derive(Default)]
struct Sockets {
    /// By their context and that of their peer.
    templates: BTreeMap<(String, Option<String>), (UnixDatagram, Option<UnixDatagram>)>,
    all: Vec<(OwnedFd, SelinuxSocket)>,
}

impl Sockets {
    fn add(&mut self, socket: OwnedFd, context: &str, peer: Option<&str>) -> io::Result<()> {
        let (template, peer) = match self.templates.entry((context.into(), peer.map(Into::into))) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert((
                selinux::socket_with(context)?,
                peer.map(selinux::socket_with).transpose()?,
            )),
        };
        let number = |file: &dyn AsRawFd| file.as_raw_fd().cast_unsigned().into();
        let record = SelinuxSocket {
            fd: number(&socket),
            template: number(template),
            peer: number(peer.as_ref().unwrap_or(template)),
        };
        self.all.push((socket, record));
        Ok(())
    }
}

fn relabel(
    tree: &Tree,
    (id, context): (u32, &str),
    file: OwnedFd,
    sockets: &mut Sockets,
) -> io::Result<()> {
    let is_bound = tree
        .unix_socket(id)
        .is_some_and(|end| tree.is_reachable(end));
    if let Some(context) = contexts::get(tree, subject::SOCKET_FILE, id).filter(|_| is_bound) {
        selinux::set_file(&link(&net::unix_file(file.as_fd())?)?, context)?;
    }
    match tree.file(id).map(|of| of.kind()) {
        // `setxattr` would change its class to `sock_file`.
        Some(FileKind::Socket) => {
            sockets.add(file, context, contexts::get(tree, subject::PEER, id))
        }
        _ => selinux::set_file(&link(&file)?, context),
    }
}

fn relabel_path(path: &[u8], context: &str) -> io::Result<()> {
    let (parent, how) = (Parent::of(path)?, libc::O_PATH | libc::O_NOFOLLOW);
    let file = File::options()
        .read(true)
        .custom_flags(how)
        .open(parent.reach(path))?;
    selinux::set_file(&link(&file.into())?, context)
}

pub(super) fn files(tree: &Tree, restore: &mut Restore<'_>) -> Result<(), VesselError> {
    let mut sockets = Sockets::default();
    for (id, context) in contexts::of(tree, subject::INODE) {
        // A relayed file is no longer the pipe or socket that it was, and at home it is the deputy's.
        if tree
            .file(id)
            .is_some_and(|of| contexts::is_labelled(tree, of))
        {
            process::pidfd_getfd(restore.helper.pidfd(), restore.store.fd_of(id)?)
                .and_then(|file| relabel(tree, (id, context), file, &mut sockets))
                .map_err(VesselError::agent(format!("label file #{id} as {context}")))?;
        }
    }
    *restore.store.states.get_mut() = sockets;
    for (index, context) in contexts::of(tree, subject::RUNTIME_FILE) {
        let Some(file) = runtime_files(tree).get(index as usize) else {
            return Err(VesselError::Incomplete(Kind::SelinuxContext));
        };
        let what = format!("label {} as {context}", path_of(&file.path).display());
        // The processes may see `/run` read-only.
        setns::outside(|| relabel_path(&file.path, context)).map_err(VesselError::agent(what))?;
    }
    Ok(())
}

pub(super) fn records(tree: &Tree, process: &ModuleRecords<'_>, out: &mut Buffer) {
    let threads = tree
        .processes
        .get(process.index)
        .into_iter()
        .flat_map(|image| &image.threads);
    for thread in threads.filter(|thread| thread.ended.is_none()) {
        if let Some(context) = contexts::get(tree, subject::THREAD, thread.tid()) {
            let (subject, id) = (subject::THREAD.into(), thread.tid().into());
            out.record(&SelinuxContext { subject, id }, context.as_bytes());
        }
    }
    if process.index == 0 {
        for (_, record) in &process.states.get::<Sockets>().all {
            out.record(record, &[]);
        }
    }
}
