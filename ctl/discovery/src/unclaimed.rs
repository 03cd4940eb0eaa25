// SPDX-License-Identifier: GPL-2.0
//! Searches the local disks for data that no rule has claimed, such as that at a computed path.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::dpkg::Lists;
use crate::evidence::Evidence;
use crate::host::Host;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::service::Service;
use crate::surroundings::files;
use crate::system_files;
use crate::system_files::Signs;
use nix::libc;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::surroundings::StayingFile;
use pmig_sys::xattr;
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
/// The host's plumbing and housekeeping keep their state in these entries of `/var/lib` and `/var/spool`, which differ on any two hosts.
#[rustfmt::skip]
const OF_THE_PLUMBING: [&str; 24] = [
    "NetworkManager", "PackageKit", "anacron", "apt-listchanges", "chrony", "cloud", "dhcp", "dhcpcd", "dkms", "fail2ban", "fwupd",
    "grub", "initramfs-tools", "lastlog", "logrotate", "mlocate", "ntpsec", "os-prober", "plocate", "polkit-1", "rsyslog",
    "smartmontools", "unattended-upgrades", "upower",
];
/// With their versions left out.
const INTERPRETERS: [&str; 9] = [
    "bash", "dash", "java", "lua", "node", "perl", "php", "python", "ruby",
];
/// Packages list it, but the administrator fills it.
const WEB_ROOT: &str = "/var/www";
/// Only what a service's own account has written there counts.
const SCRATCH: [&str; 2] = ["/tmp", "/var/tmp"];
/// Begins the directories of `PrivateTmp=`, which move with their service.
const PRIVATE_TMP: &str = "systemd-private-";
pub(crate) const REASON: &str = "its account has files there";
/// What only logins and interactive programs use in a home, besides their histories. `.cache` is dispensable by its definition.
#[rustfmt::skip]
const OF_A_LOGIN: [&str; 10] = [
    ".Xauthority", ".bash_logout", ".cache", ".face", ".lesshst", ".selected_editor", ".sudo_as_admin_successful", ".viminfo",
    ".wget-hsts", "authorized_keys",
];

/// An outermost directory or file that may be data.
struct Area {
    path: PathBuf,
    is_packaged: bool,
    /// Whether it is one of [`SCRATCH`].
    is_scratch: bool,
    /// Whether the service's own code names it.
    is_named: bool,
    files: Vec<DataFile>,
    /// Whether all entries were read. `None` if the caller may not read them.
    is_complete: Option<bool>,
}

/// A regular file. An empty one counts only if it is the [`Reader`]'s own, as a marker or a lock is.
struct DataFile {
    path: PathBuf,
    uid: u32,
    bytes: u64,
    mtime: i64,
    /// The rights of the [`Reader`], as the bits for others.
    rights: u32,
}

impl DataFile {
    fn new(host: &Host, path: PathBuf, inode: &Metadata, reader: &Reader) -> Self {
        Self {
            rights: reader.rights(host, &path, inode),
            path,
            uid: inode.uid(),
            bytes: inode.len(),
            mtime: inode.mtime(),
        }
    }

    fn is_empty(&self) -> bool {
        self.bytes == 0
    }
}

/// The IDs for which the search is made.
#[derive(Default)]
struct Reader {
    uids: BTreeSet<u32>,
    gids: BTreeSet<u32>,
}

impl Reader {
    /// A packaged daemon that has unprivileged workers leaves its content, and the administrator's code, to them.
    fn of(evidence: &Evidence<'_>) -> Self {
        let all = &evidence.service.processes;
        let roots = Vec::from_iter(all.iter().filter(|process| process.uid == 0));
        let main = evidence.service.main_process().map(|main| main.pid);
        let runs_own_code = |pid, program: &Path| {
            let stem = name_of(program)
                .trim_end_matches(|last: char| last == '.' || last.is_ascii_digit());
            evidence.lists.owners(program).is_empty()
                || Some(pid) != main && INTERPRETERS.contains(&stem)
        };
        let has_own_root = evidence.has_own_code
            && (!evidence.service.has_packaged_unit()
                || roots.iter().any(|root| {
                    root.program
                        .as_ref()
                        .is_some_and(|program| runs_own_code(root.pid, program))
                }));
        let mut reader = Self::default();
        for process in all {
            if process.uid != 0 || roots.len() == all.len() || has_own_root {
                reader.uids.insert(process.uid);
                reader.gids.extend(&process.gids);
            }
        }
        reader
    }

    fn is_root(&self) -> bool {
        self.uids.contains(&0)
    }

    /// Returns the rights that it may have, as the bits for others. With an ACL, the group's bits are the most that anyone gets.
    fn rights(&self, host: &Host, path: &Path, inode: &Metadata) -> u32 {
        let (group, others) = (inode.mode() >> 3 & 0o7, inode.mode() & 0o7);
        let may_have_acl = || {
            let acl = xattr::value(&*host.reach(path), "system.posix_acl_access");
            !matches!(acl, Ok(None))
        };
        if self.is_root() || self.uids.contains(&inode.uid()) {
            0o7
        } else if group & !others != 0 && (self.gids.contains(&inode.gid()) || may_have_acl()) {
            group | others
        } else {
            others
        }
    }

    fn may_enter(&self, host: &Host, path: &Path, directory: &Metadata) -> bool {
        self.rights(host, path, directory) & libc::S_IXOTH != 0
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

/// Returns whether `path` is one of [`OF_THE_PLUMBING`], and not the directory of a namesake that may be the `reader`.
fn is_of_plumbing(host: &Host, path: &Path, reader: &Reader) -> io::Result<bool> {
    let is_anothers = |uid| uid == 0 || !reader.uids.is_empty() && !reader.is_account(uid);
    let parent = path.parent().and_then(Path::to_str);
    Ok(matches!(parent, Some("/var/lib" | "/var/spool"))
        && OF_THE_PLUMBING.contains(&name_of(path))
        && host
            .lstat(path)?
            .is_some_and(|inode| is_anothers(inode.uid())))
}

/// Returns the path of each [`Area`], and whether that is a directory.
fn outermost(host: &Host, reader: &Reader) -> io::Result<BTreeMap<PathBuf, bool>> {
    let (mut found, mut pending) = (
        BTreeMap::new(),
        vec![PathBuf::from("/"), "/usr/local/var".into()],
    );
    while let Some(path) = pending.pop() {
        let class = classify(&path);
        if class == Class::Host
            || is_of_plumbing(host, &path, reader)?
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
    /// Reads up to `limit` entries, breadth first. Returns whether those were all, but for those that are unused.
    fn search(
        &mut self,
        host: &Host,
        limit: usize,
        reader: &Reader,
        [is_claimed, is_unused]: [&dyn Fn(&Path) -> bool; 2],
    ) -> io::Result<bool> {
        // What root keeps there is the state of the operating system, or of a service that runs as root.
        let skips_root = self.is_packaged
            && !(self.is_named || reader.is_root() || self.path.starts_with(WEB_ROOT));
        let mut is_reachable = true;
        for above in self.path.ancestors().skip(1) {
            is_reachable &= host
                .lstat(above)?
                .is_some_and(|inode| reader.may_enter(host, above, &inode));
        }
        let (mut pending, mut unused) = (
            VecDeque::from([(self.path.clone(), is_reachable)]),
            VecDeque::new(),
        );
        for _ in 0..limit {
            let Some((path, is_reachable)) = pending.pop_front().or_else(|| unused.pop_front())
            else {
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
                let is_reachable = is_reachable && reader.may_enter(host, &path, &inode);
                let queue = if is_unused(&path) {
                    &mut unused
                } else {
                    &mut pending
                };
                queue.extend(
                    host.children(&path)?
                        .into_iter()
                        .map(|child| (child, is_reachable)),
                );
            } else if inode.is_file() && counts {
                let mut file = DataFile::new(host, path, &inode, reader);
                file.rights *= u32::from(is_reachable || reader.is_account(uid));
                self.files.push(file);
            }
        }
        Ok(pending.is_empty())
    }

    /// Returns whether a package keeps its state there. Its scripts also make directories that it does not list.
    fn is_of_system(&self, lists: &Lists) -> bool {
        let is_namesake = || lists.files(name_of(&self.path)).next().is_some();
        !self.path.starts_with(WEB_ROOT)
            && (self.is_packaged || self.path.starts_with("/var") && is_namesake())
    }

    /// Returns the directories above `file` that have nothing `known` in them, innermost first.
    fn around<'a>(
        &self,
        file: &'a Path,
        known: impl Iterator<Item = &'a Path> + Clone,
    ) -> Vec<&'a Path> {
        let is_free = |directory: &&Path| {
            directory.starts_with(&self.path)
                && !matches!(classify(directory), Class::Parent | Class::Communal)
                && !known.clone().any(|path| path.starts_with(directory))
        };
        file.ancestors().skip(1).take_while(is_free).collect()
    }
}

/// What becomes of a file.
enum Verdict<'a> {
    /// This path is plausibly the service's data.
    InDoubt(&'a Path),
    /// The service's own code may use this path, so the destination must have the same file.
    Compared(&'a Path),
    /// Something else accounts for it.
    Stays,
}

/// Judges the files of one area.
struct Judge<'a> {
    host: &'a Host,
    area: &'a Area,
    evidence: &'a Evidence<'a>,
    reader: &'a Reader,
    known: &'a [&'a Path],
}

impl<'a> Judge<'a> {
    fn verdict(&self, file: &'a DataFile) -> io::Result<Verdict<'a>> {
        let evidence = self.evidence;
        // No directory around a file of the service has one of a rival.
        let is_of_rival = evidence.is_of_rival(&file.path);
        let of_rivals = evidence.hints.of_rivals.iter().filter(|_| !is_of_rival);
        let known = self
            .known
            .iter()
            .copied()
            .chain(of_rivals.map(PathBuf::as_path));
        let around = self.area.around(&file.path, known);
        let is_recent = evidence.is_recent(file.mtime);
        let runs_as_owner = evidence.service.runs_as(file.uid);
        let is_own = runs_as_owner || self.reader.uids.contains(&file.uid);
        let may_claim = is_own && !is_of_rival;
        let claimed = match may_claim {
            false => None,
            true if runs_as_owner && !LOGIN_UIDS.contains(&file.uid) => {
                self.claim_of_account(file, &around)?
            }
            true => self.claim_by_name(file, &around),
        };
        if let Some(path) = claimed {
            return Ok(Verdict::InDoubt(path));
        }
        let innermost = around.first().copied().unwrap_or(&file.path);
        let outermost = around.last().copied().unwrap_or(&file.path);
        let in_home = self.names_in_home(&file.path);
        let is_of_login = |name: &&str| {
            OF_A_LOGIN.contains(name) || name.starts_with('.') && name.ends_with("_history")
        };
        // Code that no package has may compute any path, at any later time, so nothing clears a file that it can open. Only what
        // root keeps for a package is a part of the operating system, which differs on any two hosts.
        let is_reachable = file.rights & (libc::S_IROTH | libc::S_IWOTH) != 0;
        let is_of_system =
            file.uid == 0 && !self.area.is_named && self.area.is_of_system(evidence.lists);
        if !evidence.has_own_code
            || !is_own && (!is_reachable || is_of_system)
            || file.is_empty()
            || in_home.iter().any(is_of_login)
            || evidence.precedes_visit(file.mtime)
        {
            return Ok(Verdict::Stays);
        }
        // Each login writes hidden files in a home, and timers write in the directories of packages.
        let is_routine =
            in_home.iter().any(|name| name.starts_with('.')) || self.is_of_package(outermost)?;
        let may_have_written = may_claim
            && is_recent
            && evidence.has_written()
            && (self.area.is_named || !evidence.is_anothers(innermost));
        Ok(if may_have_written && !is_routine {
            let is_home = self.is_home(innermost);
            Verdict::InDoubt(if is_home { &file.path } else { innermost })
        } else if self.area.is_scratch || !evidence.may_use(&file.path) {
            Verdict::Stays
        } else if in_home.contains(&".ssh") {
            // A copy of the directory would replace the destination's `authorized_keys`.
            Verdict::Compared(&file.path)
        } else {
            Verdict::Compared(outermost)
        })
    }

    /// Returns the components of `file` below the home of root or of a person, if it is in one.
    fn names_in_home(&self, file: &'a Path) -> Vec<&'a str> {
        let accounts = self.host.accounts.iter();
        let people = accounts.filter(|account| LOGIN_UIDS.contains(&account.uid));
        let mut homes = people
            .map(|account| &*account.home)
            .chain(["/home", "/root"].map(Path::new));
        let rest = homes.find_map(|home| file.strip_prefix(home).ok());
        rest.into_iter()
            .flatten()
            .filter_map(OsStr::to_str)
            .collect()
    }

    fn is_home(&self, directory: &Path) -> bool {
        let mut accounts = self.host.accounts.iter();
        accounts.any(|account| account.home == directory)
    }

    /// Returns whether the scripts of a package may have filled `directory`.
    fn is_of_package(&self, directory: &Path) -> io::Result<bool> {
        let area = self.area;
        let owner = self.host.lstat(directory)?.map(|inode| inode.uid());
        let is_of_daemon = owner.is_some_and(|uid| uid != 0 && !LOGIN_UIDS.contains(&uid));
        Ok(area.is_of_system(self.evidence.lists)
            || area.path.starts_with(WEB_ROOT)
            || is_of_daemon && !area.is_scratch)
    }

    /// Returns a path above a `file` of root or of a person that has the service's name, or that its program contains.
    fn claim_by_name(&self, file: &'a DataFile, around: &[&'a Path]) -> Option<&'a Path> {
        let evidence = self.evidence;
        let is_recent = evidence.is_recent(file.mtime);
        let mut around = around.iter().copied().filter(|path| !self.is_home(path));
        let mut inner = around.clone().take(1).chain([file.path.as_path()]);
        let is_named =
            |path: &&Path| evidence.is_namesake(path) && (is_recent || !self.area.is_packaged);
        around
            .find(is_named)
            .or_else(|| inner.find(|path| is_recent && evidence.is_compiled_in(path)))
            .filter(|_| !file.is_empty())
    }

    /// Returns the path to claim for a `file` of the service's system account, unless another user of that account has made it.
    fn claim_of_account(
        &self,
        file: &'a DataFile,
        around: &[&'a Path],
    ) -> io::Result<Option<&'a Path>> {
        let (area, evidence, uid) = (self.area, self.evidence, file.uid);
        let is_anothers = area.is_packaged
            && (evidence.is_shared(uid) || !evidence.lists.owners(&file.path).is_empty());
        let is_written = evidence.is_recent(file.mtime)
            && (evidence.has_own_code || !evidence.is_shared(uid))
            && !(area.is_scratch && file.is_empty());
        if (area.is_scratch || file.is_empty() || is_anothers) && !is_written {
            return Ok(None);
        }
        let mut claimed = around.first().copied().unwrap_or(&file.path);
        for directory in around {
            let inode = self.host.lstat(directory)?;
            if inode.is_some_and(|inode| inode.uid() == uid) {
                claimed = directory;
            }
        }
        Ok(Some(claimed))
    }
}

/// Each of the `passes` divides [`MAX_ENTRIES`] among the trees that the one before has not finished.
fn areas(
    host: &Host,
    lists: &Lists,
    reader: &Reader,
    passes: usize,
    [is_claimed, is_named, is_unused]: [&dyn Fn(&Path) -> bool; 3],
) -> io::Result<Vec<Area>> {
    let (mut paths, packaged) = (outermost(host, reader)?, lists.in_var());
    if reader.uids.iter().any(|uid| *uid != 0) {
        paths.extend(SCRATCH.map(|path| (path.into(), true)));
    }
    let mut trees = paths.values().filter(|is_directory| **is_directory).count();
    let mut areas = Vec::from_iter(paths.into_keys().map(|path| Area {
        is_packaged: packaged.contains(path.as_os_str().as_encoded_bytes()),
        is_scratch: SCRATCH.iter().any(|other| path == Path::new(other)),
        is_named: is_named(&path),
        path,
        files: Vec::new(),
        is_complete: Some(false),
    }));
    let is_unfinished = |area: &Area| area.is_complete == Some(false);
    for _ in 0..passes {
        let limit = MAX_ENTRIES / trees.max(1);
        for area in areas.iter_mut().filter(|area| is_unfinished(area)) {
            area.files.clear();
            area.is_complete =
                permitted(area.search(host, limit, reader, [is_claimed, is_unused]))?;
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
    let file = |(path, inode)| DataFile::new(host, path, &inode, reader);
    let area = |(path, files): (PathBuf, Vec<_>)| Area {
        is_packaged: !lists.owners(&path).is_empty(),
        is_scratch: false,
        is_named: false,
        path,
        files: Vec::from_iter(files.into_iter().map(file)),
        is_complete: Some(true),
    };
    let found = system_files::search(host, lists, &signs, is_claimed)?;
    Ok(found.into_iter().map(area).collect())
}

/// See [`crate::unclaimed_data`].
pub(crate) fn of_host(host: &Host, is_claimed: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let (lists, reader) = (Lists::load(host)?, Reader::default());
    let mut areas = areas(
        host,
        &lists,
        &reader,
        1,
        [is_claimed, &|_| false, &|_| false],
    )?;
    areas.retain(|area| {
        !(area.path.ancestors().any(is_claimed)
            || (area.is_complete == Some(true) && area.files.is_empty()))
    });
    Ok(areas.into_iter().map(|area| area.path).collect())
}

/// What the search has found for a service.
#[derive(Default)]
pub(crate) struct Unclaimed {
    /// They are in doubt.
    pub(crate) claims: Vec<Claim>,
    pub(crate) risks: Vec<Found>,
    /// For the destination to compare.
    pub(crate) files: Vec<StayingFile>,
}

/// Judges the files outside the `known` paths, at those for which `is_searched` holds. Those that are not plausibly the service's
/// data, and an area that is too large, matter only for code that no package has: a packaged daemon writes where its settings say.
pub(crate) fn of_service(
    host: &Host,
    evidence: &Evidence<'_>,
    known: &[&Path],
    is_searched: &dyn Fn(&Path) -> bool,
) -> io::Result<Unclaimed> {
    let (lists, service) = (evidence.lists, evidence.service);
    let (mut claims, mut risks, mut files) = (Vec::<Claim>::new(), Vec::new(), Vec::new());
    let reader = Reader::of(evidence);
    let claimed = BTreeSet::from_iter(known.iter().map(|path| path.as_os_str()));
    let is_known = |path: &Path| {
        let mut above = path.ancestors();
        !is_searched(path)
            || !evidence.may_use(path) && evidence.is_of_rival(path)
            || above.any(|above| claimed.contains(above.as_os_str()))
    };
    let passes = if evidence.has_own_code { 2 } else { 1 };
    // Runtimes contain the names of /root and /tmp.
    let is_named =
        |path: &Path| is_searched(path) && classify(path) == Class::Data && evidence.names(path);
    let is_unused = |path: &Path| !evidence.may_use(path) && evidence.has_own_code;
    let mut areas = areas(
        host,
        lists,
        &reader,
        passes,
        [&is_known, &is_named, &is_unused],
    )?;
    areas.extend(system_areas(host, lists, service, &reader, &is_known)?);
    let mut room = files::MAX_BYTES;
    for area in &areas {
        let judge = Judge {
            host,
            area,
            evidence,
            reader: &reader,
            known,
        };
        let (mut unclaimed, mut compared) = (BTreeSet::new(), Vec::new());
        for file in &area.files {
            if evidence.holds(&file.path)
                || claims.iter().any(|claim| claim.item.covers(&file.path))
            {
                continue;
            }
            match judge.verdict(file)? {
                Verdict::InDoubt(path) => {
                    let mut claim = Claim::new(path, Sign::Read, REASON);
                    claim.item.doubt = Some(format!("{REASON}, but no setting names it"));
                    claims.push(claim);
                }
                Verdict::Compared(directory)
                    if files.len() + compared.len() < files::MAX_FILES
                        && file.bytes <= room
                        && file.path.to_str().is_some() =>
                {
                    room -= file.bytes;
                    compared.push((directory, file));
                }
                Verdict::Compared(path) => _ = unclaimed.insert(path),
                Verdict::Stays => {}
            }
        }
        let is_claimed = |path: &Path| claims.iter().any(|claim| claim.item.covers(path));
        for (directory, file) in compared {
            match unclaimed.contains(directory) || is_claimed(&file.path) {
                true => room += file.bytes,
                false => files.extend(files::describe(host, directory, &file.path)?),
            }
        }
        unclaimed.retain(|path| !is_claimed(path));
        risks.extend(unclaimed.into_iter().map(files::risk));
        if evidence.has_own_code
            && area.is_complete == Some(false)
            && host
                .lstat(&area.path)?
                .is_some_and(|top| reader.may_enter(host, &area.path, &top))
        {
            risks.push(Found::at(
                &DATA_UNCLAIMED,
                &area.path,
                "too large to search",
            ));
        }
    }
    Ok(Unclaimed {
        claims,
        risks,
        files,
    })
}
