// SPDX-License-Identifier: GPL-2.0
//! The interface between the drivers and one kind of kernel state.
//!
//! Each driver calls one method, or runs one [`Stage`], of all resources in the order of [`crate::registry`].

use crate::engine::demands::Demands;
use crate::engine::needs::Needs;
use crate::engine::stage::Stage;
use pmig_image::error::ImageError;
use pmig_image::records::Buffer;
use pmig_image::records::ByteCounts;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::fmt::Debug;

/// One kind of kernel state that moves with a process tree.
pub trait Resource: Sync {
    /// Returns the functions that read and write its records.
    fn codec(&self) -> Codec {
        Codec::NONE
    }

    /// Names the state that `user` could not have created on any host, and adds the sizes that have a quota. The agent
    /// restores as root whatever the image describes, so there is no default.
    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands);

    /// Adds what it needs of the restore helper.
    fn needs(&self, _tree: &Tree, _needs: &mut Needs) {}

    /// Returns the kinds of open file that it creates. A file of a kind without an owner is refused.
    fn file_kinds(&self) -> &'static [FileKind] {
        &[]
    }

    /// Returns its work. What it does at one stage is done in this order.
    fn stages(&self) -> &'static [Stage] {
        &[]
    }

    /// Returns the objects that outlive the processes on this host.
    fn leftovers(&self, _tree: &Tree) -> Option<Box<dyn Leftover>> {
        None
    }

    /// Returns the name of the implementing type.
    #[cfg(test)]
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>()
    }
}

/// How the records of a resource become a part of the tree, and back.
#[derive(Clone, Copy)]
pub struct Codec {
    /// The kinds of record that it decodes. Each kind has one owner.
    pub(crate) kinds: &'static [Kind],
    /// Decodes a record of one of its kinds. References to other records are checked later.
    pub(crate) decode: fn(&mut Tree, &mut ByteCounts, &Record<'_>) -> Result<(), ImageError>,
    /// Sorts its lists after the last record, so that they can be searched.
    pub(crate) sort: fn(&mut Tree),
    /// Appends its records.
    pub(crate) encode: fn(&Tree, &mut Buffer),
    /// Validates what was decoded. The peer is not trusted.
    pub(crate) validate: fn(&Tree) -> Result<(), ImageError>,
    /// Checks that a capture of frozen processes has all that the restore needs.
    pub(crate) require_complete: fn(&Tree) -> Result<(), ImageError>,
}

impl Codec {
    pub(crate) const NONE: Self = Self {
        kinds: &[],
        decode: |_, _, record| Err(ImageError::Unconsumed(record.kind)),
        sort: |_| (),
        encode: |_, _| (),
        validate: |_| Ok(()),
        require_complete: |_| Ok(()),
    };
}

/// Objects that migrated processes leave on a host.
pub trait Leftover: Debug + Send + Sync {
    /// Removes them. The processes are dead.
    fn remove(&mut self);
}
