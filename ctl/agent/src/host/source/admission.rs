// SPDX-License-Identifier: GPL-2.0
//! The source's admission checks: finds the obstacles to migrating local processes.

use crate::host::common::failure;
use crate::host::common::reports;
use crate::host::machine::HostMachine;
use crate::machine::Machine;
use pmig_compat::vdso;
use pmig_core::obstacle;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_host::process;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_host::view::NamespaceView;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_resources::codec::tree::TreeCodec;
use pmig_runtime::adapters::RUNTIMES;
use pmig_state::admission::records;

impl HostMachine {
    /// Returns the obstacles to the running or `frozen` processes in `records`.
    pub(crate) fn judge(
        &self,
        records: &[u8],
        frozen: bool,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let members = records::Members::of(records);
        let mut all = records::of_records(records, &members, frozen);
        // Frozen processes are in this migration's own session.
        if !frozen {
            let sessions = self.sessions()?;
            let held = |pid: &&u32| sessions.iter().any(|session| session.pid == **pid);
            for pid in members.host_pids.iter().filter(held) {
                all.push(Found::new(&selection::IN_SESSION, format!("process {pid}")));
            }
        }
        let found = match frozen {
            true => programs_of_pmig(&members),
            false => protected(&members)?,
        };
        for found in found {
            let is_known =
                |other: &Found| other.obstacle == found.obstacle && other.object == found.object;
            if !all.iter().any(is_known) {
                all.push(found);
            }
        }
        for pid in vdso::apart(records) {
            all.push(of_process(&members, pid, &obstacle::source::VDSO_APART));
        }
        match Tree::from_records(records) {
            Ok(tree) if frozen => {
                pmig_state::admission::tree::judge(&tree, CaptureMode::Frozen, &mut all)
            }
            Ok(tree) => {
                let is_in_place =
                    pmig_image::data::workload(&tree).is_some_and(|own| own.is_in_place);
                // Querying a supervisor takes too long while the processes are frozen.
                for runtime in RUNTIMES {
                    all.extend(runtime.obstacles(
                        &tree.services,
                        &members.host_pids,
                        is_in_place,
                    )?);
                }
                pmig_state::admission::tree::judge(&tree, CaptureMode::Running, &mut all);
            }
            Err(_) if all.iter().any(Found::refuses) => {}
            // The destination could not parse these records either.
            Err(error) => all.push(Found::new(&obstacle::source::NO_CAPTURE, error.to_string())),
        }
        all.sort_by_key(|found| !found.refuses());
        Ok(reports(&all))
    }
}

/// Returns the obstacles for running processes that are protected, and the notes that every migration has.
fn protected(members: &records::Members) -> Result<Vec<Found>, Failure> {
    let system = failure(FailureCode::SystemError);
    let own = OwnProcess::read().map_err(&system)?;
    let mut all = Vec::new();
    for (index, pid) in members.host_pids.iter().enumerate() {
        let Some(process) = ProcessFacts::read(*pid).map_err(&system)? else {
            continue;
        };
        let mut more: Vec<Found> = process.protected(&own).into_iter().collect();
        match members.name(*pid) {
            Some(name) => {
                // A child may have ended since it was described.
                more.retain(|found| found.obstacle != &selection::EXITING);
                let named = |found: Found| Found::new(found.obstacle, name.clone());
                more = more.into_iter().map(named).collect();
            }
            None if index == 0 => more.extend(records::notes(&process)),
            None => {}
        }
        all.extend(more);
    }
    Ok(all)
}

/// The cheap form of [`protected`] for frozen processes. A process that was not protected at the survey, or its child,
/// can only have become so by executing pmig.
fn programs_of_pmig(members: &records::Members) -> Vec<Found> {
    let pids = members.host_pids.iter().copied();
    let odd = pids.filter(|pid| process::is_pmig(*pid));
    odd.map(|pid| of_process(members, pid, &selection::PMIG_ITSELF))
        .collect()
}

/// Returns `obstacle` for the process with the host PID `pid`.
fn of_process(members: &records::Members, pid: u32, obstacle: &'static Obstacle) -> Found {
    match members.name(pid) {
        Some(name) => Found::new(obstacle, name),
        None => Found::process(obstacle),
    }
}

/// Returns the namespaces of the processes, if they differ from the host's.
pub(crate) fn view_of(tree: &Tree) -> Result<Option<NamespaceView>, Failure> {
    let Some(first) = tree
        .first()
        .filter(|_| tree.unsupported_mounts().next().is_none())
    else {
        return Ok(None);
    };
    let has_mounts = !tree.mounts.is_empty()
        || tree.homefs.client.is_some()
        || tree.copied.inherited_mounts.is_some();
    let view = NamespaceView::of(first.host_tid(), has_mounts);
    view.map_err(failure(FailureCode::CaptureFailed))
}
