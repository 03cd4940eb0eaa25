// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for cgroup v2 subtrees.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::io;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Leftover;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::cgroup;
use crate::restorer::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::fmt::Debug;
use std::fs;
use std::path::PathBuf;

pub(crate) struct CgroupResource;

impl Resource for CgroupResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::ControlGroup, Kind::OwnGroup]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        cgroup::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        cgroup::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        cgroup::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // `UnprivilegedUser::confine` handles them.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        _: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::Environment {
            self.recapture(tree)?;
        }
        Ok(())
    }

    fn restore(
        &self,
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        if stage == RestoreStage::Limits {
            if let Some(groups) = &restore.state.groups {
                restore.notes.extend(groups.set(tree));
            }
        }
        Ok(())
    }

    fn recapture(&self, tree: &mut Tree) -> Result<(), CaptureError> {
        cgroup::capture::describe(tree).map_err(io("read the cgroups"))
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        Some(Box::new(Directories(cgroup::capture::left_behind(tree))))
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
