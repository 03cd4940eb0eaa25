// SPDX-License-Identifier: GPL-2.0

//! Handles the requests of the generic netlink family ([`pmig_wire::netlink`]).

use crate::capture;
use crate::kx::demand;
use crate::kx::deputy::Deputy;
use crate::kx::fault;
use crate::kx::file::FileRef;
use crate::kx::host;
use crate::kx::inet;
use crate::kx::label;
use crate::kx::landlock;
use crate::kx::lock;
use crate::kx::mm::Mm;
use crate::kx::netlink::Dump;
use crate::kx::netlink::Failure;
use crate::kx::netlink::Handler;
use crate::kx::netlink::Reply;
use crate::kx::netlink::Request;
use crate::kx::netlink::SocketId;
use crate::kx::prelude::*;
use crate::kx::restart;
use crate::kx::socket::Socket;
use crate::kx::table;
use crate::kx::task::PidNamespace;
use crate::kx::task::Task;
use crate::kx::timer;
use crate::kx::unix::UnixRef;
use crate::kx::watch::lease;
use crate::kx::watch::shmem;
use crate::kx::watch::Watch;
use crate::release;
use crate::restore;
use crate::session::Inner;
use crate::session::Session;
use crate::stream;
use crate::stream::Counts;
use kernel::sync::Arc;
use pmig_core::validate;
use pmig_core::validate::Span;
use pmig_wire::file::FileLock;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Command;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;
use pmig_wire::netlink::PORTS_BYTES;
use pmig_wire::pages::PageRange;
use pmig_wire::record::Reader;
use pmig_wire::thread::IoContext;
use pmig_wire::thread::RestartKind;
use zerocopy::byteorder::NativeEndian;
use zerocopy::byteorder::U32;
use zerocopy::FromBytes;

/// Upper limit of a freeze's timeout, in milliseconds.
const MAX_DEADLINE: u32 = 60_000;

/// The handler of the family's requests.
pub(crate) struct Channel;

fn any_session(request: &Request<'_>) -> Result<Arc<Session>, Failure> {
    Session::find(request.u32(Attribute::Session)?)
}

/// Returns the session that the request names, which the sender's socket must own.
fn session(request: &Request<'_>) -> Result<Arc<Session>, Failure> {
    let session = any_session(request)?;
    session.require_owner(request.sender())?;
    Ok(session)
}

fn find(pid: u32) -> Result<Task, Failure> {
    let task = Task::find(pid)
        .ok_or_else(|| Failure::new(ESRCH, format_args!("there is no process {pid}")))?;
    if !task.is_leader() {
        return Err(Failure::new(
            ESRCH,
            format_args!("{pid} is a thread, not a process"),
        ));
    }
    Ok(task)
}

fn task(request: &Request<'_>) -> Result<Task, Failure> {
    find(request.u32(Attribute::Pid)?)
}

/// Returns the processes that the request names, all reporting PIDs in the namespace of the first. With `skip`, later
/// ones that have exited are left out.
fn tasks(request: &Request<'_>, skip: bool) -> Result<KVVec<Task>, Failure> {
    let blob = request.blob(Attribute::Pids)?;
    let pids = <[U32<NativeEndian>]>::ref_from_bytes(blob)
        .map_err(|_| Failure::new(EINVAL, format_args!("malformed PID list")))?;
    let mut tasks = KVVec::with_capacity(pids.len(), GFP_KERNEL)?;
    for pid in pids {
        match find(pid.get()) {
            Err(_) if skip && !tasks.is_empty() => {}
            task => {
                let task: Task = task?;
                let task = match tasks.first() {
                    Some(first) => task.numbered_with(first),
                    None => task,
                };
                tasks.push(task, GFP_KERNEL)?;
            }
        }
    }
    match tasks.is_empty() {
        true => Err(Failure::new(EINVAL, format_args!("empty PID list"))),
        false => Ok(tasks),
    }
}

fn hello(request: &Request<'_>) -> Result<(), Failure> {
    label::learn();
    landlock::learn();
    let version = host::module_version().to_bytes_with_nul();
    Reply::new(request, 256)?
        .put(Attribute::Abi, &pmig_wire::ABI_VERSION.to_ne_bytes())?
        .put(Attribute::ModuleVersion, version)?
        .put(Attribute::Release, release::RELEASE)?
        .put(Attribute::Harvested, &restart::known().to_ne_bytes())?
        .send()?;
    Ok(())
}

fn session_new(request: &Request<'_>) -> Result<(), Failure> {
    let role = Role::from_wire(request.u8(Attribute::Role)?)
        .ok_or_else(|| Failure::new(EINVAL, format_args!("no such role")))?;
    let id = Session::open(request.sender(), role, request.array(Attribute::Migration)?)?;
    Ok(Reply::new(request, 64)?
        .put(Attribute::Session, &id.to_ne_bytes())?
        .send()?)
}

fn freeze(request: &Request<'_>) -> Result<(), Failure> {
    let session = session(request)?;
    let tasks = tasks(request, true)?;
    let deadline = request.u32(Attribute::DeadlineMs)?.min(MAX_DEADLINE);
    if tasks.iter().any(Task::is_kernel_thread) {
        return Err(Failure::new(
            EPERM,
            format_args!("a kernel thread cannot be frozen"),
        ));
    }
    let threads = session.freeze(tasks, deadline)?;
    let threads = u32::try_from(threads).unwrap_or(u32::MAX);
    Ok(Reply::new(request, 64)?
        .put(Attribute::Threads, &threads.to_ne_bytes())?
        .send()?)
}

fn stub(request: &Request<'_>) -> Result<Span, Failure> {
    let (start, end) = (
        request.u64(Attribute::StubStart)?,
        request.u64(Attribute::StubEnd)?,
    );
    validate::stub(start, end)
        .map_err(|reason| Failure::new(EINVAL, format_args!("{}", reason.message())))
}

fn vessel(request: &Request<'_>) -> Result<(), Failure> {
    let stub = stub(request)?;
    session(request)?.add_vessel(task(request)?, stub)
}

fn memory(task: &Task) -> Result<Mm, Failure> {
    Mm::of(task).ok_or_else(|| Failure::new(ESRCH, format_args!("the process has exited")))
}

fn reply_counts(request: &Request<'_>, counts: Counts) -> Result<(), Failure> {
    Ok(Reply::new(request, 128)?
        .put(Attribute::Pages, &counts.pages.to_ne_bytes())?
        .put(Attribute::ZeroPages, &counts.zero_pages.to_ne_bytes())?
        .put(Attribute::Bytes, &counts.bytes.to_ne_bytes())?
        .send()?)
}

fn send_pages(request: &Request<'_>) -> Result<(), Failure> {
    let session = any_session(request)?;
    let task = task(request)?;
    let runs = session.is_running(&task)?;
    let blob = request.blob(Attribute::Ranges)?;
    let ranges = <[PageRange]>::ref_from_bytes(blob)
        .map_err(|_| Failure::new(EINVAL, format_args!("malformed page ranges")))?;
    let socket = Socket::from_fd(request.u32(Attribute::Socket)?)?;
    let last = request.flag(Attribute::Last);
    let counts = stream::send(&memory(&task)?, &socket, ranges, runs, last)?;
    reply_counts(request, counts)
}

fn receive_pages(request: &Request<'_>) -> Result<(), Failure> {
    let session = any_session(request)?;
    let task = task(request)?;
    if session.role != Role::Destination {
        return Err(Failure::new(
            EINVAL,
            format_args!("only a vessel receives pages"),
        ));
    }
    let stub = session.inner.lock().member(&task)?.stub.ok_or(EINVAL)?;
    let socket = Socket::from_fd(request.u32(Attribute::Socket)?)?;
    let most = request.u64(Attribute::Pages).unwrap_or(u64::MAX);
    let counts = stream::receive(&memory(&task)?, &socket, stub, &session.received, most)?;
    reply_counts(request, counts)
}

/// Fails if a record names a thread outside the session as the one whose I/O context is shared.
fn require_io_contexts(inner: &Inner, records: &[u8]) -> Result<(), Failure> {
    for record in Reader::new(records).flatten() {
        if let Ok((one, _)) = record.parse::<IoContext>() {
            inner.member(&Task::find(one.first.get()).ok_or(ESRCH)?.leader())?;
        }
    }
    Ok(())
}

fn restore_records(request: &Request<'_>) -> Result<(), Failure> {
    let session = session(request)?;
    if session.role != Role::Destination {
        return Err(Failure::new(
            EINVAL,
            format_args!("only a vessel can be restored"),
        ));
    }
    let task = task(request)?;
    let mut inner = session.inner.lock();
    if inner.core.state != SessionState::Frozen {
        return Err(Failure::new(
            EBUSY,
            format_args!("the vessel is not frozen"),
        ));
    }
    require_io_contexts(&inner, request.blob(Attribute::Records)?)?;
    let member = inner.frozen_mut(&task)?;
    let result = restore::restore(
        &member.parks,
        &mut member.index,
        &mut member.filters,
        &mut member.labels,
        request.blob(Attribute::Records)?,
    );
    inner.keep_start_time();
    result
}

fn probe_restart_block(request: &Request<'_>) -> Result<(), Failure> {
    let kind = RestartKind::from_wire(request.u32(Attribute::Kind)?)
        .ok_or_else(|| Failure::new(EINVAL, format_args!("no such restart block kind")))?;
    let session = session(request)?;
    let task = task(request)?;
    let inner = session.inner.lock();
    let park = inner.frozen(&task)?.parks.first().ok_or(ESRCH)?;
    let held = park.hold()?;
    restart::learn(&held, kind)
        .map_err(|errno| Failure::new(errno, format_args!("not blocked in such a system call")))
}

fn addresses<'a>(request: &'a Request<'_>) -> Result<&'a [[u8; 16]], Failure> {
    <[[u8; 16]]>::ref_from_bytes(request.blob(Attribute::Addresses)?)
        .map_err(|_| Failure::new(EINVAL, format_args!("malformed address list")))
}

fn ports<'a>(request: &'a Request<'_>) -> Result<Option<&'a [u8]>, Failure> {
    match request.bytes(Attribute::Ports) {
        Some(ports) if ports.len() != PORTS_BYTES => {
            Err(Failure::new(EINVAL, format_args!("malformed port bitmap")))
        }
        ports => Ok(ports),
    }
}

fn guard(request: &Request<'_>) -> Result<(), Failure> {
    /// Each packet of the host passes all of them.
    const MAX_HOLDS: usize = 256;
    if !PidNamespace::current()?.is_initial() {
        return Err(Failure::new(
            EPERM,
            format_args!("a container cannot guard the reboot of its host"),
        ));
    }
    let Some(ports) = ports(request)? else {
        // They pass on the packets that they have queued.
        drop(table::with_guard(|holds| {
            core::mem::replace(holds, KVec::new())
        }));
        return Ok(());
    };
    let mut hold = inet::Hold::new(addresses(request)?, Some(ports))?;
    if request.flag(Attribute::Discard) {
        hold.discard();
        // Their packets are another host's too.
        table::with_guard(|holds| holds.iter().for_each(inet::Hold::discard));
    }
    hold.block_all();
    table::with_guard(|holds| match holds.len() < MAX_HOLDS {
        true => Ok(holds.push(hold, GFP_KERNEL)?),
        false => Err(Failure::new(
            ENOSPC,
            format_args!("too many addresses have ports of their own"),
        )),
    })
}

fn watch(request: &Request<'_>) -> Result<(), Failure> {
    let watch = Watch::new(request.u32(Attribute::Socket)?)?;
    session(request)?.watch(&task(request)?, &watch)?;
    let number = watch.receive()?;
    Ok(Reply::new(request, 64)?
        .put(Attribute::Socket, &number.to_ne_bytes())?
        .send()?)
}

fn track_shmem(request: &Request<'_>) -> Result<(), Failure> {
    let reply = Reply::new(request, 64)?;
    let file = match request.bytes(Attribute::Kind) {
        None => shmem::open()?,
        Some(_) if request.u32(Attribute::Kind)? == pmig_wire::lease::KIND => lease::open()?,
        Some(_) => return Err(EOPNOTSUPP.into()),
    };
    let number = file.receive()?;
    Ok(reply
        .put(Attribute::Socket, &number.to_ne_bytes())?
        .send()?)
}

fn keep(request: &Request<'_>) -> Result<(), Failure> {
    let file = FileRef::of_caller(request.u32(Attribute::Socket)?)?;
    let number = session(request)?.keep(file)?;
    Ok(Reply::new(request, 64)?
        .put(Attribute::Kind, &number.to_ne_bytes())?
        .send()?)
}

fn kept(request: &Request<'_>) -> Result<(), Failure> {
    let file = session(request)?.kept(request.u32(Attribute::Kind)?)?;
    let number = file.receive()?;
    Ok(Reply::new(request, 64)?
        .put(Attribute::Socket, &number.to_ne_bytes())?
        .send()?)
}

/// Installs an in-flight `SCM_RIGHTS` file in the caller, which has the socket and could receive the file itself.
fn in_flight(request: &Request<'_>) -> Result<(), Failure> {
    let socket = FileRef::of_caller(request.u32(Attribute::Socket)?)?;
    let socket = UnixRef::of(&socket).ok_or(ENOTSOCK)?;
    let reply = Reply::new(request, 64)?;
    let number = socket.in_flight(request.u32(Attribute::Kind)?)?.receive()?;
    Ok(reply
        .put(Attribute::Socket, &number.to_ne_bytes())?
        .send()?)
}

fn mapped_file(request: &Request<'_>) -> Result<(), Failure> {
    let file = memory(&task(request)?)?.mapped_file(request.u64(Attribute::Bytes)?)?;
    let reply = Reply::new(request, 64)?;
    Ok(reply
        .put(Attribute::Socket, &file.receive()?.to_ne_bytes())?
        .send()?)
}

fn duplicate_lock(request: &Request<'_>) -> Result<(), Failure> {
    let wanted = FileLock::ref_from_bytes(request.blob(Attribute::Ranges)?)
        .map_err(|_| Failure::new(EINVAL, format_args!("malformed lock")))?;
    let file = FileRef::of_caller(request.u32(Attribute::Socket)?)?;
    let scratch = FileRef::of_caller(request.u32(Attribute::Control)?)?;
    let (session, task) = (session(request)?, task(request)?);
    let inner = session.inner.lock();
    let held = inner.frozen(&task)?.parks.first().ok_or(ESRCH)?.hold()?;
    Ok(lock::duplicate(&held, &file, wanted, &scratch)?)
}

fn deputy(request: &Request<'_>) -> Result<(), Failure> {
    let program = request.u32(Attribute::Program)?;
    let socket = request.u32(Attribute::Socket)?;
    let arguments = request.blob(Attribute::Arguments)?;
    let deputy = |thread| Deputy::new(thread, program, socket, arguments);
    session(request)?.leave_deputy(&task(request)?, deputy)
}

fn recall(request: &Request<'_>) -> Result<(), Failure> {
    let (session, leader, stub) = (session(request)?, task(request)?, stub(request)?);
    let arguments = request.blob(Attribute::Arguments)?;
    let program = |program, socket| -> Result<Deputy, Failure> {
        let (program, socket) = (request.u32(program)?, request.u32(socket)?);
        Ok(Deputy::new(leader.clone(), program, socket, arguments)?)
    };
    let vessel = program(Attribute::VesselProgram, Attribute::Control)?;
    if request.bytes(Attribute::Program).is_none() {
        return session.convert(leader.clone(), stub, vessel.with_callers_identity()?, None);
    }
    let vessel = vessel.into_vessel()?;
    let fallback = program(Attribute::Program, Attribute::Socket)?.with_present_identity()?;
    session.recall(leader, stub, vessel, fallback)
}

fn convert(request: &Request<'_>) -> Result<(), Failure> {
    let (session, leader, stub) = (session(request)?, task(request)?, stub(request)?);
    let program = request.u32(Attribute::VesselProgram)?;
    let control = request.u32(Attribute::Control)?;
    let arguments = request.blob(Attribute::Arguments)?;
    let vessel = Deputy::new(leader.clone(), program, control, arguments)?;
    let donor = find(request.u32(Attribute::Tid)?)?;
    session.convert(leader, stub, vessel, Some(donor))
}

fn requeue(request: &Request<'_>) -> Result<(), Failure> {
    let file = FileRef::of_caller(request.u32(Attribute::Socket)?)?;
    let bytes = request.blob(Attribute::Records)?;
    session(request)?.requeue(file, request.flag(Attribute::Last), bytes)
}

fn enqueue(request: &Request<'_>) -> Result<(), Failure> {
    let connection = FileRef::of_caller(request.u32(Attribute::Socket)?)?;
    let listener = FileRef::of_caller(request.u32(Attribute::Listener)?)?;
    let both = inet::InetRef::of(&connection).zip(inet::InetRef::of(&listener));
    let (connection, listener) = both.ok_or(ENOTSOCK)?;
    Ok(connection.queue(listener, inet::Origin::Relayed)?)
}

fn demand(request: &Request<'_>) -> Result<(), Failure> {
    let bytes = demand::of(&FileRef::of_caller(request.u32(Attribute::Socket)?)?)?;
    Ok(Reply::new(request, 64)?
        .put(Attribute::Bytes, &bytes.to_ne_bytes())?
        .send()?)
}

fn survey(request: &Request<'_>) -> Result<Dump, Failure> {
    let tasks = tasks(request, true)?;
    let mut subjects = KVVec::with_capacity(tasks.len(), GFP_KERNEL)?;
    for task in tasks.iter() {
        subjects.push((task, None), GFP_KERNEL)?;
    }
    let (records, _) = capture::capture(&subjects, &mut [], &[])?;
    Ok(Dump::records(records))
}

fn capture_session(request: &Request<'_>) -> Result<Dump, Failure> {
    let session = session(request)?;
    let tasks = tasks(request, false)?;
    Ok(Dump::records(session.capture(&tasks)?))
}

fn status() -> Result<Dump, Failure> {
    let mut bytes = KVVec::new();
    let mut messages = KVVec::new();
    for session in Session::all()? {
        let inner = session.inner.lock();
        let first = inner.members.first();
        let pid = first.map_or(0, |member| member.leader.host_tgid());
        let parks = inner.members.iter().map(|member| member.parks.len());
        let threads = u32::try_from(parks.sum::<usize>()).unwrap_or(u32::MAX);
        let values: [(Attribute, &[u8]); 7] = [
            (Attribute::Session, &session.id.to_ne_bytes()),
            (Attribute::Role, &[session.role as u8]),
            (Attribute::State, &[inner.core.state as u8]),
            (Attribute::Migration, &session.migration),
            (Attribute::Pid, &pid.to_ne_bytes()),
            (Attribute::Threads, &threads.to_ne_bytes()),
            (Attribute::Owned, &[u8::from(inner.core.owned)]),
        ];
        let mut parts = KVec::with_capacity(values.len(), GFP_KERNEL)?;
        for (attribute, value) in values {
            parts.push((attribute, value.len()), GFP_KERNEL)?;
            bytes.extend_from_slice(value, GFP_KERNEL)?;
        }
        messages.push(parts, GFP_KERNEL)?;
    }
    Ok(Dump::messages(bytes, messages))
}

impl Handler for Channel {
    fn request(request: &Request<'_>) -> Result<(), Failure> {
        fault::point(format_args!("request {:?}", request.command()))?;
        match request.command() {
            Command::Hello => hello(request),
            Command::SessionNew => session_new(request),
            Command::SessionEnd => session(request)?.abort(),
            Command::Freeze => freeze(request),
            Command::Thaw => session(request)?.thaw(),
            Command::SendPages => send_pages(request),
            Command::ReceivePages => receive_pages(request),
            Command::Restore if request.bytes(Attribute::Socket).is_some() => {
                duplicate_lock(request)
            }
            Command::Restore => restore_records(request),
            Command::Commit => session(request)?.commit(),
            Command::Kill => session(request)?.kill(),
            Command::Harvest => probe_restart_block(request),
            Command::Vessel => vessel(request),
            Command::Adopt => any_session(request)?.adopt(request.sender()),
            Command::Hold => session(request)?.hold_back(addresses(request)?, ports(request)?),
            Command::Guard => guard(request),
            Command::Socket => {
                let socket = request.u32(Attribute::Socket)?;
                session(request)?.reconnect(socket, request.blob(Attribute::Records)?)
            }
            Command::Announce => {
                inet::announce(request.u32(Attribute::Interface)?);
                Ok(())
            }
            Command::NextTimerId => {
                let task = Task::find(request.u32(Attribute::Pid)?).ok_or(ESRCH)?;
                Ok(timer::set_next_id(&task, request.u32(Attribute::TimerId)?)?)
            }
            Command::Watch => watch(request),
            Command::Keep => keep(request),
            Command::Kept => kept(request),
            Command::InFlight if request.bytes(Attribute::Pid).is_some() => mapped_file(request),
            Command::InFlight => in_flight(request),
            Command::Deputy => deputy(request),
            Command::Stay => {
                session(request)?.stay(&FileRef::of_caller(request.u32(Attribute::Socket)?)?)
            }
            Command::Demand => demand(request),
            Command::Recall => recall(request),
            Command::Convert => convert(request),
            Command::Requeue => requeue(request),
            Command::Enqueue => enqueue(request),
            Command::GiveMm => {
                session(request)?.give_mm(task(request)?, find(request.u32(Attribute::Tid)?)?)
            }
            Command::TrackShmem => track_shmem(request),
            Command::Share => session(request)?.share(request.blob(Attribute::Records)?),
            Command::Survey | Command::Capture | Command::Status | Command::Event => {
                Err(EOPNOTSUPP.into())
            }
        }
    }

    fn dump(request: &Request<'_>) -> Result<Dump, Failure> {
        fault::point(format_args!("request {:?}", request.command()))?;
        match request.command() {
            Command::Survey if request.bytes(Attribute::Tid).is_some() => {
                let task = Task::find(request.u32(Attribute::Tid)?).ok_or(ESRCH)?;
                Ok(Dump::records(capture::landlock_domain(task)?))
            }
            Command::Survey => survey(request),
            Command::Capture => capture_session(request),
            Command::Status => status(),
            _ => Err(EOPNOTSUPP.into()),
        }
    }

    fn closed(socket: SocketId) {
        Session::owner_gone(socket);
    }
}
