// SPDX-License-Identifier: GPL-2.0
//! The hidden subcommand that an engine runs in place of its OCI runtime while it creates a container for a migration. The
//! container is created and never started: see [`pmig_runtime::container`].

use anyhow::Context as _;
use pmig_proto::ExitStatus;
use pmig_runtime::container::oci::State;
use pmig_runtime::container::replicas;
use pmig_runtime::container::wrapper::BLOCKER;
use pmig_runtime::lxc::hooks;
use pmig_sys::process;
use std::env;
use std::ffi::OsStr;
use std::ffi::OsString;
use std::fs;
use std::fs::File;
use std::io::Read;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

/// Options of `restore` that `create` lacks, and whether each takes a value.
const RESTORE_ONLY: [(&str, bool); 5] = [
    ("--detach", false),
    ("--image-path", true),
    ("--work-path", true),
    ("--tcp-established", false),
    ("--file-locks", false),
];
/// A `criu_resp` (images/rpc.proto of CRIU): the request `VERSION` has succeeded, and that is 4.0.
const CRIU_VERSION: [u8; 10] = [0x08, 10, 0x10, 1, 0x52, 4, 0x08, 4, 0x10, 0];

/// Handles a call to the program `name`. The agent listens at `socket` until the processes are restored.
pub(super) fn run(name: &OsStr, socket: &Path, words: &[OsString]) -> anyhow::Result<ExitStatus> {
    let is = |word: &str| words.iter().any(|own| own == word);
    if name == hooks::NAME {
        hooks::ask(socket, words).context("the container is being migrated")?;
        return Ok(ExitStatus::Success);
    }
    if name == "criu" {
        return tell_version(words);
    }
    // podman probes for checkpoint and restore with `--help`.
    if is("start") || is("--help") && (is("checkpoint") || is("restore")) {
        return Ok(ExitStatus::Success);
    }
    // That is how it probes for a restore into a pod.
    if words
        .last()
        .is_some_and(|last| last == "--lsm-mount-context")
    {
        anyhow::bail!("the option requires an argument");
    }
    if is("checkpoint") {
        return checkpoint(words);
    }
    if is("create") && user_directory().is_none() {
        unblock(words)?;
    }
    if is("create") || is("restore") {
        let workspace = socket.parent().context("the socket has no directory")?;
        replicas::place(workspace).context("cannot put the volumes in place")?;
        return create(name, &create_arguments(words));
    }
    if is("exec") {
        // A health check would take PIDs that the processes need. Either call fails once the agent has closed the socket.
        let _ = UnixStream::connect(socket).and_then(|mut agent| agent.read(&mut [0]));
    }
    Err(Command::new(name).args(words).exec().into())
}

/// Returns the value of `option`.
fn value(words: &[OsString], option: &str) -> anyhow::Result<PathBuf> {
    let mut words = words.iter().skip_while(|word| *word != option);
    let value = words
        .nth(1)
        .with_context(|| format!("{option} is missing"))?;
    Ok(value.into())
}

/// Answers the one request that podman makes of `criu swrk FD`.
fn tell_version(words: &[OsString]) -> anyhow::Result<ExitStatus> {
    let fd = value(words, "swrk")?.to_string_lossy().parse()?;
    let mut podman = File::from(process::copy_descriptor((std::process::id(), fd))?);
    anyhow::ensure!(
        podman.read(&mut [0; 4096])? != 0,
        "podman has made no request"
    );
    podman.write_all(&CRIU_VERSION)?;
    Ok(ExitStatus::Success)
}

/// Fakes a checkpoint and leaves the processes running: podman only checks that the image exists.
fn checkpoint(words: &[OsString]) -> anyhow::Result<ExitStatus> {
    let directory = value(words, "--image-path")?;
    fs::create_dir_all(&directory)?;
    File::create(directory.join("inventory.img"))?;
    Ok(ExitStatus::Success)
}

/// Turns the arguments of `restore` into those of `create`.
fn create_arguments(words: &[OsString]) -> Vec<OsString> {
    let mut made = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match RESTORE_ONLY.iter().find(|(option, _)| word == option) {
            Some((_, true)) => drop(words.next()),
            Some((_, false)) => {}
            None if word == "restore" => made.push("create".into()),
            None => made.push(word.clone()),
        }
    }
    made
}

/// Removes the [`BLOCKER`]. Without it, this is a second start, which would leave a placeholder for ever.
fn unblock(words: &[OsString]) -> anyhow::Result<()> {
    let bundle = value(words, "--bundle")?;
    let config: serde_json::Value = serde_json::from_slice(&fs::read(bundle.join("config.json"))?)?;
    let root = config["root"]["path"]
        .as_str()
        .context("the container has no root")?;
    fs::remove_file(bundle.join(root).join(BLOCKER)).context("the container is being migrated")
}

/// Returns the `XDG_RUNTIME_DIR` if a user's podman is the caller. That is where the runtime keeps its state.
fn user_directory() -> Option<OsString> {
    env::var_os("_CONTAINERS_ROOTLESS_UID")
        .filter(|uid| uid != "0")
        .and(env::var_os("XDG_RUNTIME_DIR"))
}

/// Creates the container, and has it count as running.
fn create(name: &OsStr, words: &[OsString]) -> anyhow::Result<ExitStatus> {
    if !Command::new(name).args(words).status()?.success() {
        return Ok(ExitStatus::Failure);
    }
    let id = words
        .last()
        .context("the container has no ID")?
        .to_string_lossy();
    let root = value(words, "--root")
        .ok()
        .or(user_directory().map(|own| Path::new(&own).join(name)));
    State::find(root.as_deref(), &id)?.skip_start()?;
    Ok(ExitStatus::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_made_as_it_would_be_restored() {
        let text = "--systemd-cgroup restore --bundle /b --pid-file /p --detach --image-path /i \
                    --work-path /b --no-new-keyring abc";
        let words: Vec<OsString> = text.split_whitespace().map(Into::into).collect();
        let made = create_arguments(&words);
        let expected = "--systemd-cgroup create --bundle /b --pid-file /p --no-new-keyring abc";
        assert_eq!(
            made,
            expected.split(' ').map(OsString::from).collect::<Vec<_>>()
        );
        assert_eq!(value(&words, "--image-path").ok(), Some("/i".into()));
        assert!(value(&words, "--missing").is_err());
    }
}
