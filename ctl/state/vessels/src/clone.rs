// SPDX-License-Identifier: GPL-2.0
//! The `clone3` calls that create the processes and threads of a tree.

use crate::abi::PAGE;
use crate::control::Control;
use crate::syscall_list::List;
use pmig_image::tree::Tree;
use pmig_wire::process::InnerNumber;

/// Clone flags: `CLONE_VM`, `CLONE_FS`, `CLONE_FILES`, `CLONE_SIGHAND`, `CLONE_SYSVSEM`.
pub mod share {
    pub const MEMORY: u64 = 0x100;
    pub(crate) const DIRECTORIES: u64 = 0x200;
    pub const DESCRIPTORS: u64 = 0x400;
    pub const ACTIONS: u64 = 0x800;
    pub(crate) const UNDO: u64 = 0x4_0000;
    pub const PARENT: u64 = libc::CLONE_PARENT as u64;
    pub const NEW_PID_NAMESPACE: u64 = libc::CLONE_NEWPID as u64;
}

/// Parameters for creating a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CloneParams<'a> {
    /// Its PID, or 0 for any.
    pub pid: u32,
    /// Its PIDs in nested namespaces, outermost first. If `pid` is 0, it is in its creator's namespace.
    pub inner: &'a [InnerNumber],
    /// Whether it also gets `pid` outside the PID namespace of the tree. A daemon tells its PID to systemd and to its tools.
    pub keeps_host_pid: bool,
    /// The signal that its parent gets when it exits.
    pub exit_signal: u32,
    /// See [`share`].
    pub shares: u64,
    /// TID of the creator's thread that becomes its parent, or 0 for the first thread.
    pub tid: u32,
}

/// Number of threads created by one list.
pub(crate) const BATCH: usize = 8192;
/// `CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD`
const FLAGS: u64 = 0x100 | 0x200 | 0x400 | 0x800 | 0x1_0000;

/// A thread of a vessel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VesselThread {
    /// TID on this host.
    pub(crate) host_tid: u32,
    /// Its slot.
    pub slot: usize,
}

/// Words of a `struct clone_args`: flags, pidfd, child_tid, parent_tid, exit_signal, stack, stack_size, tls, set_tid,
/// set_tid_size, cgroup.
const WORDS: usize = 11;
/// Offset of its `set_tid`.
const SET_TID: usize = 8 * 8;

/// Encodes the `set_tid` array of `clone3`, innermost namespace first, and its length. It is empty if any ID will do.
fn set_tid(number: u32, inner: &[InnerNumber]) -> (Vec<u8>, u64) {
    let inner = inner.iter().rev().map(|one| one.number.get());
    let all = inner.chain([number]).filter(|number| *number != 0);
    let all: Vec<u32> = all.collect();
    let bytes = all.iter().flat_map(|number| number.to_le_bytes());
    (bytes.collect(), all.len() as u64)
}

/// Returns a list that creates threads with these TIDs in these slots. It must be submitted alone. `flags` are
/// additional clone flags.
pub(crate) fn make(control: &Control, tree: &Tree, threads: &[(u32, usize)], flags: u64) -> List {
    let mut list = List::new();
    let mut pointers = Vec::with_capacity(threads.len());
    for (tid, slot) in threads {
        let stack = control.slot_address(*slot);
        let inner = tree.inner_numbers(*tid);
        let (numbers, count) = set_tid(*tid, inner);
        let set_tid = list.data(&numbers);
        let arguments = list.words(&[FLAGS | flags, 0, 0, 0, 0, stack, PAGE, 0, 0, count, 0]);
        let seen = inner.last().map_or(*tid, |one| one.number.get());
        list.spawn(arguments, 8 * WORDS, stack, seen);
        pointers.push((arguments, set_tid));
    }
    // Addresses are known only once the list is complete.
    for (arguments, set_tid) in pointers {
        let address = list.address_of(set_tid, control.list_address());
        list.set_word(arguments, SET_TID, address);
    }
    list
}

/// Returns a list that creates a process whose first thread uses `slot`. The creator is `level` PID namespaces below
/// the tree's.
pub(crate) fn make_process(
    control: &Control,
    params: CloneParams<'_>,
    level: usize,
    slot: usize,
) -> List {
    let mut list = List::new();
    let stack = control.slot_address(slot);
    let (mut numbers, mut count) = set_tid(params.pid, params.inner);
    if params.keeps_host_pid {
        numbers.extend(params.pid.to_le_bytes());
        count += 1;
    }
    let set_tid = list.data(&numbers);
    let seen = match level.checked_sub(1) {
        None => params.pid,
        Some(place) => params.inner.get(place).map_or(0, |one| one.number.get()),
    };
    let signal = u64::from(params.exit_signal);
    let words = [params.shares, 0, 0, 0, signal, stack, PAGE, 0, 0, count, 0];
    let arguments = list.words(&words);
    list.spawn_process(arguments, 8 * WORDS, stack, seen);
    if params.pid != 0 {
        let address = list.address_of(set_tid, control.list_address());
        list.set_word(arguments, SET_TID, address);
    }
    list
}
