// SPDX-License-Identifier: GPL-2.0
//! The [`Foreground`] implementation for podman. Its clients talk to conmon (src/conn_sock.c, src/ctrl.c).

use crate::container::clients;
use crate::container::clients::CommandLine;
use crate::container::foreground;
use crate::container::foreground::Foreground;
use crate::container::image::ContainerImage;
use crate::container::oci::State;
use crate::podman::cli::Podman;
use crate::podman::container;
use nix::sys::socket::connect;
use nix::sys::socket::socket;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockType;
use nix::sys::socket::UnixAddr;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::time::SystemTime;

/// The first byte of a packet of stderr.
const STDERR: u8 = 3;
/// The largest packet: that byte and `STDIO_BUF_SIZE`, and room to spare.
const PACKET: usize = 64 << 10;
/// podman's default, spelled so that pmig's own `podman wait` is not taken for a client.
const WATCH_MARK: &str = "--interval=250000us";

/// Returns whether a client is connected to this conmon.
pub(super) fn has_client(monitor: u32) -> io::Result<bool> {
    Ok(!clients::peers(monitor, "/attach")?.is_empty())
}

impl Podman {
    /// Returns whether a process is of its user. Each user has his own containers.
    fn owns(self, pid: u32) -> io::Result<bool> {
        let task = fs::metadata(procfs::path::task(pid)).unless_gone()?;
        Ok(task.is_some_and(|task| task.uid() == self.user.unwrap_or(0)))
    }

    /// Runs `work` as its user with the bundle of a container, which has conmon's files.
    fn in_bundle<T: Send>(
        self,
        id: &str,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        self.with_state(id, |state| work(view::on_host(Path::new(state.bundle()?))))
    }
}

impl Foreground for Podman {
    fn inspect(&self, id: &str) -> io::Result<Value> {
        let all: Value = serde_json::from_str(&self.inspect_with(id, "json")?)?;
        Ok(all[0].clone())
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(self.inspect_if_known(name, "{{.Name}}")?.as_deref() == Some(name))
    }

    fn state(&self, id: &str) -> io::Result<State> {
        self.with_state(id, Ok)
    }

    fn waiters(&self, container: &ContainerImage, monitor: u32) -> io::Result<Vec<u32>> {
        let mut all = clients::peers(monitor, "/attach")?;
        for command in CommandLine::all()? {
            if command.is_of("podman")
                && command.names(&container.id, &container.name)
                && !command.words.iter().any(|word| word == WATCH_MARK)
            {
                all.extend(self.owns(command.pid)?.then_some(command.pid));
            }
        }
        Ok(all)
    }

    fn has_api_clients(&self) -> io::Result<bool> {
        for command in CommandLine::all()? {
            // By default it exits when it has been idle for five seconds.
            if command.is_of("podman")
                && command
                    .words
                    .windows(2)
                    .any(|pair| pair == ["system", "service"])
                && self.owns(command.pid)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_executed(&self, id: &str, since: Duration) -> io::Result<bool> {
        // podman is slow to start. Each command has a directory in the bundle while it runs, named with an ID.
        let may_have = self.in_bundle(id, |bundle| {
            for entry in fs::read_dir(&bundle)? {
                if entry?.file_name().len() == id.len() {
                    return Ok(true);
                }
            }
            Ok(bundle.metadata()?.modified()? >= SystemTime::UNIX_EPOCH + since)
        })?;
        let since = format!("--since={}", foreground::timestamp(since));
        let container = format!("--filter=container={id}");
        // A health check has no such event.
        let words = [
            "events",
            "--stream=false",
            "--filter=event=exec",
            &container,
            &since,
        ];
        Ok(may_have && !self.run(&words)?.trim().is_empty())
    }

    fn retire(&self, id: &str, name: &str, networks: &[&str]) -> io::Result<()> {
        self.run(&[
            "container",
            "update",
            "--restart=no",
            "--no-healthcheck",
            id,
        ])?;
        self.run(&["container", "rename", id, name])?;
        networks.iter().try_for_each(|name| {
            self.run(&["network", "disconnect", "--", name, id])
                .map(drop)
        })
    }

    fn volumes(&self, own: &Value) -> Vec<String> {
        container::volumes(own)
    }

    fn successor(&self, previous_id: &str) -> io::Result<String> {
        Ok(previous_id.to_owned())
    }

    fn attach(&self, id: &str) -> io::Result<OwnedFd> {
        self.in_bundle(id, |bundle| {
            // The path is too long for a `sockaddr_un`.
            let bundle = File::open(bundle)?;
            let address = UnixAddr::new(
                &Path::new(&procfs::path::own_fd(bundle.as_raw_fd())).join("attach"),
            )?;
            let own = socket(
                AddressFamily::Unix,
                SockType::SeqPacket,
                SockFlag::SOCK_CLOEXEC,
                None,
            )?;
            connect(own.as_raw_fd(), &address)?;
            Ok(own)
        })
    }

    fn input(&self, _: &str, output: &UnixStream) -> io::Result<UnixStream> {
        output.try_clone()
    }

    fn read(&self, socket: &mut dyn Read, _: bool, to: [&mut dyn Write; 2]) -> io::Result<()> {
        let mut packet = vec![0; PACKET];
        loop {
            match socket.read(&mut packet) {
                Ok(0) => return Ok(()),
                Ok(count) => to[usize::from(packet[0] == STDERR)].write_all(&packet[1..count])?,
                // conmon has left input unread. The rest of the output follows.
                Err(error)
                    if matches!(error.raw_os_error(), Some(libc::EINTR | libc::ECONNRESET)) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn watch(&self, id: &str) -> io::Result<OwnedFd> {
        let mut wait = self.command(&[])?;
        wait.args(["container", "wait", WATCH_MARK, id])
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut child = command::spawn(&mut wait)?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        command::detach(child)?;
        Ok(output.into())
    }

    fn status(&self, told: &Value) -> Option<i64> {
        told.as_i64()
    }

    fn resize(&self, id: &str, rows: u16, columns: u16) -> io::Result<()> {
        // For reading too, so that it does not wait for a conmon that has exited.
        self.in_bundle(id, |bundle| {
            let mut fifo = File::options()
                .read(true)
                .write(true)
                .open(bundle.join("ctl"))?;
            fifo.write_all(format!("1 {rows} {columns}\n").as_bytes())
        })
    }

    fn kill(&self, id: &str, signal: i32) -> io::Result<()> {
        self.run(&["container", "kill", &format!("--signal={signal}"), id])
            .map(drop)
    }
}
