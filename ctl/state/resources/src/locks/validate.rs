// SPDX-License-Identifier: GPL-2.0
//! Validates the records of file locks.

use pmig_image::error::ImageError;
use pmig_image::fdtable::FdTableView;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use pmig_wire::record::Kind;

pub(crate) fn locks(tree: &Tree, table: &FdTableView<'_>) -> Result<(), ImageError> {
    table.locks.iter().try_for_each(|one| lock(tree, one))
}

pub(crate) fn lock(tree: &Tree, lock: &FileLock) -> Result<(), ImageError> {
    let id = lock.file.get();
    resolve(tree, Kind::FileLock, id.into(), id)?;
    if LockKind::from_wire(lock.kind.get()).is_none() || lock.exclusive.get() > 1 {
        return invalid(Kind::FileLock, id.into(), "unknown lock type");
    }
    let (start, last) = (lock.start.get(), lock.last.get());
    let is_offset = |offset: u64| i64::try_from(offset).is_ok();
    if start > last || !is_offset(start) || !(last == u64::MAX || is_offset(last)) {
        return invalid(Kind::FileLock, id.into(), "invalid lock range");
    }
    Ok(())
}
