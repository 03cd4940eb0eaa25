// SPDX-License-Identifier: GPL-2.0
//! Selects the pages that are left to post-copy.

use linux_raw_sys::general;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_wire::pages::PageRange;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::PAGE_SIZE;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Word indices of `RSP` and `FS_BASE` in `struct user_regs_struct` (arch/x86/include/asm/user_64.h).
const RSP: usize = 19;
const FS_BASE: usize = 21;
/// Bytes above the stack pointer that are likely to be accessed first.
const HOT_STACK_BYTES: u64 = 4 * PAGE_SIZE;
/// Mappings with at most this many bytes to send are not left to post-copy. Most are stacks or program data, which are
/// soon accessed in full.
const SMALL_MAPPING_BYTES: u64 = 128 << 10;
const ROBUST_LIST_LIMIT: usize = general::ROBUST_LIST_LIMIT as usize;

fn page(address: u64) -> Range<u64> {
    let start = address & !(PAGE_SIZE - 1);
    start..start.saturating_add(PAGE_SIZE)
}

/// Returns the pages that a thread accesses first, and those that the kernel accesses when it exits, where it does not
/// wait for a missing page (`handle_userfault()`, mm/userfaultfd.c).
fn hot_pages(one: &ThreadImage, memory: Option<&File>) -> Vec<Range<u64>> {
    let thread = &one.thread;
    let words = [
        thread.clear_child_tid,
        thread.rseq_start,
        thread.robust_list,
    ];
    let mut found: Vec<Range<u64>> = words.iter().map(|word| page(word.get())).collect();
    let sets = one.registers.iter();
    for set in sets.filter(|set| set.registers.note.get() == NOTE_PRSTATUS) {
        let words = set.bytes.as_chunks().0.iter();
        let words: Vec<u64> = words.map(|word| u64::from_ne_bytes(*word)).collect();
        // Most registers hold no address; those ranges fall outside all mappings.
        found.extend(words.iter().map(|word| page(*word)));
        if let Some(stack) = words.get(RSP) {
            let first = page(*stack);
            found.push(first.start..first.end.saturating_add(HOT_STACK_BYTES));
        }
        if let Some(local) = words.get(FS_BASE) {
            let own = page(*local);
            found.push(own.start.saturating_sub(PAGE_SIZE)..own.end.saturating_add(PAGE_SIZE));
        }
    }
    found.extend(
        memory
            .into_iter()
            .flat_map(|memory| robust_mutex_pages(thread.robust_list.get(), memory)),
    );
    found
}

/// Returns the pages of the robust mutexes that a thread holds. `struct robust_list_head` consists of the head of a
/// circular list, `futex_offset` and `list_op_pending`.
fn robust_mutex_pages(head: u64, memory: &File) -> Vec<Range<u64>> {
    let word = |address: u64| {
        let mut word = [0; size_of::<u64>()];
        let read = memory.read_exact_at(&mut word, address);
        read.is_ok().then(|| u64::from_ne_bytes(word))
    };
    let mut found = Vec::new();
    let offset = word(head.saturating_add(8)).unwrap_or(0);
    let pending = word(head.saturating_add(16)).into_iter();
    // Bit 0 of a pointer marks a PI futex.
    let list = std::iter::successors(word(head), |next| word(next & !1));
    let list = list
        .take_while(|next| next & !1 != head)
        .take(ROBUST_LIST_LIMIT);
    for one in list
        .chain(pending)
        .map(|one| one & !1)
        .filter(|one| *one != 0)
    {
        found.extend([page(one), page(one.wrapping_add(offset))]);
    }
    found
}

/// Returns the pages that must be present when the process resumes.
fn first_used(image: &Image) -> Vec<Range<u64>> {
    let memory = File::open(procfs::path::mem(image.host_tid())).ok();
    let threads = image.threads.iter();
    let mut all: Vec<Range<u64>> = threads
        .flat_map(|one| hot_pages(one, memory.as_ref()))
        .collect();
    // Arguments and environment, which `/proc/PID/cmdline` reads.
    let own = &image.memory;
    all.push(page(own.arg_start.get()).start..page(own.env_end.get()).end);
    ranges::join(all.into_iter().filter(|part| !part.is_empty()).collect())
}

/// Moves the pages that can be left to post-copy from `ranges`, the pages to send for each process, into its image.
/// Does nothing if they total less than `least` bytes.
pub fn defer_to_postcopy(tree: &mut Tree, ranges: &mut [Vec<PageRange>], least: u64) {
    let of = |(place, own): (usize, &Vec<PageRange>)| {
        let mappings = ranges::join(tree.supplied(place));
        let size = |part: &&Range<u64>| -> u64 {
            let own = ranges::clip(own, part);
            own.map(|range| range.end - range.start).sum()
        };
        let large = mappings
            .iter()
            .filter(|part| size(part) > SMALL_MAPPING_BYTES);
        let late = large.flat_map(|part| ranges::clip(own, part));
        let late: Vec<PageRange> = ranges::join(late.collect())
            .iter()
            .map(ranges::wire)
            .collect();
        let image = tree.processes.get(place).filter(|_| !late.is_empty());
        let first = image.map(first_used).unwrap_or_default();
        ranges::subtract(&late, &first)
    };
    let late: Vec<Vec<Range<u64>>> = ranges.iter().enumerate().map(of).collect();
    let bytes = late.iter().flatten().map(|part| part.end - part.start);
    if bytes.sum::<u64>() < least.max(1) {
        return;
    }
    for ((image, ranges), late) in tree.processes.iter_mut().zip(ranges).zip(late) {
        let rest = ranges::subtract(ranges, &late);
        *ranges = rest.iter().map(ranges::wire).collect();
        image.left_behind = late.iter().map(ranges::wire).collect();
    }
}
