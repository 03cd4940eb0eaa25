// SPDX-License-Identifier: GPL-2.0
//! The generic netlink family between the module and the tool. `kmod/pmig.yaml` describes the same for other tools; a
//! test keeps the two equal.
//!
//! Every request needs `CAP_SYS_ADMIN` in the initial user namespace, and all but `Hello` and `Status` need
//! `CAP_SYS_PTRACE` too. A session belongs to the socket that made it: when
//! the socket closes, a source session thaws what it froze and a destination session kills its vessels, unless the
//! session was committed, in which case it waits for another socket to go on with it.

/// Name of the family.
pub const FAMILY: &str = "pmig";
/// Version of the family.
pub const VERSION: u8 = 1;
/// Name of the multicast group that carries [`Command::Event`].
pub const EVENTS: &str = "events";

/// The requests. `dump` means that the request is made with `NLM_F_DUMP` and answered by several messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Command {
    /// Asks who the module is. Reply: `Abi`, `ModuleVersion`, `Release`, `Harvested`.
    Hello = 1,
    /// Dump. Describes the processes `Pids` while they run, without touching them. Reply: `Records`, several. Processes that
    /// are gone are left out; the first must be there.
    Survey = 2,
    /// Makes a session. Request: `Role`, `Migration`. Reply: `Session`.
    SessionNew = 3,
    /// Ends `Session`. Not committed: as if the owner were gone. Committed: refused while tasks are parked. Supplied: the files that it
    /// keeps are needed no more.
    SessionEnd = 4,
    /// Freezes all threads of `Pids` into `Session`. Request: also `DeadlineMs`. Reply: `Threads`. A vessel must have been
    /// given to the session by `Vessel` before. Processes that are gone are left out, and so are those that the session has
    /// frozen already. On failure none of them stays frozen, and the extack names the thread.
    Freeze = 5,
    /// Lets all tasks of `Session` run. For a source, as if nothing had happened. For a destination, as the restored
    /// process: the stub is unmapped first. Either way the session ends, unless it keeps files.
    Thaw = 6,
    /// Dump. Describes everything of the frozen processes of `Session`, in the order of `Pids`, which are all of them. Reply:
    /// `Records`, several.
    Capture = 7,
    /// Sends the pages in `Ranges` of `Pid` of `Session` on the connected socket `Socket`. Reply: `Pages`, `ZeroPages`,
    /// `Bytes`. With the flag `Last` the end of the stream is sent too. For a source the process may run, and then pages of zeros
    /// are sent as well, because they may have been something else when they were sent before. Like the next one it may come from
    /// another socket than the owner, so that several streams work at the same time.
    SendPages = 8,
    /// Receives pages for the vessel `Pid` of `Session` from the connected socket `Socket` until the stream ends.
    /// With `Pages` it fails when the session has got more than that by all of its streams. Reply: `Pages`, `Bytes`.
    ReceivePages = 9,
    /// Gives the frozen vessel `Pid` of `Session` what `Records` say: threads, registers, restarts, pending signals.
    Restore = 10,
    /// The point of no return: `Session` outlives its owner from here on.
    Commit = 11,
    /// Kills all tasks of `Session` and ends it.
    Kill = 12,
    /// Dump. Lists the sessions: `Session`, `Role`, `State`, `Migration`, `Pid`, `Threads`, `Owned`.
    Status = 13,
    /// Learns from the frozen process `Pid` of `Session`, which waits in a call of the kind `Kind`
    /// ([`crate::thread::RestartKind`]), how the kernel resumes such calls.
    Harvest = 14,
    /// Multicast. The state of a session has changed: `Session`, `Migration`, `Pid` (0 for none), `State`.
    Event = 15,
    /// Gives the process `Pid` to the destination `Session`: it dies with the session until it is thawed. Request: also
    /// `StubStart` and `StubEnd`, the addresses that are unmapped at the thaw and receive no pages.
    Vessel = 16,
    /// Takes over a committed `Session` whose owner is gone: this socket owns it now.
    Adopt = 17,
    /// Lets packets to and from `Addresses` be lost until `Session` ends, so that nobody answers for connections that are on
    /// their way.
    Hold = 18,
    /// Brings `Socket` to the state that `Records` say: an [`crate::inet::InetSocket`], then a [`crate::inet::TcpConnection`] for
    /// one that is under repair, or [`crate::inet::Datagram`]s that wait, or an [`crate::inet::InetShutdown`], which
    /// later requests repeat with one [`crate::inet::TcpData`] each. It can be used after the thaw of `Session`.
    Socket = 19,
    /// Tells the neighbours of `Interface` which addresses it has.
    Announce = 20,
    /// Gives threads of vessels of `Session` what others of them have, as [`crate::thread::Apart`] in `Records` says. They run
    /// before and after, and nothing is frozen in the session yet.
    Share = 21,
    /// Makes a userfaultfd for the memory of the frozen process `Pid` of `Session` through `Socket`, which is the open device
    /// `/dev/userfaultfd`. Reply: `Socket`, a descriptor of the caller. The process has none of it. With
    /// [`crate::pages::tracker::NO_DEVICE`] it makes a write tracker instead.
    Watch = 22,
    /// Keeps the open file behind `Socket` until `Session` ends, whoever else closes it: the destination's processes will run while
    /// their memory comes through it. Reply: `Kind`, its number among those that the session keeps.
    Keep = 23,
    /// Gives the caller the file number `Kind` that `Session` keeps. Reply: `Socket`, a descriptor.
    Kept = 24,
    /// Gives the caller the open file number `Kind` among those in flight in the unix socket `Socket`, or in its pending
    /// connections. The message stays queued. Reply: `Socket`, a descriptor.
    InFlight = 25,
}

impl Command {
    /// Every command, in the order of the numbers.
    pub const ALL: [Command; 25] = [
        Command::Hello,
        Command::Survey,
        Command::SessionNew,
        Command::SessionEnd,
        Command::Freeze,
        Command::Thaw,
        Command::Capture,
        Command::SendPages,
        Command::ReceivePages,
        Command::Restore,
        Command::Commit,
        Command::Kill,
        Command::Status,
        Command::Harvest,
        Command::Event,
        Command::Vessel,
        Command::Adopt,
        Command::Hold,
        Command::Socket,
        Command::Announce,
        Command::Share,
        Command::Watch,
        Command::Keep,
        Command::Kept,
        Command::InFlight,
    ];

    /// The command with this number.
    pub fn from_wire(number: u8) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|command| *command as u8 == number)
    }
}

/// The attributes, one space for all commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u16)]
pub enum Attribute {
    /// u32. Names a session on this host; never 0.
    Session = 1,
    /// 16 bytes. Names a migration everywhere.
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
    /// u32. A descriptor of the caller: a connected stream socket, but for `Watch` and `Keep`.
    Socket = 10,
    /// Bytes: an array of [`crate::pages::PageRange`].
    Ranges = 11,
    /// u64. Pages that went over the socket.
    Pages = 12,
    /// u64. Pages that hold only zeros and were not sent.
    ZeroPages = 13,
    /// u64. Bytes that went over the socket, headers included.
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
    /// u32, a bit for each [`crate::thread::RestartKind`] that was harvested.
    Harvested = 22,
    /// u8. 1 if a socket owns the session.
    Owned = 23,
    /// Bytes: an array of u32 in the byte order of the machine. Processes, in the PID namespace of the caller.
    Pids = 24,
    /// Bytes: an array of addresses of IPv6 with 16 bytes each. Those of IPv4 are mapped ones (`::ffff:0:0/96`).
    Addresses = 25,
    /// u32. The number of a network interface.
    Interface = 26,
}

impl Attribute {
    /// The highest number.
    pub const MAX: u16 = Attribute::Interface as u16;
}

/// Which side of a migration a session is. 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Role {
    /// The process is here and goes away.
    Source = 1,
    /// Vessels are here and become the process.
    Destination = 2,
}

impl SessionState {
    /// The state with this number.
    pub fn from_wire(number: u8) -> Option<Self> {
        const ALL: [SessionState; 5] = [
            SessionState::Open,
            SessionState::Frozen,
            SessionState::Committed,
            SessionState::Ended,
            SessionState::Supplied,
        ];
        ALL.into_iter().find(|state| *state as u8 == number)
    }
}

impl Role {
    /// The role with this number.
    pub fn from_wire(number: u8) -> Option<Self> {
        match number {
            1 => Some(Role::Source),
            2 => Some(Role::Destination),
            _ => None,
        }
    }
}

/// How far a session is. 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum SessionState {
    /// Nothing is frozen.
    Open = 1,
    /// Tasks are parked, and thaw (source) or die (destination) with the owner.
    Frozen = 2,
    /// Tasks are parked until they are told what to do, owner or not.
    Committed = 3,
    /// Over.
    Ended = 4,
    /// The tasks run, and their memory still comes through files that the session keeps, owner or not.
    Supplied = 5,
}
