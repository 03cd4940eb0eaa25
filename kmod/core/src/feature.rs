// SPDX-License-Identifier: GPL-2.0
//! The kinds of process state that pmig knows, and how much of each it migrates.

/// How much of a feature is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Coverage {
    /// All of it.
    Moved,
    /// Part of it; the rest is refused with a specific obstacle.
    Part,
    /// None; a process that uses it is refused with a specific obstacle.
    Refused,
    /// None, and the process can notice; a note reports that.
    Noted,
}

impl Coverage {
    /// Returns the label for the coverage table.
    pub const fn name(self) -> &'static str {
        match self {
            Coverage::Moved => "moved",
            Coverage::Part => "in part",
            Coverage::Refused => "refused",
            Coverage::Noted => "noted",
        }
    }
}

/// One kind of state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// Stable identifier, such as `M1`.
    pub id: &'static str,
    /// Description.
    pub name: &'static str,
    /// How much of it is moved.
    pub coverage: Coverage,
}

/// Every kind of state, in the order of the identifiers: memory, tasks, files.
pub const FEATURES: &[Feature] = &[
    feature(
        "M1",
        "anonymous private memory, heap, growing stack",
        Coverage::Moved,
    ),
    feature(
        "M2",
        "private file mappings with copy-on-write pages",
        Coverage::Moved,
    ),
    feature("M3", "shared file mappings", Coverage::Moved),
    feature("M4", "shared anonymous memory", Coverage::Part),
    feature(
        "M5",
        "System V shared memory, semaphores, message queues",
        Coverage::Part,
    ),
    feature(
        "M6",
        "POSIX shared memory, tmpfs files, memfd",
        Coverage::Part,
    ),
    feature("M7", "hugetlb memory", Coverage::Part),
    feature(
        "M8",
        "transparent huge pages; copy-on-write sharing between processes",
        Coverage::Part,
    ),
    feature(
        "M9",
        "madvise, mlock, NUMA policy, mseal, guard regions, protection keys",
        Coverage::Part,
    ),
    feature("T1", "threads with the same TIDs", Coverage::Moved),
    feature(
        "T2",
        "process trees, sessions, process groups, zombies",
        Coverage::Part,
    ),
    feature(
        "T3",
        "the same PID; in a new PID namespace if it is in use",
        Coverage::Moved,
    ),
    feature(
        "T4",
        "signal actions, pending signals, masks, alternate stacks, stopped state",
        Coverage::Moved,
    ),
    feature(
        "T5",
        "interrupted system calls with their remaining time",
        Coverage::Moved,
    ),
    feature(
        "T6",
        "interval timers, POSIX timers, timerfd",
        Coverage::Part,
    ),
    feature(
        "T7",
        "continuous CLOCK_MONOTONIC and CLOCK_BOOTTIME (CLOCK_MONOTONIC_RAW follows each host's own drift)",
        Coverage::Moved,
    ),
    feature(
        "T8",
        "continuous start time and CPU time (I/O delay accounting and other scheduler statistics restart)",
        Coverage::Moved,
    ),
    feature(
        "T9",
        "x87, SSE, AVX, AVX-512, PKRU, segments; per-thread TSC, CPUID and speculation controls",
        Coverage::Moved,
    ),
    feature("T10", "AMX", Coverage::Moved),
    feature("T11", "shadow stacks", Coverage::Refused),
    feature("T12", "rseq", Coverage::Moved),
    feature("T13", "robust lists, clear_child_tid", Coverage::Moved),
    feature(
        "T14",
        "tracer and tracee, moved together: gdb, strace (a sleep that the migration interrupts completes as restart_syscall)",
        Coverage::Part,
    ),
    feature("T15", "nice values and scheduling classes", Coverage::Part),
    feature(
        "T16",
        "CPU affinity, I/O priority, timer slack",
        Coverage::Part,
    ),
    feature(
        "T17",
        "credentials, capabilities, limits, LSM labels, keyrings",
        Coverage::Part,
    ),
    feature("T18", "seccomp", Coverage::Part),
    feature(
        "T19",
        "namespaces: mount (`PrivateTmp=`, `ProtectSystem=` and similar, root directories, overlayfs), UTS, time (`unshare --time`), user (`PrivateUsers=`), IPC (`PrivateIPC=`), network (`PrivateNetwork=`, `veth` devices in a bridge, `macvlan`, bridges, nftables rules), PID with its init (`PrivatePIDs=`), cgroup (`ProtectControlGroups=private`); mount, UTS and PID namespaces may differ within a tree",
        Coverage::Part,
    ),
    feature(
        "T20",
        "cgroup placement and limits: systemd services and containers stay what they are, other trees get a scope with their limits, and all keep their child cgroups",
        Coverage::Part,
    ),
    feature(
        "F1",
        "regular files and directories by path, identity verified; procfs, sysfs and cgroupfs files; nsfs files of the IPC, mount, network and UTS namespaces that all the processes are in",
        Coverage::Moved,
    ),
    feature(
        "F2",
        "contents of files that are not on a shared file system, with `--copy-files`; programs verified by build-id",
        Coverage::Moved,
    ),
    feature("F3", "deleted files, FIFOs and directories that are still in use", Coverage::Part),
    feature(
        "F4",
        "pipes and named pipes with their contents",
        Coverage::Moved,
    ),
    feature(
        "F5",
        "pipes, terminals and unix sockets whose other end stays behind: relayed, except that connections to syslog and the journal are made again",
        Coverage::Part,
    ),
    feature("F6", "unix sockets", Coverage::Part),
    feature("F7", "listening TCP sockets, with their accept queues", Coverage::Moved),
    feature(
        "F8",
        "TCP connections whose address is migrated",
        Coverage::Part,
    ),
    feature(
        "F9",
        "TCP sockets and connected UDP sockets whose address stays on the source: relayed",
        Coverage::Part,
    ),
    feature("F10", "UDP sockets", Coverage::Part),
    feature(
        "F11",
        "MPTCP listeners; not MPTCP connections, SCTP, vsock, AF_ALG",
        Coverage::Part,
    ),
    feature(
        "F12",
        "raw and ping sockets; netlink sockets (`NETLINK_ROUTE`, `NETLINK_SOCK_DIAG`, `NETLINK_KOBJECT_UEVENT`, `NETLINK_NETFILTER` unless it receives packets or owns tables, `NETLINK_AUDIT` unless it is the audit daemon's, and in containers `NETLINK_GENERIC` without multicast groups); packet sockets without a memory-mapped ring, which `tcpdump` uses; TUN and TAP devices with their addresses, routes and sysctls, without `IFF_VNET_HDR`",
        Coverage::Part,
    ),
    feature(
        "F13",
        "epoll, eventfd, signalfd, inotify without unread events; not userfaultfd",
        Coverage::Part,
    ),
    feature(
        "F14",
        "pidfds of processes and threads that are migrated too or have been reaped",
        Coverage::Part,
    ),
    feature(
        "F15",
        "fanotify marks on files and directories, BPF maps that only the tree uses; not other BPF objects or perf events",
        Coverage::Part,
    ),
    feature("F16", "terminals", Coverage::Part),
    feature("F17", "file locks and leases", Coverage::Part),
    feature(
        "F18",
        "POSIX message queues with their messages",
        Coverage::Part,
    ),
    feature("F19", "io_uring, AIO", Coverage::Part),
];

const fn feature(id: &'static str, name: &'static str, coverage: Coverage) -> Feature {
    Feature { id, name, coverage }
}

/// Returns the feature with this identifier, if it is a kind of state.
pub fn find(id: &str) -> Option<&'static Feature> {
    FEATURES.iter().find(|feature| feature.id == id)
}
