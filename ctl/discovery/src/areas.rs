// SPDX-License-Identifier: GPL-2.0
//! Lists the files on the local disks that may be data, with the rights that a service has to them.

use crate::dpkg::Lists;
use crate::evidence::Evidence;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::processes::Process;
use crate::service::packages::stem;
use crate::service::Service;
use crate::system_files;
use crate::system_files::Signs;
use nix::libc;
use pmig_sys::xattr;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// How many entries one pass reads of all trees together.
const MAX_ENTRIES: usize = if cfg!(test) { 2_000 } else { 200_000 };
/// These are made again.
const DISPENSABLE: [&str; 5] = [
    "/swap.img",
    "/swapfile",
    "/var/.updated",
    "/var/cache",
    "/var/lib/shells.state",
];
/// The operating system's own entries of `/var/backups` begin so.
#[rustfmt::skip]
const SYSTEM_BACKUPS: [&str; 8] = [
    "alternatives.tar", "apt.extended_states", "aptitude.pkgstates", "dpkg.", "group.bak", "gshadow.bak", "passwd.bak", "shadow.bak",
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
pub(crate) const WEB_ROOT: &str = "/var/www";
/// Only what a service's own account has written there counts.
const SCRATCH: [&str; 2] = ["/tmp", "/var/tmp"];
/// Begins the directories of `PrivateTmp=`, which move with their service.
const PRIVATE_TMP: &str = "systemd-private-";

/// An outermost directory or file that may be data.
pub(crate) struct Area {
    pub(crate) path: PathBuf,
    pub(crate) is_packaged: bool,
    /// Whether it is one of [`SCRATCH`].
    pub(crate) is_scratch: bool,
    /// Whether the service's own code names it.
    pub(crate) is_named: bool,
    pub(crate) files: Vec<DataFile>,
    /// Whether all entries were read. `None` if the caller may not read them.
    pub(crate) is_complete: Option<bool>,
}

/// A regular file. An empty one counts only if it is the [`Reader`]'s own, as a marker or a lock is.
pub(crate) struct DataFile {
    pub(crate) path: PathBuf,
    pub(crate) uid: u32,
    pub(crate) bytes: u64,
    pub(crate) mtime: i64,
    /// The rights of the [`Reader`], as the bits for others.
    pub(crate) rights: u32,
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

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }
}

/// The IDs for which the search is made.
#[derive(Default)]
pub(crate) struct Reader {
    pub(crate) uids: BTreeSet<u32>,
    gids: BTreeSet<u32>,
    /// Whether it may compute any path.
    has_own_code: bool,
}

impl Reader {
    /// A packaged daemon that has unprivileged workers leaves its content, and the administrator's code, to them.
    pub(crate) fn of(evidence: &Evidence<'_>) -> Self {
        let all = &evidence.service.processes;
        let roots = Vec::from_iter(all.iter().filter(|process| process.uid == 0));
        let main = evidence.service.main_process();
        // Of root's processes, only the master and the helpers of its package, such as a log rotator, run no such code.
        let is_of_package = |process: &Process| {
            let Some((main, program)) = main.zip(process.program.as_ref()) else {
                return false;
            };
            let owners = evidence.lists.owners(program);
            let is_helper = |owner: &&str| {
                let name = name_of(program)
                    .trim_end_matches(|last: char| last == '.' || last.is_ascii_digit());
                process.program != main.program
                    && !INTERPRETERS.contains(&name)
                    && stem(owner) == stem(evidence.service.prefix())
            };
            owners
                .iter()
                .any(|owner| process.pid == main.pid || is_helper(owner))
        };
        let has_own_root = evidence.has_own_code
            && !(evidence.service.has_packaged_unit()
                && roots.iter().all(|root| is_of_package(root)));
        let mut reader = Self {
            has_own_code: evidence.has_own_code,
            ..Self::default()
        };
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

    pub(crate) fn may_enter(&self, host: &Host, path: &Path, directory: &Metadata) -> bool {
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

/// Returns whether `path` is one of [`OF_THE_PLUMBING`] or [`SYSTEM_BACKUPS`], and not the directory of a namesake that may be the `reader`.
fn is_of_plumbing(host: &Host, path: &Path, reader: &Reader) -> io::Result<bool> {
    let is_anothers = |uid| uid == 0 || !reader.uids.is_empty() && !reader.is_account(uid);
    let name = name_of(path);
    let is_listed = match path.parent().and_then(Path::to_str) {
        Some("/var/lib" | "/var/spool") => OF_THE_PLUMBING.contains(&name),
        Some("/var/backups") => SYSTEM_BACKUPS.iter().any(|start| name.starts_with(start)),
        _ => false,
    };
    Ok(is_listed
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
            // Own code may also depend on what no service writes.
            let mount = host.mounts.holder(&path);
            let counts = reader.has_own_code
                || mount.is_none_or(|mount| mount.is_writable())
                    && !path.starts_with("/var/backups");
            found.extend(counts.then_some((path, inode.is_dir())));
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
    pub(crate) fn is_of_system(&self, lists: &Lists) -> bool {
        let is_namesake = || lists.files(name_of(&self.path)).next().is_some();
        !self.path.starts_with(WEB_ROOT)
            && (self.is_packaged || self.path.starts_with("/var") && is_namesake())
    }

    /// Returns the directories above `file` that have nothing `known` in them, innermost first.
    pub(crate) fn around<'a>(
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

/// Divides [`MAX_ENTRIES`] among the trees, and for own code once more among those that are not finished.
pub(crate) fn areas(
    host: &Host,
    lists: &Lists,
    reader: &Reader,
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
    for _ in 0..=u8::from(reader.has_own_code) {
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
pub(crate) fn system_areas(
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
