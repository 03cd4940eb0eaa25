// SPDX-License-Identifier: GPL-2.0
//! Spawns the first vessel, from which all others descend. It is the restore helper, unless it forks one.

use crate::abi;
use crate::abi::step;
use crate::control::Control;
use crate::control::SpawnParams;
use crate::host_pids::namespace_pids;
use crate::spawn_options::SpawnOptions;
use pmig_host::error::VesselError;
use pmig_host::view;
use pmig_runtime::systemd::scope::is_for_arrival;
use pmig_sys::deadline::Deadline;
use pmig_sys::memory;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Write;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::sync::OnceLock;
use std::time::Duration;

/// The vessel executable.
static VESSEL: &[u8] = include_bytes!(env!("PMIG_VESSEL_ELF"));

/// The first vessel, which executes lists in the first slot.
#[derive(Debug)]
pub struct Spawned {
    /// PID on this host.
    pub pid: u32,
    /// PID in its own namespace.
    pub own_pid: u32,
    /// A pidfd of the process.
    pub pidfd: OwnedFd,
    /// The shared memory.
    pub control: Control,
    /// The spawner, which is the parent of the process, or of its namespace's init, until it is released.
    pub spawner: Option<Spawner>,
}

/// The process that forks the first vessel, a child of the agent.
#[derive(Debug)]
pub struct Spawner(Child);

impl Spawner {
    /// Joins the vessels in the scope of an arrival. Killed together with the agent, it would leave them there for good.
    fn leave_agent(&self, options: &SpawnOptions) -> Result<(), VesselError> {
        let Some(scope) = options
            .cgroup
            .as_ref()
            .filter(|scope| is_for_arrival(scope))
        else {
            return Ok(());
        };
        let members = view::on_host(&scope.join("cgroup.procs"));
        fs::write(members, self.0.id().to_string()).map_err(VesselError::agent("move the spawner"))
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }

    /// Waits for the released spawner to exit, and kills it after a second.
    pub fn finish(mut self) {
        let deadline = Deadline::after(Duration::from_secs(1));
        while !deadline.has_passed() {
            if self.has_ended() {
                return;
            }
            // Polling would take the CPU from it, but it must have its time when fds are short too.
            match process::pidfd_open(self.0.id()) {
                Ok(pidfd) => drop(process::pidfd_wait(pidfd.as_fd(), deadline.left())),
                Err(_) => std::thread::sleep(Duration::from_millis(1)),
            }
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The private namespaces of the restore helper.
#[derive(Debug, Clone, Copy, Default)]
pub struct HelperNamespaces {
    /// A PID namespace.
    pub pid_namespace: bool,
    /// A devpts instance.
    pub devpts: bool,
    /// Whether it is the init of the PID namespace.
    pub is_init: bool,
    /// See [`abi::Header::outer_child`].
    pub outer_child: u32,
}

/// Returns the mount namespace for the process.
pub(crate) fn mounts(options: &SpawnOptions) -> Option<&OwnedFd> {
    options.surroundings.as_ref()?.mounts.as_ref()
}

/// Formats the contents of `/proc/self/timens_offsets`.
fn clock_offsets(options: &SpawnOptions) -> String {
    const BILLION: i64 = 1_000_000_000;
    // The kernel requires non-negative nanoseconds.
    let parts = |offset: i64| (offset.div_euclid(BILLION), offset.rem_euclid(BILLION));
    let (monotonic, monotonic_rest) = parts(options.monotonic_offset);
    let (boottime, boottime_rest) = parts(options.boottime_offset);
    format!("monotonic {monotonic} {monotonic_rest}\nboottime {boottime} {boottime_rest}\n")
}

fn time_flag(options: &SpawnOptions) -> u32 {
    match options.monotonic_offset != 0 || options.boottime_offset != 0 {
        true => abi::TIME_NAMESPACE,
        false => 0,
    }
}

/// Returns the signals that a spawned vessel may find ignored.
fn inherited_ignored() -> io::Result<u64> {
    // An init ignores `SIGCHLD`, and glibc's `posix_spawn` the two signals that it reserves.
    const ON_THE_WAY: u64 = 1 << (libc::SIGCHLD - 1) | 0b11 << 31;
    let mask = Status::read("self")?.capabilities("SigIgn:");
    Ok(mask.ok_or(io::ErrorKind::InvalidData)? | ON_THE_WAY)
}

/// Has `launch` make the existing process `pid` execute the vessel program with its control memory, and waits for it.
pub fn recall(
    slots: usize,
    stub_start: u64,
    pid: u32,
    options: &SpawnOptions,
    launch: impl FnOnce([BorrowedFd<'_>; 2], Range<u64>) -> io::Result<()>,
) -> Result<Spawned, VesselError> {
    let orders = SpawnParams {
        stub_start,
        flags: abi::RECALLED | time_flag(options),
        pid: 0,
        ignored: u64::MAX,
        outer_child: 0,
        clock_offsets: clock_offsets(options),
    };
    let control = Control::new(slots, &orders)?;
    let launched = process::pidfd_open(pid)
        .and_then(|pidfd| launch([program()?, control.file()], control.stub()).map(|()| pidfd));
    let pidfd = launched.map_err(VesselError::agent("turn a process into a vessel"))?;
    let has_ended = || process::pidfd_wait(pidfd.as_fd(), Duration::ZERO);
    wait_for_start(&control, Deadline::after(options.timeout), has_ended)?;
    Ok(Spawned {
        pid,
        own_pid: pid,
        pidfd,
        control,
        spawner: None,
    })
}

/// Spawns the first vessel with the stub at `stub_start`, and with the PID `pid` unless that is 0 or in use.
pub fn spawn(
    slots: usize,
    stub_start: u64,
    own: HelperNamespaces,
    pid: u32,
    options: &SpawnOptions,
) -> Result<Spawned, VesselError> {
    let mut flags = time_flag(options);
    if own.pid_namespace {
        flags |= abi::PID_NAMESPACE;
    }
    if own.devpts {
        flags |= abi::TERMINALS;
    }
    if own.is_init {
        flags |= abi::IS_INIT;
    }
    if options.cgroup.is_some() {
        flags |= abi::INTO_CGROUP;
    }
    if mounts(options).is_some() {
        flags |= abi::MOUNTS;
    }

    let orders = SpawnParams {
        stub_start,
        flags,
        pid,
        ignored: inherited_ignored().map_err(VesselError::agent("read the agent's signals"))?,
        outer_child: own.outer_child,
        clock_offsets: clock_offsets(options),
    };
    let control = Control::new(slots, &orders)?;
    let mut spawner = start(&control, options)?;
    let moved = spawner.leave_agent(options);
    match moved.and_then(|()| wait_until_ready(&control, &mut spawner, own, options.timeout)) {
        Ok((pid, own_pid, pidfd)) => Ok(Spawned {
            pid,
            own_pid,
            pidfd,
            control,
            spawner: Some(spawner),
        }),
        Err(error) => {
            control.release(abi::DISCARD);
            spawner.finish();
            Err(error)
        }
    }
}

/// Returns the vessel executable as an execute-only memfd.
pub fn program() -> io::Result<BorrowedFd<'static>> {
    static PROGRAM: OnceLock<OwnedFd> = OnceLock::new();
    if let Some(program) = PROGRAM.get() {
        return Ok(program.as_fd());
    }
    let mut writable = File::from(memory::memfd(c"pmig-vessel", true)?);
    writable.write_all(VESSEL)?;
    // A file that is open for writing cannot be executed.
    let program = File::open(procfs::path::own_fd(writable.as_raw_fd()))?;
    writable.set_permissions(Permissions::from_mode(0o111))?;
    drop(writable);
    Ok(PROGRAM.get_or_init(|| program.into()).as_fd())
}

/// Starts the spawner with the shared memory as standard input, the cgroup directory as standard output and the mount
/// namespace as standard error.
fn start(control: &Control, options: &SpawnOptions) -> Result<Spawner, VesselError> {
    let error = || VesselError::agent("start the vessel's program");
    let program = program().map_err(error())?;
    let cgroup = options.cgroup.as_ref().map(|directory| {
        let what = format!("open the cgroup {}", directory.display());
        File::open(view::on_host(directory)).map_err(VesselError::agent(what))
    });
    let cgroup = cgroup.transpose()?;
    let cgroup = cgroup.as_ref().map(AsFd::as_fd);
    let files = [
        Some(control.file()),
        cgroup,
        mounts(options).map(AsFd::as_fd),
    ];
    unless_busy(|| start_here(program, files))
        .map(Spawner)
        .map_err(error())
}

/// Repeats `spawn` while it finds the vessel program busy.
pub(super) fn unless_busy(mut spawn: impl FnMut() -> io::Result<Child>) -> io::Result<Child> {
    const ATTEMPTS: u32 = 100;
    for _ in 1..ATTEMPTS {
        match spawn() {
            // Another thread of the agent forked while the memfd was open for writing, and its child has not called
            // `execve` yet.
            Err(busy) if busy.raw_os_error() == Some(libc::ETXTBSY) => {
                std::thread::sleep(Duration::from_millis(1))
            }
            result => return result,
        }
    }
    spawn()
}

pub(super) fn command(program: BorrowedFd<'_>) -> Command {
    let mut command = Command::new(procfs::path::own_fd(program.as_raw_fd()));
    command.arg0("pmig-vessel").env_clear().current_dir("/");
    command
}

fn start_here(program: BorrowedFd<'_>, files: [Option<BorrowedFd<'_>>; 3]) -> io::Result<Child> {
    let [input, output, errors] = files.map(|file| match file {
        Some(file) => file.try_clone_to_owned().map(Stdio::from),
        None => Ok(Stdio::null()),
    });
    command(program)
        .stdin(input?)
        .stdout(output?)
        .stderr(errors?)
        .spawn()
}

/// Waits until the vessel serves its first slot.
fn wait_for_start(
    control: &Control,
    deadline: Deadline,
    mut has_ended: impl FnMut() -> bool,
) -> Result<(), VesselError> {
    loop {
        match control.state().load(Ordering::Acquire) {
            abi::READY => return Ok(()),
            abi::FAILED => return Err(failure(control)),
            state => memory::wait(control.state(), state, Duration::from_millis(50)),
        }
        // The state may have changed just before the spawner exited.
        let over = control.state().load(Ordering::Acquire) == abi::STARTING && has_ended();
        if over && control.state().load(Ordering::Acquire) == abi::STARTING {
            return Err(VesselError::Died);
        }
        if deadline.has_passed() {
            let what = "start".to_owned();
            return Err(VesselError::Timeout { what });
        }
    }
}

/// Waits until the vessel is ready. Returns its host PID, its PID in its own namespace, and a pidfd.
fn wait_until_ready(
    control: &Control,
    spawner: &mut Spawner,
    own: HelperNamespaces,
    timeout: Duration,
) -> Result<(u32, u32, OwnedFd), VesselError> {
    let deadline = Deadline::after(timeout);
    wait_for_start(control, deadline, || spawner.has_ended())?;
    // The child may be ready before its parent has stored the PID.
    deadline.wait_until(Duration::from_micros(50), || control.child() != 0);
    let child = control.child();
    let host_pid = if own.pid_namespace && !own.is_init && own.outer_child == 0 {
        only_child(child)?
    } else {
        child
    };
    // The PID cannot have been reused: its parent, the spawner or the namespace's init, has not reaped it.
    let pidfd =
        process::pidfd_open(host_pid).map_err(VesselError::agent("open a pidfd of the vessel"))?;
    let own_pid = namespace_pids(host_pid).last().copied();
    let own_pid = own_pid.ok_or(VesselError::Died)?;
    if process::pidfd_wait(pidfd.as_fd(), Duration::ZERO) {
        return Err(VesselError::Died);
    }
    Ok((host_pid, own_pid, pidfd))
}

fn failure(control: &Control) -> VesselError {
    let (failed, errno) = control.failure();
    VesselError::Spawn {
        step: step::name(failed),
        source: io::Error::from_raw_os_error(errno),
    }
}

/// Returns the PID of the only child of a process.
fn only_child(pid: u32) -> Result<u32, VesselError> {
    let children = tasks::children(pid, pid);
    match children.map_err(VesselError::agent("list the children of a vessel"))?[..] {
        [child] => Ok(child),
        _ => Err(VesselError::Died),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offsets_have_no_negative_nanoseconds() {
        let options = SpawnOptions {
            monotonic_offset: -1,
            boottime_offset: 2_500_000_000,
            ..SpawnOptions::default()
        };
        assert_eq!(
            clock_offsets(&options),
            "monotonic -1 999999999\nboottime 2 500000000\n"
        );
    }
}
