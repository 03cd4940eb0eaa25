// SPDX-License-Identifier: GPL-2.0
//! The hidden subcommand that podman runs in place of its OCI runtime during a container migration: see
//! [`pmig_runtime::podman::container`].

use anyhow::Context as _;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::sched::setns;
use nix::sched::CloneFlags;
use pmig_proto::ExitStatus;
use pmig_runtime::podman::created_container::receive;
use pmig_runtime::podman::created_container::send;
use pmig_runtime::podman::created_container::Order;
use std::ffi::OsStr;
use std::ffi::OsString;
use std::fs;
use std::fs::File;
use std::fs::OpenOptions;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

/// Options of `restore` that `create` lacks, and whether each takes a value.
const RESTORE_ONLY: [(&str, bool); 5] = [
    ("--detach", false),
    ("--image-path", true),
    ("--work-path", true),
    ("--tcp-established", false),
    ("--file-locks", false),
];

/// Handles a call from podman to the runtime `name`. The agent listens at `socket`.
pub(super) fn run(name: &OsStr, socket: &Path, words: &[OsString]) -> anyhow::Result<ExitStatus> {
    let is = |word: &str| words.iter().any(|own| own == word);
    if is("--help") && (is("checkpoint") || is("restore")) {
        // podman is probing for checkpoint and restore support.
        return Ok(ExitStatus::Success);
    }
    if is("checkpoint") {
        return checkpoint(words);
    }
    if is("restore") {
        return restore(name, socket, words);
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

/// Creates the container without starting it, then spawns the agent's vessels in place of its init process.
fn restore(name: &OsStr, socket: &Path, words: &[OsString]) -> anyhow::Result<ExitStatus> {
    let made = Command::new(name).args(create_arguments(words)).status()?;
    if !made.success() {
        return Ok(ExitStatus::Failure);
    }
    let done = serve(socket, words);
    if done.is_err() {
        // podman's own cleanup would go through the agent, which may be dead.
        let common = words.iter().take_while(|word| *word != "restore");
        let mut removal = Command::new(name);
        removal.args(common).args(["delete", "--force"]);
        let _ = removal.args(words.last()).status();
    }
    done
}

/// Executes the agent's orders until it names the container's init process.
fn serve(socket: &Path, words: &[OsString]) -> anyhow::Result<ExitStatus> {
    let notes = value(words, "--pid-file")?;
    let waiting: u32 = fs::read_to_string(&notes)?.trim().parse()?;
    // Stdout and stderr are the container's. Every process spawned from here on inherits them as fds 3 and 4.
    for (file, wanted) in [(io::stdout().as_fd(), 3), (io::stderr().as_fd(), 4)] {
        let number = fcntl(file, FcntlArg::F_DUPFD(wanted))?;
        anyhow::ensure!(number == wanted, "descriptor {wanted} is in use");
    }
    let agent = UnixStream::connect(socket)?;
    send(&agent, &waiting)?;
    loop {
        match receive(&agent)? {
            Order::Start {
                program,
                files,
                namespaces,
            } => {
                let started = start(&program, &files, &namespaces);
                let answer = started.map_err(|error| error.raw_os_error().unwrap_or(libc::EIO));
                send(&agent, &answer)?;
            }
            Order::End { pid } => {
                fs::write(&notes, pid.to_string())?;
                return Ok(ExitStatus::Success);
            }
        }
    }
}

/// Spawns the agent's `program` in `namespaces` and returns its PID.
fn start(program: &Path, files: &[PathBuf; 3], namespaces: &[PathBuf]) -> io::Result<u32> {
    for one in namespaces {
        setns(File::open(one)?, CloneFlags::empty())?;
    }
    let [input, output, errors] = files;
    let input = OpenOptions::new().read(true).write(true).open(input)?;
    let started = Command::new(program)
        .arg0("pmig-vessel")
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::from(input))
        .stdout(File::open(output)?)
        .stderr(File::open(errors)?)
        .spawn()?;
    Ok(started.id())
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
