// SPDX-License-Identifier: GPL-2.0
//! Captures the build IDs of the executables and libraries that the processes run.

use crate::held;
use pmig_compat::elf;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::filesync::FileBuild;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::gone::UnlessGone;
use pmig_wire::file::open;
use pmig_wire::filesync::Build;
use pmig_wire::mm::vma;
use std::collections::hash_map::Entry;
use std::collections::HashMap;
use std::collections::HashSet;

/// Reads the build ID of each executable or library. A file that is unreadable or has none is compared by size and
/// mtime, like any other.
pub fn describe(tree: &mut Tree) -> Result<(), CaptureError> {
    let mut builds = Vec::new();
    {
        let (uses, places) = (tree.uses(), held::places(tree));
        let executables = executables(tree);
        let mut known = HashMap::new();
        for of in tree.files.iter().filter(|of| of.can_be_offered()) {
            let is_program = executables.contains(&of.id()) || is_executed(&uses, of);
            // Opening the file would break its write lease.
            if !is_program || of.has(open::WRITE_LEASE) {
                continue;
            }
            let read = || {
                let held = held::hold(tree, &uses, &places, of)?;
                elf::identity_of(&held.status()?, || held.reopen())
            };
            let identity = match known.entry(of.object()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let identity = read().unless_unreadable();
                    new.insert(
                        identity
                            .map_err(io(format!("read {}", of.display())))?
                            .flatten(),
                    )
                }
            };
            if let Some(identity) = identity {
                builds.push(FileBuild {
                    build: Build {
                        file: of.id().into(),
                        segments: identity.segments,
                    },
                    id: identity.id.clone(),
                });
            }
        }
    }
    tree.builds = builds;
    Ok(())
}

/// Returns the file IDs of the processes' executables.
pub(crate) fn executables(tree: &Tree) -> HashSet<u32> {
    let of_process = tree.processes.iter();
    of_process
        .map(|image| image.process.executable.get())
        .collect()
}

/// Returns whether the file has an executable mapping.
fn is_executed(uses: &Uses<'_>, of: &OpenFile) -> bool {
    let mut mappings = uses.vmas(of.id()).iter();
    mappings.any(|(_, one)| one.flags.get() & vma::EXEC != 0)
}
