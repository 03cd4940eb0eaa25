// SPDX-License-Identifier: GPL-2.0
//! Finds the files of unix sockets that are not at the name they were bound to.
//!
//! The kernel keeps the name as `bind` got it. The file is elsewhere if the name is relative or leads through a symbolic link,
//! if the file was renamed (the JVM), or if it was linked and then unlinked (the control socket of ssh).

use pmig_files::held;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::socket_states::SocketFileLocation;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_image::unix::UnixSocketImage;
use pmig_sys::net;
use pmig_sys::procfs;
use pmig_wire::unix::property;
use std::cell::LazyCell;
use std::fs;
use std::fs::File;
use std::fs::Metadata;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;

/// Records where those files are. A socket whose file cannot be found keeps [`property::ODD_PATH`], and is refused.
pub(crate) fn describe(tree: &mut Tree) {
    let may_be_elsewhere = |end: &&UnixSocketImage| {
        end.has(property::ODD_PATH) || (end.is_gone() && end.has(property::OWN_NAME))
    };
    let ends: Vec<&UnixSocketImage> = tree.unix_sockets.iter().filter(may_be_elsewhere).collect();
    if ends.is_empty() {
        return;
    }
    let uses = LazyCell::new(|| tree.uses());
    let places = ends.into_iter();
    let places = places.filter_map(|end| Some((end.id(), locate(tree, &uses, end)?)));
    tree.socket_states.places = places.collect();
    for end in &mut tree.unix_sockets {
        if end.has(property::ODD_PATH) && tree.socket_states.places.contains_key(&end.id()) {
            let flags = end.socket.flags.get() & !property::ODD_PATH;
            end.socket.flags.set(flags | property::PLACED);
        }
    }
}

fn locate(tree: &Tree, uses: &Uses<'_>, end: &UnixSocketImage) -> Option<SocketFileLocation> {
    let holder = uses.descriptors(end.id()).first()?;
    let socket = held::duplicate(tree.file(end.id())?, holder.name(), CaptureMode::Running).ok()?;
    let file = File::from(net::unix_file(socket.as_fd()).ok()?);
    let link = fs::read_link(procfs::path::own_fd(file.as_raw_fd())).ok()?;
    let link = link.into_os_string().into_vec();
    let path = match end.is_gone() {
        true => link.strip_suffix(b" (deleted)").unwrap_or(&link),
        false => &link,
    };
    let (directory, _) = split(path)?;
    if end.is_gone() && end.has(property::OWN_NAME) {
        let tid = tree.processes.get(holder.place)?.host_tid();
        let status = file.metadata().ok().filter(|status| status.nlink() != 0);
        if let Some(path) = status.and_then(|status| other_link(tid, directory, &status)) {
            let is_linked = true;
            return Some(SocketFileLocation { path, is_linked });
        }
    }
    end.has(property::ODD_PATH).then(|| SocketFileLocation {
        path: path.to_vec(),
        is_linked: false,
    })
}

/// Finds a hard link to the socket file `status` in `directory`, as seen by thread `tid` or by the agent.
fn other_link(tid: u32, directory: &[u8], status: &Metadata) -> Option<Vec<u8>> {
    let theirs = [procfs::path::root(tid).as_bytes(), directory].concat();
    let is_same = |entry: &fs::DirEntry| {
        let is_it = |found: Metadata| (found.dev(), found.ino()) == (status.dev(), status.ino());
        entry.file_type().is_ok_and(|kind| kind.is_socket()) && entry.metadata().is_ok_and(is_it)
    };
    let search = |seen: &[u8]| fs::read_dir(path_of(seen)).ok()?.flatten().find(is_same);
    let name = search(&theirs).or_else(|| search(directory))?.file_name();
    let path = path_of(directory).join(name);
    Some(path.as_os_str().as_bytes().to_vec())
}
