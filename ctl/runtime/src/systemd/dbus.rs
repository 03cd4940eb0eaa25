// SPDX-License-Identifier: GPL-2.0
//! A D-Bus connection to the private socket of a systemd manager. As for systemctl, no broker is involved, so it works
//! on hosts without one and late in a shutdown.
//!
//! zbus encodes and decodes the messages, but its `Connection` is not used: systemd sends with the well-known name
//! `org.freedesktop.systemd1` (`bus_on_connection()`, src/core/dbus.c), and zbus takes only a unique
//! name for a sender. A plain socket also needs no threads, which would inherit their creator's
//! namespaces.

use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::socket;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockType;
use nix::sys::socket::UnixAddr;
use pmig_sys::deadline::Deadline;
use pmig_sys::sync::lock;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::collections::HashMap;
use std::fmt;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;
use zbus::message;
use zbus::wire::serialized::Context;
use zbus::wire::serialized::Data;
use zbus::wire::LE;
use zbus::DynamicType;
use zbus::Message;
use zbus::OwnedObjectPath;
use zbus::OwnedVariant;
use zbus::Type;

/// Interface and object path of the manager.
pub(super) const MANAGER: &str = "org.freedesktop.systemd1.Manager";
pub(super) const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
/// Timeout of a method call, including the job that it queues.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a received message. A user controls what a user manager sends.
const MAX_MESSAGE_SIZE: usize = 4 << 20;
/// Size of a message header before its fields.
const FIXED_HEADER_SIZE: usize = 16;
/// Length of the server's reply to `AUTH`: `OK`, a GUID and CRLF.
const AUTH_REPLY_LENGTH: usize = 37;
/// Codes of header fields (D-Bus specification, "Message Format").
const MEMBER: u8 = 3;
const REPLY_SERIAL: u8 = 5;

/// Byte order, type, flags, version, length of the body and serial; then the header fields, or their length.
type Header<Fields> = (u8, u8, u8, u8, u32, u32, Fields);

/// A received message.
struct Received {
    kind: u8,
    fields: Vec<(u8, OwnedVariant)>,
    body: Vec<u8>,
}

impl Received {
    fn field(&self, code: u8) -> Option<&OwnedVariant> {
        let found = self.fields.iter().find(|field| field.0 == code);
        found.map(|(_, value)| value)
    }

    fn is(&self, signal: &str) -> bool {
        let member = self.field(MEMBER);
        member.is_some_and(|member| <&str>::try_from(member) == Ok(signal))
    }
}

pub(super) fn decode<T: DeserializeOwned + Type>(bytes: &[u8]) -> io::Result<T> {
    let data = Data::new(bytes, Context::new(LE, 0));
    let (value, _) = data.deserialize().map_err(io::Error::other)?;
    Ok(value)
}

/// What has been read, for the threads that wait for it.
#[derive(Default)]
struct Inbox {
    /// Whether a thread reads the next message.
    has_reader: bool,
    /// Why nothing more can be read or written.
    error: Option<(io::ErrorKind, String)>,
    /// By the serial of the call.
    replies: HashMap<u32, Received>,
    /// The results of the jobs that have finished, by object path. A private connection gets every signal without
    /// subscribing (`bus_foreach_bus()`, src/core/dbus.c).
    finished_jobs: HashMap<OwnedObjectPath, String>,
    has_begun_reload: bool,
}

impl Inbox {
    fn add(&mut self, received: Received) -> io::Result<()> {
        if let Some(serial) = received.field(REPLY_SERIAL) {
            let serial = u32::try_from(serial).map_err(io::Error::other)?;
            self.replies.insert(serial, received);
        } else if received.is("JobRemoved") {
            let (_id, job, _unit, result): (u32, OwnedObjectPath, String, String) =
                decode(&received.body)?;
            self.finished_jobs.insert(job, result);
        } else if received.is("Reloading") {
            self.has_begun_reload |= decode::<bool>(&received.body)?;
        }
        Ok(())
    }

    fn fail(&mut self, error: &io::Error) {
        self.error.get_or_insert((error.kind(), error.to_string()));
    }
}

/// An authenticated connection, which threads may share. It survives `daemon-reload`.
pub(super) struct Connection {
    stream: UnixStream,
    writing: Mutex<()>,
    inbox: Mutex<Inbox>,
    changed: Condvar,
}

impl fmt::Debug for Connection {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.fmt(to)
    }
}

impl Connection {
    /// Connects to the manager at `path`, which must run as `uid`, as must the calling thread.
    pub(super) fn open(path: &str, uid: u32) -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC;
        let socket = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        let stream = UnixStream::from(socket);
        // This also limits `connect`, which waits while the backlog is full.
        stream.set_write_timeout(Some(TIMEOUT))?;
        let address = UnixAddr::new(path)?;
        while let Err(errno) = socket::connect(stream.as_raw_fd(), &address) {
            if errno != nix::Error::EINTR {
                return Err(errno.into());
            }
        }
        if socket::getsockopt(&stream, PeerCredentials)?.uid() != uid {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        authenticate(&stream, uid)?;
        Ok(Self::new(stream))
    }

    fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            writing: Mutex::default(),
            inbox: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Returns whether it has not failed, and the manager has not hung up.
    pub(super) fn is_open(&self) -> bool {
        let mut entries = [PollFd::new(self.stream.as_fd(), PollFlags::empty())];
        lock(&self.inbox).error.is_none() && poll(&mut entries, PollTimeout::ZERO) == Ok(0)
    }

    /// Calls a method and returns the body of its reply.
    fn exchange(
        &self,
        method: (&str, &str, &str),
        arguments: &(impl Serialize + DynamicType),
    ) -> io::Result<Vec<u8>> {
        let serial = self.send(method, arguments)?;
        self.reply(serial)
    }

    /// Sends a method call, and returns its serial.
    pub(super) fn send(
        &self,
        (path, interface, method): (&str, &str, &str),
        arguments: &(impl Serialize + DynamicType),
    ) -> io::Result<u32> {
        let call = Message::method_call(path, method)
            .destination("org.freedesktop.systemd1")
            .interface(interface)
            .build(arguments)
            .map_err(io::Error::other)?;
        let _turn = lock(&self.writing);
        let written = (&self.stream).write_all(call.data().bytes());
        written.inspect_err(|error| lock(&self.inbox).fail(error))?;
        Ok(call.primary_header().serial_num().get())
    }

    /// Waits for the reply to a call, and returns its body.
    pub(super) fn reply(&self, serial: u32) -> io::Result<Vec<u8>> {
        let reply = self.wait(TIMEOUT, |inbox| inbox.replies.remove(&serial))?;
        match reply.kind == message::Type::MethodReturn as u8 {
            true => Ok(reply.body),
            false => Err(io::Error::other(decode::<String>(&reply.body)?)),
        }
    }

    /// Waits until the manager has begun a reload since this connection was opened, or else has replied to the call `serial`.
    /// Returns whether the reply is still to come.
    pub(super) fn await_reloading(&self, serial: u32) -> io::Result<bool> {
        let has_begun = self.wait(TIMEOUT, |inbox| {
            (inbox.has_begun_reload || inbox.replies.contains_key(&serial))
                .then(|| std::mem::take(&mut inbox.has_begun_reload))
        })?;
        match has_begun {
            true => Ok(true),
            false => self.reply(serial).map(|_| false),
        }
    }

    /// Waits at most `limit` until `take` finds something. One of the waiting threads reads for all.
    fn wait<T>(&self, limit: Duration, take: impl Fn(&mut Inbox) -> Option<T>) -> io::Result<T> {
        let (deadline, mut inbox) = (Deadline::after(limit), lock(&self.inbox));
        loop {
            if let Some(found) = take(&mut inbox) {
                return Ok(found);
            } else if let Some((kind, text)) = &inbox.error {
                return Err(io::Error::new(*kind, text.clone()));
            } else if deadline.has_passed() {
                return Err(io::ErrorKind::TimedOut.into());
            } else if inbox.has_reader {
                let woken = self.changed.wait_timeout(inbox, deadline.left());
                inbox = woken.unwrap_or_else(PoisonError::into_inner).0;
                continue;
            }
            inbox.has_reader = true;
            drop(inbox);
            let received = receive(&self.stream, deadline);
            inbox = lock(&self.inbox);
            inbox.has_reader = false;
            if let Err(error) = received.and_then(|own| own.map_or(Ok(()), |own| inbox.add(own))) {
                inbox.fail(&error);
            }
            self.changed.notify_all();
        }
    }

    /// Calls a method of `org.freedesktop.systemd1.Manager` and returns the body of its reply.
    pub(super) fn call_manager(
        &self,
        method: &str,
        arguments: &(impl Serialize + DynamicType),
    ) -> io::Result<Vec<u8>> {
        self.exchange((MANAGER_PATH, MANAGER, method), arguments)
    }

    /// Calls a method of the manager that queues a job, and returns the job's result once it has finished.
    pub(super) fn run_job(
        &self,
        method: &str,
        arguments: &(impl Serialize + DynamicType),
    ) -> io::Result<String> {
        let job: OwnedObjectPath = decode(&self.call_manager(method, arguments)?)?;
        // Another thread's call may have been merged into the same job.
        self.wait(TIMEOUT, |inbox| inbox.finished_jobs.get(&job).cloned())
    }

    /// Returns the properties of all interfaces of the object at `path`.
    pub(super) fn properties(&self, path: &str) -> io::Result<HashMap<String, OwnedVariant>> {
        let method = (path, "org.freedesktop.DBus.Properties", "GetAll");
        decode(&self.exchange(method, &"")?)
    }

    /// Returns one property of the object at `path`.
    pub(super) fn property(
        &self,
        path: &str,
        interface: &str,
        name: &str,
    ) -> io::Result<OwnedVariant> {
        let method = (path, "org.freedesktop.DBus.Properties", "Get");
        decode(&self.exchange(
            method,
            &(format!("org.freedesktop.systemd1.{interface}"), name),
        )?)
    }
}

fn authenticate(mut stream: &UnixStream, uid: u32) -> io::Result<()> {
    // The decimal digits of the UID, hex-encoded.
    let identity: String = uid
        .to_string()
        .chars()
        .flat_map(|digit| ['3', digit])
        .collect();
    // One write, as in sd-bus: the server then reads `BEGIN` apart from the first message.
    let request = format!("\0AUTH EXTERNAL {identity}\r\nBEGIN\r\n");
    stream.write_all(request.as_bytes())?;
    let (mut reply, deadline) = ([0; AUTH_REPLY_LENGTH], Deadline::after(TIMEOUT));
    let (mut reader, (status, guid)) = (Reader { stream, deadline }, reply.split_at_mut(3));
    reader.read_exact(status)?;
    match &*status == b"OK " {
        true => reader.read_exact(guid),
        false => Err(io::ErrorKind::PermissionDenied.into()),
    }
}

/// Returns the next message, or `None` if none has begun by the `deadline`.
fn receive(stream: &UnixStream, deadline: Deadline) -> io::Result<Option<Received>> {
    let (mut reader, mut bytes) = (Reader { stream, deadline }, vec![0; FIXED_HEADER_SIZE]);
    let count = match reader.read(&mut bytes) {
        Err(error)
            if [io::ErrorKind::TimedOut, io::ErrorKind::Interrupted].contains(&error.kind()) =>
        {
            return Ok(None)
        }
        count => count?,
    };
    // It may be for a thread that has more time.
    reader.deadline = Deadline::after(TIMEOUT);
    reader.read_exact(&mut bytes[count..])?;
    let (order, kind, _, _, body_length, _, fields_length): Header<u32> = decode(&bytes)?;
    let body_offset = (FIXED_HEADER_SIZE + fields_length as usize).next_multiple_of(8);
    let size = body_offset + body_length as usize;
    if order != b'l' || size > MAX_MESSAGE_SIZE {
        return Err(io::ErrorKind::InvalidData.into());
    }
    bytes.resize(size, 0);
    reader.read_exact(&mut bytes[FIXED_HEADER_SIZE..])?;
    let body = bytes.split_off(body_offset);
    let (.., fields): Header<Vec<(u8, OwnedVariant)>> = decode(&bytes)?;
    Ok(Some(Received { kind, fields, body }))
}

/// Its reads fail once the deadline has passed.
struct Reader<'a> {
    stream: &'a UnixStream,
    deadline: Deadline,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let rest = self.deadline.left();
            if rest.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.stream.set_read_timeout(Some(rest))?;
            match self.stream.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(id: u32) -> OwnedObjectPath {
        let path = format!("{MANAGER_PATH}/job/{id}");
        path.try_into().expect("a path")
    }

    #[test]
    fn finished_jobs_are_noted_with_a_well_known_name_as_sender() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        let signal = Message::signal(
            MANAGER_PATH,
            "org.freedesktop.systemd1.Manager",
            "JobRemoved",
        )
        .sender(":rg.freedesktop.systemd1")
        .build(&(7u32, job(7), "a.service", "failed"))
        .expect("a signal");
        let mut bytes = signal.data().bytes().to_vec();
        let colon = bytes.windows(3).position(|text| text == b":rg");
        bytes[colon.expect("a sender")] = b'o';
        theirs.write_all(&bytes).expect("written");
        let connection = Connection::new(ours);
        let result = connection.wait(TIMEOUT, |inbox| inbox.finished_jobs.remove(&job(7)));
        assert_eq!(result.expect("a message"), "failed");
    }

    #[test]
    fn the_end_of_an_earlier_reload_is_not_the_start_of_ours() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        let connection = Connection::new(ours);
        for is_active in [false, true, false] {
            let signal = Message::signal(MANAGER_PATH, MANAGER, "Reloading").build(&is_active);
            theirs
                .write_all(signal.expect("a signal").data().bytes())
                .expect("written");
        }
        drop(theirs);
        assert!(connection.await_reloading(1).expect("a signal"));
        let error = connection
            .await_reloading(1)
            .map(drop)
            .expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn unread_signals_do_not_hide_a_hangup() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        let connection = Connection::new(ours);
        theirs.write_all(b"a signal").expect("written");
        assert!(connection.is_open());
        theirs.shutdown(std::net::Shutdown::Both).expect("closed");
        assert!(!connection.is_open());
    }

    #[test]
    fn a_silent_or_excessive_peer_is_an_error() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        let connection = Connection::new(ours);
        let wait = |limit| {
            connection
                .wait(limit, |_| None::<()>)
                .map_err(|error| error.kind())
        };
        assert_eq!(
            wait(Duration::from_millis(20)),
            Err(io::ErrorKind::TimedOut)
        );
        assert!(connection.is_open());
        theirs
            .write_all(&[b'l'; FIXED_HEADER_SIZE])
            .expect("written");
        assert_eq!(wait(TIMEOUT), Err(io::ErrorKind::InvalidData));
        assert!(!connection.is_open());
    }

    #[test]
    fn each_thread_gets_its_own_reply_in_any_order() {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        let connection = &Connection::new(ours);
        let call = |_| {
            Message::method_call(MANAGER_PATH, "Get")
                .build(&())
                .expect("a call")
        };
        let calls = Vec::from_iter((0..16).map(call));
        std::thread::scope(|scope| {
            for call in &calls {
                let serial = call.primary_header().serial_num().get();
                scope.spawn(move || {
                    let body = connection.reply(serial).expect("a reply");
                    assert_eq!(decode::<u32>(&body).expect("a number"), serial);
                });
            }
            for call in calls.iter().rev() {
                let serial = call.primary_header().serial_num().get();
                let reply = Message::method_return(&call.header()).build(&serial);
                theirs
                    .write_all(reply.expect("a reply").data().bytes())
                    .expect("written");
            }
        });
    }
}
