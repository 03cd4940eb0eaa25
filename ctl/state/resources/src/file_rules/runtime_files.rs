// SPDX-License-Identifier: GPL-2.0
//! Finds what a service has in `/run` and has closed: PID files, its `RuntimeDirectory=`, and what its accounts own.
//!
//! The survey searches `/run`. The freeze looks only where that has found something.

use crate::engine::resource::Leftover;
use crate::siblings::census::FrozenGroup;
use pmig_files::held::HeldFile;
use pmig_files::stale_copies::capture::follower;
use pmig_host::paths::path_of;
use pmig_host::symlinks;
use pmig_host::symlinks::Parent;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::file_rules::runtime_files;
use pmig_image::file_rules::Claim;
use pmig_image::file_rules::Ownership;
use pmig_image::file_rules::RuntimeFile;
use pmig_image::file_rules::RuntimeKind;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::restore::runtime_directories;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_wire::file::open;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// What is in these belongs to the host, whoever owns it.
const OF_THE_HOST: [&str; 8] = [
    "credentials",
    "log",
    "media",
    "pmig",
    "screen",
    "systemd",
    "udev",
    "user",
];
/// How many levels of foreign directories are searched, as for `/run/lock/NAME/FILE`.
const DEPTH: usize = 3;
const MAX_PID_FILE_BYTES: u64 = 1024;

/// Tells a capture what its survey has found.
pub fn inherit(tree: &mut Tree, survey: &Tree) {
    tree.file_rules.runtime = runtime_files(survey).to_vec();
}

pub(super) fn describe(tree: &mut Tree, mode: CaptureMode) -> io::Result<()> {
    let unit = data::workload(tree).and_then(|workload| workload.unit.as_deref());
    let Some(unit) = unit.filter(|_| tree.is_plain_service() && !tree.copied.is_checkpoint) else {
        return Ok(());
    };
    let declared = match mode {
        CaptureMode::Running => {
            let pids = Vec::from_iter(tree.processes.iter().map(|image| image.host_pid()));
            let named = Path::new("/run").join(unit.trim_end_matches(".service"));
            let is_own =
                setns::outside(|| has_only_pid_files_of(&named, &pids)).unless_unreadable()?;
            let mut declared = setns::outside(|| runtime_directories(unit))?;
            declared.extend((is_own == Some(true)).then_some(named));
            declared
        }
        CaptureMode::Frozen => {
            let surveyed = runtime_files(tree).iter();
            let declared = surveyed.filter(|file| file.kind == RuntimeKind::Directory(Claim::Unit));
            declared
                .map(|file| path_of(&file.path).to_owned())
                .collect()
        }
    };
    let shared_users = match mode {
        CaptureMode::Running => setns::outside(|| users_outside(unit))?,
        CaptureMode::Frozen => {
            let contested = runtime_files(tree).iter().filter(|file| file.is_contested);
            contested.map(|file| file.ownership.uid).collect()
        }
    };
    describe_below(tree, Path::new("/run"), &declared, &shared_users, mode)
}

/// Returns whether `directory` is root's and has PID files, all of `pids`. If it has the unit's name, it then counts as its
/// `RuntimeDirectory=`.
pub fn has_only_pid_files_of(directory: &Path, pids: &[u32]) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(directory)?;
    if !metadata.is_dir() || metadata.uid() != 0 || metadata.mode() & 0o022 != 0 {
        return Ok(false);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            found.extend(read_pid_file(&entry.path())?);
        }
    }
    Ok(!found.is_empty() && found.iter().all(|(pid, _)| pids.contains(pid)))
}

/// Returns the effective UIDs of the processes that are not in `unit`.
fn users_outside(unit: &str) -> io::Result<HashSet<u32>> {
    let mut users = HashSet::new();
    for pid in procfs::tasks::processes()? {
        let pid = pid?;
        let task = fs::metadata(procfs::path::task(pid)).unless_unreadable()?;
        let Some(uid) = task
            .map(|task| task.uid())
            .filter(|uid| !users.contains(uid))
        else {
            continue;
        };
        let cgroups = procfs::cgroup::read(pid).unless_unreadable()?;
        let cgroup = cgroups.and_then(|cgroups| procfs::cgroup::path_in(&cgroups, ""));
        if cgroup.is_some_and(|cgroup| cgroup.split('/').all(|name| name != unit)) {
            users.insert(uid);
        }
    }
    Ok(users)
}

pub fn describe_below(
    tree: &mut Tree,
    run: &Path,
    declared: &[PathBuf],
    shared_users: &HashSet<u32>,
    mode: CaptureMode,
) -> io::Result<()> {
    let named = || tree.files.iter().filter(|of| of.can_be_offered());
    let mut inodes: HashSet<_> = named()
        .map(|of| (of.file.device.get(), of.file.inode.get()))
        .collect();
    let surveyed = runtime_files(tree).iter().map(|file| path_of(&file.path));
    let search = Search {
        tree,
        run,
        declared,
        shared_users,
        devices: [run, &run.join("lock")]
            .map(|path| fs::metadata(path).ok().map(|found| found.dev())),
        users: tree
            .processes
            .iter()
            .map(|image| image.file_user().0)
            .filter(|uid| *uid != 0)
            .collect(),
        open: named().map(|of| path_of(&of.path)).collect(),
        written: named()
            .filter(|of| of.is_writable() && !of.has(open::FOLLOWS))
            .map(|of| path_of(&of.path))
            .collect(),
        surveyed: (mode == CaptureMode::Frozen).then(|| surveyed.collect()),
    };
    let mut found = search.list(run, Claim::Entries, 1)?;
    if mode == CaptureMode::Frozen {
        let of_siblings = FrozenGroup::files_of_siblings(tree);
        found.retain(|file| {
            !of_siblings.contains(&file.path) || search.open.contains(path_of(&file.path))
        });
    }
    for file in found
        .iter()
        .filter(|file| file.kind == RuntimeKind::Offered)
    {
        let status = hold(&file.path)
            .and_then(|held| held.status())
            .unless_gone()?;
        if let Some(status) = status.filter(|status| inodes.insert((status.device, status.inode))) {
            let id = tree.files.last().map_or(1, |of| of.id().saturating_add(1));
            tree.files.push(follower(id, file.path.clone(), &status));
        }
    }
    tree.file_rules.runtime = found;
    Ok(())
}

struct Search<'a> {
    tree: &'a Tree,
    run: &'a Path,
    declared: &'a [PathBuf],
    /// The file systems that it enters.
    devices: [Option<u64>; 2],
    users: HashSet<u32>,
    shared_users: &'a HashSet<u32>,
    open: HashSet<&'a Path>,
    written: HashSet<&'a Path>,
    surveyed: Option<HashSet<&'a Path>>,
}

impl Search<'_> {
    fn list(&self, directory: &Path, claim: Claim, depth: usize) -> io::Result<Vec<RuntimeFile>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let bytes = path.as_os_str().as_bytes();
            let is_new = self
                .surveyed
                .as_ref()
                .is_some_and(|known| !known.contains(&*path));
            let is_skipped = (claim == Claim::Entries && is_new)
                || (depth == 1 && OF_THE_HOST.iter().any(|name| path.ends_with(name)))
                || !self.tree.is_hosts(bytes)
                || data::is_replicated(self.tree, bytes);
            if !is_skipped {
                found.extend(
                    self.visit(&path, claim, depth)
                        .unless_unreadable()?
                        .unwrap_or_default(),
                );
            }
        }
        Ok(found)
    }

    /// Returns the target of a symlink, without a detour out of `/run` and back. php-fpm's `ExecStartPost=` makes one through
    /// `/etc/alternatives`, which the destination lacks.
    fn target_of(&self, link: &Path) -> io::Result<Vec<u8>> {
        let target = fs::read_link(link)?;
        if target.is_absolute() && !target.starts_with(self.run) {
            match symlinks::resolve(link.as_os_str().as_bytes(), true) {
                Ok(end) if path_of(&end).starts_with(self.run) => return Ok(end),
                Err(error)
                    if !matches!(
                        error.raw_os_error(),
                        Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP | libc::EACCES)
                    ) =>
                {
                    return Err(error)
                }
                _ => {}
            }
        }
        Ok(target.into_os_string().into_vec())
    }

    /// Returns what belongs to the service at and below `path`.
    fn visit(&self, path: &Path, around: Claim, depth: usize) -> io::Result<Vec<RuntimeFile>> {
        let metadata = fs::symlink_metadata(path)?;
        let claim = if self
            .declared
            .iter()
            .any(|directory| path.starts_with(directory))
        {
            Claim::Unit
        } else if self.users.contains(&metadata.uid()) {
            Claim::Account
        } else {
            Claim::Entries
        };
        let (is_own, mut below) = (claim != Claim::Entries, Vec::new());
        let kind = match metadata.mode() & libc::S_IFMT {
            _ if !self.devices.contains(&Some(metadata.dev())) => None,
            libc::S_IFDIR if is_own || depth < DEPTH => {
                below = self.list(path, claim, depth + 1)?;
                (is_own || !below.is_empty()).then_some(RuntimeKind::Directory(claim))
            }
            libc::S_IFLNK if is_own || around != Claim::Entries => {
                Some(RuntimeKind::Symlink(self.target_of(path)?))
            }
            libc::S_IFREG if self.open.contains(path) => {
                // A daemon may keep its PID file open, to hold a lock on it.
                let is_pid_file = self.written.contains(path)
                    && path.extension().is_some_and(|ending| ending == "pid");
                (is_own || is_pid_file).then_some(RuntimeKind::Offered)
            }
            libc::S_IFREG => match read_pid_file(path)? {
                Some((pid, rest)) => {
                    let mut processes = self.tree.processes.iter();
                    let process = processes
                        .find(|image| image.host_pid() == pid || (is_own && image.pid() == pid));
                    process.map(|image| RuntimeKind::PidFile(image.pid(), rest))
                }
                None => is_own.then_some(RuntimeKind::Offered),
            },
            _ => None,
        };
        let file = kind.map(|kind| RuntimeFile {
            path: path.as_os_str().as_bytes().to_vec(),
            ownership: Ownership::from(&metadata),
            kind,
            is_contested: claim == Claim::Account
                && self.shared_users.contains(&metadata.uid())
                && !self.written.contains(path),
        });
        Ok(file.into_iter().chain(below).collect())
    }
}

/// The service's account may have swapped one of its directories for a symlink.
fn hold(path: &[u8]) -> io::Result<HeldFile> {
    HeldFile::at(&Parent::of(path)?.reach(path))
}

/// Returns the PID in the first line of a PID file or lock file, and the text after it.
pub(super) fn read_pid_file(path: &Path) -> io::Result<Option<(u32, String)>> {
    let name = path.as_os_str().as_bytes();
    if !name.ends_with(b"pid") && !name.ends_with(b"lock") {
        return Ok(None);
    }
    let Some(file) = hold(name).unless_gone()? else {
        return Ok(None);
    };
    parse_pid_file(file.read()?)
}

/// Like [`read_pid_file`], for an open file.
pub(super) fn parse_pid_file(file: impl Read) -> io::Result<Option<(u32, String)>> {
    let mut bytes = Vec::new();
    let length = file.take(MAX_PID_FILE_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8(bytes)
        .ok()
        .filter(|_| (length as u64) < MAX_PID_FILE_BYTES);
    Ok(text.and_then(|text| {
        let (first, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
        Some((first.trim().parse().ok()?, rest.to_owned()))
    }))
}

/// The PID files of a service that has left, with their host PIDs. Other processes will get those.
#[derive(Debug)]
pub(super) struct PidFiles(Vec<(Vec<u8>, u32)>);

impl PidFiles {
    pub(super) fn of(tree: &Tree) -> Self {
        let pid_file = |file: &RuntimeFile| match file.kind {
            RuntimeKind::PidFile(pid, _) => Some((
                file.path.clone(),
                tree.processes.get(tree.place_of(pid)?)?.host_pid(),
            )),
            _ => None,
        };
        Self(runtime_files(tree).iter().filter_map(pid_file).collect())
    }
}

impl Leftover for PidFiles {
    fn remove(&mut self) {
        for (path, pid) in self.0.drain(..) {
            let removed = setns::outside(|| {
                let parent = Parent::of(&path)?;
                match read_pid_file(&parent.reach(&path))? {
                    Some((found, _)) if found == pid => fs::remove_file(parent.reach(&path)),
                    _ => Ok(()),
                }
            });
            if let Err(error) = removed.unless_gone() {
                tracing::warn!(%error, path = %path_of(&path).display(), "cannot remove a PID file");
            }
        }
    }
}
