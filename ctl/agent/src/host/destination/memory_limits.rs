// SPDX-License-Identifier: GPL-2.0
//! Refuses processes that do not fit below the `memory.max` of a cgroup that they share with others. The kernel would make room for
//! them by killing its largest process.
//!
//! Where the memory controller is on cgroup v1, they begin in the agent's cgroup, and then join those of their old paths.

use crate::host::machine::HostMachine;
use crate::survey::Survey;
use pmig_core::obstacle::destination::CGROUP_MEMORY;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::process::cgroup_directory;
use pmig_host::process::CGROUPS;
use pmig_host::view;
use pmig_image::membership::CgroupPath;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_runtime::systemd::scope::Purpose;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::names;
use pmig_sys::sync::lock;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::pages::PageRange;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;

/// For page tables, one byte in this many is added to the memory of the processes.
const PAGE_TABLE_SHARE: u64 = 256;
/// For the vessels, a proxy and other kernel memory.
const OVERHEAD: u64 = 4 << 20;
const WHAT: &str = "the memory limits of the cgroups";

/// The cgroups of the migrations in progress, each with how much it will have [grown](Cgroup::growth) in the end.
static RESERVED: Mutex<Vec<(Weak<Cgroup>, u64)>> = Mutex::new(Vec::new());

/// Reads an interface file. Returns `None` if the cgroup or its memory controller does not exist.
fn read(directory: &Path, name: &str) -> io::Result<Option<String>> {
    procfs::read_to_string(view::on_host(&directory.join(name))).unless_gone()
}

/// Like [`read`], for a number; `None` also for `max`.
fn number(directory: &Path, name: &str) -> io::Result<Option<u64>> {
    let text = read(directory, name)?.filter(|text| text.trim() != "max");
    text.map(|text| text.trim().parse().map_err(io::Error::other))
        .transpose()
}

/// Returns the bytes that are charged to a cgroup, except for the caches that the kernel can drop.
fn usage(directory: &Path) -> io::Result<u64> {
    let caches = ["active_file ", "inactive_file ", "slab_reclaimable "];
    charged(directory, "memory.current", &caches)
}

/// Returns the number in the file `counter`, less these keys of `memory.stat`.
fn charged(directory: &Path, counter: &str, caches: &[&str]) -> io::Result<u64> {
    let stat = read(directory, "memory.stat")?.unwrap_or_default();
    let caches = caches
        .iter()
        .filter_map(|key| procfs::field(&stat, key)?.parse::<u64>().ok());
    Ok(number(directory, counter)?
        .unwrap_or(0)
        .saturating_sub(caches.sum()))
}

/// Returns how many more bytes a cgroup can swap out.
fn free_swap(directory: &Path) -> io::Result<u64> {
    let meminfo = procfs::read_to_string("/proc/meminfo")?;
    let mut free = procfs::size_field(&meminfo, "SwapFree:").unwrap_or(0);
    for level in levels(directory) {
        if let Some(limit) = number(level, "memory.swap.max")? {
            let used = number(level, "memory.swap.current")?.unwrap_or(limit);
            free = free.min(limit.saturating_sub(used));
        }
    }
    Ok(free)
}

/// Returns a cgroup and its ancestors, without the root.
fn levels(directory: &Path) -> impl Iterator<Item = &Path> {
    directory
        .ancestors()
        .take_while(|level| *level != Path::new(CGROUPS))
}

/// Returns the cgroups that `tree` may be charged to, if the memory controller is on cgroup v1. `own` is `/proc/self/cgroup`.
/// They are relative to the root of the hierarchy.
fn legacy_directories(own: &[u8], tree: &Tree) -> BTreeSet<PathBuf> {
    let has_memory = |cgroup: &CgroupPath| cgroup.hierarchy.split(',').any(|name| name == "memory");
    let Some(own) = CgroupPath::all(own).into_iter().find(has_memory) else {
        return BTreeSet::new();
    };
    let joined = tree.memberships.cgroups.iter().map(|member| &member.cgroup);
    joined
        .filter(|cgroup| cgroup.hierarchy == own.hierarchy)
        .chain([&own])
        .map(|cgroup| cgroup.components().map(path_of).collect())
        .collect()
}

/// A limit that arrivals share with others.
struct Limit<'a> {
    level: &'a Path,
    bytes: u64,
    is_legacy: bool,
}

impl Limit<'_> {
    fn usage(&self) -> io::Result<u64> {
        match self.is_legacy {
            true => charged(
                self.level,
                "memory.usage_in_bytes",
                &["total_active_file ", "total_inactive_file "],
            ),
            false => usage(self.level),
        }
    }
}

/// The cgroup in which processes arrive.
#[derive(Debug)]
struct Cgroup {
    directory: PathBuf,
    /// Whether it is theirs alone. They have lived with its limit before, and it can kill nothing else.
    is_exclusive: bool,
    /// Its [`usage`] before they came.
    baseline: u64,
    /// See [`legacy_directories`].
    legacy: BTreeSet<PathBuf>,
}

impl Cgroup {
    fn new(directory: PathBuf, is_exclusive: bool) -> io::Result<Self> {
        let is_empty = is_exclusive || directory == Path::new(CGROUPS);
        Ok(Self {
            baseline: if is_empty { 0 } else { usage(&directory)? },
            legacy: BTreeSet::new(),
            directory,
            is_exclusive,
        })
    }

    fn with_legacy(mut self, tree: &Tree) -> io::Result<Self> {
        let directories = legacy_directories(&procfs::read("/proc/self/cgroup")?, tree);
        if directories.is_empty() {
            return Ok(self);
        }
        let mount = mountinfo::of("self")?.into_iter().find(|mount| {
            let mut options = mount.file_system_options.iter();
            mount.kind == "cgroup" && mount.root == b"/" && options.any(|name| name == "memory")
        });
        let mount =
            mount.ok_or_else(|| io::Error::other("mount the memory hierarchy of cgroup v1"))?;
        let root = path_of(&mount.point);
        self.legacy = directories.iter().map(|path| root.join(path)).collect();
        Ok(self)
    }

    fn growth(&self) -> io::Result<u64> {
        Ok(usage(&self.directory)?.saturating_sub(self.baseline))
    }

    fn limits(&self) -> io::Result<Vec<Limit<'_>>> {
        let unified = levels(&self.directory).skip(self.is_exclusive.into());
        let legacy = self.legacy.iter().flat_map(|directory| levels(directory));
        let mut found = Vec::new();
        for (level, is_legacy) in unified
            .map(|level| (level, false))
            .chain(legacy.map(|level| (level, true)))
        {
            let file = match is_legacy {
                true => "memory.limit_in_bytes",
                false => "memory.max",
            };
            found.extend(number(level, file)?.map(|bytes| Limit {
                level,
                bytes,
                is_legacy,
            }));
        }
        Ok(found)
    }

    /// Returns an obstacle if it cannot take `bytes` more, beside what is `reserved`.
    fn shortage(&self, bytes: u64, reserved: &[(Weak<Self>, u64)]) -> io::Result<Option<Found>> {
        let needed = bytes.saturating_add(bytes / PAGE_TABLE_SHARE + OVERHEAD);
        for limit in self.limits()? {
            let level = limit.level;
            // cgroup v1 may forbid swapping in several ways.
            let mut free = match limit.is_legacy {
                true => limit.bytes,
                false => limit.bytes.saturating_add(free_swap(&self.directory)?),
            };
            for (other, total) in reserved {
                if let Some(other) = other
                    .upgrade()
                    .filter(|other| limit.is_legacy || other.directory.starts_with(level))
                {
                    free = free.saturating_sub(total.saturating_sub(other.growth()?));
                }
            }
            let free = free.saturating_sub(limit.usage()?);
            if needed > free {
                let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
                let name = level.strip_prefix(CGROUPS).unwrap_or(level).display();
                let text = format!("{needed} MiB needed, {free} MiB free in {name}");
                return Ok(Some(Found::new(&CGROUP_MEMORY, text)));
            }
        }
        Ok(None)
    }
}

/// Returns the obstacle for a migration whose cgroup is known at admission. That of a service, a container, a user or a restore is
/// chosen later, and checked by its [`Reservation`].
pub(super) fn check(
    machine: &HostMachine,
    tree: &Tree,
    survey: &Survey,
) -> Result<Option<Found>, Failure> {
    let is_restore = survey.pid == 0;
    if is_restore || !survey.user.is_empty() || !tree.services.is_empty() {
        return Ok(None);
    }
    let find = || {
        let own = match &tree.group_place {
            Some(location) => Some(Path::new(CGROUPS).join(names::unescape_path(&location.path))),
            None => Purpose::Subtree.new_directory()?,
        };
        cgroup_of(machine, tree, own, true)?
            .with_legacy(tree)?
            .shortage(survey.memory_bytes, &[])
    };
    find().map_err(system_error(WHAT))
}

/// Returns the cgroup of the deputy of `tree`, or the one that was `chosen`, or the agent's.
fn cgroup_of(
    machine: &HostMachine,
    tree: &Tree,
    chosen: Option<PathBuf>,
    is_exclusive: bool,
) -> io::Result<Cgroup> {
    match (machine.deputy_of(tree)?, chosen) {
        (Some(deputy), _) => Cgroup::new(cgroup_directory(deputy.pid)?, false),
        (None, Some(directory)) => Cgroup::new(directory, is_exclusive),
        (None, None) => Cgroup::new(cgroup_directory(std::process::id())?, false),
    }
}

/// Keeps concurrent migrations from counting on the same free memory, until it is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    cgroup: Arc<Cgroup>,
    requested: Cell<u64>,
}

impl Reservation {
    fn new(cgroup: Cgroup) -> Self {
        Self {
            cgroup: Arc::new(cgroup),
            requested: Cell::new(0),
        }
    }

    /// Creates an empty one. The cgroup in `options` `is_exclusive` if it was made for `tree`.
    pub(super) fn for_arrival(
        machine: &HostMachine,
        tree: &Tree,
        options: &SpawnOptions,
        is_exclusive: bool,
    ) -> Result<Self, Failure> {
        let cgroup = match options.hull.as_ref().filter(|_| options.cgroup.is_none()) {
            Some(created) => cgroup_directory(created.pid()).and_then(|own| Cgroup::new(own, true)),
            None => cgroup_of(machine, tree, options.cgroup.clone(), is_exclusive),
        };
        cgroup
            .and_then(|cgroup| cgroup.with_legacy(tree))
            .map(Self::new)
            .map_err(system_error(WHAT))
    }

    /// Notes the `bytes` that pre-copy will bring.
    pub(super) fn request(&self, bytes: u64) {
        self.requested.set(bytes);
    }

    /// Reserves them, or refuses the processes.
    pub(super) fn confirm(&self) -> Result<(), Failure> {
        self.reserve(self.requested.get(), self.requested.get())
    }

    /// The same for the frozen `tree`. `sent` bytes come during the freeze; with the pre-copied pages that are not in place, they are `copied`.
    pub(super) fn confirm_frozen(
        &self,
        tree: &Tree,
        sent: u64,
        copied: u64,
    ) -> Result<(), Failure> {
        let bytes = |pages: &[PageRange]| ranges::bytes(&ranges::from_wire(pages));
        let (mut total, mut missing) = (sent, copied);
        for image in &tree.processes {
            let later = bytes(&image.left_behind);
            total = total.saturating_add(later + bytes(&image.sent_ahead));
            missing = missing.saturating_add(later);
        }
        self.reserve(total, missing)
    }

    /// Both sizes are upper bounds: `total` counts forked pages for each process, and `missing` those that replace pre-copied ones.
    fn reserve(&self, total: u64, missing: u64) -> Result<(), Failure> {
        let failed = system_error(WHAT);
        if self.cgroup.limits().map_err(&failed)?.is_empty() {
            return Ok(());
        }
        let own = Arc::downgrade(&self.cgroup);
        let mut reserved = lock(&RESERVED);
        reserved.retain(|(other, _)| other.strong_count() != 0 && !other.ptr_eq(&own));
        let growth = self.cgroup.growth().map_err(&failed)?;
        // In a shared cgroup the growth may be another's, and no more is ours than pre-copy has brought.
        let bytes = missing.min(total.saturating_sub(growth.min(self.requested.get())));
        if let Some(obstacle) = self.cgroup.shortage(bytes, &reserved).map_err(&failed)? {
            return Err(Failure::not_movable(vec![obstacle.report()]));
        }
        reserved.push((own, growth.saturating_add(bytes)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::membership::CgroupMember;
    use std::fs;

    #[test]
    fn a_limit_of_cgroup_v1_holds_too() -> io::Result<()> {
        let mut tree = Tree::default();
        let joined = CgroupPath::all(b"2:cpu:/x\n1:memory:/jobs\n").into_iter();
        tree.memberships.cgroups = joined
            .map(|cgroup| CgroupMember { tid: 5, cgroup })
            .collect();
        assert!(legacy_directories(b"0::/system.slice\n", &tree).is_empty());
        assert_eq!(
            legacy_directories(b"5:cpu,cpuacct:/\n4:memory:/a/b\n0::/c\n", &tree),
            ["a/b", "jobs"].map(PathBuf::from).into()
        );
        let slice = tempfile::tempdir()?;
        for (name, key, mebibytes) in [
            ("memory.limit_in_bytes", "", 150),
            ("memory.usage_in_bytes", "", 140),
            ("memory.stat", "total_inactive_file ", 20),
        ] {
            fs::write(slice.path().join(name), format!("{key}{}", mebibytes << 20))?;
        }
        let cgroup = Cgroup {
            legacy: [slice.path().join("agent")].into(),
            ..Cgroup::new("/new".into(), true)?
        };
        assert_eq!(cgroup.shortage(20 << 20, &[])?, None);
        let refusal = cgroup.shortage(90 << 20, &[])?.expect("refused");
        assert!(refusal.object.starts_with("95 MiB needed, 30 MiB free"));
        Ok(())
    }

    #[test]
    fn concurrent_arrivals_share_what_is_free_below_a_limit() {
        let slice = tempfile::tempdir().expect("a directory");
        let set = |name: &str, key: &str, mebibytes: u64| {
            fs::write(
                slice.path().join(name),
                format!("{key}{}\n", mebibytes << 20),
            )
            .expect("written");
        };
        let arrive = |name: &str, mebibytes: u64| {
            let reservation =
                Reservation::new(Cgroup::new(slice.path().join(name), true).expect("a cgroup"));
            reservation.request(mebibytes << 20);
            reservation.confirm().map(|()| reservation)
        };
        fs::create_dir(slice.path().join("a")).expect("created");
        set("a/memory.max", "", 60);
        set("memory.max", "", 150);
        set("memory.swap.max", "", 0);
        set("memory.current", "", 90);
        set("memory.stat", "inactive_file ", 40);
        let first = arrive("a", 60).expect("the page cache makes room");
        let refusal = arrive("b", 60).expect_err("reserved");
        assert_eq!(refusal.obstacles[0].code, "cgroup-memory");
        assert!(refusal.obstacles[0]
            .message
            .contains("65 MiB needed, 40 MiB free"));

        set("a/memory.current", "", 60);
        set("memory.current", "", 150);
        arrive("b", 30).expect("what has arrived counts once");
        first
            .reserve(60 << 20, 50 << 20)
            .expect("dirty pages replace others");
        first
            .reserve(110 << 20, 50 << 20)
            .expect_err("it has grown");
    }
}
