// SPDX-License-Identifier: GPL-2.0
//! Creates vessel threads, and restores the state that each thread must set itself.

use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::resources::mempolicy;
use crate::resources::threads::credentials;
use crate::restorer::abi::PAGE;
use crate::restorer::control::Control;
use crate::restorer::error::VesselError;
use crate::restorer::spawn;
use crate::restorer::syscall_list::args;
use crate::restorer::syscall_list::List;
use crate::restorer::vessel::CloneParams;
use libc::KEY_SPEC_PROCESS_KEYRING;
use libc::KEY_SPEC_THREAD_KEYRING;
use linux_raw_sys::general;
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use pmig_wire::process::InnerNumber;
use pmig_wire::record::Kind;
use pmig_wire::thread::NO_CPUID;
use pmig_wire::thread::NO_NEW_PRIVS;
use pmig_wire::thread::NO_TSC;
use pmig_wire::thread::PROCESS_KEYRING;
use pmig_wire::thread::THREAD_KEYRING;

/// Number of threads created by one list.
pub(crate) const BATCH: usize = 8192;
/// `CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD`
const FLAGS: u64 = 0x100 | 0x200 | 0x400 | 0x800 | 0x1_0000;

/// The `comm` of a vessel until it gets the program's.
const VESSEL_NAME: &str = "pmig-vessel";

/// A thread of a vessel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VesselThread {
    /// TID on this host.
    pub(crate) host_tid: u32,
    /// Its slot.
    pub(crate) slot: usize,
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
    birth: CloneParams<'_>,
    level: usize,
    slot: usize,
) -> List {
    let mut list = List::new();
    let stack = control.slot_address(slot);
    let (numbers, count) = set_tid(birth.pid, birth.inner);
    let set_tid = list.data(&numbers);
    let seen = match level.checked_sub(1) {
        None => birth.pid,
        Some(place) => birth.inner.get(place).map_or(0, |one| one.number.get()),
    };
    let signal = u64::from(birth.exit_signal);
    let words = [birth.shares, 0, 0, 0, signal, stack, PAGE, 0, 0, count, 0];
    let arguments = list.words(&words);
    list.spawn_process(arguments, 8 * WORDS, stack, seen);
    if birth.pid != 0 {
        let address = list.address_of(set_tid, control.list_address());
        list.set_word(arguments, SET_TID, address);
    }
    list
}

/// Returns whether a task of this host has this TID.
pub(crate) fn in_use(tid: u32) -> bool {
    // Equivalent to checking `/proc`, without a path walk for each of many threads.
    match i32::try_from(tid) {
        Ok(0) | Err(_) => false,
        Ok(tid) => kill(Pid::from_raw(tid), None) != Err(Errno::ESRCH),
    }
}

/// Returns whether the task will disappear soon: a zombie, or a vessel that was killed or belongs to a failing
/// migration.
pub(crate) fn is_ending(tid: u32) -> bool {
    Stat::read(tid)
        .is_ok_and(|stat| stat.has_ended() || stat.comm() == Some(VESSEL_NAME.as_bytes()))
}

/// Returns the host TIDs of a process, each with its TID in the PID namespace `level` levels below the host's.
pub(crate) fn numbers(pid: u32, level: usize) -> std::io::Result<Vec<(u32, u32)>> {
    let mut numbers = Vec::new();
    for host_tid in tasks::threads(pid)? {
        let host_tid = host_tid?;
        if let Some(tid) = spawn::namespace_pids(host_tid).get(level) {
            numbers.push((host_tid, *tid));
        }
    }
    Ok(numbers)
}

/// Appends the final per-thread calls. `all` and `bounding` are the thread's current capabilities and bounding set.
pub(crate) fn finish(
    list: &mut List,
    image: &Image,
    one: &ThreadImage,
    all: u64,
    bounding: u64,
) -> Result<(), VesselError> {
    const PR_SET_PDEATHSIG: u64 = libc::PR_SET_PDEATHSIG as u64;
    const PR_SET_NAME: u64 = libc::PR_SET_NAME as u64;
    const PR_SET_TIMERSLACK: u64 = libc::PR_SET_TIMERSLACK as u64;
    const PR_SET_NO_NEW_PRIVS: u64 = libc::PR_SET_NO_NEW_PRIVS as u64;
    const PR_SET_TSC: u64 = libc::PR_SET_TSC as u64;
    const PR_TSC_SIGSEGV: u64 = libc::PR_TSC_SIGSEGV as u64;
    const ARCH_SET_CPUID: u64 = 0x1012;
    const KEYCTL_GET_KEYRING_ID: u64 = libc::KEYCTL_GET_KEYRING_ID as u64;
    let thread = &one.thread;
    let mut comm = thread.comm.to_vec();
    comm.push(0);
    let comm = list.data(&comm);
    list.call("set the name", libc::SYS_prctl, args![PR_SET_NAME, comm]);
    if thread.timer_slack.get() != 0 {
        let arguments = args![PR_SET_TIMERSLACK, thread.timer_slack.get()];
        list.call("set the timer slack", libc::SYS_prctl, arguments);
    }
    // The personality is per thread and inherited at clone. The image has only the leader's.
    if image.process.personality.get() != 0 {
        let arguments = args![image.process.personality.get()];
        list.call("set the personality", libc::SYS_personality, arguments);
    }
    mempolicy::restore::of_thread(list, image, one.tid());
    // The module sets the addresses that the kernel writes at thread exit, at the thaw.
    alternate_stack(list, one);
    if thread.flags.get() & NO_NEW_PRIVS != 0 {
        list.call(
            "set no_new_privs",
            libc::SYS_prctl,
            args![PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0],
        );
    }
    if thread.flags.get() & NO_TSC != 0 {
        let arguments = args![PR_SET_TSC, PR_TSC_SIGSEGV];
        list.call("disable RDTSC", libc::SYS_prctl, arguments);
    }
    if thread.flags.get() & NO_CPUID != 0 {
        let arguments = args![ARCH_SET_CPUID, 0];
        list.call("enable CPUID faulting", libc::SYS_arch_prctl, arguments);
    }
    let own = image
        .credentials_of(one)
        .ok_or(VesselError::Incomplete(Kind::Credentials))?;
    credentials::become_user(list, own, all, bounding);
    // Keyrings belong to the credentials.
    for (flag, keyring) in [
        (THREAD_KEYRING, KEY_SPEC_THREAD_KEYRING),
        (PROCESS_KEYRING, KEY_SPEC_PROCESS_KEYRING),
    ] {
        if thread.flags.get() & flag != 0 {
            let arguments = args![KEYCTL_GET_KEYRING_ID, keyring, 1];
            list.call("create a keyring", libc::SYS_keyctl, arguments);
        }
    }
    // A change of credentials clears it, so it comes last.
    if thread.parent_death_signal.get() != 0 {
        let arguments = args![PR_SET_PDEATHSIG, thread.parent_death_signal.get()];
        list.call("set the parent death signal", libc::SYS_prctl, arguments);
    }
    Ok(())
}

fn alternate_stack(list: &mut List, one: &ThreadImage) {
    const SS_DISABLE: u64 = libc::SS_DISABLE as u64;
    const SS_AUTODISARM: u64 = general::SS_AUTODISARM as u64;
    let thread = &one.thread;
    let (start, size) = (thread.altstack_start.get(), thread.altstack_size.get());
    let flags = u64::from(thread.altstack_flags.get());
    let stack = if size == 0 || flags & SS_DISABLE != 0 {
        [0, SS_DISABLE, 0]
    } else {
        [start, flags & SS_AUTODISARM, size]
    };
    let stack = list.words(&stack);
    list.call(
        "set the alternate signal stack",
        libc::SYS_sigaltstack,
        args![stack, 0],
    );
}
