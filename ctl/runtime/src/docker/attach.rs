// SPDX-License-Identifier: GPL-2.0
//! Keeps the client of `docker run` attached after its container has left.
//!
//! The client waits for the container on the source, so that stays as a *deputy container*: renamed, without networks, and
//! with a tiny program as its init. `pmigctl container-attach` takes over its streams, and starts itself on the destination
//! as a job with a home node. There it is a client of the container, whose exit status finally ends the deputy.

use crate::container::engine;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::text;
use crate::container::oci::State;
use crate::container::wrapper;
use crate::docker::api;
use crate::docker::create::PREVIOUS_ID;
use crate::docker::inspect;
use crate::docker::shim;
use crate::runtime::Entries;
use crate::systemd::scope;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net::rights;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_sys::terminal::Window;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::thread;

/// The pmigctl subcommand for both ends.
pub const VERB: &str = "container-attach";
/// Part of the name of a deputy container.
pub(super) const DEPUTY_MARK: &str = "-pmig-deputy-";
/// How long the destination keeps the output of a container for its client, in milliseconds.
const RESERVE_MS: u16 = 60_000;

/// Returns the stdin, stdout and stderr of the container `id` of this host.
fn streams(id: &str, init: u32, monitor: u32) -> io::Result<Vec<File>> {
    let open = |path: &Path, reads, writes| {
        File::options()
            .read(reads)
            .write(writes)
            .custom_flags(libc::O_NOCTTY)
            .open(path)
    };
    if json::is_set(&api::container(id)?, "/Config/Tty") {
        let console = open(
            Path::new(&procfs::path::of(init, "root/dev/console")),
            true,
            true,
        )?;
        return (0..3).map(|_| console.try_clone()).collect();
    }
    // The program may have closed its ends. A link in procfs opens either.
    let links = fs::read_dir(procfs::path::fds(monitor))?.map(|entry| Ok(entry?.path()));
    let links = links.collect::<io::Result<Vec<PathBuf>>>()?;
    let pipes = State::find(Some(Path::new(shim::RUNC_ROOT)), id)?.pipes();
    let end = |(fd, inode)| {
        let wanted = PathBuf::from(format!("pipe:[{inode}]"));
        let own = (0..3).map(|fd| PathBuf::from(procfs::path::fd(init, fd)));
        let link = links
            .iter()
            .cloned()
            .chain(own)
            .find(|link| fs::read_link(link).is_ok_and(|own| own == wanted));
        open(
            link.as_deref().unwrap_or(Path::new("/dev/null")),
            fd == 0,
            fd != 0,
        )
    };
    pipes.into_iter().enumerate().map(end).collect()
}

/// A container on the source whose frozen init is about to become its deputy.
#[derive(Debug)]
pub struct Deputy {
    id: String,
    host: String,
    relay_end: UnixStream,
    /// For the init, which reads its exit status from it and writes the signals that it gets.
    pub socket: UnixStream,
}

impl Deputy {
    /// Returns that of the leaving container in `entries`, if its client stays attached.
    pub fn of(entries: &Entries, init: u32) -> io::Result<Option<Self>> {
        let leaving = entries
            .left_container
            .as_ref()
            .and_then(|(id, monitor)| Some((EngineKind::Docker.id_in(id)?, *monitor)));
        let Some(((id, monitor), host)) = leaving.zip(entries.attached_to.clone()) else {
            return Ok(None);
        };
        let (socket, relay_end) = UnixStream::pair()?;
        let streams = streams(id, init, monitor)?;
        rights::send(
            socket.as_fd(),
            &[0],
            &streams.iter().map(AsFd::as_fd).collect::<Vec<_>>(),
        )?;
        Ok(Some(Self {
            id: id.to_owned(),
            host,
            relay_end,
            socket,
        }))
    }

    /// Starts the relay, and frees the name and the ports of the container. Its init runs the deputy's program by now.
    pub fn start(self) -> io::Result<()> {
        let (id, mut relay) = (&self.id, Command::new(wrapper::program()?));
        relay.args([VERB, "--on", &self.host, id]).current_dir("/");
        relay
            .stdin(OwnedFd::from(self.relay_end))
            .stdout(Stdio::null());
        let mut child = setns::outside(|| relay.spawn())?;
        if let Err(error) = scope::adopt_relay(child.id()) {
            tracing::warn!(%error, "the relay of a container stays in the agent's cgroup");
        }
        thread::Builder::new().spawn(move || child.wait())?;
        let own = api::container(id)?;
        api::rename(
            id,
            &format!(
                "{}{DEPUTY_MARK}{id:.12}",
                text(&own, "/Name").trim_start_matches('/')
            ),
        )?;
        let body = serde_json::json!({ "Container": id, "Force": true });
        for (name, _) in json::members(&own, inspect::NETWORKS)
            .filter(|(name, _)| !["host", "none"].contains(&name.as_str()))
        {
            api::call(
                &format!("POST /networks/{}/disconnect", api::encoded(name)),
                Some(&body),
            )?;
        }
        Ok(())
    }
}

/// Runs `work`, which ends the deputy container `id`, and then removes that with its volumes.
pub fn remove_after(
    id: &str,
    work: impl FnOnce(Option<Signal>) -> io::Result<()>,
) -> io::Result<()> {
    let own = api::container(id)?;
    let exit = api::open(&format!("POST /containers/{id}/wait"), None)?;
    let done = work(stop_signal(&own));
    // A kill would replace the exit status.
    let exited = api::read_body(exit);
    let volumes: Vec<String> = inspect::named_volumes(&own)
        .into_iter()
        .map(str::to_owned)
        .collect();
    engine::remove(EngineKind::Docker.engine(), id, &volumes);
    done.and(exited.map(drop))
}

fn stop_signal(own: &Value) -> Option<Signal> {
    let name = text(own, "/Config/StopSignal").to_uppercase();
    match name.parse::<i32>() {
        Ok(number) => Signal::try_from(number).ok(),
        Err(_) => format!("SIG{}", name.trim_start_matches("SIG"))
            .parse()
            .ok(),
    }
}

fn reservation(previous_id: &str) -> PathBuf {
    view::on_host(Path::new(&format!("/run/pmig/attach-{previous_id:.32}")))
}

/// The connections of a client to a container.
#[derive(Debug)]
pub struct Attachment {
    id: String,
    /// Its input and output. Without a terminal, each piece of output has a header with its fd and its length.
    pub streams: UnixStream,
    exit: UnixStream,
}

impl Attachment {
    fn new(id: &str) -> io::Result<Self> {
        let open = |request: &str| {
            let stream = api::open(&format!("POST /containers/{id}/{request}"), None)?;
            stream.set_read_timeout(None).map(|()| stream)
        };
        Ok(Self {
            id: id.to_owned(),
            streams: open("attach?stream=1&stdin=1&stdout=1&stderr=1")?,
            exit: open("wait")?,
        })
    }

    /// Takes what was reserved for the container that had this ID on its last host; `None` if that has expired.
    pub fn reserved(previous_id: &str) -> io::Result<Option<Self>> {
        let Some(agent) = UnixStream::connect(reservation(previous_id)).unless_gone()? else {
            return Ok(None);
        };
        let mut id = [0; 64];
        let (_, files) = rights::receive(agent.as_fd(), &mut id)?;
        let [streams, exit] = <[OwnedFd; 2]>::try_from(files)
            .map_err(|_| io::ErrorKind::UnexpectedEof)?
            .map(UnixStream::from);
        Ok(Some(Self {
            id: String::from_utf8_lossy(&id).into_owned(),
            streams,
            exit,
        }))
    }

    /// Attaches to that container from now on.
    pub fn late(previous_id: &str) -> io::Result<Self> {
        let found = api::containers("label", &format!("{PREVIOUS_ID}={previous_id}"))?;
        Self::new(text(
            found
                .first()
                .ok_or_else(|| io::Error::other("the container is gone"))?,
            "/Id",
        ))
    }

    /// Sets the size of the container's terminal.
    pub fn resize(&self, [rows, columns, ..]: Window) -> io::Result<()> {
        api::call(
            &format!("POST /containers/{}/resize?h={rows}&w={columns}", self.id),
            None,
        )
        .map(drop)
    }

    /// Sends a signal to its init.
    pub fn kill(&self, signal: i32) -> io::Result<()> {
        api::call(
            &format!("POST /containers/{}/kill?signal={signal}", self.id),
            None,
        )
        .map(drop)
    }

    /// Waits for its exit status.
    pub fn wait(&self) -> io::Result<u8> {
        let status = api::read_body(self.exit.try_clone()?)?["StatusCode"].as_i64();
        status
            .map(|status| status as u8)
            .ok_or_else(|| io::Error::other("dockerd has ended"))
    }
}

/// Attaches to the frozen container `id`, so that its client, which comes after the thaw, misses nothing.
pub(crate) fn reserve(id: &str, previous_id: &str) -> io::Result<()> {
    let (own, path) = (Attachment::new(id)?, reservation(previous_id));
    fs::remove_file(&path).unless_gone()?;
    let listener = UnixListener::bind(&path)?;
    let serve = move || {
        while poll(
            &mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)],
            RESERVE_MS,
        )? != 0
        {
            let (client, _) = listener.accept()?;
            if getsockopt(&client, PeerCredentials)?.uid() == 0 {
                return rights::send(
                    client.as_fd(),
                    own.id.as_bytes(),
                    &[own.streams.as_fd(), own.exit.as_fd()],
                );
            }
        }
        Ok(())
    };
    let thread = move || {
        if let Err(error) = serve() {
            tracing::warn!(%error, "cannot hand a container to its client");
        }
        let _ = fs::remove_file(path);
    };
    thread::Builder::new().spawn(thread).map(drop)
}
