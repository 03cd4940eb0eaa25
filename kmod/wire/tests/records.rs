// SPDX-License-Identifier: GPL-2.0
//! The record reader: valid records round-trip, invalid ones are rejected, and no input causes a panic.

use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;
use pmig_wire::apparmor::FileLabel;
use pmig_wire::apparmor::Label;
use pmig_wire::apparmor::Profile;
use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::bpf::BpfData;
use pmig_wire::bpf::BpfMap;
use pmig_wire::cgroup::ControlGroup;
use pmig_wire::cgroup::OwnGroup;
use pmig_wire::container::Console;
use pmig_wire::container::Container;
use pmig_wire::container::ContainerOutput;
use pmig_wire::container::EtcFile;
use pmig_wire::cred::Account;
use pmig_wire::cred::Credentials;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::EpollPolling;
use pmig_wire::event::Eventfd;
use pmig_wire::event::Fanotify;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::Inotify;
use pmig_wire::event::InotifyWatch;
use pmig_wire::event::Signalfd;
use pmig_wire::event::Timerfd;
use pmig_wire::file::Descriptor;
use pmig_wire::file::DetachedLock;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::FormerName;
use pmig_wire::file::PipeData;
use pmig_wire::filesync::Access;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::Blocks;
use pmig_wire::filesync::Build;
use pmig_wire::filesync::CopiedNode;
use pmig_wire::filesync::CopiedRoot;
use pmig_wire::filesync::Database;
use pmig_wire::filesync::Directory;
use pmig_wire::filesync::FileRule;
use pmig_wire::filesync::Installed;
use pmig_wire::filesync::Remnant;
use pmig_wire::filesync::Workload;
use pmig_wire::fown::FileOwner;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::FifoData;
use pmig_wire::hugetlb::HugeFile;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::SocketCause;
use pmig_wire::inet::SocketOption;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::Translation;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingHandle;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::KernelText;
use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockRule;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::membership::Autogroup;
use pmig_wire::membership::CgroupV1;
use pmig_wire::membership::Login;
use pmig_wire::mempolicy::FilePolicy;
use pmig_wire::mempolicy::MemoryPolicy;
use pmig_wire::mempolicy::PolicyMode;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::Inherited;
use pmig_wire::mm::LeftBehind;
use pmig_wire::mm::Memory;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::SentAhead;
use pmig_wire::mm::Vma;
use pmig_wire::mount::BindDigest;
use pmig_wire::mount::Mount;
use pmig_wire::mount::MountNode;
use pmig_wire::mount::MountWitnesses;
use pmig_wire::mount::NodeXattr;
use pmig_wire::mount::Space;
use pmig_wire::mount::SpacePath;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueMessage;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::namespace::Boot;
use pmig_wire::namespace::HostNames;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::NetworkSetup;
use pmig_wire::namespace::OwnNamespace;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::netlink::Command;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::packet::PacketMembership;
use pmig_wire::packet::PacketSocket;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::process::Clocks;
use pmig_wire::process::InnerNumbers;
use pmig_wire::process::Limits;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::process::Zombie;
use pmig_wire::ptrace::Trace;
use pmig_wire::record;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::record::Sink;
use pmig_wire::record::MAX_PAYLOAD;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::segment::Segment;
use pmig_wire::selinux::SelinuxContext;
use pmig_wire::selinux::SelinuxSocket;
use pmig_wire::service::Service;
use pmig_wire::signal::Action;
use pmig_wire::signal::Pending;
use pmig_wire::syslog::LogSocket;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::QueuedMessage;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SemaphoreUndo;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::thread::Apart;
use pmig_wire::thread::CpuOrigin;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::IoContext;
use pmig_wire::thread::Placement;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::ties::Homefs;
use pmig_wire::ties::Ties;
use pmig_wire::timer;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalData;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tun::Tun;
use pmig_wire::unix::SocketLink;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixPeer;
use pmig_wire::unix::UnixPending;
use pmig_wire::unix::UnixPlace;
use pmig_wire::unix::UnixSocket;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use pmig_wire::vdso::Vdso;
use pmig_wire::vdso::VdsoCall;
use pmig_wire::vdso::VvarWord;
use proptest::prelude::*;
use std::convert::Infallible;
use zerocopy::FromZeros;

struct Bytes(Vec<u8>);

impl Sink for Bytes {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn record<T: Payload>(payload: &T, tail: &[u8]) -> Vec<u8> {
    let mut bytes = Bytes(Vec::new());
    record::write(&mut bytes, payload, tail).expect("infallible");
    bytes.0
}

fn read(bytes: &[u8]) -> Result<Vec<Record<'_>>, DecodeError> {
    Reader::new(bytes).collect()
}

/// A header and a payload, with nothing checked.
fn raw(kind: u16, version: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = kind.to_le_bytes().to_vec();
    bytes.extend([version, flags]);
    bytes.extend((payload.len() as u32).to_le_bytes());
    bytes.extend(payload);
    bytes
}

/// Parses a record as what it says that it is.
fn parse(record: &Record<'_>) -> Result<(), DecodeError> {
    match record.kind {
        Kind::Process => record.parse::<Process>().map(drop),
        Kind::Limits => record.parse::<Limits>().map(drop),
        Kind::Clocks => record.parse::<Clocks>().map(drop),
        Kind::Namespaces => record.parse::<Namespaces>().map(drop),
        Kind::Sharing => record.parse::<Sharing>().map(drop),
        Kind::Zombie => record.parse::<Zombie>().map(drop),
        Kind::Tun => record.parse::<Tun>().map(drop),
        Kind::InnerNumbers => record.parse::<InnerNumbers>().map(drop),
        Kind::Inherited => record.parse::<Inherited>().map(drop),
        Kind::SentAhead => record.parse::<SentAhead>().map(drop),
        Kind::LeftBehind => record.parse::<LeftBehind>().map(drop),
        Kind::LandlockDomain => record.parse::<LandlockDomain>().map(drop),
        Kind::LandlockRule => record.parse::<LandlockRule>().map(drop),
        Kind::LandlockThread => record.parse::<LandlockThread>().map(drop),
        Kind::LandlockFile => record.parse::<LandlockFile>().map(drop),
        Kind::Login => record.parse::<Login>().map(drop),
        Kind::CgroupV1 => record.parse::<CgroupV1>().map(drop),
        Kind::Autogroup => record.parse::<Autogroup>().map(drop),
        Kind::Ties => record.parse::<Ties>().map(drop),
        Kind::Homefs => record.parse::<Homefs>().map(drop),
        Kind::Vdso => record.parse::<Vdso>().map(drop),
        Kind::VvarWord => record.parse::<VvarWord>().map(drop),
        Kind::VdsoCall => record.parse::<VdsoCall>().map(drop),
        Kind::Console => record.parse::<Console>().map(drop),
        Kind::ContainerOutput => record.parse::<ContainerOutput>().map(drop),
        Kind::EtcFile => record.parse::<EtcFile>().map(drop),
        Kind::NodeXattr => record.parse::<NodeXattr>().map(drop),
        Kind::BindDigest => record.parse::<BindDigest>().map(drop),
        Kind::Installed => record.parse::<Installed>().map(drop),
        Kind::ProcessUsage => record.parse::<ProcessUsage>().map(drop),
        Kind::Memory => record.parse::<Memory>().map(drop),
        Kind::Vma => record.parse::<Vma>().map(drop),
        Kind::GuardRegion => record.parse::<GuardRegion>().map(drop),
        Kind::ProtectionKeys => record.parse::<ProtectionKeys>().map(drop),
        Kind::MemoryPolicy => record.parse::<MemoryPolicy>().map(drop),
        Kind::File => record.parse::<File>().map(drop),
        Kind::Descriptor => record.parse::<Descriptor>().map(drop),
        Kind::PipeData => record.parse::<PipeData>().map(drop),
        Kind::Eventfd => record.parse::<Eventfd>().map(drop),
        Kind::Signalfd => record.parse::<Signalfd>().map(drop),
        Kind::Timerfd => record.parse::<Timerfd>().map(drop),
        Kind::EpollEntry => record.parse::<EpollEntry>().map(drop),
        Kind::FileLock => record.parse::<FileLock>().map(drop),
        Kind::Thread => record.parse::<Thread>().map(drop),
        Kind::Registers => record.parse::<Registers>().map(drop),
        Kind::Restart => record.parse::<Restart>().map(drop),
        Kind::Placement => record.parse::<Placement>().map(drop),
        Kind::Apart => record.parse::<Apart>().map(drop),
        Kind::Deadline => record.parse::<Deadline>().map(drop),
        Kind::Ended => record.parse::<Ended>().map(drop),
        Kind::ThreadUsage => record.parse::<ThreadUsage>().map(drop),
        Kind::Credentials => record.parse::<Credentials>().map(drop),
        Kind::SeccompFilter => record.parse::<SeccompFilter>().map(drop),
        Kind::Seccomp => record.parse::<Seccomp>().map(drop),
        Kind::Segment => record.parse::<Segment>().map(drop),
        Kind::SyscallDispatch => record.parse::<SyscallDispatch>().map(drop),
        Kind::SignalAction => record.parse::<Action>().map(drop),
        Kind::PendingSignal => record.parse::<Pending>().map(drop),
        Kind::IntervalTimer => record.parse::<IntervalTimer>().map(drop),
        Kind::PosixTimer => record.parse::<PosixTimer>().map(drop),
        Kind::Contents => record.parse::<Contents>().map(drop),
        Kind::FifoData => record.parse::<FifoData>().map(drop),
        Kind::TerminalFile => record.parse::<TerminalFile>().map(drop),
        Kind::Terminal => record.parse::<Terminal>().map(drop),
        Kind::TerminalData => record.parse::<TerminalData>().map(drop),
        Kind::ControllingTerminal => record.parse::<ControllingTerminal>().map(drop),
        Kind::UnixSocket => record.parse::<UnixSocket>().map(drop),
        Kind::UnixMessage => record.parse::<UnixMessage>().map(drop),
        Kind::UnixPeer => record.parse::<UnixPeer>().map(drop),
        Kind::UnixFile => record.parse::<UnixFile>().map(drop),
        Kind::UnixPlace => record.parse::<UnixPlace>().map(drop),
        Kind::SocketLink => record.parse::<SocketLink>().map(drop),
        Kind::UnixPending => record.parse::<UnixPending>().map(drop),
        Kind::SocketCause => record.parse::<SocketCause>().map(drop),
        Kind::CpuOrigin => record.parse::<CpuOrigin>().map(drop),
        Kind::MountWitnesses => record.parse::<MountWitnesses>().map(drop),
        Kind::SelinuxContext => record.parse::<SelinuxContext>().map(drop),
        Kind::SelinuxSocket => record.parse::<SelinuxSocket>().map(drop),
        Kind::InetShutdown => record.parse::<InetShutdown>().map(drop),
        Kind::LogSocket => record.parse::<LogSocket>().map(drop),
        Kind::HostNames => record.parse::<HostNames>().map(drop),
        Kind::UserNamespace => record.parse::<UserNamespace>().map(drop),
        Kind::OwnNamespace => record.parse::<OwnNamespace>().map(drop),
        Kind::NetworkDevice => record.parse::<NetworkDevice>().map(drop),
        Kind::NetworkSetup => record.parse::<NetworkSetup>().map(drop),
        Kind::Account => record.parse::<Account>().map(drop),
        Kind::Workload => record.parse::<Workload>().map(drop),
        Kind::FileRule => record.parse::<FileRule>().map(drop),
        Kind::Service => record.parse::<Service>().map(drop),
        Kind::Container => record.parse::<Container>().map(drop),
        Kind::ControlGroup => record.parse::<ControlGroup>().map(drop),
        Kind::Mount => record.parse::<Mount>().map(drop),
        Kind::MountNode => record.parse::<MountNode>().map(drop),
        Kind::FileOwner => record.parse::<FileOwner>().map(drop),
        Kind::Pidfd => record.parse::<Pidfd>().map(drop),
        Kind::PidfdInode => record.parse::<PidfdInode>().map(drop),
        Kind::Boot => record.parse::<Boot>().map(drop),
        Kind::EpollPolling => record.parse::<EpollPolling>().map(drop),
        Kind::Fanotify => record.parse::<Fanotify>().map(drop),
        Kind::FanotifyMark => record.parse::<FanotifyMark>().map(drop),
        Kind::Inotify => record.parse::<Inotify>().map(drop),
        Kind::InotifyWatch => record.parse::<InotifyWatch>().map(drop),
        Kind::SharedMemory => record.parse::<SharedMemory>().map(drop),
        Kind::SemaphoreSet => record.parse::<SemaphoreSet>().map(drop),
        Kind::SemaphoreUndo => record.parse::<SemaphoreUndo>().map(drop),
        Kind::MessageQueue => record.parse::<MessageQueue>().map(drop),
        Kind::QueuedMessage => record.parse::<QueuedMessage>().map(drop),
        Kind::BpfMap => record.parse::<BpfMap>().map(drop),
        Kind::BpfData => record.parse::<BpfData>().map(drop),
        Kind::Mqueue => record.parse::<Mqueue>().map(drop),
        Kind::MqueueMessage => record.parse::<MqueueMessage>().map(drop),
        Kind::MqueueNotification => record.parse::<MqueueNotification>().map(drop),
        Kind::Trace => record.parse::<Trace>().map(drop),
        Kind::Ring => record.parse::<Ring>().map(drop),
        Kind::RingData => record.parse::<RingData>().map(drop),
        Kind::RingSlot => record.parse::<RingSlot>().map(drop),
        Kind::RingHandle => record.parse::<RingHandle>().map(drop),
        Kind::RingGroup => record.parse::<RingGroup>().map(drop),
        Kind::RingMemory => record.parse::<RingMemory>().map(drop),
        Kind::RingCredentials => record.parse::<RingCredentials>().map(drop),
        Kind::RingPoller => record.parse::<RingPoller>().map(drop),
        Kind::AioContext => record.parse::<AioContext>().map(drop),
        Kind::AioEvents => record.parse::<AioEvents>().map(drop),
        Kind::Build => record.parse::<Build>().map(drop),
        Kind::Access => record.parse::<Access>().map(drop),
        Kind::Attribute => record.parse::<Attribute>().map(drop),
        Kind::Directory => record.parse::<Directory>().map(drop),
        Kind::Blocks => record.parse::<Blocks>().map(drop),
        Kind::Remnant => record.parse::<Remnant>().map(drop),
        Kind::CopiedRoot => record.parse::<CopiedRoot>().map(drop),
        Kind::CopiedNode => record.parse::<CopiedNode>().map(drop),
        Kind::Database => record.parse::<Database>().map(drop),
        Kind::HugeFile => record.parse::<HugeFile>().map(drop),
        Kind::KernelFile => record.parse::<KernelFile>().map(drop),
        Kind::KernelText => record.parse::<KernelText>().map(drop),
        Kind::DetachedLock => record.parse::<DetachedLock>().map(drop),
        Kind::FormerName => record.parse::<FormerName>().map(drop),
        Kind::Label => record.parse::<Label>().map(drop),
        Kind::ThreadLabel => record.parse::<ThreadLabel>().map(drop),
        Kind::FileLabel => record.parse::<FileLabel>().map(drop),
        Kind::Profile => record.parse::<Profile>().map(drop),
        Kind::FilePolicy => record.parse::<FilePolicy>().map(drop),
        Kind::IoContext => record.parse::<IoContext>().map(drop),
        Kind::InetSocket => record.parse::<InetSocket>().map(drop),
        Kind::TcpConnection => record.parse::<TcpConnection>().map(drop),
        Kind::TcpData => record.parse::<TcpData>().map(drop),
        Kind::SocketOption => record.parse::<SocketOption>().map(drop),
        Kind::MovedAddress => record.parse::<MovedAddress>().map(drop),
        Kind::Space => record.parse::<Space>().map(drop),
        Kind::SpacePath => record.parse::<SpacePath>().map(drop),
        Kind::OwnGroup => record.parse::<OwnGroup>().map(drop),
        Kind::Translation => record.parse::<Translation>().map(drop),
        Kind::Datagram => record.parse::<Datagram>().map(drop),
        Kind::Group => record.parse::<Group>().map(drop),
        Kind::NetlinkSocket => record.parse::<NetlinkSocket>().map(drop),
        Kind::PacketSocket => record.parse::<PacketSocket>().map(drop),
        Kind::PacketMembership => record.parse::<PacketMembership>().map(drop),
    }
}

/// The size of each kind's structure, and whether bytes may follow it.
fn shape(kind: Kind) -> (usize, bool) {
    fn of<T: Payload>() -> (usize, bool) {
        (size_of::<T>(), T::TAIL)
    }
    match kind {
        Kind::Process => of::<Process>(),
        Kind::Limits => of::<Limits>(),
        Kind::Clocks => of::<Clocks>(),
        Kind::Namespaces => of::<Namespaces>(),
        Kind::Sharing => of::<Sharing>(),
        Kind::Zombie => of::<Zombie>(),
        Kind::Tun => of::<Tun>(),
        Kind::InnerNumbers => of::<InnerNumbers>(),
        Kind::Inherited => of::<Inherited>(),
        Kind::SentAhead => of::<SentAhead>(),
        Kind::LeftBehind => of::<LeftBehind>(),
        Kind::LandlockDomain => of::<LandlockDomain>(),
        Kind::LandlockRule => of::<LandlockRule>(),
        Kind::LandlockThread => of::<LandlockThread>(),
        Kind::LandlockFile => of::<LandlockFile>(),
        Kind::Login => of::<Login>(),
        Kind::CgroupV1 => of::<CgroupV1>(),
        Kind::Autogroup => of::<Autogroup>(),
        Kind::Ties => of::<Ties>(),
        Kind::Homefs => of::<Homefs>(),
        Kind::Vdso => of::<Vdso>(),
        Kind::VvarWord => of::<VvarWord>(),
        Kind::VdsoCall => of::<VdsoCall>(),
        Kind::Console => of::<Console>(),
        Kind::ContainerOutput => of::<ContainerOutput>(),
        Kind::EtcFile => of::<EtcFile>(),
        Kind::NodeXattr => of::<NodeXattr>(),
        Kind::BindDigest => of::<BindDigest>(),
        Kind::Installed => of::<Installed>(),
        Kind::ProcessUsage => of::<ProcessUsage>(),
        Kind::Memory => of::<Memory>(),
        Kind::Vma => of::<Vma>(),
        Kind::GuardRegion => of::<GuardRegion>(),
        Kind::ProtectionKeys => of::<ProtectionKeys>(),
        Kind::MemoryPolicy => of::<MemoryPolicy>(),
        Kind::File => of::<File>(),
        Kind::Descriptor => of::<Descriptor>(),
        Kind::PipeData => of::<PipeData>(),
        Kind::Eventfd => of::<Eventfd>(),
        Kind::Signalfd => of::<Signalfd>(),
        Kind::Timerfd => of::<Timerfd>(),
        Kind::EpollEntry => of::<EpollEntry>(),
        Kind::FileLock => of::<FileLock>(),
        Kind::Thread => of::<Thread>(),
        Kind::Registers => of::<Registers>(),
        Kind::Restart => of::<Restart>(),
        Kind::Placement => of::<Placement>(),
        Kind::Apart => of::<Apart>(),
        Kind::Deadline => of::<Deadline>(),
        Kind::Ended => of::<Ended>(),
        Kind::ThreadUsage => of::<ThreadUsage>(),
        Kind::Credentials => of::<Credentials>(),
        Kind::SeccompFilter => of::<SeccompFilter>(),
        Kind::Seccomp => of::<Seccomp>(),
        Kind::Segment => of::<Segment>(),
        Kind::SyscallDispatch => of::<SyscallDispatch>(),
        Kind::SignalAction => of::<Action>(),
        Kind::PendingSignal => of::<Pending>(),
        Kind::IntervalTimer => of::<IntervalTimer>(),
        Kind::PosixTimer => of::<PosixTimer>(),
        Kind::Contents => of::<Contents>(),
        Kind::FifoData => of::<FifoData>(),
        Kind::TerminalFile => of::<TerminalFile>(),
        Kind::Terminal => of::<Terminal>(),
        Kind::TerminalData => of::<TerminalData>(),
        Kind::ControllingTerminal => of::<ControllingTerminal>(),
        Kind::UnixSocket => of::<UnixSocket>(),
        Kind::UnixMessage => of::<UnixMessage>(),
        Kind::UnixPeer => of::<UnixPeer>(),
        Kind::UnixFile => of::<UnixFile>(),
        Kind::UnixPlace => of::<UnixPlace>(),
        Kind::SocketLink => of::<SocketLink>(),
        Kind::UnixPending => of::<UnixPending>(),
        Kind::SocketCause => of::<SocketCause>(),
        Kind::CpuOrigin => of::<CpuOrigin>(),
        Kind::MountWitnesses => of::<MountWitnesses>(),
        Kind::SelinuxContext => of::<SelinuxContext>(),
        Kind::SelinuxSocket => of::<SelinuxSocket>(),
        Kind::InetShutdown => of::<InetShutdown>(),
        Kind::LogSocket => of::<LogSocket>(),
        Kind::HostNames => of::<HostNames>(),
        Kind::UserNamespace => of::<UserNamespace>(),
        Kind::OwnNamespace => of::<OwnNamespace>(),
        Kind::NetworkDevice => of::<NetworkDevice>(),
        Kind::NetworkSetup => of::<NetworkSetup>(),
        Kind::Account => of::<Account>(),
        Kind::Workload => of::<Workload>(),
        Kind::FileRule => of::<FileRule>(),
        Kind::Service => of::<Service>(),
        Kind::Container => of::<Container>(),
        Kind::ControlGroup => of::<ControlGroup>(),
        Kind::Mount => of::<Mount>(),
        Kind::MountNode => of::<MountNode>(),
        Kind::FileOwner => of::<FileOwner>(),
        Kind::Pidfd => of::<Pidfd>(),
        Kind::PidfdInode => of::<PidfdInode>(),
        Kind::Boot => of::<Boot>(),
        Kind::EpollPolling => of::<EpollPolling>(),
        Kind::Fanotify => of::<Fanotify>(),
        Kind::FanotifyMark => of::<FanotifyMark>(),
        Kind::Inotify => of::<Inotify>(),
        Kind::InotifyWatch => of::<InotifyWatch>(),
        Kind::SharedMemory => of::<SharedMemory>(),
        Kind::SemaphoreSet => of::<SemaphoreSet>(),
        Kind::SemaphoreUndo => of::<SemaphoreUndo>(),
        Kind::MessageQueue => of::<MessageQueue>(),
        Kind::QueuedMessage => of::<QueuedMessage>(),
        Kind::BpfMap => of::<BpfMap>(),
        Kind::BpfData => of::<BpfData>(),
        Kind::Mqueue => of::<Mqueue>(),
        Kind::MqueueMessage => of::<MqueueMessage>(),
        Kind::MqueueNotification => of::<MqueueNotification>(),
        Kind::Trace => of::<Trace>(),
        Kind::Ring => of::<Ring>(),
        Kind::RingData => of::<RingData>(),
        Kind::RingSlot => of::<RingSlot>(),
        Kind::RingHandle => of::<RingHandle>(),
        Kind::RingGroup => of::<RingGroup>(),
        Kind::RingMemory => of::<RingMemory>(),
        Kind::RingCredentials => of::<RingCredentials>(),
        Kind::RingPoller => of::<RingPoller>(),
        Kind::AioContext => of::<AioContext>(),
        Kind::AioEvents => of::<AioEvents>(),
        Kind::Build => of::<Build>(),
        Kind::Access => of::<Access>(),
        Kind::Attribute => of::<Attribute>(),
        Kind::Directory => of::<Directory>(),
        Kind::Blocks => of::<Blocks>(),
        Kind::Remnant => of::<Remnant>(),
        Kind::CopiedRoot => of::<CopiedRoot>(),
        Kind::CopiedNode => of::<CopiedNode>(),
        Kind::Database => of::<Database>(),
        Kind::HugeFile => of::<HugeFile>(),
        Kind::KernelFile => of::<KernelFile>(),
        Kind::KernelText => of::<KernelText>(),
        Kind::DetachedLock => of::<DetachedLock>(),
        Kind::FormerName => of::<FormerName>(),
        Kind::Label => of::<Label>(),
        Kind::ThreadLabel => of::<ThreadLabel>(),
        Kind::FileLabel => of::<FileLabel>(),
        Kind::Profile => of::<Profile>(),
        Kind::FilePolicy => of::<FilePolicy>(),
        Kind::IoContext => of::<IoContext>(),
        Kind::InetSocket => of::<InetSocket>(),
        Kind::TcpConnection => of::<TcpConnection>(),
        Kind::TcpData => of::<TcpData>(),
        Kind::SocketOption => of::<SocketOption>(),
        Kind::MovedAddress => of::<MovedAddress>(),
        Kind::Space => of::<Space>(),
        Kind::SpacePath => of::<SpacePath>(),
        Kind::OwnGroup => of::<OwnGroup>(),
        Kind::Translation => of::<Translation>(),
        Kind::Datagram => of::<Datagram>(),
        Kind::Group => of::<Group>(),
        Kind::NetlinkSocket => of::<NetlinkSocket>(),
        Kind::PacketSocket => of::<PacketSocket>(),
        Kind::PacketMembership => of::<PacketMembership>(),
    }
}

#[test]
fn a_stream_is_read_in_order() {
    let mut bytes = record(&Process::new_zeroed(), b"");
    bytes.extend(record(&File::new_zeroed(), b"/a/path"));
    bytes.extend(record(&Vma::new_zeroed(), b""));
    let records = read(&bytes).expect("a good stream");
    let kinds: Vec<_> = records.iter().map(|record| record.kind).collect();
    assert_eq!(kinds, [Kind::Process, Kind::File, Kind::Vma]);
    let (_, path) = records[1].parse::<File>().expect("a file");
    assert_eq!(path, b"/a/path");
    let rejoined: Vec<u8> = records
        .iter()
        .flat_map(|record| record.bytes)
        .copied()
        .collect();
    assert_eq!(rejoined, bytes);
}

#[test]
fn an_unknown_kind_is_refused_if_critical_and_skipped_otherwise() {
    let mut bytes = raw(9999, 1, 0, b"whatever");
    bytes.extend(record(&PipeData::new_zeroed(), b""));
    assert_eq!(read(&bytes).map(|records| records.len()), Ok(1));
    let bytes = raw(9999, 1, record::FLAG_CRITICAL, b"whatever");
    assert_eq!(read(&bytes), Err(DecodeError::UnknownKind(9999)));
    assert_eq!(
        read(&raw(0, 1, record::FLAG_CRITICAL, b"")),
        Err(DecodeError::UnknownKind(0))
    );
}

#[test]
fn unknown_flags_and_long_payloads_are_refused() {
    assert_eq!(read(&raw(1, 1, 2, b"")), Err(DecodeError::Reserved(1)));
    let mut bytes = raw(1, 1, 1, b"");
    bytes[4..8].copy_from_slice(&(MAX_PAYLOAD as u32 + 1).to_le_bytes());
    bytes.resize(MAX_PAYLOAD * 2, 0);
    assert_eq!(read(&bytes), Err(DecodeError::TooLong));
}

#[test]
fn a_reader_ends_after_its_first_error() {
    let mut reader = Reader::new(&[1, 2, 3]);
    assert_eq!(reader.next(), Some(Err(DecodeError::Truncated)));
    assert_eq!(reader.next(), None);
}

#[test]
fn a_payload_is_parsed_only_as_what_it_is() {
    let bytes = record(&Vma::new_zeroed(), b"");
    let records = read(&bytes).expect("good");
    assert_eq!(
        records[0].parse::<Memory>().map(drop),
        Err(DecodeError::WrongKind(Kind::Vma as u16))
    );
    for kind in Kind::ALL {
        let (size, has_tail) = shape(kind);
        let number = kind as u16;
        let one = |version, length: usize| {
            let bytes = raw(number, version, 1, &vec![0; length]);
            parse(&read(&bytes).expect("a record")[0])
        };
        assert_eq!(one(1, size), Ok(()), "{kind:?}");
        assert_eq!(one(0, size), Err(DecodeError::UnknownVersion(number, 0)));
        assert_eq!(one(2, size), Err(DecodeError::UnknownVersion(number, 2)));
        assert_eq!(one(1, size - 1), Err(DecodeError::Size(number)));
        let longer = if has_tail {
            Ok(())
        } else {
            Err(DecodeError::Size(number))
        };
        assert_eq!(one(1, size + 1), longer, "{kind:?}");
    }
}

/// A byte that is neither a field's nor checked to be zero would be a hole for secrets.
#[test]
fn reserved_bytes_are_checked() {
    let reserved = [
        (Kind::Zombie, 3),
        (Kind::Vma, 2),
        (Kind::Inherited, 4),
        (Kind::SentAhead, 4),
        (Kind::LeftBehind, 4),
        (Kind::MemoryPolicy, 2),
        (Kind::File, 2),
        (Kind::Signalfd, 4),
        (Kind::Timerfd, 4),
        (Kind::FileLock, 4),
        (Kind::DetachedLock, 4),
        (Kind::Restart, 4),
        (Kind::SeccompFilter, 4),
        (Kind::Seccomp, 4),
        (Kind::SyscallDispatch, 4),
        (Kind::SignalAction, 4),
        (Kind::PendingSignal, 4),
        (Kind::IntervalTimer, 4),
        (Kind::FifoData, 4),
        (Kind::UnixMessage, 4),
        (Kind::UnixFile, 4),
        (Kind::EpollPolling, 1),
        (Kind::Mqueue, 4),
        (Kind::MqueueMessage, 4),
        (Kind::ThreadUsage, 4),
        (Kind::Trace, 4),
        (Kind::RingGroup, 4),
        (Kind::HugeFile, 3),
        (Kind::ThreadLabel, 4),
        (Kind::FilePolicy, 2),
    ];
    for kind in Kind::ALL {
        let (size, _) = shape(kind);
        let refused = (0..size)
            .filter(|index| {
                let mut payload = vec![0; size];
                payload[*index] = 1;
                let bytes = raw(kind as u16, 1, 1, &payload);
                let outcome = parse(&read(&bytes).expect("a record")[0]);
                assert!(outcome.is_ok() || outcome == Err(DecodeError::Reserved(kind as u16)));
                outcome.is_err()
            })
            .count();
        let expected = reserved
            .iter()
            .find(|(own, _)| *own == kind)
            .map_or(0, |(_, count)| *count);
        assert_eq!(refused, expected, "{kind:?}");
    }
}

#[test]
fn numbers_are_read_back_and_zero_is_none() {
    for kind in Kind::ALL {
        assert_eq!(Kind::from_wire(kind as u16), Some(kind));
    }
    for kind in FileKind::ALL {
        assert_eq!(FileKind::from_wire(kind as u16), Some(kind));
    }
    for kind in RestartKind::ALL {
        assert_eq!(RestartKind::from_wire(kind as u32), Some(kind));
    }
    for mode in PolicyMode::ALL {
        assert_eq!(PolicyMode::from_wire(mode as u8), Some(mode));
    }
    for command in Command::ALL {
        assert_eq!(Command::from_wire(command as u8), Some(command));
    }
    assert_eq!(Kind::from_wire(0), None);
    assert_eq!(FileKind::from_wire(0), None);
    assert_eq!(RestartKind::from_wire(0), None);
    assert_eq!(PolicyMode::from_wire(0), None);
    assert_eq!(Command::from_wire(0), None);
}

proptest! {
    #[test]
    fn what_is_written_is_read_back(inode: u64, tail in proptest::collection::vec(any::<u8>(), 0..300)) {
        let bytes = record(&PipeData { inode: inode.into() }, &tail);
        let records = read(&bytes).expect("a good stream");
        let (payload, rest) = records[0].parse::<PipeData>().expect("pipe data");
        prop_assert_eq!(payload.inode.get(), inode);
        prop_assert_eq!(rest, tail);
    }

    #[test]
    fn a_cut_stream_is_truncated(cut in 1usize..80) {
        let whole = record(&Process::new_zeroed(), b"");
        let bytes = &whole[..whole.len() - cut.min(whole.len() - 1)];
        prop_assert_eq!(read(bytes), Err(DecodeError::Truncated));
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let mut consumed = 0;
        for record in Reader::new(&bytes).map_while(Result::ok) {
            consumed += record.bytes.len();
            let _ = parse(&record);
        }
        prop_assert!(consumed <= bytes.len());
    }

    /// Bytes that look like records get further than noise does.
    #[test]
    fn any_records_are_parsed_or_refused(
        kind in 0u16..50,
        version in 0u8..3,
        flags in 0u8..3,
        payload in proptest::collection::vec(any::<u8>(), 0..300),
    ) {
        let bytes = raw(kind, version, flags, &payload);
        for record in Reader::new(&bytes).map_while(Result::ok) {
            let _ = parse(&record);
        }
    }
}

#[test]
fn clocks_of_cpu_time_have_the_form_of_the_kernel() {
    // CLOCK_PROCESS_CPUTIME_ID, CLOCK_THREAD_CPUTIME_ID, and what pthread_getcpuclockid() makes of thread 1234.
    assert_eq!(timer::cpu_clock(0, 2), -6_i32 as u32);
    assert_eq!(timer::cpu_clock(0, 6), -2_i32 as u32);
    assert_eq!(timer::cpu_clock(1234, 6), -9874_i32 as u32);
    for (clock, id) in [(-6_i32, 0), (-2, 0), (-9874, 1234)] {
        assert!(timer::is_cpu_clock(clock as u32));
        assert_eq!(timer::cpu_clock_id(clock as u32), id);
    }
    // Clocks of the host, and a clock that is a descriptor.
    for clock in [0, 1, 2, 3, 11, -5_i32 as u32] {
        assert!(!timer::is_cpu_clock(clock));
    }
}
