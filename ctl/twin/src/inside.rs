// SPDX-License-Identifier: GPL-2.0
//! What pmig in a twin shares with the spare: a directory, and in it the socket of the [switch](crate::switch).

use nix::mount::mount;
use nix::mount::MsFlags;
use nix::sys::inotify::AddWatchFlags;
use nix::sys::inotify::InitFlags;
use nix::sys::inotify::Inotify;
use std::fs;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;

/// Where a twin sees that directory.
pub(crate) const DIRECTORY: &str = "/run/pmig-twin";
pub(crate) const SWITCH: &str = "switch.sock";
/// The ruleset.
pub const FIREWALL: &str = "firewall.json";
/// The name that the server had when it left. /etc/hostname may have another.
pub const HOSTNAME: &str = "hostname";
/// The timers and path units of users, one in each line. They arrive fenced.
pub const USER_UNITS: &str = "user-units";
/// Exists once the twin has booted as far as it can without the work.
pub const READY: &str = "ready";
/// Exists once it owns the work, and this directory has all that it needs for that.
pub(crate) const OWNS: &str = "owns";
/// Exists while the server can still take its work back as it has left.
pub(crate) const TRIAL: &str = "trial";
/// Exists once it has booted without saved work, and has started the services from their data.
pub const RESTARTED: &str = "restarted";
/// What has become of the work in this boot of the twin.
pub const OUTCOME: &str = "outcome.json";
/// Starts the units that the server had at the departure, unless they run.
pub const WORK_TARGET: &str = "pmig-twin-work.target";

/// What the switch does with the packets of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// It queues those that arrive, and drops those that leave.
    Closed = 0,
    /// It passes them. The first time, it records that the work has run.
    Open = 1,
}

/// Returns the path of an entry of the shared directory, as the twin sees it.
pub fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}

/// Returns once `file` exists.
pub(crate) fn await_file(file: &Path) -> io::Result<()> {
    let watcher = Inotify::init(InitFlags::IN_CLOEXEC)?;
    watcher.add_watch(file.parent().unwrap_or(file), AddWatchFlags::IN_CREATE)?;
    while !file.try_exists()? {
        watcher.read_events()?;
    }
    Ok(())
}

/// Tells the spare that this twin has booted, and returns once it owns the work.
pub fn await_work() -> io::Result<()> {
    fs::write(path(READY), "")?;
    await_file(&path(OWNS))
}

/// Lets containers with a user namespace mount procfs. The kernel wants a mount of it that nothing covers, and systemd-nspawn
/// covers parts of `/proc` (`mount_too_revealing()`, fs/namespace.c).
pub fn mount_whole_procfs() -> io::Result<()> {
    let (point, flags) = (
        path("proc"),
        MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC,
    );
    fs::create_dir_all(&point)?;
    Ok(mount(
        Some("proc"),
        &point,
        Some("proc"),
        flags,
        None::<&str>,
    )?)
}

/// Returns whether this host is a twin.
pub fn is_twin() -> bool {
    Path::new(DIRECTORY).is_dir()
}

/// Returns whether this is a twin in which nothing may run, unless all the work is restored.
pub fn is_on_trial() -> io::Result<bool> {
    path(TRIAL).try_exists()
}

/// Returns once the switch acts as `gate` says.
pub fn set_gate(gate: Gate) -> io::Result<()> {
    set_gate_at(&path(SWITCH), gate)
}

pub(crate) fn set_gate_at(socket: &Path, gate: Gate) -> io::Result<()> {
    let mut switch = UnixStream::connect(socket)?;
    switch.write_all(&[gate as u8])?;
    switch.read_exact(&mut [0])
}
