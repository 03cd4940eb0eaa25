// SPDX-License-Identifier: GPL-2.0
//! Resolves the bare name of a unit or a program to the one [`Target`] that has it.

use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_proto::printable;
use pmig_proto::Target;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::path::Path;

/// How many candidates an error lists.
const MAX_LISTED: usize = 20;
/// How many characters of a command line are shown.
const COMMAND_WIDTH: usize = 72;

/// A target that a name may refer to.
#[derive(Debug, PartialEq, Eq)]
struct Candidate {
    target: Target,
    description: String,
}

/// Parses a [`Target`], or looks a name up among the running units and processes.
pub(super) fn parse_target(text: &str) -> Result<Target, String> {
    let unlisted = |error| format!("cannot list the processes: {error}");
    let error = match text.parse() {
        Ok(Target::Unit(name)) if !name.ends_with(".service") => {
            return with_suffix(name).map(Target::Unit).map_err(unlisted)
        }
        Ok(target) => return Ok(target),
        Err(error) => error,
    };
    if text.contains([':', '/']) || !text.contains(char::is_alphabetic) {
        return Err(error.to_string());
    }
    let processes = movable().map_err(unlisted)?;
    let mut found = candidates(text, &processes);
    match found.len() {
        0 => Err(format!("no running unit or process is named `{text}`")),
        1 => Ok(found.remove(0).target),
        _ => Err(listing(text, &found)),
    }
}

/// Completes `unit:NAME` to `NAME.service`, as systemctl does, unless a cgroup has exactly that name.
fn with_suffix(name: String) -> io::Result<String> {
    let processes = ProcessFacts::all()?;
    let runs = |unit: &str| {
        let mut cgroups = processes.iter().flat_map(|one| one.cgroup.split('/'));
        cgroups.any(|part| part == unit)
    };
    let service = format!("{name}.service");
    match !runs(&name) && runs(&service) {
        true => Ok(service),
        false => Ok(name),
    }
}

/// Returns the processes that the caller may ask to migrate.
fn movable() -> io::Result<Vec<ProcessFacts>> {
    let (own, uid) = (OwnProcess::read()?, nix::unistd::geteuid());
    let mut all = ProcessFacts::all()?;
    all.retain(|one| one.protected(&own).is_none() && (uid.is_root() || one.uid == uid.as_raw()));
    Ok(all)
}

/// Returns the units with this name, and the processes with it that would not move along with another candidate.
fn candidates(name: &str, processes: &[ProcessFacts]) -> Vec<Candidate> {
    let mut units: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (unit, path) in processes
        .iter()
        .filter_map(|one| unit_named(name, &one.cgroup))
    {
        units.entry(unit).or_default().insert(path);
    }
    let mut found = Vec::new();
    for (unit, paths) in units {
        // The system and each user can have a unit of the same name: only the cgroup tells them apart.
        found.extend(paths.iter().map(|path| Candidate {
            target: match paths.len() {
                1 => Target::Unit(unit.to_owned()),
                _ => Target::Cgroup((*path).to_owned()),
            },
            description: String::new(),
        }));
    }
    let by_pid: HashMap<u32, &ProcessFacts> = processes.iter().map(|one| (one.pid, one)).collect();
    let parent = |one: &&ProcessFacts| by_pid.get(&one.parent).copied();
    for one in processes.iter().filter(|one| is_named(name, one)) {
        // Bounded: PIDs that were reused while /proc was read can form a cycle.
        let mut ancestors = std::iter::successors(parent(&one), parent).take(processes.len());
        if unit_named(name, &one.cgroup).is_none() && !ancestors.any(|up| is_named(name, up)) {
            found.push(Candidate {
                target: Target::Process(one.pid),
                description: one.command.chars().take(COMMAND_WIDTH).collect(),
            });
        }
    }
    found
}

/// Returns the outermost service or scope in `cgroup` that has this name or is an instance of this template, and its
/// cgroup.
fn unit_named<'a>(name: &str, cgroup: &'a str) -> Option<(&'a str, &'a str)> {
    let mut end = 0;
    cgroup.split('/').find_map(|part| {
        end += part.len() + 1;
        let stem = part
            .strip_suffix(".service")
            .or(part.strip_suffix(".scope"))?;
        let template = stem.split_once('@').map(|(template, _)| template);
        (stem == name || template == Some(name)).then_some((part, cgroup.get(..end - 1)?))
    })
}

/// Whether `name` is the process's `comm`, which the kernel truncates, or the file name of its executable or of `argv[0]`.
fn is_named(name: &str, process: &ProcessFacts) -> bool {
    let first = process.command.split(' ').next().unwrap_or_default();
    let is_file = |path: &Path| path.file_name() == Some(OsStr::new(name));
    process.comm == name || is_file(&process.executable) || is_file(Path::new(first))
}

fn listing(name: &str, found: &[Candidate]) -> String {
    let mut text = format!("`{name}` is ambiguous; name one of these:");
    for one in found.iter().take(MAX_LISTED) {
        let line = format!("{:<7}  {}", one.target.to_string(), one.description);
        text += &format!("\n  {}", printable(line.trim_end()));
    }
    if found.len() > MAX_LISTED {
        text += &format!("\n  and {} more", found.len() - MAX_LISTED);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(name: &str) -> Vec<String> {
        let host = [
            (10, 1, "redis-server", "/system.slice/redis-server.service"),
            (20, 1, "nginx", "/user.slice/session-1.scope"),
            (21, 20, "nginx", "/user.slice/session-1.scope"),
            (
                30,
                1,
                "postgres",
                "/system.slice/postgresql@17-main.service",
            ),
            (40, 1, "dbus-daemon", "/system.slice/dbus.service"),
            (41, 1, "dbus-daemon", "/user@7.service/dbus.service/sub"),
            (50, 1, "memcached", "/system.slice/memcached.service"),
            (51, 1, "memcached", "/user.slice/session-1.scope"),
        ];
        let processes = host.map(|(pid, parent, comm, cgroup)| ProcessFacts {
            pid,
            parent,
            comm: comm.to_owned(),
            cgroup: cgroup.to_owned(),
            ..ProcessFacts::default()
        });
        let found = candidates(name, &processes);
        found.iter().map(|one| one.target.to_string()).collect()
    }

    #[test]
    fn a_unit_or_a_parent_stands_for_its_processes() {
        assert_eq!(targets("redis-server"), ["unit:redis-server.service"]);
        assert_eq!(targets("nginx"), ["20"]);
        assert_eq!(targets("postgresql"), ["unit:postgresql@17-main.service"]);
    }

    #[test]
    fn all_that_have_a_name_are_candidates() {
        assert_eq!(targets("memcached"), ["unit:memcached.service", "51"]);
        let cgroups = [
            "cgroup:/system.slice/dbus.service",
            "cgroup:/user@7.service/dbus.service",
        ];
        assert_eq!(targets("dbus"), cgroups);
    }

    #[test]
    fn parts_of_names_and_slices_do_not_match() {
        for name in ["redis", "system"] {
            assert!(targets(name).is_empty(), "{name}");
        }
    }
}
