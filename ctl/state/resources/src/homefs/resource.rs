// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for served directories.

use crate::engine::prelude::*;
use crate::homefs::capture;
use crate::homefs::deleted;
use crate::homefs::intercept;
use crate::homefs::locks::network;
use crate::homefs::locks::shared;
use pmig_files::temporary_files;
use pmig_files::trees::select::is_system;
use pmig_files::trees::select::Origin;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::ServedDirectory;
use pmig_image::homefs::MAX_DIRECTORIES;
use pmig_image::records::once;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_wire::ties::Homefs;

pub(crate) struct HomefsResource;

impl Resource for HomefsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Homefs],
            decode,
            encode,
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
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

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| match capture.mode {
                CaptureMode::Frozen => capture::locks(tree),
                CaptureMode::Running => Ok(()),
            }),
            AdmitTree(|tree, mode, found| {
                if mode == CaptureMode::Running {
                    found.extend(temporary_files::left_in_shm(tree));
                }
                found.extend(deleted::refusals(tree));
                found.extend(shared::refusals(tree));
                found.extend(network::refusals(tree));
                found.extend(intercept::risks(tree));
            }),
            CheckHost(|tree, check| {
                network::check(tree, &mut check.report);
                intercept::check(tree, &mut check.report);
            }),
            RestoreSpawned(|tree, restore, options, _| {
                intercept::install(restore.helper, tree, options)
            }),
            RestoreInstalled(|tree, restore| intercept::announce_domains(restore.helper, tree)),
        ]
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let (header, bytes) = parse::<Homefs>(record)?;
    match HomefsImage::from_bytes(bytes) {
        Some(image) if header.length.get() as usize == bytes.len() => {
            once(&mut tree.homefs.image, Kind::Homefs, image)
        }
        _ => invalid(Kind::Homefs, 0, "it cannot be decoded"),
    }
}

fn encode(tree: &Tree, out: &mut Buffer) {
    if let Some(bytes) = tree.homefs.image.as_ref().map(HomefsImage::to_bytes) {
        let length = (bytes.len() as u32).into();
        out.record(&Homefs { length }, &bytes);
    }
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    let Some(all) = tree.homefs.image.as_ref().map(|image| &image.directories) else {
        return Ok(());
    };
    let is_valid = |one: &ServedDirectory| {
        let overlaps =
            |other: &&ServedDirectory| other.index == one.index || is_below(&one.path, &other.path);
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
