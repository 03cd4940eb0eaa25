// SPDX-License-Identifier: GPL-2.0
//! Runs podman with pmigctl in place of its OCI runtimes and of `criu`.

use crate::container::account;
use crate::container::account::Account;
use crate::container::http;
use crate::container::image::ContainerImage;
use crate::container::oci;
use crate::container::workspace::Workspace;
use crate::container::wrapper;
use crate::podman::archive;
use crate::podman::archive::SHARED_MEMORY;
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
use std::io::BufReader;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;

const OVERRIDE: &str = "CONTAINERS_CONF_OVERRIDE";

/// An override that leaves the runtimes as they are.
const PORTS_ONLY: &str = "ports.conf";
/// The API's parameters for what migrates with the processes.
const IGNORED: &str = "ignoreRootFS=true&ignoreVolumes=true";

/// Runs podman with an empty tmpfs over each directory in `$0`. Its API would put all volumes into a checkpoint.
const HIDE_VOLUMES: &str =
    r#"echo "$0" | xargs -d '\n' -n 1 mount -t tmpfs tmpfs && exec podman "$@""#;
/// How podman fails to restore a container with a user namespace of its own: it sets the network up before there is a process.
const TOO_EARLY: &str = "complete network setup";

/// A directory with a `containers.conf` override and the wrapper scripts that it names.
#[derive(Debug)]
pub(crate) struct RuntimeShim {
    directory: PathBuf,
}

impl RuntimeShim {
    /// Creates the files in `workspace`. `has_ports` lets podman reserve the container's ports, which it cannot do for an address
    /// that only arrives with the container.
    pub(super) fn within(
        workspace: &Workspace,
        podman: Podman,
        has_ports: bool,
    ) -> io::Result<Self> {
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
        Ok(Self { directory })
    }

    /// Returns the path of the checkpoint archive.
    pub(crate) fn archive(&self) -> PathBuf {
        self.directory.join("archive.tar")
    }

    /// Returns the environment in which podman uses these runtimes.
    pub(super) fn variables(&self) -> [(&'static str, OsString); 2] {
        [
            (OVERRIDE, self.directory.join("containers.conf").into()),
            ("PATH", wrapper::search_path(&self.directory).into()),
        ]
    }
}

impl Podman {
    /// Returns the checkpoint archive from which podman can re-create a container, which keeps running. `directory` is
    /// scratch space.
    pub(crate) fn export_archive(
        self,
        id: &str,
        pod: Option<&str>,
        directory: &Path,
    ) -> io::Result<Vec<u8>> {
        let workspace = Workspace::new(directory)?;
        let shim = RuntimeShim::within(&workspace, self, true)?;
        let (mut podman, pod) = (
            self.command(&shim.variables())?,
            pod.map(|name| Pod::named(self, name)).transpose()?,
        );
        let exported = if self.user.is_some() {
            let volumes = self.inspect_with(
                id,
                "{{range .Mounts}}{{if eq .Type \"volume\"}}{{println .Source}}{{end}}{{end}}",
            )?;
            if !volumes.is_empty() {
                podman.args([
                    "unshare",
                    "unshare",
                    "--mount",
                    "sh",
                    "-c",
                    HIDE_VOLUMES,
                    &volumes,
                ]);
            }
            let request = format!(
                "{}/checkpoint?export=true&leaveRunning=true&{IGNORED}",
                http::encoded(id)
            );
            rootless::post(
                (self, podman),
                &shim.directory,
                (&request, &[]),
                |response| archive::for_destination(BufReader::new(response), pod.as_ref()),
            )
        } else {
            podman.args([
                "container",
                "checkpoint",
                "--leave-running",
                "--ignore-rootfs",
                "--ignore-volumes",
                "--compress=none",
            ]);
            podman.arg("--export").arg(shim.archive()).args(["--", id]);
            command::run_within(&mut podman, "podman container checkpoint", command::LONG).and_then(
                |_| {
                    archive::for_destination(
                        BufReader::new(File::open(shim.archive())?),
                        pod.as_ref(),
                    )
                },
            )
        };
        self.remove_leftovers(id);
        exported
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
        let is_there =
            |name| io::Result::Ok(!one.siblings.is_empty() && self.members_of(name)?.is_some());
        if let (Some(name), Some(false)) = (&one.pod, one.pod.as_deref().map(is_there).transpose()?)
        {
            archive::pod(archive)?.create(self)?;
            // Its infra container runs as any does.
            let mut podman = self.command(&[(OVERRIDE, shim.directory.join(PORTS_ONLY).into())])?;
            command::run_within(
                podman.args(["pod", "start", "--", name]),
                "podman pod start",
                command::LONG,
            )?;
        }
        let shared = one.pod.as_ref().filter(|_| one.shares_ipc).map(|name| {
            archive::with_shared_memory(archive, &Pod::named(self, name)?.shared_memory()?)
        });
        let shared = shared.transpose()?;
        let archive = shared.as_deref().unwrap_or(archive);
        let mut podman = self.command(&shim.variables())?;
        if let Some(uid) = self.user {
            let archive = &archive::within_limits(
                archive,
                &Account::of(&uid.to_string())?.hard_limits()?,
            )?[..];
            let pod = one.pod.as_ref().map_or(String::new(), |name| {
                format!("&pod={}", http::encoded(name))
            });
            let request = format!("import/restore?import=true&{IGNORED}{pod}");
            return match rootless::post(
                (self, podman),
                &shim.directory,
                (&request, archive),
                http::read_body,
            ) {
                // It has imported the container by then, and a start makes a placeholder too.
                Err(error) if error.to_string().contains(TOO_EARLY) => {
                    let mut podman = self.command(&shim.variables())?;
                    command::run_within(
                        podman.args(["start", "--", &one.id]),
                        "podman start",
                        command::LONG,
                    )
                    .map(drop)
                }
                restored => restored.map(drop),
            };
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
    pub(super) fn remove_leftovers(self, id: &str) {
        let Ok(place) = self.inspect_with(id, "{{.StaticDir}}") else {
            return;
        };
        let place = view::on_host(Path::new(&place));
        let _ = account::act(self.user, || {
            let _ = fs::remove_file(place.join(SHARED_MEMORY));
            fs::remove_dir_all(place.join("checkpoint"))
        });
    }
}
