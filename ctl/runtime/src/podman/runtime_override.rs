// SPDX-License-Identifier: GPL-2.0
//! Runs podman with pmigctl in place of its OCI runtimes and of `criu`.

use crate::container::http;
use crate::container::image::ContainerImage;
use crate::container::oci;
use crate::container::workspace::Workspace;
use crate::container::wrapper;
use crate::podman::archive;
use crate::podman::archive::SHARED_MEMORY;
use crate::podman::cli;
use crate::podman::cli::Podman;
use crate::podman::pod::Pod;
use crate::podman::rootless;
use crate::podman::unit;
use pmig_host::view;
use pmig_sys::command;
use std::ffi::OsString;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

const OVERRIDE: &str = "CONTAINERS_CONF_OVERRIDE";
const ARCHIVE: &str = "archive.tar";
/// An override that leaves the runtimes as they are.
const PORTS_ONLY: &str = "ports.conf";
/// The API's parameters for what migrates with the processes.
const IGNORED: &str = "ignoreRootFS=true&ignoreVolumes=true";
/// How much the service of a user may make the agent store.
const MAX_ARCHIVE: u64 = 1 << 30;

/// A directory with a `containers.conf` override and the wrapper scripts that it names.
#[derive(Debug)]
pub struct RuntimeShim {
    directory: PathBuf,
    /// Set if the directory is its own.
    _workspace: Option<Workspace>,
}

impl RuntimeShim {
    /// Creates the files in a new `directory`, which is removed on drop. `has_ports` lets podman reserve the container's
    /// ports, which it cannot do for an address that only arrives with the container.
    pub fn new(directory: &Path, has_ports: bool) -> io::Result<Self> {
        let workspace = Workspace::new(directory)?;
        let directory = Self::within(&workspace, Podman::ROOT, has_ports)?.directory;
        Ok(Self {
            directory,
            _workspace: Some(workspace),
        })
    }

    fn within(workspace: &Workspace, podman: Podman, has_ports: bool) -> io::Result<Self> {
        let directory = match podman.user {
            Some(_) => workspace.public()?,
            None => workspace.path(),
        };
        let mut settings = String::from("[engine.runtimes]\n");
        for (name, ..) in oci::RUNTIMES {
            settings += &format!("{name} = [{:?}]\n", wrapper::write(&directory, name)?);
        }
        // podman asks for its version.
        wrapper::write(&directory, "criu")?;
        // The podman that conmon starts when the container exits must use the normal configuration.
        let monitor = wrapper::write_script(
            &directory,
            "conmon",
            "unset CONTAINERS_CONF_OVERRIDE\nexec conmon \"$@\"",
        )?;
        let engine = format!(
            "[engine]\nconmon_path = [{monitor:?}]\nenable_port_reservation = {has_ports}\n"
        );
        wrapper::write_public(&directory.join(PORTS_ONLY), &engine)?;
        wrapper::write_public(&directory.join("containers.conf"), &(settings + &engine))?;
        Ok(Self {
            directory,
            _workspace: None,
        })
    }

    /// Returns the path of the agent's socket.
    pub fn socket(&self) -> PathBuf {
        wrapper::socket(&self.directory)
    }

    /// Returns a path for podman's log.
    pub fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Returns the path of the checkpoint archive.
    pub fn archive(&self) -> PathBuf {
        self.directory.join(ARCHIVE)
    }

    /// Returns the environment in which podman uses these runtimes.
    fn variables(&self) -> [(&'static str, OsString); 2] {
        [
            (OVERRIDE, self.directory.join("containers.conf").into()),
            ("PATH", wrapper::search_path(&self.directory).into()),
        ]
    }

    /// Returns a podman command that uses them.
    pub fn podman(&self, words: &[&str]) -> Command {
        let mut command = cli::as_caller(&self.variables());
        command.args(words);
        command
    }
}

impl Podman {
    /// Returns the checkpoint archive from which podman can re-create a container, which keeps running. `directory` is
    /// scratch space.
    pub fn export_archive(
        self,
        id: &str,
        pod: Option<&str>,
        directory: &Path,
    ) -> io::Result<Vec<u8>> {
        let workspace = Workspace::new(directory)?;
        let (shim, path) = (
            RuntimeShim::within(&workspace, self, true)?,
            workspace.path().join(ARCHIVE),
        );
        let mut podman = self.command(&shim.variables())?;
        let exported = if self.user.is_some() {
            let request = format!(
                "{}/checkpoint?export=true&leaveRunning=true&{IGNORED}",
                http::encoded(id)
            );
            let save = |response: UnixStream| match io::copy(
                &mut response.take(MAX_ARCHIVE),
                &mut File::create(&path)?,
            )? {
                MAX_ARCHIVE => Err(io::Error::other("podman's checkpoint archive is too large")),
                _ => Ok(()),
            };
            rootless::post((self, podman), &shim.directory, (&request, &[]), save)
        } else {
            podman.args([
                "container",
                "checkpoint",
                "--leave-running",
                "--ignore-rootfs",
                "--ignore-volumes",
                "--compress=none",
            ]);
            podman.arg("--export").arg(&path).args(["--", id]);
            command::run_within(&mut podman, "podman container checkpoint", command::LONG).map(drop)
        };
        self.remove_leftovers(id);
        exported?;
        let pod = pod.map(|name| Pod::named(self, name)).transpose()?;
        archive::for_destination(&File::open(path)?, pod.as_ref())
    }

    /// Has podman create the container `one` from that archive, with a placeholder.
    pub(super) fn import(
        self,
        one: &ContainerImage,
        archive: &[u8],
        workspace: &Workspace,
    ) -> io::Result<()> {
        let comes = |port: &SocketAddr| !port.ip().is_unspecified() && !port.ip().is_loopback();
        let shim = RuntimeShim::within(workspace, self, !one.ports.iter().any(comes))?;
        if let Some(name) = &one.pod {
            archive::pod(archive)?.create(self)?;
            // Its infra container runs as any does.
            let mut podman = self.command(&[(OVERRIDE, shim.directory.join(PORTS_ONLY).into())])?;
            command::run_within(
                podman.args(["pod", "start", "--", name]),
                "podman pod start",
                command::LONG,
            )?;
        }
        let mut podman = self.command(&shim.variables())?;
        if self.user.is_some() {
            let pod = one.pod.as_ref().map_or(String::new(), |name| {
                format!("&pod={}", http::encoded(name))
            });
            let request = format!("import/restore?import=true&{IGNORED}{pod}");
            return rootless::post(
                (self, podman),
                &shim.directory,
                (&request, archive),
                http::read_body,
            )
            .map(drop);
        }
        fs::write(shim.archive(), archive)?;
        podman.args([
            "container",
            "restore",
            "--ignore-rootfs",
            "--ignore-volumes",
        ]);
        podman.args(one.pod.iter().map(|name| format!("--pod={name}")));
        podman.arg("--import").arg(shim.archive());
        if let Some(name) = &one.unit {
            podman = unit::within(name, &podman)?;
        }
        command::run_within(&mut podman, "podman container restore", command::LONG).map(drop)
    }

    /// Removes podman's leftovers of a checkpoint: the copy of `/dev/shm` may be large.
    fn remove_leftovers(self, id: &str) {
        let Ok(place) = self.inspect_with(id, "{{.StaticDir}}") else {
            return;
        };
        let place = view::on_host(Path::new(&place));
        let _ = self.as_user(|| {
            let _ = fs::remove_file(place.join(SHARED_MEMORY));
            fs::remove_dir_all(place.join("checkpoint"))
        });
    }
}
