// SPDX-License-Identifier: GPL-2.0
//! Restart block probing: teaches the module how the kernel restarts interrupted system calls.
//!
//! A task's `restart_block` points to a kernel function whose address differs with every boot and which the module
//! cannot look up. The module reads it from probe processes that block in such a system call: `pmigctl` itself, run
//! with a hidden subcommand.

use pmig_proto::MigrationId;
use pmig_sys::deadline::Deadline;
use pmig_sys::kernel::Device;
use pmig_sys::kernel::KernelError;
use pmig_sys::kernel::ModuleInfo;
use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_wire::netlink::Role;
use pmig_wire::thread::RestartKind;
use std::io;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;
use std::time::Duration;

/// The hidden subcommand that blocks in a system call.
pub const WAIT_VERB: &str = "wait-in-call";
/// How long a probe process may take to enter its system call.
const START_LIMIT: Duration = Duration::from_secs(10);
/// How many probe processes are tried per restart kind.
const ATTEMPTS: u32 = 3;
/// How long freezing a probe process may take.
const FREEZE_LIMIT: Duration = Duration::from_secs(5);

/// Why probing a restart block failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestartProbeError {
    /// The module refused.
    #[error(transparent)]
    Kernel(#[from] KernelError),
    /// The probe process could not be started.
    #[error("the restart block probe process: {0}")]
    Process(#[from] io::Error),
    /// `getrandom` failed.
    #[error("getrandom failed: {0}")]
    Random(#[from] getrandom::Error),
}

/// Returns the hidden subcommand's argument for `kind`, and the x86-64 system call number.
fn call_of(kind: RestartKind) -> (&'static str, i64) {
    match kind {
        RestartKind::None => ("pause", 34),
        RestartKind::Nanosleep => ("nanosleep", 230),
        RestartKind::Futex => ("futex", 202),
        RestartKind::Poll => ("poll", 7),
        RestartKind::CpuSleep => ("cpu-sleep", 230),
    }
}

/// Probes every restart kind that the module does not know yet. Returns what it says of itself afterwards.
pub(crate) fn probe_all(device: &dyn Device) -> Result<ModuleInfo, KernelError> {
    let mut kernel = device.open()?;
    let module = kernel.hello()?;
    if RestartKind::ALL
        .iter()
        .all(|kind| module.has_harvested(*kind))
    {
        return Ok(module);
    }
    for kind in RestartKind::ALL
        .into_iter()
        .filter(|kind| !module.has_harvested(*kind))
    {
        // The module refuses a process that it does not find asleep in the system call itself.
        let again = |result: Result<(), _>, _| result.or_else(|_| probe(device, kind));
        if let Err(error) = (1..ATTEMPTS).fold(probe(device, kind), again) {
            tracing::warn!(?kind, %error, "restart block probing failed");
        }
    }
    kernel.hello()
}

fn probe(device: &dyn Device, kind: RestartKind) -> Result<(), RestartProbeError> {
    let mut kernel = device.open()?;
    let child = Probe::start(kind)?;
    let pid = child.0.id();
    let session = kernel.session_new(Role::Source, MigrationId::random()?)?;
    kernel.freeze(session, &[pid], FREEZE_LIMIT)?;
    kernel.harvest(session, pid, kind)?;
    kernel.session_end(session)?;
    Ok(())
}

/// A probe process, blocked in a system call and killed on drop.
struct Probe(Child);

impl Probe {
    fn start(kind: RestartKind) -> io::Result<Self> {
        let (name, number) = call_of(kind);
        let child = Command::new(procfs::path::exe(SELF))
            .args([WAIT_VERB, name])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let waiting = Self(child);
        let is_in_call =
            || procfs::tasks::syscall(waiting.0.id()).is_some_and(|(call, _)| call == number);
        match Deadline::after(START_LIMIT).wait_until(Duration::from_millis(2), is_in_call) {
            true => Ok(waiting),
            false => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
