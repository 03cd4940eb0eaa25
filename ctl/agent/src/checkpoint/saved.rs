// SPDX-License-Identifier: GPL-2.0
//! A decoded checkpoint.

use crate::api::checkpoint::Settings;
use crate::risks;
use pmig_checkpoint::error::ReadError;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::reader::Checkpoint;
use pmig_compat::facts::HostFacts;
use pmig_core::obstacle;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_host::stored_process::Process;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_proto::listed;
use pmig_proto::ObstacleReport;
use pmig_proto::Target;
use pmig_state::checkpoint::feed;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// The largest summary. JSON grows many times when it is parsed.
const MAX_SUMMARY: usize = 16 << 20;

/// When, where and how a checkpoint was taken. Keys are only ever added, with a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The release of pmig.
    pub release: String,
    /// The time of the freeze, in nanoseconds of `CLOCK_REALTIME`.
    pub frozen_at_ns: i64,
    /// The host.
    pub host: HostFacts,
    pub(super) target: Target,
    pub(super) process: Process,
    /// Whether the processes ended with it.
    pub stopped: bool,
    pub(super) settings: Settings,
    #[serde(default)]
    pub(super) with_data: bool,
    /// The saved files that other processes had open for writing.
    pub(super) shared_files: Vec<Vec<u8>>,
    /// The codes of the risks that the user has accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) accepted: Vec<String>,
    /// The other risks of a periodic checkpoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) risks: Vec<DeferredRisk>,
}

/// A risk that has arisen when nobody could be asked. The restore has to accept it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct DeferredRisk {
    code: String,
    message: String,
}

impl DeferredRisk {
    /// Returns the risks among `all` that are neither `accepted` nor `implied`.
    pub(super) fn among(
        mut all: Vec<ObstacleReport>,
        accepted: &[String],
        implied: &[&Obstacle],
    ) -> Vec<Self> {
        risks::enforce(&mut all, Some(accepted), implied);
        let mut seen = HashSet::new();
        all.retain(|report| report.refuses() && seen.insert(report.message.clone()));
        let defer = |ObstacleReport { code, message, .. }| Self { code, message };
        listed(all).into_iter().map(defer).collect()
    }

    pub(super) fn report(&self) -> ObstacleReport {
        let kind = obstacle::find(&self.code).unwrap_or(&obstacle::destination::NOTED_BY_PEER);
        let report = ObstacleReport {
            message: format!("when it was saved, {}", self.message),
            hint: "restore an earlier checkpoint".to_owned(),
            ..Found::process(kind).report()
        };
        report.sanitized()
    }
}

/// The contents of a checkpoint.
#[derive(Clone, Debug)]
pub struct Saved {
    /// Its pages.
    pub checkpoint: Arc<Checkpoint>,
    /// Its origin.
    pub summary: Summary,
    /// Its processes.
    pub tree: Tree,
}

impl Saved {
    /// Opens and verifies a full checkpoint and its increments, oldest first.
    pub fn open(chain: Vec<File>) -> Result<Self, ReadError> {
        let checkpoint = Checkpoint::open(chain)?;
        if checkpoint.description.summary.len() > MAX_SUMMARY {
            return Err(ReadError::damaged("its summary is too large"));
        }
        Ok(Self {
            summary: serde_json::from_slice(&checkpoint.description.summary)
                .map_err(ReadError::damaged)?,
            tree: feed::tree_of(&checkpoint)?,
            checkpoint: Arc::new(checkpoint),
        })
    }

    /// Returns the bytes of private memory that are saved for a process.
    pub fn memory_of(&self, image: &Image) -> u64 {
        ranges::bytes(self.checkpoint.extents(Object::memory(image.host_pid())))
    }

    /// Returns the environment with which the first process was started, as far as it is saved.
    pub fn environment(&self) -> io::Result<Vec<u8>> {
        feed::environment(&self.checkpoint, &self.tree)
    }

    /// Returns the bytes of shared memory and deleted files.
    pub fn shared_bytes(&self) -> u64 {
        feed::ghost_bytes(&self.checkpoint, &self.tree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_core::obstacle::source;

    #[test]
    fn a_restore_has_to_accept_the_risks_that_the_schedule_has_not() {
        let kinds = [
            &source::SESSION_KEYRING,
            &source::SESSION_KEYRING,
            &source::INPUT_UNSAVED,
            &source::ORPHAN_STAYS,
            &source::TIE_PIPE,
        ];
        let all = kinds.map(|kind| Found::new(kind, "x").report()).into();
        let deferred = DeferredRisk::among(
            all,
            &[source::ORPHAN_STAYS.code.into()],
            &[&source::INPUT_UNSAVED],
        );
        for (accepted, refuses) in [
            (Vec::new(), true),
            (vec!["session-keyring".to_owned()], false),
        ] {
            let mut all = Vec::from_iter(deferred.iter().map(DeferredRisk::report));
            risks::enforce(&mut all, Some(&accepted), &[]);
            assert_eq!(
                Vec::from_iter(all.iter().map(ObstacleReport::refuses)),
                [refuses]
            );
        }
    }
}
