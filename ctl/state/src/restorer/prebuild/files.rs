// SPDX-License-Identifier: GPL-2.0
//! Opens programs and libraries before the freeze, and finds them again in the frozen tree, whose file IDs differ.

use crate::engine::fdstore::FileRestorer;
use crate::engine::needs::Needs;
use crate::files::staging::StagedFiles;
use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::resources::files;
use crate::vessels::syscall_list::args;
use crate::vessels::syscall_list::List;
use crate::vessels::vessel::Vessel;
use pmig_host::error::VesselError;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use std::collections::HashMap;
use std::sync::Arc;

/// The first process that maps an open file, and the address.
type FirstMapping = (u32, u64);

#[derive(Debug)]
struct PreopenedFile {
    surveyed: OpenFile,
    /// The fsuid and fsgid that opened it.
    user: (u32, u32),
    fd: u32,
}

/// The files that the restore helper has open.
#[derive(Debug, Default)]
pub(crate) struct PreopenedFiles(HashMap<FirstMapping, PreopenedFile>);

/// Returns the read-only files that have mappings and no file descriptor, each with its first mapping and that one's user.
fn candidates<'a>(
    restorer: &'a FileRestorer<'_>,
) -> impl Iterator<Item = (&'a OpenFile, FirstMapping, (u32, u32))> {
    let FileRestorer { tree, uses, .. } = restorer;
    restorer.needed.iter().filter_map(|of| {
        let (index, vma) = uses.vmas(of.id()).first()?;
        let is_plain = of.kind() == FileKind::Regular
            && [
                open::WRITE,
                open::UNLINKED,
                open::TMPFILE,
                open::WRITE_LEASE,
            ]
            .iter()
            .all(|flag| !of.has(*flag))
            && uses.descriptors(of.id()).is_empty()
            && restorer.copies.copy_of(of.id()).is_none()
            && !tree.installed.is_selected(of.id())
            && !tree.former_names.contains_key(&of.id());
        let image = tree.processes.get(*index).filter(|_| is_plain)?;
        Some((*of, (image.pid(), vma.start.get()), image.file_user()))
    })
}

impl PreopenedFiles {
    /// Has the restore helper open the files of `survey`, or none if one has changed since.
    pub(crate) fn open(
        helper: &Vessel,
        survey: &Tree,
        copies: &StagedFiles,
        needs: &Needs,
    ) -> Result<Self, VesselError> {
        let restorer = FileRestorer::new(helper, survey, copies, needs, Arc::default());
        let wanted: Vec<_> = candidates(&restorer).map(|(of, ..)| of).collect();
        if let Err(error) = files::restore::open(&restorer, &wanted) {
            tracing::info!(%error, "cannot open libraries before the freeze");
            helper.call(
                "close the fdstore",
                libc::SYS_close_range,
                args![restorer.scratch, u32::MAX, 0],
            )?;
            return Ok(Self::default());
        }
        let opened = candidates(&restorer).filter_map(|(of, mapping, user)| {
            let (surveyed, fd) = (of.clone(), restorer.kept(of.id())?);
            Some((mapping, PreopenedFile { surveyed, user, fd }))
        });
        Ok(Self(opened.collect()))
    }

    /// Returns the restore helper's fds by the file IDs of the survey.
    pub(crate) fn fds(&self) -> HashMap<u32, u32> {
        self.0
            .values()
            .map(|file| (file.surveyed.id(), file.fd))
            .collect()
    }

    /// Moves the unchanged files into the fdstore of the frozen tree, and closes the others. Returns the new file IDs by those of
    /// the survey.
    pub(crate) fn claim(
        mut self,
        restorer: &FileRestorer<'_>,
    ) -> Result<HashMap<u32, u32>, VesselError> {
        let mut ids = HashMap::new();
        if self.0.is_empty() {
            return Ok(ids);
        }
        for (of, mapping, user) in candidates(restorer) {
            let is_same = |old: &&PreopenedFile| {
                let (id, outside) = (of.file.id, of.file.outside);
                old.user == user
                    && old.surveyed.path == of.path
                    && of.file
                        == File {
                            id,
                            outside,
                            ..old.surveyed.file
                        }
            };
            let Some(old) = self.0.get(&mapping).filter(is_same) else {
                continue;
            };
            ids.insert(old.surveyed.id(), of.id());
            match old.fd < restorer.scratch {
                true => restorer.add(of.id(), |list| restorer.lift(list, old.fd))?,
                false => restorer.keep(of.id(), old.fd),
            }
            self.0.remove(&mapping);
        }
        restorer.flush()?;
        tracing::info!(
            stale = self.0.len(),
            kept = ids.len(),
            "files from before the freeze"
        );
        let mut list = List::new();
        for stale in self.0.values() {
            list.call("close a file descriptor", libc::SYS_close, args![stale.fd]);
        }
        restorer.restore_helper.run_long(list).map(|()| ids)
    }
}
