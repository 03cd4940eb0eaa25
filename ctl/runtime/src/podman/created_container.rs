// SPDX-License-Identifier: GPL-2.0
//! A podman container that is created but does not have its processes yet.
//!
//! podman restores the container and asks its OCI runtime, which is pmig (`pmigctl container-runtime`), to restore the
//! processes. pmig creates the container with the real runtime, which leaves an init process waiting to be started, and
//! then connects to the agent. Vessels are created in the container's cgroup, with its mounts and its network
//! namespace. The first is a child of conmon, which treats it as the container's init.

use crate::podman::container;
use crate::podman::image::ContainerImage;
use crate::podman::runtime_override::RuntimeShim;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_host::error::VesselError;
use pmig_host::process::cgroup_directory;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::setns;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::fs::File;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Child;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long podman may take to create a container.
const PODMAN_TIMEOUT: Duration = Duration::from_secs(120);

/// Name of the file, next to podman's files, that holds the ID of the container being created.
const ID_FILE: &str = "container";

/// A request from the agent to the runtime.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// Start a program.
    Start {
        /// Path of the executable.
        program: PathBuf,
        /// Its standard input, output and error.
        files: [PathBuf; 3],
        /// Namespaces to enter first.
        namespaces: Vec<PathBuf>,
    },
    /// Exit, and report this process as the container's init.
    End {
        /// Its PID on this host.
        pid: u32,
    },
}

/// Sends a message as one line of JSON.
pub fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line)
}

/// Receives one message.
pub fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    // Buffering is safe: the peer sends nothing more until it has a reply.
    BufReader::new(stream).read_line(&mut line)?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_str(&line)?)
}

/// Removes the containers and directories that a dead agent left below `place`. Containers in `claimed` are kept.
pub fn clean_up(place: &Path, claimed: &[String]) {
    let all = fs::read_dir(place).into_iter().flatten().flatten();
    for directory in all.map(|entry| entry.path()) {
        // The next agent tries again.
        let Ok(id) = fs::read_to_string(directory.join(ID_FILE)).unless_gone() else {
            continue;
        };
        if let Some(id) = id.filter(|id| !claimed.contains(id)) {
            container::remove(&id);
        }
        let _ = fs::remove_dir_all(directory);
    }
}

/// A created container that awaits its processes. It is removed on drop.
#[derive(Debug)]
pub struct CreatedContainer {
    id: String,
    shim: RuntimeShim,
    podman: Mutex<Child>,
    runtime: UnixStream,
    /// PID of the waiting init process.
    waiting: u32,
    /// Set when the caller has taken over its removal.
    is_released: AtomicBool,
}

impl CreatedContainer {
    /// Has podman create the container that `archive` describes. Working files are kept in `directory`.
    pub fn make(one: &ContainerImage, archive: &[u8], directory: &Path) -> io::Result<Self> {
        let comes = |port: &SocketAddr| !port.ip().is_unspecified() && !port.ip().is_loopback();
        let shim = RuntimeShim::new(directory, !one.ports.iter().any(comes))?;
        fs::write(shim.archive(), archive)?;
        fs::write(directory.join(ID_FILE), &one.id)?;
        let archive = shim.archive();
        let words = [
            "container",
            "restore",
            "--ignore-rootfs",
            "--ignore-volumes",
            "--import",
            &archive.to_string_lossy(),
        ];
        let listener = UnixListener::bind(shim.socket())?;
        listener.set_nonblocking(true)?;
        let log = shim.log();
        let errors = File::create(&log)?;
        let mut podman = setns::outside(|| {
            let mut command = shim.podman(&words);
            command.stdout(errors.try_clone()?).stderr(errors).spawn()
        })?;
        let end = Instant::now() + PODMAN_TIMEOUT;
        let runtime = loop {
            match listener.accept() {
                Ok((stream, _)) => break stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if podman.try_wait()?.is_some() || Instant::now() > end {
                let _ = podman.kill();
                let _ = podman.wait();
                container::remove(&one.id);
                let text = fs::read_to_string(log).unwrap_or_default();
                return Err(io::Error::other(text.trim().to_owned()));
            }
            thread::sleep(Duration::from_millis(5));
        };
        runtime.set_nonblocking(false)?;
        runtime.set_read_timeout(Some(PODMAN_TIMEOUT))?;
        let mut created = Self {
            id: one.id.clone(),
            shim,
            podman: Mutex::new(podman),
            runtime,
            waiting: 0,
            is_released: AtomicBool::new(false),
        };
        created.waiting = receive(&created.runtime)?;
        Ok(created)
    }

    /// Returns the PID of the idle process in the container.
    pub fn pid(&self) -> u32 {
        self.waiting
    }

    /// Returns the directory of the container's cgroup.
    pub fn cgroup(&self) -> io::Result<PathBuf> {
        cgroup_directory(self.waiting)
    }

    /// Starts a program in the container as a child of conmon. Returns its pidfd.
    pub fn start(&self, order: &Order) -> io::Result<OwnedFd> {
        send(&self.runtime, order)?;
        let answer: Result<u32, i32> = receive(&self.runtime)?;
        process::pidfd_open(answer.map_err(io::Error::from_raw_os_error)?)
    }

    /// Makes `pid` the container's init process for good.
    pub fn man(&self, pid: u32) -> Result<(), VesselError> {
        let work = || {
            send(&self.runtime, &Order::End { pid })?;
            let podman = || self.podman.lock().unwrap_or_else(PoisonError::into_inner);
            let end = Instant::now() + PODMAN_TIMEOUT;
            let status = loop {
                match podman().try_wait()? {
                    Some(status) => break status,
                    None if Instant::now() > end => {
                        return Err(io::Error::from(io::ErrorKind::TimedOut))
                    }
                    None => thread::sleep(Duration::from_millis(5)),
                }
            };
            if !status.success() {
                let text = fs::read_to_string(self.shim.log()).unwrap_or_default();
                return Err(io::Error::other(text.trim().to_owned()));
            }
            container::adopt(&self.id, pid)?;
            let waiting = Pid::from_raw(self.waiting as i32);
            Ok(kill(waiting, Signal::SIGKILL)?)
        };
        work().map_err(VesselError::agent("register a container with podman"))
    }

    /// Returns the container ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Leaves the removal of the container to the caller.
    pub fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }
}

impl Drop for CreatedContainer {
    fn drop(&mut self) {
        if *self.is_released.get_mut() {
            return;
        }
        // This makes the runtime fail, and podman with it.
        let _ = self.runtime.shutdown(std::net::Shutdown::Both);
        let podman = self.podman.get_mut();
        let _ = podman.unwrap_or_else(PoisonError::into_inner).wait();
        container::remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn orders_keep_their_released_bytes() {
        let start = Order::Start {
            program: "/vessel".into(),
            files: ["/0", "/1", "/2"].map(PathBuf::from),
            namespaces: vec!["/ns".into()],
        };
        let (sender, mut receiver) = UnixStream::pair().expect("a pair");
        for order in [start, Order::End { pid: 1001 }] {
            send(&sender, &order).expect("sent");
        }
        drop(sender);
        let mut sent = Vec::new();
        receiver.read_to_end(&mut sent).expect("read");
        assert_eq!(
            sent,
            include_bytes!("../../../tests/released/golden/messages/container-runtime.jsonl")
        );
    }
}
