// SPDX-License-Identifier: GPL-2.0
//! Processes of this host that wait for the decision.

use super::enter;
use super::failure;
use super::own_tree;
use super::streams::Streams;
use crate::agent::machine::Parked;
use crate::agent::machine::Supply;
use crate::agent::peer::realtime_ns;
use crate::capture::Leftovers;
use crate::host;
use crate::host::podman;
use crate::host::service;
use crate::host::view::View;
use crate::kernel::Kernel;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::restore;
use crate::restore::Ledger;
use crate::supply::Memory;
use crate::supply::Parting;
use crate::supply::Supplier;
use crate::sys::process;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long the end of a killed vessel is waited for.
const REAP_LIMIT: Duration = Duration::from_secs(2);

/// What frozen processes leave behind that belong to an earlier agent.
pub(super) fn leftovers(kernel: &mut dyn Kernel, pid: u32) -> Leftovers {
    let tree = kernel.survey(&host::tree::below(&[pid]));
    let tree = tree.ok().and_then(|records| own_tree(&records).ok());
    tree.map(|mut tree| Leftovers::found(&mut tree))
        .unwrap_or_default()
}

/// Whether the module does not know the session any more.
pub(super) fn is_gone(kernel: &mut dyn Kernel, session: u32) -> bool {
    kernel
        .status()
        .is_ok_and(|sessions| sessions.iter().all(|info| info.session != session))
}

/// Waits until killed processes are dead and their PIDs are free. Whoever comes with such a PID before gets a PID namespace;
/// a parent that does not ask for its dead children is not waited for any longer.
fn wait_until_reaped(killed: &[(u32, OwnedFd)]) {
    let end = Instant::now() + REAP_LIMIT;
    for (pid, pidfd) in killed {
        process::pidfd_wait(pidfd.as_fd(), end.saturating_duration_since(Instant::now()));
        let path = PathBuf::from(format!("/proc/{pid}"));
        while path.exists() && Instant::now() < end {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Parked processes of this host that wait for the decision.
#[derive(Debug)]
pub(super) struct HostParked {
    pub(super) kernel: Box<dyn Kernel>,
    pub(super) session: u32,
    /// The one that was asked for.
    pub(super) pid: u32,
    /// All.
    pub(super) pids: Vec<u32>,
    /// They were rebuilt here.
    pub(super) arrives: bool,
    /// The service that leaves this host with them, and its main process.
    pub(super) departs: Option<(String, u32)>,
    /// The container of podman that they are, wherever it comes from or goes.
    pub(super) container: Option<String>,
    /// What has no names yet that the process knows.
    pub(super) copies: Ledger,
    /// What goes with it.
    pub(super) leftovers: Leftovers,
    /// Where files get their names, if the processes see something else than this host.
    pub(super) view: Option<Arc<View>>,
    /// Brings them memory that they lack.
    pub(super) supplier: Option<Supplier>,
    /// Remembers their memory when they run elsewhere.
    pub(super) parting: Option<Parting>,
    /// Their threads end when nobody stands still for that.
    pub(super) _streams: Streams,
}

impl HostParked {
    /// Gives a service whose hooks are off its own settings, while its processes are still frozen: the job may end as soon as it runs.
    /// Returns that service, and its main process.
    fn restore_hooks(&mut self) -> Option<(String, u32)> {
        let arriving = self.copies.service.clone();
        if let Some((name, main)) = arriving.filter(|(name, _)| service::hides_hooks(name)) {
            restore::Standby::hand_over(&name, main);
            return Some((name, main));
        }
        let (name, main) = self
            .departs
            .take_if(|(name, _)| service::hides_hooks(name))?;
        service::stay(&name, main);
        Some((name, main))
    }

    /// Undoes that when they cannot be thawed: this copy is going to be killed, like one that has left.
    fn hide_hooks(&mut self, (name, main): (String, u32)) {
        if let Err(error) = service::hide_hooks(&name) {
            tracing::error!(%error, service = name, "its hooks will run although its job has not ended");
        }
        self.copies.service = None;
        self.copies.departs = Some((name.clone(), main));
        self.departs = Some((name, main));
    }
}

impl Parked for HostParked {
    fn pid(&self) -> u32 {
        self.pid
    }

    fn thaw(&mut self) -> Result<i64, Failure> {
        let _view = enter(self.view.as_deref())?;
        // While nothing has happened yet: without them it could not be reached.
        let received = self.copies.receive_addresses();
        received.map_err(failure(FailureCode::SystemError))?;
        let plugged = self.copies.plug_in();
        plugged.map_err(failure(FailureCode::SystemError))?;
        self.copies.place();
        // Who stays has left no more than before.
        if self.arrives {
            if let Err(error) = restore::note_remnants(self.pid, &self.copies.remnants) {
                tracing::warn!(%error, "it is not noted what the processes have left on other hosts");
            }
        }
        let hooked = self.restore_hooks();
        // Before packets pass: what peers answer to the first ones shall come here.
        self.copies.announce(self.kernel.as_mut());
        if let Err(error) = self.kernel.thaw(self.session) {
            if let Some(service) = hooked {
                self.hide_hooks(service);
            }
            return Err(error.into());
        }
        let thawed_at = realtime_ns();
        self.copies.settle();
        if let Some((name, main)) = self.departs.take() {
            service::stay(&name, main);
        }
        Ok(thawed_at)
    }

    fn kill(&mut self) -> Result<(), Failure> {
        if let Some((id, monitor)) = &self.copies.left_container {
            podman::abandon(id, *monitor);
            // Whoever goes on after this agent removes it.
            self.copies.doom(id.clone());
        }
        // Before the module lets packets pass again: nobody here knows the connections any more.
        self.copies
            .release_addresses(host::tree::first_alive(self.pid));
        match enter(self.view.as_deref()) {
            // What leaves is gone when the processes are.
            Ok(_view) if self.arrives => {
                self.copies.discard();
                if let Some(id) = &self.container {
                    self.copies.doom(id.clone());
                }
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "copies of files are left behind"),
        }
        if let Some(parting) = self.parting.take() {
            parting.remember();
        }
        // They are parked, or dead already: the numbers are still their own.
        let open = |pid: &u32| Some((*pid, process::pidfd_open(*pid).ok()?));
        let killed: Vec<(u32, OwnedFd)> = self.pids.iter().filter_map(open).collect();
        match self.kernel.kill(self.session) {
            Err(error) if is_gone(self.kernel.as_mut(), self.session) => {
                tracing::debug!(%error, "the session was over already");
            }
            result => result?,
        }
        wait_until_reaped(&killed);
        self.leftovers.remove();
        // podman waits for the end of its processes, so not before.
        if let Some(id) = self.container.take() {
            podman::remove(&id);
        }
        self.copies.discard();
        if let Some((name, _)) = self.departs.take() {
            service::left(&name);
        }
        Ok(())
    }

    fn supply(self: Box<Self>) -> Option<Box<dyn Supply>> {
        let supplier = self.supplier?;
        supplier.own(self.kernel, self.session);
        Some(Box::new(supplier))
    }

    fn memory(&self) -> Result<Memory, Failure> {
        Memory::open(&self.pids).map_err(failure(FailureCode::CaptureFailed))
    }
}
