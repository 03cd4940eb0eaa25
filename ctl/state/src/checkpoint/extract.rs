// SPDX-License-Identifier: GPL-2.0
//! Writes the files of a checkpoint into a new directory.
//!
//! The checkpoint is untrusted. Nothing leaves the directory, because no other user can enter it, each name is created
//! exclusively, and only a directory that was created here can be a parent.

use nix::sys::stat::Mode;
use nix::unistd;
use nix::unistd::geteuid;
use pmig_checkpoint::format::windows;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::reader::Checkpoint;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_plain;
use pmig_host::paths::path_of;
use pmig_image::file::OpenFile;
use pmig_image::mounts::is_whiteout;
use pmig_image::ranges;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_sys::metadata;
use pmig_sys::metadata::Time;
use pmig_sys::procfs;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The directory for the files that have a path.
const FILES: &[u8] = b"/files";
/// How much of its name a deleted file keeps, which leaves room for its ID.
const MAX_NAME: usize = 200;

/// The result of an extraction.
#[derive(Debug, Default, Serialize)]
pub struct Extracted {
    /// The number of regular files.
    pub files: u64,
    /// The size of their data, without holes.
    pub bytes: u64,
    /// The paths that the job has removed from a lower layer.
    pub removed: Vec<String>,
    /// Each entry that is missing or incomplete, with the error.
    pub failed: Vec<String>,
}

enum Kind<'a> {
    Directory,
    File(&'a OpenFile, Object),
    HardLink(&'a [u8]),
    Symlink(&'a [u8]),
    Fifo,
}

struct Entry<'a> {
    kind: Kind<'a>,
    mode: u32,
    uid: u32,
    gid: u32,
    mtime: Option<Time>,
}

/// Builds an [`Entry`] from records that name these fields alike.
macro_rules! entry {
    ($kind:expr, $inode:expr, $owner:expr) => {
        Entry {
            kind: $kind,
            mode: $inode.mode.get(),
            uid: $owner.uid.get(),
            gid: $owner.gid.get(),
            mtime: Some(($inode.mtime_seconds.get(), $inode.mtime_nanoseconds.get())),
        }
    };
}

fn below_files(path: &[u8]) -> Vec<u8> {
    [FILES, path.strip_suffix(b"/").unwrap_or(path)].concat()
}

/// Returns `None` for a device, a whiteout, and the mount point of a file.
fn node_kind(mode: u32, target: &[u8]) -> Option<Kind<'_>> {
    match mode & libc::S_IFMT {
        libc::S_IFDIR => Some(Kind::Directory),
        libc::S_IFLNK => Some(Kind::Symlink(target)),
        libc::S_IFIFO => Some(Kind::Fifo),
        libc::S_IFREG if !target.is_empty() => Some(Kind::HardLink(target)),
        _ => None,
    }
}

/// Returns what is to be created, by its path from the new directory.
fn entries(tree: &Tree) -> BTreeMap<Vec<u8>, Entry<'_>> {
    let mut all = BTreeMap::new();
    for ancestor in tree.ways.iter().filter(|ancestor| !ancestor.is_removed()) {
        let record = &ancestor.directory;
        let entry = Entry {
            kind: Kind::Directory,
            mode: record.mode.get(),
            uid: record.uid.get(),
            gid: record.gid.get(),
            mtime: None,
        };
        all.insert(below_files(&ancestor.path), entry);
    }
    for node in &tree.nodes {
        let kind = node_kind(node.node.mode.get(), &node.target);
        all.extend(kind.map(|kind| (below_files(&node.path), entry!(kind, node.node, node.node))));
    }
    for node in &tree.copied.nodes {
        let kind = node_kind(node.node.mode.get(), &node.target);
        all.extend(kind.map(|kind| (below_files(&node.path), entry!(kind, node.node, node.node))));
    }
    for offer in tree.offered() {
        let file = offer.first;
        let kind = Kind::File(file, Object::file(&file.path));
        all.insert(
            below_files(&file.path),
            entry!(kind, file.file, offer.contents),
        );
    }
    for file in tree
        .files
        .iter()
        .filter(|file| file.is_deleted() || file.is_memory_file())
    {
        // One open file of each inode has this record.
        if let Some(contents) = tree.contents(file.id()) {
            let mut path = format!("/deleted/{}-", file.id()).into_bytes();
            let name = file.path.rsplit(|byte| *byte == b'/').next();
            path.extend(name.into_iter().flatten().take(MAX_NAME));
            let kind = Kind::File(file, Inode::of(file).into());
            all.insert(path, entry!(kind, file.file, contents));
        }
    }
    all
}

struct Extraction<'a> {
    checkpoint: &'a Checkpoint,
    tree: &'a Tree,
    top: File,
    directories: HashSet<Vec<u8>>,
    result: Extracted,
}

impl Extraction<'_> {
    /// Goes through the descriptor, since whoever can write to its parent can replace the directory.
    fn resolve(&self, path: &[u8]) -> PathBuf {
        let top = procfs::path::own_fd(self.top.as_raw_fd());
        path_of(&[top.as_bytes(), path].concat()).to_owned()
    }

    fn create_directory(&mut self, path: &[u8]) -> io::Result<()> {
        if !self.directories.contains(path) {
            fs::create_dir(self.resolve(path))?;
            self.directories.insert(path.to_vec());
        }
        Ok(())
    }

    /// Creates the parents of `path`, and resolves it. Fails if one of them is a symlink.
    fn prepare(&mut self, path: &[u8]) -> io::Result<PathBuf> {
        if !is_plain(path) {
            return Err(io::ErrorKind::InvalidFilename.into());
        }
        for parent in ancestor_directories(path) {
            self.create_directory(parent)?;
        }
        Ok(self.resolve(path))
    }

    fn create(&mut self, path: &[u8], kind: &Kind<'_>) -> io::Result<()> {
        let resolved = self.prepare(path)?;
        match kind {
            Kind::Directory => self.create_directory(path),
            Kind::File(saved, object) => self.fill(&File::create_new(resolved)?, saved, *object),
            Kind::HardLink(target) => fs::hard_link(self.prepare(&below_files(target))?, resolved),
            Kind::Symlink(target) => symlink(path_of(target), resolved),
            Kind::Fifo => Ok(unistd::mkfifo(&resolved, Mode::S_IRUSR)?),
        }
    }

    fn fill(&mut self, file: &File, saved: &OpenFile, object: Object) -> io::Result<()> {
        let size = saved.file.size.get();
        for extent in ranges::clip(self.checkpoint.extents(object), &(0..size)) {
            for part in windows(&extent) {
                file.write_all_at(&self.checkpoint.read(object, &part)?, part.start)?;
                self.result.bytes += part.end - part.start;
            }
        }
        file.set_len(size)?;
        self.result.files += 1;
        for (name, value) in self.tree.attributes_of(saved.id()) {
            // Others, such as file capabilities, grant privileges.
            if name.starts_with(b"user.") || name == b"system.posix_acl_access" {
                metadata::set_xattr(file.as_fd(), name, value)?;
            }
        }
        Ok(())
    }

    fn set_metadata(&self, path: &[u8], entry: &Entry<'_>) -> io::Result<()> {
        let mask = match entry.kind {
            Kind::HardLink(_) => return Ok(()),
            Kind::Symlink(_) => None,
            Kind::Directory => Some(0o7777),
            // No checkpoint makes a set-user-ID program.
            Kind::File(..) | Kind::Fifo => Some(0o777),
        };
        let flags = libc::O_PATH | libc::O_NOFOLLOW;
        let file = File::options()
            .read(true)
            .custom_flags(flags)
            .open(self.resolve(path))?;
        mask.map_or(Ok(()), |mask| metadata::set_mode(&file, entry.mode & mask))?;
        entry
            .mtime
            .map_or(Ok(()), |mtime| metadata::set_times(&file, None, mtime))?;
        if geteuid().is_root() {
            metadata::set_owner(&file, entry.uid, entry.gid)?;
        }
        Ok(())
    }

    fn fail(&mut self, path: &[u8], error: &io::Error) {
        self.result
            .failed
            .push(format!("{}: {error}", path_of(&path[1..]).display()));
    }
}

fn create_private_directory(path: &Path) -> io::Result<File> {
    DirBuilder::new().mode(0o700).create(path)?;
    let directory = File::options()
        .read(true)
        .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW)
        .open(path)?;
    let status = directory.metadata()?;
    if status.uid() != geteuid().as_raw() || status.mode() & 0o077 != 0 {
        return Err(io::Error::other(
            "other users can enter it; choose a local file system with owners and modes",
        ));
    }
    Ok(directory)
}

/// Creates `directory` with the files of `checkpoint`, whose processes are `tree`. It goes on after an entry has failed.
pub fn extract(checkpoint: &Checkpoint, tree: &Tree, directory: &Path) -> io::Result<Extracted> {
    let mut extraction = Extraction {
        checkpoint,
        tree,
        top: create_private_directory(directory)?,
        directories: HashSet::new(),
        result: Extracted::default(),
    };
    let entries = entries(tree);
    let removed = tree
        .nodes
        .iter()
        .filter(|node| is_whiteout(&node.node) && !entries.contains_key(&below_files(&node.path)));
    extraction.result.removed = removed
        .map(|node| path_of(&node.path).display().to_string())
        .collect();
    let mut entries = Vec::from_iter(entries);
    entries.sort_by_key(|(_, entry)| matches!(entry.kind, Kind::HardLink(_)));
    entries.retain(|(path, entry)| {
        let created = extraction.create(path, &entry.kind);
        created
            .inspect_err(|error| extraction.fail(path, error))
            .is_ok()
    });
    // Children first: their directory may get a mode that closes it.
    for (path, entry) in entries.iter().rev() {
        if let Err(error) = extraction.set_metadata(path, entry) {
            extraction.fail(path, &error);
        }
    }
    unistd::syncfs(&extraction.top)?;
    Ok(extraction.result)
}
