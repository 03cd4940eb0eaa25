// SPDX-License-Identifier: GPL-2.0
//! Names every public path, field, variant and associated item of the release; compiling is the test. Generated from its
//! rustdoc JSON. Do not edit.
#![cfg_attr(rustfmt, rustfmt::skip)]
#![allow(dead_code, elided_lifetimes_in_paths, unused_imports, clippy::all)]

fn any<T>() -> T { unreachable!("never called") }

macro_rules! fields { ($type:ty: $($field:tt)*) => { let _ = |x: &$type| { $(let _ = &x.$field;)* }; }; }
macro_rules! variants {
    ($type:ident: $($variant:ident $({$($field:tt)*})?)*) => {
        let _ = |x: &$type| { $(let _ = matches!(x, $type::$variant { $($($field: _,)*)? .. });)* };
    };
}
macro_rules! items { ($type:ty: $($item:ident)*) => { $(let _ = <$type>::$item;)* }; }

fn pmig_wire() {
    use pmig_wire::{ABI_VERSION, PAGE_SIZE, aio as _, bpf as _, container as _, contents as _, control_group as _, copy as _, cred as _,
        event as _, file as _, hugetlb as _, inet as _, kernel_file as _, label as _, log as _, message as _, mm as _, mount as _, mqueue as
        _, namespace as _, netlink as _, netlink_socket as _, owner as _, packet as _, pages as _, pidfd as _, policy as _, process as _,
        record as _, ring as _, seccomp as _, segment as _, service as _, signal as _, sysv as _, terminal as _, thread as _, timer as _,
        trace as _, tun as _, unix as _, usage as _};
}
fn pmig_wire_aio() {
    use pmig_wire::aio::{AIO_BUSY, AIO_EVENT, AIO_PIECE, AioContext, AioEvents, MAX_AIO_PAGES};
    fields!(AioContext: address index pages requests state head tail);
    fields!(AioEvents: context first);
}
fn pmig_wire_bpf() {
    use pmig_wire::bpf::{BPF_FROZEN, BPF_SPECIAL, BpfData, BpfMap, MAX_BPF_BYTES};
    fields!(BpfData: file);
    fields!(BpfMap: file kind key_size value_size most settings flags cpus name);
    items!(BpfMap: is_plain depends_on_cpus value_bytes bytes);
}
fn pmig_wire_container() {
    use pmig_wire::container::{Container};
    fields!(Container: id image outputs name odd);
}
fn pmig_wire_contents() {
    use pmig_wire::contents::{CONTENTS_HUNG_UP, CONTENTS_OFFERED, CONTENTS_REPLACES, CONTENTS_UNTRACED, CONTENTS_YIELDS, Contents,
        FifoData};
    fields!(Contents: file flags uid gid seals atime_nanoseconds atime_seconds bytes);
    fields!(FifoData: file reserved);
}
fn pmig_wire_control_group() {
    use pmig_wire::control_group::{ControlGroup, GROUP_ODD, GROUP_SCOPE, GROUP_WHOLE, OwnGroup};
    fields!(ControlGroup: path processes uid gid flags);
    fields!(OwnGroup: flags);
}
fn pmig_wire_copy() {
    use pmig_wire::copy::{ATTRIBUTE_TOO_LONG, Access, Attribute, BLOCK, BLOCKS_FIRST_COPY, Blocks, Build, DIGEST, Directory, MAX_ATTRIBUTE,
        MAX_BUILD_ID, Remnant};
    fields!(Access: file mode uid gid);
    fields!(Attribute: file flags name);
    fields!(Blocks: file flags first);
    fields!(Build: file segments);
    fields!(Directory: mode uid gid);
    fields!(Remnant: inode size mtime_seconds mtime_nanoseconds);
}
fn pmig_wire_cred() {
    use pmig_wire::cred::{Credentials, MAX_GROUPS};
    fields!(Credentials: tid securebits uid euid suid fsuid gid egid sgid fsgid inheritable permitted effective bounding ambient);
}
fn pmig_wire_event() {
    use pmig_wire::event::{CLOCK_BOOTTIME, CLOCK_BOOTTIME_ALARM, CLOCK_MONOTONIC, CLOCK_REALTIME, CLOCK_REALTIME_ALARM, EVENTFD_SEMAPHORE,
        EpollEntry, EpollPolling, Eventfd, FANOTIFY_FLAGS, Fanotify, FanotifyMark, INOTIFY_MASK, Inotify, InotifyWatch, MARK_EVICTABLE,
        MARK_IGNORE, MARK_SURVIVES, Signalfd, TIMERFD_ABSOLUTE, TIMERFD_CANCEL_ON_SET, Timerfd};
    fields!(EpollEntry: file target fd events data);
    fields!(EpollPolling: file microseconds budget prefer reserved);
    fields!(Eventfd: file flags count);
    fields!(Fanotify: file waiting flags event_flags);
    fields!(FanotifyMark: file flags mask ignored mode);
    fields!(Inotify: file waiting);
    fields!(InotifyWatch: file number mask mode);
    fields!(Signalfd: file reserved mask);
    fields!(Timerfd: file clock flags reserved ticks expires interval);
    items!(Timerfd: expiry_clock);
}
fn pmig_wire_file() {
    use pmig_wire::file::{DESCRIPTOR_CLOEXEC, Descriptor, File, FileKind, FileLock, LockKind, PipeData, TRIGGER_FULL, open as _};
    fields!(Descriptor: fd file flags);
    fields!(File: id kind reserved flags mode position device inode size mtime_seconds mtime_nanoseconds outside special);
    variants!(FileKind: Regular Directory Pipe Fifo MemoryDevice Terminal CharDevice BlockDevice Socket Epoll Eventfd Signalfd Timerfd
        Inotify Fanotify Userfaultfd IoUring Pidfd PerfEvent Bpf Memfd Kernel MessageQueue Path Other BpfMap Tun);
    items!(FileKind: ALL from_wire);
    fields!(FileLock: file kind exclusive reserved start last);
    variants!(LockKind: Process Whole OpenFile Other Lease);
    items!(LockKind: from_wire);
    fields!(PipeData: inode);
}
fn pmig_wire_file_open() {
    use pmig_wire::file::open::{APPEND, ASYNC, CONTENT_SHARED, DIRECT, DIRECTORY, DSYNC, FOLLOWS, HUGE_PAGES, LINKABLE, LOCKED,
        NAMED_ELSEWHERE, NOATIME, NOFOLLOW, NONBLOCK, NOT_A_DESCRIPTOR, NO_PATH, OTHER_PRIVILEGES, OWNER, PATH, READ, SYNC, TMPFILE,
        UNLINKED, WRITE, WRITE_LEASE};
}
fn pmig_wire_hugetlb() {
    use pmig_wire::hugetlb::{HugeFile};
    fields!(HugeFile: file page_shift reserved pages);
}
fn pmig_wire_inet() {
    use pmig_wire::inet::{BEGUN_INSIDE, Datagram, FILTER, FIRST_WAITING, Group, IPV4, IPV6, InetSocket, MAX_DATAGRAM, MAX_FILTER,
        MAX_OPTION, MPTCP, MovedAddress, OUTSIDE, RECEIVED, SENT, SocketOption, TCP, TcpConnection, TcpData, Translation, UDP, option as _,
        property as _, state as _};
    fields!(Datagram: socket family port peer_port traffic_class hops time address peer);
    fields!(Group: socket family interface address);
    fields!(InetSocket: socket listener family protocol state flags shutdown backlog error port peer_port interface send_buffer
        receive_buffer address peer);
    fields!(MovedAddress: family prefix flags address);
    fields!(SocketOption: socket level name);
    fields!(TcpConnection: socket options send_first send_next send_end receive_first receive_next window_update send_window
        send_window_most receive_window receive_window_start segment send_scale receive_scale timestamp peer_timestamp round_trip deviation
        variation);
    fields!(TcpData: socket queue);
    fields!(Translation: socket flags family port address);
}
fn pmig_wire_inet_option() {
    use pmig_wire::inet::option::{ALL, ECN, MICROSECONDS, SACK, TIMESTAMPS, WINDOW_SCALE};
}
fn pmig_wire_inet_property() {
    use pmig_wire::inet::property::{ALL, BEGINS, CONNECTING, FILTER, MULTIPATH, OWN_ADDRESS, OWN_PORT, RAW, RECEIVE_BUFFER, REUSE,
        SEND_BUFFER, SPECIAL};
}
fn pmig_wire_inet_state() {
    use pmig_wire::inet::state::{CLOSE, CLOSE_WAIT, CLOSING, CONNECTED, ESTABLISHED, FIN_WAIT1, FIN_WAIT2, LAST_ACK, LISTEN, SYN_SENT};
}
fn pmig_wire_kernel_file() {
    use pmig_wire::kernel_file::{KERNEL_FILE_AT_END, KERNEL_FILE_HALF_READ, KernelFile, Subject};
    fields!(KernelFile: file fd tid subject number flags);
    variants!(Subject: Host Task Outside Other);
    items!(Subject: from_wire);
}
fn pmig_wire_label() {
    use pmig_wire::label::{FileLabel, Label, MAX_LABELS, MAX_NAME, Mode, PEER_SEEN, Profile, STACKED, ThreadLabel, UNCONFINED};
    fields!(FileLabel: file fd label allowed socket peer flags);
    fields!(Label: id);
    variants!(Mode: Enforce Complain Kill Unconfined User);
    items!(Mode: from_wire from_name name);
    fields!(Profile: mode hash);
    fields!(ThreadLabel: tid label previous next bound reserved token);
}
fn pmig_wire_log() {
    use pmig_wire::log::{LogService, LogSocket};
    variants!(LogService: Syslog Journal Lines);
    items!(LogService: ALL from_wire path kind);
    fields!(LogSocket: file service);
}
fn pmig_wire_message() {
    use pmig_wire::message::{MAX_BODY, MESSAGE_MAGIC, MessageHeader, MessageKind};
    fields!(MessageHeader: magic version kind length checksum);
    variants!(MessageKind: Hello Welcome Abort Ping TimeRequest TimeReply Offer Records Obstacles Prepare Prepared Capture PagesSent Ready
        Commit Running Released Query Answer Wanted Supplied JoinRequest JoinReply Request Progress Reply);
    items!(MessageKind: ALL from_wire);
}
fn pmig_wire_mm() {
    use pmig_wire::mm::{GuardRegion, Inherited, KEY_COUNT, LOCK_FUTURE, LOCK_ON_FAULT, LeftBehind, Memory, ProtectionKeys, SentAhead, Vma,
        setting as _, vma as _};
    fields!(GuardRegion: start end);
    fields!(Inherited: reserved);
    fields!(LeftBehind: reserved);
    fields!(Memory: start_code end_code start_data end_data start_brk brk start_stack arg_start arg_end env_start env_end vvar_start
        vdso_start vdso_end map_base lock_flags settings);
    fields!(ProtectionKeys: allocated execute_only);
    fields!(SentAhead: reserved);
    fields!(Vma: start end offset flags file page_shift protection_key reserved);
}
fn pmig_wire_mm_setting() {
    use pmig_wire::mm::setting::{ALL, BARRIER_GLOBAL, BARRIER_PRIVATE, BARRIER_RSEQ, BARRIER_SYNC_CORE, DENY_WRITE_EXECUTE,
        DENY_WRITE_EXECUTE_ALONE, HUGE_PAGES_IF_ADVISED, MERGE, NO_HUGE_PAGES};
}
fn pmig_wire_mm_vma() {
    use pmig_wire::mm::vma::{ACCOUNT, AIO, DEVICE, DONTDUMP, DONTFORK, DROPPABLE, EXEC, FILE, GROWSDOWN, HUGEPAGE, HUGETLB, LOCKED,
        LOCK_ON_FAULT, MAYBE_GUARD, MAY_WRITE, MERGEABLE, NOHUGEPAGE, NORESERVE, POLICY, PROTECTION_KEY, RANDOM, READ, RING, SEALED,
        SEQUENTIAL, SHADOW_STACK, SHARED, SHARED_ANONYMOUS, SPECIAL, SYNC, SYSV, UNKNOWN, USERFAULTFD, WIPEONFORK, WRITE};
}
fn pmig_wire_mount() {
    use pmig_wire::mount::{Mount, MountNode, MountSource, NODE_GONE, Space, SpacePath, property as _};
    fields!(Mount: source flags path);
    fields!(MountNode: mode uid gid path special mtime_seconds mtime_nanoseconds flags);
    variants!(MountSource: Host Bind Memory Proc Nothing Other Own Queues Sys Groups Terminals Processes Overlay);
    items!(MountSource: has_own_files from_wire);
    fields!(Space: mnt uts);
    fields!(SpacePath: file);
}
fn pmig_wire_mount_property() {
    use pmig_wire::mount::property::{ALL, FOLLOWS, NO_ACCESS_TIMES, NO_DEVICES, NO_DIRECTORY_TIMES, NO_EXECUTION, NO_LINKS, NO_SUID,
        READ_ONLY, RELATIVE_ACCESS_TIMES, SHARED};
}
fn pmig_wire_mqueue() {
    use pmig_wire::mqueue::{MAX_MQUEUE_BYTES, MQUEUE_TOO_LARGE, Mqueue, MqueueMessage, MqueueNotification, NotificationKind, PRIORITY_END};
    fields!(Mqueue: file flags most size uid gid payer reserved);
    fields!(MqueueMessage: file priority goes_on reserved);
    fields!(MqueueNotification: file pid kind signal value);
    variants!(NotificationKind: Signal Nothing Other);
    items!(NotificationKind: from_wire);
}
fn pmig_wire_namespace() {
    use pmig_wire::namespace::{Boot, DEVICE_BRIDGE, DEVICE_CLOSED, DEVICE_MACVLAN, DEVICE_TUN, DEVICE_UP, HostNames, IdRange, LOOPBACK_UP,
        NO_GROUPS, NamespaceKind, NetworkDevice, NetworkSetup, OwnNamespace, UserNamespace};
    fields!(Boot: number);
    fields!(HostNames: host);
    fields!(IdRange: inside outside count);
    variants!(NamespaceKind: Ipc Network Cgroup);
    items!(NamespaceKind: from_wire);
    fields!(NetworkDevice: index flags mtu queue name peer bridge address mode master);
    fields!(NetworkSetup: message preferred valid);
    fields!(OwnNamespace: kind flags);
    fields!(UserNamespace: donor flags users);
}
fn pmig_wire_netlink() {
    use pmig_wire::netlink::{Attribute, Command, EVENTS, FAMILY, Role, SessionState, VERSION};
    variants!(Attribute: Session Migration Role Pid Tid DeadlineMs Threads State Records Socket Ranges Pages ZeroPages Bytes Last StubStart
        StubEnd Kind Release ModuleVersion Abi Harvested Owned Pids Addresses Interface);
    items!(Attribute: MAX);
    variants!(Command: Hello Survey SessionNew SessionEnd Freeze Thaw Capture SendPages ReceivePages Restore Commit Kill Status Harvest
        Event Vessel Adopt Hold Socket Announce Share Watch Keep Kept);
    items!(Command: ALL from_wire);
    variants!(Role: Source Destination);
    items!(Role: from_wire);
    variants!(SessionState: Open Frozen Committed Ended Supplied);
    items!(SessionState: from_wire);
}
fn pmig_wire_netlink_socket() {
    use pmig_wire::netlink_socket::{FILTERS, GROUPS, LEVEL, MOVABLE, NETLINK, NetlinkSocket, UNREAD};
    fields!(NetlinkSocket: socket protocol flags kind port peer_port peer_groups);
}
fn pmig_wire_owner() {
    use pmig_wire::owner::{FileOwner, OWNER_SEVERAL, Owner};
    fields!(FileOwner: file flags owner number signal uid euid);
    variants!(Owner: Nobody Thread Process Group Outside);
    items!(Owner: from_wire);
}
fn pmig_wire_packet() {
    use pmig_wire::packet::{LEVEL, ODD, PACKET, PacketMembership, PacketSocket, SHARES};
    fields!(PacketMembership: socket kind count length address interface name);
    fields!(PacketSocket: socket flags kind protocol fanout interface name);
}
fn pmig_wire_pages() {
    use pmig_wire::pages::{CONTENT_MAGIC, ContentHeader, DIGEST, HOLE_MAGIC, MAX_PAGES, PACKED_MAGIC, PAGE_MAGIC, PageHeader, PageRange,
        PageRequest, REQUEST_MAGIC, URGENT_MAGIC};
    fields!(ContentHeader: magic file offset length);
    fields!(PageHeader: magic pages address);
    items!(PageHeader: new);
    fields!(PageRange: start end);
    fields!(PageRequest: magic pid start end);
}
fn pmig_wire_pidfd() {
    use pmig_wire::pidfd::{End, PIDFD_AUTOKILL, PIDFD_CORE_DUMP, PIDFD_THREAD, Pidfd, PidfdInode, Target};
    variants!(End: Code{0} Signal{0});
    fields!(Pidfd: file flags target number);
    items!(Pidfd: end);
    fields!(PidfdInode: fd tid inode);
    variants!(Target: Task Gone Outside);
    items!(Target: from_wire);
}
fn pmig_wire_policy() {
    use pmig_wire::policy::{BALANCING, FilePolicy, MAX_NODE_SET, MemoryPolicy, NO_NODE, PolicyMode, RELATIVE_NODES, STATIC_NODES};
    fields!(FilePolicy: file policy);
    fields!(MemoryPolicy: start end tid home_node mode flags reserved);
    variants!(PolicyMode: Preferred Bind Interleave Local PreferredMany WeightedInterleave);
    items!(PolicyMode: ALL from_wire);
}
fn pmig_wire_process() {
    use pmig_wire::process::{Clocks, GROUP_OUTSIDE, InnerNumber, InnerNumbers, LIMIT_COUNT, Limit, Limits, MAX_INNER_NUMBERS, Namespaces,
        Process, SESSION_OUTSIDE, Sharing, Zombie, facts as _, stop as _};
    fields!(Clocks: realtime monotonic boottime monotonic_offset boottime_offset);
    fields!(InnerNumber: namespace number);
    fields!(InnerNumbers: number);
    items!(InnerNumbers: list);
    fields!(Limit: current maximum);
    fields!(Limits: limits);
    fields!(Namespaces: mnt uts ipc net pid pid_for_children user cgroup time time_for_children last_pid);
    fields!(Process: pid host_pid parent_pid parent_tid group session threads facts executable working_directory root_directory exit_signal
        umask personality coredump_filter oom_score_adj stop dumpable subreaper outside chooses_timer_ids);
    fields!(Sharing: memory descriptors directories actions undo);
    fields!(Zombie: pid host_pid parent_pid parent_tid group session exit_signal status uid gid comm outside reserved);
}
fn pmig_wire_process_facts() {
    use pmig_wire::process::facts::{AIO, AMX, BREAKPOINT, CHILDREN, COMPAT, EXITING, FILES_SHARED, FS_SHARED, INIT, IO_CONTEXT_SHARED,
        IO_PORTS, IO_URING, KERNEL_THREAD, KEYRINGS, LSM_LABEL, MEMORY_SHARED, ODD_PARENT, PERF_EVENTS, POSIX_TIMER, SCHED_SPECIAL,
        SECCOMP_LISTENER, SEM_UNDO, SHADOW_STACK, SIGHAND_SHARED, TERMINAL, TRACED, TRACER, UNKNOWN_MAPPING, UNKNOWN_RESTART, UPROBES,
        USERFAULTFD, VFORK_CHILD, VFORK_PARENT};
}
fn pmig_wire_process_stop() {
    use pmig_wire::process::stop::{ALL, COMING, CONTINUED, SEEN, SIGNAL};
}
fn pmig_wire_record() {
    use pmig_wire::record::{DecodeError, FLAG_CRITICAL, Kind, MAX_PAYLOAD, Payload, Reader, Record, RecordHeader, Sink, write};
    variants!(DecodeError: Truncated TooLong UnknownKind{0} UnknownVersion{0 1} Reserved{0} Size{0} WrongKind{0});
    variants!(Kind: Process Limits Clocks Namespaces Sharing Zombie ProcessUsage Memory Vma Inherited GuardRegion ProtectionKeys
        MemoryPolicy File Descriptor PipeData Eventfd Signalfd Timerfd EpollEntry FileLock Thread Registers Restart Placement ThreadUsage
        Segment SyscallDispatch Credentials SeccompFilter Seccomp SignalAction PendingSignal IntervalTimer PosixTimer Contents FifoData
        TerminalFile Terminal TerminalData ControllingTerminal UnixSocket UnixMessage UnixPeer UnixFile LogSocket Pidfd EpollPolling Inotify
        InotifyWatch Fanotify FanotifyMark SharedMemory SemaphoreSet SemaphoreUndo MessageQueue QueuedMessage Mqueue MqueueMessage
        MqueueNotification FileOwner Trace Ring RingData Build Attribute Directory Blocks Remnant Access KernelFile HugeFile Apart Deadline
        RingSlot RingHandle Ended RingGroup RingPoller RingCredentials Label ThreadLabel FileLabel Profile AioContext AioEvents RingMemory
        FilePolicy IoContext Mount MountNode InetSocket TcpConnection TcpData SocketOption MovedAddress Datagram Group Service HostNames
        UserNamespace NetlinkSocket OwnNamespace NetworkDevice NetworkSetup Container ControlGroup BpfMap BpfData PidfdInode Boot
        Translation OwnGroup Space SpacePath SentAhead PacketSocket PacketMembership InnerNumbers Tun LeftBehind);
    items!(Kind: ALL from_wire);
    fn _payload<T: Payload>() { items!(T: KIND VERSION TAIL reserved_is_zero); }
    items!(Reader<'_>: new);
    fields!(Record<'_>: kind version payload bytes);
    let _ = Record::parse::<pmig_wire::file::Descriptor>;
    fields!(RecordHeader: kind version flags length);
    fn _sink<T: Sink>(_: T::Error) { items!(T: put); }
}
fn pmig_wire_ring() {
    use pmig_wire::ring::{GROUP_INCREMENTAL, GROUP_MAPPED, MAX_BUFFERS, MAX_ENTRIES, MAX_FILES, MAX_GROUP_ENTRIES, MAX_HANDLES,
        MAX_PROVIDED, PIECE, PROVIDED, REGION_BUFFERS, REGION_QUEUES, REGION_SUBMISSIONS, Ring, RingCredentials, RingData, RingGroup,
        RingHandle, RingMemory, RingPoller, RingSlot, SLOT_BUFFER, SLOT_FILE, SLOT_LONE_FILE, setup as _, state as _};
    fields!(Ring: file fd setup state sq_entries cq_entries sq_head cq_tail submitter payer memory files buffers choice_start choice_end
        eventfd workers operations registrations entry_flags clock tracking polling);
    fields!(RingCredentials: file fd number tid);
    fields!(RingData: file fd region group offset);
    fields!(RingGroup: file fd group flags entries head least reserved address);
    fields!(RingHandle: file tid index);
    fields!(RingMemory: file queues submissions);
    fields!(RingPoller: file thread idle cpu);
    fields!(RingSlot: file kind index target address length tag);
}
fn pmig_wire_ring_setup() {
    use pmig_wire::ring::setup::{ALL, COOP_TASKRUN, CQE32, CQE_MIXED, DEFER_TASKRUN, DISABLED, HYBRID_IOPOLL, IOPOLL, NO_MMAP, NO_SQARRAY,
        SINGLE_ISSUER, SQE128, SQE_MIXED, SQPOLL, SQ_REWIND, SUBMIT_ALL, TASKRUN_FLAG};
}
fn pmig_wire_ring_state() {
    use pmig_wire::ring::state::{ALL, BUSY, CHARGED, EVENTFD_ASYNC, FEW_OPERATIONS, FEW_REGISTRATIONS, PREFERS_POLLING, REGISTERED,
        SPECIAL};
}
fn pmig_wire_seccomp() {
    use pmig_wire::seccomp::{FILTER, Instruction, LOG, MAX_ALL_INSTRUCTIONS, MAX_FILTERS, MAX_INSTRUCTIONS, STRICT, Seccomp, SeccompFilter,
        WAIT_KILLABLE};
    fields!(Instruction: code jump_true jump_false k);
    fields!(Seccomp: tid mode filter reserved);
    fields!(SeccompFilter: id parent flags reserved);
}
fn pmig_wire_segment() {
    use pmig_wire::segment::{ABSENT, BITS_32, CODE, FLAGS, PAGES, READ_OR_EXECUTE, STACK, Segment, USEABLE};
    fields!(Segment: tid number base limit flags);
}
fn pmig_wire_service() {
    use pmig_wire::service::{PARTED, Service};
    fields!(Service: main flags);
}
fn pmig_wire_signal() {
    use pmig_wire::signal::{Action, Pending, SIGINFO_SIZE, SIGNAL_COUNT};
    fields!(Action: signal reserved handler flags restorer mask);
    fields!(Pending: tid reserved siginfo);
}
fn pmig_wire_sysv() {
    use pmig_wire::sysv::{FLAGS, Ipc, MAX_SEMAPHORES, MessageQueue, OUTSIDE, QueuedMessage, SEGMENT_DETACHED, SEGMENT_DOOMED,
        SEGMENT_LOCKED, Semaphore, SemaphoreSet, SemaphoreUndo, SharedMemory, TOO_LARGE, UNUSED};
    fields!(Ipc: id key mode uid gid creator_uid creator_gid flags changed);
    fields!(MessageQueue: ipc most sent received sender_pid receiver_pid);
    fields!(QueuedMessage: queue goes_on kind);
    fields!(Semaphore: value pid);
    fields!(SemaphoreSet: ipc operated);
    fields!(SemaphoreUndo: set tid);
    fields!(SharedMemory: ipc size attached detached creator_pid last_pid);
}
fn pmig_wire_terminal() {
    use pmig_wire::terminal::{ControllingTerminal, TERMINAL_MASTER, Terminal, TerminalData, TerminalFile, Waiting, pair as _};
    fields!(ControllingTerminal: pid pair);
    fields!(Terminal: pair index flags session foreground uid gid mode input output control local input_speed output_speed rows columns
        width height characters discipline);
    fields!(TerminalData: pair kind);
    fields!(TerminalFile: file pair flags);
    variants!(Waiting: Output Line End Rest Unseen);
    items!(Waiting: from_wire);
}
fn pmig_wire_terminal_pair() {
    use pmig_wire::terminal::pair::{ALL, CLOSED, DISCIPLINE, EXCLUSIVE, LOCKED, OUTSIDE, PACKET, PENDING, STOPPED};
}
fn pmig_wire_thread() {
    use pmig_wire::thread::{Apart, DEADLINE_OVERRUN, DEADLINE_RECLAIM, Deadline, Ended, IoContext, MAX_CPU_SET, NOTE_PRSTATUS, NOTE_XSTATE,
        NO_CPUID, NO_NEW_PRIVS, NO_TSC, PINNED, PROCESS_KEYRING, Placement, RESET_ON_FORK, RESTORE_MASK, Registers, Restart, RestartKind,
        SyscallDispatch, THREAD_KEYRING, Thread, speculation as _};
    fields!(Apart: tid descriptors directories working_directory root_directory umask undo memory);
    fields!(Deadline: tid flags runtime deadline period);
    fields!(Ended: tid status);
    fields!(IoContext: tid first);
    fields!(Placement: tid io_priority);
    fields!(Registers: tid note);
    fields!(Restart: tid kind selector argument expires address address2 bitset reserved);
    variants!(RestartKind: None Nanosleep Futex Poll CpuSleep);
    items!(RestartKind: ALL from_wire);
    fields!(SyscallDispatch: tid reserved start length selector);
    fields!(Thread: tid host_tid flags policy nice priority blocked saved_mask altstack_start altstack_size altstack_flags
        parent_death_signal robust_list clear_child_tid rseq_start rseq_length rseq_signature rseq_version rseq_cpu rseq_node
        rseq_concurrency timer_slack deadline comm);
}
fn pmig_wire_thread_speculation() {
    use pmig_wire::thread::speculation::{ALL, BRANCHES, BRANCHES_FOR_GOOD, CACHE, STORES, STORES_FOR_GOOD, STORES_UNTIL_EXEC};
}
fn pmig_wire_timer() {
    use pmig_wire::timer::{CPU_CLOCK_KIND, CPU_CLOCK_OF_THREAD, EXPIRED, ITIMER_PROF, ITIMER_REAL, ITIMER_VIRTUAL, IntervalTimer,
        PosixTimer, cpu_clock, cpu_clock_id, is_cpu_clock};
    fields!(IntervalTimer: which reserved expires interval);
    fields!(PosixTimer: id clock base notify signal tid value expires interval last_overrun clock_tid flags);
}
fn pmig_wire_trace() {
    use pmig_wire::trace::{AGAIN, FLAGS, LISTENS, OPTIONS, OPTION_SECCOMP, OPTION_SUSPEND_SECCOMP, OTHER_PRIVILEGES, SEIZED, SYSCALLS, Stop,
        TOLD, Trace};
    variants!(Stop: Running Entry Exit Signal Other Trap Seccomp);
    items!(Stop: from_wire);
    fields!(Trace: tid tracer options flags stop reserved siginfo);
}
fn pmig_wire_tun() {
    use pmig_wire::tun::{TUN_EVERYWHERE, TUN_INSIDE, TUN_ODD, TUN_STAYS, Tun};
    fields!(Tun: file flags mode buffer);
}
fn pmig_wire_unix() {
    use pmig_wire::unix::{DATAGRAM, MAX_NAME, MAX_PATH, MAX_RIGHTS, PACKETS, PATH_GONE, STREAM, UnixFile, UnixMessage, UnixPeer, UnixSocket,
        message as _, property as _};
    fields!(UnixFile: file flags mode uid gid reserved);
    fields!(UnixMessage: file sender flags rights pid uid gid reserved);
    fields!(UnixPeer: fd other pid uid gid tid);
    fields!(UnixSocket: file peer kind flags shutdown backlog error send_buffer receive_buffer low_water peek_offset peer_pid peer_uid
        peer_gid send_timeout receive_timeout);
}
fn pmig_wire_unix_message() {
    use pmig_wire::unix::message::{ALL, CONTINUES, CREDENTIALS, SENDER_OUTSIDE};
}
fn pmig_wire_unix_property() {
    use pmig_wire::unix::property::{ALL, FINE_TIME_STAMPS, LISTENING, ODD_PATH, OWN_NAME, PASS_CREDENTIALS, PASS_PIDFD, PASS_RIGHTS,
        PASS_SECURITY, PATH, PEER_CLOSED, PEER_CREDENTIALS, PEER_OUTSIDE, PEER_PENDING, PENDING, SPECIAL, TIME_STAMPS, URGENT};
}
fn pmig_wire_usage() {
    use pmig_wire::usage::{Io, ProcessUsage, ThreadUsage, Told, Usage};
    fields!(Io: read written read_calls write_calls storage_read storage_written cancelled);
    fields!(ProcessUsage: ended children told io peak_before peak_of_children peak_resident peak_mapped);
    fields!(ThreadUsage: tid reserved start start_boottime usage told io runs run_delay);
    fields!(Told: user_time system_time);
    fields!(Usage: user_time system_time guest_time run_time voluntary_switches involuntary_switches minor_faults major_faults blocks_in
        blocks_out);
}
fn pmig_core() {
    use pmig_core::{admission as _, aio as _, commit as _, feature as _, has_capability, inet as _, obstacle as _, phase as _, ring as _,
        seccomp as _, segment as _, session as _, trace as _, validate as _, vma as _, xstate as _};
}
fn pmig_core_admission() {
    use pmig_core::admission::{ALWAYS, Context, FACTS, KNOWN_FILE_FLAGS, MAPPING_FLAGS, MEMFD, MOVABLE_MAPPING_FLAGS, file, file_kind,
        kernel_file, mapping, namespaces, pidfd, process, records, restart, thread};
    fields!(Context<'_>: members is_frozen host pids_move own_pid);
}
fn pmig_core_aio() {
    use pmig_core::aio::{context, events, has_room, places, waiting, wanted};
}
fn pmig_core_commit() {
    use pmig_core::commit::{Answer, Deed, State, Vessel, destination_answers, hears, recovers, recovers_note, source_answers};
    variants!(Answer: Committed Aborted Running Supplied NeverRan Undecided Unknown);
    variants!(Deed: LetGo TakeBack Supply Run GiveUp Ask);
    variants!(State: Committed Aborted Done Ready Running Released);
    variants!(Vessel: Waits Supplied Settled);
}
fn pmig_core_feature() {
    use pmig_core::feature::{Coverage, FEATURES, Feature, find};
    variants!(Coverage: Moved Part Refused Noted);
    items!(Coverage: name);
    fields!(Feature: id name coverage);
}
fn pmig_core_inet() {
    use pmig_core::inet::{connection, datagram, has_peer_ended, is_ending, received, sent};
}
fn pmig_core_obstacle() {
    use pmig_core::obstacle::{Message, Object, Obstacle, Severity, Side, all, destination as _, find, selection as _, source as _};
    variants!(Object: Process Thread{tid} Descriptor{fd file} File{file} Mapping{start end} Ipc{what id} Bit{bit} Host);
    fields!(Obstacle: code severity side template hint feature);
    items!(Obstacle: refuses message);
    variants!(Severity: Note Refusal);
    items!(Severity: name);
    variants!(Side: Source Destination Both);
    items!(Side: name);
}
fn pmig_core_obstacle_destination() {
    use pmig_core::obstacle::destination::{ABI_VERSION, ADDRESS_HOMELESS, ADDRESS_OF_AGENTS, ADDRESS_TAKEN, AGENT_CONFINED, AIO_CPUS,
        AIO_LIMIT, APPARMOR_DIFFERS, APPARMOR_MISSING, APPARMOR_MODE, ATTRIBUTE_UNSUPPORTED, BPF_CPUS, BRIDGE_MISSING, BUILD_DIFFERS,
        CAPABILITY_MISSING, CLOCK_SKEW, CONTAINER_NETWORK, CONTAINER_TAKEN, CONTAINER_TOOL, CPU_FEATURES, CPU_FEWER, CPU_MISSING, CPU_OLDER,
        CPU_SETTINGS, CPU_STATE, CPU_VENDOR, DEADLINE_TIME, DESCRIPTOR_LIMIT, DIRECTORY_MADE, DIRECTORY_MISSING, FIFO_BUSY, FILE_BUSY,
        FILE_COPIED, FILE_DIFFERS, FILE_KIND_DIFFERS, FILE_MISSING, FILE_NEWER, FILE_PERMISSION, FILE_REMOVED, FILE_REPLACED,
        HARVEST_MISSING, HUGEPAGES_MISSING, IMAGE_MISSING, INODE_CHANGES, INTERFACE_MISSING, IO_URING_DISABLED, KERNEL_BUILD,
        KERNEL_RELEASE, LOG_MISSING, LOW_ADDRESS, MAPPING_LIMIT, MODULE_VERSION, MOUNT_MISSING, MQUEUE_TAKEN, NOTED_BY_PEER,
        NOT_ENOUGH_DISK, NOT_ENOUGH_MEMORY, NUMA_NODE_MISSING, OVER_LIMIT, PAGE_SIZE, PID_LIMIT, PID_TAKEN, PING_FORBIDDEN, PORT_TAKEN,
        REFUSED_BY_PEER, SERVICE_MISSING, SYSCALL_DISPATCH, SYSV_LIMIT, SYSV_TAKEN, TABLE, TASK_LIMIT, TERMINAL_TAKEN,
        TIME_NAMESPACE_UNAVAILABLE, TRACE_FORBIDDEN, TUN_TAKEN, UNIX_NAME_TAKEN, UNIX_PATH_BUSY, USER_LIMITS, USER_MISSING, USER_PLACE,
        USER_RIGHTS, VDSO};
}
fn pmig_core_obstacle_selection() {
    use pmig_core::obstacle::selection::{EXITING, INIT, IN_SESSION, KERNEL_THREAD, NOT_A_PROCESS, NOT_OWN, NO_SUCH_PROCESS, PMIG_ITSELF,
        SAME_HOST, TABLE};
}
fn pmig_core_obstacle_source() {
    use pmig_core::obstacle::source::{ADDRESS_CHANGES, ADDRESS_MOVES, ADDRESS_STAYS, AIO, AIO_BUSY, AMX, ATTRIBUTE_TOO_LONG, BLOCK_DEVICE,
        BPF, BPF_LARGE, BPF_OUTSIDE, BREAKPOINT, CGROUP_CHANGES, CGROUP_KIND, CGROUP_MOVES, CGROUP_NAMESPACE, CHAR_DEVICE, CHILDREN,
        CHILD_NAMESPACE, COMPAT, CONNECTION_OUTSIDE, CONNECTION_ROUTED, CONTAINER_KIND, CONTAINER_MOVES, DESCRIPTION_PARTED,
        DESCRIPTION_SHARED, DEVICE_FILTER, DEVICE_MEMORY, DIRECTORY_NOTIFY, EPOLL_TARGET, EVENTS_SHARED, FANOTIFY, FIFO_OUTSIDE,
        FILES_SHARED, FILE_LOCK, FILE_LOCK_LEAVES, FILE_OWNER, FS_SHARED, GROUP_CHANGES, HUGETLB, INOTIFY, INOTIFY_LEAVES, INOTIFY_WAITING,
        IO_CONTEXT_SHARED, IO_PORTS, IO_URING, IO_URING_BUSY, IO_URING_FILE, IO_URING_REGISTERED, IO_URING_SHARED, IPC_NAMESPACE,
        KERNEL_FILE, KERNEL_FILE_HALF, KERNEL_FILE_OUTSIDE, KERNEL_FILE_PRIVILEGES, KEYRINGS, LOG_CHANGES, LSM_LABEL, MAPPING_SHADOW_STACK,
        MAPPING_SHARED, MAPPING_SYNC, MAPPING_SYSV, MAPPING_USERFAULTFD, MEMFD, MEMFD_SHARED, MEMORY_SHARED, MOUNT_KIND, MOUNT_NAMESPACE,
        MQUEUE_LARGE, MQUEUE_NOTIFY, MQUEUE_OUTSIDE, NETLINK_LEAVES, NETLINK_UNREAD, NETWORK_NAMESPACE, NO_CAPTURE, NO_PATH, ODD_PARENT,
        OTHER_FILE, OVERLAY_MOVES, PACKET_KIND, PACKET_LEAVES, PARENT_CHANGES, PERF_EVENTS, PERF_EVENT_FILE, PIDFD, PIDFD_CORE, PIDFD_KILLS,
        PID_NAMESPACE, PIPE_OUTSIDE, POSIX_TIMER, SCHED_SPECIAL, SECCOMP_LISTENER, SEM_UNDO, SERVICE_MOVES, SERVICE_PARTED, SESSION_CHANGES,
        SESSION_KEYRING, SHADOW_STACK, SIGHAND_SHARED, SOCKET, SOCKET_BEGINS, SOCKET_SHARED, SOCKET_STATE, SYSV_DETACHED, SYSV_LARGE,
        SYSV_OUTSIDE, SYSV_UNUSED, TABLE, TERMINAL, TERMINAL_DISCIPLINE, TERMINAL_FILE, TERMINAL_FOREGROUND, TERMINAL_OUTSIDE,
        TERMINAL_PENDING, TERMINAL_SESSION, TERMINAL_STOPPED, TIME_NAMESPACE, TRACED, TRACER, TRACE_PRIVILEGES, TRACE_STOP, TUN_DEVICE,
        TUN_LEAVES, TUN_ROUTE, UNIX_IN_FLIGHT, UNIX_MAKER_GONE, UNIX_PATH, UNIX_PEER_OUTSIDE, UNIX_PENDING, UNIX_SENDER, UNIX_STATE,
        UNKNOWN_FACT, UNKNOWN_FILE_FLAG, UNKNOWN_FILE_KIND, UNKNOWN_MAPPING, UNKNOWN_MAPPING_FLAG, UNKNOWN_RECORD, UNKNOWN_RESTART,
        UNLINKED, UNLINKED_SHARED, UPROBES, USERFAULTFD, USERFAULTFD_FILE, USER_NAMESPACE, UTS_NAMESPACE, VDSO_APART, VFORK_CHILD,
        VFORK_PARENT};
}
fn pmig_core_phase() {
    use pmig_core::phase::{Edge, Fault, FaultAction, ParseFaultError, Phase, Undo, role_name};
    variants!(Edge: Begin End);
    fields!(Fault: role phase edge action);
    variants!(FaultAction: Error Kill Disconnect Delay{0});
    variants!(ParseFaultError: Parts Side Phase Edge Action);
    variants!(Phase: Negotiate Admit Prepare Precopy Freeze Capture Transfer Rebuild Commit Thaw Postcopy Release);
    items!(Phase: ALL name from_name next is_before_commit is_downtime undo);
    variants!(Undo: Nothing KillVessels Thaw Discard AskPeer);
    items!(Undo: name);
}
fn pmig_core_ring() {
    use pmig_core::ring::{OFFSETS, SETUP, credentials, data, group, group_at, group_size, handle, ring, size, slot};
}
fn pmig_core_seccomp() {
    use pmig_core::seccomp::{ALLOW, COMPAT, NATIVE, Totals, always_allows, filter, thread, translate};
    fields!(Totals: filters instructions);
}
fn pmig_core_segment() {
    use pmig_core::segment::{COMMON, FIRST_OWN, OWN, check, descriptor, read};
}
fn pmig_core_session() {
    use pmig_core::session::{Action, Event, Refused, Session};
    variants!(Action: Nothing Park Release Kill Disown Own);
    variants!(Event: Freeze Thaw Supply Commit OwnerGone Kill Adopt End);
    items!(Event: ALL);
    variants!(Refused: NotFrozen NotCommitted Committed Owned Ended Supplied);
    items!(Refused: message);
    fields!(Session: role state owned);
    items!(Session: new on);
}
fn pmig_core_trace() {
    use pmig_core::trace::{check, obstacles};
}
fn pmig_core_validate() {
    use pmig_core::validate::{LONGEST_TIME, PID_MAX_LIMIT, PRSTATUS_SIZE, RSEQ_MINIMUM, Reason, SCHED_DEADLINE, SIGKILL, SIGSTOP, Span,
        TASK_SIZE, XSTATE_MINIMUM, cpu_interval_timer, cpu_timer, deadline, dispatch, dumpable, end_status, ended, ipc, job_stop, map_base,
        page_header, page_range, pending, policy_is_known, process_usage, registers, restart, stub, thread, thread_usage, tid, unix_peer};
    variants!(Reason: UnknownThread Tid Flags Address Alignment Range Stub Scheduling Mask AlternateStack Rseq Name Signal Registers
        Segments Segment RestartKind RestartArguments Usage CpuTimer SystemV PageHeader Status Dumpable Stop Filter Label Trace Ring
        Connection Datagram Aio);
    items!(Reason: message);
    fields!(Span: start end);
    items!(Span: pages touches);
}
fn pmig_core_vma() {
    use pmig_core::vma::{MAP_ANONYMOUS, MAP_DROPPABLE, MAP_FIXED, MAP_FIXED_NOREPLACE, MAP_GROWSDOWN, MAP_HUGETLB, MAP_HUGE_SHIFT,
        MAP_NORESERVE, MAP_PRIVATE, MAP_SHARED, Mapping, PROT_EXEC, PROT_READ, PROT_WRITE, Unmappable, advice, from_mmap, to_mmap};
    fields!(Mapping: prot flags);
    variants!(Unmappable: Special Contradiction NotMovable{0});
}
fn pmig_core_xstate() {
    use pmig_core::xstate::{Layout, pack, unpack};
}
fn pmig_ctl() {
    use pmig_ctl::{agent as _, capture as _, cli as _, cmd as _, config as _, drain as _, history as _, host as _, image as _, journal as _,
        kernel as _, procfs as _, proto as _, restore as _, strategy as _, supply as _, sys as _, transport as _, trust as _};
}
fn pmig_ctl_agent() {
    use pmig_ctl::agent::{Agent, Allowance, Cancel, CancelGuard, Captured, Client, Destination, Faults, HarvestError, HostMachine,
        Inspection, LocalSocket, Machine, Observer, Options, Parked, Rounds, Source, Supply, Survey, WAIT_VERB, ask_to_join, fake as _,
        inspect, status_of, tell};
    items!(Agent: new recover serve serve_requests migrate cancel status resolve stop end crash);
    items!(Cancel: new attempt trip check seal guard);
    fields!(Captured: records memory_bytes later_bytes);
    items!(Client: connect status resolve cancel events relay);
    let _ = |x| Client::migrate(x, any(), |_| ());
    fn _destination<T: Destination>() { items!(T: pid notes build wanted receive_copies has_room use_shelf use_streams receive_ahead
        expect_lack is_supplied connect receive_pages finish commit); }
    items!(Faults: new with_kill);
    variants!(HarvestError: Kernel{0} Process{0} Random{0});
    items!(HostMachine: new with_memories with_state learn);
    let _ = |x| HostMachine::discard_orphans(x, |_| true);
    fields!(Inspection: agent facts obstacles);
    items!(LocalSocket: listen);
    fn _machine<T: Machine>() { items!(T: facts compare fit survey admit receive source destination sessions adopt resume); }
    fields!(Options: max_migrations max_connections link freeze_deadline step_limit doubt_first_delay doubt_last_delay doubt_wait history
        config cordon);
    fn _parked<T: Parked>() { items!(T: pid thaw kill supply memory); }
    fields!(Rounds<'_>: connection begun cancel deadline slows_down);
    fn _source<T: Source>() { items!(T: container send_copies use_streams send_ahead use_shelf forget_ahead freeze capture memory thaw want
        send_pages commit abort); }
    fn _supply<T: Supply>() { items!(T: connect wait missing); }
    fields!(Survey: pid records obstacles memory_bytes copies is_odd user);
}
fn pmig_ctl_agent_fake() {
    use pmig_ctl::agent::fake::{FakeMachine};
    items!(FakeMachine: new die add_obstacle fail_once refuse_frozen refuse_built);
}
fn pmig_ctl_capture() {
    use pmig_ctl::capture::{CaptureError, Content, Delta, Deltas, Leftovers, Watched, contents, describe, describe_mounts,
        has_movable_numbers, has_unnoticed_writes, leave_behind, leave_out, moving, network, ordinary_bytes, pipe_contents,
        refuse_common_mounts, resident_bytes, scan_pages, scan_tree, send_end, settle_files, stranded, watchable_pages};
    variants!(CaptureError: Io{what source} Lost{0});
    items!(Content: memory size send);
    items!(Delta: send);
    items!(Deltas: send_first rest);
    items!(Leftovers: of found remove);
    fields!(Watched: pid);
    items!(Watched: new advance unwritten forget finish);
}
fn pmig_ctl_cli() {
    use pmig_ctl::cli::{AgentArgs, Cli, Command, CompletionsArgs, DEFAULT_PORT, DEFAULT_SOCKET, DEFAULT_STATE_DIR, DecisionArgs, DoctorArgs,
        Document, DrainArgs, ExitStatus, ExplainArgs, GlobalArgs, HistoryArgs, MigrateArgs, Progress, ResolveArgs, SCHEMA, TrustCommand,
        WaitCall, parse_duration, print_failure, print_json};
    fields!(AgentArgs: insecure listen state_dir max_migrations peer_timeout keep_memory fault);
    fields!(Cli: global command);
    items!(Cli: checked);
    variants!(Command: Migrate{0} Agent{0} Explain{0} Status Top Events Nodes{hosts} Cancel{migration} History{0} Resolve{0} Doctor{0}
        Drain{0} Undrain Trust{0} Completions{0} Man Relay WaitInCall{call} ContainerRuntime{runtime socket words});
    fields!(CompletionsArgs: shell);
    fields!(DecisionArgs: run_here kill_here);
    fields!(DoctorArgs: peer to_port);
    fields!(Document<'_, ()>: schema command result);
    fields!(DrainArgs: node here to to_port dry_run user pid cgroup service except except_user system timeout);
    variants!(ExitStatus: Success Failure Usage NoSuchProcess NotMovable Protected Unreachable Protocol Module Permission StillHere InDoubt
        Stayed NoAgent);
    items!(ExitStatus: ALL number description);
    fields!(ExplainArgs: target to copy_files addresses to_port);
    fields!(GlobalArgs: json verbose socket trust_dir config);
    fields!(HistoryArgs: metrics state_dir);
    fields!(MigrateArgs: target host to_port dry_run copy_files addresses strategy store streams max_downtime timeout);
    items!(Progress: new phase bytes show finish);
    fields!(ResolveArgs: migration decision);
    variants!(TrustCommand: Init{name valid} Invite{valid} Join{host invitation name port} Renew{host port} Revoke{name tell port} List);
    variants!(WaitCall: Pause Nanosleep Futex Poll CpuSleep);
}
fn pmig_ctl_cmd() {
    use pmig_ctl::cmd::{Context, main};
    fields!(Context: json socket trust_dir config);
}
fn pmig_ctl_config() {
    use pmig_ctl::config::{Config, ConfigFile, DEFAULT_PATH, PeerPolicy};
    fields!(Config: nodes);
    items!(Config: addresses lets peer);
    items!(ConfigFile: new read);
    fields!(PeerPolicy: users max_memory max_processes max_threads max_at_once max_per_minute);
}
fn pmig_ctl_drain() {
    use pmig_ctl::drain::{Choice, Cordon, Criteria, Drain, DrainReport, Host, Item, LeftAlone, Outcome, is_system_daemon, select};
    variants!(Choice: Selected{0} Impossible{0 1} Left{0 1});
    items!(Cordon: of is_set ensure_lifted set lift);
    fields!(Criteria: users pids cgroups services system excepted);
    items!(Criteria: is_whole_host);
    items!(Drain: plan report ask run);
    fields!(DrainReport: destinations dry_run processes);
    items!(DrainReport: moved stayed left_alone exit_status);
    fn _host<T: Host>() { items!(T: explain migrate pause); }
    fields!(Item: pid uid name command resident_bytes processes destination estimate_us outcome obstacles);
    variants!(LeftAlone: Protected{0} SystemDaemon OwnSession Excepted);
    variants!(Outcome: WouldMove Moved{destination_pid downtime_us} Refused Failed{failure} Gone NotTried LeftAlone{reason});
    items!(Outcome: stayed);
}
fn pmig_ctl_history() {
    use pmig_ctl::history::{History, Past, metrics};
    items!(History: new add rate read);
    fields!(Past: time migration pid peer arrived failure downtime_us total_us bytes);
    items!(Past: now of);
}
fn pmig_ctl_host() {
    use pmig_ctl::host::{CpuFacts, Found, Guest, HostClocks, HostError, HostFacts, HostLimits, HostNamespaces, addresses as _, admission as
        _, compare, cpu_use as _, devices as _, doctor as _, elf as _, filters as _, limits as _, mountinfo as _, overlay as _, packets as
        _, podman as _, process as _, service as _, setup as _, translation as _, tree as _, user as _, vdso as _, view as _};
    fields!(CpuFacts: vendor model features xcr0 xstate_size offsets);
    items!(CpuFacts: read);
    fields!(Found: obstacle object message);
    items!(Found: process refuses report);
    let _ = |x| Found::new(x, 0);
    items!(Guest: new judge confine);
    fields!(HostClocks: realtime monotonic boottime);
    items!(HostClocks: now);
    variants!(HostError: Read{path source} Format{path what} Encoding{0} Call{call source});
    fields!(HostFacts: hostname release build_id vdso vdso_code page_size abi module_version module_release harvested cpu boot_id clocks
        namespaces limits);
    items!(HostFacts: collect lasting to_bytes from_bytes);
    fields!(HostLimits: mmap_min_addr time_namespaces);
    items!(HostLimits: read);
    fields!(HostNamespaces: mnt uts ipc net pid user cgroup time);
    items!(HostNamespaces: own);
}
fn pmig_ctl_host_addresses() {
    use pmig_ctl::host::addresses::{InterfaceAddress, add, all, interface_for, interface_name, interface_named, remove};
    fields!(InterfaceAddress: address prefix interface is_secondary);
}
fn pmig_ctl_host_admission() {
    use pmig_ctl::host::admission::{Members, notes, of_records};
    fields!(Members: host_pids);
    items!(Members: of name);
}
fn pmig_ctl_host_cpu_use() {
    use pmig_ctl::host::cpu_use::{check};
}
fn pmig_ctl_host_devices() {
    use pmig_ctl::host::devices::{Device, Looks, adjust, all, bridge, describe, end, index_of, make, make_bridge, make_dummy, make_tun,
        plug, remove, remove_number, start, start_loopback, switch_over};
    fields!(Device: name);
    items!(Device: is_loopback is_loopback_up as_own looks);
}
fn pmig_ctl_host_doctor() {
    use pmig_ctl::host::doctor::{Check, CheckStatus, Places, check_host, check_peer, unreachable_peer};
    fields!(Check: name status detail hint);
    variants!(CheckStatus: Ok Warn Fail);
    fields!(Places<'_>: socket state_directory trust_directory);
}
fn pmig_ctl_host_elf() {
    use pmig_ctl::host::elf::{Identity, identity, identity_of};
    fields!(Identity: id segments);
}
fn pmig_ctl_host_filters() {
    use pmig_ctl::host::filters::{Filters, all, make, owners};
    fields!(Filters: images others);
}
fn pmig_ctl_host_limits() {
    use pmig_ctl::host::limits::{HostLimits, check};
}
fn pmig_ctl_host_mountinfo() {
    use pmig_ctl::host::mountinfo::{MountInfo, of};
    fields!(MountInfo: id parent device root point options is_shared follows kind file_system_options);
}
fn pmig_ctl_host_overlay() {
    use pmig_ctl::host::overlay::{Layers, make};
    fields!(Layers: lower upper);
    items!(Layers: at of);
}
fn pmig_ctl_host_packets() {
    use pmig_ctl::host::packets::{Membership, PacketFacts, all};
    fields!(Membership: interface count kind length address);
    fields!(PacketFacts: has_ring group memberships);
}
fn pmig_ctl_host_podman() {
    use pmig_ctl::host::podman::{Container, Kit, RUNTIME_VERB, abandon, adopt, check_health, container, export, first_process, hold, lacks,
        let_go, ports_of_others, remove, set_restart, watches};
    fields!(Container: image monitor volumes);
    items!(Kit: new socket log archive podman);
}
fn pmig_ctl_host_process() {
    use pmig_ctl::host::process::{CGROUPS, Own, ProcessFacts, cgroup_of, directory_of_group, is_pmig, own_pid_of};
    fields!(Own: line executable session);
    items!(Own: read);
    fields!(ProcessFacts: pid thread_group parent session uid state threads kernel_thread comm command executable cgroup resident
        namespace_pids);
    items!(ProcessFacts: read all is_keeper protected);
}
fn pmig_ctl_host_service() {
    use pmig_ctl::host::service::{Departure, Properties, Service, Settings, among, is_managed, left, main_process, notify, properties, stay,
        tool, watch};
    items!(Departure: begin release);
    fields!(Service: name main is_parted);
    items!(Settings: of all set forget);
}
fn pmig_ctl_host_setup() {
    use pmig_ctl::host::setup::{Setup, all, complete, give, leads_everywhere, of_device, of_tuns};
    fields!(Setup: images);
    items!(Setup: is_like);
}
fn pmig_ctl_host_translation() {
    use pmig_ctl::host::translation::{Translation, opposite, plain};
    fields!(Translation: own peer outside begun_inside);
    items!(Translation: of make forget);
}
fn pmig_ctl_host_tree() {
    use pmig_ctl::host::tree::{below, first_alive, is_below, is_ending, last_born, parent, roots, settled, start_time};
}
fn pmig_ctl_host_user() {
    use pmig_ctl::host::user::{User, tree_of};
    fields!(User: name uid groups);
    items!(User: with_uid named has judge);
    let _ = |x| User::act(x, || Ok(()));
}
fn pmig_ctl_host_vdso() {
    use pmig_ctl::host::vdso::{apart};
}
fn pmig_ctl_host_view() {
    use pmig_ctl::host::view::{Namespace, View, ViewGuard, aside, file, is_apart, is_covered, on_host, outside, own_time, within};
    items!(View: of to_write enter);
    let _ = |x: Option<(&std::fs::File, &[std::ffi::CString])>| View::new(x, any());
}
fn pmig_ctl_image() {
    use pmig_ctl::image::{ADDRESS_END, AioImage, ApartThread, BOOT, BpfImage, CONTROLLERS, ContainerImage, Directories, FILTERS, FifoBytes,
        FileAttribute, FileBuild, Filter, GroupImage, GroupPlace, Holder, HugeImage, IPC_SETTINGS, Image, ImageError, InetEnd, Labels,
        Lifetime, MADE, MAX_EPOLL_ENTRIES, MAX_FILES, MAX_GUARDS, MAX_LOCKS, MAX_PENDING, MAX_PIPE_BYTES, MAX_PROCESSES, MAX_RANGES,
        MAX_SEGMENTS, MAX_TERMINALS, MAX_TERMINAL_BYTES, MAX_THREADS, MAX_TIMERS, MAX_VMAS, MAX_WATCHES, Mark, MountPoint, NETWORK_SETTINGS,
        NamesImage, NamespaceImage, NetlinkEnd, Node, NodePolicy, Offer, OpenFile, OptionValue, PacketEnd, PipeBytes, PosixMessage,
        PosixQueue, ProfileImage, RangePolicy, RegisterSet, Remnant, RingImage, SETUP, Semaphores, ServiceImage, SetupImage, SpaceImage,
        Sysv, SysvMessage, Table, TerminalBytes, ThreadCredentials, ThreadImage, ThreadPlacement, Tree, TunImage, Undo, UnixEnd,
        UnixWaiting, UsersImage, Uses, Watch, Way, blocks as _, device_name, device_settings, exchanges, in_common, inet as _, is_attached,
        is_below, is_harmless, is_of_root, is_setting, is_whiteout, space_numbers};
    fields!(AioImage: context events);
    fields!(ApartThread: apart descriptors locks);
    items!(ApartThread: has_own_directories has_own_descriptors);
    fields!(BpfImage: map elements);
    fields!(ContainerImage: id image name odd restart volumes ports outputs changes);
    fields!(Directories: tid host_tid working root umask);
    fields!(FifoBytes: file bytes);
    fields!(FileAttribute: file name value);
    fields!(FileBuild: build id);
    fields!(Filter: filter program);
    fields!(GroupImage: path processes owner is_whole is_odd settings);
    fields!(GroupPlace: path is_scope);
    items!(GroupPlace: of);
    fields!(Holder<'_>: place tid host_tid descriptor);
    items!(Holder<'_>: fd name);
    fields!(HugeImage: file ranges);
    items!(HugeImage: id page_size);
    fields!(Image: process sharing limits clocks namespaces memory auxv vmas guards keys policies inherited sent_ahead left_behind aio
        segments descriptors locks apart threads filters actions pending interval_timers posix_timers usage);
    items!(Image: undoes_with_process directories descriptor tables file_user empty pid host_pid first_alive host_tid has_fact is_alive
        credentials_of policy mapping_at range movable_bytes);
    variants!(ImageError: Decode{0} Unconsumed{0} Missing{0} Duplicate{0 1} TooMany{0} Unresolved{kind object target reference} Invalid{kind
        object reason});
    fields!(InetEnd: socket connection received sent groups datagrams options translation);
    items!(InetEnd: new id kind protocol is_closed is_listening own peer outside state_records has_peer can_change_address has);
    fields!(Labels: names files profiles);
    fields!(Lifetime: preferred valid);
    items!(Lifetime: EVER);
    fields!(Mark: mark path);
    fields!(MountPoint: source flags path from);
    items!(MountPoint: host_paths shown_init);
    fields!(NamesImage: host domain);
    fields!(NamespaceImage: flags settings devices setup);
    items!(NamespaceImage: plugged is_like filters without_filters);
    fields!(NetlinkEnd: socket options);
    items!(NetlinkEnd: id groups);
    fields!(Node: node path target);
    fields!(NodePolicy: policy nodes);
    fields!(Offer<'_>: first group contents);
    fields!(OpenFile: file path);
    items!(OpenFile: queue_name is_segment segment_id segment_key kind id has is_writable is_memory_file is_deleted can_be_offered is_made
        object display);
    fields!(OptionValue: level name value);
    items!(OptionValue: is);
    fields!(PacketEnd: socket options memberships);
    items!(PacketEnd: id);
    fields!(PipeBytes: inode bytes);
    fields!(PosixMessage: priority bytes);
    fields!(PosixQueue: queue messages notification);
    items!(PosixQueue: id);
    fields!(ProfileImage: profile name);
    fields!(RangePolicy: file own);
    fields!(RegisterSet: registers bytes);
    fields!(Remnant: path inode size mtime);
    fields!(RingImage: ring slots groups poller memory credentials data);
    items!(RingImage: id targets);
    fields!(Semaphores: set all);
    fields!(ServiceImage: name main is_parted);
    fields!(SetupImage: message content lifetime);
    fields!(SpaceImage: numbers mounts nodes host_names paths);
    items!(SpaceImage: new as_tree);
    fields!(Sysv: segments sets undos queues messages);
    fields!(SysvMessage: queue kind bytes);
    fields!(Table<'_>: tid host_tid descriptors locks);
    fields!(TerminalBytes: data bytes);
    fields!(ThreadCredentials: credentials groups);
    fields!(ThreadImage: thread registers restart credentials placement deadline dispatch seccomp label usage trace ended);
    items!(ThreadImage: tid);
    fields!(ThreadPlacement: placement cpus);
    fields!(Tree: processes zombies inner_numbers files pipe_data contents builds access attributes ways remnants fifo_data eventfds
        signalfds timerfds pidfds kernel_files owners epoll_polling inotifies watches fanotifies marks epoll_entries terminals
        terminal_files terminal_data controlling_terminals unix_sockets unix_messages logs inet_sockets netlink_sockets packet_sockets tuns
        addresses huge_files file_policies rings ring_handles ring_strangers io_contexts sysv mqueues bpf_maps mounts nodes spaces
        host_names boot ipc_namespace cgroup_namespace network user_namespace services container groups group_place labels guest);
    items!(Tree: files_of_map build access attributes_of offered host_addresses has_other_root is_private is_layered has_node files_of_queue
        descriptor_of_queue inner_numbers number_for init_of inits is_init service space_of path_for supplied segment_of from_records
        to_records require_complete first pid place_of place_of_thread memory_of descriptors_of file file_mut contents huge_file
        page_size_of made eventfd signalfd fanotify timerfd slaves_of master_of terminal_of_session unix_socket inet_socket netlink_socket
        packet_socket knows_socket pidfd kernel_file owner uses thread_count numbers brings_device);
    let _ = |x| Tree::shares(x, |_| None);
    let _ = |x| Tree::restore_records(x, 0, any(), |_| None, |_| any(), any());
    fields!(TunImage: tun device settings setup);
    items!(TunImage: has id);
    fields!(Undo: undo adjustments);
    fields!(UnixEnd: socket name file);
    items!(UnixEnd: id peer is_gone has);
    fields!(UnixWaiting: message rights bytes);
    fields!(UsersImage: users groups no_groups);
    items!(Uses<'_>: descriptors vmas is_mapped_for_writing any);
    fields!(Watch: watch path);
    fields!(Way: directory path);
}
fn pmig_ctl_image_blocks() {
    use pmig_ctl::image::blocks::{Digests, Want, digest, digests, numbers, parts, read, span};
    fields!(Want: file has_first_copy blocks);
    items!(Want: to_records from_records);
}
fn pmig_ctl_image_inet() {
    use pmig_ctl::image::inet::{InetEnd, address_of, mapped, to_wire};
}
fn pmig_ctl_journal() {
    use pmig_ctl::journal::{Entry, FILE_NAME, Journal, JournalError, State};
    fields!(Entry: role state pid peer peer_journal);
    items!(Journal: open id is_broken halt write entry entries);
    variants!(JournalError: Io{path source} Damaged{path line} Schema{path found} Random{0});
}
fn pmig_ctl_kernel() {
    use pmig_ctl::kernel::{Device, Kernel, KernelError, ModuleInfo, PageTotals, SessionInfo, fake as _, netlink as _};
    fn _device<T: Device>() { items!(T: open); }
    fn _kernel<T: Kernel>() { items!(T: hello survey session_new session_end freeze thaw capture send_pages watch keep kept receive_pages
        vessel share restore commit kill status harvest adopt hold socket announce); }
    variants!(KernelError: NotLoaded Version{module tool} Refused{command errno message} Malformed{command problem} Io{0});
    items!(KernelError: errno is_gone is_busy);
    fields!(ModuleInfo: abi version release harvested);
    items!(ModuleInfo: has_harvested);
    fields!(PageTotals: pages zero_pages bytes);
    items!(PageTotals: add);
    fields!(SessionInfo: session role state migration pid threads owned);
}
fn pmig_ctl_kernel_fake() {
    use pmig_ctl::kernel::fake::{Activity, FakeHost, FakeKernel, FakeProcess};
    variants!(Activity: Running Parked{0} Vessel{0});
    items!(FakeHost: start process running sessions reboot spawn_vessel connect);
    fields!(FakeProcess: activity identity);
}
fn pmig_ctl_kernel_netlink() {
    use pmig_ctl::kernel::netlink::{Netlink, NetlinkKernel};
    items!(NetlinkKernel: connect connect_any_version);
}
fn pmig_ctl_procfs() {
    use pmig_ctl::procfs::{read, read_to_string};
}
fn pmig_ctl_proto() {
    use pmig_ctl::proto::{Abort, ActiveMigration, Answer, Asker, Body, Capture, Commit, CopyMode, Decision, DoubtfulMigration, Event,
        Failure, FailureCode, Frame, FrameError, Hello, JournalId, Link, LinkOptions, Luggage, MigrateRequest, MigrationId, MigrationReport,
        ObstacleReport, Obstacles, Offer, Owner, PagesSent, ParseMigrationIdError, ParseTargetError, PhaseTime, Ping, Prepare, Prepared,
        Progress, Purpose, Query, Ready, Released, Reply, Request, Role, Running, SessionReport, Severity, Side, StatusReport, StrategyName,
        Supplied, Target, TimeReply, TimeRequest, VERSION, Wanted, Welcome, listed, printable, read_body, write_body};
    fields!(Abort: 0);
    fields!(ActiveMigration: migration role pid peer phase age_ms done_bytes total_bytes);
    variants!(Asker: Source Destination);
    fn _body<T: Body>() { items!(T: KIND); }
    fields!(Capture: length memory_bytes);
    variants!(CopyMode: Memory Update Replace);
    variants!(Decision: RunHere KillHere);
    fields!(DoubtfulMigration: migration role pid peer copy_here attempts last_error);
    variants!(Event: Status{0} Phase{0} End{0});
    fields!(Failure: code owner phase side message obstacles);
    items!(Failure: not_movable owned_by on in_phase sanitized exit_status);
    let _ = |x| Failure::new(x, "");
    variants!(FailureCode: NoSuchProcess NotMovable Protected UnknownHost CannotConnect PeerVersion ProtocolError ModuleNotLoaded
        ModuleVersion PermissionDenied NotTrusted CertificateMissing CertificateRevoked CertificateUnknown NotEncrypted NoAgent Busy
        AgentRunning ShuttingDown FreezeFailed KernelError LinkLost Timeout StoreUnavailable DowntimeExceeded Cancelled RestoreFailed
        CaptureFailed ProcessDied JournalError FaultInjected InDoubt NoSuchMigration NotResolvable SystemError BadConfig Forbidden Drained
        TooLate NoNodes Tampered);
    items!(FailureCode: ALL name or_tampered);
    fields!(Frame: kind body);
    let _ = Frame::of::<Ping>;
    let _ = Frame::parse::<Ping>;
    let _ = |x: &mut std::fs::File| Frame::read(x);
    let _ = |x| Frame::write(x, &mut Vec::new());
    variants!(FrameError: Closed Silent Io{0} Garbage{0} Version{0} Unexpected{found expected} Body{0} Aborted{0});
    fields!(Hello: agent purpose journal port facts revoked);
    fields!(JournalId: 0);
    items!(Link: start peer send_records receive_frame receive_sealed_frame receive_records close wait_for_end);
    let _ = Link::send::<Ping>;
    let _ = Link::receive::<Ping>;
    let _ = Link::receive_sealed::<Ping>;
    fields!(LinkOptions: ping silence);
    fields!(Luggage: copies addresses);
    fields!(MigrateRequest: target host port dry_run luggage strategy store streams timeout_ms max_downtime_ms user);
    items!(MigrationId: HIDDEN random from_bytes as_bytes);
    fields!(MigrationReport: migration pid destination destination_pid strategy strategy_reason dry_run downtime_us total_us bytes pages
        pages_ahead streams zero_pages phases notes obstacles);
    fields!(ObstacleReport: code object message hint severity side);
    items!(ObstacleReport: sanitized refuses);
    fields!(Obstacles: 0);
    fields!(Offer: pid length memory_bytes user);
    variants!(Owner: SourceRunning DestinationRunning Unknown);
    items!(Owner: name);
    fields!(PagesSent: pages);
    fields!(PhaseTime: phase time_us);
    fields!(Prepare: clock_offset_ns copies container ahead later store streams);
    fields!(Prepared: ahead);
    variants!(Progress: Started{0} Phase{0} Round{number bytes rate} Bytes{done total});
    variants!(Purpose: Migrate{0} Memory{0} Pages{0} Query{0} Inspect Join Copies{0} Stripes{0} Status Doubts);
    fields!(Query: migration asker journal);
    fields!(Ready: pid notes);
    variants!(Reply: Migrated{0} Status{0} Resolved{0} Failed{0} Cancelled{0} Event{0});
    variants!(Request: Migrate{0} Status Resolve{migration decision} Cancel{0} Events Relay{0});
    variants!(Role: Source Destination);
    fields!(Running: thawed_at_ns is_supplied);
    fields!(SessionReport: session migration role state pid threads owned);
    variants!(Severity: Note Refusal);
    variants!(Side: Source Destination Both);
    fields!(StatusReport: agent stopping drained available_bytes active in_doubt sessions);
    variants!(StrategyName: Auto StopAndCopy PreCopy PostCopy Hybrid Flush);
    variants!(Target: Process{0} Session{0} Cgroup{0} Unit{0} Container{0});
    items!(Target: pid);
    fields!(TimeReply: realtime_ns);
    fields!(Wanted: length);
    fields!(Welcome: agent journal facts revoked);
}
fn pmig_ctl_restore() {
    use pmig_ctl::restore::{Ahead, Copies, Finding, Fleet, Hull, Intake, Ledger, Moment, Outline, PidPlace, Plug, Plugs, PreparedGroup,
        Region, SpawnOptions, Standby, Surroundings, VesselError, available_memory, check, check_again, check_mounts, clean_up,
        clean_up_containers, clean_up_services, directories_of_service, note_remnants, one_sided, refresh_mounts, regions, remnants_of,
        remove_groups, surroundings, surroundings_of_container};
    items!(Ahead: of is_empty files read free has_room keep);
    let _ = |x| Ahead::give(x, 0, &[], |_| ());
    items!(Copies: new prepare retire wanted receive_first close into_ledger);
    fields!(Finding: code object message);
    items!(Fleet: is_maker share_memory spawn suits stub in_namespace notes first pid host_tid pids take_unlisted build sockets
        receive_contents fill hold_huge_pages supply filled shares settle finish hand_over clear restore_records release);
    items!(Hull: make pid cgroup man id release);
    items!(Intake: new finish receive);
    fields!(Ledger: remnants arriving leaving translations plugs unplugged has_other_root service departs scope container restart
        left_container);
    items!(Ledger: new load all write container_id doom place receive_addresses announce plug_in release_addresses settle discard_outside
        discard);
    variants!(Moment: Running Frozen);
    items!(Outline: of order early_rings);
    variants!(PidPlace: Auto Host Namespace);
    fields!(Plug: end bridge index macvlan master);
    items!(Plug: of);
    variants!(Plugs: Trial Made);
    items!(PreparedGroup: make directory scope release);
    fields!(SpawnOptions: monotonic_offset boottime_offset cgroup place surroundings hull timeout);
    items!(Standby: start cgroup release);
    fields!(Surroundings: view);
    variants!(VesselError: Unsupported{object} NoGap{size} PidTaken{tid} TerminalTaken{index} Outgrown{reason} Spawn{step source} Call{what
        source} Agent{what source} FileDiffers{path difference} Misplaced{start end} Incomplete{0} Died Timeout{what} TooLarge{size});
    items!(VesselError: errno);
}
fn pmig_ctl_strategy() {
    use pmig_ctl::strategy::{FLUSH, HYBRID, MAX_STREAMS, POST_COPY, PRE_COPY, STOP_AND_COPY, Strategy, WORTHWHILE, choose, streams};
    fields!(Strategy: name sends_ahead leaves_behind needs_store slows_down);
    items!(Strategy: may_serve standstill for_link);
}
fn pmig_ctl_supply() {
    use pmig_ctl::supply::{Known, LINES, Lack, Memory, Parting, Pieces, Server, Shelf, Supplier, Visits, leave_out_known};
    fields!(Known: memory heard);
    fields!(Lack: before);
    items!(Lack: of is_empty);
    items!(Memory: open sample);
    items!(Parting: new of to remember);
    items!(Pieces: add is_empty bytes within at take shift);
    let _ = |x| Pieces::next(x, 0, 0, |_| true);
    items!(Server: serve is_over bytes);
    let _ = || Server::new(any);
    items!(Shelf: make find put publish take);
    items!(Supplier: new add keep own recover);
    items!(Visits: new recall);
}
fn pmig_ctl_sys() {
    use pmig_ctl::sys::{attribute as _, bpf as _, file as _, memory as _, mount as _, mqueue as _, namespace as _, net as _, pagemap as _,
        process as _, sysv as _, tun as _, userfaultfd as _};
}
fn pmig_ctl_sys_attribute() {
    use pmig_ctl::sys::attribute::{names, set, value};
}
fn pmig_ctl_sys_bpf() {
    use pmig_ctl::sys::bpf::{MAP_CREATE, MAP_GET_FD_BY_ID, device_filters, freeze, look, open, read, write};
}
fn pmig_ctl_sys_file() {
    use pmig_ctl::sys::file::{FileOwner, MountFlags, RIGHTS, STATX_FLAGS, STATX_MASK, STATX_SIZE, Signalled, Status, add_seals,
        epoll_polling, fanotify_mark, has_hung_up, inotify_set_next, inotify_watch, is_busy, may_be_shared, mount_flags, open_by_handle,
        owner, pipe, pipe_size, pipe_waiting, read, seals, seek_content, set_pipe_size, settle_timer, status_at, status_of, status_of_path,
        sync, tee, unlink_at};
    fields!(FileOwner: whom signal uid euid);
    fields!(MountFlags: read_only no_exec free);
    variants!(Signalled: Nobody Thread{0} Process{0} Group{0});
    fields!(Status: mode device inode size special mtime_seconds mtime_nanoseconds links uid gid atime_seconds atime_nanoseconds
        ctime_seconds ctime_nanoseconds allocated attributes);
    items!(Status: from_bytes kind);
}
fn pmig_ctl_sys_memory() {
    use pmig_ctl::sys::memory::{Mapping, SharedMemory, SpareMemory, memfd, wait, wake};
    items!(Mapping: size write read word);
    items!(SharedMemory: new of_file file);
    items!(SpareMemory: new size fill read);
}
fn pmig_ctl_sys_mount() {
    use pmig_ctl::sys::mount::{FileSystem, attach, copy, processes, set_attributes};
    items!(FileSystem: new set_file mount);
}
fn pmig_ctl_sys_mqueue() {
    use pmig_ctl::sys::mqueue::{inode, send, unlink};
}
fn pmig_ctl_sys_namespace() {
    use pmig_ctl::sys::namespace::{owner, users};
}
fn pmig_ctl_sys_net() {
    use pmig_ctl::sys::net::{bind, connect, filter, name, option, set_option, socket};
}
fn pmig_ctl_sys_pagemap() {
    use pmig_ctl::sys::pagemap::{FILE, GUARD, OWN, PRESENT, Region, SOFT_DIRTY, SWAPPED, WATCHED, WRITTEN, Wanted, ZERO, scan};
    fields!(Region: start end categories);
    fields!(Wanted: any all none protects);
}
fn pmig_ctl_sys_process() {
    use pmig_ctl::sys::process::{PidfdInfo, Scheduling, can_forbid_cpuid, copy_descriptor, cpus, deadline, epoll_watches, io_priority,
        limit, own_capabilities, own_descriptor, pidfd_getfd, pidfd_info, pidfd_open, pidfd_send_signal, pidfd_wait, possible_cpus,
        set_cpus, set_io_priority, set_limit, set_scheduling, set_thread_groups, speculation, state_components, thread_open};
    fields!(PidfdInfo: exit_status core_dump);
    fields!(Scheduling: policy reset_on_fork nice priority deadline);
}
fn pmig_ctl_sys_sysv() {
    use pmig_ctl::sys::sysv::{Kind, Permissions, Queue, Segment, Semaphore, Set, has_key, is_taken, message, queue, remove, segment,
        semaphores, set};
    variants!(Kind: SharedMemory Semaphores Messages);
    fields!(Permissions: key uid gid creator_uid creator_gid mode);
    fields!(Queue: permissions sent received changed bytes count most sender_pid receiver_pid);
    fields!(Segment: permissions size attached detached changed creator_pid last_pid attachments);
    fields!(Semaphore: value pid waiters);
    fields!(Set: permissions operated changed count);
}
fn pmig_ctl_sys_tun() {
    use pmig_ctl::sys::tun::{buffer, device, has_filter, make, network};
}
fn pmig_ctl_sys_userfaultfd() {
    use pmig_ctl::sys::userfaultfd::{Event, begin_supplying, begin_watching, copy, device, events, is_orphan, supply, wake, watch, zero};
    variants!(Event: Fault{0} Fork{0} Move{from to length} Drop{0});
}
fn pmig_ctl_transport() {
    use pmig_ctl::transport::{Caller, ConnectError, Connection, Gate, Listener, MemoryListener, MemoryTransport, Network, Packer,
        ParsePeerError, PeerAddress, Ssh, SshTransport, TcpPort, TcpTransport, TlsTransport, Transport, packing_pays, unpack};
    variants!(Caller: Anybody Member{0} Stranger);
    variants!(ConnectError: UnknownHost{host source} Unreachable{peer source} Untrusted{peer code reason});
    fn _connection<T: Connection>() { items!(T: set_read_timeout set_write_timeout wait_for_ever try_clone shutdown peer identity identify
        socket); }
    items!(Gate: new);
    fn _listener<T: Listener>() { items!(T: accept port); }
    items!(Network: listen transport cut reset heal silence);
    items!(Packer: new socket finish);
    fields!(PeerAddress: host port);
    items!(PeerAddress: parse is_by_ssh);
    items!(Ssh: of pmigctl log_in);
    fields!(SshTransport: ssh others);
    items!(TcpPort: listen);
    items!(TlsTransport: new);
    fn _transport<T: Transport>() { items!(T: connect receive admit revoked learn); }
}
fn pmig_ctl_trust() {
    use pmig_ctl::trust::{Authority, DEFAULT_DIRECTORY, Invitation, JoinReply, JoinRequest, Member, Trust, TrustError, join, renew};
    items!(Authority<'_>: begin open members revoke);
    items!(Invitation: new);
    fields!(JoinRequest: name);
    fields!(Member: name since revoked);
    items!(Trust: admit new exists name revoked learn);
    variants!(TrustError: Missing Present{0} NoAuthority NoSuchNode{0} File{path source} Odd{what reason});
}
