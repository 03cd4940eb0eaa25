// SPDX-License-Identifier: GPL-2.0
//! Fills the fdstore: has each resource create its open files in the restore helper.

use pmig_host::error::VesselError;
use pmig_resources::engine::fdstore::FdStore;
use pmig_resources::engine::fdstore::FileRestorer;
use pmig_resources::registry;
use pmig_resources::registry::stage;
use pmig_wire::file::FileKind;

/// Creates all open files of the tree, except those that refer to its processes.
pub(crate) fn create(restorer: FileRestorer<'_>) -> Result<FdStore, VesselError> {
    for of in &restorer.needed {
        let kind = of.kind();
        match registry::file_owner(kind) {
            Some(_) => {}
            // Shared memory that is only mapped.
            None if kind == FileKind::Memfd && restorer.uses.descriptors(of.id()).is_empty() => {}
            None => {
                let object = format!("{} ({kind:?})", of.display());
                return Err(VesselError::Unsupported { object });
            }
        }
    }
    stage!(OpenObjects)
        .chain(stage!(OpenContents))
        .chain(stage!(OpenChannels))
        .try_for_each(|run| run(&restorer))?;
    Ok(restorer.into_store())
}
