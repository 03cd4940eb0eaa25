// SPDX-License-Identifier: GPL-2.0
//! Scripts that an engine runs in place of its OCI runtime while it creates a container. They call
//! `pmigctl container-runtime`.

use pmig_sys::procfs;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The pmigctl subcommand that acts as the OCI runtime.
pub const RUNTIME_VERB: &str = "container-runtime";
/// A file that replaces this directory of the image keeps any other runtime than the wrapper from creating the container.
pub const BLOCKER: &str = "proc";

/// Returns the socket in `directory` that is open until the processes of the container are restored.
pub(crate) fn socket(directory: &Path) -> PathBuf {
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

pub(crate) fn own_search_path() -> String {
    std::env::var("PATH").unwrap_or("/usr/sbin:/usr/bin".into())
}

/// Returns the `PATH` in which the scripts of `directory` come first.
pub(crate) fn search_path(directory: &Path) -> String {
    format!("{}:{}", directory.display(), own_search_path())
}

/// Writes the script `name` into `directory`. Its `commands` no longer have that in their `PATH`.
pub(crate) fn write_script(directory: &Path, name: &str, commands: &str) -> io::Result<PathBuf> {
    let (path, own) = (directory.join(name), quoted(directory)?);
    write_public(
        &path,
        &format!("#!/bin/sh\nPATH=${{PATH#{own}:}}\n{commands}\n"),
    )?;
    Ok(path)
}

/// Creates a file that all may read and execute who can reach it, whatever the umask.
pub(crate) fn write_public(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(0o755))?;
    file.write_all(text.as_bytes())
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
