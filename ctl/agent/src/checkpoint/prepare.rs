// SPDX-License-Identifier: GPL-2.0
//! Fits the processes of a checkpoint to this host and to the caller, and finds the obstacles.

use crate::agent::Agent;
use crate::api::checkpoint::PEER;
use crate::checkpoint::restore_order::Restore;
use crate::checkpoint::saved::DeferredRisk;
use crate::checkpoint::saved::Saved;
use crate::host::common::allowed_tree;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::found;
use crate::host::common::reports;
use crate::machine::Captured;
use crate::policy::Allowance;
use crate::risks;
use crate::shared::folder::act;
use crate::survey::Survey;
use pmig_compat::compare;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_host::addresses;
use pmig_host::found::Found;
use pmig_host::process::cgroup_directory;
use pmig_host::process_tree;
use pmig_host::view::NamespaceView;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::inet::address_of;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_proto::listed;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::file_rules::listing;
use pmig_resources::host_check;
use pmig_resources::mounts::binds;
use pmig_resources::mounts::saved_binds;
use pmig_resources::private_copies::checkpoint::SavedFiles;
use pmig_resources::siblings;
use pmig_resources::ties;
use pmig_resources::ties::checkpoint::CallerSetup;
use pmig_runtime::container::image::EngineKind;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::service;
use pmig_state::checkpoint::data;
use pmig_state::checkpoint::put_back::Rewind;
use pmig_state::checkpoint::rewind;
use pmig_state::checkpoint::rewind::Policy;
use pmig_state::checkpoint::unsaved_files;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_wire::inet::MovedAddress;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// The obstacles between two hosts that are expected of a restore.
static EXPECTED: [&Obstacle; 2] = [&selection::SAME_HOST, &destination::CLOCK_SKEW];

/// A restore that is admitted.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) captured: Captured,
    pub(super) allowance: Allowance,
    pub(super) rewinds: Vec<Rewind>,
    pub(super) caller: Option<CallerSetup>,
    pub(super) notes: Vec<ObstacleReport>,
    pub(super) hostname: String,
    pub(super) private_copies: Option<SavedFiles>,
}

/// What stands in the way of a restore only until the job has ended.
static OF_THE_JOB: [&Obstacle; 18] = [
    &destination::ADDRESS_TAKEN,
    &destination::AIO_LIMIT,
    &destination::CONTAINER_TAKEN,
    &destination::DEADLINE_TIME,
    &destination::FIFO_BUSY,
    &destination::FILE_BUSY,
    &destination::HUGEPAGES_MISSING,
    &destination::MQUEUE_TAKEN,
    &destination::NOT_ENOUGH_DISK,
    &destination::NOT_ENOUGH_MEMORY,
    &destination::PORT_TAKEN,
    &destination::SERVICE_UNAVAILABLE,
    &destination::SYSV_LIMIT,
    &destination::SYSV_TAKEN,
    &destination::TASK_LIMIT,
    &destination::TUN_TAKEN,
    &destination::UNIX_NAME_TAKEN,
    &destination::UNIX_PATH_BUSY,
];

/// Returns why a restore on this host would refuse the job `pid`, which has not ended yet.
pub(super) fn trial(
    agent: &Agent,
    mut tree: Tree,
    pid: u32,
    user: Option<&User>,
) -> Result<Vec<ObstacleReport>, Failure> {
    rewind::plan_unchanged(&mut tree);
    keep_own_addresses(&mut tree)?;
    SavedFiles::take(&mut tree);
    ties::checkpoint::reconnect(&mut tree, None);
    // The unit of a quadlet is active until the container has ended.
    tree.container
        .iter_mut()
        .for_each(|container| container.unit = None);
    // Docker names only its first obstacle, which would be that these are taken.
    if let Some(container) = tree
        .container
        .as_mut()
        .filter(|container| container.engine == EngineKind::Docker)
    {
        container.name = format!("pmig-trial-{}", container.id);
        container.volumes.clear();
    }
    let (records, allowance, mut all) = admit(agent, &tree, 0, user)?;
    let lasts = |report: &ObstacleReport| {
        report.refuses()
            && OF_THE_JOB
                .iter()
                .all(|obstacle| obstacle.code != report.code)
    };
    if tree.container.is_some() && !all.iter().any(lasts) {
        all.extend(check_in_container(&records, &allowance, pid)?);
    }
    all.retain(lasts);
    Ok(all)
}

/// Makes the checks for which a restore needs its new container in the old one, whose init is `pid`.
/// [`pmig_state::checkpoint::unrestorable`] covers how the two differ.
fn check_in_container(
    records: &[u8],
    allowance: &Allowance,
    pid: u32,
) -> Result<Vec<ObstacleReport>, Failure> {
    let tree = allowed_tree(records, allowance, MigrationId::HIDDEN)?;
    let view = NamespaceView::of(process_tree::first_alive(pid), true)
        .map_err(system_error("the namespaces of the container"))?;
    let _view = enter(view.as_ref())?;
    let findings = host_check::check(&tree, CaptureMode::Running, 0).into_iter();
    Ok(findings.map(|finding| found(finding).report()).collect())
}

/// Returns the records of `tree`, what they are allowed, and their obstacles on this host.
fn admit(
    agent: &Agent,
    tree: &Tree,
    memory_bytes: u64,
    user: Option<&User>,
) -> Result<(Vec<u8>, Allowance, Vec<ObstacleReport>), Failure> {
    let survey = Survey {
        records: tree.to_records(),
        memory_bytes,
        user: user.map(|own| own.name.clone()).unwrap_or_default(),
        ..Survey::default()
    };
    let (allowance, mut all) = Allowance::choose(
        &agent.options.config.read()?.named_peer(PEER),
        &survey,
        None,
    )?;
    // The check creates their mounts and network namespaces on trial.
    if !all.iter().any(ObstacleReport::refuses) {
        all.extend(agent.machine.receive(&survey)?);
    }
    // A checkpoint does not hold the image.
    for one in all
        .iter_mut()
        .filter(|one| one.code == destination::IMAGE_SENT.code)
    {
        *one = Found::new(&destination::IMAGE_MISSING, &one.object).report();
    }
    Ok((survey.records, allowance, all))
}

/// Changes the tree of `saved`, but nothing on this host. `was_restored` says that a job has run from it before.
pub(super) fn prepare(
    restore: &Restore<'_>,
    saved: &mut Saved,
    was_restored: bool,
) -> Result<Prepared, Failure> {
    let Restore {
        agent,
        request,
        user,
        ..
    } = *restore;
    let caller = restore.caller.pid;
    let _view = enter(restore.mounts.as_ref().map(|own| own.view.as_ref()))?;
    let here = agent.machine.saved_facts()?;
    let mut found = compare::compare(&saved.summary.host, &here);
    found.retain(|one| !EXPECTED.contains(&one.obstacle));
    let is_same_host = saved.summary.host.hostname == here.hostname;
    let rewinds = plan_files(restore, saved, is_same_host, was_restored, &mut found)?;
    let memory_bytes = saved
        .tree
        .processes
        .iter()
        .map(|image| saved.memory_of(image))
        .sum();
    let tree = &mut saved.tree;
    if !request.clones {
        ensure_service_stopped(tree)?;
    }
    if restore.group.is_none() {
        // The checkpoint of a job that a reboot has not restored.
        siblings::remnant::keep_links(&mut [&mut *tree]);
    }
    found.extend(ties::checkpoint::unsaved(tree, &source::TIE_SEVERED));
    keep_own_addresses(tree)?;
    listing::add_missing_rules(tree);
    let private_copies = SavedFiles::take(tree);
    let setup = ties::checkpoint::reconnect(tree, request.caller.as_ref());
    let is_callers = setup.is_some() || request.is_requeued;
    if is_callers {
        take_affinity(tree, caller);
    }
    let (records, mut allowance, mut all) = admit(agent, tree, memory_bytes, user)?;
    let cgroup = is_callers.then(|| cgroup_directory(caller)).transpose();
    allowance.cgroup = cgroup.map_err(failure(FailureCode::SystemError))?;
    allowance.mounts.clone_from(&restore.mounts);
    all.extend(reports(&found));
    let mut all: Vec<_> = all.into_iter().map(with_own_remedy).collect();
    all.extend(saved.summary.risks.iter().map(DeferredRisk::report));
    let mut implied = Vec::new();
    // A clone shares its directory with the original, and a requeued job with the other jobs of its batch.
    if request.clones || request.is_requeued {
        implied.extend([
            &destination::FILE_UNSAVED,
            &destination::FILE_KEPT,
            &destination::FILE_APPENDED,
        ]);
    }
    risks::enforce(&mut all, Some(&restore.request.accepted), &implied);
    if all.iter().any(ObstacleReport::refuses) {
        return Err(Failure::cannot_be("restored", all));
    }
    let later_bytes = tree
        .processes
        .iter()
        .map(|image| ranges::bytes(&ranges::from_wire(&image.sent_ahead)))
        .sum();
    Ok(Prepared {
        captured: Captured {
            records,
            memory_bytes: memory_bytes.saturating_sub(later_bytes),
            later_bytes,
            offers_files: false,
            risks: Vec::new(),
        },
        allowance,
        rewinds,
        caller: setup,
        notes: listed(all),
        hostname: here.hostname,
        private_copies,
    })
}

fn plan_files(
    restore: &Restore<'_>,
    saved: &mut Saved,
    is_same_host: bool,
    was_restored: bool,
    found: &mut Vec<Found>,
) -> Result<Vec<Rewind>, Failure> {
    let (request, caller) = (restore.request, restore.caller.pid);
    // A closed one is no file of the job.
    let outputs = [1, 2]
        .into_iter()
        .filter_map(|fd| fs::read_link(procfs::path::fd(caller, fd)).ok());
    let Saved {
        checkpoint,
        summary,
        tree,
    } = saved;
    let policy = Policy {
        overwrites: request.overwrites,
        is_unattended: request.is_requeued,
        callers: outputs
            .map(|path| path.into_os_string().into_vec())
            .collect(),
        keeps_logs: request.keeps_logs,
        has_run_on: !summary.stopped || request.clones || was_restored,
        is_clone: request.clones,
        shared: summary.shared_files.clone(),
        busy: rewind::written_by_others(tree, &process_tree::lineage(caller), &[])
            .map_err(failure(FailureCode::SystemError))?,
    };
    let frozen_at = Duration::from_nanos(summary.frozen_at_ns.unsigned_abs());
    let since = UNIX_EPOCH + frozen_at;
    let planned = act(restore.user, || {
        found.extend(binds::for_restore(
            tree,
            is_same_host.then_some(frozen_at),
            policy.has_run_on,
            policy.overwrites,
        ));
        found.extend(saved_binds::mixtures(tree)?);
        if summary.with_data {
            found.extend(data::mixtures(tree, policy.overwrites));
        }
        let _user = tree.assume_user()?;
        let (rewinds, obstacles) = rewind::plan(checkpoint, tree, &policy);
        found.extend(obstacles);
        if policy.has_run_on {
            found.extend(unsaved_files::find(tree, since));
        }
        Ok(rewinds)
    });
    planned.map_err(system_error("the rights of a user"))
}

/// Fails if systemd has started the job's service anew, as at a boot.
fn ensure_service_stopped(tree: &Tree) -> Result<(), Failure> {
    let Some(name) = tree
        .service()
        .map(|own| own.name.as_str())
        .filter(|_| service::is_managed())
    else {
        return Ok(());
    };
    let found =
        manager::properties_of_each(&[name], "ActiveState").map_err(system_error("systemd"))?;
    match found
        .first()
        .and_then(|own| own.get("ActiveState"))
        .map(String::as_str)
    {
        Some("active" | "activating" | "reloading") => Err(Failure::new(
            FailureCode::CheckpointClaimed,
            format!("{name} runs here; stop it first"),
        )),
        _ => Ok(()),
    }
}

/// Leaves the job's addresses alone if this host has them still, or again.
fn keep_own_addresses(tree: &mut Tree) -> Result<(), Failure> {
    let moved: Vec<MovedAddress> = tree.host_addresses().copied().collect();
    if !moved.is_empty() && !pmig_image::data::is_in_place(tree) {
        let here = addresses::all().map_err(system_error("addresses"))?;
        let is_here = |one: &MovedAddress| {
            here.iter()
                .any(|own| own.address == address_of(one.family.get(), one.address))
        };
        tree.addresses
            .retain(|one| !(moved.contains(one) && is_here(one)));
    }
    Ok(())
}

/// Keeps the threads on the caller's CPUs, which are those of its allocation under a batch system.
fn take_affinity(tree: &mut Tree, caller: u32) {
    let Some(allowed) = process::cpus(caller)
        .ok()
        .filter(|own| process::cpus(0).is_ok_and(|all| all != *own))
    else {
        return;
    };
    let threads = tree
        .processes
        .iter_mut()
        .flat_map(|image| &mut image.threads);
    for own in threads.filter_map(|one| one.placement.as_mut()) {
        let is_outside =
            |(index, byte): (usize, &u8)| byte & !allowed.get(index).unwrap_or(&0) != 0;
        if own.cpus.is_empty() || own.cpus.iter().enumerate().any(is_outside) {
            own.cpus.clone_from(&allowed);
        }
    }
}

/// The obstacles whose remedies name options of `migrate`.
static COPIED_BY_MIGRATE: [&Obstacle; 6] = [
    &destination::FILE_MISSING,
    &destination::DATA_IN_DOUBT,
    &destination::FILE_UNVERIFIED,
    &destination::FILE_NEWER,
    &destination::FILE_DIFFERS,
    &destination::DIRECTORY_MISSING,
];

/// Replaces the remedies that name options of `migrate`.
fn with_own_remedy(one: ObstacleReport) -> ObstacleReport {
    let hint = match COPIED_BY_MIGRATE.iter().any(|row| row.code == one.code) {
        true => "put the file back; --overwrite does that for those which `pmigctl inspect` lists as saved".to_owned(),
        false => one.hint,
    };
    ObstacleReport { hint, ..one }.sanitized()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_advises_no_option_of_migrate() {
        // These name `checkpoint` or `restore`.
        let own = [&destination::FILE_UNSAVED, &destination::FILE_KEPT];
        for row in destination::TABLE.iter().filter(|row| !own.contains(row)) {
            let hint = with_own_remedy(Found::process(row).report()).hint;
            assert!(!hint.contains("--copy-"), "{}", row.code);
        }
    }
}
