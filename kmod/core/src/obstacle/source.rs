// SPDX-License-Identifier: GPL-2.0
//! Obstacles in the process itself: state that pmig cannot migrate, and changes that the process could notice.

use super::obstacles;

obstacles! {
    // Relations to other tasks.
    CHILDREN, Refusal, Source, "T2", "children",
        "{object} has a child that is not part of the migration",
        "try again";
    TRACED, Refusal, Source, "T14", "traced",
        "{object} is traced (ptrace) by a process that is not being migrated",
        "detach the debugger or strace, or migrate both together: select a common ancestor or their cgroup";
    TRACER, Refusal, Source, "T14", "tracer",
        "{object} traces (ptrace) a process or thread that is not being migrated",
        "migrate both together, or detach the tracer; if one of the two has just exited, try again";
    TRACE_STOP, Refusal, Source, "T14", "trace-stop",
        "{object} is in a ptrace stop that cannot be restored (event stop, group stop or single step)",
        "try again in a moment; in a debugger, continue to a breakpoint";
    TRACE_PRIVILEGES, Refusal, Source, "T14", "trace-privileges",
        "the tracer of {object} has changed its credentials since it attached",
        "detach the tracer and attach it again";
    MEMORY_SHARED, Refusal, Source, "T2", "memory-shared",
        "{object} shares its address space (CLONE_VM) with a process that is not being migrated",
        "wait until the other process, created by vfork or clone, calls execve or exits";
    FILES_SHARED, Refusal, Source, "T2", "files-shared",
        "{object} shares its file descriptor table (CLONE_FILES) with a process that is not being migrated",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    FS_SHARED, Refusal, Source, "T2", "fs-shared",
        "{object} shares its working directory (CLONE_FS) with a process that is not being migrated",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    SIGHAND_SHARED, Refusal, Source, "T2", "signal-handlers-shared",
        "{object} shares its signal handlers (CLONE_SIGHAND) with a process that is not being migrated",
        "migrate all processes that share them together: select a common ancestor or their cgroup";
    VFORK_PARENT, Refusal, Source, "T2", "vfork-parent",
        "{object} is blocked in vfork, waiting for its child",
        "try again once the child has called execve or exited";
    VFORK_CHILD, Refusal, Source, "T2", "vfork-child",
        "{object} is a vfork child that has not called execve yet",
        "try again in a moment";
    ODD_PARENT, Refusal, Source, "T2", "odd-parent",
        "a process cannot be recreated with its parent and session: {object}",
        "this combination of parent and session is not supported yet";
    PARENT_CHANGES, Note, Source, "P2", "parent-changes",
        "the parent of {object} stays behind: it sees its child exit, and the process gets a new parent",
        "nothing to do unless the parent relies on wait() or the process on getppid()";
    GROUP_CHANGES, Note, Source, "T2", "group-changes",
        "{object} leaves its process group, whose leader stays behind",
        "nothing to do unless it sends signals to its process group";
    SESSION_CHANGES, Note, Source, "T2", "session-changes",
        "{object} leaves its session, whose leader stays behind",
        "nothing to do unless it relies on getsid()";
    DIRECTORY_STAYS, Risk, Source, "F2", "directory-stays",
        "the closed files in {object} would stay on this host",
        "copy that directory with --copy-dir";
    DIRECTORY_COPIED, Note, Source, "F2", "directory-copied",
        "the directory {object} is copied; only what the destination lacks is sent",
        "nothing to do unless processes that stay behind also use it: the two copies will diverge";
    DIRECTORY_NOT_COPIED, Note, Source, "F2", "directory-not-copied",
        "the directory {object} is not copied",
        "--copy-dir copies the directories that you name";
    DIRECTORY_SHARED, Note, Both, "F2", "directory-shared",
        "the directory {object} is on a network file system, and is not copied",
        "nothing to do if both hosts see the same directory";
    LAYER_WALKED, Note, Source, "O19", "layer-walked",
        "each file of the container's large writable layer is checked during the pause: {object}",
        "keep such data in a volume to shorten the pause";
    CHATTR_LOST, Note, Source, "F2", "chattr-lost",
        "a copy does not get the chattr flags of {object}",
        "set them again with chattr; for +C, set it beforehand on the destination's directory";
    FILE_NOT_COPIED, Note, Source, "F2", "file-not-copied",
        "{object} is not copied with its directory",
        "if the program needs it, create it on the destination; for a mount point, add --copy-dir";
    DATA_MOVES, Note, Source, "F2", "data-moves",
        "{object} moves along, and is set aside on this host",
        "nothing to do; --leave-dir keeps it here";
    DATA_COPIED, Note, Source, "F2", "data-copied",
        "{object} is copied, unless the destination has the same",
        "nothing to do; with --leave-dir it gets the destination's own";
    DATA_UNCLAIMED, Risk, Source, "F2", "data-unclaimed",
        "{object} would stay on this host, and the service runs code that may use it",
        "take it along with --copy-dir, or name it with --leave-dir if the service has no data there";
    INODE_KEYED, Risk, Source, "F2", "inode-keyed",
        "{object} has the attributes of other files under their inode numbers, which a move changes",
        "have the service keep them in the file system, as Samba does without xattr_tdb and acl_tdb; remove that file";
    DATA_UNSAVED, Note, Source, "F2", "data-unsaved",
        "the checkpoint leaves out the data in {object}",
        "add --with-data, or keep that directory as it is until the restore";
    DATA_REMAINS, Note, Source, "F2", "data-remains",
        "the old data is not set aside yet: {object}",
        "remove that cause; the agent retries by itself";
    DATA_IMMOVABLE, Refusal, Source, "F2", "data-immovable",
        "the data in {object} cannot be replicated",
        "remove that cause, or copy it yourself and name it with --leave-dir";
    COPY_DIR_REFUSED, Refusal, Source, "F2", "copy-dir-refused",
        "--copy-dir cannot copy {object}",
        "name a directory that holds only the program's files, or copy it beforehand with rsync -a";
    CGROUP_CHANGES, Note, Source, "T20", "cgroup-changes",
        "{object} leaves its cgroup and that cgroup's limits",
        "if the limits are needed on the destination, set them on pmig.slice, or without systemd on the agent's cgroup";
    CGROUP_MOVES, Note, Source, "T20", "cgroup-moves",
        "the cgroup {object} is recreated on the destination, with its limits",
        "nothing to do unless you rely on io.max, device or IP address filters, or its parent cgroups";
    CGROUP_KIND, Refusal, Source, "T20", "cgroup-kind",
        "threads of {object} are in separate cgroups (cgroup.type is threaded)",
        "keep all threads of each process in one cgroup";
    SERVICE_MOVES, Note, Source, "T20", "service-moves",
        "{object} is migrated: systemd will show it as stopped here, and as running on the destination",
        "nothing to do";
    SERVICE_PARTED, Refusal, Source, "T20", "service-parted",
        "{object} is a systemd service that would be migrated only in part, or together with other services",
        "migrate it by name: pmigctl migrate NAME.service HOST";
    SERVICE_TRIGGERED, Refusal, Source, "T20", "service-triggered",
        "{object} would start the service again on this host after the migration",
        "stop it (systemctl stop --job-mode=ignore-requirements UNIT) or remove its Upholds=; start it there afterwards";
    USER_SERVICE, Refusal, Source, "T20", "user-service",
        "{object} is a systemd user service, which systemd would start again or run hooks for after the migration",
        "have root migrate it with its unit, or disable it and remove Restart= and its hooks (systemctl --user)";
    CONTAINER_MOVES, Note, Source, "O19", "container-moves",
        "{object} is migrated: it and its volumes are removed from its engine here and added on the destination",
        "nothing to do; `pmigctl set-aside` lists the files that this host keeps, and journal logs stay here";
    CONTAINER_REMAINS, Note, Source, "O19", "container-remains",
        "this host still has the stopped container or its volumes: {object}",
        "remove it with its engine when you no longer need its files";
    CONTAINER_STAYS, Risk, Source, "O19", "container-stays",
        "the stopped container {object} would stay here, and be created without its data there",
        "start or remove that container";
    MOUNT_REPLACED, Risk, Source, "O19", "mount-replaced",
        "{object} was renamed or replaced since the container mounted it, and cannot be copied",
        "restart the container, so that it mounts what is there now";
    VOLUME_NOT_COPIED, Refusal, Source, "O19", "volume-not-copied",
        "{object} is in a volume or the writable layer of the container, and cannot be copied",
        "release its write lease, or move the engine's storage to a local file system";
    CONTAINER_CLIENT, Note, Source, "O19", "container-client",
        "a client on this host sees {object} end",
        "nothing to do: the fence keeps that name from being started here";
    CONTAINER_SUPERVISED, Refusal, Source, "O19", "container-supervised",
        "{object} waits for the container, and would restart and run a second copy here",
        "set Restart=no (systemctl edit UNIT), which stops nothing; disable the unit too, or the next boot starts it";
    CONTAINER_UNIT_PARTED, Refusal, Source, "O19", "container-unit-parted",
        "{object} starts this container and others, so it can neither move with it nor stay",
        "migrate the whole Compose project, or give each container a unit of its own";
    CONTAINER_AWAITED, Refusal, Source, "O19", "container-awaited",
        "a client waits for the container {object}, and would take it for ended",
        "make sure that nothing restarts that client, then use --home=never, or --sever for a drain or checkpoint";
    CONTAINER_KIND, Refusal, Source, "O19", "container-kind",
        "its engine cannot recreate the container {object} on another host",
        "run the container without the feature in parentheses";
    TERMINAL, Refusal, Source, "F16", "controlling-terminal",
        "{object} has a controlling terminal whose other end stays on this host",
        "migrate it together with the program that holds the pty master (script, tmux), or start it with setsid";

    // Ties, which a deputy relays.
    TIE_PARENT, Note, Source, "P2", "tie-parent",
        "the parent of {object} stays on the home node, and waits for a deputy with the same PID",
        "nothing to do: if the home node goes away, the process goes on as an orphan";
    TIE_TERMINAL, Note, Source, "F5", "tie-terminal",
        "{object} stays on the home node, and is relayed",
        "nothing to do: if the home node goes away, `pmigctl attach` connects to the terminal";
    TIE_LISTENER, Note, Source, "F7", "tie-listener",
        "{object} accepts clients on the destination, and through the deputy those of the home node",
        "nothing to do: if the home node goes away, clients have to connect to the destination";
    TIE_PIPE, Note, Source, "F5", "tie-pipe",
        "{object} is a pipe to the home node: it is relayed, and breaks if that host goes away",
        "keep the home node running, or migrate the processes at both ends together";
    TIE_SOCKET, Note, Source, "F5", "tie-unix-socket",
        "{object} is a unix socket to the home node: it is relayed, and breaks if that host goes away",
        "keep the home node running; only pipes and unix sockets can be passed over the socket";
    TIE_CONNECTION, Note, Source, "F9", "tie-connection",
        "{object} uses an address of the home node: it is relayed, and breaks if that host goes away",
        "keep the home node running, or migrate the address too (--address)";
    TIE_FILES, Note, Source, "P6", "tie-files",
        "{object} is served from the home node, and its open files fail if that host goes away",
        "keep the home node running, or copy the files instead (--copy-files)";
    DIRECTORY_NOT_SERVED, Risk, Source, "P6", "directory-not-served",
        "the process would find the destination's own directory at {object}",
        "copy its files with --copy-files";
    VISIT_IMPOSSIBLE, Refusal, Source, "P6", "visit-impossible",
        "the home node cannot serve {object}",
        "let the process emigrate instead, with --copy-files or --home=never";
    FILE_VOLATILE, Risk, Source, "P6", "file-volatile",
        "the reboot would delete files of the job's user, such as {object}",
        "move them to a disk or to the user's own directory in /tmp, or delete them";
    SERVED_LOCK, Refusal, Both, "F17", "served-lock",
        "the POSIX write lock on {object} would be free for a moment, since the home node has it on a network mount",
        "try again when the program has released it";
    IO_URING_NETWORK, Risk, Source, "F19", "io-uring-network",
        "{object} is an io_uring, through which localhost would be the destination's",
        "disable io_uring in the program";
    DIRECTORY_LOST, Refusal, Source, "F2", "directory-lost",
        "the working directory {object} is neither on a network file system nor copied",
        "copy it with --copy-files or --copy-dir, or keep the home node: use no such flag, or drain --temporary";
    SERVED_DIRECTORY, Refusal, Source, "P6", "served-directory",
        "{object} is served from the home node, which this migration or checkpoint cannot preserve",
        "migrate with --home=auto and without ssh, or bring it home first";
    SERVED_UNREACHABLE, Refusal, Source, "P6", "served-unreachable",
        "{object} is served from the home node, which cannot be reached",
        "try again when it is back";
    SERVED_SEVERED, Risk, Source, "P6", "served-severed",
        "{object} has lost the files of its home node, and would find other files at their paths",
        "let it finish on this host; if it uses none of those files any more, migrate it with --copy-files";
    LOCAL_SERVICES, Risk, Source, "F5", "new-connections-local",
        "{object} uses services of this host, but its new connections would lead to the destination's",
        "migrate it together with those services";
    LISTENER_LEAVES, Risk, Source, "F7", "listener-leaves",
        "{object} will accept new clients on the destination, and no longer on this host",
        "migrate it by hand, and point new clients at the destination";
    TIE_UNSAVED, Refusal, Source, "O5", "tie-unsaved",
        "{object} cannot be saved: its other end is outside the checkpointed processes",
        "checkpoint both ends together, or use --sever if the restored job may find it closed";
    TIE_SEVERED, Note, Source, "O5", "tie-severed",
        "{object} is not saved: the restored job finds it closed",
        "checkpoint both ends together";
    ORPHAN_STAYS, Risk, Source, "F1", "orphan-stays",
        "{object} is an orphan that has a standard stream of the job, and would be neither saved nor stopped",
        "if it belongs to the job, end it, or checkpoint a cgroup that has both";
    MEMBER_ADDED, Note, Source, "F1", "member-added",
        "{object} moves too",
        "to leave it on this host, name all that is to move, and add --only";
    HELPER_INCLUDED, Note, Source, "F1", "helper-included",
        "{object} is a detached helper that shares a file position with the process, and goes with it",
        "end it first if it must stay";
    PRECOPY_FAILED, Note, Source, "O5", "precopy-failed",
        "the checkpoint has paused the job for longer: {object}",
        "nothing to do: the checkpoint is complete";
    FILE_UNSAVABLE, Refusal, Source, "O5", "file-unsavable",
        "{object} is written under two names or with a lease, so a checkpoint cannot put it back",
        "checkpoint with --stop";
    FILE_UNRESTORABLE, Refusal, Source, "O5", "file-unrestorable",
        "{object} is removed with its container or mount, and a restore could not create it again",
        "checkpoint while the file is not used in that way; chattr -ia clears those attributes";
    INPUT_UNSAVED, Risk, Source, "O5", "input-unsaved",
        "further input to {object} is not saved: once restored, it reads the stdin of `pmigctl restore`",
        "checkpoint the whole pipeline, or read the input from a file";
    PARENT_WAITS, Refusal, Source, "P2", "parent-waits",
        "the parent of {object} would see it killed: ssh, own namespaces, AppArmor or several parents rule out a deputy",
        "migrate the parent too, or accept this with --home=never";
    TIE_UNCONFIRMED, Note, Source, "F5", "tie-unconfirmed",
        "{object} could not be surveyed at rest, so a pipe or socket may only seem to be a tie",
        "if it must not depend on this host, migrate it from here with --home=never";
    RELAY_FORBIDDEN, Refusal, Source, "F5", "relay-forbidden",
        "{object} needs a home node, which kernel.yama.ptrace_scope=3 on this host rules out",
        "let the process emigrate instead, with --home=never";
    RELAY_MISSING, Refusal, Source, "F5", "relay-missing",
        "{object} has ties, but this host lacks a static pmig-relay that starts",
        "install pmig-relay beside pmigctl or in /usr/libexec/pmig, or use --home=never";
    RELAY_BUSY, Refusal, Source, "F5", "relay-busy",
        "a file or socket that is relayed from the home node is busy: {object}",
        "try again in a moment";

    // Threads.
    SECCOMP_LISTENER, Refusal, Source, "T18", "seccomp-listener",
        "{object} has a seccomp filter with a user notification listener",
        "the listener cannot be migrated; stop the program that holds it, or start the process without it";
    COMPAT, Refusal, Source, "T1", "32-bit",
        "{object} runs 32-bit or x32 code",
        "only 64-bit programs can be migrated";
    LSM_LABEL, Refusal, Source, "T17", "lsm-label",
        "{object} is confined by a security module such as Smack, or has set an SELinux context for its next object",
        "such a label cannot be migrated; if it is Landlock, put it first in the boot parameter lsm=";
    SELINUX_CONFINED, Refusal, Source, "T17", "selinux-confined",
        "with SELinux, pmig cannot move {object}",
        "move a job with --home=never, and stop a container here";
    NAME_CACHE, Refusal, Source, "F2", "name-cache",
        "{object} is a cache of nscd that is not persistent, so no other host has it",
        "set `persistent` to yes in nscd.conf, restart nscd, and wait until the process has looked up a name";
    LANDLOCK_RULE, Refusal, Source, "T17", "landlock-rule",
        "a Landlock rule refers to a file whose path is unknown: {object}",
        "if the file still has a name, look it up (find MOUNT -xdev -inum INODE -ls) and try again";
    LANDLOCK_SIGIO, Refusal, Source, "T17", "landlock-sigio",
        "a Landlock scope limits which processes get SIGIO from {object}",
        "make the process itself the owner of the file (F_SETOWN), or close the file";
    SETTING_STAYS, Risk, Source, "T17", "setting-stays",
        "{object} would not be restored on the destination",
        "start the process without that setting";
    KEYRINGS, Refusal, Source, "T17", "keyrings",
        "{object} has keys in a thread or process keyring, or a keyring that its threads share",
        "keys cannot be migrated; revoke them with keyctl, or start it with KeyringMode=inherit";
    SESSION_KEYRING, Risk, Source, "T17", "session-keyring",
        "a kernel keyring stays on this host, with {object}",
        "keep the secret in a file (for Kerberos, KRB5CCNAME=FILE:PATH), or remove the key with keyctl unlink";
    SCHED_SPECIAL, Refusal, Source, "T15", "scheduling-class",
        "{object} uses the sched_ext scheduling class",
        "give it a normal or real-time policy with chrt";
    IO_CONTEXT_SHARED, Refusal, Source, "T16", "io-context-shared",
        "{object} shares its I/O context (CLONE_IO) with a process that is not being migrated",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    UNKNOWN_RESTART, Refusal, Source, "T5", "unknown-restart",
        "{object} is blocked in a system call that cannot be restarted on another host",
        "try again after that system call has returned";
    IO_URING, Refusal, Source, "F19", "io-uring",
        "{object} has io_uring restrictions, a busy worker or an odd wait",
        "try again when its io_uring is idle, or disable io_uring in the program";
    AIO, Refusal, Source, "F19", "aio",
        "{object} has an AIO ring (io_setup) that it has unmapped, or changed with mprotect or madvise",
        "disable native AIO in the program";
    AIO_BUSY, Refusal, Source, "F19", "aio-busy",
        "{object} has AIO requests (io_submit) in flight that are not disk I/O, such as IOCB_CMD_POLL",
        "try again when they have completed, or disable native AIO in the program";
    POSIX_TIMER, Refusal, Source, "T6", "posix-timer",
        "{object} has a POSIX timer on an alarm clock, or on the CPU clock of another process or an exited thread",
        "the program must delete such timers first (timer_delete)";
    PERF_EVENTS, Refusal, Source, "F15", "perf-events",
        "{object} has perf events attached",
        "stop perf, or the profiler that is attached to it";
    UPROBES, Refusal, Source, "T14", "uprobes",
        "{object} is probed by uprobes",
        "remove the probes (perf probe -d, bpftrace)";
    SEM_UNDO, Refusal, Source, "M5", "semaphore-undo",
        "{object} shares its System V semaphore undo list (SEM_UNDO) with a process that is not being migrated",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    UNKNOWN_FACT, Refusal, Source, "O14", "unknown-fact",
        "pmig.ko reports a property of {object} that this pmigctl does not know",
        "use the same version of pmigctl and pmig.ko";
    UNKNOWN_RECORD, Refusal, Source, "O14", "unknown-record",
        "pmig.ko describes {object} in a format that this pmigctl does not know",
        "use the same version of pmigctl and pmig.ko";
    NO_CAPTURE, Refusal, Source, "O14", "incomplete-records",
        "the captured state of {object} is incomplete",
        "use the same version of pmigctl and pmig.ko, and check the kernel log";

    // Processor state.
    IO_PORTS, Refusal, Source, "T9", "io-ports",
        "{object} has access to I/O ports (ioperm, iopl)",
        "a program that accesses hardware directly cannot be migrated";
    BREAKPOINT, Refusal, Source, "T14", "hardware-breakpoint",
        "{object} has a hardware breakpoint",
        "detach the debugger";
    SHADOW_STACK, Refusal, Source, "T11", "shadow-stack",
        "{object} has a user-mode shadow stack",
        "only if it may run without that protection, start it with GLIBC_TUNABLES=glibc.cpu.x86_shstk=off";

    // Memory.
    USERFAULTFD, Refusal, Source, "F13", "userfaultfd",
        "{object} handles page faults with userfaultfd",
        "userfaultfd is not supported yet; disable its use in the program";
    UNKNOWN_MAPPING, Refusal, Source, "M1", "unknown-mapping",
        "{object} has a kind of memory mapping that pmig does not know",
        "there is no workaround; please report the program to the pmig developers";
    UNKNOWN_MAPPING_FLAG, Refusal, Source, "O14", "unknown-mapping-flag",
        "pmig.ko reports a property of {object} that this pmigctl does not know",
        "use the same version of pmigctl and pmig.ko";
    VDSO_APART, Refusal, Source, "M1", "vdso-apart",
        "{object} has remapped or unmapped part of its vdso",
        "the vdso can only be restored whole; start the program without the checkpointer or sandbox that changed it";
    HUGETLB, Refusal, Source, "M7", "hugetlb",
        "{object} is a named file on hugetlbfs",
        "migrate with --copy-files, or have the program unlink the file after opening it (DPDK: --huge-unlink)";
    DEVICE_MEMORY, Refusal, Source, "M1", "device-memory",
        "{object} is device memory",
        "a program that accesses hardware directly cannot be migrated";
    MAPPING_USERFAULTFD, Refusal, Source, "F13", "mapping-userfaultfd",
        "{object} is registered with a userfaultfd",
        "userfaultfd is not supported yet; disable its use in the program";
    MAPPING_SHADOW_STACK, Refusal, Source, "T11", "mapping-shadow-stack",
        "{object} is a shadow stack",
        "only if it may run without that protection, start it with GLIBC_TUNABLES=glibc.cpu.x86_shstk=off";
    MAPPING_SYNC, Refusal, Source, "M3", "mapping-sync",
        "{object} is persistent memory mapped with MAP_SYNC",
        "persistent memory cannot be migrated; the program must unmap it first";
    MAPPING_SHARED, Refusal, Source, "M4", "shared-anonymous-outside",
        "{object} is shared with a process that is not being migrated",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    MAPPING_SYSV, Refusal, Source, "M5", "sysv-shared-memory",
        "{object} is a System V shared memory segment that pmig cannot inspect",
        "the program must first detach segments that it attached in another IPC namespace";
    SYSV_OUTSIDE, Refusal, Source, "M5", "sysv-outside",
        "{object} is also used by a process that is not being migrated",
        "migrate all processes that use it together: select a common ancestor or their cgroup";
    SYSV_DETACHED, Refusal, Source, "M5", "sysv-detached",
        "{object} was created by one of the processes, but no process has it attached",
        "try again when the program has attached it, or remove it with ipcrm if it is not needed";
    SYSV_LARGE, Refusal, Source, "M5", "sysv-too-large",
        "{object} has more than 4096 semaphores, or more than 256 MiB of messages",
        "objects of this size cannot be migrated";
    SYSV_UNUSED, Risk, Source, "M5", "sysv-unused-stays",
        "{object} may be the program's, but has never been used, and would stay on this host",
        "try again when it has been used, or remove it with ipcrm if no program needs it";

    // File descriptors and files, by kind.
    FIFO_OUTSIDE, Refusal, Source, "F5", "fifo-outside",
        "{object} is a FIFO that another process also has open, or is waiting to open",
        "migrate the processes at both ends together, or close one end";
    TERMINAL_FILE, Refusal, Source, "F16", "terminal",
        "{object} is a terminal whose other end stays on this host",
        "migrate it together with the program that holds the pty master (script, tmux), or redirect it to a file";
    TERMINAL_OUTSIDE, Refusal, Source, "F16", "terminal-outside",
        "{object} is a pty that another process also has open",
        "migrate all processes that use it together: select a common ancestor or their cgroup";
    TERMINAL_SESSION, Refusal, Source, "F16", "terminal-session",
        "{object} is the controlling pty of a session whose leader is not being migrated",
        "migrate the session leader too: select a common ancestor or their cgroup";
    TERMINAL_STOPPED, Refusal, Source, "F16", "terminal-stopped",
        "{object} is a pty whose output is stopped (Ctrl-S)",
        "resume the output with Ctrl-Q";
    TERMINAL_PENDING, Refusal, Source, "F16", "terminal-pending",
        "{object} is a pty with a pending echo, a packet mode status, or input that cannot be restored",
        "try again in a moment";
    TERMINAL_FOREGROUND, Refusal, Source, "F16", "terminal-foreground",
        "{object} is a pty whose foreground process group contains none of the migrated processes",
        "try again in a moment";
    TERMINAL_DISCIPLINE, Refusal, Source, "F16", "terminal-discipline",
        "{object} is a pty with a line discipline other than N_TTY (PPP, SLIP …)",
        "such terminals cannot be migrated";
    CHAR_DEVICE, Refusal, Source, "F1", "character-device",
        "{object} is a character device",
        "a device cannot be migrated; the program must close it first";
    BLOCK_DEVICE, Refusal, Source, "F1", "block-device",
        "{object} is a block device",
        "a device cannot be migrated; the program must close it first";
    SOCKET, Refusal, Source, "F12", "socket",
        "{object} is a socket of a kind that cannot be moved yet",
        "the program must close it first; TCP, UDP, raw, unix, packet and some netlink sockets are supported";
    NETLINK_UNREAD, Refusal, Source, "F12", "netlink-unread",
        "{object} is a netlink socket with unread replies or notifications",
        "try again when the program has read them";
    PACKET_KIND, Refusal, Source, "F12", "packet-kind",
        "{object} is a packet socket with a memory-mapped ring or an eBPF program",
        "the program must close the socket first; restart tools such as tcpdump on the destination instead";
    PACKET_LEAVES, Risk, Source, "F12", "packet-leaves",
        "{object} is a packet socket, and would capture the destination's traffic",
        "have the program close it";
    TUN_DEVICE, Refusal, Source, "F12", "tun-device",
        "{object} is a TUN/TAP device that is shared or bridged, or has vnet headers, multiqueue, a qdisc or a filter",
        "use a plain device: no IFF_VNET_HDR or IFF_MULTI_QUEUE, and open only in this program";
    TUN_ROUTE, Refusal, Source, "F12", "tun-route",
        "{object} is the TUN/TAP device of this host's default route, and would take over the destination's too",
        "remove the route to 0.0.0.0 or ::, and add it again on the destination if you want it there";
    SOCKET_STATE, Refusal, Source, "F10", "socket-state",
        "{object} is a socket with an eBPF filter, kTLS, urgent or corked data, queued errors, or a reset before accept",
        "try again when the program has handled what is queued, or disable that feature in the program";
    SOCKET_BEGINS, Refusal, Source, "F7", "socket-begins",
        "{object} is a socket with a TCP handshake that has not completed",
        "try again in a moment";
    SOCKET_SHARED, Refusal, Source, "F8", "socket-shared",
        "{object} is a network socket that is shared with a process that is not being migrated",
        "migrate both together (select a common ancestor or their cgroup), or have one of them close it";
    ADDRESS_STAYS, Refusal, Source, "F9", "address-stays",
        "{object} uses an IP address that stays on this host",
        "migrate the address too (--address), or have the program close the socket";
    ADDRESS_CHANGES, Risk, Source, "F10", "address-changes",
        "{object} will send from an IP address of the destination",
        "if its peer relies on the source address, migrate that too (--address)";
    ADDRESS_MOVES, Note, Source, "F8", "address-moves",
        "the address {object} is migrated too, and removed from this host",
        "nothing to do unless other programs on this host need it";
    CONNECTION_OUTSIDE, Refusal, Source, "F9", "connection-outside",
        "{object} is connected to a local process that is not being migrated",
        "migrate both together: select a common ancestor or their cgroup";
    CONNECTION_ROUTED, Refusal, Source, "F9", "connection-routed",
        "{object} is a connection that this host routes or NATs from a bridge without an uplink",
        "migrate the address that its peer sees (--address), or have the program close the connection";
    UNIX_PEER_OUTSIDE, Refusal, Source, "F6", "unix-peer-outside",
        "{object} is a unix socket that is shared with, or connected to, a process that is not being migrated",
        "migrate both together (select a common ancestor or their cgroup), or have the program close the connection";
    UNIX_PENDING, Refusal, Source, "F6", "unix-pending",
        "{object} is a unix socket with an unaccepted connection whose other side is not being migrated",
        "try again in a moment";
    UNIX_PATH, Refusal, Source, "F6", "unix-path",
        "{object} is a unix socket whose socket file is not at its bound path and cannot be found",
        "have the program bind it to the absolute path of its file, at most 90 bytes long";
    UNIX_STATE, Refusal, Source, "F6", "unix-state",
        "{object} is a unix socket with out-of-band data, a pending error, a filter or other unsupported state",
        "try again when the program has read the queued data";
    UNIX_IN_FLIGHT, Refusal, Source, "F6", "unix-in-flight",
        "{object} is in flight in a unix socket (SCM_RIGHTS), and has an unsupported type or a holder that stays behind",
        "try again when it has been received; files, pipes, sockets, eventfds, signalfds and timerfds are supported";
    UNIX_SENDER, Refusal, Source, "F6", "unix-sender-gone",
        "{object} is a unix socket with a queued message whose sender is gone or is not being migrated",
        "try again when the program has read the message";
    EVENTS_SHARED, Refusal, Source, "F13", "event-descriptor-shared",
        "{object} is an epoll, eventfd, signalfd, timerfd, inotify or fanotify fd that another process also holds",
        "have one of the two close it; programs that start others should open such descriptors with CLOEXEC";
    EPOLL_TARGET, Refusal, Source, "F13", "epoll-target",
        "{object} is an epoll set that watches a file whose descriptor the process has closed",
        "the program must remove files from the set (EPOLL_CTL_DEL) before it closes them";
    INOTIFY, Refusal, Source, "F13", "inotify",
        "{object} has an inotify watch on a file whose path cannot be determined",
        "the program must remove the watch first";
    INOTIFY_WAITING, Refusal, Source, "F13", "inotify-events-waiting",
        "{object} has unread inotify or fanotify events",
        "try again when the program has read them";
    INOTIFY_LEAVES, Risk, Source, "F13", "inotify-leaves",
        "the inotify or fanotify watches of {object} would miss what processes on this host change",
        "migrate it together with the processes that change those files";
    FANOTIFY, Refusal, Source, "F15", "fanotify",
        "{object} is a fanotify group with permission events, file handles, or mount, file system or pathless marks",
        "the program must close it, or mark only files and directories and receive events with file descriptors";
    USERFAULTFD_FILE, Refusal, Source, "F13", "userfaultfd-descriptor",
        "{object} is a userfaultfd",
        "userfaultfd is not supported yet; disable its use in the program";
    IO_URING_FILE, Refusal, Source, "F19", "io-uring-descriptor",
        "{object} is an io_uring whose submitter has exited or has its own fd table",
        "disable io_uring in the program, or on the host before it starts (sysctl kernel.io_uring_disabled=2)";
    IO_URING_BUSY, Refusal, Source, "F19", "io-uring-busy",
        "{object} is an io_uring with requests in flight",
        "try again when they have completed, or disable io_uring in the program";
    IO_URING_REGISTERED, Refusal, Source, "F19", "io-uring-registered",
        "{object} is an io_uring with BPF filters, a memory region, stale credentials, or provided buffers (on 6.12)",
        "disable io_uring in the program";
    IO_URING_SHARED, Refusal, Source, "F19", "io-uring-shared",
        "{object} is an io_uring that is shared between processes, partly mapped, or not in the process's fd table",
        "try again when each process has its own ring";
    PIDFD, Refusal, Source, "F14", "pidfd",
        "{object} is a pidfd of a process that is not being migrated",
        "migrate both together (select a common ancestor or their cgroup), or have the program close it";
    PIDFD_KILLS, Refusal, Source, "F14", "pidfd-kills",
        "{object} is a pidfd that kills its process when it is closed (CLONE_PIDFD_AUTOKILL)",
        "such a pidfd cannot be restored, because only clone3 can create one";
    PIDFD_CORE, Refusal, Source, "F14", "pidfd-core-dump",
        "{object} is a pidfd with core dump information about its process",
        "the program must close it first; that information cannot be restored";
    PERF_EVENT_FILE, Refusal, Source, "F15", "perf-event-descriptor",
        "{object} is a perf event",
        "a perf event cannot be migrated; the program must close it first";
    BPF, Refusal, Source, "F15", "bpf",
        "{object} is a BPF program or link, or a map with BTF or of an unsupported type",
        "the program must close it first; hash, array and LPM trie maps without BTF are supported";
    BPF_OUTSIDE, Refusal, Source, "F15", "bpf-outside",
        "{object} is a BPF map that is pinned, or also used by a BPF program or a process that is not being migrated",
        "unload the BPF program, remove the pin (rm in /sys/fs/bpf), or migrate both processes together";
    BPF_LARGE, Refusal, Source, "F15", "bpf-too-large",
        "{object} is a BPF map with a capacity of more than 64 MiB",
        "have the program create it with a lower max_entries";
    MEMFD, Refusal, Source, "M6", "memfd",
        "{object} is shared anonymous memory or a System V segment that was opened through /proc",
        "the program must close it first";
    MEMFD_SHARED, Refusal, Source, "M6", "memfd-shared",
        "{object} is a memfd that another process also holds",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    KERNEL_FILE, Refusal, Source, "F1", "kernel-file",
        "{object} is specific to this host's kernel (kernel log, debugfs, tracefs, a namespace …)",
        "the program must close it first";
    KERNEL_FILE_OUTSIDE, Refusal, Source, "F1", "kernel-file-outside",
        "{object} is a procfs file of a process that has exited or is not being migrated",
        "migrate both together (select a common ancestor or their cgroup), or have the program close it";
    KERNEL_FILE_HALF, Refusal, Source, "F1", "kernel-file-half-read",
        "{object} is a partly read pseudo file whose remaining text is too long or is regenerated on each read",
        "try again when the program has read it to the end";
    DIRECTORY_HALF_READ, Refusal, Source, "F1", "directory-half-read",
        "a process stays in the middle of listing {object}, whose entries will have another order",
        "try again when the program has read it to the end";
    KERNEL_FILE_PRIVILEGES, Refusal, Source, "F1", "kernel-file-privileges",
        "{object} is a pseudo file (procfs, sysfs …) that was opened with credentials the process no longer has",
        "the program must close or reopen it first";
    MQUEUE_OUTSIDE, Refusal, Source, "F18", "mqueue-outside",
        "{object} is a POSIX message queue that another process also has open",
        "migrate all processes that use it together: select a common ancestor or their cgroup";
    MQUEUE_NOTIFY, Refusal, Source, "F18", "mqueue-notify",
        "{object} is a POSIX message queue with mq_notify by SIGEV_THREAD, or for a process that has closed it",
        "have the program use SIGEV_SIGNAL, or block in mq_receive";
    MQUEUE_LARGE, Refusal, Source, "F18", "mqueue-too-large",
        "{object} is a POSIX message queue with more than 16 MiB of messages",
        "try again when the program has received some of them";
    OTHER_FILE, Refusal, Source, "F1", "other-file",
        "{object} is a type of file that cannot be migrated",
        "the program must close it first";
    UNKNOWN_FILE_KIND, Refusal, Source, "O14", "unknown-file-kind",
        "{object} is a type of file that this pmigctl does not know",
        "use the same version of pmigctl and pmig.ko";
    UNKNOWN_FILE_FLAG, Refusal, Source, "O14", "unknown-file-flag",
        "pmig.ko reports a property of {object} that this pmigctl does not know",
        "use the same version of pmigctl and pmig.ko";

    // File descriptors and files, by state.
    UNLINKED, Refusal, Source, "F3", "deleted-file",
        "{object} is hidden by a mount, is a deleted device or symlink, or has a hard link that was not found",
        "the program must close it, or reopen it by its current name";
    UNLINKED_SHARED, Refusal, Source, "F3", "deleted-file-shared",
        "{object} is a deleted file that is open for writing and that another process also holds",
        "migrate all processes that share it together: select a common ancestor or their cgroup";
    ATTRIBUTE_TOO_LONG, Refusal, Source, "F3", "attribute-too-long",
        "{object} has an extended attribute of more than 32 KiB",
        "remove it with setfattr -x";
    FILE_OWNER, Refusal, Source, "F1", "signal-driven-io",
        "{object} sends SIGIO (O_ASYNC) to a process that is not being migrated, or is open under several fd numbers",
        "migrate all of them together (select a common ancestor or their cgroup), or have the program clear O_ASYNC";
    DIRECTORY_NOTIFY, Refusal, Source, "F13", "directory-notify",
        "{object} is a directory with a dnotify watch (F_NOTIFY) or a signal owner (F_SETOWN)",
        "the program must close it first; inotify watches are supported";
    FILE_LOCK, Refusal, Source, "F17", "file-lock",
        "{object} has a lease that is being broken or cannot be kept, or a lock shared with another process",
        "try again when the program has released it";
    FILE_LOCK_LEAVES, Risk, Source, "F17", "file-lock-leaves",
        "a lock would no longer keep out the processes on this host: {object}",
        "let the job visit, without --copy-files, or keep the file on a network file system that shares locks";
    NO_PATH, Refusal, Source, "F1", "path-too-long",
        "the path of {object} is longer than PATH_MAX",
        "use shorter directory names";
    PIPE_OUTSIDE, Refusal, Source, "F5", "pipe-outside",
        "{object} is a pipe that a process outside the migration also has open, at either end",
        "redirect the program's input and output to files instead of a pipeline";
    DESCRIPTION_SHARED, Refusal, Source, "F1", "file-position-shared",
        "{object} shares its file position with another process",
        "have each program open the file itself, or redirect with >> (O_APPEND)";

    // Namespaces.
    MOUNT_NAMESPACE, Refusal, Source, "T19", "mount-namespace",
        "{object} is in a different mount namespace than the other migrated processes",
        "such processes cannot be migrated together yet";
    MOUNT_KIND, Refusal, Source, "T19", "mount-kind",
        "the mount {object} cannot be recreated on another host",
        "remove what the parentheses name, or unmount it; bind mounts, tmpfs, proc, sysfs, devpts and mqueue migrate";
    OVERLAY_MOVES, Risk, Source, "T19", "overlay-moves",
        "the upper layer of the overlayfs at {object} would be kept in memory, and lost when the processes exit",
        "unmount it, or run the program in a container";
    DEVICE_FILTER, Refusal, Source, "T19", "device-filter",
        "{object} has CAP_MKNOD, and its container's cgroup device filter cannot be migrated",
        "start the container without CAP_MKNOD";
    UTS_NAMESPACE, Refusal, Source, "T19", "uts-namespace",
        "{object} is in a different UTS namespace than the other migrated processes",
        "such processes cannot be migrated together yet";
    IPC_NAMESPACE, Refusal, Source, "T19", "ipc-namespace",
        "{object} is in an IPC namespace that has processes that stay behind, or not all of the migrated ones",
        "migrate all processes of the namespace together: select a common ancestor or their cgroup";
    NETWORK_NAMESPACE, Refusal, Source, "T19", "network-namespace",
        "{object} is in a network namespace that cannot be recreated, or that has processes that stay behind",
        "migrate all its processes together; only veth, macvlan, tun and plain bridges without qdiscs are supported";
    PID_NAMESPACE, Refusal, Source, "T19", "pid-namespace",
        "{object} is in a PID namespace that would be migrated only in part, or together with outside processes",
        "select the namespace's init (its PID 1), and make sure that no other process has entered it";
    USER_NAMESPACE, Refusal, Source, "T19", "user-namespace",
        "{object} is in a user namespace that an unprivileged user created, or that not all migrated processes share",
        "of a user's namespaces, only those of podman, and of bwrap with --unshare-pid, migrate";
    CGROUP_NAMESPACE, Refusal, Source, "T19", "cgroup-namespace",
        "{object} is in a cgroup namespace that not all migrated processes share, or whose root is above its cgroup",
        "migrate the whole container: select its init process";
    TIME_NAMESPACE, Refusal, Source, "T19", "time-namespace",
        "{object} is in a time namespace that a user created, or that not all migrated processes share",
        "select the topmost process in the namespace";
    CHILD_NAMESPACE, Refusal, Source, "T19", "child-namespace",
        "{object} has unshared a time namespace for its children, or a PID namespace that has no init yet",
        "have it fork its child first (unshare --fork), or run it without unshare --time";
}
