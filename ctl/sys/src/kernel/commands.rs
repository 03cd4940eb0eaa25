// SPDX-License-Identifier: GPL-2.0
//! The commands of the module, and their attributes.

use super::message::Attributes;
use super::netlink::NetlinkKernel;
use super::request::Request;
use super::KernelError;
use super::ModuleInfo;
use super::PageTotals;
use super::Recall;
use super::SessionInfo;
use crate::net::ports::Ports;
use pmig_proto::MigrationId;
use pmig_wire::file::FileLock;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Command;
use pmig_wire::netlink::Role;
use pmig_wire::pages::tracker::NO_DEVICE;
use pmig_wire::pages::PageRange;
use pmig_wire::record::Reader;
use pmig_wire::thread::RestartKind;
use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use zerocopy::IntoBytes;

/// Maximum payload of a request attribute, whose length field has 16 bits.
const MAX_ATTRIBUTE: usize = 60 * 1024;

/// Opens connections to the module.
pub trait Device: Send + Sync + fmt::Debug {
    /// Opens a connection. It owns the sessions created through it.
    fn open(&self) -> Result<Box<dyn Kernel>, KernelError>;
}

/// A connection to the module. Each method sends a [`Command`], whose documentation is authoritative. A fake overrides
/// those that it models.
pub trait Kernel: Send + fmt::Debug {
    /// Returns the socket that carries the commands. A fake has none.
    fn netlink(&mut self) -> Result<&mut NetlinkKernel, KernelError> {
        Err(KernelError::Io(io::ErrorKind::Unsupported.into()))
    }

    /// Returns the module's version information.
    fn hello(&mut self) -> Result<ModuleInfo, KernelError> {
        self.netlink()?.greet()
    }

    /// Returns a record stream for the running processes `pids`. Missing processes are skipped, except the first. Fails
    /// with `ESRCH` if one exits meanwhile.
    fn survey(&mut self, pids: &[u32]) -> Result<Vec<u8>, KernelError> {
        self.netlink()?
            .records(Request::new(Command::Survey).u32s(Attribute::Pids, pids))
    }

    /// Creates a session and returns its ID.
    fn session_new(&mut self, role: Role, migration: MigrationId) -> Result<u32, KernelError> {
        let request = Request::new(Command::SessionNew)
            .attribute(Attribute::Role, vec![role as u8])
            .attribute(Attribute::Migration, migration.as_bytes());
        self.netlink()?.call(request, |attributes| {
            attributes
                .u32(Attribute::Session)
                .filter(|session| *session != 0)
        })
    }

    /// Ends a session that is not committed, or whose processes run.
    fn session_end(&mut self, session: u32) -> Result<(), KernelError> {
        self.netlink()?
            .execute(Request::session(Command::SessionEnd, session))
    }

    /// Freezes all threads of `pids` that are not frozen yet, and returns their number. Missing processes are skipped,
    /// except the first.
    fn freeze(
        &mut self,
        session: u32,
        pids: &[u32],
        deadline: Duration,
    ) -> Result<u32, KernelError> {
        let milliseconds = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        let request = Request::session(Command::Freeze, session)
            .u32s(Attribute::Pids, pids)
            .u32(Attribute::DeadlineMs, milliseconds);
        self.netlink()?
            .call(request, |attributes| attributes.u32(Attribute::Threads))
    }

    /// Thaws all tasks of the session and ends it, unless it keeps files.
    fn thaw(&mut self, session: u32) -> Result<(), KernelError> {
        match self
            .netlink()?
            .execute(Request::session(Command::Thaw, session))
        {
            // Only the reply may have been lost: if the session is gone, its tasks were thawed.
            Err(KernelError::Io(_))
                if self
                    .status()
                    .is_ok_and(|all| all.iter().all(|one| one.session != session)) =>
            {
                Ok(())
            }
            answer => answer,
        }
    }

    /// Returns a record stream for the frozen processes `pids`, which must be all processes of the session.
    fn capture(&mut self, session: u32, pids: &[u32]) -> Result<Vec<u8>, KernelError> {
        self.netlink()?
            .records(Request::session(Command::Capture, session).u32s(Attribute::Pids, pids))
    }

    /// Sends the pages in `ranges` on `socket`, followed by the end marker if `last`. The process may be running.
    fn send_pages(
        &mut self,
        session: u32,
        pid: u32,
        socket: BorrowedFd<'_>,
        ranges: &[PageRange],
        last: bool,
    ) -> Result<PageTotals, KernelError> {
        let mut totals = PageTotals::default();
        let mut chunks = ranges
            .chunks(MAX_ATTRIBUTE / size_of::<PageRange>())
            .peekable();
        loop {
            let chunk = chunks.next().unwrap_or(&[]);
            let is_last = chunks.peek().is_none();
            if chunk.is_empty() && !last {
                return Ok(totals);
            }
            let mut request = Request::session(Command::SendPages, session)
                .u32(Attribute::Pid, pid)
                .fd(Attribute::Socket, socket)
                .attribute(Attribute::Ranges, chunk.as_bytes());
            if is_last && last {
                request = request.attribute(Attribute::Last, Vec::new());
            }
            totals.add(self.netlink()?.call(request, page_totals)?);
            if is_last {
                return Ok(totals);
            }
        }
    }

    /// Creates a userfaultfd for the address space of the frozen process `pid`. `device` is an open `/dev/userfaultfd`.
    fn watch(
        &mut self,
        session: u32,
        pid: u32,
        device: BorrowedFd<'_>,
    ) -> Result<OwnedFd, KernelError> {
        let request = Request::session(Command::Watch, session)
            .u32(Attribute::Pid, pid)
            .fd(Attribute::Socket, device);
        self.netlink()?.call_for_descriptor(request)
    }

    /// Creates a write tracker ([`crate::tracker`]) for the memory of the frozen process `pid`.
    fn track(&mut self, session: u32, pid: u32) -> Result<OwnedFd, KernelError> {
        let request = Request::session(Command::Watch, session)
            .u32(Attribute::Pid, pid)
            .u32(Attribute::Socket, NO_DEVICE);
        self.netlink()?.call_for_descriptor(request)
    }

    /// Creates a [`crate::tracker::ShmemTracker`].
    fn track_shmem(&mut self) -> Result<OwnedFd, KernelError> {
        self.netlink()?
            .call_for_descriptor(Request::new(Command::TrackShmem))
    }

    /// Gives the mm of `donor` to `vessel`. See [`Command::GiveMm`].
    fn give_mm(&mut self, session: u32, donor: u32, vessel: u32) -> Result<(), KernelError> {
        let request = Request::session(Command::GiveMm, session)
            .u32(Attribute::Pid, donor)
            .u32(Attribute::Tid, vessel);
        self.netlink()?.execute(request)
    }

    /// Makes the next `timer_create` of the process `pid` try `id` first.
    fn next_timer_id(&mut self, pid: u32, id: u32) -> Result<(), KernelError> {
        let request = Request::new(Command::NextTimerId).u32(Attribute::Pid, pid);
        self.netlink()?.execute(request.u32(Attribute::TimerId, id))
    }

    /// Holds a reference to an open file until the session ends. Returns its index in the session.
    fn keep(&mut self, session: u32, file: BorrowedFd<'_>) -> Result<u32, KernelError> {
        let request = Request::session(Command::Keep, session).fd(Attribute::Socket, file);
        self.netlink()?
            .call(request, |attributes| attributes.u32(Attribute::Kind))
    }

    /// Returns a new descriptor for the file that the session keeps at this index.
    fn kept(&mut self, session: u32, number: u32) -> Result<OwnedFd, KernelError> {
        let request = Request::session(Command::Kept, session).u32(Attribute::Kind, number);
        self.netlink()?.call_for_descriptor(request)
    }

    /// Returns the open file at `index` among those in flight in a unix socket. The message stays queued.
    fn in_flight(&mut self, socket: BorrowedFd<'_>, index: u32) -> Result<OwnedFd, KernelError> {
        let request = Request::new(Command::InFlight)
            .fd(Attribute::Socket, socket)
            .u32(Attribute::Kind, index);
        self.netlink()?.call_for_descriptor(request)
    }

    /// Ends a committed source session like [`Kernel::kill`], but makes the process `pid` execute `program`. See
    /// [`Command::Deputy`].
    fn deputy(
        &mut self,
        session: u32,
        pid: u32,
        [program, socket]: [BorrowedFd<'_>; 2],
        arguments: &[u8],
    ) -> Result<(), KernelError> {
        let request = Request::session(Command::Deputy, session)
            .u32(Attribute::Pid, pid)
            .fd(Attribute::Socket, socket)
            .fd(Attribute::Program, program)
            .attribute(Attribute::Arguments, arguments);
        self.netlink()?.execute(request)
    }

    /// Makes a deputy the first vessel of a destination session. See [`Command::Recall`].
    fn recall(&mut self, session: u32, recall: Recall<'_>) -> Result<(), KernelError> {
        let ([vessel, control], [program, socket]) = (recall.vessel, recall.deputy);
        let request = Request::session(Command::Recall, session)
            .u32(Attribute::Pid, recall.pid)
            .u64(Attribute::StubStart, recall.stub.start)
            .u64(Attribute::StubEnd, recall.stub.end)
            .fd(Attribute::VesselProgram, vessel)
            .fd(Attribute::Control, control)
            .fd(Attribute::Socket, socket)
            .fd(Attribute::Program, program)
            .attribute(Attribute::Arguments, recall.arguments);
        self.netlink()?.execute(request)
    }

    /// Makes the placeholder init `pid` of a container execute the vessel program with its control memory, as the first
    /// vessel of a destination session. See [`Command::Recall`], and with a `donor` [`Command::Convert`].
    fn convert(
        &mut self,
        session: u32,
        (pid, donor): (u32, Option<u32>),
        [program, control]: [BorrowedFd<'_>; 2],
        stub: Range<u64>,
    ) -> Result<(), KernelError> {
        let request = match donor {
            Some(donor) => Request::session(Command::Convert, session).u32(Attribute::Tid, donor),
            None => Request::session(Command::Recall, session),
        };
        let request = request
            .u32(Attribute::Pid, pid)
            .u64(Attribute::StubStart, stub.start)
            .u64(Attribute::StubEnd, stub.end)
            .fd(Attribute::VesselProgram, program)
            .fd(Attribute::Control, control)
            .attribute(Attribute::Arguments, b"pmig-vessel\0");
        self.netlink()?.execute(request)
    }

    /// Has the thaw put `bytes` back into a pipe or socket. See [`Command::Requeue`].
    fn requeue(
        &mut self,
        session: u32,
        file: BorrowedFd<'_>,
        is_last: bool,
        bytes: &[u8],
    ) -> Result<(), KernelError> {
        let request = Request::session(Command::Requeue, session)
            .fd(Attribute::Socket, file)
            .attribute(Attribute::Records, bytes);
        self.netlink()?.execute(match is_last {
            true => request.attribute(Attribute::Last, Vec::new()),
            false => request,
        })
    }

    /// Returns the open file of the mapping at `start`. See [`Command::InFlight`].
    fn mapped_file(&mut self, pid: u32, start: u64) -> Result<OwnedFd, KernelError> {
        let request = Request::new(Command::InFlight).u32(Attribute::Pid, pid);
        self.netlink()?
            .call_for_descriptor(request.u64(Attribute::Bytes, start))
    }

    /// Takes a lock for a frozen process, although another owner holds it. See [`Command::Restore`].
    fn duplicate_lock(
        &mut self,
        session: u32,
        pid: u32,
        file: BorrowedFd<'_>,
        lock: &FileLock,
    ) -> Result<(), KernelError> {
        let scratch = crate::memory::memfd(c"pmig-lock", false)?;
        let request = Request::session(Command::Restore, session)
            .u32(Attribute::Pid, pid)
            .fd(Attribute::Socket, file)
            .fd(Attribute::Control, scratch.as_fd())
            .attribute(Attribute::Ranges, lock.as_bytes());
        self.netlink()?.execute(request)
    }

    /// Moves a new connection into the accept queue of `listener`. See [`Command::Enqueue`].
    fn enqueue(
        &mut self,
        socket: BorrowedFd<'_>,
        listener: BorrowedFd<'_>,
    ) -> Result<(), KernelError> {
        let request = Request::new(Command::Enqueue)
            .fd(Attribute::Socket, socket)
            .fd(Attribute::Listener, listener);
        self.netlink()?.execute(request)
    }

    /// Leaves an IP socket of the frozen processes on this host, untouched by later captures.
    fn stay(&mut self, session: u32, socket: BorrowedFd<'_>) -> Result<(), KernelError> {
        let request = Request::session(Command::Stay, session).fd(Attribute::Socket, socket);
        self.netlink()?.execute(request)
    }

    /// Returns for how many bytes of input a task waits on `file`. See [`Command::Demand`].
    fn demand(&mut self, file: BorrowedFd<'_>) -> Result<u64, KernelError> {
        let request = Request::new(Command::Demand).fd(Attribute::Socket, file);
        self.netlink()?
            .call(request, |attributes| attributes.u64(Attribute::Bytes))
    }

    /// Receives pages for the vessel `pid` from `socket` until the stream ends. Fails once the session has received
    /// more than `most` pages.
    fn receive_pages(
        &mut self,
        session: u32,
        pid: u32,
        socket: BorrowedFd<'_>,
        most: u64,
    ) -> Result<PageTotals, KernelError> {
        let request = Request::session(Command::ReceivePages, session)
            .u64(Attribute::Pages, most)
            .u32(Attribute::Pid, pid)
            .fd(Attribute::Socket, socket);
        self.netlink()?.call(request, page_totals)
    }

    /// Adds the vessel `pid`, whose stub occupies the address range `stub`, to a destination session.
    fn vessel(&mut self, session: u32, pid: u32, stub: Range<u64>) -> Result<(), KernelError> {
        let request = Request::session(Command::Vessel, session)
            .u32(Attribute::Pid, pid)
            .u64(Attribute::StubStart, stub.start)
            .u64(Attribute::StubEnd, stub.end);
        self.netlink()?.execute(request)
    }

    /// Makes vessel threads share state with other threads, as the [`pmig_wire::thread::Apart`] `records` specify.
    fn share(&mut self, session: u32, records: &[u8]) -> Result<(), KernelError> {
        for chunk in record_chunks(records)? {
            let request = Request::session(Command::Share, session);
            self.netlink()?
                .execute(request.attribute(Attribute::Records, chunk))?;
        }
        Ok(())
    }

    /// Restores the state in `records` into the frozen vessel `pid`.
    fn restore(&mut self, session: u32, pid: u32, records: &[u8]) -> Result<(), KernelError> {
        for chunk in record_chunks(records)? {
            let request = Request::session(Command::Restore, session)
                .u32(Attribute::Pid, pid)
                .attribute(Attribute::Records, chunk);
            self.netlink()?.execute(request)?;
        }
        Ok(())
    }

    /// The point of no return: the session outlives its owner from here on.
    fn commit(&mut self, session: u32) -> Result<(), KernelError> {
        self.netlink()?
            .execute(Request::session(Command::Commit, session))
    }

    /// Kills all tasks of the session and ends it.
    fn kill(&mut self, session: u32) -> Result<(), KernelError> {
        self.netlink()?
            .execute(Request::session(Command::Kill, session))
    }

    /// Lists all sessions of the module.
    fn status(&mut self) -> Result<Vec<SessionInfo>, KernelError> {
        self.netlink()?.sessions()
    }

    /// Probes the restart block of a frozen process that is blocked in a system call of `kind`, so that the module can
    /// restart such calls.
    fn harvest(&mut self, session: u32, pid: u32, kind: RestartKind) -> Result<(), KernelError> {
        let request = Request::session(Command::Harvest, session)
            .u32(Attribute::Pid, pid)
            .u32(Attribute::Kind, kind as u32);
        self.netlink()?.execute(request)
    }

    /// Takes over a committed session whose owner is gone.
    fn adopt(&mut self, session: u32) -> Result<(), KernelError> {
        self.netlink()?
            .execute(Request::session(Command::Adopt, session))
    }

    /// Drops packets to and from `addresses` until the session ends. IPv4 addresses are given as IPv4-mapped.
    /// With `ports`, only those of these ports.
    fn hold(
        &mut self,
        session: u32,
        addresses: &[[u8; 16]],
        ports: Option<&Ports>,
    ) -> Result<(), KernelError> {
        let mut request = Request::session(Command::Hold, session)
            .attribute(Attribute::Addresses, addresses.concat());
        if let Some(ports) = ports {
            request = request.attribute(Attribute::Ports, ports.bitmap());
        }
        self.netlink()?.execute(request)
    }

    /// Drops the packets of `ports` at `addresses` too, until [`Self::lift_guard`]. That delivers the latest, unless it `discards`.
    fn guard(
        &mut self,
        addresses: &[[u8; 16]],
        ports: &Ports,
        discards: bool,
    ) -> Result<(), KernelError> {
        let mut request =
            Request::new(Command::Guard).attribute(Attribute::Addresses, addresses.concat());
        if discards {
            request = request.attribute(Attribute::Discard, Vec::new());
        }
        self.netlink()?
            .execute(request.attribute(Attribute::Ports, ports.bitmap()))
    }

    /// Ends [`Self::guard`], if that is in force.
    fn lift_guard(&mut self) -> Result<(), KernelError> {
        self.netlink()?.execute(Request::new(Command::Guard))
    }

    /// Restores the socket state in `records`: a TCP connection in repair mode, or the queued datagrams of a UDP
    /// socket.
    fn socket(
        &mut self,
        session: u32,
        socket: BorrowedFd<'_>,
        records: &[u8],
    ) -> Result<(), KernelError> {
        let request = Request::session(Command::Socket, session)
            .fd(Attribute::Socket, socket)
            .attribute(Attribute::Records, records);
        self.netlink()?.execute(request)
    }

    /// Announces the addresses of an interface to its neighbours.
    fn announce(&mut self, interface: u32) -> Result<(), KernelError> {
        self.netlink()?
            .execute(Request::new(Command::Announce).u32(Attribute::Interface, interface))
    }
}

fn page_totals(attributes: &Attributes) -> Option<PageTotals> {
    Some(PageTotals {
        pages: attributes.u64(Attribute::Pages)?,
        zero_pages: attributes.u64(Attribute::ZeroPages).unwrap_or(0),
        bytes: attributes.u64(Attribute::Bytes)?,
    })
}

/// Splits a record stream at record boundaries into chunks that each fit into one attribute.
fn record_chunks(records: &[u8]) -> Result<Vec<&[u8]>, KernelError> {
    let malformed = KernelError::Malformed {
        command: Command::Restore,
        problem: "not a record stream",
    };
    let mut chunks = Vec::new();
    let mut start = 0usize;
    let mut end = 0usize;
    for record in Reader::new(records) {
        let Ok(record) = record else {
            return Err(malformed);
        };
        let length = record.bytes.len();
        if end.saturating_sub(start).saturating_add(length) > MAX_ATTRIBUTE {
            chunks.extend(records.get(start..end));
            start = end;
        }
        end = end.saturating_add(length);
    }
    // The reader skips unknown non-critical records, and then the chunks would not end at record boundaries.
    if end != records.len() {
        return Err(malformed);
    }
    if start < end {
        chunks.extend(records.get(start..end));
    }
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::file::PipeData;
    use pmig_wire::record;

    struct Bytes(Vec<u8>);

    impl record::Sink for Bytes {
        type Error = std::convert::Infallible;

        fn put(&mut self, bytes: &[u8]) -> Result<(), Self::Error> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }
    }

    #[test]
    fn restore_is_cut_into_whole_records() {
        let mut stream = Bytes(Vec::new());
        for length in [40_000, 30_000, 10, 48_000, 0] {
            let Ok(()) =
                record::write(&mut stream, &PipeData { inode: 1.into() }, &vec![0; length]);
        }
        let chunks = record_chunks(&stream.0).expect("a record stream");
        assert!(chunks
            .iter()
            .all(|chunk| chunk.len() <= MAX_ATTRIBUTE && Reader::new(chunk).all(|r| r.is_ok())));
        assert_eq!(chunks.concat(), stream.0);
        assert!(record_chunks(&stream.0[1..]).is_err());
    }
}
