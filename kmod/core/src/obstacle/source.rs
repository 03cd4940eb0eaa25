// SPDX-License-Identifier: GPL-2.0
//! Obstacles in the process itself: what it owns and pmig cannot move yet, and what it could notice.

use super::obstacles;

obstacles! {
    // Relations to other tasks.
    CHILDREN, Refusal, Source, "T2", "children",
        "{object} has a child that is not moved along with it",
        "try again";
    TRACED, Refusal, Source, "T14", "traced",
        "{object} is traced by a debugger that is not moved along",
        "move both together, by a common parent or their cgroup, or detach the debugger or strace";
    TRACER, Refusal, Source, "T14", "tracer",
        "{object} traces a process or thread that is not moved along",
        "move both together, or let it detach; if one of the two has just ended, try again";
    TRACE_STOP, Refusal, Source, "T14", "trace-stop",
        "{object} has stopped for its tracer at an event, by a group stop or in a single step",
        "try again in a moment; in a debugger, go on to a breakpoint";
    TRACE_PRIVILEGES, Refusal, Source, "T14", "trace-privileges",
        "the tracer of {object} has other privileges now than when it attached",
        "let it detach and attach again";
    MEMORY_SHARED, Refusal, Source, "T2", "memory-shared",
        "{object} shares its memory with a process that is not moved along",
        "the other was made by clone(CLONE_VM) or vfork; wait until it executes a program or ends";
    FILES_SHARED, Refusal, Source, "T2", "files-shared",
        "{object} shares descriptors with a process that stays here",
        "move all processes that share them together, by a common parent or their cgroup";
    FS_SHARED, Refusal, Source, "T2", "fs-shared",
        "{object} shares its working directory with a process that stays here",
        "move all processes that share it together, by a common parent or their cgroup";
    SIGHAND_SHARED, Refusal, Source, "T2", "signal-handlers-shared",
        "{object} shares its signal handlers with a process that is not moved along",
        "move all processes that share them together, by a common parent or their cgroup";
    VFORK_PARENT, Refusal, Source, "T2", "vfork-parent",
        "{object} waits for a child made by vfork",
        "try again once the child has executed a program";
    VFORK_CHILD, Refusal, Source, "T2", "vfork-child",
        "{object} was made by vfork and has not yet executed a program",
        "try again in a moment";
    ODD_PARENT, Refusal, Source, "T2", "odd-parent",
        "{object} cannot be made in its session by anybody whose child it is",
        "such a relation to the parent cannot be rebuilt yet";
    PARENT_CHANGES, Note, Source, "P2", "parent-changes",
        "the parent of {object} stays here: it sees its child end, and the process gets another parent",
        "nothing to do unless the parent relies on wait() or the process on getppid()";
    GROUP_CHANGES, Note, Source, "T2", "group-changes",
        "{object} leaves its process group, whose leader stays here",
        "nothing to do unless it signals its group";
    SESSION_CHANGES, Note, Source, "T2", "session-changes",
        "{object} leaves its session, whose leader stays here",
        "nothing to do unless it relies on getsid()";
    CGROUP_CHANGES, Note, Source, "T20", "cgroup-changes",
        "{object} leaves its cgroup and that cgroup's limits",
        "set limits on the destination's agent if they are needed there";
    CGROUP_MOVES, Note, Source, "T20", "cgroup-moves",
        "the cgroup {object} is made again on the destination, with its limits",
        "nothing to do unless io.max, filters of devices or addresses, or the cgroups around it matter";
    CGROUP_KIND, Refusal, Source, "T20", "cgroup-kind",
        "threads of {object} are in cgroups of their own (cgroup.type is threaded)",
        "let all threads of each process be in one cgroup";
    SERVICE_MOVES, Note, Source, "T20", "service-moves",
        "{object} moves: systemd here takes it for stopped, and systemd there for started",
        "disable it here if it shall not start at the next boot";
    SERVICE_PARTED, Refusal, Source, "T20", "service-parted",
        "{object} is a service of systemd that would not be moved as a whole, or not alone",
        "move it by its name: pmigctl migrate NAME.service HOST";
    SERVICE_TRIGGERED, Refusal, Source, "T20", "service-triggered",
        "{object} would start the service again on this host when it has left",
        "stop it (systemctl stop --job-mode=ignore-requirements UNIT) or remove its Upholds=, and start it there later";
    SERVICE_HOOKS, Note, Source, "T20", "service-hooks",
        "what follows the end of {object} (OnSuccess=, ExecStopPost= and the like) is up to its unit on the destination",
        "give it the same hooks there; it stands still while systemd reloads its units on both hosts";
    USER_SERVICE, Refusal, Source, "T20", "user-service",
        "{object} is a service of a user's systemd, which would restart it or run its hooks after the move",
        "remove that setting (systemctl --user edit --full NAME), or run it as a service of the system with User=";
    CONTAINER_MOVES, Note, Source, "O19", "container-moves",
        "{object} moves: podman here forgets it and its volumes, and podman there knows them",
        "nothing to do; its logs stay here if the journal keeps them";
    CONTAINER_KIND, Refusal, Source, "O19", "container-kind",
        "podman cannot make the container {object} again on another host",
        "start it without that";
    TERMINAL, Refusal, Source, "F16", "controlling-terminal",
        "{object} has a controlling terminal whose other end stays here",
        "move it together with the program that shows the terminal (script, tmux), or start it with setsid";

    // Threads.
    SECCOMP_LISTENER, Refusal, Source, "T18", "seccomp-listener",
        "a listener decides about system calls of {object} (seccomp user notification)",
        "the listener stays with who has it; end it, or start the process without it";
    COMPAT, Refusal, Source, "T1", "32-bit",
        "{object} runs 32-bit or x32 code",
        "only 64-bit programs can be moved";
    LSM_LABEL, Refusal, Source, "T17", "lsm-label",
        "{object} is confined by another security module than AppArmor and Landlock (SELinux, Smack …)",
        "start it unconfined; for Landlock, name it first in the boot parameter lsm=";
    LANDLOCK_RULE, Refusal, Source, "T17", "landlock-rule",
        "a Landlock rule is for a file that no known path leads to: {object}",
        "if the file has a name, look it up (find MOUNT -xdev -inum INODE -ls) and try again";
    LANDLOCK_SIGIO, Refusal, Source, "T17", "landlock-sigio",
        "a Landlock scope limits which processes get SIGIO from {object}",
        "make the process itself the owner of the file (F_SETOWN), or close the file";
    SETTING_STAYS, Note, Source, "T17", "setting-stays",
        "{object} is not set on the destination",
        "set it there again if it is needed";
    KEYRINGS, Refusal, Source, "T17", "keyrings",
        "{object} holds keys in a keyring of its own, or has one that its threads share",
        "keys cannot be moved; revoke them with keyctl, or start it with KeyringMode=inherit";
    SESSION_KEYRING, Note, Source, "T17", "session-keyring",
        "the session keyring of {object} stays here",
        "nothing to do unless it uses keys of its login session (Kerberos, encrypted directories)";
    SCHED_SPECIAL, Refusal, Source, "T15", "scheduling-class",
        "{object} uses an extensible scheduling class (sched_ext)",
        "give it a normal or real-time policy with chrt";
    IO_CONTEXT_SHARED, Refusal, Source, "T16", "io-context-shared",
        "{object} shares its I/O context (CLONE_IO) with a process that is not moved along",
        "move all processes that share it together, by a common parent or their cgroup";
    UNKNOWN_RESTART, Refusal, Source, "T5", "unknown-restart",
        "{object} waits in a system call that cannot be resumed elsewhere",
        "try again when it does something else";
    IO_URING, Refusal, Source, "F19", "io-uring",
        "{object} is restricted in io_uring, waits in a special way, or has a kernel thread that works for others",
        "try again when it does something else, or switch io_uring off in the program";
    AIO, Refusal, Source, "F19", "aio",
        "{object} has a ring of asynchronous I/O (io_setup) that is unmapped or protected in part",
        "switch asynchronous I/O off in the program";
    AIO_BUSY, Refusal, Source, "F19", "aio-busy",
        "{object} has requests of asynchronous I/O (io_submit) that wait for something else than a disk",
        "try again when they are done, or switch asynchronous I/O off in the program";
    POSIX_TIMER, Refusal, Source, "T6", "posix-timer",
        "{object} has a POSIX timer that wakes the host, or of the CPU time of another process or an ended thread",
        "let the program delete such timers (timer_delete)";
    PERF_EVENTS, Refusal, Source, "F15", "perf-events",
        "{object} is measured by performance events",
        "stop perf";
    UPROBES, Refusal, Source, "T14", "uprobes",
        "{object} is watched by uprobes",
        "remove the probes (perf probe -d, bpftrace)";
    SEM_UNDO, Refusal, Source, "M5", "semaphore-undo",
        "{object} shares what it undoes on System V semaphores (SEM_UNDO) with a process that stays here",
        "move all processes that share it together, by a common parent or their cgroup";
    UNKNOWN_FACT, Refusal, Source, "O14", "unknown-fact",
        "the module reports a property of {object} that this pmigctl does not know",
        "use a pmigctl and a pmig.ko of the same version";
    UNKNOWN_RECORD, Refusal, Source, "O14", "unknown-record",
        "the module reports {object} in a form that this pmigctl does not know",
        "use a pmigctl and a pmig.ko of the same version";
    NO_CAPTURE, Refusal, Source, "O14", "incomplete-records",
        "the description of {object} is incomplete",
        "use a pmigctl and a pmig.ko of the same version; see the kernel log";

    // Processor state.
    IO_PORTS, Refusal, Source, "T9", "io-ports",
        "{object} has access to I/O ports",
        "a program that drives hardware belongs to its host";
    BREAKPOINT, Refusal, Source, "T14", "hardware-breakpoint",
        "{object} has a hardware breakpoint",
        "detach the debugger";
    SHADOW_STACK, Refusal, Source, "T11", "shadow-stack",
        "{object} has a user-mode shadow stack",
        "start it with GLIBC_TUNABLES=glibc.cpu.x86_shstk=off";
    AMX, Refusal, Source, "T10", "amx",
        "{object} may use AMX tiles",
        "AMX state cannot be rebuilt yet; switch AMX off in the program";

    // Memory.
    USERFAULTFD, Refusal, Source, "F13", "userfaultfd",
        "{object} handles page faults by userfaultfd",
        "it cannot be rebuilt yet";
    UNKNOWN_MAPPING, Refusal, Source, "M1", "unknown-mapping",
        "{object} has memory of a kind that pmig does not know",
        "nothing can be done but to tell the developers which program it is";
    UNKNOWN_MAPPING_FLAG, Refusal, Source, "O14", "unknown-mapping-flag",
        "the module reports a property of {object} that this pmigctl does not know",
        "use a pmigctl and a pmig.ko of the same version";
    VDSO_APART, Refusal, Source, "M1", "vdso-apart",
        "{object} has moved or unmapped a part of its vdso",
        "the kernel maps the vdso as a whole only; start the program without what did that (a checkpointer, a sandbox)";
    HUGETLB, Refusal, Source, "M7", "hugetlb",
        "{object} is a file of huge pages that has a name (hugetlbfs)",
        "let it be copied with --copy-files, or let the program delete it once it is open (DPDK: --huge-unlink)";
    DEVICE_MEMORY, Refusal, Source, "M1", "device-memory",
        "{object} is device memory",
        "a program that drives hardware belongs to its host";
    MAPPING_USERFAULTFD, Refusal, Source, "F13", "mapping-userfaultfd",
        "{object} is watched by userfaultfd",
        "it cannot be rebuilt yet";
    MAPPING_SHADOW_STACK, Refusal, Source, "T11", "mapping-shadow-stack",
        "{object} is a shadow stack",
        "start the program with GLIBC_TUNABLES=glibc.cpu.x86_shstk=off";
    MAPPING_SYNC, Refusal, Source, "M3", "mapping-sync",
        "{object} is persistent memory mapped with MAP_SYNC",
        "persistent memory belongs to its host";
    MAPPING_SHARED, Refusal, Source, "M4", "shared-anonymous-outside",
        "{object} is shared with a process that is not moved along",
        "move all processes that share it together, by a common parent or their cgroup";
    MAPPING_SYSV, Refusal, Source, "M5", "sysv-shared-memory",
        "{object} is a System V shared memory segment that pmig cannot look at",
        "let the program detach what it has attached in another IPC namespace";
    SYSV_OUTSIDE, Refusal, Source, "M5", "sysv-outside",
        "{object} is also used by a process that is not moved along",
        "move all processes that use it together, by a common parent or their cgroup";
    SYSV_DETACHED, Refusal, Source, "M5", "sysv-detached",
        "{object} was made by a process that is moved, and nobody has it attached",
        "let the program attach it, or remove it with ipcrm if nobody needs it";
    SYSV_LARGE, Refusal, Source, "M5", "sysv-too-large",
        "{object} has more than 4096 semaphores, or more than 256 MiB of messages",
        "such large objects cannot be moved";
    SYSV_UNUSED, Note, Source, "M5", "sysv-unused-stays",
        "{object} has not been used by anybody yet and stays here",
        "nothing to do unless the program will use it: who made it is not known";

    // Descriptors and files, by kind.
    FIFO_OUTSIDE, Refusal, Source, "F5", "fifo-outside",
        "{object} is a named pipe that another process also has open, or wants to open",
        "move the processes at both ends together, or let one end be closed";
    TERMINAL_FILE, Refusal, Source, "F16", "terminal",
        "{object} is a terminal whose other end stays here",
        "move it together with the program that shows the terminal (script, tmux), or redirect it to files";
    TERMINAL_OUTSIDE, Refusal, Source, "F16", "terminal-outside",
        "{object} is a pseudo terminal that another process also has open",
        "move all processes that use it together, by a common parent or their cgroup";
    TERMINAL_SESSION, Refusal, Source, "F16", "terminal-session",
        "{object} is a pseudo terminal that controls a session whose leader is not moved along",
        "move the leader of the session along, by a common parent or the cgroup";
    TERMINAL_STOPPED, Refusal, Source, "F16", "terminal-stopped",
        "{object} is a pseudo terminal whose output is stopped",
        "continue the output with Ctrl-Q";
    TERMINAL_PENDING, Refusal, Source, "F16", "terminal-pending",
        "{object} is a pseudo terminal with an echo, news of packet mode, or input that cannot be rebuilt",
        "try again in a moment";
    TERMINAL_FOREGROUND, Refusal, Source, "F16", "terminal-foreground",
        "{object} is a pseudo terminal whose foreground process group has no process that is moved along",
        "try again in a moment";
    TERMINAL_DISCIPLINE, Refusal, Source, "F16", "terminal-discipline",
        "{object} is a pseudo terminal with a line discipline of its own (PPP, SLIP …)",
        "such terminals cannot be moved";
    CHAR_DEVICE, Refusal, Source, "F1", "character-device",
        "{object} is a device",
        "a program that drives hardware belongs to its host";
    BLOCK_DEVICE, Refusal, Source, "F1", "block-device",
        "{object} is a block device",
        "a program that uses a disk directly belongs to its host";
    SOCKET, Refusal, Source, "F12", "socket",
        "{object} is a socket of a kind that cannot be moved yet",
        "sockets of IP, the unix family and, in part, netlink can be moved; let the program close it";
    NETLINK_UNREAD, Refusal, Source, "F12", "netlink-unread",
        "{object} is a netlink socket with an answer or news that the program has not read",
        "try again when it has read them";
    NETLINK_LEAVES, Note, Source, "F12", "netlink-leaves",
        "{object} tells of the devices and addresses of the destination from then on",
        "nothing to do unless the program counts on the devices of this host";
    PACKET_KIND, Refusal, Source, "F12", "packet-kind",
        "{object} is a packet socket that shares memory with the kernel, or has a program of eBPF",
        "tcpdump and its like can be started again on the destination; let the program close the socket";
    PACKET_LEAVES, Note, Source, "F12", "packet-leaves",
        "{object} hears the packets of the destination from then on, and none that it has not read",
        "nothing to do unless the program watches this host";
    TUN_DEVICE, Refusal, Source, "F12", "tun-device",
        "{object} is a tun or tap device with headers, queues, a bridge or a filter, or that others have too",
        "let the program do without IFF_VNET_HDR and IFF_MULTI_QUEUE, and keep the device to itself";
    TUN_ROUTE, Refusal, Source, "F12", "tun-route",
        "nearly all packets of this host leave through {object}, and those of the destination would do so too",
        "remove the route to 0.0.0.0 or ::, and add it again on the destination if that is wanted";
    TUN_LEAVES, Note, Source, "F12", "tun-leaves",
        "the network device of {object} moves with its addresses and routes, without packets that wait in it",
        "nothing to do: programs send again what is lost on the way";
    SOCKET_STATE, Refusal, Source, "F10", "socket-state",
        "{object} is a socket with an eBPF filter, kTLS, urgent or corked data, queued errors, or a reset before accept",
        "try again when the program has handled what is queued, or let it do without";
    SOCKET_BEGINS, Refusal, Source, "F7", "socket-begins",
        "{object} is a network socket with a connection whose handshake does not end",
        "try again in a moment";
    SOCKET_SHARED, Refusal, Source, "F8", "socket-shared",
        "{object} is a network socket that a process which stays here has too",
        "move both together, by a common parent or their cgroup, or let one of them close it";
    ADDRESS_STAYS, Refusal, Source, "F9", "address-stays",
        "{object} uses an address of this host that stays here",
        "let it move along (--address), or let the program close the connection";
    ADDRESS_CHANGES, Note, Source, "F10", "address-changes",
        "{object} sends from an address of the destination from then on",
        "nothing to do unless its peer knows it by its address (or let that move along: --address)";
    ADDRESS_MOVES, Note, Source, "F8", "address-moves",
        "the address {object} moves along: this host gives it away",
        "nothing to do, unless somebody else needs it here";
    CONNECTION_OUTSIDE, Refusal, Source, "F9", "connection-outside",
        "{object} is connected to a process of this host that is not moved along",
        "move both together, by a common parent or their cgroup";
    CONNECTION_ROUTED, Refusal, Source, "F9", "connection-routed",
        "{object} is connected through a bridge that leads to no other host: this host routes or translates it (NAT)",
        "let the address move by which its peer knows it (--address), or let the program close the connection";
    UNIX_PEER_OUTSIDE, Refusal, Source, "F6", "unix-peer-outside",
        "{object} is a unix socket that a process which is not moved along also holds, or is connected to",
        "move both together, by a common parent or their cgroup, or let it close the connection";
    LOG_CHANGES, Note, Source, "F5", "log-changes",
        "{object} leads to the log of this host, and from then on to that of the destination",
        "nothing to do: look for later messages in the log there";
    UNIX_PENDING, Refusal, Source, "F6", "unix-pending",
        "{object} is a unix socket with a connection that is not accepted yet, and whose other side does not move along",
        "try again in a moment";
    UNIX_PATH, Refusal, Source, "F6", "unix-path",
        "{object} is a unix socket whose file is not at its name and cannot be found",
        "let the program name it by the absolute path of its file, of 90 bytes at most";
    UNIX_STATE, Refusal, Source, "F6", "unix-state",
        "{object} is a unix socket with urgent data, an error, a filter or another property that cannot be rebuilt yet",
        "try again when the program has read what waits";
    UNIX_IN_FLIGHT, Refusal, Source, "F6", "unix-in-flight",
        "{object} is in flight in a unix socket, and is shared with a process that stays or cannot move in flight",
        "try again when it has been received; files, pipes, sockets, eventfds, signalfds and timerfds move in flight";
    UNIX_SENDER, Refusal, Source, "F6", "unix-sender-gone",
        "{object} is a unix socket in which a message waits whose sender is gone or is not moved along",
        "try again when the program has read what waits";
    UNIX_MAKER_GONE, Note, Source, "F6", "unix-maker-gone",
        "SO_PEERCRED of {object} will show no PID: who made the connection is gone, or not moved along",
        "nothing to do unless the program looks at the PID";
    EVENTS_SHARED, Refusal, Source, "F13", "event-descriptor-shared",
        "{object} waits for events (epoll, eventfd, timerfd, inotify …), and another process also holds it",
        "let one of the two close it; a program that starts others should open such descriptors with CLOEXEC";
    EPOLL_TARGET, Refusal, Source, "F13", "epoll-target",
        "{object} is an epoll set that watches a file of which the process has no descriptor any more",
        "let the program take files out of the set before it closes them";
    INOTIFY, Refusal, Source, "F13", "inotify",
        "{object} watches a file by inotify that has no path any more, or whose file system does not tell it",
        "let the program take the watch away";
    INOTIFY_WAITING, Refusal, Source, "F13", "inotify-events-waiting",
        "{object} watches files (inotify, fanotify), and has events that the program has not read",
        "try again when it has read them";
    INOTIFY_LEAVES, Note, Source, "F13", "inotify-leaves",
        "the watches of {object} tell of what is done to files on the destination from then on",
        "nothing to do unless processes that stay here change these files: no file system tells other hosts";
    FANOTIFY, Refusal, Source, "F15", "fanotify",
        "{object} is a fanotify group that gives permissions, reports handles, or marks more than files with paths",
        "let the program close it, or watch single files and directories and get descriptors of them";
    USERFAULTFD_FILE, Refusal, Source, "F13", "userfaultfd-descriptor",
        "{object} is a userfaultfd",
        "it cannot be rebuilt yet";
    IO_URING_FILE, Refusal, Source, "F19", "io-uring-descriptor",
        "{object} is an io_uring of a thread that has ended, or whose kernel thread has descriptors of its own",
        "switch io_uring off in the program, or on the host before it starts (sysctl kernel.io_uring_disabled=2)";
    IO_URING_BUSY, Refusal, Source, "F19", "io-uring-busy",
        "{object} is an io_uring with requests under way",
        "try again when they are done, or switch io_uring off in the program";
    IO_URING_REGISTERED, Refusal, Source, "F19", "io-uring-registered",
        "{object} is an io_uring with credentials that no thread has, BPF filters, or a region of memory",
        "switch io_uring off in the program";
    IO_URING_SHARED, Refusal, Source, "F19", "io-uring-shared",
        "{object} is an io_uring of several processes, mapped in parts, or without a descriptor of the process",
        "move its processes when each has its own";
    PIDFD, Refusal, Source, "F14", "pidfd",
        "{object} is a pidfd of a process that is not moved along",
        "move the two together, by a common parent or their cgroup, or let the program close it";
    PIDFD_KILLS, Refusal, Source, "F14", "pidfd-kills",
        "{object} is a pidfd that kills its process when it is closed (CLONE_PIDFD_AUTOKILL)",
        "only the making of a process gives such a pidfd; it cannot be rebuilt";
    PIDFD_CORE, Refusal, Source, "F14", "pidfd-core-dump",
        "{object} is a pidfd that tells of the core dump of its process",
        "let the program close it; what it tells cannot be rebuilt";
    PERF_EVENT_FILE, Refusal, Source, "F15", "perf-event-descriptor",
        "{object} is a performance event",
        "performance is measured on one host";
    BPF, Refusal, Source, "F15", "bpf",
        "{object} is a BPF program or link, or a map with types (BTF) or of a kind that cannot be moved",
        "let the program close it; hashes, arrays and LPM tries of plain bytes can be moved";
    BPF_OUTSIDE, Refusal, Source, "F15", "bpf-outside",
        "{object} is a BPF map that a program, a pin or a process that stays here uses as well",
        "unload the program, remove the pin (rm in /sys/fs/bpf), or move both processes together";
    BPF_LARGE, Refusal, Source, "F15", "bpf-too-large",
        "{object} is a BPF map that may come to hold more than 64 MiB",
        "let the program make it with fewer elements";
    MEMFD, Refusal, Source, "M6", "memfd",
        "{object} is shared anonymous memory or a System V segment that was opened through /proc",
        "let the program close it";
    MEMFD_SHARED, Refusal, Source, "M6", "memfd-shared",
        "{object} is a memory file (memfd) that another process also holds",
        "move all processes that share it together, by a common parent or their cgroup";
    KERNEL_FILE, Refusal, Source, "F1", "kernel-file",
        "{object} is a file of this host's kernel (its log, debugfs, tracefs, namespaces …)",
        "let the program close it";
    KERNEL_FILE_OUTSIDE, Refusal, Source, "F1", "kernel-file-outside",
        "{object} is a file of procfs that tells of a process that has ended or is not moved along",
        "move the two together, by a common parent or their cgroup, or let the program close it";
    KERNEL_FILE_HALF, Refusal, Source, "F1", "kernel-file-half-read",
        "{object} has been read in part, and the rest of its text is too long or is produced anew by each read",
        "try again when the program has read it to its end";
    KERNEL_FILE_PRIVILEGES, Refusal, Source, "F1", "kernel-file-privileges",
        "{object} is a file of the kernel, opened with other privileges than the program has now",
        "let the program close it, or open it again";
    MQUEUE_OUTSIDE, Refusal, Source, "F18", "mqueue-outside",
        "{object} is a POSIX message queue that another process also has open",
        "move all processes that use it together, by a common parent or their cgroup";
    MQUEUE_NOTIFY, Refusal, Source, "F18", "mqueue-notify",
        "{object} is a POSIX message queue that tells of messages by a thread, or one who has it no longer open",
        "let the program be told by a signal (SIGEV_SIGNAL), or wait for messages";
    MQUEUE_LARGE, Refusal, Source, "F18", "mqueue-too-large",
        "in {object}, a POSIX message queue, more than 16 MiB wait",
        "try again when the program has received some of it";
    OTHER_FILE, Refusal, Source, "F1", "other-file",
        "{object} is a file of a kind that cannot be moved",
        "let the program close it";
    UNKNOWN_FILE_KIND, Refusal, Source, "O14", "unknown-file-kind",
        "{object} is of a kind that this pmigctl does not know",
        "use a pmigctl and a pmig.ko of the same version";
    UNKNOWN_FILE_FLAG, Refusal, Source, "O14", "unknown-file-flag",
        "the module reports a property of {object} that this pmigctl does not know",
        "use a pmigctl and a pmig.ko of the same version";

    // Descriptors and files, by state.
    UNLINKED, Refusal, Source, "F3", "deleted-file",
        "{object} is hidden by a mount, is a deleted device or symbolic link, or has a hard link that was not found",
        "let the program close it or open it by its present name";
    UNLINKED_SHARED, Refusal, Source, "F3", "deleted-file-shared",
        "{object} was deleted, and another process also holds it while it is open for writing",
        "move all processes that share it together, by a common parent or their cgroup";
    ATTRIBUTE_TOO_LONG, Refusal, Source, "F3", "attribute-too-long",
        "{object} has an extended attribute that is too long to travel",
        "take it away with setfattr -x";
    FILE_OWNER, Refusal, Source, "F1", "signal-driven-io",
        "{object} signals (O_ASYNC) somebody who is not moved along, or has descriptors of several numbers",
        "move all of them together, by a common parent or their cgroup, or let the program reset O_ASYNC";
    DIRECTORY_NOTIFY, Refusal, Source, "F13", "directory-notify",
        "{object} is a directory that is watched with F_NOTIFY, or owned by somebody",
        "let the program close it; inotify watches can be moved";
    FILE_LOCK, Refusal, Source, "F17", "file-lock",
        "{object} holds a lease that is being broken or cannot be kept, or a lock that other processes also hold",
        "try again when the program has released it";
    FILE_LOCK_LEAVES, Note, Source, "F17", "file-lock-leaves",
        "the locks of {object} are held on the destination from then on",
        "nothing to do unless processes that stay here count on them: only some network file systems tell other hosts";
    NO_PATH, Refusal, Source, "F1", "path-too-long",
        "the path of {object} is longer than the kernel's limit",
        "use shorter directory names";
    PIPE_OUTSIDE, Refusal, Source, "F5", "pipe-outside",
        "{object} is a pipe whose other end, or this one, another process also holds",
        "redirect the program's input and output to files instead of a pipeline";
    DESCRIPTION_SHARED, Refusal, Source, "F1", "file-position-shared",
        "{object} shares its file position with another process",
        "let each program open the file itself, or write with >>";
    DESCRIPTION_PARTED, Note, Source, "F1", "file-description-parted",
        "{object} is shared with another process, and is no longer afterwards",
        "nothing to do: its position matters to neither";

    // Namespaces.
    MOUNT_NAMESPACE, Refusal, Source, "T19", "mount-namespace",
        "{object} sees other mounts than the processes that are moved with it",
        "such processes cannot be moved together yet";
    MOUNT_KIND, Refusal, Source, "T19", "mount-kind",
        "{object} is mounted for these processes, and cannot be so on another host",
        "directories of the host, tmpfs, overlays of directories of the host, proc, sysfs, devpts and mqueue can";
    OVERLAY_MOVES, Note, Source, "T19", "overlay-moves",
        "what has changed in the overlay at {object} goes along, and is in memory there",
        "nothing to do unless it has to outlive the processes: the upper directory here stays as it is now";
    DEVICE_FILTER, Refusal, Source, "T19", "device-filter",
        "{object} of a container may make devices, and what keeps it from using them stays here",
        "start the container without the capability CAP_MKNOD";
    UTS_NAMESPACE, Refusal, Source, "T19", "uts-namespace",
        "{object} has another host name than the processes that are moved with it",
        "such processes cannot be moved together yet";
    IPC_NAMESPACE, Refusal, Source, "T19", "ipc-namespace",
        "{object} has its IPC namespace in common with processes that are not moved along, or not with those that are",
        "move all processes of the namespace together, by a common parent or their cgroup";
    NETWORK_NAMESPACE, Refusal, Source, "T19", "network-namespace",
        "{object} has a network that cannot be made elsewhere, or that processes which stay here have too",
        "its devices can be veth, macvlan, tun and plain bridges, without queues; move all who are in it together";
    PID_NAMESPACE, Refusal, Source, "T19", "pid-namespace",
        "{object} is in a PID namespace that would not be moved as a whole and alone",
        "name its first process (PID 1 in there), and let nobody else enter it";
    USER_NAMESPACE, Refusal, Source, "T19", "user-namespace",
        "{object} is in a user namespace that a user has made, or that not all have in common",
        "rootless containers and sandboxes cannot be moved yet";
    CGROUP_NAMESPACE, Refusal, Source, "T19", "cgroup-namespace",
        "{object} is in a cgroup namespace that not all have in common, or that begins above its cgroup",
        "move the first process of the container, with all others";
    TIME_NAMESPACE, Refusal, Source, "T19", "time-namespace",
        "{object} is in a time namespace that a user has made, or that not all have in common",
        "name the first process that is in it";
    CHILD_NAMESPACE, Refusal, Source, "T19", "child-namespace",
        "children of {object} will be in a time namespace, or in a PID namespace without a first process",
        "start its child first (unshare --fork), or do without unshare --time";
}
