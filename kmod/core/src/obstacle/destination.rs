// SPDX-License-Identifier: GPL-2.0
//! Obstacles on the destination, or between the two hosts.

use super::obstacles;

obstacles! {
    // Who asks.
    USER_MISSING, Refusal, Destination, "O18", "user-missing",
        "the destination knows no user {object}",
        "ask its administrator for an account, or let root move the process";
    USER_RIGHTS, Refusal, Destination, "O18", "user-rights",
        "{object} takes more rights than you have on the destination",
        "let root move the process; if it is all yours, compare your UID, groups and limits on both hosts";
    USER_PLACE, Refusal, Destination, "O18", "user-place",
        "you may not open, make or replace {object} on the destination",
        "compare its owner and mode on both hosts, or let root move the process";
    USER_LIMITS, Note, Destination, "O18", "user-limits",
        "the process gets no more than its user has on the destination: {object}",
        "nothing to do unless it needs more: see limits.conf(5) and the user's slice there";
    OVER_LIMIT, Refusal, Destination, "O18", "over-limit",
        "the destination takes less from this host at once: {object}",
        "move less, or raise the limit in /etc/pmig/pmig.toml there";
    // Between the two hosts.
    ABI_VERSION, Refusal, Both, "O16", "abi-version",
        "pmig on the two hosts speaks different protocol versions: {object}",
        "install the same version of pmig on both";
    MODULE_VERSION, Note, Both, "O16", "module-version",
        "the two hosts have different versions of pmig.ko: {object}",
        "nothing to do: they speak the same protocol";
    KERNEL_RELEASE, Refusal, Both, "O16", "kernel-release",
        "the two hosts run kernels of different series: {object}",
        "boot both with kernels whose first two numbers are the same";
    KERNEL_BUILD, Note, Both, "O16", "kernel-build",
        "the two hosts run different builds of the kernel: {object}",
        "nothing to do, unless the program needs a driver or an option that only one of them has";
    VDSO, Refusal, Both, "O16", "vdso",
        "the kernels of the two hosts give programs different vdso code: {object}",
        "boot both with the same kernel package; CPUs that differ in RDPID or RDTSCP need clearcpuid= as well";
    PAGE_SIZE, Refusal, Both, "O16", "page-size",
        "the two hosts have different page sizes: {object}",
        "use hosts of one architecture";
    CPU_FEATURES, Refusal, Both, "O15", "cpu-features",
        "the destination's CPU lacks what the process may use: {object}",
        "move to a host with the same or a newer CPU";
    CPU_STATE, Refusal, Both, "O15", "cpu-state",
        "the destination's CPU saves registers otherwise than the process counts on: {object}",
        "try again if it is for a signal handler; else move to a host with the same CPU state (XCR0)";
    CPU_OLDER, Note, Both, "O15", "cpu-older",
        "the destination's CPU lacks {object}: only processes that have no code for that go there",
        "nothing to do unless a process loads such code later";
    CPU_VENDOR, Note, Both, "O15", "cpu-vendor",
        "the CPUs of the two hosts differ: {object}",
        "nothing to do: what counts is which features the process uses";
    CLOCK_SKEW, Note, Both, "T7", "clock-skew",
        "the clocks of the two hosts differ by {object}: the process sees CLOCK_REALTIME jump",
        "run a time service (chrony, systemd-timesyncd) on both";

    // The destination as a host.
    HARVEST_MISSING, Refusal, Destination, "T5", "restart-unknown",
        "{object} has not yet learned how its kernel resumes system calls",
        "restart the agent there";
    TIME_NAMESPACE_UNAVAILABLE, Refusal, Destination, "T7", "time-namespace-unavailable",
        "{object} cannot make time namespaces, so the clocks of the process would jump",
        "boot a kernel with CONFIG_TIME_NS there";
    NOT_ENOUGH_MEMORY, Refusal, Destination, "O14", "not-enough-memory",
        "the destination has too little memory: {object}",
        "free memory there or choose another host";
    PID_TAKEN, Note, Destination, "T3", "pid-taken",
        "the destination already uses PID or TID {object}: the process gets a PID namespace to keep it",
        "nothing to do: the process sees its own numbers, ps on that host sees others";
    TERMINAL_TAKEN, Note, Destination, "F16", "terminal-taken",
        "the destination already uses the pseudo terminal {object}: the process gets a /dev/pts of its own",
        "nothing to do: the process sees its own numbers, others on that host see none of its terminals";
    PID_LIMIT, Refusal, Destination, "T3", "pid-limit",
        "the PID or TID {object} is above the destination's kernel.pid_max",
        "raise kernel.pid_max there (sysctl)";
    TASK_LIMIT, Refusal, Destination, "T1", "task-limit",
        "the destination does not allow so many more threads: {object}",
        "raise pids.max of the agent's cgroup or kernel.threads-max there";
    DEADLINE_TIME, Refusal, Destination, "T15", "deadline-refused",
        "the destination cannot promise a thread of the deadline class its time: {object}",
        "compare kernel.sched_rt_runtime_us, kernel.sched_deadline_period_max_us and the CPUs of both hosts";
    CPU_MISSING, Refusal, Destination, "T16", "cpu-missing",
        "a thread may run only on CPUs that the destination does not have: {object}",
        "lift it with taskset -a -p ffffffff PID";
    CPU_FEWER, Note, Destination, "T16", "cpu-fewer",
        "the destination has only some of the CPUs that a thread may run on: {object}",
        "nothing to do unless the process counts on that number of CPUs";
    CPU_SETTINGS, Refusal, Destination, "T9", "cpu-settings",
        "the destination cannot set for a thread what it has set of the CPU for itself: {object}",
        "move to a host with such a CPU, booted without mitigations=off";
    NUMA_NODE_MISSING, Refusal, Destination, "M9", "numa-node-missing",
        "the destination lacks a memory node of a NUMA policy: {object}",
        "move to a host with the same memory nodes, or start the program without numactl and mbind";
    SYSCALL_DISPATCH, Refusal, Destination, "T18", "syscall-user-dispatch",
        "the destination lets no thread intercept its own system calls: {object}",
        "switch it on there (sysctl kernel.syscall_user_dispatch=1)";
    TRACE_FORBIDDEN, Refusal, Destination, "T14", "trace-forbidden",
        "the destination lets no process trace another: {object}",
        "boot it without kernel.yama.ptrace_scope=3 (sysctl), which cannot be taken back";
    HUGEPAGES_MISSING, Refusal, Destination, "M7", "hugepages-missing",
        "the destination has too few free huge pages: {object}",
        "raise nr_hugepages there (sysctl vm.nr_hugepages, or /sys/kernel/mm/hugepages)";
    CAPABILITY_MISSING, Refusal, Destination, "T17", "capability-missing",
        "the destination's agent may not give the process {object}",
        "run the agent there as root with all capabilities, outside containers and without its sandbox";
    AGENT_CONFINED, Note, Destination, "T17", "agent-confined",
        "the process inherits the sandbox of the destination's agent: {object}",
        "nothing to do unless it starts programs that gain rights, such as sudo";
    MAPPING_LIMIT, Refusal, Destination, "M1", "mapping-limit",
        "the process has more mappings than the destination allows: {object}",
        "raise vm.max_map_count there (sysctl)";
    DESCRIPTOR_LIMIT, Refusal, Destination, "F1", "descriptor-limit",
        "descriptor {object} is above what the destination allows",
        "raise fs.nr_open there (sysctl)";
    LOW_ADDRESS, Refusal, Destination, "M1", "low-address",
        "{object} is below the destination's vm.mmap_min_addr",
        "lower vm.mmap_min_addr there (sysctl)";

    // Files on the destination.
    FILE_MISSING, Refusal, Destination, "F2", "file-missing",
        "{object} does not exist on the destination",
        "keep the file on a file system that both hosts mount, or let it be copied with --copy-files";
    FILE_COPIED, Note, Destination, "F2", "file-copied",
        "{object} does not exist on the destination and is copied there",
        "nothing to do unless processes that stay here use the file too: each has its own from then on";
    FILE_REPLACED, Note, Destination, "F2", "file-replaced",
        "{object} takes the place of another version of the file on the destination",
        "nothing to do unless processes that stay here use the file too: each has its own from then on";
    DIRECTORY_MADE, Note, Destination, "F2", "directory-made",
        "the directory {object} does not exist on the destination and is made there for files or sockets that move",
        "nothing to do unless the program needs more files of it than those that it has open";
    FILE_REMOVED, Note, Destination, "F2", "file-removed",
        "{object} was left on the destination by these processes, is gone where they are now, and is removed there too",
        "nothing to do unless processes that stay here use the file too";
    FILE_NEWER, Refusal, Destination, "F2", "file-newer",
        "{object} is newer on the destination, or of the same time and different",
        "look at both, and overwrite the destination's with --copy-files=replace if that is right";
    BUILD_DIFFERS, Refusal, Destination, "F2", "build-id-differs",
        "{object} is another build of a program or library on the destination",
        "install the same version of its package on both hosts";
    ATTRIBUTE_UNSUPPORTED, Refusal, Destination, "F2", "attribute-unsupported",
        "an extended attribute or access list cannot be set on the destination: {object}",
        "use a file system there that has the attributes, or take them away with setfattr -x";
    FILE_DIFFERS, Refusal, Destination, "F1", "file-differs",
        "{object} is a different file on the destination",
        "keep the file on a file system that both hosts mount, or copy it with rsync -a or --copy-files";
    FILE_KIND_DIFFERS, Refusal, Destination, "F1", "file-kind-differs",
        "{object} is a file of another kind on the destination",
        "look at the path on both hosts";
    FILE_PERMISSION, Refusal, Destination, "F1", "file-permission",
        "{object} cannot be opened on the destination as the process has it open",
        "compare owner, mode and mount options (ro, noexec) of the file on both hosts";
    FILE_BUSY, Refusal, Destination, "F1", "file-busy",
        "{object} is a running program or open for writing on the destination",
        "wait until nobody uses it there";
    DIRECTORY_MISSING, Refusal, Destination, "F3", "directory-missing",
        "{object} was deleted or has to be made, but its directory on the destination is missing or read-only",
        "make the directory there, or let it be made with --copy-files";
    NOT_ENOUGH_DISK, Refusal, Destination, "F3", "not-enough-disk",
        "the destination has too little space for files that travel along: {object}",
        "free space there";
    FIFO_BUSY, Refusal, Destination, "F4", "fifo-busy",
        "{object} is a named pipe that another process has open on the destination",
        "wait until nobody uses it there";
    MOUNT_MISSING, Refusal, Destination, "T19", "mount-missing",
        "{object} is mounted for the process, and the destination has no such thing",
        "make it there: the same directories, or the same services";
    SERVICE_MISSING, Note, Destination, "T20", "service-missing",
        "systemd cannot take over {object} there: its processes come without it",
        "install the same service on the destination, and stop it there";
    HOOKS_MISSING, Refusal, Destination, "T20", "service-hooks-missing",
        "systemd cannot take over {object} there, so its hooks (OnSuccess=, ExecStopPost= and the like) would never run",
        "install the same service on the destination, and stop it there";
    CONTAINER_TOOL, Refusal, Destination, "O19", "container-tool",
        "podman there cannot take over a container: {object}",
        "install podman and criu there; pmig does not use criu, but podman asks for it";
    IMAGE_MISSING, Refusal, Destination, "O19", "image-missing",
        "podman there does not have the image of the container, {object}",
        "podman image scp or podman pull; it has to be the same build";
    CONTAINER_TAKEN, Refusal, Destination, "O19", "container-taken",
        "podman there has a container or volume {object} already",
        "remove or rename it there";
    CONTAINER_NETWORK, Refusal, Destination, "O19", "container-network",
        "podman there cannot give {object} a network like the one that it has here",
        "make a network with the same name and addresses there; see podman network inspect";
    LOG_MISSING, Refusal, Destination, "F5", "log-missing",
        "the destination has no log at {object}",
        "start systemd-journald or a syslog daemon there";
    UNIX_PATH_BUSY, Refusal, Destination, "F6", "unix-path-busy",
        "{object} is the path of a unix socket that another process has on the destination",
        "end that process, or let one of the two use another path";
    UNIX_NAME_TAKEN, Refusal, Destination, "F6", "unix-name-taken",
        "the name {object} of a unix socket is in use on the destination",
        "end the program there that has it";
    INODE_CHANGES, Note, Both, "F2", "inode-changes",
        "{object} has another inode number on the destination",
        "nothing to do unless the program compares inode numbers, as sqlite does that keeps no WAL";
    PORT_TAKEN, Refusal, Destination, "F7", "port-taken",
        "another program of the destination has the port {object}",
        "end that program, or move this one elsewhere";
    PING_FORBIDDEN, Refusal, Destination, "F12", "ping-forbidden",
        "the destination lets nobody make sockets of ping, such as {object}",
        "allow it there (sysctl net.ipv4.ping_group_range=\"0 2147483647\")";
    ADDRESS_TAKEN, Refusal, Destination, "F8", "address-taken",
        "the destination has the address {object} already",
        "take it away there (ip address del)";
    ADDRESS_OF_AGENTS, Refusal, Both, "F8", "address-of-agents",
        "the address {object} would move along, but the agents talk over it",
        "give the service an address of its own, or let the agents use others";
    ADDRESS_HOMELESS, Refusal, Destination, "F8", "address-homeless",
        "no interface of the destination is in the network of the address {object}",
        "connect the destination to that network, or choose a host that is";
    TUN_TAKEN, Refusal, Destination, "F12", "tun-taken",
        "a program has the network device {object} here, and the destination has another one of that name",
        "rename that one, or let the program ask for another name";
    INTERFACE_MISSING, Refusal, Destination, "T19", "interface-missing",
        "the processes or their network use the interface {object} here, and the destination has none like that",
        "let its interface to the same network have the same name there, and the same number if that is named";
    BRIDGE_MISSING, Refusal, Destination, "T19", "bridge-missing",
        "the network of the processes is in the bridge {object} here, and the destination has none like that",
        "make one of that name there, without STP and VLANs, with an interface of the same network, and switch it on";

    // System V objects on the destination.
    SYSV_TAKEN, Refusal, Destination, "M5", "sysv-taken",
        "the destination already uses the identifier or the key of {object}",
        "remove what has it there (ipcs, ipcrm) if nobody needs it";
    SYSV_LIMIT, Refusal, Destination, "M5", "sysv-limit",
        "the destination does not allow a System V object of this size: {object}",
        "raise the limit there (sysctl)";
    IO_URING_DISABLED, Refusal, Destination, "F19", "io-uring-disabled",
        "the destination has io_uring switched off, which {object} uses",
        "switch it on there (sysctl kernel.io_uring_disabled=0), or off in the program";
    AIO_LIMIT, Refusal, Destination, "F19", "aio-limit",
        "the destination does not allow so many more requests of asynchronous I/O: {object}",
        "raise fs.aio-max-nr there (sysctl)";
    AIO_CPUS, Refusal, Destination, "F19", "aio-cpus",
        "the destination may have too many CPUs for a ring of asynchronous I/O: {object}",
        "boot it with fewer possible CPUs, or choose another host";
    BPF_CPUS, Refusal, Destination, "F15", "bpf-cpus",
        "the destination is ready for another number of CPUs, for each of which a BPF map has values: {object}",
        "boot it with as many possible CPUs, or choose another host";

    // AppArmor on the destination.
    APPARMOR_MISSING, Refusal, Destination, "T17", "apparmor-missing",
        "AppArmor on the destination cannot confine a process as {object}",
        "load the profile there (apparmor_parser -r), and start the agent unconfined";
    APPARMOR_MODE, Refusal, Destination, "T17", "apparmor-mode",
        "an AppArmor profile is in another mode on the destination: {object}",
        "put it into the same mode on both hosts (aa-enforce, aa-complain)";
    APPARMOR_DIFFERS, Note, Destination, "T17", "apparmor-differs",
        "the AppArmor profile {object} has other rules on the destination, which the process has to follow there",
        "nothing to do if that is right; otherwise install the same profile on both hosts and load it again";

    // Landlock and cgroups of version 1 on the destination.
    LANDLOCK_MISSING, Refusal, Destination, "T17", "landlock-missing",
        "Landlock on the destination cannot enforce the domain of the process: {object}",
        "boot the destination with the same kernel, and with landlock first in the parameter lsm=";
    CGROUP_V1_DIFFERS, Note, Destination, "T20", "cgroup-v1-differs",
        "the process is in another cgroup of version 1 on the destination: {object}",
        "mount the hierarchy there and create the cgroup, or move the process into it afterwards";

    // POSIX message queues on the destination.
    MQUEUE_TAKEN, Refusal, Destination, "F18", "mqueue-taken",
        "the destination already has a POSIX message queue with the name {object}",
        "remove it there (rm in /dev/mqueue) if nobody needs it";

    // Between offer and commit.
    REFUSED_BY_PEER, Refusal, Destination, "O14", "refused-by-destination",
        "the destination refuses for a reason that this pmigctl does not know: {object}",
        "install the same version of pmig on both";
    NOTED_BY_PEER, Note, Destination, "O14", "noted-by-destination",
        "the destination notes something that this pmigctl does not know: {object}",
        "install the same version of pmig on both";
}
