// SPDX-License-Identifier: GPL-2.0
//! Admission of the records of open files.

use crate::admission::file;
use crate::admission::kernel_file;
use crate::admission::log::is_log;
use crate::admission::log::is_output;
use crate::admission::named;
use crate::admission::pidfd;
use crate::admission::rings::is_ring;
use crate::admission::shared::is_mapped_memfd;
use crate::admission::shared::is_offered;
use crate::admission::shared::mapped_memfd;
use crate::admission::sockets::Family;
use crate::admission::sockets::Sockets;
use crate::admission::terminals::is_end_of_pair;
use crate::admission::terminals::master_of;
use crate::admission::terminals::terminal;
use crate::admission::Context;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use core::ptr;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::ATTRIBUTE_TOO_LONG;
use pmig_wire::fown::FileOwner;
use pmig_wire::fown::Owner;
use pmig_wire::fown::OWNER_SEVERAL;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::tty::Terminal;

/// Reports the obstacles of an open file as such.
pub(super) fn of_open_file(
    item: &Record<'_>,
    records: &Reader<'_>,
    sockets: &mut Sockets<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    let (entry, path) = item.parse::<File>()?;
    let id = entry.id.get();
    // The records are only searched for a descriptor once something is to be reported.
    file(
        entry,
        path,
        Object::File { file: id },
        &mut |obstacle, _| {
            // An offered file is copied, and a container gets new output pipes on the destination.
            let is_moved = ptr::eq(obstacle, &found::HUGETLB) && is_offered(records, entry)
                || ptr::eq(obstacle, &found::PIPE_OUTSIDE) && is_output(records, entry);
            if !is_moved {
                let (pid, object) = named(records, id);
                all(pid, obstacle, object);
            }
        },
    );
    if entry.kind.get() == FileKind::Terminal as u16 && !is_end_of_pair(records, id) {
        let (pid, object) = named(records, id);
        all(pid, &found::TERMINAL_FILE, object);
    }
    if entry.kind.get() == FileKind::Socket as u16 {
        let is_shared = entry.outside.get() != 0;
        let obstacle = match (sockets.family(id), is_shared) {
            (Some(_), false) => None,
            // Processes that stay keep their own connection to the log.
            (Some(Family::Unix), true) if is_log(records, id) => None,
            (Some(Family::Unix), true) => Some(&found::UNIX_PEER_OUTSIDE),
            (Some(Family::Inet | Family::Netlink | Family::Packet), true) => {
                Some(&found::SOCKET_SHARED)
            }
            (None, _) => Some(&found::SOCKET),
        };
        if let Some(obstacle) = obstacle {
            let (pid, object) = named(records, id);
            all(pid, obstacle, object);
        }
    }
    if entry.kind.get() == FileKind::IoUring as u16 && !is_ring(records, id) {
        let (pid, object) = named(records, id);
        all(pid, &found::IO_URING_FILE, object);
    }
    if is_mapped_memfd(entry) {
        mapped_memfd(records, entry, path, all);
    }
    Ok(())
}

/// Reports the obstacles of the other state behind open files.
pub(super) fn of_file_state(
    item: &Record<'_>,
    records: &Reader<'_>,
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::FileLock => {
            let (lock, _) = item.parse::<FileLock>()?;
            if matches!(
                LockKind::from_wire(lock.kind.get()),
                None | Some(LockKind::Other)
            ) {
                let (pid, object) = named(records, lock.file.get());
                all(pid, &found::FILE_LOCK, object);
            }
        }
        Kind::Terminal => {
            let (own, _) = item.parse::<Terminal>()?;
            let (pid, object) = named(records, master_of(records, own.pair.get()));
            terminal(own, records, context, &mut |obstacle| {
                all(pid, obstacle, object);
            });
        }
        Kind::FileOwner => {
            let (one, _) = item.parse::<FileOwner>()?;
            let is_known = matches!(
                Owner::from_wire(one.owner.get()),
                Some(Owner::Nobody | Owner::Thread | Owner::Process | Owner::Group)
            );
            // Only a signal chosen by `F_SETSIG` reports the fd.
            let is_ambiguous = one.flags.get() & OWNER_SEVERAL != 0 && one.signal.get() != 0;
            if !is_known || is_ambiguous {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::FILE_OWNER, object);
            }
        }
        Kind::Pidfd => {
            let (one, _) = item.parse::<Pidfd>()?;
            let file = one.file.get();
            pidfd(one, Object::File { file }, &mut |obstacle, _| {
                let (pid, object) = named(records, file);
                all(pid, obstacle, object);
            });
        }
        Kind::KernelFile => {
            let (one, _) = item.parse::<KernelFile>()?;
            kernel_file(one, &mut |obstacle| {
                let (pid, object) = named(records, one.file.get());
                all(pid, obstacle, object);
            });
        }
        Kind::Attribute => {
            let (one, _) = item.parse::<Attribute>()?;
            if one.flags.get() & ATTRIBUTE_TOO_LONG != 0 {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::ATTRIBUTE_TOO_LONG, object);
            }
        }
        _ => {}
    }
    Ok(())
}
