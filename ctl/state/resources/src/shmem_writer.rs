// SPDX-License-Identifier: GPL-2.0
//! Creates the [pre-copied shmem files](PrecopiedShmem) on the destination, and writes to them.

use crate::ghost_files;
use crate::ghost_files::precopied_shmem::Object;
use crate::ghost_files::precopied_shmem::PrecopiedShmem;
use crate::ghost_files::precopied_shmem::Shape;
use crate::sysv;
use nix::sys::memfd::memfd_create;
use nix::sys::memfd::MFdFlags;
use pmig_host::error::VesselError;
use pmig_host::report::Finding;
use pmig_image::file::OpenFile;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_sys::memory;
use pmig_vessels::cleanup_list::CleanupList;
use pmig_vessels::vessel::Vessel;
use std::collections::hash_map::Entry;
use std::io;
use std::os::unix::fs::FileExt;

impl Object {
    fn new(helper: &Vessel, survey: &Tree, of: &OpenFile) -> Result<Self, VesselError> {
        let failed = || VesselError::agent(format!("create {}", of.display()));
        let (shape, size) = (Shape::of(survey, of), of.file.size.get());
        let mut created = CleanupList::default();
        let file = match (&shape, survey.segment_of(of)) {
            (Some(Shape::Segment { .. }), Some(segment)) => {
                sysv::restore::early_segment(helper, segment, &mut created)?
            }
            (Some(Shape::Anonymous { .. }), _) => ghost_files::shmem::early(helper, size)?,
            (Some(Shape::Memfd { name, flags }), _) => {
                let file = memfd_create(name.as_slice(), MFdFlags::from_bits_retain(*flags));
                file.map_err(|errno| failed()(errno.into()))?.into()
            }
            _ => memory::memfd(c"pmig-ahead", false)
                .map_err(failed())?
                .into(),
        };
        Ok(Self {
            file,
            size,
            shape,
            created,
            is_claimed: false,
        })
    }
}

impl PrecopiedShmem {
    /// Writes to a file of `survey`, which is created at its first bytes.
    pub fn write(
        &mut self,
        (helper, survey): (&Vessel, &Tree),
        inode: Inode,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), VesselError> {
        let failed = || VesselError::agent("pre-copy shared memory");
        let object = match self.0.entry(inode) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let all = ghost_files::capture::travelling(survey, &survey.uses());
                let of = all.into_iter().find(|of| Inode::of(of) == inode);
                let of = of.ok_or_else(|| failed()(io::ErrorKind::NotFound.into()))?;
                place.insert(Object::new(helper, survey, of)?)
            }
        };
        match offset.saturating_add(bytes.len() as u64) <= object.size {
            true => object.file.write_all_at(bytes, offset).map_err(failed()),
            false => Err(failed()(io::ErrorKind::FileTooLarge.into())),
        }
    }

    /// Returns whether `finding` only says that one of these objects exists.
    pub fn explains(&self, finding: &Finding) -> bool {
        let mut shapes = self.0.values().flat_map(|object| &object.shape);
        shapes.any(|shape| matches!(shape, Shape::Segment { id, .. } if sysv::restore::says_taken(finding, *id)))
    }
}
