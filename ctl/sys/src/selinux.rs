// SPDX-License-Identifier: GPL-2.0
//! SELinux contexts, through procfs, selinuxfs and xattrs.

use crate::net;
use crate::procfs;
use crate::procfs::path::SELF;
use crate::procfs::path::THREAD_SELF;
use crate::xattr;
use std::ffi::CStr;
use std::fmt::Display;
use std::fs;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::LazyLock;

/// The xattr that holds the context of a file.
pub const XATTR: &CStr = c"security.selinux";

fn text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.trim_end_matches(['\0', '\n']).to_owned()
}

/// Returns the path of a file of the host's selinuxfs, from any mount namespace.
fn selinuxfs(name: &str) -> String {
    format!("{}/sys/fs/selinux/{name}", procfs::path::root(SELF))
}

/// Returns whether SELinux has a policy. That lasts from before the first service until the shutdown.
pub fn is_enabled() -> bool {
    static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| {
        fs::metadata(selinuxfs("enforce")).is_ok()
            && !attribute(SELF, "current").is_ok_and(|own| own == "kernel")
    });
    *IS_ENABLED
}

/// Returns an attribute of a task, such as `current`. It is empty if it is not set.
pub fn attribute(task: impl Display, name: &str) -> io::Result<String> {
    Ok(text(&procfs::read(procfs::path::of(
        task,
        &format!("attr/{name}"),
    ))?))
}

/// Returns whether the policy knows `context`.
pub fn is_valid(context: &str) -> io::Result<bool> {
    let mut file = fs::File::options()
        .read(true)
        .write(true)
        .open(selinuxfs("context"))?;
    match io::Write::write(&mut file, context.as_bytes()) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(false),
        written => written.map(|_| true),
    }
}

/// Returns the context of the file that `path` leads to.
pub fn of_file(path: &CStr) -> io::Result<Option<String>> {
    Ok(xattr::value(path, XATTR)?.as_deref().map(text))
}

/// Relabels the file that `path` leads to, unless it has that context.
pub fn set_file(path: &CStr, context: &str) -> io::Result<()> {
    if of_file(path)?.as_deref() == Some(context) {
        return Ok(());
    }
    xattr::change(path, XATTR, Some((format!("{context}\0").as_bytes(), 0)))
}

/// Returns the context of the peer of a unix socket, if it has one.
pub fn of_peer(socket: BorrowedFd<'_>) -> io::Result<Option<String>> {
    let most = pmig_wire::selinux::MAX_CONTEXT + 1;
    match net::option(socket, (libc::SOL_SOCKET, libc::SO_PEERSEC), most) {
        Err(error) if error.raw_os_error() == Some(libc::ENOPROTOOPT) => Ok(None),
        context => Ok(Some(text(&context?))),
    }
}

/// Creates a socket that has `context`.
pub fn socket_with(context: &str) -> io::Result<UnixDatagram> {
    let path = procfs::path::of(THREAD_SELF, "attr/sockcreate");
    fs::write(&path, context)?;
    let socket = UnixDatagram::unbound();
    // An empty write would not reach the LSM.
    fs::write(&path, "\n")?;
    socket
}
