// SPDX-License-Identifier: GPL-2.0
//! Tells the sender what a replica contains at the start, and makes that safe to overwrite.

use super::members::Members;
use super::replica::Replica;
use crate::attributes;
use crate::digest;
use crate::digest::Extent;
use crate::digest::HashKey;
use crate::digest::BLOCK;
use crate::error::Error;
use crate::error::FileError;
use crate::error::Result;
use crate::inode;
use crate::inode::Inode;
use crate::wire::Channel;
use crate::wire::Kind;
use crate::wire::Reply;
use crate::wire::Target;
use rustix::fs;
use rustix::fs::FileType;
use rustix::fs::OFlags;
use std::collections::HashMap;

/// The number of a directory, and a path.
type Numbered = (u32, Vec<u8>);

struct Inventory<'a, 'stream> {
    channel: &'a mut Channel<'stream>,
    excluded: &'a [Vec<u8>],
    key: HashKey,
    buffer: Vec<u8>,
    members: &'a mut Members,
    unlisted: Vec<Numbered>,
    /// The entries of the inodes that have further hard links, by device and inode number.
    incomplete: HashMap<(u64, u64), Vec<Numbered>>,
}

pub(super) fn send(
    replica: &mut Replica,
    excluded: &[Vec<u8>],
    key: HashKey,
    channel: &mut Channel<'_>,
) -> Result<()> {
    let at = |path: &[u8], error| {
        Error::write(
            inode::as_path(&inode::join(&replica.label, path)).into(),
            error,
        )
    };
    let mut inventory = Inventory {
        channel,
        excluded,
        key,
        buffer: Vec::new(),
        members: &mut replica.members,
        unlisted: vec![(0, Vec::new())],
        incomplete: HashMap::new(),
    };
    while let Some((parent, path)) = inventory.unlisted.pop() {
        let directory = replica
            .root
            .lookup(&path)
            .map_err(|error| at(&path, error))?;
        for name in directory.names().map_err(|error| at(&path, error))? {
            let path = inode::join(&path, &name);
            inventory
                .visit(&directory, parent, &path)
                .map_err(|error| error.locate(|error| at(&path, error)))?;
        }
    }
    // These have a hard link elsewhere, which a write would change too.
    for (_, path) in inventory.incomplete.into_values().flatten() {
        let (parent, name) = inode::split(&path);
        replica
            .root
            .lookup(parent)
            .and_then(|parent| Ok(fs::unlinkat(parent.file, name, fs::AtFlags::empty())?))
            .map_err(|error| at(&path, error))?;
    }
    Ok(())
}

impl Inventory<'_, '_> {
    fn visit(&mut self, directory: &Inode, parent: u32, path: &[u8]) -> Result<(), FileError> {
        if self.excluded.iter().any(|excluded| excluded == path) {
            self.members.skip();
            return Ok(self.send_entry(parent, path, Target::Excluded)?);
        }
        let inode = directory.lookup(inode::split(path).1)?;
        let identity = (inode.status.st_dev, inode.status.st_ino);
        let mut links = self.incomplete.remove(&identity).unwrap_or_default();
        if inode.file_type() != FileType::Directory
            && links.len() + 1 < inode.status.st_nlink as usize
        {
            links.push((parent, path.to_vec()));
            self.incomplete.insert(identity, links);
            return Ok(());
        }
        let node = self.members.add(&inode)?;
        self.send_inode(node, parent, path, &inode.open(OFlags::RDONLY)?)?;
        for (parent, path) in links {
            self.send_entry(parent, &path, Target::HardLink(node))?;
        }
        Ok(())
    }

    fn send_inode(
        &mut self,
        node: u32,
        parent: u32,
        path: &[u8],
        inode: &Inode,
    ) -> Result<(), FileError> {
        attributes::unlock(inode)?;
        let kind = inode.kind()?;
        let size = if kind == Kind::File { inode.size() } else { 0 };
        let attributes = if kind == Kind::Directory {
            self.unlisted.push((node, path.to_vec()));
            // The removal of a hard link may yet change its mtime.
            digest::UNKNOWN
        } else {
            attributes::digest(
                &attributes::capture(inode)?,
                attributes::flags(inode)?,
                &self.key,
            )?
        };
        self.send_entry(
            parent,
            path,
            Target::Inode {
                kind,
                size,
                attributes,
            },
        )?;
        digest::read_extents(&inode.file, 0..size, &mut self.buffer, |extent| {
            if let Extent::Data(offset, data) = extent {
                let digests: Vec<_> = data
                    .chunks(BLOCK as usize)
                    .map(|block| self.key.digest(block))
                    .collect();
                self.channel.send(
                    &Reply::Digests {
                        first_block: offset / BLOCK,
                    },
                    digests.as_flattened(),
                )?;
            }
            Ok(())
        })
    }

    fn send_entry(&mut self, parent: u32, path: &[u8], target: Target) -> Result<()> {
        let name = inode::split(path).1.to_vec();
        self.channel.send(
            &Reply::Entry {
                parent,
                name,
                target,
            },
            &[],
        )
    }
}
