// SPDX-License-Identifier: GPL-2.0
//! Merges the twin's changes into a tree of the server. Three states count: the departure, the twin and home.
//!
//! What only one side has changed is kept, and a log gets the lines of both. Any other path that both have changed is a conflict.
//! A conflict in the directory of a system account is decided for all of that, since a database must not get files of both hosts.
//! The twin's files wait in a staging directory of the same file system, and nothing else changes until [`Merge::apply`].

use crate::file_systems::FileSystems;
use crate::file_systems::Tree;
use crate::file_systems::STAGING;
use crate::paths::remove_all;
use crate::paths::Place;
use crate::snapshot::is_in_unit;
use crate::snapshot::Attributes;
use crate::snapshot::Change;
use crate::snapshot::Snapshot;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_proto::MigrationId;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::stored;
use rustix::fs::IFlags;
use rustix::fs::OFlags;
use rustix::fs::RenameFlags;
use rustix::fs::CWD;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Seek;
use std::io::SeekFrom;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

/// A smaller file is sent faster than it is copied and compared.
const MIN_SEEDED_BYTES: u64 = 1 << 20;
/// Those of daemons (Debian Policy 9.2.2).
const SYSTEM_UIDS: Range<u32> = 1..1000;
/// End the names under which the losing version of a conflicting path is kept.
const OF_HOME: &str = ".pmig-home";
const OF_TWIN: &str = ".pmig-twin";

/// Whose version of a conflicting path is used. The other is set aside next to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Side {
    /// The server's.
    Home,
    /// The twin's.
    Twin,
}

/// Makes a path what it is in the twin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    path: Vec<u8>,
    /// What the server may lose there. Anything else is set aside.
    replaced: Option<Attributes>,
    /// Whether it is a directory whose entries have their own steps. `None` deletes the path.
    is_directory: Option<bool>,
    /// For a log: the size of the twin's file, and the offset from which the server's lines follow that.
    appends: Option<(u64, u64)>,
    /// Whether the twin's version has lost, and so gets another name.
    has_lost: bool,
}

impl Step {
    /// Returns whether it sets the twin's version of `change` aside.
    pub fn drops(&self, change: &Change) -> bool {
        self.has_lost && path_of(&change.path).starts_with(path_of(&self.path))
    }
}

/// What a merge would do.
#[derive(Debug, Default)]
pub struct Plan {
    /// Sorted by path.
    pub steps: Vec<Step>,
    /// The paths on the server that both sides have changed.
    pub conflicts: Vec<PathBuf>,
    /// What a choice for those would decide as a whole, relative to the tree.
    pub units: BTreeSet<Vec<u8>>,
}

/// One tree of the server.
#[derive(Debug)]
pub struct Merge {
    tree: OwnedFd,
    point: PathBuf,
    /// The mount points of the server, and what the twin has not got.
    fixed: Vec<PathBuf>,
}

/// Returns whether programs only append to the file at `path`.
fn is_log(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let is_packed = [".gz", ".xz", ".zst", ".bz2", ".db"]
        .iter()
        .any(|end| name.ends_with(end.as_bytes()));
    path.starts_with("/var/log") && !is_packed
        || name.starts_with(b".") && name.ends_with(b"_history")
}

fn is_as_departed(
    home: Option<(Attributes, i64)>,
    base: Option<Attributes>,
    departed_ns: i64,
) -> bool {
    home.map(|(own, _)| own) == base
        && home.is_none_or(|(own, ctime)| own.is_directory() || ctime < departed_ns)
}

/// Returns whether `path` belongs to a fence. Both hosts fence a socket whose service has started in the twin.
fn is_fence(path: &Path) -> bool {
    path.starts_with("/etc/systemd/system.attached")
        && (path.ends_with("zz-pmig-fence.conf") || path.ends_with("moved-by-pmig"))
}

/// Returns the names that a version of `path` may get, one after the other. They are within `NAME_MAX`.
fn names_beside(path: &Path, ending: &str) -> impl Iterator<Item = OsString> {
    let name = path.file_name().unwrap_or_default().as_bytes();
    (0..).map(move |taken| {
        let ending = [ending, &"~".repeat(taken)].concat();
        let stem = &name[..name.len().min(255_usize.saturating_sub(ending.len()))];
        OsString::from_vec([stem, ending.as_bytes()].concat())
    })
}

/// Gives the server's version of `path` another name in its directory, and returns that.
pub fn set_aside(path: &Path) -> io::Result<OsString> {
    for name in names_beside(path, OF_HOME) {
        match rustix::fs::renameat_with(
            CWD,
            path,
            CWD,
            path.with_file_name(&name),
            RenameFlags::NOREPLACE,
        ) {
            Err(rustix::io::Errno::EXIST) => {}
            renamed => return Ok(renamed.map(|()| name)?),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

impl Merge {
    /// Takes the open tree, and its mount point.
    pub(crate) fn new(tree: OwnedFd, point: &Path) -> Self {
        Self {
            tree,
            point: point.into(),
            fixed: vec![point.join(STAGING)],
        }
    }

    /// Keeps the mounts of `all`, and the paths that its twin has not got, where they are.
    pub fn within(mut self, all: &FileSystems) -> Self {
        let points = all.mounts.iter().map(|mount| &mount.point);
        self.fixed.extend(points.chain(&all.hidden).cloned());
        for tree in &all.trees {
            self.fixed
                .extend(tree.excluded.iter().map(|path| tree.point.join(path)));
        }
        self
    }

    /// Lets [`Self::of_marked`] recognize the file system of `tree` after a boot.
    pub fn mark(tree: &Tree, trip: MigrationId) -> io::Result<()> {
        let merge = Self::new(tree.open()?, &tree.point);
        stored::create_durable_directory(&merge.staging().join(trip.to_string()))
    }

    /// Opens `tree`. If a boot has not mounted it, the merge would write beneath its mount point.
    pub fn of_marked(tree: &Tree, trip: MigrationId) -> io::Result<Self> {
        let merge = tree
            .open()
            .unless_gone()?
            .map(|open| Self::new(open, &tree.point));
        match merge {
            Some(merge) if merge.staging().join(trip.to_string()).try_exists()? => Ok(merge),
            _ => Err(io::Error::other(format!(
                "{} lacks its {STAGING}: mount the file system that was there when the work left",
                tree.point.display()
            ))),
        }
    }

    /// Removes the mark, and all that is staged.
    pub fn unmark(tree: &Tree) -> io::Result<()> {
        let merge = tree
            .open()
            .unless_gone()?
            .map(|open| Self::new(open, &tree.point));
        merge.map_or(Ok(()), |merge| remove_all(&merge.staging()))
    }

    fn staging(&self) -> PathBuf {
        Path::new(&procfs::path::own_fd(self.tree.as_raw_fd())).join(STAGING)
    }

    /// Opens the directory that receives the twin's files, and creates it if need be. Only root can enter its parent.
    pub fn open_staged(&self) -> io::Result<OwnedFd> {
        let files = self.staging().join("files");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&files)?;
        Ok(File::open(files)?.into())
    }

    /// Removes that directory.
    pub fn discard(&self) -> io::Result<()> {
        remove_all(&self.staging().join("files"))
    }

    /// Stages the server's version of the large files among `changes`, so that only their changed blocks are sent.
    pub fn seed(&self, changes: &[Change]) -> io::Result<()> {
        let is_large = |file: Attributes| file.is_file() && file.size >= MIN_SEEDED_BYTES;
        let files = self.staging().join("files");
        self.discard()?;
        self.open_staged()?;
        for Change { path, base, now } in changes {
            if base.is_some_and(is_large)
                && now.is_some_and(is_large)
                && let Some(place) = Place::find(&self.tree, path)?
                && Attributes::at(Some(&place))?.is_some_and(|(own, _)| own.is_file())
            {
                let to = files.join(path_of(path));
                to.parent().map_or(Ok(()), fs::create_dir_all)?;
                io::copy(&mut place.open(OFlags::RDONLY)?, &mut File::create_new(to)?)?;
            }
        }
        Ok(())
    }

    /// Compares the sorted `changes` of the twin with the server, which has changed what has a ctime from `departed_ns` on.
    /// The `winner` gets the `units` of an earlier plan whole, so `changes` must list all that is in them.
    pub fn plan(
        &self,
        changes: &[Change],
        departed_ns: i64,
        (winner, units): (Option<Side>, &BTreeSet<Vec<u8>>),
    ) -> io::Result<Plan> {
        let (mut plan, mut skipped) = (Plan::default(), Vec::<&[u8]>::new());
        let mut losers = BTreeSet::<&[u8]>::new();
        for unit in units {
            match winner {
                Some(Side::Twin) => self.replace_whole(unit, changes, &mut plan.steps)?,
                _ if !unit.is_empty() => _ = losers.insert(unit),
                _ => {
                    let all = changes.iter().map(|change| &change.path[..]);
                    losers.extend(all.filter(|path| !path.contains(&b'/')));
                }
            }
        }
        let mut directories = BTreeSet::<&Path>::new();
        for change @ Change { path, base, now } in changes {
            if is_in_unit(path, units) || skipped.iter().any(|above| is_below(path, above)) {
                continue;
            }
            let place = Place::find(&self.tree, path)?;
            let home = Attributes::at(place.as_ref())?;
            let mut step = Step {
                path: path.clone(),
                replaced: home.map(|(own, _)| own),
                is_directory: now.map(|now| now.is_directory()),
                ..Step::default()
            };
            let has_parent = place.is_some()
                || path_of(path)
                    .parent()
                    .is_some_and(|parent| directories.contains(parent));
            let is_unchanged = is_as_departed(home, *base, departed_ns);
            let is_free = match (home.map(|(own, _)| own), now) {
                (None, None) => continue,
                _ if !has_parent => false,
                (Some(own), Some(now))
                    if own.is_directory() && now.is_directory() && !is_unchanged =>
                {
                    // Both have made it, or have made the same of it.
                    if base.is_none_or(|base| !base.is_directory()) || own == *now {
                        continue;
                    }
                    false
                }
                (Some(own), Some(now)) if own.is_directory() && !now.is_directory() => {
                    is_unchanged && self.is_emptied(change, changes)?
                }
                (Some(own), Some(now))
                    if own.is_file()
                        && now.is_file()
                        && is_log(&self.point.join(path_of(path))) =>
                {
                    // One that has shrunk has been rotated.
                    let common = base.filter(|base| base.is_file() && base.size <= own.size);
                    step.appends = Some((now.size, common.map_or(0, |base| base.size)));
                    true
                }
                _ => is_unchanged || is_fence(&self.point.join(path_of(path))),
            };
            let is_of_daemon = [base, now]
                .into_iter()
                .flatten()
                .any(|own| SYSTEM_UIDS.contains(&own.uid));
            let unit = (!is_free)
                .then(|| self.unit_around(path, is_of_daemon))
                .transpose()?
                .flatten();
            let winner = winner.filter(|_| unit.is_none());
            plan.units.extend(unit);
            match winner.filter(|_| !is_free) {
                None if is_free => {}
                Some(Side::Twin) => step.replaced = None,
                _ => {
                    plan.conflicts
                        .extend(winner.is_none().then(|| self.point.join(path_of(path))));
                    // Of two directories, only the attributes conflict.
                    let sides = [step.replaced, *now];
                    if !sides
                        .iter()
                        .all(|own| own.is_some_and(|own| own.is_directory()))
                    {
                        skipped.push(path);
                        losers.extend(winner.and(*now).map(|_| &path[..]));
                    }
                    continue;
                }
            }
            directories.extend((step.is_directory == Some(true)).then(|| path_of(path)));
            plan.steps.push(step);
        }
        for path in losers {
            plan.steps.push(Step {
                path: self.with_parent(path, &directories)?.to_vec(),
                is_directory: Some(false),
                has_lost: true,
                ..Step::default()
            });
        }
        plan.steps.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(plan)
    }

    /// Returns `path`, or else the outermost directory around it that the server lacks, and that is none of the `planned`.
    fn with_parent<'a>(&self, path: &'a [u8], planned: &BTreeSet<&Path>) -> io::Result<&'a [u8]> {
        for (end, _) in path.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
            let above = Attributes::at(Place::find(&self.tree, &path[..end])?.as_ref())?;
            if !above.is_some_and(|(own, _)| own.is_directory())
                && !planned.contains(path_of(&path[..end]))
            {
                return Ok(&path[..end]);
            }
        }
        Ok(path)
    }

    /// Returns the outermost directory of a system account around `path`. If `is_of_daemon`, one that the server has removed counts.
    fn unit_around(&self, path: &[u8], is_of_daemon: bool) -> io::Result<Option<Vec<u8>>> {
        if SYSTEM_UIDS.contains(&rustix::fs::fstat(&self.tree)?.st_uid) {
            return Ok(Some(Vec::new()));
        }
        for (end, _) in path.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
            let above = Attributes::at(Place::find(&self.tree, &path[..end])?.as_ref())?;
            let above = above.map(|(own, _)| own).filter(Attributes::is_directory);
            if above.map_or(is_of_daemon, |own| SYSTEM_UIDS.contains(&own.uid)) {
                return Ok(Some(path[..end].to_vec()));
            }
        }
        Ok(None)
    }

    /// Completes the `units` of each of `trees`, since a daemon's directory may have mounts in it.
    pub fn join_units(trees: &[Self], units: &mut [BTreeSet<Vec<u8>>]) -> io::Result<()> {
        let pairs =
            (0..trees.len()).flat_map(|outer| (0..trees.len()).map(move |inner| (outer, inner)));
        let mut around = Vec::new();
        for (outer, inner) in pairs.filter(|(outer, inner)| outer != inner) {
            if let Ok(point) = trees[inner].point.strip_prefix(&trees[outer].point) {
                let unit = trees[outer].unit_around(point.as_os_str().as_encoded_bytes(), false)?;
                around.extend(unit.map(|unit| (outer, unit, inner)));
            }
        }
        for (outer, unit, inner) in &around {
            if !units[*inner].is_empty() {
                units[*outer].insert(unit.clone());
            }
        }
        for (outer, unit, inner) in &around {
            if units[*outer].contains(unit) {
                units[*inner] = BTreeSet::from([Vec::new()]);
            }
        }
        Ok(())
    }

    /// Adds the steps that set `path` aside for the twin's. What is fixed stays, so the directories around that go entry by entry.
    fn replace_whole(
        &self,
        path: &[u8],
        changes: &[Change],
        steps: &mut Vec<Step>,
    ) -> io::Result<()> {
        let whole = self.point.join(path_of(path));
        if !path.is_empty() && self.fixed.contains(&whole) {
            return Ok(());
        }
        let present = || {
            changes
                .iter()
                .filter(|change| change.now.is_some())
                .map(|change| path_of(&change.path))
        };
        let has_fixed = self.fixed.iter().any(|fixed| fixed.starts_with(&whole));
        let directory = match path {
            [] => Some(File::open(procfs::path::own_fd(self.tree.as_raw_fd()))?),
            _ => Place::find(&self.tree, path)?
                .filter(|_| has_fixed)
                .map_or(Ok(None), |place| {
                    place.open(OFlags::DIRECTORY).unless_gone()
                })?,
        };
        let Some(directory) = directory else {
            steps.push(Step {
                path: path.to_vec(),
                is_directory: present().any(|own| own == path_of(path)).then_some(false),
                ..Step::default()
            });
            return Ok(());
        };
        let of_twin = present().filter(|own| own.parent() == Some(path_of(path)));
        let mut entries = BTreeSet::from_iter(of_twin.map(Path::to_owned));
        for entry in fs::read_dir(procfs::path::own_fd(directory.as_raw_fd()))? {
            entries.insert(path_of(path).join(entry?.file_name()));
        }
        entries.iter().try_for_each(|entry| {
            self.replace_whole(entry.as_os_str().as_encoded_bytes(), changes, steps)
        })
    }

    /// Returns the server's path of a file that was `base` at the departure, if the server has changed that. A log only gets its lines.
    pub fn if_changed(
        &self,
        Change { path, base, .. }: &Change,
        departed_ns: i64,
    ) -> io::Result<Option<PathBuf>> {
        let home = Attributes::at(Place::find(&self.tree, path)?.as_ref())?;
        let whole = self.point.join(path_of(path));
        let is_kept = is_as_departed(home, *base, departed_ns) || home.is_some() && is_log(&whole);
        Ok((!is_kept).then_some(whole))
    }

    /// Returns whether `changes` delete all that the server has below the directory of `change`.
    fn is_emptied(&self, change: &Change, changes: &[Change]) -> io::Result<bool> {
        let root = procfs::path::own_fd(self.tree.as_raw_fd());
        let below = Snapshot::take(root.as_ref(), &change.path, &|_| false)?;
        let is_deleted = |path: Vec<u8>| {
            changes
                .binary_search_by(|other| other.path.cmp(&path))
                .is_ok()
        };
        Ok(below.into_paths().all(is_deleted))
    }

    /// Fails unless the staging directory has each of `changes` as the twin has it.
    pub fn verify(&self, changes: &[Change]) -> io::Result<()> {
        let staged = self.open_staged()?;
        for Change { path, now, .. } in changes.iter().filter(|change| change.now.is_some()) {
            if Attributes::at(Place::find(&staged, path)?.as_ref())?.map(|(own, _)| own) != *now {
                let path = self.point.join(path_of(path));
                return Err(io::Error::other(format!(
                    "{} has not arrived as it is in the twin",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    /// Carries out `steps` durably, and returns the paths that it has set aside. After an interruption it can be repeated.
    pub fn apply(&self, steps: &[Step]) -> io::Result<Vec<PathBuf>> {
        let (staged, mut set_aside) = (self.open_staged()?, Vec::new());
        let deletions = steps
            .iter()
            .rev()
            .filter(|step| step.is_directory.is_none());
        for step in deletions.chain(steps.iter().filter(|step| step.is_directory.is_some())) {
            let path = self.point.join(path_of(&step.path));
            let located = |error: io::Error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            };
            self.take(&staged, step, &mut set_aside).map_err(located)?;
        }
        rustix::fs::syncfs(&staged)?;
        Ok(set_aside)
    }

    fn take(&self, staged: &OwnedFd, step: &Step, set_aside: &mut Vec<PathBuf>) -> io::Result<()> {
        let from = Place::find(staged, &step.path)?;
        let (from, to) = match (step.is_directory, Place::find(&self.tree, &step.path)?) {
            (None, None) => return Ok(()),
            (None, Some(to)) => return self.clear(&to, step, set_aside).map(drop),
            // An earlier attempt has moved it.
            _ if Attributes::at(from.as_ref())?.is_none() => return Ok(()),
            (_, Some(to)) => (from.ok_or(io::ErrorKind::NotFound)?, to),
            (_, None) => {
                // The server has removed a parent.
                let parent = path_of(&step.path)
                    .parent()
                    .ok_or(io::ErrorKind::InvalidInput)?;
                let parent = Step {
                    path: parent.as_os_str().as_encoded_bytes().to_vec(),
                    is_directory: Some(true),
                    ..Step::default()
                };
                self.take(staged, &parent, set_aside)?;
                return self.take(staged, step, set_aside);
            }
        };
        if step.has_lost {
            let mut to = to;
            for name in names_beside(path_of(&step.path), OF_TWIN) {
                to.path.set_file_name(name);
                if Attributes::at(Some(&to))?.is_none() {
                    break;
                }
            }
            let name = to.path.file_name().unwrap_or_default();
            set_aside.push(self.point.join(path_of(&step.path)).with_file_name(name));
            return from.move_to(&to);
        }
        let home = Attributes::at(Some(&to))?.map(|(own, _)| own);
        if step.is_directory == Some(true) {
            if !home.is_some_and(|own| own.is_directory()) {
                self.clear(&to, step, set_aside)?;
                DirBuilder::new().mode(0o700).create(&to.path)?;
            }
            return pmig_replica::copy_attributes(
                &from.open(OFlags::DIRECTORY)?,
                &to.open(OFlags::DIRECTORY)?,
            );
        }
        let mut step = step.clone();
        if let Some((size, offset)) = step
            .appends
            .filter(|_| home.is_some_and(|own| own.is_file()))
        {
            step.replaced = home;
            if home.is_some_and(|own| own.size > offset) {
                let (mut lines, mut log) = (to.open(OFlags::RDONLY)?, from.open(OFlags::WRONLY)?);
                log.set_len(size)?;
                log.seek(SeekFrom::End(0))?;
                lines.seek(SeekFrom::Start(offset))?;
                io::copy(&mut lines, &mut log)?;
                log.sync_all()?;
            }
        }
        let locks = self.clear(&to, &step, set_aside)?;
        // A directory that is left has entries of the server's.
        if Attributes::at(Some(&to))?.is_some() {
            self.put_aside(&to, &step, set_aside)?;
        }
        from.move_to(&to)?;
        if !locks.is_empty() && Attributes::at(Some(&to))?.is_some_and(|(own, _)| own.is_file()) {
            let file = to.open(OFlags::RDONLY)?;
            rustix::fs::ioctl_setflags(&file, rustix::fs::ioctl_getflags(&file)? | locks)?;
        }
        Ok(())
    }

    /// Removes what `step` replaces, and sets anything else aside. A directory stays while it has entries. Returns the chattr flags
    /// that have protected the file.
    fn clear(
        &self,
        place: &Place,
        step: &Step,
        set_aside: &mut Vec<PathBuf>,
    ) -> io::Result<IFlags> {
        let Some((home, _)) = Attributes::at(Some(place))? else {
            return Ok(IFlags::empty());
        };
        if step.replaced != Some(home) {
            return self
                .put_aside(place, step, set_aside)
                .map(|()| IFlags::empty());
        }
        let removed = match home.is_directory() {
            true => fs::remove_dir(&place.path),
            false => fs::remove_file(&place.path),
        };
        match removed.unless_gone() {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(IFlags::empty()),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && home.is_file() => {
                let file = place.open(OFlags::RDONLY)?;
                let (flags, locks) = (
                    rustix::fs::ioctl_getflags(&file)?,
                    IFlags::APPEND | IFlags::IMMUTABLE,
                );
                rustix::fs::ioctl_setflags(&file, flags - locks)?;
                fs::remove_file(&place.path).map(|()| flags & locks)
            }
            removed => removed.map(|_| IFlags::empty()),
        }
    }

    fn put_aside(
        &self,
        place: &Place,
        step: &Step,
        set_aside: &mut Vec<PathBuf>,
    ) -> io::Result<()> {
        let name = self::set_aside(&place.path)?;
        set_aside.push(self.point.join(path_of(&step.path)).with_file_name(name));
        Ok(())
    }
}
