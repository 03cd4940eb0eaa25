// SPDX-License-Identifier: GPL-2.0

//! A container that stays with root's podman, stopped, while its processes wait in a checkpoint.
//!
//! `podman container restore` starts its placeholder. Unlike a start, that asks for the addresses which
//! `podman container checkpoint` has written down, and leaves `StartedAt` as it is.

use crate::container::engine::Placeholder;
use crate::container::foreground::Foreground;
use crate::container::image::ContainerImage;
use crate::container::json;
use crate::container::json::text;
use crate::container::workspace::Workspace;
use crate::podman::archive::SHARED_MEMORY;
use crate::podman::cli::Podman;
use crate::podman::container;
use crate::podman::runtime_override::RuntimeShim;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

const PODMAN: Podman = Podman::ROOT;
/// The file of a bundle that has the container's interfaces and addresses.
const NETWORK_STATUS: &str = "network.status";

fn bundle(container: &Value) -> PathBuf {
    view::on_host(Path::new(text(container, "/StaticDir")))
}

/// Runs `podman container WORDS` with pmig's wrapper as the OCI runtime.
fn run_wrapped(workspace: &Workspace, words: &[&str]) -> io::Result<()> {
    let shim = RuntimeShim::within(workspace, PODMAN, true)?;
    let mut podman = PODMAN.command(&shim.variables())?;
    let name = format!("podman container {}", words.join(" "));
    command::run_within(podman.arg("container").args(words), &name, command::LONG).map(drop)
}

/// Returns podman's description of the running container, with its [`NETWORK_STATUS`]. `directory` is scratch space.
pub(super) fn export(id: &str, directory: &Path) -> io::Result<Vec<u8>> {
    let is_transient = PODMAN.run(&["info", "--format={{.Store.TransientStore}}"])?;
    if is_transient.trim() == "true" {
        return Err(io::Error::other(
            "podman forgets its containers at a boot: transient_store",
        ));
    }
    let mut container = PODMAN.inspect(id)?;
    let words = ["checkpoint", "--leave-running", id];
    let written = run_wrapped(&Workspace::new(directory)?, &words);
    PODMAN.remove_leftovers(id);
    written?;
    container[NETWORK_STATUS] = fs::read_to_string(bundle(&container).join(NETWORK_STATUS))?.into();
    Ok(serde_json::to_vec(&container)?)
}

pub(super) fn obstacle(image: &ContainerImage) -> Option<Found> {
    match PODMAN.inspect_if_known(&image.id, "{{.State.Running}}") {
        Err(error) => Some(Found::new(&destination::CONTAINER_TOOL, error)),
        Ok(None) => Some(Found::new(&destination::MOUNT_MISSING, &image.name)),
        Ok(Some(runs)) => {
            (runs == "true").then(|| Found::new(&destination::CONTAINER_TAKEN, &image.name))
        }
    }
}

/// Gives `bundle` a checkpoint that has nothing but the addresses of the `saved` container.
fn write_checkpoint(bundle: &Path, saved: &Value) -> io::Result<()> {
    // podman would apply what `restore --keep` has left of an earlier one.
    for name in ["rootfs-diff.tar", "deleted.files", SHARED_MEMORY] {
        fs::remove_file(bundle.join(name)).unless_gone()?;
    }
    fs::write(
        bundle.join(NETWORK_STATUS),
        text(&saved[NETWORK_STATUS], ""),
    )?;
    fs::create_dir_all(bundle.join("checkpoint"))?;
    fs::write(bundle.join("checkpoint/inventory.img"), "")
}

/// Starts the container with a placeholder. `archive` is from [`export`].
pub(super) fn start_placeholder(
    image: &ContainerImage,
    archive: &[u8],
    workspace: &Workspace,
) -> io::Result<Placeholder> {
    let (id, saved): (&str, Value) = (&image.id, serde_json::from_slice(archive)?);
    let inspect_unstarted = || {
        let now = PODMAN.inspect(id)?;
        match text(&now, "/State/StartedAt") == text(&saved, "/State/StartedAt") {
            true => Ok(now),
            false => Err(io::Error::other("it has been started since it was saved")),
        }
    };
    let stopped = inspect_unstarted()?;
    workspace.will_create(image.engine, id, &image.owned())?;
    // That mark, as from an earlier attempt, overrides the restart policy. `init` clears it and runs nothing, while a restore keeps it.
    if json::is_set(&stopped, "/State/StoppedByUser") {
        PODMAN.run(&["container", "init", id])?;
        PODMAN.run(&["container", "cleanup", id])?;
    }
    container::load_profile(&image.image, archive)?;
    write_checkpoint(&bundle(&stopped), &saved)?;
    run_wrapped(workspace, &["restore", id]).inspect_err(|_| PODMAN.remove_leftovers(id))?;
    Ok(Placeholder {
        id: image.id.clone(),
        pid: json::number(&inspect_unstarted()?, "/State/Pid") as u32,
        ..Placeholder::default()
    })
}

/// Leaves the container stopped, and able to start with its own command.
pub(super) fn stop(id: &str) -> io::Result<()> {
    let words = ["container", "stop", "--ignore", "--time=0", id];
    // podman fails once when it notices that conmon is gone.
    PODMAN.run(&words).or_else(|_| PODMAN.run(&words)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_finds_the_addresses_and_no_stale_files() -> io::Result<()> {
        let bundle = tempfile::tempdir()?;
        for name in [
            "config.json",
            "rootfs-diff.tar",
            "deleted.files",
            NETWORK_STATUS,
        ] {
            fs::write(bundle.path().join(name), "old")?;
        }
        write_checkpoint(bundle.path(), &serde_json::json!({ NETWORK_STATUS: "{}" }))?;
        let read = |name| fs::read_to_string(bundle.path().join(name));
        assert_eq!(read(NETWORK_STATUS)?, "{}");
        assert_eq!(read("config.json")?, "old");
        assert_eq!(read("checkpoint/inventory.img")?, "");
        assert_eq!(fs::read_dir(bundle.path())?.count(), 3);
        Ok(())
    }
}
