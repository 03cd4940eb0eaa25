// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for served directories.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::once;
use crate::codec::records::parse;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::codec::references::invalid;
use crate::filesync::trees::select::is_system;
use crate::filesync::trees::select::Origin;
use crate::image::capture_mode::CaptureMode;
use crate::image::error::ImageError;
use crate::image::paths::ancestor_directories;
use crate::image::paths::is_below;
use crate::image::paths::is_plain;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Resource;
use crate::resources::homefs::capture;
use crate::resources::homefs::image::HomefsImage;
use crate::resources::homefs::image::ServedDirectory;
use crate::resources::homefs::image::MAX_DIRECTORIES;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::ties::Homefs;

pub(crate) struct HomefsResource;

impl Resource for HomefsResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Homefs]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        let (header, bytes) = parse::<Homefs>(record)?;
        match HomefsImage::from_bytes(bytes) {
            Some(image) if header.length.get() as usize == bytes.len() => {
                once(&mut tree.homefs.image, Kind::Homefs, image)
            }
            _ => invalid(Kind::Homefs, 0, "it cannot be decoded"),
        }
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        if let Some(bytes) = tree.homefs.image.as_ref().map(HomefsImage::to_bytes) {
            let length = (bytes.len() as u32).into();
            out.record(&Homefs { length }, &bytes);
        }
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        let Some(all) = tree.homefs.image.as_ref().map(|image| &image.directories) else {
            return Ok(());
        };
        let is_valid = |one: &ServedDirectory| {
            let overlaps = |other: &&ServedDirectory| {
                other.index == one.index || is_below(&one.path, &other.path)
            };
            is_plain(&one.path)
                && !is_system(&one.path, Origin::Working)
                && one.components.len() == ancestor_directories(&one.path).len() + 1
                && all.iter().filter(overlaps).count() == 1
        };
        let are_valid = match tree.homefs.view() {
            Some(_) => *all == [HomefsImage::root()],
            None => all.len() <= MAX_DIRECTORIES && all.iter().all(is_valid),
        };
        if !are_valid {
            return invalid(Kind::Homefs, 0, "invalid directory");
        }
        let is_apart =
            tree.network.is_some() || tree.ipc_namespace.is_some() || tree.user_namespace.is_some();
        match is_apart || !tree.mounts.is_empty() || tree.container.is_some() {
            true => invalid(
                Kind::Homefs,
                0,
                "such a tree cannot have served directories",
            ),
            false => Ok(()),
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Violations) {
        let Some(image) = &tree.homefs.image else {
            return;
        };
        // Single directories would feed setuid programs with the user's files. A first migration goes on without them.
        found.add_if(
            "a directory of its home node",
            image.view.is_none() && image.home.is_some(),
        );
        // The client has these rights on this host.
        let mut groups = image.user.groups.iter().chain([&image.user.gid]);
        let is_own = groups.all(|gid| user.is(image.user.uid, *gid));
        found.add_if("the files of another user", image.view.is_some() && !is_own);
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match (stage, capture.mode) {
            (CaptureStage::Environment, CaptureMode::Frozen) => capture::locks(tree),
            _ => Ok(()),
        }
    }
}
