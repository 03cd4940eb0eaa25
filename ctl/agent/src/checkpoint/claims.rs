// SPDX-License-Identifier: GPL-2.0
//! Claims: records of who has restored a checkpoint, which keep another restore from starting a second copy of the job.
//!
//! A checkpoint with `--stop` is claimed for good: beside its file for all hosts, and in the state directory for copies and
//! streams. Any other can be restored again after a crash, so only a copy on this host stands in its way.
//!
//! Once its process has ended, a claim in the state directory shrinks to an entry in a ring of fixed size.

use crate::agent::Agent;
use crate::api::checkpoint::claim_file;
use crate::api::checkpoint::claimed_id;
use crate::api::checkpoint::RestoreRequest;
use crate::api::checkpoint::JOB_FILE;
use crate::checkpoint::saved::Saved;
use crate::shared::folder::Folder;
use pmig_checkpoint::series;
use pmig_host::stored_process::Process;
use pmig_image::user::User;
use pmig_proto::printable;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use std::io;

/// The ring of each user, and how many claims it has.
const ENDED: &str = "ended";
const MAX_ENDED: usize = 1024;

/// The IDs of checkpoints whose restored processes have ended, newest first.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Ended {
    checkpoints: Vec<MigrationId>,
}

/// Who has restored a checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct Claim {
    host: String,
    process: Process,
    restore: MigrationId,
}

/// The claims of one restore. Dropping it gives them back, unless they are [kept](Self::keep).
#[derive(Debug, Default)]
pub(super) struct Claims {
    name: String,
    /// Where the claim goes, and in how many of those places it is.
    places: Vec<Folder>,
    taken: usize,
    series: Option<Folder>,
    /// Whether the series has been restored since this checkpoint.
    pub(super) was_restored: bool,
}

fn folder_of(agent: &Agent, user: Option<&User>) -> io::Result<Folder> {
    agent
        .checkpoints
        .folder(&format!("claims/{}", user.map_or(0, |user| user.uid)))
}

/// Moves the claims of a user's ended processes into his ring.
pub(super) fn prune(agent: &Agent, user: Option<&User>) {
    let _lock = lock(&agent.checkpoints.claiming);
    let prune = || {
        let (folder, mut names, mut new) = (folder_of(agent, user)?, Vec::new(), Vec::new());
        let mut newer = Vec::new();
        for (_, name) in folder.list()?.into_iter().rev() {
            let Some(id) = claimed_id(&name) else {
                continue;
            };
            let Some(claim): Option<Claim> = folder.read(&name)? else {
                continue;
            };
            // A process keeps its PID and start time when it is saved and restored again.
            let is_outdated = newer.contains(&claim.process) || claim.process.has_ended()?;
            newer.push(claim.process);
            if is_outdated && !agent.registry.is_active(claim.restore, Role::Destination) {
                new.extend((!agent.checkpoints.is_void(claim.restore)).then_some(id));
                names.push(name);
            }
        }
        if !new.is_empty() {
            new.extend(folder.read::<Ended>(ENDED)?.unwrap_or_default().checkpoints);
            new.resize(MAX_ENDED, MigrationId::HIDDEN);
            folder.write(ENDED, &Ended { checkpoints: new }, true)?;
        }
        names.iter().for_each(|name| folder.remove(name));
        io::Result::Ok(())
    };
    if let Err(error) = prune() {
        tracing::warn!(%error, "cannot prune the claims");
    }
}

/// Removes the claims of a series' checkpoints that are gone: those that are older than all its files.
pub(super) fn prune_series(folder: &Folder) -> io::Result<()> {
    let all = folder.list()?;
    let Some((oldest, _)) = all
        .iter()
        .find(|(_, name)| !name.starts_with(series::PREFIX))
    else {
        return Ok(());
    };
    let older = all
        .iter()
        .filter(|(modified, name)| modified < oldest && claimed_id(name).is_some());
    older.for_each(|(_, name)| folder.remove(name));
    Ok(())
}

fn claimed(reason: &str) -> Failure {
    Failure::new(
        FailureCode::CheckpointClaimed,
        format!("{}; --clone starts another copy", printable(reason)),
    )
}

fn failed(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::AlreadyExists => claimed("another restore has just claimed the checkpoint"),
        _ => system_error("cannot claim the checkpoint (--clone needs no claim)")(error),
    }
}

fn ensure_ended(process: &Process) -> Result<(), Failure> {
    match process
        .has_ended()
        .map_err(system_error("cannot tell whether the job still runs"))?
    {
        false => Err(claimed(&format!(
            "the job still runs here as process {}",
            process.pid
        ))),
        true => Ok(()),
    }
}

impl Claims {
    /// Fails if the checkpoint is claimed, or its job runs here.
    pub(super) fn check(
        agent: &Agent,
        saved: &Saved,
        request: &RestoreRequest,
        folder: Option<&Folder>,
        user: Option<&User>,
    ) -> Result<Self, Failure> {
        let mut own = Self::default();
        own.series = folder
            .filter(|_| request.is_series && !request.clones)
            .cloned();
        let last: Option<Process> = own
            .series
            .as_ref()
            .map_or(Ok(None), |series| series.read(JOB_FILE))
            .map_err(failed)?;
        own.was_restored = last
            .as_ref()
            .is_some_and(|last| *last != saved.summary.process);
        if request.clones || request.is_requeued {
            return Ok(own);
        }
        let local = folder_of(agent, user).map_err(failed)?;
        own.name = claim_file(saved.checkpoint.id());
        own.places
            .extend(folder.filter(|_| saved.summary.stopped).cloned());
        own.places.push(local.clone());
        for place in &own.places {
            match place.read(&own.name).map_err(failed)? {
                Some(earlier) if agent.checkpoints.is_void(earlier.restore) => {
                    place.remove(&own.name)
                }
                Some(Claim { host, process, .. }) if saved.summary.stopped => {
                    return Err(claimed(&format!(
                        "the checkpoint was restored on {host} as process {}",
                        process.pid
                    )));
                }
                Some(earlier) => {
                    ensure_ended(&earlier.process).map(|()| place.remove(&own.name))?
                }
                None => {}
            }
        }
        // After the claims, which get there before they are removed.
        let ended: Ended = local.read(ENDED).map_err(failed)?.unwrap_or_default();
        if saved.summary.stopped && ended.checkpoints.contains(&saved.checkpoint.id()) {
            return Err(claimed("the checkpoint was restored on this host"));
        }
        last.iter()
            .chain([&saved.summary.process])
            .try_for_each(ensure_ended)?;
        Ok(own)
    }

    /// Claims the checkpoint and its series for `process`, which is about to be thawed.
    pub(super) fn take(
        &mut self,
        restore: MigrationId,
        host: &str,
        process: &Process,
    ) -> Result<(), Failure> {
        let claim = Claim {
            host: host.to_owned(),
            process: process.clone(),
            restore,
        };
        for place in &self.places {
            place.write(&self.name, &claim, false).map_err(failed)?;
            self.taken += 1;
        }
        self.series
            .iter()
            .try_for_each(|series| series.write(JOB_FILE, process, true))
            .map_err(failed)
    }

    pub(super) fn keep(&mut self) {
        self.taken = 0;
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        self.places[..self.taken]
            .iter()
            .for_each(|place| place.remove(&self.name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::folder::golden;

    #[test]
    fn the_records_of_version_1_are_read() {
        let claim: Claim = golden("claim.json");
        assert_eq!(
            (claim.host.as_str(), claim.process.pid),
            ("node1", 1_000_709)
        );
        assert_eq!(claim.process, golden(&format!("series/{JOB_FILE}")));
    }

    #[test]
    fn the_ring_of_release_0_4_0_is_read() {
        let ended: Ended = golden("../0.4.0/ended");
        let inspected: serde_json::Value = golden("../0.4.0/tree.json");
        assert_eq!(inspected["checkpoint"], ended.checkpoints[0].to_string());
        assert_eq!(ended.checkpoints[1..], [MigrationId::HIDDEN; 1023]);
    }

    #[test]
    fn the_records_of_release_0_3_0_are_read_whole() {
        let id = "23b0fe6211d50d0f0a590e420792b0c9".parse().expect("an ID");
        let claim: Claim = crate::golden::whole(&format!("checkpoints/series/{}", claim_file(id)));
        let job: Process = crate::golden::whole(&format!("checkpoints/series/{JOB_FILE}"));
        assert_eq!((claim.host.as_str(), claim.process), ("node1", job));
    }
}
