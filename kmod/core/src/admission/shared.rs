// SPDX-License-Identifier: GPL-2.0
//! Admission of memfds, System V objects, POSIX message queues and BPF maps.

use super::each_of;
use super::MEMFD;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use pmig_wire::bpf::BpfMap;
use pmig_wire::bpf::MAX_BPF_BYTES;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::mqueue::NotificationKind;
use pmig_wire::mqueue::MQUEUE_TOO_LARGE;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::sysv;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::SharedMemory;

/// Reports the obstacles in the common fields of a System V object.
pub(super) fn system_v(
    ipc: &Ipc,
    what: &'static str,
    report: &mut impl FnMut(&'static Obstacle, Object),
) {
    let id = ipc.id.get();
    let flags = ipc.flags.get();
    for (bits, obstacle) in [
        (sysv::OUTSIDE, &found::SYSV_OUTSIDE),
        (sysv::SEGMENT_DETACHED, &found::SYSV_DETACHED),
        (sysv::TOO_LARGE, &found::SYSV_LARGE),
        (sysv::UNUSED, &found::SYSV_UNUSED),
        (!sysv::FLAGS, &found::UNKNOWN_FILE_FLAG),
    ] {
        if flags & bits != 0 {
            report(obstacle, Object::Ipc { what, id });
        }
    }
}

/// Reports the obstacles in one `Mqueue` record.
pub(super) fn mqueue(queue: &Mqueue, report: &mut impl FnMut(&'static Obstacle)) {
    let flags = queue.flags.get();
    for (bits, obstacle) in [
        (MQUEUE_TOO_LARGE, &found::MQUEUE_LARGE),
        (!MQUEUE_TOO_LARGE, &found::UNKNOWN_FILE_FLAG),
    ] {
        if flags & bits != 0 {
            report(obstacle);
        }
    }
}

/// Reports the obstacles in one `BpfMap` record.
pub(super) fn bpf_map(map: &BpfMap, report: &mut impl FnMut(&'static Obstacle)) {
    if !map.is_plain() {
        report(&found::BPF);
    } else if map.bytes(map.most.get()) > MAX_BPF_BYTES {
        report(&found::BPF_LARGE);
    }
}

/// Returns whether an `mq_notify` registration can be restored.
pub(super) fn notification_moves(one: &MqueueNotification) -> bool {
    let kind = NotificationKind::from_wire(one.kind.get());
    let is_known = matches!(
        kind,
        Some(NotificationKind::Signal | NotificationKind::Nothing)
    );
    is_known && one.pid.get() != 0
}

/// Returns whether the open file `id` is a System V segment with a `SharedMemory` record.
pub(super) fn is_segment(records: &Reader<'_>, id: u32) -> bool {
    let mut files = each_of::<File>(records, Kind::File);
    let Some((_, file)) = files.find(|(_, file)| file.id.get() == id) else {
        return false;
    };
    each_of::<SharedMemory>(records, Kind::SharedMemory)
        .any(|(_, one)| u64::from(one.ipc.id.get()) == file.inode.get())
}

/// Returns whether the file is offered for copying, through this open file or another.
pub(super) fn is_offered(records: &Reader<'_>, file: &File) -> bool {
    let is_it = |one: &Contents| {
        each_of::<File>(records, Kind::File)
            .any(|(_, of)| of.id == one.file && (of.device, of.inode) == (file.device, file.inode))
    };
    each_of::<Contents>(records, Kind::Contents)
        .any(|(_, one)| one.flags.get() & CONTENTS_OFFERED != 0 && is_it(one))
}

pub(super) fn is_mapped_memfd(file: &File) -> bool {
    file.kind.get() == FileKind::Memfd as u16 && file.flags.get() & open::NOT_A_DESCRIPTOR != 0
}

/// Reports the obstacles of a shmem file that is only mapped: shared anonymous memory, or a memfd whose descriptor is
/// closed.
pub(super) fn mapped_memfd(
    records: &Reader<'_>,
    file: &File,
    path: &[u8],
    report: &mut impl FnMut(u32, &'static Obstacle, Object),
) {
    let is_memfd = path.starts_with(MEMFD);
    let mut is_reported = false;
    for (pid, mapping) in each_of::<Vma>(records, Kind::Vma) {
        if mapping.file != file.id {
            continue;
        }
        let object = Object::Mapping {
            start: mapping.start.get(),
            end: mapping.end.get(),
        };
        let flags = mapping.flags.get();
        if flags & vma::SYSV != 0 {
            continue;
        }
        let is_anonymous = flags & vma::SHARED_ANONYMOUS != 0;
        if !is_anonymous && !is_memfd {
            report(pid, &found::MEMFD, object);
        } else if file.outside.get() != 0 && !is_reported {
            let obstacle = match is_anonymous {
                true => &found::MAPPING_SHARED,
                false => &found::MEMFD_SHARED,
            };
            report(pid, obstacle, object);
            is_reported = true;
        }
    }
}
