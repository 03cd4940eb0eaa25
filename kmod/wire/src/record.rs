// SPDX-License-Identifier: GPL-2.0
//! Record framing, with its writer and reader.

use crate::define::wire_enum;
use crate::define::wire_struct;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::FromBytes;
use zerocopy::Immutable;
use zerocopy::IntoBytes;
use zerocopy::KnownLayout;
use zerocopy::Unaligned;

/// A reader that does not know the kind must refuse the stream.
pub const FLAG_CRITICAL: u8 = 1;

/// Maximum payload of one record, in bytes: enough for a full XSAVE area or a path.
pub const MAX_PAYLOAD: usize = 48 * 1024;

wire_struct! {
    /// The header of each record.
    pub struct RecordHeader, size = 8 {
        /// A [`Kind`].
        pub kind: U16,
        /// Version of the payload's structure.
        pub version: u8,
        /// [`FLAG_CRITICAL`]; other bits are zero.
        pub flags: u8,
        /// Bytes of payload that follow.
        pub length: U32,
    }
}

wire_enum! {
    /// The kinds of records, in numerical order. The discriminant is the number on the wire and never changes its meaning.
    pub enum Kind: u16 {
        /// [`crate::process::Process`]
        Process = 1,
        /// [`crate::process::Limits`]
        Limits = 2,
        /// [`crate::process::Clocks`]
        Clocks = 3,
        /// [`crate::process::Namespaces`]
        Namespaces = 4,
        /// [`crate::process::Sharing`]
        Sharing = 5,
        /// [`crate::process::Zombie`]
        Zombie = 6,
        /// [`crate::usage::ProcessUsage`]
        ProcessUsage = 7,
        /// [`crate::mm::Memory`]
        Memory = 8,
        /// [`crate::mm::Vma`]
        Vma = 9,
        /// [`crate::mm::Inherited`]
        Inherited = 10,
        /// [`crate::mm::GuardRegion`]
        GuardRegion = 11,
        /// [`crate::mm::ProtectionKeys`]
        ProtectionKeys = 12,
        /// [`crate::mempolicy::MemoryPolicy`]
        MemoryPolicy = 13,
        /// [`crate::file::File`]
        File = 16,
        /// [`crate::file::Descriptor`]
        Descriptor = 17,
        /// [`crate::file::PipeData`]
        PipeData = 18,
        /// [`crate::event::Eventfd`]
        Eventfd = 19,
        /// [`crate::event::Signalfd`]
        Signalfd = 20,
        /// [`crate::event::Timerfd`]
        Timerfd = 21,
        /// [`crate::event::EpollEntry`]
        EpollEntry = 22,
        /// [`crate::file::FileLock`]
        FileLock = 23,
        /// [`crate::thread::Thread`]
        Thread = 24,
        /// [`crate::thread::Registers`]
        Registers = 25,
        /// [`crate::thread::Restart`]
        Restart = 26,
        /// [`crate::thread::Placement`]
        Placement = 27,
        /// [`crate::usage::ThreadUsage`]
        ThreadUsage = 28,
        /// [`crate::segment::Segment`]
        Segment = 29,
        /// [`crate::thread::SyscallDispatch`]
        SyscallDispatch = 30,
        /// [`crate::cred::Credentials`]
        Credentials = 32,
        /// [`crate::seccomp::SeccompFilter`]
        SeccompFilter = 33,
        /// [`crate::seccomp::Seccomp`]
        Seccomp = 34,
        /// [`crate::signal::Action`]
        SignalAction = 40,
        /// [`crate::signal::Pending`]
        PendingSignal = 41,
        /// [`crate::timer::IntervalTimer`]
        IntervalTimer = 42,
        /// [`crate::timer::PosixTimer`]
        PosixTimer = 43,
        /// [`crate::unix::UnixSocket`]
        UnixSocket = 48,
        /// [`crate::unix::UnixMessage`]
        UnixMessage = 49,
        /// [`crate::unix::UnixPeer`]
        UnixPeer = 50,
        /// [`crate::unix::UnixFile`]
        UnixFile = 51,
        /// [`crate::syslog::LogSocket`]
        LogSocket = 52,
        /// [`crate::unix::UnixPlace`]
        UnixPlace = 53,
        /// [`crate::unix::UnixPending`]
        UnixPending = 54,
        /// [`crate::inet::InetShutdown`]
        InetShutdown = 55,
        /// [`crate::tty::TerminalFile`]
        TerminalFile = 56,
        /// [`crate::tty::Terminal`]
        Terminal = 57,
        /// [`crate::tty::TerminalData`]
        TerminalData = 58,
        /// [`crate::tty::ControllingTerminal`]
        ControllingTerminal = 59,
        /// [`crate::ghost_files::Contents`]
        Contents = 64,
        /// [`crate::ghost_files::FifoData`]
        FifoData = 65,
        /// [`crate::file::DetachedLock`]
        DetachedLock = 66,
        /// [`crate::file::FormerName`]
        FormerName = 67,
        /// [`crate::pidfd::Pidfd`]
        Pidfd = 72,
        /// [`crate::event::EpollPolling`]
        EpollPolling = 73,
        /// [`crate::event::Inotify`]
        Inotify = 74,
        /// [`crate::event::InotifyWatch`]
        InotifyWatch = 75,
        /// [`crate::event::Fanotify`]
        Fanotify = 76,
        /// [`crate::event::FanotifyMark`]
        FanotifyMark = 77,
        /// [`crate::sysv::SharedMemory`]
        SharedMemory = 80,
        /// [`crate::sysv::SemaphoreSet`]
        SemaphoreSet = 81,
        /// [`crate::sysv::SemaphoreUndo`]
        SemaphoreUndo = 82,
        /// [`crate::sysv::MessageQueue`]
        MessageQueue = 83,
        /// [`crate::sysv::QueuedMessage`]
        QueuedMessage = 84,
        /// [`crate::mqueue::Mqueue`]
        Mqueue = 88,
        /// [`crate::mqueue::MqueueMessage`]
        MqueueMessage = 89,
        /// [`crate::mqueue::MqueueNotification`]
        MqueueNotification = 90,
        /// [`crate::fown::FileOwner`]
        FileOwner = 92,
        /// [`crate::ptrace::Trace`]
        Trace = 96,
        /// [`crate::io_uring::Ring`]
        Ring = 100,
        /// [`crate::io_uring::RingData`]
        RingData = 101,
        /// [`crate::filesync::Build`]
        Build = 104,
        /// [`crate::filesync::Attribute`]
        Attribute = 105,
        /// [`crate::filesync::Directory`]
        Directory = 106,
        /// [`crate::filesync::Blocks`]
        Blocks = 107,
        /// [`crate::filesync::Remnant`]
        Remnant = 108,
        /// [`crate::filesync::Access`]
        Access = 109,
        /// [`crate::kernel_file::KernelFile`]
        KernelFile = 110,
        /// [`crate::kernel_file::KernelText`]
        KernelText = 111,
        /// [`crate::hugetlb::HugeFile`]
        HugeFile = 114,
        /// [`crate::thread::Apart`]
        Apart = 118,
        /// [`crate::thread::Deadline`]
        Deadline = 119,
        /// [`crate::io_uring::RingSlot`]
        RingSlot = 122,
        /// [`crate::io_uring::RingHandle`]
        RingHandle = 123,
        /// [`crate::thread::Ended`]
        Ended = 124,
        /// [`crate::io_uring::RingGroup`]
        RingGroup = 125,
        /// [`crate::io_uring::RingPoller`]
        RingPoller = 126,
        /// [`crate::io_uring::RingCredentials`]
        RingCredentials = 127,
        /// [`crate::apparmor::Label`]
        Label = 128,
        /// [`crate::apparmor::ThreadLabel`]
        ThreadLabel = 129,
        /// [`crate::apparmor::FileLabel`]
        FileLabel = 130,
        /// [`crate::apparmor::Profile`]
        Profile = 131,
        /// [`crate::aio::AioContext`]
        AioContext = 132,
        /// [`crate::aio::AioEvents`]
        AioEvents = 133,
        /// [`crate::io_uring::RingMemory`]
        RingMemory = 134,
        /// [`crate::mempolicy::FilePolicy`]
        FilePolicy = 136,
        /// [`crate::thread::IoContext`]
        IoContext = 137,
        /// [`crate::mount::Mount`]
        Mount = 144,
        /// [`crate::mount::MountNode`]
        MountNode = 145,
        /// [`crate::inet::InetSocket`]
        InetSocket = 160,
        /// [`crate::inet::TcpConnection`]
        TcpConnection = 161,
        /// [`crate::inet::TcpData`]
        TcpData = 162,
        /// [`crate::inet::SocketOption`]
        SocketOption = 163,
        /// [`crate::inet::MovedAddress`]
        MovedAddress = 164,
        /// [`crate::inet::Datagram`]
        Datagram = 165,
        /// [`crate::inet::Group`]
        Group = 166,
        /// [`crate::service::Service`]
        Service = 167,
        /// [`crate::namespace::HostNames`]
        HostNames = 168,
        /// [`crate::namespace::UserNamespace`]
        UserNamespace = 169,
        /// [`crate::netlink_socket::NetlinkSocket`]
        NetlinkSocket = 170,
        /// [`crate::namespace::OwnNamespace`]
        OwnNamespace = 171,
        /// [`crate::namespace::NetworkDevice`]
        NetworkDevice = 172,
        /// [`crate::namespace::NetworkSetup`]
        NetworkSetup = 173,
        /// [`crate::container::Container`]
        Container = 174,
        /// [`crate::cgroup::ControlGroup`]
        ControlGroup = 175,
        /// [`crate::bpf::BpfMap`]
        BpfMap = 176,
        /// [`crate::bpf::BpfData`]
        BpfData = 177,
        /// [`crate::pidfd::PidfdInode`]
        PidfdInode = 178,
        /// [`crate::namespace::Boot`]
        Boot = 179,
        /// [`crate::inet::Translation`]
        Translation = 180,
        /// [`crate::cgroup::OwnGroup`]
        OwnGroup = 181,
        /// [`crate::mount::Space`]
        Space = 182,
        /// [`crate::mount::SpacePath`]
        SpacePath = 183,
        /// [`crate::mm::SentAhead`]
        SentAhead = 184,
        /// [`crate::packet::PacketSocket`]
        PacketSocket = 185,
        /// [`crate::packet::PacketMembership`]
        PacketMembership = 186,
        /// [`crate::process::InnerNumbers`]
        InnerNumbers = 187,
        /// [`crate::tun::Tun`]
        Tun = 188,
        /// [`crate::mm::LeftBehind`]
        LeftBehind = 189,
        /// [`crate::landlock::LandlockDomain`]
        LandlockDomain = 220,
        /// [`crate::landlock::LandlockRule`]
        LandlockRule = 221,
        /// [`crate::landlock::LandlockThread`]
        LandlockThread = 222,
        /// [`crate::landlock::LandlockFile`]
        LandlockFile = 223,
        /// [`crate::membership::Login`]
        Login = 224,
        /// [`crate::membership::CgroupV1`]
        CgroupV1 = 225,
        /// [`crate::membership::Autogroup`]
        Autogroup = 226,
        /// [`crate::ties::Ties`]
        Ties = 227,
        /// [`crate::ties::Homefs`]
        Homefs = 228,
        /// [`crate::filesync::CopiedRoot`]
        CopiedRoot = 230,
        /// [`crate::filesync::CopiedNode`]
        CopiedNode = 231,
        /// [`crate::filesync::Database`]
        Database = 232,
        /// [`crate::vdso::Vdso`]
        Vdso = 233,
        /// [`crate::vdso::VvarWord`]
        VvarWord = 234,
        /// [`crate::vdso::VdsoCall`]
        VdsoCall = 235,
        /// [`crate::filesync::Installed`]
        Installed = 236,
        /// [`crate::container::Console`]
        Console = 237,
        /// [`crate::container::ContainerOutput`]
        ContainerOutput = 238,
        /// [`crate::container::EtcFile`]
        EtcFile = 239,
        /// [`crate::mount::NodeXattr`]
        NodeXattr = 248,
        /// [`crate::mount::BindDigest`]
        BindDigest = 249,
        /// [`crate::cred::Account`]
        Account = 260,
        /// [`crate::filesync::Workload`]
        Workload = 261,
        /// [`crate::filesync::FileRule`]
        FileRule = 262,
        /// [`crate::unix::SocketLink`]
        SocketLink = 263,
        /// [`crate::inet::SocketCause`]
        SocketCause = 264,
        /// [`crate::thread::CpuOrigin`]
        CpuOrigin = 265,
        /// [`crate::mount::MountWitnesses`]
        MountWitnesses = 266,
        /// [`crate::selinux::SelinuxContext`]
        SelinuxContext = 267,
        /// [`crate::selinux::SelinuxSocket`]
        SelinuxSocket = 268,
    }
}

/// A fixed structure that is the payload, or the beginning of the payload, of one kind of record.
pub trait Payload: FromBytes + IntoBytes + KnownLayout + Immutable + Unaligned {
    /// The kind whose payload this is.
    const KIND: Kind;
    /// The version of the structure.
    const VERSION: u8 = 1;
    /// Whether bytes may follow the structure.
    const TAIL: bool = false;
    /// Whether a reader that does not know the kind must refuse the stream. Otherwise it skips the record.
    const CRITICAL: bool = true;

    /// Whether every reserved byte is zero.
    fn reserved_is_zero(&self) -> bool;
}

/// Why a record cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The stream ends inside a header or a payload.
    Truncated,
    /// A length is over [`MAX_PAYLOAD`].
    TooLong,
    /// A critical record of a kind that this version does not know.
    UnknownKind(u16),
    /// A record of a known kind in a version that this version does not know.
    UnknownVersion(u16, u8),
    /// A reserved byte or flag is not zero.
    Reserved(u16),
    /// The payload is shorter or longer than its kind allows.
    Size(u16),
    /// The payload was asked for as another kind.
    WrongKind(u16),
}

/// A destination for encoded records, such as a `KVec` or a `Vec`.
pub trait Sink {
    /// The error when no more bytes fit.
    type Error;
    /// Appends `bytes`.
    fn put(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;
}

/// Appends one record to `sink`. `tail` must be empty unless `T::TAIL`.
pub fn write<T: Payload, S: Sink>(sink: &mut S, payload: &T, tail: &[u8]) -> Result<(), S::Error> {
    debug_assert!(T::TAIL || tail.is_empty());
    let length = size_of::<T>().saturating_add(tail.len());
    let header = RecordHeader {
        kind: U16::new(T::KIND as u16),
        version: T::VERSION,
        flags: if T::CRITICAL { FLAG_CRITICAL } else { 0 },
        length: U32::new(u32::try_from(length).unwrap_or(u32::MAX)),
    };
    sink.put(header.as_bytes())?;
    sink.put(payload.as_bytes())?;
    sink.put(tail)
}

/// One record of a stream, its payload not yet interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The kind.
    pub kind: Kind,
    /// Version of the payload's structure.
    pub version: u8,
    /// The payload, tail included.
    pub payload: &'a [u8],
    /// Header and payload together, to pass the record on as it is.
    pub bytes: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns the payload as a `T`, and the tail after it.
    pub fn parse<T: Payload>(&self) -> Result<(&'a T, &'a [u8]), DecodeError> {
        let kind = self.kind as u16;
        if self.kind != T::KIND {
            return Err(DecodeError::WrongKind(kind));
        }
        if self.version != T::VERSION {
            return Err(DecodeError::UnknownVersion(kind, self.version));
        }
        let (value, tail) =
            T::ref_from_prefix(self.payload).map_err(|_| DecodeError::Size(kind))?;
        if !T::TAIL && !tail.is_empty() {
            return Err(DecodeError::Size(kind));
        }
        if !value.reserved_is_zero() {
            return Err(DecodeError::Reserved(kind));
        }
        Ok((value, tail))
    }
}

/// Reads the records of a stream in their order. Ends after the first error.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads `bytes`, which begin with a record.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    fn step(&mut self) -> Result<Option<Record<'a>>, DecodeError> {
        loop {
            if self.rest.is_empty() {
                return Ok(None);
            }
            let whole = self.rest;
            let (header, rest) =
                RecordHeader::ref_from_prefix(whole).map_err(|_| DecodeError::Truncated)?;
            let length = header.length.get() as usize;
            if length > MAX_PAYLOAD {
                return Err(DecodeError::TooLong);
            }
            let (payload, rest) = rest
                .split_at_checked(length)
                .ok_or(DecodeError::Truncated)?;
            let size = size_of::<RecordHeader>().saturating_add(length);
            let bytes = whole.get(..size).ok_or(DecodeError::Truncated)?;
            let number = header.kind.get();
            if header.flags & !FLAG_CRITICAL != 0 {
                return Err(DecodeError::Reserved(number));
            }
            self.rest = rest;
            match Kind::from_wire(number) {
                Some(kind) => {
                    return Ok(Some(Record {
                        kind,
                        version: header.version,
                        payload,
                        bytes,
                    }));
                }
                None if header.flags & FLAG_CRITICAL != 0 => {
                    return Err(DecodeError::UnknownKind(number));
                }
                None => {}
            }
        }
    }
}

impl<'a> Iterator for Reader<'a> {
    type Item = Result<Record<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.step() {
            Ok(record) => record.map(Ok),
            Err(error) => {
                self.rest = &[];
                Some(Err(error))
            }
        }
    }
}

/// Declares that a structure is the payload of a kind.
macro_rules! payload {
    ($type:ty, $kind:ident $(, tail = $tail:literal)? $(, critical = $critical:literal)? $(, reserved = $($field:ident).+)?) => {
        impl $crate::record::Payload for $type {
            const KIND: $crate::record::Kind = $crate::record::Kind::$kind;
            $(const TAIL: bool = $tail;)?
            $(const CRITICAL: bool = $critical;)?
            fn reserved_is_zero(&self) -> bool {
                true $(&& zerocopy::IntoBytes::as_bytes(&self.$($field).+).iter().all(|byte| *byte == 0))?
            }
        }
    };
}
pub(crate) use payload;
