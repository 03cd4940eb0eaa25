// SPDX-License-Identifier: GPL-2.0
//! Obstacles on the destination, or between the two hosts.

use super::obstacles;

obstacles! {
    // Authorization.
    USER_MISSING, Refusal, Destination, "O18", "user-missing",
        "the user {object} does not exist on the destination",
        "ask its administrator for an account, or have root migrate the process";
    ACCOUNT_DIFFERS, Refusal, Destination, "T17", "account-differs",
        "the hosts have different accounts: {object}",
        "give the account the same name and number on both hosts, with pmig-renumber";
    USER_RIGHTS, Refusal, Destination, "O18", "user-rights",
        "{object} needs more privileges than you have on the destination",
        "have root migrate the process; if you own all of it, compare your UID, groups and limits on both hosts";
    USER_PLACE, Refusal, Destination, "O18", "user-place",
        "you have no permission to open, create or replace {object} on the destination",
        "compare its owner and mode on both hosts, or have root migrate the process";
    USER_LIMITS, Risk, Destination, "O18", "user-limits",
        "its user has a lower limit on the destination, at which the process would fail or be killed: {object}",
        "raise it there in limits.conf(5), or lower that of the process with prlimit(1)";
    OVER_LIMIT, Refusal, Destination, "O18", "over-limit",
        "the migration exceeds a limit that the destination sets for this host: {object}",
        "migrate less at once, or raise the limit in /etc/pmig/pmig.toml on the destination";
    // Between the two hosts.
    ABI_VERSION, Refusal, Both, "O16", "abi-version",
        "the two hosts use different pmig protocol versions: {object}",
        "install the same version of pmig on both hosts";
    MODULE_VERSION, Note, Both, "O16", "module-version",
        "the two hosts have different versions of pmig.ko: {object}",
        "nothing to do: they use the same protocol";
    KERNEL_RELEASE, Refusal, Both, "O16", "kernel-release",
        "the two hosts run different kernel series: {object}",
        "restore it on the kernel series that it was written on";
    KERNEL_BUILD, Note, Both, "O16", "kernel-build",
        "the two hosts run different kernel builds: {object}",
        "nothing to do unless the program needs a driver or a config option that only one of them has";
    VDSO, Refusal, Both, "O16", "vdso",
        "the two hosts have different vdso code: {object}",
        "upgrade pmig on both hosts, or boot both with the same kernel package on CPUs that agree in RDPID and RDTSCP";
    VDSO_REDIRECTED, Note, Both, "O21", "vdso-redirected",
        "the two hosts have different vdso code ({object}): calls of the old vdso are redirected to the new one",
        "nothing to do";
    VDSO_BUSY, Refusal, Destination, "O21", "vdso-busy",
        "{object} is stopped, or handles a signal, at a point in the vdso that cannot be redirected",
        "let it continue, and try again";
    KERNEL_OLDER, Note, Both, "O21", "kernel-older",
        "the destination's kernel lacks {object}",
        "nothing to do: a process with such state is refused";
    KERNEL_FEATURE, Refusal, Destination, "O21", "kernel-feature",
        "the destination's kernel lacks a feature that the process uses: {object}",
        "choose a host with the same or a newer kernel";
    CHECK_FAILED, Refusal, Destination, "O21", "check-failed",
        "the destination cannot check {object}",
        "remove the cause of that error on the destination, and try again";
    PAGE_SIZE, Refusal, Both, "O16", "page-size",
        "the two hosts have different page sizes: {object}",
        "use hosts of the same architecture";
    CPU_FEATURES, Refusal, Both, "O15", "cpu-features",
        "the destination's CPU lacks features that the process may use: {object}",
        "choose a host with the same or a newer CPU";
    CPU_STATE, Refusal, Both, "O15", "cpu-state",
        "the destination's CPU has an incompatible XSAVE layout: {object}",
        "if a signal handler is the cause, try again; otherwise choose a host with the same XSAVE features (XCR0)";
    CPU_OLDER, Note, Both, "O15", "cpu-older",
        "the destination's CPU lacks {object}: only processes whose code does not use that can migrate there",
        "nothing to do: a process whose code uses that is refused";
    CLOCK_SKEW, Risk, Both, "T7", "clock-skew",
        "the clocks of the two hosts differ by {object}, so the time of day would jump",
        "synchronize both hosts with NTP (chrony, systemd-timesyncd)";

    // The destination host.
    HARVEST_MISSING, Refusal, Destination, "T5", "restart-unknown",
        "{object} is not ready to resume interrupted system calls (restart blocks not probed)",
        "restart the agent on the destination";
    TIME_NAMESPACE_UNAVAILABLE, Refusal, Destination, "T7", "time-namespace-unavailable",
        "{object} does not support time namespaces, so the clocks of the process would jump",
        "boot the destination with a kernel that has CONFIG_TIME_NS";
    NOT_ENOUGH_MEMORY, Refusal, Destination, "O14", "not-enough-memory",
        "the destination has too little memory: {object}",
        "free memory on the destination, or choose another host";
    CGROUP_MEMORY, Refusal, Destination, "O14", "cgroup-memory",
        "the process does not fit below a memory limit on the destination: {object}",
        "raise MemoryMax= or memory.max of that cgroup, or choose another host";
    PID_TAKEN, Note, Destination, "T3", "pid-taken",
        "the destination already uses PID or TID {object}: the process keeps it in a new PID namespace",
        "nothing to do: the process sees its old PIDs, while ps on the destination shows different ones";
    TERMINAL_TAKEN, Note, Destination, "F16", "terminal-taken",
        "the destination already uses pty number {object}: the process gets a private /dev/pts",
        "nothing to do: the process keeps its pty numbers, but other processes there cannot see its ptys";
    PID_LIMIT, Refusal, Destination, "T3", "pid-limit",
        "the PID or TID {object} is above the destination's kernel.pid_max",
        "raise the sysctl kernel.pid_max on the destination";
    TASK_LIMIT, Refusal, Destination, "T1", "task-limit",
        "the threads would exceed the destination's task limit: {object}",
        "raise the sysctl kernel.threads-max on the destination";
    DEADLINE_TIME, Refusal, Destination, "T15", "deadline-refused",
        "the destination cannot admit a SCHED_DEADLINE thread: {object}",
        "compare kernel.sched_rt_runtime_us, kernel.sched_deadline_period_max_us and the CPUs of both hosts";
    CPU_MISSING, Refusal, Destination, "T16", "cpu-missing",
        "a thread's CPU affinity contains no CPU of the destination: {object}",
        "widen the affinity: taskset -a -p ffffffff PID";
    CPU_LIMITED, Note, Destination, "T16", "cpu-limited",
        "it gets only the CPUs below {object}, as on its first host; taskset -a -p or `all-cpus` gives it more",
        "a program may have sized its arrays for those CPU numbers";
    CPU_FEWER, Note, Destination, "T16", "cpu-fewer",
        "the destination has only some of the CPUs in a thread's affinity: {object}",
        "nothing to do unless the process relies on that number of CPUs";
    CPU_SETTINGS, Refusal, Destination, "T9", "cpu-settings",
        "the destination does not support a thread's CPUID faulting or speculation control: {object}",
        "choose a host whose CPU supports it, booted without mitigations=off";
    NUMA_FEWER, Note, Destination, "M9", "numa-fewer",
        "the destination has only some of the nodes of a NUMA memory policy: {object}",
        "it gets the others back on a host that has them";
    SHARE_DIFFERS, Refusal, Destination, "F2", "share-differs",
        "the destination does not show the same file system at {object}",
        "mount the same export there; if it is the same, try again";
    SHARE_UNPROVEN, Refusal, Destination, "F2", "share-unproven",
        "the hosts cannot be shown to share {object}: the user may not touch what the process writes there",
        "give the user write permission for a directory or a file that the process has open there";
    SHARE_ASSUMED, Risk, Destination, "F2", "share-assumed",
        "{object} looks the same on both hosts, but no touch of a directory there could rule out a clone",
        "give the user write permission for a directory that the process works in there";
    SHARE_SERVED, Note, Destination, "F2", "share-served",
        "the home node serves a network file system that the destination mounts too: {object}",
        "if that is too slow, mount it from one server, read-only or with a top directory that the user may write to";
    SELINUX_DIFFERS, Refusal, Destination, "T17", "selinux-differs",
        "SELinux differs between the hosts: {object}",
        "load the same policy on both, with pmig's module (semodule -i /usr/share/pmig/pmig.cil); restart pmig-agent";
    NUMA_NODE_MISSING, Refusal, Destination, "M9", "numa-node-missing",
        "the destination lacks a node of a NUMA memory policy: {object}",
        "choose a host with the same NUMA nodes, or run the program without numactl and mbind";
    SYSCALL_DISPATCH, Refusal, Destination, "T18", "syscall-user-dispatch",
        "syscall user dispatch is disabled on the destination, but in use by {object}",
        "enable it on the destination: sysctl kernel.syscall_user_dispatch=1";
    TRACE_FORBIDDEN, Refusal, Destination, "T14", "trace-forbidden",
        "ptrace is disabled on the destination: {object}",
        "detach the tracer, or choose another host: kernel.yama.ptrace_scope=3 forbids tracing there";
    HUGEPAGES_MISSING, Refusal, Destination, "M7", "hugepages-missing",
        "the destination has too few free huge pages: {object}",
        "reserve more on the destination (sysctl vm.nr_hugepages, or /sys/kernel/mm/hugepages)";
    CAPABILITY_MISSING, Refusal, Destination, "T17", "capability-missing",
        "the destination's agent cannot grant the process {object}",
        "start the process without that privilege, or choose a host whose agent runs with it";
    AGENT_CONFINED, Risk, Destination, "T17", "agent-confined",
        "the process would inherit the sandbox of the destination's agent: {object}",
        "remove that setting from the drop-ins of pmig-agent.service there, or choose another host";
    MAPPING_LIMIT, Refusal, Destination, "M1", "mapping-limit",
        "the process has more memory mappings than the destination allows: {object}",
        "raise the sysctl vm.max_map_count on the destination";
    DESCRIPTOR_LIMIT, Refusal, Destination, "F1", "descriptor-limit",
        "file descriptor {object} is above the destination's fs.nr_open",
        "raise the sysctl fs.nr_open on the destination";
    LOW_ADDRESS, Refusal, Destination, "M1", "low-address",
        "{object} is below the destination's vm.mmap_min_addr",
        "choose a host that allows it: a lower vm.mmap_min_addr weakens the kernel's protection";

    // Files on the destination.
    FILE_MISSING, Refusal, Destination, "F2", "file-missing",
        "{object} does not exist on the destination",
        "put the file on a file system that both hosts mount, or migrate with --copy-files";
    FILE_COPIED, Note, Destination, "F2", "file-copied",
        "{object} does not exist on the destination and is copied there",
        "nothing to do unless processes that stay behind also use the file: the two copies will diverge";
    FILE_REPLACED, Note, Destination, "F2", "file-replaced",
        "{object} replaces a different version of the file on the destination",
        "`pmigctl set-aside` there lists that version, unless it was an outdated one of these processes";
    DIRECTORY_MADE, Note, Destination, "F2", "directory-made",
        "the directory {object} does not exist on the destination and is created for migrated files or sockets",
        "nothing to do unless the program needs files in it that it does not have open";
    FILE_REMOVED, Note, Destination, "F2", "file-removed",
        "{object} is removed on the destination: these processes left it there, and it has since been deleted here",
        "nothing to do unless other processes also use the file";
    DATA_MIXED, Refusal, Destination, "F2", "data-mixed",
        "the destination has data of its own in {object}, which the workload's would be mixed with",
        "rename that directory on the destination";
    DATA_IN_DOUBT, Refusal, Destination, "F2", "data-in-doubt",
        "the destination lacks data that may not be the workload's alone: {object}",
        "take it along with --copy-dir, or do without it with --leave-dir";
    DATA_IN_USE, Refusal, Destination, "F2", "data-in-use",
        "the destination's own {object} is in use, and cannot be set aside",
        "stop what uses it on the destination";
    DATA_UNPLACEABLE, Refusal, Destination, "F2", "data-unplaceable",
        "the destination cannot put the data at {object}",
        "remove that cause on the destination, or choose another host";
    DATA_SHARED, Note, Destination, "F2", "data-shared",
        "{object} is the same on the destination, and stays",
        "nothing to do";
    DATA_DISPLACED, Note, Destination, "F2", "data-displaced",
        "the destination's own {object} is set aside until the workload leaves",
        "nothing to do";
    PACKAGE_MISSING, Refusal, Destination, "T20", "package-missing",
        "the destination lacks packages of the service: {object}",
        "install them there, and stop their services";
    FILE_KEPT, Risk, Destination, "F2", "file-kept",
        "{object} cannot be copied, so the program would find the destination's",
        "compare the two; --copy-files=replace or restore --overwrite replaces it";
    FILE_UNVERIFIED, Risk, Destination, "F1", "file-unverified",
        "{object} has the same size and mtime on the destination, but is too large or too busy to compare",
        "compare the two with sha256sum, replace it with --copy-files=replace, or put it on a shared file system";
    SQLITE_DEVICE, Risk, Destination, "F2", "sqlite-device",
        "{object} has another device number than SQLite or TDB remembers, so a second open would miss its locks",
        "restore the job where it was saved, unless it never opens that file twice at a time";
    SQLITE_INODE, Refusal, Destination, "F2", "sqlite-inode",
        "SQLite or TDB remembers the inode number of {object} where pmig cannot change it",
        "migrate the program while that file is closed; for Samba, `smbstatus` shows which client has it open";
    FILE_CHANGED, Refusal, Destination, "O5", "file-changed",
        "{object} cannot safely be put back to the checkpoint",
        "--keep-logs appends to a log as it is; --overwrite discards the changes, unless the file is in use";
    FILE_REWOUND, Note, Destination, "O5", "file-rewound",
        "{object} is put back to the checkpoint",
        "--keep-logs appends to a log as it is";
    FILE_APPENDED, Risk, Destination, "O5", "file-appended",
        "{object} has grown since the checkpoint, so the job may append its last lines a second time",
        "if only the job writes it, restore with --overwrite";
    FILE_UNSAVED, Risk, Destination, "O5", "file-unsaved",
        "{object} has changed since the checkpoint, which does not contain it",
        "if the job has written it, remove it or put it back; checkpoint with --copy-files to save such files";
    FILE_NEWER, Refusal, Destination, "F2", "file-newer",
        "{object} is newer on the destination, or differs with the same mtime",
        "compare the two; to overwrite the destination's file, migrate with --copy-files=replace";
    BUILD_DIFFERS, Refusal, Destination, "F2", "build-id-differs",
        "{object} is a different build of the program or library on the destination",
        "install the same version of its package on both hosts";
    PRIVATE_COPY, Note, Destination, "O21", "private-copy",
        "the process keeps running its old version of {object}, from a private, unlinked copy",
        "restart the program when it should use the version that is installed on the destination";
    ATTRIBUTE_UNSUPPORTED, Refusal, Destination, "F2", "attribute-unsupported",
        "an extended attribute or ACL cannot be set on the destination: {object}",
        "use a file system there that supports it, or remove it with setfattr -x";
    FILE_DIFFERS, Refusal, Destination, "F1", "file-differs",
        "{object} is a different file on the destination",
        "put the file on a file system that both hosts mount, or copy it with rsync -a or --copy-files";
    DIRECTORY_ORDER, Refusal, Destination, "F1", "directory-order",
        "a process is in the middle of listing {object}, whose entries have another order on the destination",
        "try again when the program has read it to the end; restore a checkpoint where it was taken";
    FILE_KIND_DIFFERS, Refusal, Destination, "F1", "file-kind-differs",
        "{object} has a different file type on the destination",
        "compare the path on both hosts (stat) and make the types match";
    FILE_PERMISSION, Refusal, Destination, "F1", "file-permission",
        "{object} cannot be opened on the destination with the access that the process has",
        "compare the file's owner, mode and mount options (ro, noexec) on both hosts";
    FILE_BUSY, Refusal, Destination, "F1", "file-busy",
        "{object} is being executed or open for writing on the destination (ETXTBSY)",
        "wait until no process on the destination uses it";
    DIRECTORY_MISSING, Refusal, Destination, "F3", "directory-missing",
        "{object} must be recreated, but its directory on the destination is missing or read-only",
        "create the directory on the destination, or migrate with --copy-files";
    NOT_ENOUGH_DISK, Refusal, Destination, "F3", "not-enough-disk",
        "the destination has too little disk space for the migrated files: {object}",
        "free disk space on the destination";
    FIFO_BUSY, Refusal, Destination, "F4", "fifo-busy",
        "{object} is a FIFO that another process has open on the destination",
        "wait until no process on the destination has it open";
    MOUNT_MISSING, Refusal, Destination, "T19", "mount-missing",
        "{object} is needed for a mount of the process, but does not exist on the destination",
        "copy it to the destination with its contents (`rsync -a`), or mount or install there what provides it";
    MOUNT_DIFFERS, Refusal, Destination, "O19", "mount-differs",
        "the bind mount {object} would not show the container the same files on the destination",
        "copy it with `rsync -a` while nothing writes to it, or use a volume or a network file system";
    MOUNT_UNVERIFIED, Risk, Destination, "O19", "mount-unverified",
        "pmig cannot tell whether the container finds the same files in the bind mount {object}",
        "make sure of that yourself, or use a volume";
    SERVICE_MISSING, Risk, Destination, "T20", "service-missing",
        "systemd on the destination cannot take over {object}: its processes would run outside a unit",
        "create a unit of that name on the destination, and leave it stopped";
    SERVICE_UNAVAILABLE, Refusal, Destination, "T20", "service-unavailable",
        "the unit {object} is missing, masked or running on the destination",
        "install or unmask it there, and leave it stopped";
    CONTAINER_TOOL, Refusal, Destination, "O19", "container-tool",
        "the container's engine on the destination cannot take it over: {object}",
        "install and start the same engine on the destination";
    IMAGE_MISSING, Refusal, Destination, "O19", "image-missing",
        "the engine on the destination does not have the container's image {object}",
        "pull or load it there; the image ID must be the same";
    IMAGE_SENT, Note, Destination, "O19", "image-sent",
        "the destination lacks the container's image or root file system {object}, which is sent before the freeze",
        "pull an image there first, if that is faster";
    ROOT_ARCHIVED, Note, Destination, "O19", "root-archived",
        "tar copies the root file system of {object}: the pause grows with its files",
        "use only dir pools in /var/lib/incus without project quotas, on both hosts";
    CONTAINER_TAKEN, Refusal, Destination, "O19", "container-taken",
        "the engine on the destination already has a container or volume {object}",
        "remove or rename it on the destination";
    SUBNET_TAKEN, Refusal, Destination, "O19", "subnet-taken",
        "the container cannot keep its addresses on the destination, in the network {object}",
        "remove what is in the way there, or give the network a subnet that is free on both hosts";
    CONTAINER_NETWORK, Refusal, Destination, "O19", "container-network",
        "the engine on the destination cannot give {object} the same network as on this host",
        "create a network with the same name and subnet on the destination";
    RELAY_FORBIDDEN, Refusal, Destination, "F5", "relay-forbidden-there",
        "the destination cannot take a process that has a home node: {object}",
        "choose another destination";
    RELAY_MISSING, Refusal, Destination, "F5", "relay-missing-there",
        "the destination cannot relay ties: {object}",
        "install pmig-relay there, beside pmigctl or in /usr/libexec/pmig, and reload the module";
    HOME_UNREACHABLE, Refusal, Destination, "F5", "home-unreachable",
        "the destination cannot reach the agent of the home node, which relays the ties: {object}",
        "let the destination connect to that port, or use --home=never";
    DIRECTORY_LOCAL, Risk, Destination, "P6", "directory-local",
        "the process would find the destination's own directory, and not the home node's: {object}",
        "choose another destination";
    DIRECTORY_UNMOUNTABLE, Refusal, Destination, "P6", "directory-unmountable",
        "the destination cannot mount a directory of the home node: {object}",
        "correct that, or choose another destination";
    LOG_MISSING, Refusal, Destination, "F5", "log-missing",
        "the destination has no log socket at {object}",
        "start systemd-journald or a syslog daemon on the destination";
    UNIX_PATH_BUSY, Refusal, Destination, "F6", "unix-path-busy",
        "another process on the destination has a unix socket bound to {object}",
        "stop that process, or configure one of the two to use another path";
    UNIX_NAME_TAKEN, Refusal, Destination, "F6", "unix-name-taken",
        "the unix socket name {object} is in use on the destination",
        "stop the program that has bound it on the destination (see ss -xap)";
    PORT_TAKEN, Refusal, Destination, "F7", "port-taken",
        "another program on the destination uses the port {object}",
        "stop that program, or choose another host";
    PING_FORBIDDEN, Refusal, Destination, "F12", "ping-forbidden",
        "the destination does not allow ping sockets, such as {object}",
        "include the process's group in the sysctl net.ipv4.ping_group_range on the destination";
    ADDRESS_TAKEN, Refusal, Destination, "F8", "address-taken",
        "the destination already has the address {object}",
        "remove it on the destination (ip address del)";
    ADDRESS_OF_AGENTS, Refusal, Both, "F8", "address-of-agents",
        "the address {object} would be migrated, but the connection between the agents uses it",
        "give the service its own address, or have the agents use other addresses";
    ADDRESS_HOMELESS, Refusal, Destination, "F8", "address-homeless",
        "no interface of the destination is in the subnet of the address {object}",
        "connect the destination to that subnet, or choose a host that is in it";
    TUN_TAKEN, Refusal, Destination, "F12", "tun-taken",
        "the process has the TUN/TAP device {object}, but the destination already has a device of that name",
        "rename the destination's device, or configure the program to use another name";
    INTERFACE_MISSING, Refusal, Destination, "T19", "interface-missing",
        "the processes or their network namespace use the interface {object}, which the destination lacks",
        "give the destination's interface on that network the same name and, if one is shown, the same ifindex";
    BRIDGE_MISSING, Refusal, Destination, "T19", "bridge-missing",
        "the network namespace is attached to the bridge {object}, and the destination has no matching bridge",
        "create a bridge of that name there, without STP or VLANs, add an interface on the same network, and set it up";

    // System V objects on the destination.
    SYSV_TAKEN, Refusal, Destination, "M5", "sysv-taken",
        "the destination already uses the ID or the key of {object}",
        "remove the conflicting object on the destination (ipcs, ipcrm) if it is not needed";
    SYSV_LIMIT, Refusal, Destination, "M5", "sysv-limit",
        "a System V IPC object exceeds a limit of the destination: {object}",
        "raise that sysctl on the destination";
    IO_URING_DISABLED, Refusal, Destination, "F19", "io-uring-disabled",
        "io_uring is disabled on the destination, but in use by {object}",
        "disable it in the program, or choose a host whose sysctl kernel.io_uring_disabled allows it";
    AIO_LIMIT, Refusal, Destination, "F19", "aio-limit",
        "the AIO contexts (io_setup) would exceed the destination's limit on requests: {object}",
        "raise the sysctl fs.aio-max-nr on the destination";
    AIO_CPUS, Refusal, Destination, "F19", "aio-cpus",
        "an AIO ring (io_setup) is too small for the destination's number of possible CPUs: {object}",
        "boot the destination with fewer possible CPUs (possible_cpus=), or choose another host";
    BPF_CPUS, Refusal, Destination, "F15", "bpf-cpus",
        "a per-CPU BPF map needs a different number of possible CPUs than the destination has: {object}",
        "boot the destination with the same number of possible CPUs (possible_cpus=), or choose another host";

    // AppArmor on the destination.
    APPARMOR_MISSING, Refusal, Destination, "T17", "apparmor-missing",
        "AppArmor on the destination cannot confine a process as {object}",
        "load the profile on the destination (apparmor_parser -r); if its agent is confined, choose another host";
    APPARMOR_MODE, Refusal, Destination, "T17", "apparmor-mode",
        "an AppArmor profile is in a different mode on the destination: {object}",
        "set the same mode on both hosts (aa-enforce, aa-complain)";
    APPARMOR_DIFFERS, Risk, Destination, "T17", "apparmor-differs",
        "the AppArmor profile {object} has different rules on the destination",
        "install the same profile on both hosts, and reload it";

    // Landlock and cgroup v1 on the destination.
    LANDLOCK_MISSING, Refusal, Destination, "T17", "landlock-missing",
        "Landlock on the destination cannot enforce the domain of the process: {object}",
        "boot the destination with the same kernel, and with landlock first in the parameter lsm=";
    PIDFD_STATUS_UNKNOWN, Risk, Destination, "F14", "pidfd-status",
        "{object} of a reaped process would report the exit status 0, since the old kernel has kept none",
        "try again when the program has closed it, or choose a host with the same kernel series";
    LANDLOCK_MODULE, Refusal, Destination, "T17", "landlock-module",
        "the destination's pmig.ko cannot apply the Landlock domain of a visitor: {object}",
        "stop the agent there, and run rmmod pmig; modprobe pmig";
    CGROUP_V1_DIFFERS, Note, Destination, "T20", "cgroup-v1-differs",
        "the process will be in a different cgroup v1 on the destination: {object}",
        "mount the hierarchy there and create the cgroup, or move the process into it afterwards";

    // POSIX message queues on the destination.
    MQUEUE_TAKEN, Refusal, Destination, "F18", "mqueue-taken",
        "the destination already has a POSIX message queue named {object}",
        "remove it on the destination (rm in /dev/mqueue) if it is not needed";

    // Between offer and commit.
    REFUSED_BY_PEER, Refusal, Destination, "O14", "refused-by-destination",
        "the destination refuses for a reason that this pmigctl does not know: {object}",
        "install the same version of pmig on both hosts";
    NOTED_BY_PEER, Risk, Destination, "O14", "noted-by-destination",
        "the destination reports what may be a risk, with a code unknown here: {object}",
        "install the same version of pmig on both hosts";
}
