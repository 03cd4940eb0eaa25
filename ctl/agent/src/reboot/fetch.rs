// SPDX-License-Identifier: GPL-2.0

//! Fetches the saved work and the changed files from the twin, and plans their merge. Nothing of the server changes yet.

use crate::agent::Agent;
use crate::api::reboot::ReturnRequest;
use crate::migrate::data::replication_failure;
use crate::migrate::phases::Observer;
use crate::reboot::away::Away;
use crate::reboot::away::Stage;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::local_clients;
use pmig_core::obstacle::surroundings::TWIN_CONFLICT;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Progress;
use pmig_replica::Receiver;
use pmig_twin::merge::Merge;
use pmig_twin::merge::Side;
use pmig_twin::merge::Step;
use pmig_twin::snapshot::Change;
use pmig_twin::upgrades::is_of_packages;
use std::collections::BTreeSet;
use std::io;

/// So many conflicts are named.
const MAX_CONFLICTS: usize = 20;

/// Returns the steps for each tree, or refuses the conflicts.
fn plan(
    away: &Away,
    trees: &[Merge],
    changes: &[Vec<Change>],
    (winner, units): (Option<Side>, &[BTreeSet<Vec<u8>>]),
) -> Result<Vec<Vec<Step>>, Failure> {
    let (mut steps, mut conflicts) = (Vec::new(), Vec::new());
    for ((tree, changes), units) in trees.iter().zip(changes).zip(units) {
        let plan = tree
            .plan(changes, away.departed_ns, (winner, units))
            .map_err(failed)?;
        steps.push(plan.steps);
        conflicts.extend(plan.conflicts);
    }
    let named = conflicts
        .iter()
        .take(MAX_CONFLICTS)
        .map(|path| Found::at(&TWIN_CONFLICT, path, "").report());
    match conflicts.len() {
        0 => Ok(steps),
        count => Err(Failure {
            message: format!(
                "the work stays on {}, since both hosts have changed {count} of the files",
                away.spare
            ),
            ..Failure::not_movable(named.collect())
        }),
    }
}

/// Fails if `steps` keep this host's version of a file that the work has `in_use`. No host could restore that.
fn require_files_in_use(
    away: &Away,
    steps: &[Vec<Step>],
    in_use: &[Vec<Change>],
) -> Result<(), Failure> {
    for ((tree, steps), files) in away.server.file_systems.writable().zip(steps).zip(in_use) {
        if let Some(file) = files
            .iter()
            .find(|file| steps.iter().any(|step| step.drops(file)))
        {
            let text = format!(
                "the work stays on {}, since it has the twin's {} open: use --prefer twin, or add --force to start anew what has it open",
                away.spare,
                tree.point.join(path_of(&file.path)).display()
            );
            return Err(Failure::new(FailureCode::NotMovable, text));
        }
    }
    Ok(())
}

/// Tells the twin which of the [files in use](pmig_twin::upgrades) this host has changed.
fn settle_files_in_use(agent: &Agent, away: &Away, trees: &[Merge]) -> Result<(), Failure> {
    let mut connection = calls::open(agent, &away.peer()?, &Call::Detach(away.trip))?;
    let [mut detached, mut contested] = [(); 2].map(|()| vec![Vec::new(); trees.len()]);
    for is_written in [false, true] {
        let in_use = calls::receive_changes(connection.as_mut(), trees.len())?;
        for (index, files) in in_use.into_iter().enumerate() {
            for file in files {
                match trees[index]
                    .if_changed(&file, away.departed_ns)
                    .map_err(failed)?
                {
                    Some(path) if !is_written && is_of_packages(&path) => {
                        detached[index].push(file)
                    }
                    Some(_) => contested[index].push(file),
                    None => {}
                }
            }
            contested[index].sort_by(|one: &Change, other| one.path.cmp(&other.path));
        }
    }
    calls::send_changes(connection.as_mut(), &detached)?;
    calls::send_changes(connection.as_mut(), &contested)?;
    calls::receive(connection.as_mut())
}

/// Has the twin save the work, and stages all its changes. Once this succeeds, the spare has given the work up.
pub(super) fn run(
    agent: &Agent,
    away: &mut Away,
    request: &ReturnRequest,
    (cancel, observer): (&Cancel, Observer<'_>),
) -> Result<Vec<Vec<Step>>, Failure> {
    let winner = request.winner;
    away.advance(Stage::Away).map_err(failed)?;
    let (address, trees) = (away.peer()?, away.merges().map_err(failed)?);
    observer(Progress::Phase("fetching the changes".into()));
    settle_files_in_use(agent, away, &trees)?;
    let mut connection = calls::open(agent, &address, &Call::Changes(away.trip))?;
    let so_far = calls::receive_changes(connection.as_mut(), trees.len())?;
    let in_use = calls::receive_changes(connection.as_mut(), trees.len())?;
    let mut units = vec![BTreeSet::new(); trees.len()];
    if winner.is_some() {
        for ((tree, changes), units) in trees.iter().zip(&so_far).zip(&mut units) {
            let undecided = tree.plan(changes, away.departed_ns, (None, units));
            *units = undecided.map_err(failed)?.units;
        }
        Merge::join_units(&trees, &mut units).map_err(failed)?;
    }
    let steps = plan(away, &trees, &so_far, (winner, &units))?;
    if !request.forces {
        require_files_in_use(away, &steps, &in_use)?;
    }
    let stage = |(tree, changes): (&Merge, &Vec<Change>)| {
        tree.seed(changes).and_then(|()| tree.open_staged())
    };
    let staged = trees
        .iter()
        .zip(&so_far)
        .map(stage)
        .collect::<io::Result<_>>()
        .map_err(failed)?;
    // Their connections cannot be kept.
    local_clients::close().map_err(failed)?;
    let call = Call::Fetch(
        away.trip,
        agent.machine.facts()?,
        away.accepted.clone(),
        units.clone(),
    );
    let mut connection = calls::open(agent, &address, &call)?;
    let _guard = cancel.guard(connection.as_ref()).map_err(failed)?;
    away.has_restarted |= calls::receive::<bool>(connection.as_mut())?;
    let receiver =
        Receiver::run_private(connection.as_mut(), staged, None).map_err(replication_failure)?;
    receiver.sync().map_err(replication_failure)?;
    tracing::info!("the last round is durable");
    let changes = calls::receive_changes(connection.as_mut(), trees.len())?;
    trees
        .iter()
        .zip(&changes)
        .try_for_each(|(tree, changes)| tree.verify(changes))
        .map_err(failed)?;
    let steps = plan(away, &trees, &changes, (winner, &units))?;
    away.advance(Stage::Staged(steps.clone())).map_err(failed)?;
    calls::send(connection.as_mut(), ())?;
    calls::receive::<()>(connection.as_mut()).map(|()| steps)
}
