// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for pidfds.

use crate::engine::prelude::*;
use crate::pidfd;
use pmig_compat::kernel_features::PIDFD_STATUS;
use pmig_core::obstacle::destination::PIDFD_STATUS_UNKNOWN;
use pmig_host::report::Report;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;
use pmig_image::references::require_records;
use pmig_image::tree::Uses;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_NO_STATUS;

pub(crate) struct PidfdResource;

impl Resource for PidfdResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Pidfd],
            decode: |tree, _, record| push_record(&mut tree.pidfds, MAX_FILES, record),
            sort: |tree| tree.pidfds.sort_by_key(|one| one.file.get()),
            encode: |tree, out| out.records(&tree.pidfds),
            validate: pidfd::validate::validate,
            require_complete,
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Pidfd]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.helpers += pidfd::restore::helpers(tree);
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| pidfd::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| check_statuses(tree, &mut check.report)),
            OpenChannels(pidfd::restore::gone),
            RestoreLateFiles(|tree, restore| {
                pidfd::restore::open(restore.helper, tree, restore.store)
            }),
            ModuleObjects(|tree, process, out| first_held(tree, process.uses, process.index, out)),
        ]
    }
}

/// A kernel that keeps exit statuses must get the true ones, and any other can only be given those that are 0 or unknown.
fn check_statuses(tree: &Tree, report: &mut Report) {
    let has_failed = |one: &Pidfd| one.target.get() == Target::Gone as u32 && one.number.get() != 0;
    PIDFD_STATUS.require(tree.pidfds.iter().any(has_failed), report);
    let is_unknown = |one: &Pidfd| one.flags.get() & PIDFD_NO_STATUS != 0;
    if tree.pidfds.iter().any(is_unknown)
        && report.checked("exit statuses in pidfds", (PIDFD_STATUS.is_here)()) == Some(true)
    {
        report.add(&PIDFD_STATUS_UNKNOWN, "a pidfd".to_owned());
    }
}

/// Appends the inode numbers of the pidfds whose first holder is the process at `index`.
fn first_held(tree: &Tree, uses: &Uses<'_>, index: usize, buffer: &mut Buffer) {
    for one in &tree.pidfds {
        let first = uses.descriptors(one.file.get()).first();
        let first = first.filter(|first| first.place == index);
        if let Some((first, of)) = first.zip(tree.file(one.file.get())) {
            let here = PidfdInode {
                fd: first.descriptor.fd,
                tid: first.tid.into(),
                inode: of.file.inode,
            };
            buffer.record(&here, &[]);
        }
    }
}

fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    require_records(
        tree,
        FileKind::Pidfd,
        Kind::Pidfd,
        tree.pidfds.iter().map(|one| one.file.get()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_exit_status_is_a_risk_where_the_kernel_would_report_one() -> std::io::Result<()> {
        for (flags, is_risk) in [(0, false), (PIDFD_NO_STATUS, (PIDFD_STATUS.is_here)()?)] {
            let (mut tree, mut report) = (Tree::default(), Report::default());
            tree.pidfds.push(Pidfd {
                file: 1.into(),
                flags: flags.into(),
                target: (Target::Gone as u32).into(),
                number: 0.into(),
            });
            check_statuses(&tree, &mut report);
            let codes = Vec::from_iter(report.0.iter().map(|finding| finding.code));
            assert_eq!(codes, Vec::from_iter(is_risk.then_some("pidfd-status")));
        }
        Ok(())
    }
}
