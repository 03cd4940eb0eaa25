// SPDX-License-Identifier: GPL-2.0
//! Runs podman with pmigctl in place of its OCI runtimes and of `criu`.

use crate::container::oci;
use crate::container::workspace::Workspace;
use crate::container::wrapper;
use crate::podman::archive;
use crate::podman::archive::SHARED_MEMORY;
use crate::podman::container;
use pmig_host::view;
use pmig_sys::command;
use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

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
        let directory = Self::within(&workspace, has_ports)?.directory;
        Ok(Self {
            directory,
            _workspace: Some(workspace),
        })
    }

    pub(super) fn within(workspace: &Workspace, has_ports: bool) -> io::Result<Self> {
        let directory = workspace.path();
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
        settings += &format!(
            "[engine]\nconmon_path = [{monitor:?}]\nenable_port_reservation = {has_ports}\n"
        );
        fs::write(directory.join("containers.conf"), settings)?;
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
        self.directory.join("archive.tar")
    }

    /// Returns a podman command that uses these runtimes.
    pub fn podman(&self, words: &[&str]) -> Command {
        let mut command = Command::new("podman");
        command
            .args(words)
            .env(
                "CONTAINERS_CONF_OVERRIDE",
                self.directory.join("containers.conf"),
            )
            .env("PATH", wrapper::search_path(&self.directory))
            // With it, podman leaves conmon in the caller's cgroup (`moveConmonToCgroupAndSignal()`, libpod/oci_conmon_linux.go).
            .env_remove("INVOCATION_ID")
            .stdin(Stdio::null());
        command
    }
}

/// Returns the checkpoint archive from which podman can re-create a container, which keeps running. `directory` is
/// scratch space.
pub fn export(id: &str, directory: &Path) -> io::Result<Vec<u8>> {
    let shim = RuntimeShim::new(directory, true)?;
    let words = [
        "container",
        "checkpoint",
        "--leave-running",
        "--ignore-rootfs",
        "--ignore-volumes",
        "--compress=none",
    ];
    let mut podman = shim.podman(&words);
    podman.arg("--export").arg(shim.archive()).args(["--", id]);
    let exported = command::run_within(&mut podman, "podman container checkpoint", command::LONG);
    remove_leftovers(id);
    exported?;
    archive::for_destination(&File::open(shim.archive())?)
}

/// Removes podman's leftovers of a checkpoint: the copy of `/dev/shm` may be large.
fn remove_leftovers(id: &str) {
    let Ok(place) = container::inspect(id, "{{.StaticDir}}") else {
        return;
    };
    let place = view::on_host(Path::new(&place));
    let _ = fs::remove_file(place.join(SHARED_MEMORY));
    let _ = fs::remove_dir_all(place.join("checkpoint"));
}
