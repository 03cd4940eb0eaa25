// SPDX-License-Identifier: GPL-2.0
//! Restores io_uring instances. The restore helper creates the rings that are not bound to a process, and registers
//! files. The vessels map the rings and register buffers. The module restores the queue contents and positions.

use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use crate::events;
use linux_raw_sys::io_uring;
use linux_raw_sys::io_uring::IORING_SETUP_ATTACH_WQ;
use linux_raw_sys::io_uring::IORING_SETUP_CQSIZE;
use linux_raw_sys::io_uring::IORING_SETUP_R_DISABLED;
use linux_raw_sys::io_uring::IORING_SETUP_SQ_AFF;
use pmig_compat::kernel_features;
use pmig_core::obstacle::destination;
use pmig_core::ring;
use pmig_core::vma::to_mmap;
use pmig_core::vma::MAP_ANONYMOUS;
use pmig_core::vma::MAP_FIXED_NOREPLACE;
use pmig_core::vma::MAP_NORESERVE;
use pmig_core::vma::MAP_PRIVATE;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::file::OpenFile;
use pmig_image::io_uring::RingImage;
use pmig_image::limits::ADDRESS_END;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_vessels::advice;
use pmig_vessels::maps;
use pmig_vessels::opener;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::GROUP_INCREMENTAL;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::SLOT_BUFFER;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use std::cell::LazyCell;
use std::ops::Range;

/// Opcodes of `io_uring_register` (include/uapi/linux/io_uring.h).
mod operation {
    pub(crate) const EVENTFD: u32 = 4;
    pub(crate) const EVENTFD_ASYNC: u32 = 7;
    pub(crate) const ENABLE_RINGS: u32 = 12;
    pub(crate) const FILES: u32 = 13;
    pub(crate) const UPDATE_FILES: u32 = 14;
    pub(crate) const BUFFERS: u32 = 15;
    pub(crate) const UPDATE_BUFFERS: u32 = 16;
    pub(crate) const WORKERS: u32 = 19;
    pub(crate) const RING_FDS: u32 = 20;
    pub(crate) const GROUP: u32 = 22;
    pub(crate) const FILE_CHOICE: u32 = 25;
}
/// Bytes of `struct io_uring_rsrc_register` and of `struct io_uring_rsrc_update2`.
const TABLE_SIZE: u32 = 32;
const IORING_RSRC_REGISTER_SPARSE: u64 = io_uring::IORING_RSRC_REGISTER_SPARSE as u64;
/// Number of table slots updated by one system call.
const BATCH: usize = 1024;
const CAP_IPC_LOCK: u64 = 1 << 14;
/// 32-bit words of `struct io_uring_params`.
const PARAMETERS: usize = 30;
/// The value of `kernel.io_uring_disabled` that forbids all rings (Documentation/admin-guide/sysctl/kernel.rst).
const DISABLED: &str = "2";
/// Unprivileged processes cannot map below this address, so the kernel never picks a lower one.
const LOWEST: u64 = 1 << 16;
const PAGE: u64 = pmig_wire::PAGE_SIZE;

/// Checks that io_uring is enabled with the features in use, and that the `SQPOLL` CPUs are available.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    if tree.rings.is_empty() {
        return super::features::check(tree, report);
    }
    let setting = procfs::read_to_string(procfs::path::sysctl("kernel/io_uring_disabled"));
    if setting.map_or(true, |text| text.trim() == DISABLED) {
        for one in &tree.rings {
            let holder = tree
                .uses()
                .descriptors(one.id())
                .first()
                .map(|one| one.place);
            let pid = holder.and_then(|place| tree.processes.get(place));
            let object = format!("process {}", pid.map_or(0, Image::pid));
            report.add(&destination::IO_URING_DISABLED, object);
        }
    } else if kernel_features::RINGS.require(true, report) {
        super::features::check(tree, report);
    }
    let here = process::cpus(0).unwrap_or_default();
    let cpus = tree
        .rings
        .iter()
        .filter_map(|one| one.poller?.cpu.get().checked_sub(1));
    for cpu in cpus {
        let byte = here.get(cpu as usize / 8).copied().unwrap_or(0);
        if byte >> (cpu % 8) & 1 == 0 {
            report.add(&destination::CPU_MISSING, format!("an io_uring, CPU {cpu}"));
        }
    }
}

/// Returns whether a ring must be created by its own process: it has an `SQPOLL` thread, or lives in user memory.
fn is_bound(one: &RingImage) -> bool {
    one.poller.is_some() || one.memory.is_some()
}

/// Encodes `struct io_uring_params`. `peer` is the fd of a ring whose `SQPOLL` thread it shares.
fn parameters(one: &RingImage, peer: Option<u32>) -> Result<Vec<u8>, VesselError> {
    let setup = ring::ring(&one.ring).map_err(|_| VesselError::Incomplete(Kind::Ring))?;
    let mut words = [0u32; PARAMETERS];
    // `sq_entries` is an output.
    words[1] = one.ring.cq_entries.get();
    words[2] = setup | IORING_SETUP_CQSIZE;
    if one.ring.setup.get() & setup::SINGLE_ISSUER != 0 {
        words[2] |= IORING_SETUP_R_DISABLED;
    }
    if let Some(poller) = &one.poller {
        if let Some(cpu) = poller.cpu.get().checked_sub(1) {
            words[2] |= IORING_SETUP_SQ_AFF;
            words[3] = cpu;
        }
        words[4] = poller.idle.get();
    }
    if let Some(peer) = peer {
        words[2] |= IORING_SETUP_ATTACH_WQ;
        words[6] = peer;
    }
    if let Some(memory) = &one.memory {
        // `sq_off.user_addr` and `cq_off.user_addr`
        for (place, address) in [(18, memory.submissions), (28, memory.queues)] {
            words[place] = address.get() as u32;
            words[place + 1] = (address.get() >> 32) as u32;
        }
    }
    Ok(words.iter().flat_map(|word| word.to_le_bytes()).collect())
}

/// Appends `io_uring_setup`. A single-issuer ring starts disabled, because the thread that enables it becomes the
/// issuer.
fn set_up(list: &mut List, one: &RingImage, parameters: &[u8]) -> Call {
    let (all, _) = process::own_capabilities();
    let is_charged = one.ring.state.get() & state::CHARGED != 0;
    // Pinned pages are charged to the creator's real UID, unless it has `CAP_IPC_LOCK` (io_uring_create()).
    if is_charged {
        let arguments = args![one.ring.payer.get(), u32::MAX, u32::MAX];
        list.call(
            "set the UID that an io_uring is charged to",
            libc::SYS_setresuid,
            arguments,
        );
        opener::set_capabilities(list, all & !CAP_IPC_LOCK, all, 0);
    }
    let parameters = list.data(parameters);
    let arguments = args![one.ring.sq_entries.get(), parameters];
    let made = list.call("create an io_uring", libc::SYS_io_uring_setup, arguments);
    if is_charged {
        opener::set_capabilities(list, all, all, 0);
        let arguments = args![0, u32::MAX, u32::MAX];
        list.call("become root", libc::SYS_setresuid, arguments);
    }
    made
}

/// Creates a ring. For one that is bound to its process, only an fd is reserved.
pub(crate) fn make(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    let mut rings = restorer.tree.rings.iter();
    let one = rings
        .find(|one| one.id() == of.id())
        .ok_or(VesselError::Incomplete(Kind::Ring))?;
    if is_bound(one) {
        return restorer.add(of.id(), |list| {
            let how = args![0, libc::EFD_CLOEXEC];
            let made = list.call("reserve an fd for an io_uring", libc::SYS_eventfd2, how);
            restorer.lift(list, made)
        });
    }
    let parameters = parameters(one, None)?;
    restorer.add(of.id(), |list| {
        let made = set_up(list, one, &parameters);
        // Kernel-allocated buffer rings must exist before the process maps them, which precedes its own registrations.
        events::restore::finish(restorer, of, list, made, |list, made| {
            add_groups(list, made, one, |group| {
                group.flags.get() & GROUP_MAPPED != 0
            });
        })
    })
}

/// Zeroes the head and the tail of a submission queue in user memory. Linux 6.12 leaves that to the program
/// (`io_allocate_scq_urings()`), and a new `SQPOLL` thread would run the old entries again.
fn clear_submission_queue(vessel: &Vessel, address: u64) -> Result<(), VesselError> {
    const SIZE: u64 = 8;
    let mut list = List::new();
    let zeros = list.words(&[0]);
    // Each is a `struct iovec`.
    let (from, to) = (list.words(&[0, SIZE]), list.words(&[address, SIZE]));
    let pid = list.call("get the PID", libc::SYS_getpid, &[]);
    let what = "clear the submission queue of an io_uring";
    list.expect(
        what,
        libc::SYS_process_vm_writev,
        args![pid, from, 1, to, 1, 0],
        SIZE,
    );
    list.set_word(from, 0, list.address_of(zeros, vessel.list_address()));
    vessel.run(&list).map(drop)
}

/// The IDs of the bound rings that exist.
#[derive(Debug, Default)]
struct BoundRings(std::collections::HashSet<u32>);

/// Has the process at index `place` create its bound rings in the fdstore. `is_in_memory`
/// selects the rings in user memory, whose pages must have arrived, or the others, which are yet to be mapped.
pub(crate) fn make_bound(
    (vessel, place): (&Vessel, usize),
    tree: &Tree,
    store: &FdStore,
    is_in_memory: bool,
) -> Result<(), VesselError> {
    let is_meant = |one: &&RingImage| is_bound(one) && one.memory.is_some() == is_in_memory;
    let mut wanted = tree.rings.iter().filter(is_meant).peekable();
    if wanted.peek().is_none() {
        return Ok(());
    }
    let uses = LazyCell::new(|| tree.uses());
    let is_own = |one: &&RingImage| {
        let first = uses.descriptors(one.id()).first();
        first.is_some_and(|first| first.place == place)
    };
    for one in wanted.filter(is_own) {
        let number = store.fd_of(one.id())?;
        let of = tree
            .file(one.id())
            .ok_or(VesselError::Incomplete(Kind::File))?;
        let thread = |one: &RingImage| one.poller.map(|poller| poller.thread);
        let shares = |other: &&RingImage| {
            thread(one).is_some()
                && thread(other) == thread(one)
                && store.states.get::<BoundRings>().0.contains(&other.id())
        };
        let peer = tree.rings.iter().find(shares);
        let peer = peer.map(|peer| store.fd_of(peer.id())).transpose()?;
        if let (Some(memory), Some(_)) = (&one.memory, &one.poller) {
            clear_submission_queue(vessel, memory.queues.get())?;
        }
        let mut list = List::new();
        let made = set_up(&mut list, one, &parameters(one, peer)?);
        let what = "move a file descriptor";
        let arguments = args![made, number, libc::O_CLOEXEC];
        list.expect(what, libc::SYS_dup3, arguments, number.into());
        list.call("close a file descriptor", libc::SYS_close, args![made]);
        let arguments = args![number, libc::F_SETFL, status_flags(of)];
        list.call("set flags", libc::SYS_fcntl, arguments);
        add_groups(&mut list, number, one, |group| {
            group.flags.get() & GROUP_MAPPED != 0
        });
        vessel.run(&list)?;
        store.states.get_mut::<BoundRings>().0.insert(one.id());
    }
    Ok(())
}

/// Appends the registration of the provided buffer rings that `which` selects. The module restores legacy buffer lists.
fn add_groups(
    list: &mut List,
    ring: impl Into<Argument> + Copy,
    of: &RingImage,
    which: impl Fn(&RingGroup) -> bool,
) {
    let groups = of.groups.iter().map(|(group, _)| group);
    for one in groups.filter(|group| group.entries.get() != 0 && which(group)) {
        let has = |flag: u32| one.flags.get() & flag != 0;
        // `IOU_PBUF_RING_MMAP` and `IOU_PBUF_RING_INC`
        let flags = u64::from(has(GROUP_MAPPED)) | u64::from(has(GROUP_INCREMENTAL)) << 1;
        let [entries, number, least] =
            [one.entries, one.group, one.least].map(|part| u64::from(part.get()));
        // `struct io_uring_buf_reg`
        let group = [
            one.address.get(),
            entries | number << 32 | flags << 48,
            least,
            0,
            0,
        ];
        let group = list.words(&group);
        let what = format!("register buffer ring {number} with an io_uring");
        let arguments = [ring.into(), operation::GROUP.into(), group.into(), 1.into()];
        list.call(what, libc::SYS_io_uring_register, &arguments);
    }
}

/// Appends the registration of a sparse table.
fn add_table(list: &mut List, fd: u32, operation: u32, places: u32) {
    if places != 0 {
        // `nr` and `flags`, reserved, `data`, `tags`.
        let table = list.words(&[
            u64::from(places) | IORING_RSRC_REGISTER_SPARSE << 32,
            0,
            0,
            0,
        ]);
        let what = "register a sparse table with an io_uring";
        let arguments = args![fd, operation, table, TABLE_SIZE];
        list.call(what, libc::SYS_io_uring_register, arguments);
    }
}

/// Fills slots of a table. `describe` encodes each slot for the kernel.
fn fill(
    vessel: &Vessel,
    fd: u32,
    operation: u32,
    slots: &[&RingSlot],
    describe: impl Fn(&RingSlot) -> Result<Vec<u8>, VesselError>,
) -> Result<(), VesselError> {
    let follows = |one: &&RingSlot, next: &&RingSlot| one.index.get() + 1 == next.index.get();
    let runs = slots.chunk_by(follows);
    for run in runs.flat_map(|run| run.chunks(BATCH)) {
        let mut list = List::new();
        let mut bytes = Vec::new();
        for one in run {
            bytes.extend(describe(one)?);
        }
        let data = list.data(&bytes);
        let tags: Vec<u64> = run.iter().map(|one| one.tag.get()).collect();
        let tags = list.words(&tags);
        let first = run.first().map_or(0, |one| one.index.get());
        // `offset` and reserved, `data`, `tags`, `nr` and reserved.
        let update = list.words(&[first.into(), 0, 0, run.len() as u64]);
        let what = format!("update {} io_uring slots from index {first}", run.len());
        let arguments = args![fd, operation, update, TABLE_SIZE];
        list.expect(
            what,
            libc::SYS_io_uring_register,
            arguments,
            run.len() as u64,
        );
        let address = vessel.list_address();
        let (data, tags) = (
            list.address_of(data, address),
            list.address_of(tags, address),
        );
        list.set_word(update, 8, data);
        list.set_word(update, 16, tags);
        vessel.run(&list)?;
    }
    Ok(())
}

/// Has the restore helper, which has all files open, register them with the rings and apply the other
/// process-independent settings.
pub(crate) fn register_files(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &FdStore,
) -> Result<(), VesselError> {
    for one in &tree.rings {
        let ring = &one.ring;
        let fd = store.fd_of(one.id())?;
        let mut list = List::new();
        add_table(&mut list, fd, operation::FILES, ring.files.get());
        let (start, end) = (ring.choice_start.get(), ring.choice_end.get());
        if ring.files.get() != 0 {
            let range = list.words(&[u64::from(start) | u64::from(end - start) << 32, 0]);
            let what = "set the file allocation range of an io_uring";
            let arguments = args![fd, operation::FILE_CHOICE, range, 0];
            list.call(what, libc::SYS_io_uring_register, arguments);
        }
        if ring.eventfd.get() != 0 {
            let eventfd = store.fd_of(ring.eventfd.get())?;
            let eventfd = list.data(&eventfd.to_le_bytes());
            let operation = match ring.state.get() & state::EVENTFD_ASYNC {
                0 => operation::EVENTFD,
                _ => operation::EVENTFD_ASYNC,
            };
            let arguments = args![fd, operation, eventfd, 1];
            let what = "register an eventfd with an io_uring";
            list.call(what, libc::SYS_io_uring_register, arguments);
        }
        let workers = ring.workers.map(|most| most.get());
        if workers != [0, 0] {
            let workers = list.words(&[u64::from(workers[0]) | u64::from(workers[1]) << 32]);
            let arguments = args![fd, operation::WORKERS, workers, 2];
            let what = "limit the workers of an io_uring";
            list.call(what, libc::SYS_io_uring_register, arguments);
        }
        restore_helper.run(&list)?;
        let files: Vec<&RingSlot> = slots(one, false).collect();
        fill(
            restore_helper,
            fd,
            operation::UPDATE_FILES,
            &files,
            |slot| {
                let number = store.fd_of(slot.target.get())?;
                Ok(number.to_le_bytes().to_vec())
            },
        )?;
    }
    Ok(())
}

fn slots(of: &RingImage, buffers: bool) -> impl Iterator<Item = &RingSlot> {
    let all = of.slots.iter();
    all.filter(move |one| (one.kind.get() == SLOT_BUFFER) == buffers)
}

/// Returns the rings of a process, each with its fd.
fn rings_of<'a>(tree: &'a Tree, image: &'a Image) -> impl Iterator<Item = (&'a RingImage, u32)> {
    tree.rings.iter().filter_map(|one| {
        let mut descriptors = image.descriptors.iter();
        let descriptor = descriptors.find(|descriptor| descriptor.file.get() == one.id());
        descriptor.map(|descriptor| (one, descriptor.fd.get()))
    })
}

/// Registers the buffers of a process. Its pages must have arrived, and its resource limits must not be set yet.
pub(crate) fn register_buffers(
    vessel: &Vessel,
    tree: &Tree,
    image: &Image,
) -> Result<(), VesselError> {
    for (one, fd) in rings_of(tree, image) {
        let mut list = List::new();
        add_table(&mut list, fd, operation::BUFFERS, one.ring.buffers.get());
        add_groups(&mut list, fd, one, |group| {
            group.flags.get() & GROUP_MAPPED == 0
        });
        vessel.run(&list)?;
        let buffers: Vec<&RingSlot> = slots(one, true).collect();
        fill(vessel, fd, operation::UPDATE_BUFFERS, &buffers, |slot| {
            // `struct iovec`.
            Ok([slot.address, slot.length]
                .iter()
                .flat_map(|word| word.get().to_le_bytes())
                .collect())
        })?;
    }
    Ok(())
}

/// Appends the per-thread calls: becoming the issuer of single-issuer rings, and registering ring fds.
pub(crate) fn of_thread(list: &mut List, tree: &Tree, image: &Image, tid: u32) {
    for (one, fd) in rings_of(tree, image) {
        let setup = one.ring.setup.get() & (setup::SINGLE_ISSUER | setup::DISABLED);
        if setup == setup::SINGLE_ISSUER && one.ring.submitter.get() == tid {
            let arguments = args![fd, operation::ENABLE_RINGS, 0, 0];
            let what = "enable an io_uring";
            list.call(what, libc::SYS_io_uring_register, arguments);
        }
        let handles = tree.ring_handles.iter();
        let is_own = |file: u32, of: u32| file == one.id() && of == tid;
        for handle in handles.filter(|handle| is_own(handle.file.get(), handle.tid.get())) {
            // `offset` and reserved, `data`.
            let place = list.words(&[handle.index.get().into(), fd.into()]);
            let arguments = args![fd, operation::RING_FDS, place, 1];
            let what = "register an io_uring fd for a thread";
            list.expect(what, libc::SYS_io_uring_register, arguments, 1);
        }
    }
}

/// Returns the sorted gaps between `used` that fit `size` bytes or adjoin `wanted`, excluding `wanted` itself.
fn gaps_to_fill(used: &[Range<u64>], wanted: &Range<u64>, size: u64) -> Vec<Range<u64>> {
    let end = ADDRESS_END..ADDRESS_END;
    let mut all: Vec<&Range<u64>> = used.iter().chain([wanted, &end]).collect();
    all.sort_by_key(|range| range.start);
    let mut from = PAGE;
    let mut gaps_to_fill = Vec::new();
    for range in all {
        let parts = [from..range.start.min(LOWEST), from.max(LOWEST)..range.start];
        let touches = |part: &Range<u64>| part.end == wanted.start || part.start == wanted.end;
        let fits = |part: &Range<u64>| {
            part.start < part.end && (touches(part) || part.end - part.start >= size)
        };
        gaps_to_fill.extend(parts.into_iter().filter(fits));
        from = from.max(range.end);
    }
    gaps_to_fill
}

/// Maps the regions of a process's rings. The kernel accepts no address for them (`io_uring_get_unmapped_area()`,
/// io_uring/memmap.c), so all other gaps are filled before it chooses. This is cheapest while little is mapped.
pub(crate) fn map(vessel: &Vessel, image: &Image, store: &FdStore) -> Result<(), VesselError> {
    let is_ring = |one: &&Vma| one.flags.get() & vma::RING != 0;
    for one in image.vmas.iter().filter(is_ring) {
        let wanted = Image::range(one);
        let size = wanted.end.saturating_sub(wanted.start);
        let unsupported = |_| VesselError::Unsupported {
            object: format!("a mapping of an io_uring at {:x}", wanted.start),
        };
        let mapping = to_mmap(one.flags.get()).map_err(unsupported)?;
        let used = maps::ranges(vessel)?;
        let gaps_to_fill = gaps_to_fill(&used, &wanted, size);
        let mut list = List::new();
        let how = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED_NOREPLACE;
        for gap in &gaps_to_fill {
            let (start, length) = (gap.start, gap.end - gap.start);
            let what = format!("reserve {start:x}-{:x}", gap.end);
            list.expect(
                what,
                libc::SYS_mmap,
                args![start, length, 0, how, u64::MAX, 0],
                start,
            );
        }
        let number = store.fd_of(one.file.get())?;
        let what = format!("map an io_uring at {:x}", wanted.start);
        let arguments = args![
            0,
            size,
            mapping.prot,
            mapping.flags,
            number,
            one.offset.get()
        ];
        list.expect(what, libc::SYS_mmap, arguments, wanted.start);
        for gap in &gaps_to_fill {
            let arguments = args![gap.start, gap.end - gap.start];
            list.call("unmap a reservation", libc::SYS_munmap, arguments);
        }
        advice::advise(&mut list, one);
        vessel.run_long(list)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_adjacent_gaps_are_filled_too() {
        let used = [0x1000..0x70_0000, 0x70_5000..ADDRESS_END];
        let wanted = 0x70_0000..0x70_4000;
        let gaps_to_fill = gaps_to_fill(&used, &wanted, 0x4000);
        assert_eq!(gaps_to_fill.first(), Some(&(0x70_4000..0x70_5000)));
        assert_eq!(gaps_to_fill.len(), 1);
    }

    #[test]
    fn only_the_wanted_range_stays_free() {
        let used = [0x40_0000..0x50_0000, 0x50_2000..0x60_0000];
        let wanted = 0x70_0000..0x70_4000;
        let gaps_to_fill = gaps_to_fill(&used, &wanted, 0x4000);
        assert_eq!(
            gaps_to_fill,
            [
                0x1000..0x1_0000,
                0x1_0000..0x40_0000,
                0x60_0000..0x70_0000,
                0x70_4000..ADDRESS_END,
            ]
        );
    }
}
