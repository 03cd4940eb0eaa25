// SPDX-License-Identifier: GPL-2.0
//! Checks the limits on the memory that a user may tie up with one object. They do not bind root, who restores the
//! objects.

use crate::image::process::Image;
use crate::image::tree::Tree;
use pmig_sys::procfs;
use pmig_wire::file::FileKind;
use pmig_wire::inet::property;
use pmig_wire::mm::vma;
use pmig_wire::sysv::SEGMENT_LOCKED;
use std::io;

/// Reads a numeric sysctl.
fn sysctl(name: &str) -> io::Result<u64> {
    let text = procfs::read_to_string(procfs::path::sysctl(name))?;
    text.trim().parse().map_err(io::Error::other)
}

/// Names the objects that exceed the limits of a user whose `RLIMIT_MEMLOCK` is `lockable` bytes.
pub(crate) fn violations(tree: &Tree, lockable: u64) -> io::Result<Vec<String>> {
    let [send, receive] = buffers(tree);
    let pipes = tree
        .files
        .iter()
        .filter(|of| matches!(of.kind(), FileKind::Pipe | FileKind::Fifo));
    let queues = || tree.mqueues.iter().map(|one| &one.queue);
    let sizes = [
        ("net/core/wmem_max", send),
        ("net/core/rmem_max", receive),
        (
            "fs/pipe-max-size",
            pipes.map(|of| of.file.special.get()).max(),
        ),
        (
            "fs/mqueue/msg_max",
            queues().map(|one| one.most.get()).max(),
        ),
        (
            "fs/mqueue/msgsize_max",
            queues().map(|one| one.size.get()).max(),
        ),
        (
            "kernel/msgmnb",
            tree.sysv.queues.iter().map(|one| one.most.get()).max(),
        ),
    ];
    let mut found = Vec::new();
    for (name, size) in sizes {
        if size.is_some() && size > Some(sysctl(name)?) {
            found.push(format!("a buffer above {}", name.replace('/', ".")));
        }
    }
    let shared = tree
        .sysv
        .segments
        .iter()
        .filter(|one| one.ipc.flags.get() & SEGMENT_LOCKED != 0);
    let shared = shared
        .map(|one| one.size.get())
        .fold(0, u64::saturating_add);
    if tree.processes.iter().map(locked).fold(shared, u64::max) > lockable {
        found.push(format!("locked memory above {lockable} bytes"));
    }
    Ok(found)
}

/// Returns the bytes of locked memory of a process.
fn locked(image: &Image) -> u64 {
    let all = image
        .vmas
        .iter()
        .filter(|one| one.flags.get() & vma::LOCKED != 0);
    all.map(|one| one.end.get().saturating_sub(one.start.get()))
        .fold(0, u64::saturating_add)
}

/// Returns the largest requested `SO_SNDBUF` and `SO_RCVBUF` in bytes. The kernel reports twice the requested value
/// (socket(7)).
fn buffers(tree: &Tree) -> [Option<u64>; 2] {
    [
        (0, libc::SO_SNDBUF, property::SEND_BUFFER),
        (1, libc::SO_RCVBUF, property::RECEIVE_BUFFER),
    ]
    .map(|(direction, name, is_set)| {
        let unix = tree
            .unix_sockets
            .iter()
            .map(|end| [end.socket.send_buffer, end.socket.receive_buffer]);
        let inet = tree
            .inet_sockets
            .iter()
            .filter(|end| end.has(is_set))
            .map(|end| [end.socket.send_buffer, end.socket.receive_buffer]);
        let options = tree
            .netlink_sockets
            .iter()
            .flat_map(|end| &end.options)
            .chain(tree.inet_sockets.iter().flat_map(|end| &end.options));
        let options = options
            .filter(|one| one.is(libc::SOL_SOCKET, name))
            .filter_map(|one| one.value.first_chunk().copied().map(u32::from_le_bytes));
        let all = unix
            .chain(inet)
            .map(|both| both[direction].get())
            .chain(options);
        all.max().map(|size| u64::from(size / 2))
    })
}
