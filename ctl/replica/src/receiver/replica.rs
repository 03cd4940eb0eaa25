// SPDX-License-Identifier: GPL-2.0
//! Executes requests in one directory. Each system call gets an [`Inode`] beneath it, and at most one checked name.

use super::account::Account;
use crate::attributes;
use crate::error::Error;
use crate::error::FileError;
use crate::error::Result;
use crate::inode;
use crate::inode::Inode;
use crate::wire::Kind;
use crate::wire::Request;
use crate::wire::TreeHeader;
use pmig_sys::file_changes;
use rustix::fs;
use rustix::fs::AtFlags;
use rustix::fs::FallocateFlags;
use rustix::fs::FileType;
use rustix::fs::IFlags;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// A file's writeback starts after so many bytes, so that the disk works during the transfer.
const WRITEBACK_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) root: Inode,
    label: Vec<u8>,
    /// What was at the excluded paths. The inventory has not removed their hard links to files outside.
    excluded: Vec<Inode>,
    entered: Inode,
    selected: Option<Inode>,
    dirty_bytes: usize,
    /// The entered directory and the latest name, for error messages.
    location: [Vec<u8>; 2],
}

impl Replica {
    pub(super) fn new(directory: OwnedFd, header: &TreeHeader) -> Result<Self> {
        let label = &header.label;
        let open = || {
            let entered = Inode::new(directory)?;
            let root = entered.lookup(b"")?.open(OFlags::RDONLY)?;
            attributes::unlock(&root)?;
            let mut excluded = Vec::new();
            for path in &header.excluded {
                match root.find(path) {
                    // No request gets past a mount point.
                    Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
                    found => excluded.extend(found?),
                }
            }
            Ok(Self {
                excluded,
                root,
                label: label.to_vec(),
                entered,
                selected: None,
                dirty_bytes: 0,
                location: Default::default(),
            })
        };
        open().map_err(|error| Error::write(inode::as_path(label).into(), error))
    }

    pub(super) fn source_path(&self, path: &[u8]) -> PathBuf {
        inode::as_path(&inode::join(&self.label, path)).into()
    }

    pub(super) fn device(&self) -> u64 {
        self.root.status.st_dev
    }

    pub(super) fn sync(&self) -> Result<()> {
        fs::syncfs(&self.root.file)
            .map_err(|errno| Error::write(self.source_path(b""), errno.into()))
    }

    pub(super) fn check_space(&self, needed: u64) -> Result<()> {
        let path = self.source_path(b"");
        let status = fs::fstatvfs(&self.root.file)
            .map_err(|errno| Error::write(path.clone(), errno.into()))?;
        let available = status.f_bavail.saturating_mul(status.f_frsize);
        // A tmpfs without a limit has no blocks.
        if needed > available && status.f_blocks != 0 {
            return Err(Error::NoSpace {
                path,
                needed,
                available,
            });
        }
        Ok(())
    }

    pub(super) fn deselect(&mut self) {
        self.selected = None;
    }

    pub(super) fn execute(
        &mut self,
        request: &Request,
        payload: &[u8],
        account: Option<&Account>,
    ) -> Result<()> {
        match request {
            Request::Enter { path, .. } => self.location = [path.clone(), Vec::new()],
            Request::Select { name, .. } if name.is_empty() => self.location[1].clear(),
            Request::Create { name, .. }
            | Request::Link { name, .. }
            | Request::Move { name, .. }
            | Request::Remove { name }
            | Request::Select { name, .. } => {
                self.location[1] = checked(name)?.to_vec();
                self.deselect();
            }
            _ => {}
        }
        let result = match account {
            Some(account) if !account.allows(request) => Err(Errno::PERM.into()),
            _ => self.apply(request, payload, account),
        };
        let [directory, name] = &self.location;
        result.map_err(|error| {
            error.locate(|error| {
                Error::write(self.source_path(&inode::join(directory, name)), error)
            })
        })
    }

    /// Looks up a path that neither passes nor names an excluded inode.
    fn reach(&self, directory: &Inode, path: &[u8]) -> io::Result<Inode> {
        if self.excluded.is_empty() {
            return directory.lookup(path);
        }
        let identity = |inode: &Inode| (inode.status.st_dev, inode.status.st_ino);
        path.split(|byte| *byte == b'/')
            .try_fold(directory.lookup(b"")?, |parent, name| {
                let inode = parent.lookup(name)?;
                match self
                    .excluded
                    .iter()
                    .any(|excluded| identity(excluded) == identity(&inode))
                {
                    true => Err(Errno::PERM.into()),
                    false => Ok(inode),
                }
            })
    }

    fn apply(
        &mut self,
        request: &Request,
        payload: &[u8],
        account: Option<&Account>,
    ) -> Result<(), FileError> {
        let directory = &self.entered;
        match (request, &self.selected) {
            (Request::Enter { path, .. }, _) => self.entered = self.reach(&self.root, path)?,
            (Request::Create { name, kind }, _) => {
                create(directory, name, kind)?;
                // The sender need not set an owner, and root has no quota.
                if let Some((uid, gid)) = account.map(Account::owner) {
                    fs::chownat(
                        &directory.file,
                        &name[..],
                        uid,
                        gid,
                        AtFlags::SYMLINK_NOFOLLOW,
                    )?;
                }
            }
            (Request::Link { from, name }, _) => {
                let (parent, old) = inode::split(from);
                fs::linkat(
                    self.reach(&self.root, parent)?.file,
                    checked(old)?,
                    &directory.file,
                    &name[..],
                    AtFlags::empty(),
                )?;
            }
            (Request::Move { from, name }, _) => {
                let (parent, old) = inode::split(from);
                fs::renameat_with(
                    self.reach(&self.root, parent)?.file,
                    checked(old)?,
                    &directory.file,
                    &name[..],
                    fs::RenameFlags::NOREPLACE,
                )?;
            }
            (Request::Remove { name }, _) => remove_tree(directory, name)?,
            (Request::Select { name, flags }, _) => {
                let inode = self.reach(directory, name)?.open(OFlags::WRONLY)?;
                attributes::set_flags(
                    &inode,
                    attributes::REPLICATED_FLAGS,
                    IFlags::from_bits_retain(*flags),
                )?;
                (self.selected, self.dirty_bytes) = (Some(inode), 0);
            }
            (Request::Resize { size }, Some(inode)) => inode.file.set_len(*size)?,
            (Request::Write { offset }, Some(inode)) => {
                inode.file.write_all_at(payload, *offset)?;
                self.dirty_bytes += payload.len();
                if self.dirty_bytes >= WRITEBACK_BYTES {
                    self.dirty_bytes = 0;
                    file_changes::start_writeback(inode.file.as_fd())?;
                }
            }
            (Request::Punch { offset, length }, Some(inode)) => {
                fs::fallocate(
                    &inode.file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    *offset,
                    *length,
                )?;
            }
            (Request::SetAttributes(attributes), Some(inode)) => {
                attributes.restore(inode)?;
                self.deselect();
            }
            _ => return Err(Error::protocol("unexpected request").into()),
        }
        Ok(())
    }
}

fn checked(name: &[u8]) -> Result<&[u8]> {
    inode::is_name(name)
        .then_some(name)
        .ok_or_else(|| Error::protocol("invalid file name"))
}

fn create(directory: &Inode, name: &[u8], kind: &Kind) -> Result<(), Errno> {
    let (file_type, device) = match *kind {
        Kind::Directory => return fs::mkdirat(&directory.file, name, Mode::RWXU),
        Kind::Symlink(ref target) => return fs::symlinkat(&target[..], &directory.file, name),
        Kind::File => (FileType::RegularFile, 0),
        Kind::Fifo => (FileType::Fifo, 0),
        Kind::Socket => (FileType::Socket, 0),
        Kind::CharacterDevice(major, minor) => {
            (FileType::CharacterDevice, fs::makedev(major, minor))
        }
        Kind::BlockDevice(major, minor) => (FileType::BlockDevice, fs::makedev(major, minor)),
    };
    fs::mknodat(
        &directory.file,
        name,
        file_type,
        Mode::RUSR | Mode::WUSR,
        device,
    )
}

/// Needs neither a stack frame nor a file descriptor for each level, and fails at a mount point.
fn remove_tree(top: &Inode, name: &[u8]) -> io::Result<()> {
    let mut path = name.to_vec();
    let mut levels = vec![top.lookup(&path)?.names()?];
    'levels: while let Some(names) = levels.last_mut() {
        let directory = top.lookup(&path)?;
        while let Some(name) = names.pop() {
            match fs::unlinkat(&directory.file, &name[..], AtFlags::empty()) {
                Err(Errno::ISDIR) => {
                    path = inode::join(&path, &name);
                    levels.push(directory.lookup(&name)?.names()?);
                    continue 'levels;
                }
                result => result?,
            }
        }
        let (parent, name) = inode::split(&path);
        fs::unlinkat(top.lookup(parent)?.file, name, AtFlags::REMOVEDIR)?;
        path = parent.to_vec();
        levels.pop();
    }
    Ok(())
}
