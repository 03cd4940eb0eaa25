// SPDX-License-Identifier: GPL-2.0
//! Searches the local disks for data that no rule has claimed, such as that at a computed path.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::discovered::Discovery;
use crate::dpkg::Lists;
use crate::evidence::Evidence;
use crate::host::Host;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::service::Service;
use crate::system_files;
use crate::system_files::Signs;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// How many entries one pass reads of all trees together.
const MAX_ENTRIES: usize = if cfg!(test) { 2_000 } else { 200_000 };
/// These are made again.
const DISPENSABLE: [&str; 6] = [
    "/swap.img",
    "/swapfile",
    "/var/.updated",
    "/var/backups",
    "/var/cache",
    "/var/lib/shells.state",
];
/// Only what a service's own account has written there counts.
const SCRATCH: [&str; 2] = ["/tmp", "/var/tmp"];
/// Begins the directories of `PrivateTmp=`, which move with their service.
const PRIVATE_TMP: &str = "systemd-private-";
const REASON: &str = "its account has files there";
/// What a login leaves in a home, besides the histories of interactive programs.
#[rustfmt::skip]
const OF_A_LOGIN: [&str; 12] = [
    ".Xauthority", ".bash_logout", ".bashrc", ".cache", ".face", ".lesshst", ".profile", ".selected_editor", ".ssh",
    ".sudo_as_admin_successful", ".viminfo", ".wget-hsts",
];
/// Marks the name of what an administrator has downloaded or packed, and left lying.
const ARCHIVES: [&str; 5] = ["deb", "iso", "tar", "tgz", "zip"];

/// An outermost directory or file that may be data.
struct Area {
    path: PathBuf,
    is_packaged: bool,
    /// Whether it is one of [`SCRATCH`].
    is_scratch: bool,
    files: Vec<DataFile>,
    /// Whether all entries were read. `None` if the caller may not read them.
    is_complete: Option<bool>,
}

/// A regular file. An empty one counts only if it is the [`Reader`]'s own, as a marker or a lock is.
struct DataFile {
    path: PathBuf,
    uid: u32,
    is_empty: bool,
    mtime: i64,
    atime: i64,
}

impl DataFile {
    fn new((path, inode): (PathBuf, Metadata)) -> Self {
        Self {
            path,
            uid: inode.uid(),
            is_empty: inode.len() == 0,
            mtime: inode.mtime(),
            atime: inode.atime(),
        }
    }
}

/// The IDs for which the search is made.
#[derive(Default)]
struct Reader {
    uids: BTreeSet<u32>,
}

impl Reader {
    /// A daemon that has unprivileged workers leaves its content to them.
    fn of(service: &Service<'_>) -> Self {
        let has_workers = service.processes.iter().any(|process| process.uid != 0);
        let mut reader = Self::default();
        for process in &service.processes {
            if process.uid != 0 || !has_workers {
                reader.uids.insert(process.uid);
            }
        }
        reader
    }

    fn is_root(&self) -> bool {
        self.uids.contains(&0)
    }

    fn may_enter(&self, directory: &Metadata) -> bool {
        self.is_root() || self.uids.contains(&directory.uid()) || directory.mode() & 0o011 != 0
    }

    /// Returns whether `uid` is an unprivileged one of its own.
    fn is_account(&self, uid: u32) -> bool {
        uid != 0 && self.uids.contains(&uid)
    }
}

/// Returns `None` for what an unprivileged caller may not read.
fn permitted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the path of each [`Area`], and whether that is a directory.
fn outermost(host: &Host) -> io::Result<BTreeMap<PathBuf, bool>> {
    let (mut found, mut pending) = (
        BTreeMap::new(),
        vec![PathBuf::from("/"), "/usr/local/var".into()],
    );
    while let Some(path) = pending.pop() {
        let class = classify(&path);
        if class == Class::Host
            || is_configuration(&path)
            || DISPENSABLE
                .iter()
                .chain(&SCRATCH)
                .any(|other| path.starts_with(other))
        {
            continue;
        }
        let target = permitted(host.resolve(&path))?.flatten();
        let Some(target) = target.filter(|target| target.links.is_empty()) else {
            continue;
        };
        let inode = &target.metadata;
        let is_data_file = inode.is_file() && class == Class::Data;
        if !inode.is_dir() && !is_data_file {
            continue;
        }
        if class == Class::Data || path == Path::new("/root") {
            let is_writable = host
                .mounts
                .holder(&path)
                .is_none_or(|mount| mount.is_writable());
            found.extend(is_writable.then_some((path, inode.is_dir())));
        } else {
            pending.extend(permitted(host.children(&path))?.unwrap_or_default());
        }
    }
    Ok(found)
}

impl Area {
    /// Reads up to `limit` entries, breadth first. Returns whether those were all.
    fn search(
        &mut self,
        host: &Host,
        limit: usize,
        reader: &Reader,
        is_claimed: &dyn Fn(&Path) -> bool,
    ) -> io::Result<bool> {
        // What root keeps there is the state of the operating system, or of a service that runs as root.
        let skips_root =
            self.is_packaged && !reader.is_root() && !self.path.starts_with("/var/www");
        let mut pending = VecDeque::from([self.path.clone()]);
        for _ in 0..limit {
            let Some(path) = pending.pop_front() else {
                break;
            };
            if is_claimed(&path)
                || name_of(&path).starts_with(".pmig-")
                || self.is_scratch
                    && (name_of(&path).starts_with(PRIVATE_TMP) || classify(&path) == Class::Host)
                || host.is_foreign_mount(&path)?
            {
                continue;
            }
            let Some(inode) = host.lstat(&path)? else {
                continue;
            };
            let uid = inode.uid();
            let counts = reader.is_account(uid)
                || !self.is_scratch && inode.len() > 0 && (uid != 0 || !skips_root);
            if inode.is_dir() {
                pending.extend(host.children(&path)?);
            } else if inode.is_file() && counts {
                self.files.push(DataFile::new((path, inode)));
            }
        }
        Ok(pending.is_empty())
    }

    /// Returns the directories above `file` that have nothing `known` in them, innermost first.
    fn around<'a>(&self, file: &'a Path, known: &[&Path]) -> Vec<&'a Path> {
        let is_free = |directory: &&Path| {
            directory.starts_with(&self.path)
                && !matches!(classify(directory), Class::Parent | Class::Communal)
                && !known.iter().any(|path| path.starts_with(directory))
        };
        file.ancestors().skip(1).take_while(is_free).collect()
    }

    /// Returns the outermost free path of a `file` of root or of a person, unless something else accounts for that file.
    ///
    /// Code that no package has may compute any path, at any later time. So no timestamp can clear a file.
    fn unaccounted<'a>(
        &self,
        host: &Host,
        file: &'a DataFile,
        evidence: &Evidence<'_>,
        known: &[&Path],
    ) -> io::Result<Option<&'a Path>> {
        let around = self.around(&file.path, known);
        let outermost = around.last().copied().unwrap_or(&file.path);
        let is_of_login = file.path.iter().filter_map(OsStr::to_str).any(|name| {
            OF_A_LOGIN.contains(&name) || name.starts_with('.') && name.ends_with("_history")
        });
        let mut extensions = name_of(&file.path).split('.').skip(1);
        let is_loose_archive =
            around.is_empty() && extensions.any(|extension| ARCHIVES.contains(&extension));
        // Its scripts may have made a directory that it does not list, as a web server's do.
        let is_of_package = self.is_packaged && !self.path.starts_with("/var/www")
            || file.path.starts_with("/var/www/html")
            || self.path.starts_with("/var")
                && evidence.lists.files(name_of(&self.path)).next().is_some();
        let is_cleared = evidence.precedes_visit(file.mtime)
            || file.is_empty
            || is_of_login
            || is_loose_archive
            || is_of_package;
        if is_cleared || !evidence.may_be_its(around.first().unwrap_or(&outermost)) {
            return Ok(None);
        }
        // A system account's directory is its daemon's.
        let owner = host.lstat(outermost)?.map(|inode| inode.uid());
        Ok(owner
            .filter(|uid| *uid == 0 || LOGIN_UIDS.contains(uid))
            .map(|_| outermost))
    }

    /// Returns the path to claim if `file`, which has one of the service's UIDs, is plausibly its data.
    fn claim<'a>(
        &self,
        host: &Host,
        file: &'a DataFile,
        evidence: &Evidence<'_>,
        known: &[&Path],
    ) -> io::Result<Option<&'a Path>> {
        let (uid, path) = (file.uid, file.path.as_path());
        let (mut around, is_recent) = (self.around(path, known), evidence.is_recent(file.mtime));
        if LOGIN_UIDS.contains(&uid) || !evidence.service.runs_as(uid) {
            around.retain(|directory| {
                host.accounts
                    .iter()
                    .all(|account| account.home != *directory)
            });
            let is_named = |directory: &&Path| {
                evidence.is_namesake(directory) && (is_recent || !self.is_packaged)
            };
            let people = host
                .accounts
                .iter()
                .filter(|account| LOGIN_UIDS.contains(&account.uid));
            let in_home = people
                .map(|account| &*account.home)
                .chain(["/home", "/root"].map(Path::new))
                .find_map(|home| path.strip_prefix(home).ok());
            // Each login writes hidden files in a home, and timers write in the directories of packages.
            let is_hidden = |name: &OsStr| name.as_encoded_bytes().starts_with(b".");
            let is_routine = in_home.is_some_and(|rest| rest.iter().any(is_hidden))
                || self.is_packaged && !self.path.starts_with("/var/www");
            let is_used = match is_recent {
                true => evidence.has_written(),
                // An earlier run has written it, and this one has loaded it. Even `relatime` records that first read.
                false => evidence.is_at_start(file.atime),
            };
            let is_unexplained =
                is_used && !is_routine && evidence.may_be_its(around.first().unwrap_or(&path));
            let is_written =
                |path: &&Path| is_unexplained || is_recent && evidence.is_compiled_in(path);
            let named = around.iter().copied().find(is_named);
            let mut inner = around.first().copied().into_iter().chain([path]);
            return Ok(named
                .or_else(|| inner.find(is_written))
                .filter(|_| !file.is_empty));
        }
        let is_anothers = self.is_packaged
            && (evidence.is_shared(uid) || !evidence.lists.owners(path).is_empty());
        let is_its = match self.is_scratch || file.is_empty || is_anothers {
            true => {
                is_recent
                    && (evidence.has_own_code || !evidence.is_shared(uid))
                    && !(self.is_scratch && file.is_empty)
            }
            false => true,
        };
        let mut claimed = around.first().copied().unwrap_or(path);
        for directory in around.into_iter().filter(|_| is_its) {
            if host
                .lstat(directory)?
                .is_some_and(|inode| inode.uid() == uid)
            {
                claimed = directory;
            }
        }
        Ok(is_its.then_some(claimed))
    }
}

/// Each of the `passes` divides [`MAX_ENTRIES`] among the trees that the one before has not finished.
fn areas(
    host: &Host,
    lists: &Lists,
    reader: &Reader,
    passes: usize,
    is_claimed: &dyn Fn(&Path) -> bool,
) -> io::Result<Vec<Area>> {
    let (mut paths, packaged) = (outermost(host)?, lists.in_var());
    if reader.uids.iter().any(|uid| *uid != 0) {
        paths.extend(SCRATCH.map(|path| (path.into(), true)));
    }
    let mut trees = paths.values().filter(|is_directory| **is_directory).count();
    let mut areas = Vec::from_iter(paths.into_keys().map(|path| Area {
        is_packaged: packaged.contains(path.as_os_str().as_encoded_bytes()),
        is_scratch: SCRATCH.iter().any(|other| path == Path::new(other)),
        path,
        files: Vec::new(),
        is_complete: Some(false),
    }));
    let is_unfinished = |area: &Area| area.is_complete == Some(false);
    for _ in 0..passes {
        let limit = MAX_ENTRIES / trees.max(1);
        for area in areas.iter_mut().filter(|area| is_unfinished(area)) {
            area.files.clear();
            area.is_complete = permitted(area.search(host, limit, reader, is_claimed))?;
            area.files.retain(|file| {
                file.uid != 0 || !packaged.contains(file.path.as_os_str().as_encoded_bytes())
            });
        }
        trees = areas.iter().filter(|area| is_unfinished(area)).count();
    }
    Ok(areas)
}

/// Returns the areas of `/etc` and `/usr` in which `service` has files.
fn system_areas(
    host: &Host,
    lists: &Lists,
    service: &Service<'_>,
    reader: &Reader,
    is_claimed: &dyn Fn(&Path) -> bool,
) -> io::Result<Vec<Area>> {
    let signs = Signs {
        uids: reader
            .uids
            .iter()
            .copied()
            .filter(|uid| *uid != 0)
            .collect(),
        names: match reader.is_root() {
            true => service.names(),
            false => BTreeSet::new(),
        },
    };
    let area = |(path, files): (PathBuf, Vec<_>)| Area {
        is_packaged: !lists.owners(&path).is_empty(),
        is_scratch: false,
        path,
        files: files.into_iter().map(DataFile::new).collect(),
        is_complete: Some(true),
    };
    let found = system_files::search(host, lists, &signs, is_claimed)?;
    Ok(found.into_iter().map(area).collect())
}

/// See [`crate::unclaimed_data`].
pub(crate) fn of_host(host: &Host, is_claimed: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut areas = areas(host, &Lists::load(host)?, &Reader::default(), 1, is_claimed)?;
    areas.retain(|area| {
        !(area.path.ancestors().any(is_claimed)
            || (area.is_complete == Some(true) && area.files.is_empty()))
    });
    Ok(areas.into_iter().map(|area| area.path).collect())
}

/// Claims in doubt the files outside the `known` paths that are plausibly a service's. Its user's other files, and an area that
/// is too large, are a risk only for code that no package has: a packaged daemon writes where its settings say.
pub(crate) fn of_service(
    host: &Host,
    evidence: &Evidence<'_>,
    known: &[&Path],
) -> io::Result<(Vec<Claim>, Vec<Found>)> {
    let (lists, service) = (evidence.lists, evidence.service);
    let (mut claims, mut risks) = (Vec::<Claim>::new(), Vec::new());
    let reader = Reader::of(service);
    let claimed = BTreeSet::from_iter(known.iter().map(|path| path.as_os_str()));
    let is_known = |path: &Path| {
        path.ancestors()
            .any(|above| claimed.contains(above.as_os_str()))
    };
    let passes = if evidence.has_own_code { 2 } else { 1 };
    let mut areas = areas(host, lists, &reader, passes, &is_known)?;
    areas.extend(system_areas(host, lists, service, &reader, &is_known)?);
    for area in areas {
        let mut unaccounted = BTreeSet::new();
        for file in &area.files {
            let is_candidate = (reader.uids.contains(&file.uid) || service.runs_as(file.uid))
                && !evidence.holds(&file.path)
                && !claims.iter().any(|claim| claim.item.covers(&file.path));
            if !is_candidate {
                continue;
            }
            if let Some(path) = area.claim(host, file, evidence, known)? {
                let mut claim = Claim::new(path, Sign::Read, REASON);
                claim.item.doubt = Some(format!("{REASON}, but no setting names it"));
                claims.push(claim);
            } else if !area.is_scratch
                && (file.uid == 0 || LOGIN_UIDS.contains(&file.uid))
                && !file
                    .path
                    .ancestors()
                    .any(|above| unaccounted.contains(above))
            {
                unaccounted.extend(area.unaccounted(host, file, evidence, known)?);
            }
        }
        unaccounted.retain(|path| !claims.iter().any(|claim| claim.item.covers(path)));
        risks.extend(
            unaccounted
                .iter()
                .map(|path| Found::at(&DATA_UNCLAIMED, path, "its user's")),
        );
        if evidence.has_own_code
            && area.is_complete == Some(false)
            && host
                .lstat(&area.path)?
                .is_some_and(|top| reader.may_enter(&top))
        {
            risks.push(Found::at(
                &DATA_UNCLAIMED,
                &area.path,
                "too large to search",
            ));
        }
    }
    Ok((claims, risks))
}

/// Drops what a member of a group has found unclaimed, if another member claims it.
pub fn reconcile_group(members: &mut [Option<Discovery>]) {
    let items = members
        .iter()
        .flatten()
        .flat_map(|member| &member.workload.items);
    let claimed: Vec<DataItem> = items
        .filter(|item| item.reason != REASON)
        .cloned()
        .collect();
    let is_about = |note: &Found, item: &DataItem| {
        note.object
            .starts_with(&format!("{} (", item.path.display()))
    };
    for Discovery {
        workload, found, ..
    } in members.iter_mut().flatten()
    {
        let is_settled = |item: &mut DataItem| {
            item.reason == REASON && claimed.iter().any(|other| other.covers(&item.path))
        };
        for item in workload.items.extract_if(.., is_settled) {
            found.retain(|note| !is_about(note, &item));
        }
        found.retain(|note| {
            note.obstacle.code != DATA_UNCLAIMED.code
                || !claimed.iter().any(|item| is_about(note, item))
        });
    }
}
