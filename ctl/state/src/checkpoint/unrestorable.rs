// SPDX-License-Identifier: GPL-2.0
//! Finds what no restore could bring back once the private mounts of a job, or its container, are gone.
//!
//! The admission of a restore cannot tell while the job exists, because it still finds all of that in place.

use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::mounts::is_whiteout;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeMap;
use std::collections::HashSet;

const CAP_NET_ADMIN: u64 = 1 << 12;

/// Returns the refusals of a checkpoint of `tree`.
pub fn find(tree: &Tree, mode: CaptureMode) -> Vec<Found> {
    let databases = tree
        .databases
        .iter()
        .filter_map(|database| tree.file(database.file.get()));
    let mut found: Vec<_> = databases
        .filter(|file| tree.is_private(&file.path))
        .map(|file| Found::new(&destination::SQLITE_INODE, file.display()))
        .collect();
    // The manifest of a survey also lacks the files that were deleted during it.
    if mode == CaptureMode::Frozen && !tree.mounts.is_empty() {
        found.extend(lost_paths(tree).into_iter().map(|(path, cause)| {
            Found::new(
                &source::FILE_UNRESTORABLE,
                format!("{} ({cause})", path_of(path).display()),
            )
        }));
    }
    found
}

/// Refuses to end a container that can have changed the network which its engine has set up. A restore requires the new
/// network namespace to equal the saved one, and the engine cannot create it on trial.
pub fn network(tree: &Tree) -> Option<Found> {
    let container = tree.container.as_ref().filter(|container| {
        tree.network.is_some() && !container.is_renumbered() && !container.engine.is_system()
    })?;
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    let mut credentials = threads.filter_map(|thread| thread.credentials.as_ref());
    credentials
        .any(|image| image.credentials.bounding.get() & CAP_NET_ADMIN != 0)
        .then(|| {
            let text = format!(
                "{} (it may configure its network: CAP_NET_ADMIN)",
                container.name
            );
            Found::new(&source::CONTAINER_KIND, text)
        })
}

/// Returns the paths that a restore would look up in vain, each with the cause.
fn lost_paths(tree: &Tree) -> BTreeMap<&[u8], &'static str> {
    let [whiteouts, nodes] = [true, false].map(|wanted| {
        let nodes = tree
            .nodes
            .iter()
            .filter(|node| is_whiteout(&node.node) == wanted);
        nodes
            .map(|node| node.path.as_slice())
            .collect::<HashSet<_>>()
    });
    let has_image = tree
        .container
        .as_ref()
        .is_none_or(|container| !container.engine.is_sandbox());
    // Each file of an upper layer has a whiteout.
    let is_in_lower_layer = |path| {
        has_image
            && tree.is_layered(path)
            && (tree.container.is_none() || tree.is_in_root_mount(path))
            && !whiteouts.contains(path)
    };
    let is_lost = |path| tree.is_private(path) && !nodes.contains(path) && !is_in_lower_layer(path);
    let saved = tree.offered().into_iter().flat_map(|entry| entry.group);
    let saved: HashSet<_> = saved.map(OpenFile::id).collect();
    let mut lost = BTreeMap::new();
    for file in tree.files.iter().filter(|file| !file.has(open::UNLINKED)) {
        let path = file.path.as_slice();
        let cause = match file.kind() {
            FileKind::Regular if tree.is_generated(path) => "it is open, and the engine writes it anew",
            FileKind::Regular if !saved.contains(&file.id()) && is_lost(path) => {
                "it is not saved: immutable, append-only, encrypted, leased or on a network file system"
            }
            FileKind::Path if is_lost(path) => "it is open with O_PATH",
            _ => continue,
        };
        lost.insert(path, cause);
    }
    lost
}
