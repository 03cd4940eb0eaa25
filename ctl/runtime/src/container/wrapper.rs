// SPDX-License-Identifier: GPL-2.0
//! Scripts that an engine runs in place of its OCI runtime while it creates a container. They call
//! `pmigctl container-runtime`.

use pmig_sys::procfs;
use std::ffi::OsStr;
use std::fs;
use std::fs::OpenOptions;
use std::io;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The pmigctl subcommand that acts as the OCI runtime.
pub const RUNTIME_VERB: &str = "container-runtime";
/// A file that replaces this directory of the image keeps any other runtime than the wrapper from creating the container.
pub const BLOCKER: &str = "proc";

/// Returns the socket in `directory` that is open until the processes of the container are restored.
pub fn socket(directory: &Path) -> PathBuf {
    directory.join("socket")
}

/// Returns the path of the agent's program, which an upgrade may have replaced.
pub(crate) fn program() -> io::Result<String> {
    let path = fs::read_link(procfs::path::exe(procfs::path::SELF))?;
    Ok(path
        .to_string_lossy()
        .trim_end_matches(" (deleted)")
        .to_owned())
}

/// Returns `text` as one word of a shell.
pub(crate) fn quoted(text: impl AsRef<OsStr>) -> io::Result<String> {
    let text = text.as_ref().to_string_lossy();
    Ok(shlex::try_quote(&text)
        .map_err(io::Error::other)?
        .into_owned())
}

/// Returns the `PATH` in which the scripts of `directory` come first.
pub(crate) fn search_path(directory: &Path) -> String {
    let rest = std::env::var("PATH").unwrap_or("/usr/sbin:/usr/bin".into());
    format!("{}:{rest}", directory.display())
}

/// Writes the script `name` into `directory`. Its `commands` no longer have that in their `PATH`.
pub(crate) fn write_script(directory: &Path, name: &str, commands: &str) -> io::Result<PathBuf> {
    let (path, own) = (directory.join(name), quoted(directory)?);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o700)
        .open(&path)?;
    writeln!(file, "#!/bin/sh\nPATH=${{PATH#{own}:}}\n{commands}")?;
    Ok(path)
}

/// Writes the wrapper of the program `name` into `directory`.
pub(crate) fn write(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let (program, socket) = (quoted(program()?)?, quoted(socket(directory))?);
    write_script(
        directory,
        name,
        &format!("exec {program} {RUNTIME_VERB} {name} {socket} -- \"$@\""),
    )
}
