// SPDX-License-Identifier: GPL-2.0
//! Validates the records of pseudo-files.

use pmig_image::error::ImageError;
use pmig_image::references::invalid;
use pmig_image::references::unresolved;
use pmig_image::references::FileRecords;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::kernel_file::KERNEL_FILE_AT_END;
use pmig_wire::kernel_file::KERNEL_FILE_HALF_READ;
use pmig_wire::record::Kind;

/// Checks that each record is valid, and the only one of a pseudo-file.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut records = FileRecords::default();
    for one in &tree.kernel_files {
        records.add(tree, Kind::KernelFile, one.file.get(), FileKind::Kernel)?;
        kernel_file(tree, one)?;
    }
    Ok(())
}

/// Checks a pseudo-file: if it describes a task, that task must be in the tree.
fn kernel_file(tree: &Tree, one: &KernelFile) -> Result<(), ImageError> {
    let id = one.file.get();
    let wrong = |reason| invalid(Kind::KernelFile, id.into(), reason);
    if one.flags.get() & !(KERNEL_FILE_AT_END | KERNEL_FILE_HALF_READ) != 0 {
        return wrong("unknown flags");
    }
    let number = one.number.get();
    match Subject::from_wire(one.subject.get()) {
        None => wrong("unknown pseudo-file subject"),
        Some(Subject::Task) if !tree.numbers().any(|found| found == number) => {
            unresolved(Kind::KernelFile, id, Kind::Thread, number)
        }
        Some(_) => Ok(()),
    }
}
