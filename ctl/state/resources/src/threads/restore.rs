// SPDX-License-Identifier: GPL-2.0
//! Creates vessel threads, and restores the state that each thread must set itself.

use crate::mempolicy;
use crate::threads::amx;
use crate::threads::credentials;
use libc::KEY_SPEC_PROCESS_KEYRING;
use libc::KEY_SPEC_THREAD_KEYRING;
use linux_raw_sys::general;
use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::thread::ThreadImage;
use pmig_sys::procfs::stat::Stat;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::record::Kind;
use pmig_wire::thread::NO_CPUID;
use pmig_wire::thread::NO_NEW_PRIVS;
use pmig_wire::thread::NO_TSC;
use pmig_wire::thread::PROCESS_KEYRING;
use pmig_wire::thread::THREAD_KEYRING;

/// The `comm` of a vessel until it gets the program's.
const VESSEL_NAME: &str = "pmig-vessel";

/// Returns whether the task will disappear soon: a zombie, or a vessel that was killed or belongs to a failing
/// migration.
pub fn is_ending(tid: u32) -> bool {
    Stat::read(tid)
        .is_ok_and(|stat| stat.has_ended() || stat.comm() == Some(VESSEL_NAME.as_bytes()))
}

/// Appends the final per-thread calls. `all` and `bounding` are the thread's current capabilities and bounding set.
pub fn finish(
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
    amx::prepare(list, image);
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
