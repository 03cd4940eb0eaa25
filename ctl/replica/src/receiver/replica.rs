// SPDX-License-Identifier: GPL-2.0
//! Executes requests in one directory. Each system call gets an [`Inode`] beneath it, and at most one checked name.

use super::account::Account;
use super::members::Members;
use super::sync::Unsynced;
use crate::attributes;
use crate::digest;
use crate::digest::HashKey;
use crate::digest::ZEROS;
use crate::error::Error;
use crate::error::FileError;
use crate::error::Result;
use crate::inode;
use crate::inode::Inode;
use crate::tracking::fanotify::NodeId;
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

pub(super) struct Replica {
    pub(super) root: Inode,
    pub(super) label: Vec<u8>,
    pub(super) members: Members,
    pub(super) unsynced: Unsynced,
    key: HashKey,
    entered: (NodeId, Inode),
    selected: Option<Inode>,
    /// Whether the selected file is open for writing, which a running program cannot be.
    is_writable: bool,
    dirty_bytes: usize,
    /// The entered directory and the latest name.
    location: [Vec<u8>; 2],
}

impl Replica {
    pub(super) fn new(
        directory: OwnedFd,
        header: &TreeHeader,
        key: HashKey,
        mut members: Members,
    ) -> Result<Self> {
        let label = &header.label;
        let open = || {
            let entered = Inode::new(directory)?;
            let root = entered.lookup(b"")?.open(OFlags::RDONLY)?;
            attributes::unlock(&root)?;
            let entered = (members.add(&root)?, entered);
            Ok(Self {
                members,
                unsynced: Unsynced::default(),
                key,
                is_writable: false,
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

    pub(super) fn sync_file_system(&self) -> Result<()> {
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
            | Request::Check { name, .. }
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
        result.map_err(|error| {
            error.locate(|error| Error::write(self.source_path(&self.path()), error))
        })
    }

    fn path(&self) -> Vec<u8> {
        inode::join(&self.location[0], &self.location[1])
    }

    fn changed(&self) -> FileError {
        Error::ReplicaChanged(self.source_path(&self.path()), self.members.writers()).into()
    }

    /// Looks up a member. What is excluded, or another process has put there, may be a hard link to a file outside.
    fn reach(&self, directory: &Inode, path: &[u8]) -> Result<(NodeId, Inode), FileError> {
        let inode = directory.find(path)?.ok_or_else(|| self.changed())?;
        let node = self.members.find(&inode)?.ok_or_else(|| self.changed())?;
        Ok((node, inode))
    }

    fn apply(
        &mut self,
        request: &Request,
        payload: &[u8],
        account: Option<&Account>,
    ) -> Result<(), FileError> {
        if let Request::WriteZeros { offset, length } = *request {
            let zeros = ZEROS.get(..length as usize);
            let zeros = zeros.ok_or_else(|| Error::protocol("too many zeros"))?;
            return self.apply(&Request::Write { offset }, zeros, account);
        }
        if let (Request::Resize { .. } | Request::Write { .. } | Request::Punch { .. }, Some(inode)) =
            (request, &mut self.selected)
            && inode.is_open
            && !std::mem::replace(&mut self.is_writable, true)
        {
            // Another process's lease must not prolong the freeze.
            inode.file = inode.reopen(OFlags::WRONLY | OFlags::NONBLOCK)?.into();
        }
        let directory = &self.entered.1;
        match (request, &self.selected) {
            (Request::Enter { path, .. }, _) => self.entered = self.reach(&self.root, path)?,
            (Request::Create { name, kind }, _) => {
                create(directory, name, kind)?;
                let inode = directory.lookup(name)?;
                let is_linked = *kind != Kind::Directory && inode.status.st_nlink != 1;
                if inode.kind()? != *kind || is_linked || (*kind == Kind::File && inode.size() != 0)
                {
                    return Err(self.changed());
                }
                self.members.add(&inode)?;
                // The sender selects each changed directory, but for the parent of a single file.
                self.unsynced.add(0, Vec::new());
                // The sender need not set an owner, and root has no quota.
                if let Some((uid, gid)) = account.map(Account::owner) {
                    fs::chownat(&inode.file, "", uid, gid, AtFlags::EMPTY_PATH)?;
                }
            }
            (Request::Link { from, name }, _) => {
                let (_, inode) = self.reach(&self.root, from)?;
                fs::linkat(
                    fs::CWD,
                    inode.magic_link(),
                    &directory.file,
                    &name[..],
                    AtFlags::SYMLINK_FOLLOW,
                )?;
            }
            (Request::Check { name, digest }, _) => {
                let inode = self.reach(directory, name)?.1.open(OFlags::NONBLOCK)?;
                if digest::of_file(&inode.file, inode.size(), &self.key)? != *digest {
                    return Err(self.changed());
                }
            }
            (Request::Move { from, name }, _) => {
                let (parent, old) = inode::split(from);
                fs::renameat_with(
                    self.reach(&self.root, parent)?.1.file,
                    checked(old)?,
                    &directory.file,
                    &name[..],
                    fs::RenameFlags::NOREPLACE,
                )?;
            }
            (Request::Remove { name }, _) => remove_tree(directory, name)?,
            (Request::Select { name, flags }, _) => {
                let (node, inode) = self.reach(directory, name)?;
                let (inode, is_writable) = open_selected(inode)?;
                match inode.is_open {
                    true => self.unsynced.add(node, self.path()),
                    false => self.unsynced.add(self.entered.0, self.location[0].clone()),
                }
                attributes::set_flags(
                    &inode,
                    attributes::REPLICATED_FLAGS,
                    IFlags::from_bits_retain(*flags),
                )?;
                (self.selected, self.dirty_bytes, self.is_writable) = (Some(inode), 0, is_writable);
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
                attributes::restore(attributes, inode)?;
                self.deselect();
            }
            _ => return Err(Error::protocol("unexpected request").into()),
        }
        Ok(())
    }
}

/// Returns whether `inode` was opened for writing. An empty file is about to be filled, so that saves a second open.
fn open_selected(mut inode: Inode) -> io::Result<(Inode, bool)> {
    if inode.file_type() == FileType::RegularFile && inode.size() == 0 {
        // It may be immutable. A write opens it again, and reports the error.
        if let Ok(file) = inode.reopen(OFlags::WRONLY | OFlags::NONBLOCK) {
            (inode.file, inode.is_open) = (file.into(), true);
            return Ok((inode, true));
        }
    }
    Ok((inode.open(OFlags::NONBLOCK)?, false))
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
