// SPDX-License-Identifier: GPL-2.0
//! Serves requests from `pmigctl` on a Unix socket. `SO_PEERCRED` identifies the caller: root may do everything, other
//! users may only migrate their own processes and attach to their terminals.

use crate::agent::Agent;
use crate::api::Event;
use crate::api::MigrateRequest;
use crate::api::Reply;
use crate::api::Request;
use crate::peers;
use crate::ties;
use crate::ties::requests::Attachment;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::geteuid;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::tcp::wait_readable;
use pmig_net::transport::unix::UnixConnection;
use pmig_net::transport::Caller;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateOptions;
use pmig_proto::Progress;
use pmig_proto::Target;
use pmig_relay::mailbox;
use pmig_state::authz::user::User;
use pmig_state::host::process_tree;
use pmig_state::host::targets;
use pmig_sys::command;
use pmig_sys::net::rights;
use std::fs;
use std::fs::Permissions;
use std::io;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

const ACCEPT_LIMIT: Duration = Duration::from_millis(200);
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// How often a running migration checks that its client is still connected.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Concurrent requests beyond this are dropped.
const MAX_REQUESTS: usize = 256;

/// The agent's request socket. Dropping it unlinks the path.
#[derive(Debug)]
pub struct LocalSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl LocalSocket {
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
    let open = Arc::new(AtomicUsize::new(0));
    while !agent.is_ended() {
        if !wait_readable(socket.listener.as_fd(), ACCEPT_LIMIT)? {
            continue;
        }
        let Ok((stream, _)) = socket.listener.accept() else {
            continue;
        };
        let Ok(caller) = getsockopt(&stream, PeerCredentials) else {
            continue;
        };
        let uid = Some(caller.uid()).filter(|uid| ![0, geteuid().as_raw()].contains(uid));
        // Unprivileged users get only half of the slots.
        let most = MAX_REQUESTS / if uid.is_some() { 2 } else { 1 };
        if open.load(Ordering::Relaxed) >= most {
            continue;
        }
        open.fetch_add(1, Ordering::Relaxed);
        let (agent, count) = (agent.clone(), open.clone());
        let spawned = thread::Builder::new()
            .name("request".into())
            .spawn(move || {
                if let Err(error) = answer(&agent, uid, stream) {
                    tracing::debug!(%error, "a request ended");
                }
                count.fetch_sub(1, Ordering::Relaxed);
            });
        if let Err(error) = spawned {
            open.fetch_sub(1, Ordering::Relaxed);
            tracing::warn!(%error, "cannot spawn a thread for a request");
        }
    }
    Ok(())
}

/// Handles one request from the user `uid`, or from root if `None`.
fn answer(agent: &Agent, uid: Option<u32>, mut stream: UnixStream) -> Result<(), Failure> {
    let lost = pmig_proto::system_error("the request");
    stream.set_nonblocking(false).map_err(&lost)?;
    stream
        .set_read_timeout(Some(REQUEST_LIMIT))
        .map_err(&lost)?;
    stream
        .set_write_timeout(Some(REQUEST_LIMIT))
        .map_err(&lost)?;
    let reply = match (read_body::<Request>(&mut stream)?, uid) {
        (Request::Migrate(request), uid) => {
            migrate_for(agent, uid, request, &MigrateOptions::default(), &stream)
        }
        (Request::MigrateWith(request, options), uid) => {
            migrate_for(agent, uid, request, &options, &stream)
        }
        (Request::Attach(pid), uid) => match ties::requests::attach(pid, uid) {
            Ok(attachment) => return lend(agent, attachment, &mut stream),
            Err(failure) => Err(failure),
        },
        (_, Some(_)) => Err(denied(
            "only root may make requests other than migrate and attach",
        )),
        (Request::Ties, None) => Ok(Reply::Ties(ties::requests::list(agent))),
        (Request::Sever(pid), None) => ties::requests::sever(agent, pid).map(|()| Reply::Severed),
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
        mailbox::wait(&files, ACCEPT_LIMIT).map_err(&lost)?;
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

fn denied(message: impl Into<String>) -> Failure {
    Failure::new(FailureCode::PermissionDenied, message)
}

/// Authorizes the request of an unprivileged user. Other users' processes are not even surveyed, and root's privileges
/// are used only as far as migrating the user's own processes requires.
fn as_user(
    agent: &Agent,
    mut request: MigrateRequest,
    uid: u32,
) -> Result<(MigrateRequest, UserSlot<'_>), Failure> {
    let failed = pmig_proto::system_error("the requesting user");
    let user = User::with_uid(uid).map_err(&failed)?;
    let groups = command::run(&["id", "-Gnz", "--", &user.name]).unwrap_or_default();
    let groups: Vec<&str> = groups.split('\0').collect();
    if !agent
        .options
        .config
        .read()?
        .lets(&user.name, &groups, &request.host)
    {
        let text = format!(
            "{} may not migrate processes to {}",
            user.name, request.host
        );
        return Err(Failure::new(FailureCode::Forbidden, text));
    }
    let extras = &request.luggage;
    let is_container = matches!(request.target, Target::Container(_));
    if extras.copies.is_some()
        || !extras.addresses.is_empty()
        || request.store.is_some()
        || is_container
        || PeerAddress::parse(&request.host, request.port).is_ok_and(|peer| peer.is_by_ssh())
    {
        let text =
            "only root may copy files, move addresses, use a page store or ssh, or migrate containers";
        return Err(denied(text));
    }
    let all = process_tree::below(&targets::roots(&request.target).map_err(failed)?);
    if let Some(pid) = all.iter().find(|pid| !user.has(**pid)) {
        return Err(denied(format!("process {pid} is not yours")));
    }
    let turn = UserSlot::take(&agent.users, agent.options.max_migrations.div_ceil(2))?;
    request.user = Some(user);
    Ok((request, turn))
}

/// A slot for a migration by an unprivileged user. Their number is limited so that some are left for root.
struct UserSlot<'a>(&'a AtomicUsize);

impl<'a> UserSlot<'a> {
    fn take(count: &'a AtomicUsize, most: usize) -> Result<Self, Failure> {
        let turn = Self(count);
        match count.fetch_add(1, Ordering::Relaxed) < most {
            true => Ok(turn),
            false => Err(Failure::new(
                FailureCode::Busy,
                "the agent is at its limit of migrations for unprivileged users",
            )),
        }
    }
}

impl Drop for UserSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs a migration for the user `uid`, or for root if `None`.
fn migrate_for(
    agent: &Agent,
    uid: Option<u32>,
    request: MigrateRequest,
    options: &MigrateOptions,
    stream: &UnixStream,
) -> Result<Reply, Failure> {
    let Some(uid) = uid else {
        return migrate(agent, &request, options, stream);
    };
    let (request, _turn) = as_user(agent, request, uid)?;
    if !options.copy_dirs.is_empty() {
        return Err(denied("only root may copy directories"));
    }
    let mut options = options.clone();
    options.without_directories = true;
    options.without_homefs = true;
    migrate(agent, &request, &options, stream)
}

/// Runs a migration while another thread watches the client and the timeout.
fn migrate(
    agent: &Agent,
    request: &MigrateRequest,
    options: &MigrateOptions,
    stream: &UnixStream,
) -> Result<Reply, Failure> {
    let lost = pmig_proto::system_error("the request");
    let watched = stream.try_clone().map_err(&lost)?;
    let writer = Mutex::new(Some(stream.try_clone().map_err(&lost)?));
    let cancel = Cancel::new();
    let is_over = AtomicBool::new(false);
    let limit = request.timeout_ms.map(Duration::from_millis);
    thread::scope(|scope| {
        scope.spawn(|| watch(&watched, &cancel, limit, &is_over));
        let observer = |progress: Progress| {
            let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
            // A client that does not read has exited or is stopped; the watcher detects the former. Frozen processes
            // must not wait for the latter, so it gets no more progress, only the result.
            let heard = writer.as_mut().map(|to| write_body(to, &progress));
            if heard.is_some_and(|result| result.is_err()) {
                *writer = None;
            }
        };
        let result = agent.migrate_with(request, options, &cancel, &observer);
        is_over.store(true, Ordering::Release);
        result.map(Reply::Migrated)
    })
}

/// Cancels the migration when the client disconnects or the timeout expires.
fn watch(stream: &UnixStream, cancel: &Cancel, limit: Option<Duration>, is_over: &AtomicBool) {
    let begin = Instant::now();
    while !is_over.load(Ordering::Acquire) {
        if limit.is_some_and(|limit| begin.elapsed() >= limit) {
            cancel.trip(Failure::new(
                FailureCode::Timeout,
                "the migration timed out",
            ));
            return;
        }
        match wait_readable(stream.as_fd(), WATCH_INTERVAL) {
            Ok(false) => continue,
            Ok(true) if (&*stream).read(&mut [0]).is_ok_and(|length| length > 0) => continue,
            _ => {}
        }
        cancel.trip(Failure::new(
            FailureCode::Cancelled,
            "the client that requested the migration has disconnected",
        ));
        return;
    }
}
