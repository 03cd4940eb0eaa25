// SPDX-License-Identifier: GPL-2.0
//! Searches the local disks for data that no rule has claimed, such as that at a computed path.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::dpkg::Lists;
use crate::host::Host;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::service::Service;
use crate::Discovery;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// How many entries are read of all trees together. A tree that exceeds its share is reported.
const MAX_ENTRIES: usize = 200_000;
/// What is there can be made again.
const DISPENSABLE: [&str; 5] = [
    "/tmp",
    "/var/backups",
    "/var/cache",
    "/var/lib/shells.state",
    "/var/tmp",
];
const REASON: &str = "its account has files there";

/// An outermost directory or file that may be data.
struct Area {
    path: PathBuf,
    is_packaged: bool,
    /// Regular files that are not empty, with their owners.
    files: Vec<(PathBuf, u32)>,
    is_complete: bool,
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
            || DISPENSABLE.iter().any(|other| path.starts_with(other))
        {
            continue;
        }
        let target = permitted(host.resolve(&path))?.flatten();
        let Some(target) = target.filter(|target| target.links.is_empty()) else {
            continue;
        };
        let inode = &target.metadata;
        // Such as /swapfile and /var/.updated.
        let is_system = inode.uid() == 0
            && (path.parent() == Some(Path::new("/")) || name_of(&path).starts_with('.'));
        let is_data_file = inode.is_file() && class == Class::Data && !is_system;
        if !inode.is_dir() && !is_data_file {
            continue;
        }
        if class == Class::Data || path == Path::new("/root") {
            let is_writable = host
                .mounts
                .holder(&path)
                .is_none_or(|mount| mount.is_writable);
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
        is_claimed: &dyn Fn(&Path) -> bool,
    ) -> io::Result<bool> {
        // What root keeps there is the state of the operating system, or of a service that claims it.
        let skips_root = self.is_packaged && !self.path.starts_with("/var/www");
        let mut pending = VecDeque::from([self.path.clone()]);
        for _ in 0..limit {
            let Some(path) = pending.pop_front() else {
                break;
            };
            if is_claimed(&path)
                || name_of(&path).starts_with(".pmig-")
                || host.is_foreign_mount(&path)?
            {
                continue;
            }
            match host.lstat(&path)? {
                Some(inode) if inode.is_dir() => pending.extend(host.children(&path)?),
                Some(inode) if skips_root && inode.uid() == 0 => {}
                Some(inode) if inode.is_file() && inode.len() > 0 => {
                    self.files.push((path, inode.uid()))
                }
                _ => {}
            }
        }
        Ok(pending.is_empty())
    }

    /// Returns the directories above `file` that have nothing `known` in them, innermost first.
    fn around<'a>(&self, file: &'a Path, known: &[&Path]) -> Vec<&'a Path> {
        let is_free = |directory: &&Path| {
            directory.starts_with(&self.path)
                && !known.iter().any(|path| path.starts_with(directory))
        };
        file.ancestors().skip(1).take_while(is_free).collect()
    }
}

fn areas(host: &Host, lists: &Lists, is_claimed: &dyn Fn(&Path) -> bool) -> io::Result<Vec<Area>> {
    let (paths, packaged) = (outermost(host)?, lists.in_var());
    let trees = paths.values().filter(|is_directory| **is_directory).count();
    let (limit, mut areas) = (MAX_ENTRIES / trees.max(1), Vec::new());
    for path in paths.into_keys() {
        let mut area = Area {
            is_packaged: packaged.contains(path.as_os_str().as_encoded_bytes()),
            path,
            files: Vec::new(),
            is_complete: false,
        };
        area.is_complete = permitted(area.search(host, limit, is_claimed))? == Some(true);
        areas.push(area);
    }
    Ok(areas)
}

/// See [`crate::unclaimed_data`].
pub(crate) fn of_host(host: &Host, is_claimed: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut areas = areas(host, &Lists::load(host)?, is_claimed)?;
    areas.retain(|area| {
        !(area.path.ancestors().any(is_claimed) || (area.is_complete && area.files.is_empty()))
    });
    Ok(areas.into_iter().map(|area| area.path).collect())
}

/// Finds the files of a service's accounts outside the `known` paths. Those of a system account are claimed in doubt. Those of
/// root, of a person or in a package's directory are more often another program's, and get notes.
pub(crate) fn of_service(
    host: &Host,
    lists: &Lists,
    service: &Service<'_>,
    known: &[&Path],
) -> io::Result<(Vec<Claim>, Vec<Found>)> {
    let (mut claims, mut notes) = (Vec::<Claim>::new(), Vec::new());
    let mut uids = BTreeSet::from_iter(service.processes.iter().map(|process| process.uid));
    // A daemon that has unprivileged workers leaves its content to them.
    if uids.len() > 1 {
        uids.remove(&0);
    }
    let claimed = BTreeSet::from_iter(known.iter().map(|path| path.as_os_str()));
    let is_known = |path: &Path| {
        path.ancestors()
            .any(|above| claimed.contains(above.as_os_str()))
    };
    for area in areas(host, lists, &is_known)? {
        let mut cause = (!area.is_complete).then(|| "searched only in part".to_owned());
        for (file, uid) in area.files.iter().filter(|(_, uid)| uids.contains(uid)) {
            if area.is_packaged || LOGIN_UIDS.contains(uid) || !service.runs_as(*uid) {
                // Every home has dotfiles.
                if !name_of(file).starts_with('.') && area.path != Path::new("/root") {
                    cause.get_or_insert_with(|| format!("its account owns {}", file.display()));
                }
            } else if !claims.iter().any(|claim| claim.item.covers(file)) {
                let around = area.around(file, known);
                let mut path = around.first().copied().unwrap_or(file.as_path());
                for directory in around {
                    if host
                        .lstat(directory)?
                        .is_some_and(|inode| inode.uid() == *uid)
                    {
                        path = directory;
                    }
                }
                let mut claim = Claim::new(path, Sign::Read, REASON);
                claim.item.doubt = Some(format!("{REASON}, but no setting names it"));
                claims.push(claim);
            }
        }
        notes.extend(cause.map(|cause| {
            Found::new(
                &DATA_UNCLAIMED,
                format!("{} ({cause})", area.path.display()),
            )
        }));
    }
    Ok((claims, notes))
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
