// SPDX-License-Identifier: GPL-2.0
//! io_uring region sizes, and validation of io_uring records.

use crate::validate::Reason;
use crate::validate::Span;
use crate::validate::TASK_SIZE;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingHandle;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::GROUP_INCREMENTAL;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::MAX_BUFFERS;
use pmig_wire::io_uring::MAX_ENTRIES;
use pmig_wire::io_uring::MAX_FILES;
use pmig_wire::io_uring::MAX_GROUP_ENTRIES;
use pmig_wire::io_uring::MAX_HANDLES;
use pmig_wire::io_uring::PIECE;
use pmig_wire::io_uring::PROVIDED;
use pmig_wire::io_uring::REGION_BUFFERS;
use pmig_wire::io_uring::REGION_QUEUES;
use pmig_wire::io_uring::REGION_SUBMISSIONS;
use pmig_wire::io_uring::SLOT_BUFFER;
use pmig_wire::io_uring::SLOT_FILE;
use pmig_wire::io_uring::SLOT_LONE_FILE;

/// `IORING_SETUP_*` (include/uapi/linux/io_uring.h), each with its wire flag.
pub const SETUP: [(u32, u32); 16] = [
    (1 << 0, setup::IOPOLL),
    (1 << 1, setup::SQPOLL),
    (1 << 6, setup::DISABLED),
    (1 << 7, setup::SUBMIT_ALL),
    (1 << 8, setup::COOP_TASKRUN),
    (1 << 9, setup::TASKRUN_FLAG),
    (1 << 10, setup::SQE128),
    (1 << 11, setup::CQE32),
    (1 << 12, setup::SINGLE_ISSUER),
    (1 << 13, setup::DEFER_TASKRUN),
    (1 << 14, setup::NO_MMAP),
    (1 << 16, setup::NO_SQARRAY),
    (1 << 17, setup::HYBRID_IOPOLL),
    (1 << 18, setup::CQE_MIXED),
    (1 << 19, setup::SQE_MIXED),
    (1 << 20, setup::SQ_REWIND),
];

/// The mmap offsets `IORING_OFF_SQ_RING`, `IORING_OFF_CQ_RING` and `IORING_OFF_SQES`. The first two map the same
/// memory.
pub const OFFSETS: [u64; 3] = [0, 0x800_0000, 0x1000_0000];
/// The mmap offset of provided buffer rings (`IORING_OFF_PBUF_RING`), and the range that encodes the group ID.
const GROUP_OFFSET: u64 = 0x8000_0000;
const GROUP_SPAN: u64 = 0x800_0000;
/// `IORING_OFF_PBUF_SHIFT`
const GROUP_SHIFT: u32 = 16;

/// The longest buffer that the kernel reads or writes (`MAX_RW_COUNT` of include/linux/fs.h).
const MAX_LENGTH: u32 = 0x7fff_f000;
/// Size of an SQE.
const SQE_SIZE: u64 = 64;
/// Size of a CQE.
const CQE_SIZE: u64 = 16;
/// Offset of the first CQE (`struct io_rings`, include/linux/io_uring_types.h).
const CQES_OFFSET: u64 = 64;
/// Size of an entry of the SQ array.
const SQ_INDEX_SIZE: u64 = 4;
/// Cache line size, the alignment of the SQ array.
const CACHE_LINE: u64 = 64;

/// `CLOCK_MONOTONIC`, `CLOCK_BOOTTIME`
const CLOCKS: [u32; 2] = [1, 7];
/// `IO_URING_NAPI_TRACKING_DYNAMIC`, `_STATIC` and `_INACTIVE`
const TRACKING: [u32; 3] = [0, 1, INACTIVE];
const INACTIVE: u32 = 255;
/// Maximum NAPI busy poll timeout, microseconds (io_uring/napi.c).
const MAX_POLLING: u32 = 10_000;

fn has(one: &Ring, bit: u32) -> bool {
    one.setup.get() & bit != 0
}

/// Returns the page-aligned size of a region (`rings_size()`, io_uring/io_uring.c); 0 for an unknown region.
pub fn size(one: &Ring, region: u32) -> u64 {
    let (sq, cq) = (one.sq_entries.get().into(), one.cq_entries.get().into());
    let times = |bit: u32| if has(one, bit) { 2u64 } else { 1 };
    let bytes = match region {
        REGION_QUEUES => {
            let queue = CQE_SIZE.saturating_mul(cq).saturating_add(CQES_OFFSET);
            let queue = queue.saturating_mul(times(setup::CQE32));
            let indices = match has(one, setup::NO_SQARRAY) {
                true => 0,
                false => SQ_INDEX_SIZE.saturating_mul(sq),
            };
            queue.next_multiple_of(CACHE_LINE).saturating_add(indices)
        }
        REGION_SUBMISSIONS => SQE_SIZE
            .saturating_mul(sq)
            .saturating_mul(times(setup::SQE128)),
        _ => 0,
    };
    bytes.next_multiple_of(pmig_wire::PAGE_SIZE)
}

/// Returns the page-aligned size of a provided buffer ring.
pub fn group_size(one: &RingGroup) -> u64 {
    let bytes = u64::from(one.entries.get()).saturating_mul(PROVIDED as u64);
    bytes.next_multiple_of(pmig_wire::PAGE_SIZE)
}

/// Returns the ID of the buffer group that this mmap offset selects.
pub fn group_at(offset: u64) -> Option<u32> {
    let relative = offset.checked_sub(GROUP_OFFSET)?;
    let is_one = relative < GROUP_SPAN && relative.trailing_zeros() >= GROUP_SHIFT;
    is_one.then_some((relative >> GROUP_SHIFT) as u32)
}

/// Checks a ring. Returns its `IORING_SETUP_*`.
pub fn ring(one: &Ring) -> Result<u32, Reason> {
    let (sq, cq) = (one.sq_entries.get(), one.cq_entries.get());
    let is_size = |entries: u32, most: u32| entries.is_power_of_two() && entries <= most;
    let fits = is_size(sq, MAX_ENTRIES) && is_size(cq, 2 * MAX_ENTRIES) && cq >= sq;
    let flags = one.setup.get() & !setup::ALL | one.state.get() & !state::ALL;
    let tables_fit = one.files.get() <= MAX_FILES
        && one.buffers.get() <= MAX_BUFFERS
        && one.choice_start.get() <= one.choice_end.get()
        && one.choice_end.get() <= one.files.get();
    let [allowed, required] = one.entry_flags.map(|flags| flags.get());
    let has_rules = CLOCKS.contains(&one.clock.get())
        && TRACKING.contains(&one.tracking.get())
        && (one.tracking.get() == INACTIVE || one.polling.get() <= MAX_POLLING)
        && (allowed | required) <= u8::MAX.into();
    if !fits || !tables_fit || !has_rules || flags != 0 {
        return Err(Reason::Ring);
    }
    let bits = SETUP.iter().filter(|(_, ours)| has(one, *ours));
    Ok(bits.fold(0, |sum, (kernel, _)| sum | kernel))
}

/// Checks that a registered file or buffer fits into the ring's table.
pub fn slot(of: &Ring, one: &RingSlot) -> Result<(), Reason> {
    let slots = match one.kind.get() {
        SLOT_FILE | SLOT_LONE_FILE => of.files.get(),
        SLOT_BUFFER => of.buffers.get(),
        _ => 0,
    };
    let end = one.address.get().checked_add(one.length.get());
    match one.index.get() < slots && end.is_some() {
        true => Ok(()),
        false => Err(Reason::Ring),
    }
}

/// Checks the index of a registered ring fd.
pub fn handle(one: &RingHandle) -> Result<(), Reason> {
    match one.index.get() < MAX_HANDLES {
        true => Ok(()),
        false => Err(Reason::Ring),
    }
}

/// Checks a provided buffer (`struct io_uring_buf`), which the kernel uses without validating it again.
fn provided(bytes: &[u8]) -> Option<()> {
    let (address, rest) = bytes.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (_number, reserved) = rest.split_first_chunk::<2>()?;
    let length = u32::from_le_bytes(*length);
    let end = u64::from_le_bytes(*address).checked_add(length.into())?;
    let is_good = length != 0 && length <= MAX_LENGTH && end <= TASK_SIZE && reserved == [0, 0];
    is_good.then_some(())
}

/// Checks a provided buffer group, or a chunk of its list.
pub fn group(one: &RingGroup, list: &[u8]) -> Result<(), Reason> {
    let (entries, flags) = (one.entries.get(), one.flags.get());
    let (address, least) = (one.address.get(), one.least.get());
    let has = |flag: u32| flags & flag != 0;
    let is_good = if entries == 0 {
        let mut buffers = list.chunks(PROVIDED);
        let is_plain = flags == 0 && one.head.get() == 0 && least == 0 && address == 0;
        is_plain && list.len() <= PIECE && buffers.all(|bytes| provided(bytes).is_some())
    } else {
        let end = address.saturating_add(group_size(one));
        let is_placed = match has(GROUP_MAPPED) {
            true => address == 0,
            false => address != 0 && Span::pages(address, end).is_ok(),
        };
        let is_size = entries.is_power_of_two() && entries <= MAX_GROUP_ENTRIES;
        let is_known = flags & !(GROUP_MAPPED | GROUP_INCREMENTAL) == 0;
        let has_positions =
            one.head.get() <= u16::MAX.into() && (has(GROUP_INCREMENTAL) || least == 0);
        list.is_empty() && is_placed && is_size && is_known && has_positions
    };
    match is_good && one.group.get() <= u16::MAX.into() {
        true => Ok(()),
        false => Err(Reason::Ring),
    }
}

/// Checks a personality ID.
pub fn credentials(one: &RingCredentials) -> Result<(), Reason> {
    match one.number.get() <= u16::MAX.into() {
        true => Ok(()),
        false => Err(Reason::Ring),
    }
}

/// Checks a chunk of a ring's memory. The region's bounds are checked when it is written.
pub fn data(piece: &RingData, bytes: &[u8]) -> Result<(), Reason> {
    let is_region = match piece.region.get() {
        REGION_QUEUES | REGION_SUBMISSIONS => piece.group.get() == 0,
        REGION_BUFFERS => true,
        _ => false,
    };
    let is_page = piece.offset.get() % pmig_wire::PAGE_SIZE == 0;
    match is_region && is_page && !bytes.is_empty() && bytes.len() <= PIECE {
        true => Ok(()),
        false => Err(Reason::Ring),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    fn of(sq: u32, cq: u32, setup: u32) -> Ring {
        let mut one = Ring::new_zeroed();
        one.sq_entries.set(sq);
        one.cq_entries.set(cq);
        one.setup.set(setup);
        one.clock.set(1);
        one
    }

    #[test]
    fn sizes_are_the_kernels() {
        // The sizes that mmap(2) takes for rings with these entries.
        let one = of(256, 512, 0);
        assert_eq!(size(&one, REGION_QUEUES), 12288);
        assert_eq!(size(&one, REGION_SUBMISSIONS), 16384);
        assert_eq!(size(&of(1, 2, 0), REGION_QUEUES), 4096);
        assert_eq!(size(&of(64, 128, setup::SQE128), REGION_SUBMISSIONS), 8192);
        let wide = of(64, 128, setup::CQE32 | setup::NO_SQARRAY);
        assert_eq!(size(&wide, REGION_QUEUES), 8192);
        assert_eq!(size(&one, 2), 0);
    }

    #[test]
    fn impossible_sizes_and_setup_flags_are_rejected() {
        assert_eq!(ring(&of(4, 8, setup::NO_SQARRAY)), Ok(1 << 16));
        for (sq, cq) in [(0, 8), (3, 8), (8, 4), (4, 0), (1 << 16, 1 << 16)] {
            assert_eq!(ring(&of(sq, cq, 0)), Err(Reason::Ring));
        }
        assert_eq!(ring(&of(4, 8, 1 << 31)), Err(Reason::Ring));
    }

    #[test]
    fn impossible_settings_are_rejected() {
        let sets: [fn(&mut Ring); 5] = [
            |one| one.clock.set(0),
            |one| one.tracking.set(2),
            |one| one.polling.set(10_001),
            |one| one.entry_flags[0].set(256),
            |one| one.state.set(1 << 31),
        ];
        for set in sets {
            let mut one = of(4, 8, 0);
            set(&mut one);
            assert_eq!(ring(&one), Err(Reason::Ring));
        }
    }

    #[test]
    fn registered_resources_must_fit_their_table() {
        let mut own = of(4, 8, 0);
        own.files.set(3);
        own.buffers.set(1);
        let mut one = RingSlot::new_zeroed();
        assert_eq!(slot(&own, &one), Err(Reason::Ring));
        for (kind, slots) in [(SLOT_FILE, 3), (SLOT_LONE_FILE, 3), (SLOT_BUFFER, 1)] {
            one.kind.set(kind);
            one.index.set(slots - 1);
            assert_eq!(slot(&own, &one), Ok(()));
            one.index.set(slots);
            assert_eq!(slot(&own, &one), Err(Reason::Ring));
        }
        own.choice_end.set(4);
        assert_eq!(ring(&own), Err(Reason::Ring));
        let mut number = RingHandle::new_zeroed();
        number.index.set(15);
        assert_eq!(handle(&number), Ok(()));
        number.index.set(16);
        assert_eq!(handle(&number), Err(Reason::Ring));
    }

    #[test]
    fn region_data_is_sent_in_aligned_pages() {
        let mut piece = RingData::new_zeroed();
        assert_eq!(data(&piece, &[1; PIECE]), Ok(()));
        assert_eq!(data(&piece, &[]), Err(Reason::Ring));
        assert_eq!(data(&piece, &[1; PIECE + 1]), Err(Reason::Ring));
        piece.offset.set(100);
        assert_eq!(data(&piece, &[1]), Err(Reason::Ring));
        piece.offset.set(4096);
        piece.region.set(3);
        assert_eq!(data(&piece, &[1]), Err(Reason::Ring));
        piece.region.set(REGION_BUFFERS);
        piece.group.set(1);
        assert_eq!(data(&piece, &[1]), Ok(()));
        piece.region.set(REGION_QUEUES);
        assert_eq!(data(&piece, &[1]), Err(Reason::Ring));
    }

    /// A `struct io_uring_buf`.
    fn buffer(address: u64, length: u32, rest: u32) -> Vec<u8> {
        let mut bytes = address.to_le_bytes().to_vec();
        bytes.extend(length.to_le_bytes());
        bytes.extend(rest.to_le_bytes());
        bytes
    }

    #[test]
    fn a_group_has_a_ring_or_a_list() {
        let mut list = RingGroup::new_zeroed();
        let good = buffer(0x1000, 100, 65535);
        assert_eq!(group(&list, &[]), Ok(()));
        assert_eq!(group(&list, &good.repeat(256)), Ok(()));
        let bad = [
            good.repeat(257),
            good.iter().skip(1).copied().collect(),
            buffer(0x1000, 0, 1),
            buffer(0x1000, u32::MAX, 1),
            buffer(TASK_SIZE, 1, 1),
            buffer(u64::MAX, 2, 1),
            buffer(0x1000, 100, 1 << 16),
        ];
        for bytes in bad {
            assert_eq!(group(&list, &bytes), Err(Reason::Ring));
        }
        list.group.set(65536);
        assert_eq!(group(&list, &[]), Err(Reason::Ring));
    }

    #[test]
    fn buffer_rings_need_a_valid_size_and_address() {
        let mut own = RingGroup::new_zeroed();
        own.entries.set(512);
        own.address.set(0x7000);
        assert_eq!(group_size(&own), 8192);
        assert_eq!(group(&own, &[]), Ok(()));
        let sets: [fn(&mut RingGroup); 7] = [
            |one| one.entries.set(500),
            |one| one.entries.set(65536),
            |one| one.address.set(0),
            |one| one.address.set(TASK_SIZE - 4096),
            |one| one.head.set(65536),
            |one| one.least.set(1),
            |one| one.flags.set(GROUP_MAPPED),
        ];
        for set in sets {
            let mut one = own;
            set(&mut one);
            assert_eq!(group(&one, &[]), Err(Reason::Ring));
        }
        own.flags.set(GROUP_MAPPED | GROUP_INCREMENTAL);
        own.address.set(0);
        own.least.set(1);
        assert_eq!(group(&own, &[]), Ok(()));
        assert_eq!(group_at(0x8000_0000), Some(0));
        assert_eq!(group_at(0x87ff_0000), Some(2047));
        for offset in [0x1000_0000, 0x8000_1000, 0x8800_0000] {
            assert_eq!(group_at(offset), None);
        }
    }
}
