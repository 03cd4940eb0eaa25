// SPDX-License-Identifier: GPL-2.0
//! Staged copies of the source's files. Each is seeded before the freeze from this host's version of the file, and has
//! a temporary name until the migration commits.

use crate::blocks;
use crate::blocks::BlockRequest;
use crate::directories;
use crate::nodes::make_hard_link;
use crate::plan;
use crate::plan::Verdict;
use crate::stale_copies::restore::is_disposable;
use crate::stream;
use crate::trees;
use crate::trees::restore::TreePlan;
use crate::undo_log;
use crate::undo_log::files::Entry;
use crate::undo_log::files::Stamp;
use crate::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_host::symlinks::Parent;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::credentials::act;
use pmig_image::file_rules;
use pmig_image::filesync::AncestorDirectory;
use pmig_image::filesync::ManifestEntry;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_image::trees::Node;
use pmig_proto::MigrationId;
use pmig_sys::file;
use pmig_sys::metadata;
use pmig_wire::file::open;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::DirBuilder;
use std::fs::File;
use std::fs::OpenOptions;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::os::fd::AsFd;
use std::os::unix::fs::fchown;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A staged copy of a file.
#[derive(Debug)]
pub struct Copy {
    /// Its temporary path.
    pub temporary: Vec<u8>,
    /// Device and inode.
    pub inode: (u64, u64),
    /// Its owner and group, if it has them from the start.
    pub owner: Option<(u32, u32)>,
    /// Open for writing until all contents have been received.
    file: Option<File>,
    has_first_copy: bool,
}

/// The staged files of one migration. They are removed on drop, unless [`StagedFiles::into_ledger`] took them over.
#[derive(Debug, Default)]
pub struct StagedFiles {
    /// Whether the files are those of a checkpoint.
    pub is_restore: bool,
    undo_log: UndoLog,
    name: String,
    next: u32,
    /// Keyed by final path.
    copies: HashMap<Vec<u8>, Copy>,
    /// Final paths by open file ID, for the most recently prepared tree.
    paths: HashMap<u32, Vec<u8>>,
}

/// Returns whether a process of the tree can modify the file.
pub fn is_written(uses: &Uses<'_>, offer: &ManifestEntry<'_>) -> bool {
    let mut group = offer.group.iter();
    group.any(|of| of.is_writable() || uses.is_mapped_for_writing(of.id()))
}

/// A copy that is about to be staged: its undo log entry and its final size.
struct PendingCopy {
    entry: Entry,
    size: u64,
    /// hugetlbfs does not support `write`, so such a file is not seeded and is sent whole.
    has_huge_pages: bool,
    owner: Option<(u32, u32)>,
}

impl StagedFiles {
    /// Creates an empty set whose undo log is kept in the directory `state`.
    pub fn new(state: Option<&Path>, migration: MigrationId) -> Self {
        let mut copies = Self::default();
        copies.name = migration.to_string();
        if let Some(state) = state {
            copies.undo_log = UndoLog::new(state, migration);
        }
        copies
    }

    /// Stages the files that `tree` needs and removes copies that it no longer needs. While the processes run, files
    /// that they can still modify are staged too.
    pub fn prepare(&mut self, tree: &Tree, capture_mode: CaptureMode) -> Result<(), VesselError> {
        let uses = LazyCell::new(|| tree.uses());
        self.undo_log.marks_placed = true;
        self.undo_log.user = tree.writer_credentials();
        let _user = tree
            .assume_user()
            .map_err(VesselError::agent("become the user"))?;
        self.paths.clear();
        let mut begun = Vec::new();
        let known = tree.ways.iter().map(|way| (way.path.as_slice(), way));
        let known: HashMap<&[u8], &AncestorDirectory> = known.collect();
        // Sorting by path puts parents before their children.
        let mut ways: BTreeMap<&[u8], &AncestorDirectory> = BTreeMap::new();
        let trees = TreePlan::new(tree);
        if let Some(refusal) = trees.findings.iter().find(|found| found.refuses()) {
            return Err(VesselError::FileDiffers {
                path: refusal.object.clone(),
                difference: "it has changed since admission".to_owned(),
            });
        }
        ways.extend(
            trees
                .missing
                .iter()
                .filter_map(|path| known.get_key_value(path)),
        );
        for offer in tree.offered() {
            let path = &offer.first.path;
            let Some(verdict) = trees.judge(&offer) else {
                continue;
            };
            match verdict {
                Verdict::Made | Verdict::Replaces(..) => {}
                Verdict::Same(_)
                    if capture_mode == CaptureMode::Running && is_written(&uses, &offer) => {}
                Verdict::Same(_) => continue,
                Verdict::Refused(_, difference) => {
                    return Err(VesselError::FileDiffers {
                        path: offer.first.display(),
                        difference,
                    });
                }
            }
            for of in &offer.group {
                self.paths.insert(of.id(), path.clone());
            }
            if self.copies.contains_key(path) {
                continue;
            }
            let before = Stamp::of_path(path);
            let before = before.map_err(VesselError::agent("stat a file"))?;
            self.protect(tree, path, before, offer.contents.flags.get());
            let missing = plan::missing_ancestors(path).0.into_iter();
            ways.extend(missing.filter_map(|path| known.get_key_value(path)));
            begun.push(PendingCopy {
                entry: Entry {
                    temporary: self.fresh_name(path),
                    path: path.clone(),
                    before,
                    made: None,
                },
                size: offer.first.file.size.get(),
                has_huge_pages: offer.first.has(open::HUGE_PAGES),
                owner: tree
                    .container_user()
                    .map(|_| (offer.contents.uid.get(), offer.contents.gid.get())),
            });
        }
        self.drop_others();
        let mut links = Vec::new();
        if capture_mode == CaptureMode::Frozen {
            for one in &trees.links {
                links.push((*one, self.log_link(tree, one)?));
            }
            self.undo_log.directory_changes = trees.changes(&self.undo_log.directories);
            let remembered = self.undo_log.directory_changes.remember();
            remembered.map_err(VesselError::agent("stat a directory"))?;
            let fate = trees.fate();
            self.undo_log.removed = fate.removed;
            self.undo_log.precious.extend(fate.touched);
            self.undo_log.remnants = fate.elsewhere;
            let missing = directories::restore::missing(tree).into_iter();
            ways.extend(missing.map(|way| (way.path.as_slice(), way)));
        }
        let has_news = !self.undo_log.removed.is_empty()
            || !self.undo_log.remnants.is_empty()
            || !self.undo_log.directory_changes.is_empty();
        if begun.is_empty() && ways.is_empty() && links.is_empty() && !has_news {
            return Ok(());
        }
        let entries = begun.iter().map(|one| one.entry.clone());
        self.undo_log.entries.extend(entries);
        let directories = ways.keys().map(|path| path.to_vec());
        self.undo_log.directories.extend(directories);
        let removed = ways.values().filter(|way| way.is_removed());
        let removed = removed.map(|way| way.path.clone());
        self.undo_log.transient.extend(removed);
        self.undo_log.has_other_root = tree.has_other_root();
        self.undo_log.write()?;
        for way in ways.into_values() {
            let what = format!("create {}", path_of(&way.path).display());
            act(tree, || make_directory(way)).map_err(VesselError::agent(what))?;
        }
        for one in begun {
            let what = format!("stage a copy of {}", path_of(&one.entry.path).display());
            let copy = act(tree, || begin(&one)).map_err(VesselError::agent(what))?;
            self.copies.insert(one.entry.path, copy);
        }
        for (one, temporary) in links {
            let what = format!("create the link {}", path_of(&one.path).display());
            let staged = self.copies.get(&one.target);
            let target = staged.map_or(&one.target, |copy| &copy.temporary);
            let made = act(tree, || trees::restore::make_link(one, &temporary, target));
            made.map_err(VesselError::agent(what))?;
        }
        self.log_inodes(tree)
    }

    /// Enters the inodes of the new files into the undo log, so that no others are placed or rolled back.
    fn log_inodes(&mut self, tree: &Tree) -> Result<(), VesselError> {
        let mut has_news = false;
        for entry in &mut self.undo_log.entries {
            if entry.made.is_none() && !tree.is_private(&entry.path) {
                let made = act(tree, || Stamp::of_path(&entry.temporary));
                entry.made = made.map_err(VesselError::agent("stat a staged file"))?;
                has_news = true;
            }
        }
        if has_news {
            self.undo_log.write()?;
        }
        Ok(())
    }

    /// Has the file that is replaced at `path` set aside, unless it is an outdated one of the processes themselves, or its `flags` tell a
    /// restore to overwrite it.
    fn protect(&mut self, tree: &Tree, path: &[u8], before: Option<Stamp>, flags: u32) {
        let is_outdated = |stamp: Stamp| {
            tree.is_private(path)
                || file_rules::runtime_file(tree, path).is_some()
                || self.is_restore && flags & CONTENTS_REPLACES != 0
                || is_disposable(tree, path, &stamp)
        };
        if !before.is_none_or(is_outdated) {
            self.undo_log.precious.insert(path.to_vec());
        }
    }

    /// Enters a link of a copied tree into the undo log. Returns its temporary path.
    fn log_link(&mut self, tree: &Tree, one: &Node) -> Result<Vec<u8>, VesselError> {
        let before = Stamp::of_path(&one.path).map_err(VesselError::agent("stat a link"))?;
        self.protect(tree, &one.path, before, one.node.flags.get());
        let temporary = self.fresh_name(&one.path);
        self.undo_log.entries.push(Entry {
            temporary: temporary.clone(),
            path: one.path.clone(),
            before,
            made: None,
        });
        Ok(temporary)
    }

    /// Removes the copies of files that have left the manifest, since their directories may be gone too.
    pub fn retire(&mut self, tree: &Tree) {
        let user = self.undo_log.file_user();
        undo_log::as_user(user.as_ref(), || self.remove_retired(tree));
    }

    fn remove_retired(&mut self, tree: &Tree) {
        let offers = tree.offered();
        let offered: HashSet<&Vec<u8>> = offers.iter().map(|one| &one.first.path).collect();
        self.keep(|path| offered.contains(path));
        // Likewise the directories of copied trees that have been removed or renamed since the survey.
        let ways: HashSet<&Vec<u8>> = tree.ways.iter().map(|way| &way.path).collect();
        let is_gone = |path: &Vec<u8>| tree.copied.contains(path) && !ways.contains(path);
        let created = &mut self.undo_log.directories;
        for path in created.iter().rev().filter(|path| is_gone(path)) {
            undo_log::files::remove_directory(path);
        }
        created.retain(|path| !is_gone(path));
    }

    fn fresh_name(&mut self, path: &[u8]) -> Vec<u8> {
        let (directory, _) = split(path).unwrap_or((b"/", b""));
        self.next = self.next.wrapping_add(1);
        let name = format!(".pmig-{}-{}", self.name, self.next);
        [directory, b"/", name.as_bytes()].concat()
    }

    /// Removes the copies that no open file needs.
    fn drop_others(&mut self) {
        let paths: HashSet<Vec<u8>> = self.paths.values().cloned().collect();
        let user = self.undo_log.file_user();
        undo_log::as_user(user.as_ref(), || self.keep(|path| paths.contains(path)));
    }

    /// Removes the copies whose final path fails `is_needed`.
    fn keep(&mut self, is_needed: impl Fn(&Vec<u8>) -> bool) {
        self.copies.retain(|path, copy| {
            let stays = is_needed(path);
            if !stays {
                undo_log::files::remove(&copy.temporary);
            }
            stays
        });
        let copies = &self.copies;
        self.undo_log
            .entries
            .retain(|entry| copies.contains_key(&entry.path));
    }

    /// Returns records that tell the source which blocks of the files this host needs.
    pub fn wanted(&self, tree: &Tree) -> Result<Vec<u8>, VesselError> {
        let (_user, mut wants) = (self.undo_log.assume_user(), Vec::new());
        for offer in tree.offered() {
            let Some(copy) = self.copy_of(offer.first.id()) else {
                continue;
            };
            let mut want = BlockRequest {
                file: offer.first.id(),
                has_first_copy: copy.has_first_copy,
                ..BlockRequest::default()
            };
            if let (false, Some(file)) = (copy.has_first_copy, &copy.file) {
                let failed = VesselError::agent(format!("read {}", offer.first.display()));
                let digests = file
                    .metadata()
                    .and_then(|found| blocks::digests(file, found.len()));
                want.blocks = digests.map_err(failed)?;
            }
            wants.push(want);
        }
        Ok(BlockRequest::to_records(&wants))
    }

    /// Receives the initial copy of the requested files. Returns the number of bytes.
    pub fn receive_first(&mut self, tree: &Tree, from: &mut dyn Read) -> Result<u64, VesselError> {
        let _user = tree
            .assume_filler()
            .map_err(VesselError::agent("become the user"))?;
        let total = stream::pieces(
            from,
            tree,
            |_, _| Ok(()),
            |of| {
                let file = self.copy_of(of.id())?.file.as_ref()?;
                Some((file.try_clone().ok()?, of.file.size.get()))
            },
        )?;
        for copy in self.copies.values_mut() {
            copy.has_first_copy = true;
            if let Some(file) = &copy.file {
                let synced = file.sync_data();
                synced.map_err(VesselError::agent("sync a staged file"))?;
            }
        }
        Ok(total)
    }

    /// Returns the staged copy behind the open file `id`.
    pub fn copy_of(&self, id: u32) -> Option<&Copy> {
        self.copies.get(self.paths.get(&id)?)
    }

    /// Returns the temporary path of each copy, by its final path.
    pub fn temporary_paths(&self) -> HashMap<Vec<u8>, Vec<u8>> {
        self.copies
            .iter()
            .map(|(path, copy)| (path.clone(), copy.temporary.clone()))
            .collect()
    }

    /// Returns whether this directory was created here and is removed again before the thaw.
    pub fn is_transient(&self, path: &[u8]) -> bool {
        self.undo_log.transient.iter().any(|own| own == path)
    }

    /// Gives the copies in the tree's private mounts their names now. Nobody else sees them, and the watches of the processes,
    /// which come next, must find them and must not report this.
    pub fn place_private(&mut self, tree: &Tree) -> Result<(), VesselError> {
        let entries = self.undo_log.entries.iter_mut();
        for one in entries.filter(|one| tree.is_private(&one.path)) {
            let failed = VesselError::agent(format!(
                "rename the copy of {}",
                path_of(&one.path).display()
            ));
            let placed = act(tree, || {
                undo_log::placement::place_private(one).and_then(|()| Stamp::of_path(&one.path))
            });
            one.before = placed.map_err(failed)?;
            one.made = one.before;
        }
        for link in tree.nodes.iter().filter(|node| node.is_hard_link()) {
            let what = format!("create the link {}", path_of(&link.path).display());
            make_hard_link(link).map_err(VesselError::agent(what))?;
        }
        if tree.system_container().is_none() {
            return Ok(());
        }
        // The source deletes its root file system once this host says that the container runs, whatever happens then.
        let paths = tree
            .nodes
            .iter()
            .map(|one| &one.path)
            .chain(self.undo_log.entries.iter().map(|one| &one.path));
        let parents: HashSet<&[u8]> = paths.filter_map(|path| Some(split(path)?.0)).collect();
        for parent in parents
            .into_iter()
            .filter(|path| tree.is_in_root_mount(path))
        {
            let synced = File::open(path_of(parent)).and_then(|directory| directory.sync_all());
            synced.map_err(VesselError::agent(format!(
                "sync {}",
                path_of(parent).display()
            )))?;
        }
        Ok(())
    }

    /// Closes the files. Whatever still writes to them has its own file descriptor.
    pub fn close(&mut self) {
        for copy in self.copies.values_mut() {
            copy.file = None;
        }
    }

    /// Returns the undo log that renames the copies into place. Fails if a file to be replaced has changed.
    pub fn into_ledger(mut self) -> Result<UndoLog, VesselError> {
        self.undo_log.verify()?;
        Ok(std::mem::take(&mut self.undo_log))
    }
}

impl Copy {
    /// Returns a writable duplicate of the file.
    pub fn file(&self) -> io::Result<File> {
        match &self.file {
            Some(file) => file.try_clone(),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Drop for StagedFiles {
    fn drop(&mut self) {
        self.undo_log.discard_files();
    }
}

fn make_directory(way: &AncestorDirectory) -> io::Result<()> {
    let parent = Parent::of(&way.path)?;
    let path = parent.reach(&way.path);
    DirBuilder::new().mode(0o700).create(&path)?;
    let made = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW)
        .open(path)?;
    let record = &way.directory;
    metadata::set_access(made, record.uid.get(), record.gid.get(), record.mode.get())
}

/// Creates the temporary file and seeds it from the existing one.
fn begin(one: &PendingCopy) -> io::Result<Copy> {
    let parent = Parent::of(&one.entry.path)?;
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(parent.reach(&one.entry.temporary))?;
    if one.entry.before.is_some() && !one.has_huge_pages {
        let mut old = plan::look_with(&parent.reach(&one.entry.path), libc::O_NOFOLLOW)?;
        for part in blocks::parts(&old, one.size)? {
            old.seek(SeekFrom::Start(part.start))?;
            file.seek(SeekFrom::Start(part.start))?;
            let length = part.end.saturating_sub(part.start);
            io::copy(&mut Read::take(&old, length), &mut file)?;
        }
    }
    if let Some((uid, gid)) = one.owner {
        fchown(&file, Some(uid), Some(gid))?;
    }
    let status = file::status_of(file.as_fd())?;
    Ok(Copy {
        owner: one.owner,
        temporary: one.entry.temporary.clone(),
        inode: (status.device, status.inode),
        file: Some(file),
        has_first_copy: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::paths;
    use pmig_image::file::OpenFile;
    use pmig_image::process::Image;
    use pmig_image::user::User;
    use pmig_wire::file::FileKind;
    use pmig_wire::filesync::Directory;
    use pmig_wire::ghost_files::Contents;
    use pmig_wire::ghost_files::CONTENTS_OFFERED;
    use pmig_wire::ghost_files::CONTENTS_YIELDS;
    use std::fs;
    use std::fs::Permissions;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;
    use zerocopy::FromZeros;

    fn offered(path: &Path, size: u64, mtime: i64) -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        let mut file = pmig_wire::file::File::new_zeroed();
        file.id.set(1);
        file.kind.set(FileKind::Regular as u16);
        file.mode.set(libc::S_IFREG | 0o644);
        file.flags.set(open::READ | open::WRITE);
        file.size.set(size);
        file.mtime_seconds.set(mtime);
        let path = path.as_os_str().as_bytes().to_vec();
        for way in paths::ancestor_directories(&path) {
            tree.ways.push(AncestorDirectory {
                directory: Directory {
                    mode: 0o40750.into(),
                    uid: nix::unistd::getuid().as_raw().into(),
                    gid: nix::unistd::getgid().as_raw().into(),
                },
                path: way.to_vec(),
            });
        }
        tree.files.push(OpenFile { file, path });
        let mut contents = Contents::new_zeroed();
        contents.file.set(1);
        contents.flags.set(CONTENTS_OFFERED);
        tree.contents.push(contents);
        tree
    }

    fn names(directory: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).expect("a directory").flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.path()).collect();
        names.sort();
        names
    }

    #[test]
    fn an_aborted_copy_leaves_no_trace() {
        let root = tempfile::tempdir().expect("a directory");
        let state = tempfile::tempdir().expect("a directory");
        let old = root.path().join("old");
        fs::write(&old, "what was here").expect("written");
        let far = i64::MAX / 4;
        for path in [old.clone(), root.path().join("a/b/fresh")] {
            let tree = offered(&path, 20, far);
            let id = MigrationId::from_bytes([9; 16]);
            let mut copies = StagedFiles::new(Some(state.path()), id);
            copies.prepare(&tree, CaptureMode::Running).expect("begun");
            assert!(copies.copy_of(1).is_some());
            assert!(!copies.wanted(&tree).expect("read").is_empty());
            drop(copies);
            assert_eq!(names(root.path()), std::slice::from_ref(&old));
            assert_eq!(fs::read(&old).expect("read"), b"what was here");
            assert!(names(state.path()).is_empty());
        }
    }

    #[test]
    fn a_copy_is_not_seeded_from_a_file_the_user_cannot_read() {
        let root = tempfile::tempdir_in("/tmp").expect("a directory");
        fs::set_permissions(&root, Permissions::from_mode(0o777)).expect("set");
        let path = root.path().join("secret");
        fs::write(&path, "theirs").expect("written");
        let mut tree = offered(&path, 6, i64::from(u32::MAX));
        tree.guest = Some(User::named("nobody").expect("a user"));
        for (mode, refusal) in [(0o644, None), (0o600, Some(Some(libc::EACCES)))] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("set");
            let mut copies = StagedFiles::new(Some(root.path()), MigrationId::from_bytes([9; 16]));
            assert_eq!(
                copies
                    .prepare(&tree, CaptureMode::Frozen)
                    .err()
                    .map(|error| error.errno()),
                refusal
            );
        }
    }

    #[test]
    fn a_newer_file_is_left_alone() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("newer");
        fs::write(&path, "theirs").expect("written");
        let tree = offered(&path, 6, 1);
        let mut copies = StagedFiles::new(Some(root.path()), MigrationId::from_bytes([9; 16]));
        assert!(copies.prepare(&tree, CaptureMode::Frozen).is_err());
    }

    #[test]
    fn an_implicit_copy_replaces_no_file() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("older");
        fs::write(&path, "theirs").expect("written");
        // Much newer than the local file.
        let mut tree = offered(&path, 6, i64::from(u32::MAX));
        let prepare = |tree: &Tree| {
            StagedFiles::new(Some(root.path()), MigrationId::from_bytes([9; 16]))
                .prepare(tree, CaptureMode::Frozen)
        };
        prepare(&tree).expect("an older file is replaced if that was asked for");
        let flags = tree.contents[0].flags.get();
        tree.contents[0].flags.set(flags | CONTENTS_YIELDS);
        assert!(prepare(&tree).is_err());
        fs::remove_file(&path).expect("removed");
        prepare(&tree).expect("there is none any more");
    }

    #[test]
    fn a_stale_copy_is_replaced_regardless_of_mtime() {
        use std::os::unix::fs::MetadataExt;
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("left");
        fs::write(&path, "theirs").expect("written");
        let status = fs::metadata(&path).expect("a status");
        let mut tree = offered(&path, 6, 1);
        tree.remnants.push(pmig_image::filesync::StaleCopy {
            path: path.as_os_str().as_bytes().to_vec(),
            inode: status.ino(),
            size: status.size(),
            mtime: (status.mtime(), status.mtime_nsec() as u32),
            ctime_ns: None,
        });
        let mut copies = StagedFiles::new(Some(root.path()), MigrationId::from_bytes([9; 16]));
        copies.prepare(&tree, CaptureMode::Frozen).expect("begun");
        assert!(copies.copy_of(1).is_some());
    }

    #[test]
    fn a_stale_copy_on_tmpfs_is_replaced_although_its_mtime_is_the_same() -> io::Result<()> {
        let root = tempfile::tempdir_in("/dev/shm")?;
        let path = root.path().join("left");
        fs::write(&path, "theirs")?;
        File::open(&path)?.set_modified(std::time::UNIX_EPOCH)?;
        let (mut tree, status) = (
            offered(&path, 6, 0),
            file::status_of(File::open(&path)?.as_fd())?,
        );
        let stale = pmig_image::filesync::StaleCopy::of(&tree.files[0].path, &status);
        tree.remnants.push(stale);
        let mut copies = StagedFiles::new(Some(root.path()), MigrationId::from_bytes([9; 16]));
        copies.prepare(&tree, CaptureMode::Frozen).expect("begun");
        assert!(copies.copy_of(1).is_some());
        Ok(())
    }

    /// Returns the header that ends the content stream.
    fn end_of_contents() -> Vec<u8> {
        use pmig_wire::pages::ContentHeader;
        use pmig_wire::pages::CONTENT_MAGIC;
        use zerocopy::FromZeros;
        use zerocopy::IntoBytes;

        let mut header = ContentHeader::new_zeroed();
        header.magic.set(CONTENT_MAGIC);
        header.as_bytes().to_vec()
    }

    #[test]
    fn unneeded_copies_are_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let state = tempfile::tempdir().expect("a directory");
        let (one, two) = (root.path().join("one"), root.path().join("two"));
        let mut copies = StagedFiles::new(Some(state.path()), MigrationId::from_bytes([9; 16]));
        let first = offered(&one, 1, 1);
        copies.prepare(&first, CaptureMode::Running).expect("begun");
        copies
            .receive_first(&first, &mut end_of_contents().as_slice())
            .expect("nothing");
        copies
            .prepare(&offered(&two, 1, 1), CaptureMode::Frozen)
            .expect("begun");
        assert_eq!(names(root.path()).len(), 1);
        let mut undo_log = copies.into_ledger().expect("handed over");
        undo_log.place();
        assert_eq!(names(root.path()), [two]);
    }

    #[test]
    fn the_next_agent_places_only_the_inode_that_was_staged() -> io::Result<()> {
        let (root, state) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let (path, id) = (root.path().join("file"), MigrationId::from_bytes([9; 16]));
        let mut copies = StagedFiles::new(Some(state.path()), id);
        copies
            .prepare(&offered(&path, 1, 1), CaptureMode::Frozen)
            .expect("begun");
        let staged = names(root.path()).remove(0);
        fs::remove_file(&staged)?;
        fs::write(&staged, "another file")?;
        let error = undo_log::placement::place_all(&mut UndoLog::load(state.path(), id)?)
            .expect_err("refused");
        assert!(
            error.to_string().contains("has been replaced") && !path.exists(),
            "{error}"
        );
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn a_replaced_file_is_set_aside_unless_it_is_a_stale_copy() -> io::Result<()> {
        for (is_stale, is_hidden) in [(false, false), (false, true), (true, true)] {
            let (root, state) = (tempfile::tempdir()?, tempfile::tempdir()?);
            let path = root.path().canonicalize()?.join("older");
            fs::write(&path, "theirs")?;
            let mut tree = offered(&path, 6, i64::from(u32::MAX));
            let status = file::status_of(File::open(&path)?.as_fd())?;
            let stale = pmig_image::filesync::StaleCopy::of(&tree.files[0].path, &status);
            crate::stale_copies::seal::apply(&stale)?;
            tree.remnants.extend(is_stale.then_some(stale));
            let id = MigrationId::random().map_err(io::Error::other)?;
            let mut copies = StagedFiles::new(Some(&state.path().join("copies")), id);
            copies.prepare(&tree, CaptureMode::Frozen).expect("begun");
            let copy = copies.copy_of(1).expect("a copy").file()?;
            std::os::unix::fs::FileExt::write_all_at(&copy, b"copied", 0)?;
            let mut log = copies.into_ledger().expect("handed over");
            undo_log::placement::place_all(&mut log).expect("placed");
            if is_hidden {
                undo_log::placement::hide_backups(&log);
            }
            undo_log::placement::confirm(&mut log);
            assert_eq!(undo_log::take_failures(&mut log), [""; 0]);
            assert_eq!(names(root.path()).len(), 1);
            assert_eq!(fs::read(&path)?, b"copied");
            let entries = pmig_host::set_aside::Store::new(state.path()).entries()?;
            let kept = entries.iter().map(|entry| {
                fs::read_to_string(format!("{}{}", entry.path.display(), path.display()))
            });
            assert_eq!(
                kept.collect::<io::Result<String>>()?,
                if is_stale { "" } else { "theirs" }
            );
        }
        Ok(())
    }
}
