// SPDX-License-Identifier: GPL-2.0
//! The generic netlink family between the module and pmigctl. `kmod/pmig.yaml` is its YNL specification; a test keeps
//! the two in sync.
//!
//! Every request needs `CAP_SYS_ADMIN` in the initial user namespace, and all but `Hello` and `Status` need
//! `CAP_SYS_PTRACE` too. A session is owned by the socket that created it. When that socket closes, a source session
//! thaws its tasks and a destination session kills its vessels. A committed session instead waits for another socket to
//! adopt it.
//!
//! The family exists in every network namespace. PIDs are those of the caller's PID namespace, and it sees only the sessions that
//! were opened there, so an agent in a container takes that for its host. Events go to the initial namespaces.

use crate::define::wire_enum;

/// Name of the family.
pub const FAMILY: &str = "pmig";
/// Version of the family.
pub const VERSION: u8 = 1;
/// Name of the multicast group that carries [`Command::Event`].
pub const EVENTS: &str = "events";
/// The only environment variable of the program that [`Command::Deputy`] starts.
pub const DEPUTY_VARIABLE: &str = "PMIG_MAILBOX";
/// Maximum size of [`Attribute::Arguments`].
pub const MAX_ARGUMENTS: usize = 4096;
/// Maximum number of bytes in one [`Command::Requeue`].
pub const MAX_REQUEUED: usize = 60 << 10;
/// In the reply to [`Command::Demand`]: a task waits, as in `poll`, without having said for how many bytes.
pub const ANY_BYTES: u64 = u64::MAX;

wire_enum! {
    /// The requests. `dump` means that the request is made with `NLM_F_DUMP` and answered by several messages.
    pub enum Command: u8 {
        /// Returns the module's versions. Reply: `Abi`, `ModuleVersion`, `Release`, `Harvested`.
        Hello = 1,
        /// Dump. Describes the running processes `Pids` without disturbing them. Reply: `Records`, several. Processes that
        /// have exited are skipped; the first must exist. With `Tid` instead: only the Landlock domain of that thread.
        Survey = 2,
        /// Creates a session. Request: `Role`, `Migration`. Reply: `Session`.
        SessionNew = 3,
        /// Ends `Session`. Before the commit: as if the owner had closed its socket. Committed: refused while tasks are
        /// parked. In post-copy: releases the files that it keeps.
        SessionEnd = 4,
        /// Freezes all threads of `Pids` into `Session`. Request: also `DeadlineMs`. Reply: `Threads`. A vessel must first
        /// be registered by `Vessel`. Processes that have exited or that the session has already frozen are skipped. On
        /// failure none of them stays frozen, and the extack names the thread.
        Freeze = 5,
        /// Resumes all tasks of `Session`: on the source unchanged, on the destination as the restored process, after
        /// unmapping the stub. The session ends, unless it keeps files.
        Thaw = 6,
        /// Dump. Captures the frozen processes of `Session` in the order of `Pids`, which must list all of them. Reply:
        /// `Records`, several.
        Capture = 7,
        /// Sends the pages in `Ranges` of `Pid` of `Session` on the connected socket `Socket`. Reply: `Pages`, `ZeroPages`,
        /// `Bytes`. The flag `Last` also ends the stream. On the source the process may be running; zero pages are then
        /// sent too, because an earlier round may have sent other contents. This and `ReceivePages` may come from a socket
        /// other than the owner, so that streams can run in parallel.
        SendPages = 8,
        /// Receives pages for the vessel `Pid` of `Session` from the connected socket `Socket` until the stream ends.
        /// With `Pages` it fails when the session has received more than that over all its streams. Reply: `Pages`, `Bytes`.
        ReceivePages = 9,
        /// Applies `Records` to the frozen vessel `Pid` of `Session`: threads, registers, restart blocks, pending signals.
        /// With `Socket` instead, in a session of either role: takes the [`crate::file::FileLock`] in `Ranges` through that file,
        /// although another owner holds it. A POSIX lock becomes that of `Pid`. `Control` is a new memfd.
        Restore = 10,
        /// The point of no return: `Session` outlives its owner from here on.
        Commit = 11,
        /// Kills all tasks of `Session` and ends it.
        Kill = 12,
        /// Dump. Lists the sessions: `Session`, `Role`, `State`, `Migration`, `Pid`, `Threads`, `Owned`.
        Status = 13,
        /// Probes a restart block: learns the kernel's restart function from the frozen process `Pid` of `Session`, which
        /// is blocked in a system call of the kind `Kind` ([`crate::thread::RestartKind`]).
        Harvest = 14,
        /// Multicast. The state of a session has changed: `Session`, `Migration`, `Pid` (0 for none), `State`.
        Event = 15,
        /// Registers the process `Pid` as a vessel of the destination `Session`: until it is thawed, it dies with the
        /// session. Request: also `StubStart` and `StubEnd`, the range that receives no pages and is unmapped at the thaw.
        Vessel = 16,
        /// Makes this socket the owner of a committed `Session` that has none.
        Adopt = 17,
        /// Drops packets to and from `Addresses` until `Session` ends, so that nothing answers for connections that are
        /// being migrated. With `Ports`, only the TCP and UDP packets of those ports.
        Hold = 18,
        /// Restores `Socket` from `Records`: an [`crate::inet::InetSocket`], then a [`crate::inet::TcpConnection`] for a
        /// socket in repair mode, or queued [`crate::inet::Datagram`]s, or an [`crate::inet::InetShutdown`], which later
        /// requests repeat with one [`crate::inet::TcpData`] each. The socket is usable after the thaw of `Session`.
        Socket = 19,
        /// Announces the addresses of `Interface` to its neighbours.
        Announce = 20,
        /// Makes threads of the vessels of `Session` share the resources of other threads, as the [`crate::thread::Apart`]
        /// in `Records` specify. The threads run before and after, and nothing in the session is frozen yet.
        Share = 21,
        /// Creates a userfaultfd for the memory of the frozen process `Pid` of `Session` through `Socket`, an open
        /// `/dev/userfaultfd`. Reply: `Socket`, a file descriptor of the caller; the process gets none. With
        /// [`crate::pages::tracker::NO_DEVICE`] it creates a write tracker instead.
        Watch = 22,
        /// Holds a reference to the open file `Socket` until `Session` ends, because post-copy serves the running processes
        /// through it. Reply: `Kind`, its index among the files that the session keeps.
        Keep = 23,
        /// Returns the file that `Session` keeps at index `Kind`. Reply: `Socket`, a file descriptor.
        Kept = 24,
        /// Returns the open file at index `Kind` among those in flight in the unix socket `Socket` or in its pending
        /// connections. The message stays queued. Reply: `Socket`, a file descriptor.
        /// With `Pid` instead: returns the open file of its mapping that starts at the address `Bytes`.
        InFlight = 25,
        /// As `Kill`, but the process `Pid` of the committed source `Session` executes `Program` with `Arguments` instead
        /// of dying. It has all signals blocked, no seccomp filter, and `Socket` at the fd that [`DEPUTY_VARIABLE`] names.
        /// Fails with `EAGAIN` while job control keeps it stopped.
        Deputy = 26,
        /// Leaves the IP socket `Socket` on this host: later captures of `Session` describe it as a survey does, and it is
        /// neither paused nor silenced.
        Stay = 27,
        /// Tells whether a task waits for input on the pipe, terminal or socket `Socket`. Reply: `Bytes`, the count of a
        /// blocked `read`, [`ANY_BYTES`] if that is unknown, or 0 if none waits or input is queued.
        Demand = 28,
        /// Makes the deputy `Pid` the first vessel of the new destination `Session`. It executes `VesselProgram` with the
        /// caller's credentials but its own real UID, and with `Control` where `Deputy` has `Socket`. Request: also
        /// `StubStart` and `StubEnd`. If the session kills its vessels, this one gets its credentials back, and executes
        /// `Program` with `Arguments` and `Socket` as after `Deputy`. Without `Program`, `Pid` is the placeholder init of a
        /// container instead. It gets all of the caller's credentials, and is killed like any vessel.
        Recall = 29,
        /// After `Recall`: has the thaw of `Session` put the bytes in `Records` before what is queued in `Socket`, a pipe or a
        /// connected unix or TCP socket. With `Last` they go behind the contents of a pipe. Consecutive requests for one
        /// file keep their order, and each is one message. No running process may read the socket.
        Requeue = 30,
        /// Moves the new TCP connection `Socket`, which nobody else uses, into the accept queue of `Listener`. They may be in
        /// different network namespaces. `Socket` is an unconnected socket afterwards.
        Enqueue = 31,
        /// Gives the mm of `Pid`, a vessel of the destination session `Session`, to the new vessel `Tid`, and kills `Pid`. Each
        /// must have one thread, and the mm must have the stub of `Tid`.
        GiveMm = 32,
        /// Creates a [`crate::pages::shmem`] tracker, or with `Kind` the lease set of a file server. The reply has its file descriptor as `Socket`.
        TrackShmem = 33,
        /// Makes the next `timer_create` of the process `Pid` try `TimerId` first, for kernels without
        /// `PR_TIMER_CREATE_RESTORE_IDS`.
        NextTimerId = 34,
        /// As `Recall` without `Program`, for a placeholder that an unprivileged user controls. It first gets the mm of the
        /// process `Tid`, which is killed. Fails with `EPERM` if it is traced, has used io_uring, or shares anything.
        Convert = 35,
        /// Drops the packets of `Ports` at `Addresses`, besides those of earlier such requests, until one has neither. It needs no
        /// session, and so covers a shutdown and a boot.
        Guard = 36,
    }
}

/// The attributes: one set for all commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u16)]
pub enum Attribute {
    /// u32. Session ID on this host; never 0.
    Session = 1,
    /// 16 bytes. Migration ID, the same on all hosts.
    Migration = 2,
    /// u8, a [`Role`].
    Role = 3,
    /// u32. A process, in the PID namespace of the caller.
    Pid = 4,
    /// u32. A thread, in the PID namespace of the caller.
    Tid = 5,
    /// u32, milliseconds.
    DeadlineMs = 6,
    /// u32. A number of threads.
    Threads = 7,
    /// u8, a [`SessionState`].
    State = 8,
    /// Bytes: a record stream of whole records.
    Records = 9,
    /// u32. A file descriptor of the caller: a connected stream socket, except for `Watch` and `Keep`.
    Socket = 10,
    /// Bytes: an array of [`crate::pages::PageRange`].
    Ranges = 11,
    /// u64. Pages transferred.
    Pages = 12,
    /// u64. Pages that hold only zeros and were not sent.
    ZeroPages = 13,
    /// u64. Bytes transferred, headers included.
    Bytes = 14,
    /// Flag.
    Last = 15,
    /// u64, an address.
    StubStart = 16,
    /// u64, an address.
    StubEnd = 17,
    /// u32.
    Kind = 18,
    /// String. The kernel release that the module was built for and runs on.
    Release = 19,
    /// String.
    ModuleVersion = 20,
    /// u32, [`crate::ABI_VERSION`].
    Abi = 21,
    /// u32, a bit for each [`crate::thread::RestartKind`] that has been probed.
    Harvested = 22,
    /// u8. 1 if a socket owns the session.
    Owned = 23,
    /// Bytes: an array of native-endian u32. PIDs in the PID namespace of the caller.
    Pids = 24,
    /// Bytes: an array of 16-byte IPv6 addresses. IPv4 addresses are mapped (`::ffff:0:0/96`).
    Addresses = 25,
    /// u32. An interface index.
    Interface = 26,
    /// u32. A file descriptor of the caller: an executable.
    Program = 27,
    /// Bytes: an argument vector, each string with its NUL, at most [`MAX_ARGUMENTS`].
    Arguments = 28,
    /// u32. A file descriptor of the caller: the executable of a vessel.
    VesselProgram = 29,
    /// u32. A file descriptor of the caller: the memory that it shares with its vessels.
    Control = 30,
    /// u32. A file descriptor of the caller: a listening TCP socket.
    Listener = 31,
    /// u32. The ID of a POSIX timer.
    TimerId = 32,
    /// Bytes: a bitmap of [`PORTS_BYTES`], whose bits [`port_bit`] names.
    Ports = 33,
    /// Flag. The packets are never queued.
    Discard = 34,
}

impl Attribute {
    /// The highest number.
    pub const MAX: u16 = Attribute::Discard as u16;
}

/// The size of [`Attribute::Ports`]: a bit for each TCP port, and then one for each UDP port.
pub const PORTS_BYTES: usize = 2 * (1 << 16) / 8;

/// Returns the index of the byte of [`Attribute::Ports`] that has a port, and the mask of its bit.
pub fn port_bit(is_udp: bool, port: u16) -> (usize, u8) {
    let bit = usize::from(is_udp) << 16 | usize::from(port);
    (bit >> 3, 1 << (bit & 7))
}

wire_enum! {
    /// Which side of a migration a session is. 0 is invalid.
    pub enum Role: u8 {
        /// The process leaves this host.
        Source = 1,
        /// Vessels on this host become the process.
        Destination = 2,
    }
}

wire_enum! {
    /// The state of a session. 0 is invalid.
    pub enum SessionState: u8 {
        /// Nothing is frozen.
        Open = 1,
        /// Tasks are parked. If the owner closes its socket, they are thawed (source) or killed (destination).
        Frozen = 2,
        /// Tasks stay parked until they are thawed or killed by request, even without an owner.
        Committed = 3,
        /// The session has ended.
        Ended = 4,
        /// Post-copy: the tasks run, and missing pages arrive through files that the session keeps, even without an owner.
        Supplied = 5,
    }
}
