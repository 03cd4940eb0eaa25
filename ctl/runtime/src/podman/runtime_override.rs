// SPDX-License-Identifier: GPL-2.0
//! Runs podman with pmigctl in place of its OCI runtimes.

use crate::podman::archive;
use crate::podman::archive::SHARED_MEMORY;
use crate::podman::container;
use crate::podman::container::OCI_RUNTIMES;
use crate::podman::container::RUNTIME_VERB;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::setns;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::fs::OpenOptions;
use std::io;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

/// Writes an executable script.
fn write_script(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new();
    let mut file = file.write(true).create_new(true).mode(0o700).open(path)?;
    file.write_all(text.as_bytes())
}

/// A temporary directory with a `containers.conf` override and the wrapper scripts that it names.
#[derive(Debug)]
pub struct RuntimeShim {
    directory: PathBuf,
}

impl RuntimeShim {
    /// Creates the files in a new `directory`. The runtime wrappers reach the agent at [`RuntimeShim::socket`]. `has_ports`
    /// lets podman reserve the container's ports, which it cannot do for an address that only arrives with the
    /// container.
    pub fn new(directory: &Path, has_ports: bool) -> io::Result<Self> {
        let _ = fs::remove_dir_all(directory);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let shim = Self {
            directory: directory.to_owned(),
        };
        let mut settings = String::from("[engine.runtimes]\n");
        for (name, _) in OCI_RUNTIMES {
            // podman passes none of our options to a runtime, and almost no environment.
            let script = format!(
                "#!/bin/sh\nexec /proc/{}/exe {RUNTIME_VERB} {name} '{}' -- \"$@\"\n",
                std::process::id(),
                shim.socket().display()
            );
            let path = shim.directory.join(name);
            write_script(&path, &script)?;
            settings += &format!("{name} = [{:?}]\n", path.display().to_string());
        }
        // The podman that conmon starts when the container exits must use the normal configuration.
        let monitor = shim.directory.join("conmon");
        let script = "#!/bin/sh\nunset CONTAINERS_CONF_OVERRIDE\nexec conmon \"$@\"\n";
        write_script(&monitor, script)?;
        settings += &format!(
            "[engine]\nconmon_path = [{:?}]\nenable_port_reservation = {has_ports}\n",
            monitor.display().to_string()
        );
        fs::write(shim.directory.join("containers.conf"), settings)?;
        Ok(shim)
    }

    /// Returns the path of the agent's socket.
    pub fn socket(&self) -> PathBuf {
        self.directory.join("socket")
    }

    /// Returns the path of podman's log.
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
        let settings = self.directory.join("containers.conf");
        command
            .args(words)
            .env("CONTAINERS_CONF_OVERRIDE", settings)
            // With it, podman leaves conmon in the caller's cgroup (`moveConmonToCgroupAndSignal()`, libpod/oci_conmon_linux.go).
            .env_remove("INVOCATION_ID")
            .stdin(Stdio::null());
        command
    }
}

impl Drop for RuntimeShim {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Returns the checkpoint archive from which podman can re-create a container, which keeps running. `directory` is
/// scratch space.
pub fn export(id: &str, directory: &Path) -> io::Result<Vec<u8>> {
    let shim = RuntimeShim::new(directory, true)?;
    let archive = shim.archive();
    let path = archive.to_string_lossy();
    let words = [
        "container",
        "checkpoint",
        "--leave-running",
        "--ignore-rootfs",
        "--ignore-volumes",
        "--compress=none",
        "--export",
        &path,
        "--",
        id,
    ];
    let output = setns::outside(|| shim.podman(&words).output())?;
    remove_leftovers(id);
    command::printed(&output, "podman container checkpoint")?;
    archive::for_destination(&File::open(&archive)?)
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
