// SPDX-License-Identifier: GPL-2.0
//! Reads the contexts on the source.

use crate::selinux::contexts;
use pmig_files::held;
use pmig_host::view::on_host;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::file_rules::runtime_files;
use pmig_image::file_rules::RuntimeKind;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_sys::procfs;
use pmig_sys::selinux;
use pmig_wire::process::facts;
use pmig_wire::selinux::subject;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::path::Path;

/// What a thread sets for a moment, before it creates something.
const NEXT_CONTEXTS: [&str; 4] = ["exec", "fscreate", "keycreate", "sockcreate"];

/// Returns the path that leads to an open file.
pub(super) fn link(file: &OwnedFd) -> io::Result<CString> {
    Ok(CString::new(procfs::path::own_fd(file.as_raw_fd()))?)
}

/// Returns the context of a thread, or `None` if it has more that would be lost.
fn of_thread(tid: u32) -> io::Result<Option<String>> {
    for name in NEXT_CONTEXTS {
        if !selinux::attribute(tid, name)?.is_empty() {
            return Ok(None);
        }
    }
    selinux::attribute(tid, "current").map(Some)
}

fn of_file(tree: &Tree, of: &OpenFile, file: &OwnedFd) -> io::Result<[(u32, Option<String>); 3]> {
    let socket = tree.unix_socket(of.id());
    let bound = socket.filter(|end| tree.is_reachable(end));
    let bound = bound.map(|_| selinux::of_file(&link(&net::unix_file(file.as_fd())?)?));
    let peer = socket.filter(|end| end.peer() != 0);
    let peer = peer.map(|_| selinux::of_peer(file.as_fd()));
    Ok([
        (subject::INODE, selinux::of_file(&link(file)?)?),
        (subject::PEER, peer.transpose()?.flatten()),
        (subject::SOCKET_FILE, bound.transpose()?.flatten()),
    ])
}

/// Returns whether `LSM_LABEL` may be the only sign of a Landlock domain, which the module reads only if Landlock's blob is first.
fn may_hide_landlock() -> bool {
    let order = procfs::read_to_string(on_host(Path::new("/sys/kernel/security/lsm")));
    order.map_or(true, |order| {
        order
            .split_once("selinux")
            .is_none_or(|(_, later)| later.contains("landlock"))
    })
}

pub(super) fn describe(tree: &mut Tree, mode: CaptureMode) -> io::Result<()> {
    if !selinux::is_enabled() {
        return Ok(());
    }
    let mut all = BTreeMap::new();
    let mut add = |subject, id, context: Option<String>| {
        all.extend(context.map(|context| ((subject, id), context)))
    };
    let may_hide_landlock = may_hide_landlock();
    let (mut exited, mut last) = (Vec::new(), None);
    for image in &mut tree.processes {
        let mut is_whole = true;
        for thread in &image.threads {
            match of_thread(thread.thread.host_tid.get()).unless_gone()? {
                Some(Some(context)) => add(
                    subject::THREAD,
                    thread.tid(),
                    Some(last.insert(context).clone()),
                ),
                Some(None) => is_whole = false,
                None => exited.push(thread.tid()),
            }
        }
        // The module sets it for any context but the agent's.
        if !is_whole {
            image.process.facts |= facts::LSM_LABEL;
        } else if !may_hide_landlock {
            image.process.facts &= !facts::LSM_LABEL;
        }
    }
    // A survey races with them, and is not restored.
    for tid in exited.into_iter().filter(|_| mode == CaptureMode::Running) {
        add(subject::THREAD, tid, last.clone());
    }
    let uses = tree.uses();
    for of in tree
        .files
        .iter()
        .filter(|of| contexts::is_labelled(tree, of))
    {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        let read =
            held::duplicate(of, holder.name(), mode).and_then(|file| of_file(tree, of, &file));
        for (subject, context) in held::unless_closed(read, mode)?.into_iter().flatten() {
            add(subject, of.id(), context);
        }
    }
    for (index, file) in (0..).zip(runtime_files(tree)) {
        if matches!(
            file.kind,
            RuntimeKind::Directory(_) | RuntimeKind::PidFile(..)
        ) {
            let context = selinux::of_file(&CString::new(&file.path[..])?).unless_gone()?;
            add(subject::RUNTIME_FILE, index, context.flatten());
        }
    }
    tree.selinux = all;
    Ok(())
}
