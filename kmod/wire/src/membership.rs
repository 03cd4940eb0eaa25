// SPDX-License-Identifier: GPL-2.0
//! Per-host memberships of tasks: audit sessions, cgroup v1 hierarchies, autogroups.
//!
//! None of these records is critical: a peer that does not know them still takes the process.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::U32;

wire_struct! {
    /// The audit identity of a thread or a zombie whose login UID is set.
    pub struct Login, size = 20 {
        /// Its TID.
        pub tid: U32,
        /// `/proc/PID/loginuid`, in the initial user namespace.
        pub uid: U32,
        /// `/proc/PID/sessionid` on the source.
        pub session: U32,
        /// For the module: the thread of the agent whose login UID and session the task gets. 0 otherwise.
        pub donor: U32,
        /// For the module: its TID on this host if it has exited. 0 otherwise.
        pub exited: U32,
    }
}
payload!(Login, Login, critical = false);

wire_struct! {
    /// The cgroup of a thread in one cgroup v1 hierarchy. The tail is the hierarchy as `/proc/PID/cgroup` names it, a colon, and the
    /// path from its root; no path if that is unknown.
    pub struct CgroupV1, size = 4 {
        /// TID of the thread; 0 for the root of the tree's cgroup namespace.
        pub tid: U32,
    }
}
payload!(CgroupV1, CgroupV1, tail = true, critical = false);

wire_struct! {
    /// The nice value of a process's autogroup (sched(7)), if it is not 0.
    pub struct Autogroup, size = 8 {
        /// PID of the process.
        pub pid: U32,
        /// From -20 to 19.
        pub nice: I32,
    }
}
payload!(Autogroup, Autogroup, critical = false);
