// SPDX-License-Identifier: GPL-2.0
//! Admission of the records of IPC objects and BPF maps.

use crate::admission::named;
use crate::admission::shared::bpf_map;
use crate::admission::shared::mqueue;
use crate::admission::shared::notification_moves;
use crate::admission::shared::system_v;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use pmig_wire::bpf::BpfMap;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;

/// Reports the obstacles of IPC objects and BPF maps.
pub(super) fn of_shared_object(
    item: &Record<'_>,
    records: &Reader<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::SharedMemory => {
            let (one, _) = item.parse::<SharedMemory>()?;
            system_v(&one.ipc, "shared memory", &mut |obstacle, object| {
                all(0, obstacle, object);
            });
        }
        Kind::SemaphoreSet => {
            let (one, _) = item.parse::<SemaphoreSet>()?;
            system_v(&one.ipc, "semaphore set", &mut |obstacle, object| {
                all(0, obstacle, object);
            });
        }
        Kind::MessageQueue => {
            let (one, _) = item.parse::<MessageQueue>()?;
            system_v(&one.ipc, "message queue", &mut |obstacle, object| {
                all(0, obstacle, object);
            });
        }
        Kind::Mqueue => {
            let (one, _) = item.parse::<Mqueue>()?;
            mqueue(one, &mut |obstacle| {
                let (pid, object) = named(records, one.file.get());
                all(pid, obstacle, object);
            });
        }
        Kind::BpfMap => {
            let (one, _) = item.parse::<BpfMap>()?;
            bpf_map(one, &mut |obstacle| {
                let (pid, object) = named(records, one.file.get());
                all(pid, obstacle, object);
            });
        }
        Kind::MqueueNotification => {
            let (one, _) = item.parse::<MqueueNotification>()?;
            if !notification_moves(one) {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::MQUEUE_NOTIFY, object);
            }
        }
        _ => {}
    }
    Ok(())
}
