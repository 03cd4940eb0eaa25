// SPDX-License-Identifier: GPL-2.0
//! Surveys a service or container for a checkpoint, which saves its data or says that it does not.

use crate::host::common::own_tree;
use crate::host::machine::HostMachine;
use crate::plan::Goal;
use crate::plan::Plan;
use crate::survey::Survey;
use bytesize::ByteSize;
use pmig_core::obstacle::data::DATA_DIVERGES;
use pmig_core::obstacle::source::COPY_DIR_REFUSED;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_core::obstacle::source::DATA_UNSAVED;
use pmig_core::obstacle::Obstacle;
use pmig_discovery::Discovery;
use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_resources::container::codec;
use pmig_resources::mounts::binds;
use pmig_state::checkpoint::data;
use std::path::Path;

const BACK_UP: &str = "back it up yourself, and list it under [leave-dirs] in pmig.toml";
const DECIDE: &str =
    "list it in pmig.toml: under [copy-dirs] to save it, or under [leave-dirs] to leave it out";

impl HostMachine {
    /// Adds a note or a risk for each part of the data that is left out.
    pub(crate) fn survey_listing_data(&self, plan: &Plan) -> Result<Survey, Failure> {
        let discovery = self.discover(plan);
        let mut survey = self.survey_until_stable(plan, false)?;
        let describe = |item: &DataItem| {
            format!(
                "{} ({}, {})",
                item.path.display(),
                ByteSize(item.bytes),
                item.reason
            )
        };
        let workload = discovery
            .iter()
            .flatten()
            .next()
            .map(|found| &found.workload);
        let binds = unclaimed_binds(workload, &survey)?;
        let is_live = matches!(plan.goal, Goal::Checkpoint { stops: false, .. });
        let notes = match discovery {
            Ok(None) => Vec::new(),
            Ok(Some(Discovery {
                workload, found, ..
            })) => {
                // A restore compares a container's bind mounts, but not the closed files of a service.
                let diverges = is_live && !workload.name.starts_with("container:");
                let kind = if diverges {
                    &DATA_DIVERGES
                } else {
                    &DATA_UNSAVED
                };
                let note = |item: &DataItem| {
                    let mut note = Found::new(kind, describe(item)).report();
                    if item.is_file {
                        BACK_UP.clone_into(&mut note.hint);
                    }
                    note
                };
                let unclaimed = of_kind(&found, &DATA_UNCLAIMED).filter(|_| diverges);
                let unclaimed = unclaimed.map(|risk| Found::new(kind, risk.object).report());
                unsaved(&workload, &survey)?
                    .into_iter()
                    .map(note)
                    .chain(unclaimed)
                    .collect()
            }
            // It may have data.
            Err(failure) => {
                let kind = if is_live {
                    &DATA_DIVERGES
                } else {
                    &DATA_UNSAVED
                };
                vec![Found::new(kind, format!("its directories ({failure})")).report()]
            }
        };
        survey.obstacles.extend(notes.into_iter().chain(binds));
        Ok(survey)
    }

    /// Selects a service's data as `--copy-dir` would, and a container's bind mounts like volumes. Refuses what that cannot save.
    pub(crate) fn survey_saving_data(&self, mut plan: Plan) -> Result<Survey, Failure> {
        let discovery = self.discover(&plan)?.ok_or_else(|| {
            Failure::new(FailureCode::NotMovable, "--with-data needs a service or container that root saves: name other directories with --copy-dir")
        })?;
        let workload = &discovery.workload;
        let is_container = workload.name.starts_with("container:");
        for item in moved(workload).filter(|item| !item.is_file && item.doubt.is_none()) {
            match &item.seen_at[..] {
                _ if !is_container => plan.request.copy_dirs.push(item.path.clone()),
                [point] => plan
                    .saved_binds
                    .push(point.as_os_str().as_encoded_bytes().to_vec()),
                _ => {}
            }
        }
        let mut survey = self.survey_until_stable(&plan, false)?;
        survey.late_writes.clone_from(&discovery.late_writes);
        survey.obstacles.extend(
            discovery
                .found
                .iter()
                .filter(|found| found.refuses())
                .map(Found::report),
        );
        let unsearched = of_kind(&discovery.found, &DATA_UNCLAIMED).map(|risk| ObstacleReport {
            hint: DECIDE.to_owned(),
            ..risk
        });
        survey.obstacles.extend(unsearched);
        let binds = unclaimed_binds(Some(workload), &survey)?;
        for item in unsaved(workload, &survey)? {
            let (cause, remedy) = match &item.doubt {
                _ if item.is_file => ("a single file", BACK_UP),
                Some(doubt) => (doubt.as_str(), DECIDE),
                None if is_container => ("it is not mounted exactly once", BACK_UP),
                None => ("the processes do not see it at that path", BACK_UP),
            };
            let object = format!("{} ({cause})", item.path.display());
            survey.obstacles.push(ObstacleReport {
                message: format!("--with-data cannot save {object}"),
                hint: remedy.to_owned(),
                ..Found::new(&COPY_DIR_REFUSED, object).report()
            });
        }
        survey.obstacles.extend(binds);
        Ok(survey)
    }
}

fn of_kind<'a>(all: &'a [Found], kind: &'a Obstacle) -> impl Iterator<Item = ObstacleReport> + 'a {
    let found = all
        .iter()
        .filter(move |found| found.obstacle.code == kind.code);
    found.map(Found::report)
}

/// Returns the notes on writable bind mounts that are no item of `workload`, as those of LXC, Incus and rootless containers.
fn unclaimed_binds(
    workload: Option<&Workload>,
    survey: &Survey,
) -> Result<Vec<ObstacleReport>, Failure> {
    if codec::among(&survey.records).is_none()
        || survey.obstacles.iter().any(ObstacleReport::refuses)
    {
        return Ok(Vec::new());
    }
    let is_known = |path: &Path| {
        workload.is_some_and(|workload| {
            workload.items.iter().any(|item| item.covers(path))
                || workload.left.iter().any(|left| path.starts_with(left))
        })
    };
    let note = |path: &Path| ObstacleReport {
        hint: "back it up yourself".to_owned(),
        ..Found::new(&DATA_UNSAVED, format!("{} (a bind mount)", path.display())).report()
    };
    let tree = own_tree(&survey.records)?;
    let unknown = binds::unsaved(&tree).filter(|path| !is_known(path));
    Ok(unknown.map(note).collect())
}

fn moved(workload: &Workload) -> impl Iterator<Item = &DataItem> {
    workload
        .items
        .iter()
        .filter(|item| item.treatment == Treatment::Moved)
}

/// Returns the data that `survey` lacks, unless that is refused anyway.
fn unsaved<'a>(workload: &'a Workload, survey: &Survey) -> Result<Vec<&'a DataItem>, Failure> {
    if survey.obstacles.iter().any(ObstacleReport::refuses) {
        return Ok(Vec::new());
    }
    let tree = own_tree(&survey.records)?;
    Ok(moved(workload)
        .filter(|item| !data::is_saved(&tree, item))
        .collect())
}
