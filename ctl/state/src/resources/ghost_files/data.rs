// SPDX-License-Identifier: GPL-2.0
//! Receives file contents from the source and writes them to the files that the restore helper created.

use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::memory::shmem::receive::PrecopiedShmem;
use crate::resources::ghost_files::pieces::pieces;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FdStore;
use crate::restorer::vessel::Vessel;
use pmig_sys::process;
use pmig_wire::file::FileKind;
use std::collections::HashSet;
use std::fs::File;
use std::io::Read;

/// Receives the content stream to its end. Returns the number of bytes.
pub(crate) fn receive(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &mut FdStore,
    precopied: &mut PrecopiedShmem,
    from: &mut dyn Read,
) -> Result<u64, VesselError> {
    let target = |of: &OpenFile| {
        if let Some(master) = store.masters.get(&of.id()) {
            return Some((master.file.try_clone().ok()?, master.size));
        }
        if of.kind() != FileKind::Memfd || of.is_memory_file() {
            return None;
        }
        let number = store.fd_of(of.id()).ok()?;
        let copy = process::pidfd_getfd(restore_helper.pidfd(), number).ok()?;
        let size = of.file.size.get();
        let whole = size.checked_next_multiple_of(pmig_wire::PAGE_SIZE);
        Some((File::from(copy), whole.unwrap_or(size)))
    };
    precopied
        .finish(tree, target)
        .map_err(VesselError::agent("copy pre-copied shared memory"))?;
    let total = pieces(from, tree, target)?;
    apply_metadata(store)?;
    Ok(total)
}

/// Returns the header that ends the content stream.
#[cfg(test)]
pub(crate) fn end() -> Vec<u8> {
    use pmig_wire::pages::ContentHeader;
    use pmig_wire::pages::CONTENT_MAGIC;
    use zerocopy::FromZeros;
    use zerocopy::IntoBytes;

    let mut header = ContentHeader::new_zeroed();
    header.magic.set(CONTENT_MAGIC);
    header.as_bytes().to_vec()
}

/// Applies the metadata of the filled files, and closes all that need not be sealed later. An extra writer would cause
/// `ETXTBSY` for an executable.
fn apply_metadata(store: &mut FdStore) -> Result<(), VesselError> {
    let mut late = HashSet::new();
    for (id, master) in &store.masters {
        if master.apply_metadata()? {
            late.insert(*id);
        }
    }
    // Only now, so that one commit of the file system's journal covers all files.
    for master in store.masters.values() {
        master.sync()?;
    }
    store.masters.retain(|id, _| late.contains(id));
    Ok(())
}
