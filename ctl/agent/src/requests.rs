// SPDX-License-Identifier: GPL-2.0
//! Serves requests from `pmigctl` on a Unix socket. `SO_PEERCRED` identifies the caller: root may do everything, other
//! users may only migrate, checkpoint and restore their own processes, and attach to their terminals.

use crate::reboot;
use pmig_proto::read_body;
use pmig_relay::poll;
use std::fs;
use std::fs::Permissions;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;

use nix::sys::socket::getsockopt;
use nix::sys::socket::shutdown;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::Shutdown;
use nix::unistd::geteuid;
use pmig_net::transport::tcp::wait_readable;
use pmig_net::transport::unix::UnixConnection;
use pmig_net::transport::Caller;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::deadline::Deadline;
use pmig_sys::net::rights;

use crate::agent::Agent;
use crate::api::Event;
use crate::api::Reply;
use crate::api::Request;
use crate::away;
use crate::checkpoint;
use crate::checkpoint::schedules;
use crate::cluster;
use crate::migrate_order::MigrateOrder;
use crate::peers;
use crate::recall;
use crate::users::denied;
use pmig_ties::requests::Attachment;

/// How often a thread that lends a terminal checks whether the agent has stopped.
const LEND_INTERVAL: Duration = Duration::from_millis(200);
/// How long a client that is over its limit is waited for, and how often an idle stream of events checks its client.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// How long an agent that has stopped waits for its last replies.
const REPLY_LIMIT: Duration = Duration::from_millis(500);
/// Concurrent requests beyond this are dropped.
const MAX_REQUESTS: usize = 1024;
/// Beyond this many, a user's are refused.
const MAX_PER_USER: usize = 64;

/// The agent's request socket. Dropping it unlinks the path.
#[derive(Debug)]
pub struct LocalSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl LocalSocket {
    /// Stops listening, which wakes the thread that waits for a client.
    pub fn shut_down(&self) -> io::Result<()> {
        Ok(shutdown(self.listener.as_raw_fd(), Shutdown::Both)?)
    }

    /// Listens at `path`, replacing any stale socket. The caller must have ensured that no other agent runs.
    pub fn listen(path: &Path) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(dir)?;
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            listener,
            path: path.to_owned(),
        })
    }
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        // On failure the next agent replaces it anyway.
        let _ = fs::remove_file(&self.path);
    }
}

/// Accepts requests until the agent stops.
pub(crate) fn serve(agent: &Arc<Agent>, socket: &LocalSocket) -> io::Result<()> {
    let mut open: Vec<(Option<u32>, JoinHandle<()>)> = Vec::new();
    let mut used = Instant::now();
    while !agent.is_ended() {
        if !wait_readable(socket.listener.as_fd(), peers::accept_limit(used))? {
            continue;
        }
        used = Instant::now();
        let Ok((stream, _)) = socket.listener.accept() else {
            continue;
        };
        let Ok(caller) = getsockopt(&stream, PeerCredentials) else {
            continue;
        };
        let uid = Some(caller.uid()).filter(|uid| ![0, geteuid().as_raw()].contains(uid));
        open.retain(|(_, thread)| !thread.is_finished());
        let own = open
            .iter()
            .filter(|(other, _)| uid.is_some() && *other == uid)
            .count();
        // A quarter is left for root, and no user gets more than that.
        let most = if uid.is_some() {
            MAX_REQUESTS / 4 * 3
        } else {
            MAX_REQUESTS
        };
        if open.len() >= most || own >= MAX_REQUESTS / 4 {
            continue;
        }
        let agent = agent.clone();
        let spawned = thread::Builder::new()
            .name("request".into())
            .spawn(move || {
                if let Err(error) = answer(&agent, uid, own >= MAX_PER_USER, stream) {
                    tracing::debug!(%error, "a request ended");
                }
            });
        match spawned {
            Ok(thread) => open.push((uid, thread)),
            Err(error) => tracing::warn!(%error, "cannot spawn a thread for a request"),
        }
    }
    // A migration counts as ended before its client has the reply.
    Deadline::after(REPLY_LIMIT).wait_until(Duration::from_millis(5), || {
        open.iter().all(|(_, thread)| thread.is_finished())
    });
    Ok(())
}

/// Handles one request from the user `uid`, or from root if `None`.
fn answer(
    agent: &Arc<Agent>,
    uid: Option<u32>,
    is_over_limit: bool,
    mut stream: UnixStream,
) -> Result<(), Failure> {
    let lost = pmig_proto::system_error("the request");
    stream.set_nonblocking(false).map_err(&lost)?;
    // A client may be stopped or starved for any time. `MAX_PER_USER` bounds the threads that wait for one.
    let patience = is_over_limit.then_some(REQUEST_LIMIT);
    stream.set_read_timeout(patience).map_err(&lost)?;
    stream.set_write_timeout(patience).map_err(&lost)?;
    let request: Request = read_body(&mut stream)?;
    let reply = match (request, uid) {
        (request, _) if is_over_limit => {
            // Its sender would get `EPIPE` instead of the reply.
            if matches!(request, Request::Checkpoint(_) | Request::Restore(_)) {
                rights::receive(stream.as_fd(), &mut [0]).map_err(&lost)?;
            }
            Err(Failure::new(FailureCode::Busy, format!("you already have {MAX_PER_USER} requests open")))
        }
        (Request::Migrate(request), uid) => MigrateOrder { uid, request: *request }.run(agent, &stream),
        (Request::Cluster(query), uid) => return cluster::requests::query(agent, uid, &query, &mut stream),
        (Request::Attach(pid), uid) => match pmig_ties::requests::attach(pid, uid) {
            Ok(attachment) => return lend(agent, attachment, &mut stream),
            Err(failure) => Err(failure),
        },
        (Request::Checkpoint(request), uid) => checkpoint::requests::checkpoint(agent, uid, request,  &stream),
        (Request::Restore(request), uid) => match checkpoint::requests::restore(agent, uid, &request,  &stream) {
            Ok(()) => return Ok(()),
            Err(failure) => Err(failure.sanitized()),
        },
        (Request::Schedules { remove }, uid) => {
            let removed = remove.map_or(Ok(()), |pid| schedules::remove(agent, pid, uid));
            let list = |()| schedules::list(agent, uid).map_err(pmig_proto::system_error("the schedules"));
            removed.and_then(list).map(Reply::Schedules)
        }
        (_, Some(_)) => Err(denied(
            "only root may make requests other than migrate, run, nodes, ps, checkpoint, restore, schedules and attach",
        )),
        (Request::Ties, None) => Ok(Reply::Ties(pmig_ties::requests::list(agent.as_ref()))),
        (Request::RelayFailures, None) => Ok(Reply::RelayFailures(pmig_ties::requests::failures(agent.as_ref()))),
        (Request::Sever(pid), None) => pmig_ties::requests::sever(agent.as_ref(), pid).map(|()| Reply::Severed),
        (Request::Recall { is_dry, accepted }, None) => recall::home::run(agent, &stream, is_dry, &accepted).map(Reply::Recalled),
        (Request::Away, None) => away::list(agent).map(Reply::Away).map_err(pmig_proto::system_error("the ownership records")),
        (Request::Reboot(request), None) if request.detaches => return reboot::requests::detached(agent, &request, &mut stream),
        (Request::Reboot(request), None) => reboot::requests::serve(agent, &request, &stream),
        (Request::Return(request), None) => reboot::requests::bring_back(agent, &request, &stream),
        (Request::LeaveTwin { facts, accepted }, None) => reboot::requests::leave_twin(agent, &facts, accepted, &stream),
        (Request::Resume, None) => reboot::resume::serve(agent, &stream).map(|()| Reply::Done),
        (Request::Cancel(name), None) => agent.cancel(&name).map(Reply::Cancelled),
        (Request::Relay(peer), None) => {
            return peers::answer(
                agent,
                Box::new(UnixConnection { stream, peer }),
                Caller::Anybody,
            )
        }
        (Request::Events, None) => stream_events(agent, &mut stream),
        (Request::Status, None) => agent.status().map(Reply::Status),
        (
            Request::Resolve {
                migration,
                decision,
            },
            None,
        ) => agent.resolve(&migration, decision).map(Reply::Resolved),
    };
    // No process waits for this write, unlike those of `watched`.
    stream.set_write_timeout(patience).map_err(&lost)?;
    Ok(write_body(
        &mut stream,
        &reply.unwrap_or_else(Reply::Failed),
    )?)
}

/// Gives a terminal to the client until that disconnects, the proxy ends or the agent stops.
fn lend(agent: &Agent, attachment: Attachment, stream: &mut UnixStream) -> Result<(), Failure> {
    let lost = pmig_proto::system_error("the request");
    write_body(stream, &Reply::Attached(attachment.scrollback))?;
    rights::send(stream.as_fd(), &[0], &[attachment.master.as_fd()]).map_err(&lost)?;
    drop(attachment.master);
    let is_over = |file| wait_readable(file, Duration::ZERO).unwrap_or(true);
    let files = [stream.as_fd(), attachment.lease.as_fd()];
    while !agent.is_ended() && !files.into_iter().any(is_over) {
        poll::wait(&files, LEND_INTERVAL).map_err(&lost)?;
    }
    Ok(())
}

/// Streams events until the client disconnects, falls behind or the agent stops. Returns the reason as an error.
fn stream_events(agent: &Agent, stream: &mut UnixStream) -> Result<Reply, Failure> {
    let events = agent.events.listen();
    write_body(stream, &Reply::Event(Event::Status(agent.status()?)))?;
    while !agent.is_ended() && !wait_readable(stream.as_fd(), Duration::ZERO).unwrap_or(true) {
        match events.recv_timeout(REQUEST_LIMIT) {
            Ok(event) => write_body(stream, &Reply::Event(event))?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                return Err(Failure::new(
                    FailureCode::Busy,
                    "events come faster than they are read",
                ))
            }
        }
    }
    Err(Failure::new(FailureCode::NoAgent, "the agent has stopped"))
}
