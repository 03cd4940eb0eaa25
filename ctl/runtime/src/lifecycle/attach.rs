// SPDX-License-Identifier: GPL-2.0
//! Keeps the client of `docker run` or `podman run` attached after its container has left.
//!
//! The client waits for the container on the source, so that stays as a *deputy container*: renamed, without networks, and
//! with a tiny program as its init. `pmigctl container-attach` takes over its streams, and starts itself on the destination
//! as a job with a home node. There it is a client of the container, whose exit status finally ends the deputy.
//!
//! SIGINT, SIGQUIT, SIGUSR1 and SIGUSR2 are passed on, while SIGTERM ends only the client. What the container writes during
//! pre-copy reaches the client, but not the destination's log.
//!
//! Only that exit status or a request to stop ends the deputy. Whatever has started the client may start a second container when it exits.

use crate::container::account;
use crate::container::engine::MonitorAction;
use crate::container::fence;
use crate::container::foreground::pass;
use crate::container::foreground::Foreground;
use crate::container::foreground::DEPUTY_MARK;
use crate::container::foreground::VERB;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::text;
use crate::container::rollback;
use crate::container::wrapper;
use crate::engines::Dispatch;
use crate::runtime::Entries;
use crate::systemd::scope;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::signal::Signal;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net::rights;
use pmig_sys::procfs;
use pmig_sys::terminal::Window;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::thread;

/// Its argument, in place of an ID, for the process that [holds a reservation](hold_reservation).
pub const RESERVATION: &str = "reservation";
/// How long the output of a container may wait for its client, in milliseconds.
const RESERVE_MS: u16 = 60_000;

fn exit_status(engine: &dyn Foreground, exit: &File) -> io::Result<u8> {
    let told = serde_json::from_str(&io::read_to_string(exit)?).ok();
    let status = told.and_then(|told| engine.status(&told));
    status
        .map(|status| status as u8)
        .ok_or_else(|| io::Error::other("the engine has not told the exit status"))
}

/// Returns the stdin, stdout and stderr of the container `id` of this host.
fn streams(
    kind: EngineKind,
    id: &str,
    inspected: &Value,
    init: u32,
    monitor: u32,
) -> io::Result<Vec<File>> {
    let engine = kind.foreground()?;
    let pipes = match json::is_set(inspected, "/Config/Tty") {
        true => None,
        false => Some(engine.state(id)?.pipes()?),
    };
    let all = account::act(kind.user(), || open_streams(pipes, init, monitor))?;
    for kind in all
        .iter()
        .map(|one| Ok::<_, io::Error>(one.metadata()?.file_type()))
    {
        if !kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device()) {
            return Err(io::Error::other(
                "a stream of the container is neither a pipe nor a terminal",
            ));
        }
    }
    Ok(all)
}

/// Opens the pipes with these inode numbers, or else the console.
fn open_streams(pipes: Option<[u64; 3]>, init: u32, monitor: u32) -> io::Result<Vec<File>> {
    let open = |path: &Path, reads, writes| {
        File::options()
            .read(reads)
            .write(writes)
            .custom_flags(libc::O_NOCTTY)
            .open(path)
    };
    let Some(pipes) = pipes else {
        let console = open(
            Path::new(&procfs::path::of(init, "root/dev/console")),
            true,
            true,
        )?;
        return (0..3).map(|_| console.try_clone()).collect();
    };
    // The program may have closed its ends. A link in procfs opens either.
    let links = fs::read_dir(procfs::path::fds(monitor))?.map(|entry| Ok(entry?.path()));
    let links = links.collect::<io::Result<Vec<PathBuf>>>()?;
    let end = |(fd, inode)| {
        let wanted = PathBuf::from(format!("pipe:[{inode}]"));
        let own = (0..3).map(|fd| PathBuf::from(procfs::path::fd(init, fd)));
        let link = links
            .iter()
            .cloned()
            .chain(own)
            .find(|link| fs::read_link(link).is_ok_and(|own| own == wanted));
        match link {
            Some(link) => open(&link, fd == 0, fd != 0),
            // The engine closes the stdin pipe at the end of the client's input.
            None if fd == 0 || inode == 0 => open(Path::new("/dev/null"), fd == 0, fd != 0),
            None => Err(io::Error::other(format!(
                "the container's monitor has closed its file descriptor {fd}"
            ))),
        }
    };
    pipes.into_iter().enumerate().map(end).collect()
}

/// A container on the source whose frozen init is about to become its deputy.
#[derive(Debug)]
pub struct Deputy {
    /// Qualified.
    id: String,
    monitor: u32,
    host: String,
    fence: Option<String>,
    relay_end: UnixStream,
    /// For the init, which reads its stop signal and its exit status from it and writes the signals that it gets.
    pub socket: UnixStream,
}

impl Deputy {
    /// Returns that of the leaving container in `entries`, if its client stays attached.
    pub fn of(entries: &Entries, init: u32) -> io::Result<Option<Self>> {
        let Some(((id, monitor), host)) = entries
            .left_container
            .clone()
            .zip(entries.attached_to.clone())
        else {
            return Ok(None);
        };
        let (kind, own) = EngineKind::split(&id)?;
        let (socket, relay_end) = UnixStream::pair()?;
        let inspected = kind.foreground()?.inspect(own)?;
        (&relay_end).write_all(&[stop_signal(&inspected)])?;
        let streams = streams(kind, own, &inspected, init, monitor)?;
        rights::send(
            socket.as_fd(),
            &[0],
            &streams.iter().map(AsFd::as_fd).collect::<Vec<_>>(),
        )?;
        Ok(Some(Self {
            id,
            monitor,
            host,
            fence: fence::split(&entries.volumes).0,
            relay_end,
            socket,
        }))
    }

    /// Starts the relay, frees the ports of the container, and fences its name. Its init runs the deputy's program by now.
    pub fn start(self) -> io::Result<()> {
        let id = &self.id;
        let child = command::spawn(&mut own_verb(&["--on", &self.host, id], self.relay_end)?)?;
        if let Err(error) = scope::adopt_relay(child.id()) {
            tracing::warn!(%error, "the relay of a container stays in the agent's cgroup");
        }
        command::detach(child)?;
        let (kind, id) = EngineKind::split(id)?;
        let own = kind.foreground()?.inspect(id)?;
        let name = format!(
            "{}{DEPUTY_MARK}{id:.12}",
            text(&own, "/Name").trim_start_matches('/')
        );
        let networks = json::members(&own, json::NETWORKS).map(|(name, _)| name.as_str());
        let networks: Vec<&str> = networks
            .filter(|name| !["host", "none", "pasta", "slirp4netns"].contains(name))
            .collect();
        kind.foreground()?.retire(id, &name, &networks)?;
        kind.engine()
            .control(id, self.monitor, MonitorAction::Resume);
        fence::close(&*kind.engine(), self.fence.as_deref())
    }
}

/// Runs `work`, which ends the deputy container `qualified`, and then removes that with its volumes. `work` returns whether the
/// real container has exited.
pub fn remove_after(qualified: &str, work: impl FnOnce(u8) -> io::Result<bool>) -> io::Result<()> {
    let (kind, id) = EngineKind::split(qualified)?;
    let own = kind.foreground()?.inspect(id)?;
    let exit = File::from(kind.foreground()?.watch(id)?);
    let done = work(stop_signal(&own));
    // A kill would replace the exit status.
    let exited = exit_status(&*kind.foreground()?, &exit);
    rollback::remove_container(&*kind.engine(), id, &kind.foreground()?.volumes(&own));
    // With `--rm`, no host has the container any more.
    if done? && json::is_set(&own, "/HostConfig/AutoRemove") {
        let name = text(&own, "/Name").trim_start_matches('/');
        fence::remove(
            &*kind.engine(),
            name.split(DEPUTY_MARK).next().unwrap_or(name),
        )?;
    }
    exited.map(drop)
}

/// Returns the number of the signal with which the engine stops a container.
fn stop_signal(inspected: &Value) -> u8 {
    let name = text(inspected, "/Config/StopSignal").to_uppercase();
    let name = name.trim_start_matches("SIG");
    let realtime = |base: u8, offset: &str| base.checked_add_signed(offset.parse().unwrap_or(0));
    let number = match name.split_at_checked(5) {
        Some(("RTMIN", offset)) => realtime(34, offset),
        Some(("RTMAX", offset)) => realtime(64, offset),
        _ => format!("SIG{name}")
            .parse::<Signal>()
            .map_or(name.parse().ok(), |signal| Some(signal as u8)),
    };
    number.unwrap_or(Signal::SIGTERM as u8)
}

/// A user can choose the ID of his container.
fn reservation(kind: EngineKind, previous_id: &str) -> PathBuf {
    let user = kind.user().map_or(String::new(), |uid| format!("{uid}-"));
    view::on_host(Path::new(&format!(
        "/run/pmig/attach-{user}{previous_id:.32}"
    )))
}

/// The connections of a client to a container.
#[derive(Debug)]
pub struct Attachment {
    kind: EngineKind,
    id: String,
    streams: UnixStream,
    exit: File,
}

impl Attachment {
    fn new(kind: EngineKind, id: &str) -> io::Result<Self> {
        let (streams, exit) = (
            kind.foreground()?.attach(id)?.into(),
            kind.foreground()?.watch(id)?.into(),
        );
        Ok(Self {
            kind,
            id: id.to_owned(),
            streams,
            exit,
        })
    }

    /// Takes what was reserved for the container that had this qualified ID on its last host; `None` if that has expired.
    pub fn reserved(previous: &str) -> io::Result<Option<Self>> {
        let (kind, previous_id) = EngineKind::split(previous)?;
        let agent = match UnixStream::connect(reservation(kind, previous_id)) {
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ENOENT | libc::ECONNREFUSED)
                ) =>
            {
                return Ok(None)
            }
            agent => agent?,
        };
        let mut id = [0; 64];
        let (_, files) = rights::receive(agent.as_fd(), &mut id)?;
        let [streams, exit] =
            <[OwnedFd; 2]>::try_from(files).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        Ok(Some(Self {
            kind,
            id: String::from_utf8_lossy(&id).into_owned(),
            streams: streams.into(),
            exit: exit.into(),
        }))
    }

    /// Attaches to that container from now on.
    pub fn late(previous: &str) -> io::Result<Self> {
        let (kind, previous_id) = EngineKind::split(previous)?;
        Self::new(kind, &kind.foreground()?.successor(previous_id)?)
    }

    /// Copies `from` to its stdin, and then closes that.
    pub fn write(&self, from: impl Read) -> io::Result<()> {
        let input = self.kind.foreground()?.input(&self.id, &self.streams)?;
        pass(from, &input).and(input.shutdown(Shutdown::Write))
    }

    /// Copies its output to stdout and stderr, until that ends.
    pub fn read(&self, is_terminal: bool, to: [&mut dyn Write; 2]) -> io::Result<()> {
        self.kind
            .foreground()?
            .read(&mut &self.streams, is_terminal, to)
    }

    /// Sets the size of the container's terminal.
    pub fn resize(&self, [rows, columns, ..]: Window) -> io::Result<()> {
        self.kind.foreground()?.resize(&self.id, rows, columns)
    }

    /// Sends a signal to its init.
    pub fn kill(&self, signal: i32) -> io::Result<()> {
        self.kind.foreground()?.kill(&self.id, signal)
    }

    /// Waits for its exit status.
    pub fn wait(&self) -> io::Result<u8> {
        exit_status(&*self.kind.foreground()?, &self.exit)
    }
}

/// Returns the command that runs [`VERB`] with `socket` as its stdin.
fn own_verb(arguments: &[&str], socket: UnixStream) -> io::Result<Command> {
    let mut command = Command::new(wrapper::program()?);
    command.arg(VERB).args(arguments).current_dir("/");
    command.stdin(OwnedFd::from(socket)).stdout(Stdio::null());
    Ok(command)
}

/// Attaches to the frozen container `id`, so that its client, which comes after the thaw, misses nothing. A process that
/// outlives the agent keeps the connection, because conmon closes the container's stdin with it.
pub(crate) fn reserve(kind: EngineKind, id: &str, previous_id: &str) -> io::Result<()> {
    let (own, path) = (Attachment::new(kind, id)?, reservation(kind, previous_id));
    fs::remove_file(&path).unless_gone()?;
    let listener = UnixListener::bind(&path)?;
    let (socket, holder_end) = UnixStream::pair()?;
    let files = [listener.as_fd(), own.streams.as_fd(), own.exit.as_fd()];
    rights::send(socket.as_fd(), id.as_bytes(), &files)?;
    let mut child = command::spawn(own_verb(&[RESERVATION], holder_end)?.process_group(0))?;
    let reap = move || {
        if let Err(error) = scope::adopt_relay(child.id()) {
            tracing::warn!(%error, "the reservation of a container stays in the agent's cgroup");
        }
        child.wait()
    };
    thread::Builder::new().spawn(reap).map(drop)
}

/// Keeps the attachment that the agent has sent to stdin, and hands it to the client.
pub fn hold_reservation() -> io::Result<()> {
    let mut id = [0; 64];
    let (_, files) = rights::receive(io::stdin().as_fd(), &mut id)?;
    let [listener, streams, exit] =
        <[OwnedFd; 3]>::try_from(files).map_err(|_| io::ErrorKind::UnexpectedEof)?;
    let listener = UnixListener::from(listener);
    let address = listener.local_addr()?;
    let path = address.as_pathname().ok_or(io::ErrorKind::InvalidInput)?;
    let inode = fs::metadata(path)?.ino();
    let mut watched =
        [listener.as_fd(), streams.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    // A migration may be in doubt for any time. Only unread output can block the container.
    poll(&mut watched, PollTimeout::NONE)?;
    while poll(&mut watched[..1], RESERVE_MS)? != 0 {
        let (client, _) = listener.accept()?;
        if getsockopt(&client, PeerCredentials)?.uid() == 0 {
            rights::send(client.as_fd(), &id, &[streams.as_fd(), exit.as_fd()])?;
            break;
        }
    }
    // After an abort, the path may be that of the next attempt.
    if fs::metadata(path)
        .unless_gone()?
        .is_some_and(|status| status.ino() == inode)
    {
        fs::remove_file(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_signal_is_a_name_or_a_number() {
        for (name, number) in [
            ("", 15),
            ("quit", 3),
            ("SIGWINCH", 28),
            ("37", 37),
            ("SIGRTMIN+3", 37),
            ("RTMAX-1", 63),
        ] {
            let inspected = serde_json::json!({"Config": {"StopSignal": name}});
            assert_eq!(stop_signal(&inspected), number, "{name}");
        }
    }
}
