// SPDX-License-Identifier: GPL-2.0
//! Finds reasons why an item may not be the workload's alone.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::host::Host;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::Class;
use crate::processes::Processes;
use pmig_host::workload::Treatment;
use std::path::Path;
use std::path::PathBuf;

/// Another running service.
pub(crate) struct Rival<'a> {
    pub(crate) unit: &'a str,
    pub(crate) claims: Vec<Claim>,
}

/// Returns the processes that have a share in an item, each with the doubt that this causes.
pub(crate) fn sharers(
    claim: &Claim,
    host: &Host,
    processes: &Processes,
    rivals: &[Rival<'_>],
) -> Vec<(u32, String)> {
    let mut found = Vec::new();
    let item = &claim.item;
    let holds = |path: &Path| item.covers(path);
    // A container that watches the whole host has no share in what it sees.
    let meets = |path: &PathBuf| {
        holds(path)
            || (item.path.starts_with(path)
                && !matches!(classify(path), Class::Host | Class::Parent))
    };
    let vanishes = item.treatment != Treatment::Copied;
    for (pid, view) in &processes.containers {
        let mut mounts = view
            .0
            .iter()
            .filter(|mount| vanishes || mount.is_writable());
        if claim.sign != Sign::Read
            && mounts.any(|mount| {
                view.translate(mount.point(), &host.mounts)
                    .iter()
                    .any(meets)
            })
        {
            found.push((
                *pid,
                format!("the container of process {pid} mounts it too"),
            ));
        }
    }
    // The engine's own processes use these.
    if item.treatment == Treatment::Managed {
        return found;
    }
    for process in processes
        .staying
        .iter()
        .filter(|_| claim.sign != Sign::Read)
    {
        let (name, pid) = (&process.name, process.pid);
        if let Some(file) = process.written.iter().find(|file| holds(file)) {
            found.push((
                pid,
                format!("{name} (PID {pid}) stays, and writes {}", file.display()),
            ));
        } else if vanishes && process.cwd.as_deref().is_some_and(holds) {
            found.push((
                pid,
                format!("{name} (PID {pid}) stays, and has its working directory there"),
            ));
        }
    }
    // A shared account alone does not contest what a package or a unit assigns.
    let contests = |other: &Claim| {
        meets(&other.item.path) && (other.sign != Sign::Account || claim.sign < Sign::Package)
    };
    for Rival { unit, .. } in rivals
        .iter()
        .filter(|rival| vanishes && rival.claims.iter().any(contests))
    {
        let first = processes
            .staying
            .iter()
            .find(|process| process.unit.as_deref() == Some(unit));
        found.extend(first.map(|process| (process.pid, format!("{unit} stays, and uses it too"))));
    }
    found
}

/// Returns why the path of an item suggests that it is the host's or a user's.
pub(crate) fn of_path(claim: &Claim, host: &Host) -> Option<String> {
    let item = &claim.item;
    if item.treatment == Treatment::Managed {
        return None;
    }
    let mut people = host
        .accounts
        .iter()
        .filter(|account| account.uid == 0 || LOGIN_UIDS.contains(&account.uid));
    if let Some(account) = people.find(|account| item.covers(&account.home)) {
        return Some(format!("it holds the home of {}", account.name));
    }
    // The accounts of a directory service are not in /etc/passwd.
    if item.path.parent() == Some(Path::new("/home"))
        && host
            .accounts
            .iter()
            .all(|account| account.home != item.path)
        && claim.sign < Sign::Declared
    {
        return Some("it may be a user's home".into());
    }
    if classify(&item.path) == Class::Communal {
        return Some("it is a directory for the whole host".into());
    }
    None
}
