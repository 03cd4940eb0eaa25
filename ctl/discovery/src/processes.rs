// SPDX-License-Identifier: GPL-2.0
//! Gathers from `/proc` what the workload's processes use, and what those that stay do.

use crate::layout::classify;
use crate::layout::Class;
use crate::mounts::Mounts;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_host::unit_name;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::cgroup;
use pmig_sys::procfs::maps;
use pmig_sys::procfs::tasks;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// A process. Its paths are those of the host's mount namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    pub(crate) name: String,
    /// Its service.
    pub(crate) unit: Option<String>,
    pub(crate) uid: u32,
    pub(crate) gids: Vec<u32>,
    pub(crate) program: Option<PathBuf>,
    pub(crate) cwd: Option<PathBuf>,
    /// The files that it has open for writing.
    pub(crate) written: Vec<PathBuf>,
    /// The files in `/usr` that it has mapped, if it is the workload's.
    pub(crate) mapped: BTreeSet<PathBuf>,
    /// Whether it or a reaped child may have written to a disk, if it is the workload's.
    pub(crate) has_written: bool,
}

#[derive(Default)]
pub(crate) struct Processes {
    pub(crate) own: Vec<Process>,
    pub(crate) staying: Vec<Process>,
    /// The workload's mount namespaces; `None` is the host's.
    pub(crate) views: Vec<Option<Mounts>>,
    /// A PID and the mounts of each other container.
    pub(crate) containers: Vec<(u32, Mounts)>,
}

fn read(pid: u32, view: Option<&Mounts>, host: &Mounts) -> io::Result<Process> {
    let on_host = |path: PathBuf| match view {
        Some(view) => view
            .translate(&path, host)
            .into_iter()
            .min_by_key(|found| *found != path),
        None => Some(path),
    };
    let link = |name: &str| fs::read_link(format!("/proc/{pid}/{name}")).unless_gone();
    let Some(program) = link("exe")? else {
        // A kernel thread or a zombie.
        return Err(io::ErrorKind::NotFound.into());
    };
    let upgraded = program
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"))
        .map(PathBuf::from);
    let mut written = Vec::new();
    for fd in tasks::fds(pid)? {
        let name = format!("fd/{}", fd?);
        let is_file = |path: &PathBuf| {
            let bytes = path.as_os_str().as_encoded_bytes();
            bytes.starts_with(b"/")
                && !bytes.starts_with(b"/dev/")
                && !bytes.ends_with(b" (deleted)")
        };
        let Some(path) = link(&name)?.filter(is_file) else {
            continue;
        };
        // The mode of the magic link is the access mode of the file descriptor.
        let metadata = fs::symlink_metadata(format!("/proc/{pid}/{name}")).unless_gone()?;
        if metadata.is_some_and(|metadata| metadata.mode() & 0o200 != 0) {
            written.extend(on_host(path).filter(|path| classify(path) != Class::Host));
        }
    }
    let status = procfs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = |key| {
        status
            .lines()
            .find_map(|line| line.strip_prefix(key))
            .unwrap_or_default()
            .trim()
    };
    let group = cgroup::path_in(&cgroup::read(pid)?, "").unwrap_or_default();
    let unit = group
        .split('/')
        .find(|name| !name.is_empty() && !name.ends_with(".slice"));
    Ok(Process {
        pid,
        name: field("Name:").into(),
        unit: unit
            .filter(|name| name.ends_with(".service") && !name.starts_with("user@"))
            .map(Into::into)
            .or_else(|| Some(unit_name::user_service(&group)?.0)),
        uid: *procfs::numbers(field("Uid:"))
            .get(1)
            .ok_or(io::ErrorKind::InvalidData)?,
        gids: [
            procfs::numbers(field("Gid:")),
            procfs::numbers(field("Groups:")),
        ]
        .concat(),
        program: on_host(upgraded.unwrap_or(program)),
        cwd: link("cwd")?.and_then(on_host),
        written,
        ..Process::default()
    })
}

fn mapped(pid: u32) -> io::Result<BTreeSet<PathBuf>> {
    let text = maps::read(pid)?;
    let names = maps::parse(&text).map(|mapping| mapping.name);
    let names = BTreeSet::from_iter(names.filter(|name| name.starts_with("/usr/")));
    let path = |name: &str| name.trim_end_matches(" (deleted)").into();
    Ok(names.into_iter().map(path).collect())
}

fn has_written(pid: u32) -> io::Result<bool> {
    // The kernel may lack CONFIG_TASK_IO_ACCOUNTING.
    let counters = procfs::read_to_string(procfs::path::of(pid, "io")).unless_unreadable()?;
    Ok(counters.is_none_or(|text| text.lines().all(|line| line != "write_bytes: 0")))
}

/// The mounts of the namespaces that have been seen; `None` for the host's.
struct Namespaces(BTreeMap<PathBuf, Option<Mounts>>);

impl Namespaces {
    fn new() -> io::Result<Self> {
        let own = fs::read_link("/proc/thread-self/ns/mnt")?;
        Ok(Self([(own, None)].into()))
    }

    /// Returns the mounts that a process sees, and whether it is the first to show them.
    fn of(&mut self, pid: u32) -> io::Result<(Option<&Mounts>, bool)> {
        let id = fs::read_link(format!("/proc/{pid}/ns/mnt"))?;
        let mut is_first = false;
        // The mountinfo of a process in a chroot is relative to that, but its magic links are not.
        if !self.0.contains_key(&id)
            && fs::read_link(format!("/proc/{pid}/root"))? == Path::new("/")
        {
            self.0
                .insert(id.clone(), Some(Mounts::of(&pid.to_string())?));
            is_first = true;
        }
        Ok((self.0.get(&id).and_then(Option::as_ref), is_first))
    }
}

fn is_in(cgroups: &[String], pid: u32) -> io::Result<bool> {
    if cgroups.is_empty() {
        return Ok(false);
    }
    let own = process::cgroup_of(pid)?;
    Ok(cgroups
        .iter()
        .any(|cgroup| process_tree::is_below(&own, cgroup)))
}

impl Processes {
    /// Reads only `pids`, which are the processes of the service `unit`, or of a container if that is `None`.
    pub(crate) fn own(pids: &[u32], unit: Option<&str>, host: &Mounts) -> io::Result<Self> {
        let (mut all, mut namespaces) = (Self::default(), Namespaces::new()?);
        for &pid in pids {
            let result = namespaces.of(pid).and_then(|(view, is_first)| {
                if is_first || (view.is_none() && all.views.iter().all(Option::is_some)) {
                    all.views.push(view.cloned());
                }
                if unit.is_some() {
                    all.own.push(Process {
                        mapped: mapped(pid)?,
                        has_written: has_written(pid)?,
                        ..read(pid, view, host)?
                    });
                }
                Ok(())
            });
            // A process that exits meanwhile causes various errors.
            if result.is_err()
                && fs::read_link(format!("/proc/{pid}/exe"))
                    .unless_gone()?
                    .is_some()
            {
                result?;
            }
        }
        Ok(all)
    }

    /// Like [`Self::own`], with all other processes. Those in the cgroups of its `group` do not stay.
    pub(crate) fn gather(
        pids: &[u32],
        unit: Option<&str>,
        group: &[String],
        host: &Mounts,
    ) -> io::Result<Self> {
        let (mut all, mut namespaces) = (Self::own(pids, unit, host)?, Namespaces::new()?);
        if all.views.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the workload has no running process",
            ));
        }
        let known: BTreeSet<u32> = pids.iter().copied().chain([std::process::id()]).collect();
        let root = Path::new("/");
        for pid in tasks::processes()? {
            let pid = pid?;
            if known.contains(&pid) || is_in(group, pid)? {
                continue;
            }
            let Some((view, is_first)) = namespaces.of(pid).unless_unreadable()? else {
                continue;
            };
            // Processes that the workload has forked since `pids` was listed do not stay.
            match view.filter(|view| view.locate(root) != host.locate(root)) {
                Some(view) => {
                    if is_first
                        && all
                            .views
                            .iter()
                            .flatten()
                            .all(|own| own.locate(root) != view.locate(root))
                    {
                        all.containers.push((pid, view.clone()));
                    }
                }
                None => {
                    let process = read(pid, view, host).unless_unreadable()?;
                    all.staying.extend(
                        process.filter(|process| unit.is_none() || process.unit.as_deref() != unit),
                    );
                }
            }
        }
        Ok(all)
    }
}
