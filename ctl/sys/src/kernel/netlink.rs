// SPDX-License-Identifier: GPL-2.0
//! The generic netlink client of the module. Each connection is one blocking socket.

use crate::kernel::message::Attributes;
use crate::kernel::message::Message;
use crate::kernel::message::Messages;
use crate::kernel::request::Problem;
use crate::kernel::request::Request;
use crate::kernel::request::CONTROL_FAMILY;
use crate::kernel::Device;
use crate::kernel::Kernel;
use crate::kernel::KernelError;
use crate::kernel::ModuleInfo;
use crate::kernel::SessionInfo;
use neli::consts::genl::CtrlAttr;
use neli::consts::genl::CtrlCmd;
use neli::consts::nl::NlmF;
use neli::consts::socket::Msg;
use neli::consts::socket::NlFamily;
use neli::socket::NlSocket;
use neli::utils::Groups;
use pmig_proto::MigrationId;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Command;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;
use pmig_wire::netlink::FAMILY;
use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// A dump datagram has up to 64 KiB, and an error echoes the request before its extack message.
const RECEIVE_BUFFER: usize = 256 * 1024;
/// Maximum size of a record stream. A larger one means that the module is malfunctioning.
const MAX_RECORDS: usize = 256 * 1024 * 1024;

/// Opens netlink connections to the module of this host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Netlink;

impl Device for Netlink {
    fn open(&self) -> Result<Box<dyn Kernel>, KernelError> {
        Ok(Box::new(NetlinkKernel::connect()?))
    }
}

/// Opens a socket with a random port ID, so that IDs are not reused.
///
/// The module ends the sessions of a socket when it is notified that the port ID was released, which happens only after
/// the ID is free again (`netlink_release()`, net/netlink/af_netlink.c). Autobind would give the process's PID to
/// consecutive sockets (`netlink_autobind()`), and closing one would end the sessions of the next.
fn connect() -> io::Result<NlSocket> {
    /// Above all PIDs, and below the negative IDs that autobind picks.
    const PORT_IDS: Range<u32> = 1 << 22..1 << 31;
    loop {
        let random = getrandom::u32().map_err(io::Error::other)?;
        let number = PORT_IDS.start + random % (PORT_IDS.end - PORT_IDS.start);
        match NlSocket::connect(NlFamily::Generic, Some(number), Groups::empty()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
}

/// A connection to the module of this host.
pub struct NetlinkKernel {
    socket: NlSocket,
    family: u16,
    sequence: u32,
    buffer: Vec<u8>,
    /// The reply to the last request, if that was the hello of [`Self::connect`].
    greeting: Option<ModuleInfo>,
}

impl fmt::Debug for NetlinkKernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetlinkKernel")
            .field("family", &self.family)
            .finish_non_exhaustive()
    }
}

impl NetlinkKernel {
    /// Connects, and checks that the module is loaded and [usable](ModuleInfo::is_usable).
    pub fn connect() -> Result<Self, KernelError> {
        let mut kernel = Self::connect_any_version()?;
        let greeting = kernel.greet()?;
        if !greeting.is_usable() {
            let ModuleInfo { version, abi, .. } = greeting;
            return Err(KernelError::Version { version, abi });
        }
        kernel.greeting = Some(greeting);
        Ok(kernel)
    }

    /// Connects without checking the version, so that any module can be queried for it.
    pub fn connect_any_version() -> Result<Self, KernelError> {
        let socket = connect()?;
        socket.enable_ext_ack(true)?;
        let mut kernel = Self {
            socket,
            family: 0,
            sequence: 0,
            buffer: vec![0; RECEIVE_BUFFER],
            greeting: None,
        };
        kernel.family = kernel.resolve()?;
        Ok(kernel)
    }

    fn resolve(&mut self) -> Result<u16, KernelError> {
        let mut name = FAMILY.as_bytes().to_vec();
        name.push(0);
        let request = Request::raw(CtrlCmd::Getfamily.into())
            .raw_attribute(CtrlAttr::FamilyName.into(), name);
        let mut family = None;
        let answer = self.exchange(CONTROL_FAMILY, NlmF::empty(), request, |attributes| {
            family = attributes
                .raw(CtrlAttr::FamilyId.into())
                .and_then(|id| id.try_into().ok())
                .map(u16::from_ne_bytes);
            Ok(())
        });
        match answer {
            Err(Problem::Refused {
                errno: libc::ENOENT,
                ..
            }) => Err(KernelError::NotLoaded),
            Err(problem) => Err(problem.of(Command::Hello)),
            Ok(()) => family.ok_or(KernelError::Malformed {
                command: Command::Hello,
                problem: "no family",
            }),
        }
    }

    /// Sends a request and passes the attributes of each reply to `answer`, until the ACK or `NLMSG_DONE`. Without `flags`,
    /// one reply or an error ends it.
    fn exchange(
        &mut self,
        family: u16,
        flags: NlmF,
        request: Request,
        mut answer: impl FnMut(Attributes) -> Result<(), &'static str>,
    ) -> Result<(), Problem> {
        (self.sequence, self.greeting) = (self.sequence.wrapping_add(1).max(1), None);
        let expected = self.sequence;
        let bytes = request.encode(family, NlmF::REQUEST | flags, expected)?;
        retry(|| self.socket.send(&bytes, Msg::empty()))?;
        loop {
            let (length, _) = retry(|| self.socket.recv(&mut self.buffer, Msg::TRUNC))?;
            let datagram = self
                .buffer
                .get(..length)
                .ok_or(Problem::Malformed("the reply is too long"))?;
            for message in Messages::new(datagram) {
                match message.map_err(|_| Problem::Malformed("the reply is truncated"))? {
                    Message::Payload {
                        sequence,
                        attributes,
                    } if sequence == expected => {
                        answer(attributes).map_err(Problem::Malformed)?;
                        if flags == NlmF::empty() {
                            return Ok(());
                        }
                    }
                    Message::Ack {
                        sequence,
                        errno,
                        text,
                    }
                    | Message::Done {
                        sequence,
                        errno,
                        text,
                    } if sequence == expected => {
                        return if errno == 0 {
                            Ok(())
                        } else {
                            Err(Problem::Refused { errno, text })
                        };
                    }
                    // A reply to an earlier request that failed halfway.
                    _ => {}
                }
            }
        }
    }

    /// See [`Kernel::hello`].
    pub(super) fn greet(&mut self) -> Result<ModuleInfo, KernelError> {
        if let Some(greeting) = self.greeting.take() {
            return Ok(greeting);
        }
        self.call(Request::new(Command::Hello), |attributes| {
            Some(ModuleInfo {
                abi: attributes.u32(Attribute::Abi)?,
                version: attributes.string(Attribute::ModuleVersion)?,
                release: attributes.string(Attribute::Release)?,
                harvested: attributes.u32(Attribute::Harvested).unwrap_or(0),
            })
        })
    }

    /// See [`Kernel::status`].
    pub(super) fn sessions(&mut self) -> Result<Vec<SessionInfo>, KernelError> {
        let mut sessions = Vec::new();
        self.exchange(
            self.family,
            NlmF::DUMP,
            Request::new(Command::Status),
            |attributes| {
                sessions.push(session_info(&attributes).ok_or("a session without its attributes")?);
                Ok(())
            },
        )
        .map_err(|problem| problem.of(Command::Status))?;
        Ok(sessions)
    }

    /// Sends a command that has one reply, and decodes the reply with `read`.
    pub(super) fn call<T>(
        &mut self,
        request: Request,
        read: impl Fn(&Attributes) -> Option<T>,
    ) -> Result<T, KernelError> {
        let command = request.command;
        let mut result = None;
        self.exchange(self.family, NlmF::empty(), request, |attributes| {
            result = Some(read(&attributes).ok_or("an attribute is missing")?);
            Ok(())
        })
        .map_err(|problem| problem.of(command))?;
        result.ok_or(KernelError::Malformed {
            command,
            problem: "no reply",
        })
    }

    /// Sends a command for which the module installs a file descriptor in this process, and returns that.
    #[expect(unsafe_code)]
    pub(super) fn call_for_descriptor(&mut self, request: Request) -> Result<OwnedFd, KernelError> {
        let number = self.call(request, |attributes| attributes.u32(Attribute::Socket))?;
        // SAFETY: the module has just installed this descriptor and names it only in this reply (kmod/pmig.yaml), so
        // nothing else owns it.
        Ok(unsafe { OwnedFd::from_raw_fd(number as i32) })
    }

    /// Creates the file of a [`crate::lease_set::LeaseSet`].
    pub(crate) fn lease_set(&mut self) -> Result<OwnedFd, KernelError> {
        let request = Request::new(Command::TrackShmem);
        self.call_for_descriptor(request.u32(Attribute::Kind, pmig_wire::lease::KIND))
    }

    /// Returns the records of the Landlock layers of a thread, and of their rules.
    pub fn landlock_domain(&mut self, tid: u32) -> Result<Vec<u8>, KernelError> {
        self.records(Request::new(Command::Survey).u32(Attribute::Tid, tid))
    }

    /// Sends a command that has no reply.
    pub(super) fn execute(&mut self, request: Request) -> Result<(), KernelError> {
        let command = request.command;
        self.exchange(self.family, NlmF::ACK, request, |_| Ok(()))
            .map_err(|problem| problem.of(command))
    }

    /// Sends a dump request and returns the concatenated records.
    pub(super) fn records(&mut self, request: Request) -> Result<Vec<u8>, KernelError> {
        let command = request.command;
        let mut records = Vec::new();
        self.exchange(self.family, NlmF::DUMP, request, |attributes| {
            for (number, value) in attributes.iter() {
                if number == Attribute::Records as u16 {
                    if records.len().saturating_add(value.len()) > MAX_RECORDS {
                        return Err("too many records");
                    }
                    records.extend_from_slice(value);
                }
            }
            Ok(())
        })
        .map_err(|problem| problem.of(command))?;
        Ok(records)
    }
}

impl Kernel for NetlinkKernel {
    fn netlink(&mut self) -> Result<&mut NetlinkKernel, KernelError> {
        Ok(self)
    }
}

fn session_info(attributes: &Attributes) -> Option<SessionInfo> {
    Some(SessionInfo {
        session: attributes.u32(Attribute::Session)?,
        role: Role::from_wire(attributes.u8(Attribute::Role)?)?,
        state: SessionState::from_wire(attributes.u8(Attribute::State)?)?,
        migration: MigrationId::from_bytes(attributes.get(Attribute::Migration)?.try_into().ok()?),
        pid: attributes.u32(Attribute::Pid).unwrap_or(0),
        threads: attributes.u32(Attribute::Threads).unwrap_or(0),
        owned: attributes.u8(Attribute::Owned).unwrap_or(0) != 0,
    })
}

fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

#[test]
fn port_ids_are_not_reused() {
    let number = || connect().and_then(|socket| socket.pid()).expect("a socket");
    let (one, other) = (number(), number());
    assert!(one != other && one.min(other) >= 1 << 22, "{one} {other}");
}
