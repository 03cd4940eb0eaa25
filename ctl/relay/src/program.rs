// SPDX-License-Identifier: GPL-2.0
//! Finds the program `pmig-relay`, and recognizes the processes that run it.

use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::SealFlag;
use pmig_sys::memory;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::status::Status;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::OnceLock;

/// Where the package installs the program. A copy beside `pmigctl` is preferred.
pub const INSTALLED: &str = "/usr/libexec/pmig/pmig-relay";
/// The `comm` of a proxy.
pub(crate) const PROXY: &std::ffi::CStr = c"pmig-proxy";
/// The `comm` of a deputy's successor.
pub(crate) const SUCCESSOR: &std::ffi::CStr = c"pmig-deputy";

/// Returns the program as a sealed memfd, whose pages all relays of this agent share.
pub fn open() -> io::Result<BorrowedFd<'static>> {
    static PROGRAM: OnceLock<File> = OnceLock::new();
    if let Some(program) = PROGRAM.get() {
        return Ok(program.as_fd());
    }
    let beside = std::env::current_exe()?.with_file_name("pmig-relay");
    let mut file = File::open(beside).or_else(|_| File::open(INSTALLED))?;
    let mut copy = File::from(memory::sealable_memfd(c"pmig-relay")?);
    // It is first executed after the commit, when it is too late to refuse.
    let mut magic = [0; 4];
    if file.read_exact_at(&mut magic, 0).is_err() || magic != *b"\x7fELF" {
        return Err(io::Error::other("not an ELF file"));
    }
    io::copy(&mut file, &mut copy)?;
    let seals = SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW;
    fcntl(&copy, FcntlArg::F_ADD_SEALS(seals))?;
    // An unreadable program is not dumpable from its first instruction on (`would_dump()`, fs/exec.c).
    copy.set_permissions(Permissions::from_mode(0o111))?;
    let program = File::open(procfs::path::own_fd(copy.as_raw_fd()))?;
    Ok(PROGRAM.get_or_init(|| program).as_fd())
}

/// Returns whether `executable`, a target of `/proc/PID/exe`, is that of a deputy or a proxy.
pub fn is_relay(executable: &Path) -> bool {
    let path = executable.as_os_str().as_bytes();
    path.strip_suffix(b" (deleted)").unwrap_or(path) == b"/memfd:pmig-relay"
}

/// Returns whether a process is a proxy. Any user can give a process its names, but not its UID.
pub fn is_proxy(pid: u32) -> bool {
    Stat::read(pid).is_ok_and(|stat| stat.comm() == Some(PROXY.to_bytes()))
        && is_run_by(pid)
        && Status::read(pid).is_ok_and(|status| status.uids() == Some([0; 4]))
}

/// Returns whether a process runs the program.
pub fn is_run_by(pid: u32) -> bool {
    fs::read_link(procfs::path::exe(pid)).is_ok_and(|path| is_relay(&path))
}

/// Returns whether a child of a deputy is its successor.
pub fn is_successor(pid: u32) -> bool {
    Stat::read(pid).is_ok_and(|stat| stat.comm() == Some(SUCCESSOR.to_bytes())) && is_run_by(pid)
}
