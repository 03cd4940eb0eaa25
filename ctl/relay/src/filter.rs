// SPDX-License-Identifier: GPL-2.0
//! The seccomp filter of a view. It hands the client the calls that concern the home node and that FUSE does not see.
//!
//! The module leaves it out of a capture, and restores a process's own filters on top of it.

use pmig_sys::net::rights;
use pmig_wire::seccomp::VIEW_MARK;

/// The most PIDs. Each takes two of `BPF_MAXINSNS`.
pub const MAX_PIDS: usize = 2000;
/// The calls that it hands over whatever their arguments are.
const ALWAYS: [i64; 10] = [
    libc::SYS_connect,
    libc::SYS_sendmmsg,
    libc::SYS_listen,
    libc::SYS_flock,
    libc::SYS_syncfs,
    libc::SYS_sync,
    libc::SYS_landlock_restrict_self,
    libc::SYS_io_uring_setup,
    libc::SYS_inotify_add_watch,
    libc::SYS_fanotify_init,
];
/// The calls that may name a receiver, each with the index of an argument, some bits, and whether it is handed over if that
/// has one of them, or if it has none. A filter cannot read a `struct msghdr`, so only the proxy's messages are left alone.
const SENDS: [(i64, u32, u32, bool); 2] = [
    (libc::SYS_sendto, 5, !0, true),
    (libc::SYS_sendmsg, 2, rights::UNADDRESSED as u32, false),
];
/// `AUDIT_ARCH_X86_64`
const ARCHITECTURE: u32 = 0xc000_003e;
/// Offsets in `struct seccomp_data`.
const NUMBER_AT: u32 = 0;
const ARCHITECTURE_AT: u32 = 4;
const FIRST_ARGUMENT_AT: u32 = 16;

/// Returns the `struct sock_filter`s. `pids` also stand for their process groups.
pub fn program(pids: &[u32]) -> Vec<u8> {
    let load = |offset| (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, offset);
    let equals = |k, yes, no| (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, yes, no, k);
    let end = |action| (libc::BPF_RET | libc::BPF_K, 0, 0, action);
    let (allow, notify) = (
        end(libc::SECCOMP_RET_ALLOW),
        end(libc::SECCOMP_RET_USER_NOTIF),
    );
    // Other calls meet only what `seccomp_is_const_allow()` knows, so the kernel skips the filter for them.
    let mut all = vec![
        load(ARCHITECTURE_AT),
        equals(ARCHITECTURE, 1, 0),
        allow,
        load(NUMBER_AT),
    ];
    all.extend(
        ALWAYS
            .into_iter()
            .flat_map(|call| [equals(call as u32, 0, 1), notify]),
    );
    all.extend(SENDS.into_iter().flat_map(|(call, index, bits, if_set)| {
        let (yes, no) = (u8::from(!if_set), u8::from(if_set));
        [
            equals(call as u32, 0, 4),
            load(FIRST_ARGUMENT_AT + 8 * index),
            (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, yes, no, bits),
            notify,
            allow,
        ]
    }));
    all.extend([
        equals(libc::SYS_kill as u32, 1, 0),
        allow,
        load(FIRST_ARGUMENT_AT),
        (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 0, 1, 1 << 31),
        (libc::BPF_ALU | libc::BPF_NEG, 0, 0, 0),
    ]);
    all.extend(
        pids.iter()
            .take(MAX_PIDS)
            .flat_map(|pid| [equals(*pid, 0, 1), notify]),
    );
    all.extend([allow, end(VIEW_MARK)]);
    let bytes = |(code, yes, no, k): (u32, u8, u8, u32)| {
        [
            &(code as u16).to_le_bytes()[..],
            &[yes, no],
            &k.to_le_bytes(),
        ]
        .concat()
    };
    all.into_iter().flat_map(bytes).collect()
}
