// SPDX-License-Identifier: GPL-2.0
//! Judges the data that no rule has claimed, such as that at a computed path.

use crate::areas::areas;
use crate::areas::system_areas;
use crate::areas::Area;
use crate::areas::DataFile;
use crate::areas::Reader;
use crate::areas::WEB_ROOT;
use crate::claim::Claim;
use crate::claim::Sign;
use crate::dpkg::Lists;
use crate::evidence::Evidence;
use crate::host::Host;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::Class;
use crate::surroundings::files;
use nix::libc;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::surroundings::StayingFile;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

pub(crate) const REASON: &str = "its account has files there";
/// What only logins and interactive programs use in a home, besides their histories. `.cache` is dispensable by its definition.
#[rustfmt::skip]
const OF_A_LOGIN: [&str; 10] = [
    ".Xauthority", ".bash_logout", ".cache", ".face", ".lesshst", ".selected_editor", ".sudo_as_admin_successful", ".viminfo",
    ".wget-hsts", "authorized_keys",
];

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

/// See [`crate::unclaimed_data`].
pub(crate) fn of_host(host: &Host, is_claimed: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let (lists, reader) = (Lists::load(host)?, Reader::default());
    let mut areas = areas(host, &lists, &reader, [is_claimed, &|_| false, &|_| false])?;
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
    // Runtimes contain the names of /root and /tmp.
    let is_named =
        |path: &Path| is_searched(path) && classify(path) == Class::Data && evidence.names(path);
    let is_unused = |path: &Path| !evidence.may_use(path) && evidence.has_own_code;
    let mut areas = areas(host, lists, &reader, [&is_known, &is_named, &is_unused])?;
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
