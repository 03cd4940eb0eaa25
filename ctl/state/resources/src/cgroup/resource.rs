// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for cgroup v2 subtrees.

use crate::cgroup;
use crate::cgroup::filters;
use crate::cgroup::restore::CgroupSubtree;
use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use pmig_core::obstacle::source;
use pmig_files::undo_log::UndoLog;
use pmig_image::error::io;
use pmig_vessels::restore_plan::RestorePlan;
use std::fmt::Debug;
use std::fs;
use std::path::PathBuf;

pub(crate) struct CgroupResource;

impl Resource for CgroupResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::ControlGroup, Kind::OwnGroup],
            decode: |tree, _, record| cgroup::codec::take(tree, record),
            encode: cgroup::codec::encode,
            validate: cgroup::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `UnprivilegedUser::confine` handles them.
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        Some(Box::new(Directories(cgroup::capture::left_behind(tree))))
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(describe),
            CaptureLeftovers(describe),
            AdmitPlan(obstacles),
            RestoreInherited(|tree, restore, cgroup| {
                // The root of the cgroup namespace is the cgroup that the restore helper was in.
                if let Some(root) = cgroup {
                    *restore.store.states.get_mut() = CgroupSubtree::make(tree, root)?;
                }
                Ok(())
            }),
            RestoreForked(|_, restore, new| {
                let groups = restore.store.states.get::<Option<CgroupSubtree>>();
                groups
                    .iter()
                    .try_for_each(|all| all.admit(new.image.pid(), new.vessel.pid()))
            }),
            RestoreLimits(|tree, restore| {
                let groups = restore.store.states.get::<Option<CgroupSubtree>>();
                restore
                    .notes
                    .extend(groups.iter().flat_map(|all| all.set(tree)));
                Ok(())
            }),
            UndoSettle(set_scope_limits),
        ]
    }
}

fn describe(tree: &mut Tree, _: &mut Capture) -> Result<(), CaptureError> {
    cgroup::capture::describe(tree).map_err(io("read the cgroups"))
}

fn obstacles(tree: &Tree, _: &RestorePlan, found: &mut Vec<Found>) {
    if let Some(location) = &tree.group_place {
        withdraw(found, &[&source::CGROUP_CHANGES]);
        found.push(Found::new(&source::CGROUP_MOVES, &location.path));
    }
    let unsupported = tree.groups.iter().filter(|one| one.is_odd);
    found.extend(unsupported.map(|one| match one.path.as_str() {
        "" => Found::process(&source::CGROUP_KIND),
        path => Found::new(&source::CGROUP_KIND, path),
    }));
    // A supervisor recreates the device filter of its service or container.
    if tree.has_other_root() && tree.services.is_empty() && tree.container.is_none() {
        found.extend(filters::device_filter_obstacles(tree));
    }
}

fn set_scope_limits(log: &UndoLog) {
    if let Some((name, limits)) = &log.scope
        && let Err(error) = cgroup::prepare::set_limits(name, limits)
    {
        tracing::warn!(%error, scope = name, "cannot set the limits of a scope in systemd");
    }
}

/// The directories of cgroups that pmig created, parents first.
#[derive(Debug)]
struct Directories(Vec<PathBuf>);

impl Leftover for Directories {
    fn remove(&mut self) {
        for directory in self.0.drain(..).rev() {
            // Another process may be using it by now.
            let _ = fs::remove_dir(directory);
        }
    }
}
