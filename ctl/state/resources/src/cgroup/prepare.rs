// SPDX-License-Identifier: GPL-2.0
//! Recreates the cgroup that the processes had to themselves on the source, with its limits, as a systemd scope or a
//! plain cgroup. Those that had none get a new [`scope`].

use crate::namespaces;
use pmig_host::process::CGROUPS;
use pmig_image::cgroup::CgroupImage;
use pmig_image::cgroup::CgroupLocation;
use pmig_image::cgroup::CREATED_XATTR;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::manager::Manager;
use pmig_runtime::systemd::manager::Setting;
use pmig_runtime::systemd::scope;
use pmig_runtime::systemd::scope::Purpose;
use pmig_runtime::systemd::scope::INFINITY;
use pmig_runtime::systemd::service::is_managed;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::xattr;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::path::PathBuf;
use std::process::Child;

/// Cgroup files that systemd manages, and their property names (systemd.resource-control(5)).
const PROPERTIES: [(&str, &str); 11] = [
    ("cpu.weight", "CPUWeight"),
    ("cpuset.cpus", "AllowedCPUs"),
    ("cpuset.mems", "AllowedMemoryNodes"),
    ("io.weight", "IOWeight"),
    ("memory.high", "MemoryHigh"),
    ("memory.low", "MemoryLow"),
    ("memory.max", "MemoryMax"),
    ("memory.min", "MemoryMin"),
    ("memory.swap.max", "MemorySwapMax"),
    ("memory.zswap.max", "MemoryZSwapMax"),
    ("pids.max", "TasksMax"),
];

/// The cgroup that the processes are restored in. It is removed on drop.
#[derive(Debug)]
pub struct PreparedCgroup {
    directory: PathBuf,
    /// Directories that were created, parents first.
    made: Vec<PathBuf>,
    /// Keeps the scope alive. It exits at the end of its standard input.
    placeholder: Option<Child>,
}

impl PreparedCgroup {
    /// Creates the cgroup without limits, since processes need more resources during restore.
    pub fn make(place: &CgroupLocation, groups: &[CgroupImage]) -> io::Result<Self> {
        let directory = Path::new(CGROUPS).join(names::unescape_path(&place.path));
        let events = procfs::read_to_string(directory.join("cgroup.events"));
        if events
            .unless_gone()?
            .is_some_and(|text| text.contains("populated 1"))
        {
            let text = format!("there are processes in {} already", place.path);
            return Err(io::Error::other(text));
        }
        if place.is_scope && is_managed() {
            return Self::start_scope(directory, Purpose::Subtree);
        }
        let mut group = Self {
            directory,
            made: Vec::new(),
            placeholder: None,
        };
        group.make_directories(groups)?;
        Ok(group)
    }

    /// Creates a scope for processes that have no other cgroup here, if this host has scopes.
    pub fn for_arrival(tree: &Tree) -> io::Result<Option<Self>> {
        let mut channels = tree.ties.image.iter().flat_map(|image| image.channels());
        let has_terminal =
            !tree.terminals.is_empty() || channels.any(|spec| spec.endpoint.is_controlling());
        Self::new_scope(Purpose::Arrival { has_terminal })
    }

    /// Creates a scope for a proxy, if this host has scopes.
    pub fn for_proxy() -> io::Result<Option<Self>> {
        Self::new_scope(Purpose::Relay)
    }

    /// Returns the directory of the cgroup.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the unit name if the cgroup is a scope.
    pub fn scope(&self) -> Option<String> {
        let name = self.directory.file_name()?.to_str()?.to_owned();
        self.placeholder.is_some().then_some(name)
    }

    /// Keeps the cgroup, which now holds the processes and lasts as long as they do.
    pub fn release(mut self) {
        self.made.clear();
    }

    fn new_scope(purpose: Purpose) -> io::Result<Option<Self>> {
        let start = |directory| Self::start_scope(directory, purpose);
        purpose.new_directory()?.map(start).transpose()
    }

    fn start_scope(directory: PathBuf, purpose: Purpose) -> io::Result<Self> {
        let placeholder = namespaces::users::start(|_| ())?;
        let pid = placeholder.id();
        let group = Self {
            directory,
            made: Vec::new(),
            placeholder: Some(placeholder),
        };
        scope::start(&group.directory, pid, purpose)?;
        Ok(group)
    }

    fn make_directories(&mut self, groups: &[CgroupImage]) -> io::Result<()> {
        let settings = groups.iter().flat_map(|one| &one.settings);
        let controllers = settings.filter_map(|(name, _)| name.split_once('.'));
        let controllers: BTreeSet<&str> = controllers.map(|(controller, _)| controller).collect();
        let around = self
            .directory
            .ancestors()
            .take_while(|path| *path != Path::new(CGROUPS));
        let around: Vec<PathBuf> = around.map(Path::to_owned).collect();
        for directory in around.into_iter().rev() {
            for one in &controllers {
                // Unavailable or invalid controllers are reported when the limits are set.
                let file = directory.with_file_name("cgroup.subtree_control");
                let _ = fs::write(file, format!("+{one}"));
            }
            match fs::create_dir(&directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                made => made?,
            }
            self.made.push(directory.clone());
            xattr::set(File::open(&directory)?.as_fd(), CREATED_XATTR, b"1")?;
        }
        Ok(())
    }
}

/// Tells systemd the limits that pmig has set on a scope.
pub(crate) fn set_limits(scope: &str, limits: &[(String, String)]) -> io::Result<()> {
    let settings: Vec<Setting> = limits.iter().filter_map(property).collect();
    match settings.is_empty() {
        true => Ok(()),
        false => Manager::System.set_properties(scope, &settings),
    }
}

/// Returns the systemd property for a cgroup setting, if there is one.
fn property((name, value): &(String, String)) -> Option<Setting> {
    if name == "cpu.max" {
        let (quota, period) = value.split_once(' ')?;
        let (quota, period): (u64, u64) = (quota.parse().ok()?, period.parse().ok()?);
        // systemd stores a quota in whole percent.
        let percent = quota.saturating_mul(100).checked_div(period)?;
        let microseconds = percent.saturating_mul(10_000);
        return (percent > 0).then(|| ("CPUQuotaPerSecUSec", microseconds.into()));
    }
    let known = PROPERTIES.iter().find(|(file, _)| file == name);
    let (_, property) = known.filter(|_| !value.is_empty())?;
    let value = match value.strip_prefix("default ").unwrap_or(value) {
        list if name.starts_with("cpuset.") => bitmask(list)?.into(),
        "max" => INFINITY.into(),
        number => number.parse::<u64>().ok()?.into(),
    };
    Some((*property, value))
}

/// Converts a list such as `0-3,8` into a mask in which n is bit n % 8 of byte n / 8.
fn bitmask(list: &str) -> Option<Vec<u8>> {
    let mut mask = Vec::new();
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        for bit in first.parse::<u16>().ok()?..=last.parse().ok()? {
            let byte = usize::from(bit / 8);
            mask.resize(mask.len().max(byte + 1), 0);
            mask[byte] |= 1 << (bit % 8);
        }
    }
    Some(mask)
}

impl Drop for PreparedCgroup {
    fn drop(&mut self) {
        if let Some(mut placeholder) = self.placeholder.take() {
            drop(placeholder.stdin.take());
            let _ = placeholder.wait();
        }
        if !self.made.is_empty() {
            remove_below(&self.directory);
        }
        for directory in self.made.iter().rev() {
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Recursively removes the empty child cgroups of `directory`.
fn remove_below(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_below(&entry.path());
            let _ = fs::remove_dir(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_map_to_systemd_properties() {
        let told = |name: &str, value: &str| property(&(name.to_owned(), value.to_owned()));
        let is = |name, value: u64| Some((name, value.into()));
        assert_eq!(told("memory.max", "max"), is("MemoryMax", u64::MAX));
        assert_eq!(told("pids.max", "50"), is("TasksMax", 50));
        assert_eq!(
            told("cpu.max", "50000 100000"),
            is("CPUQuotaPerSecUSec", 500_000)
        );
        assert_eq!(told("cpu.max", "max 100000"), None);
        assert_eq!(told("io.weight", "default 100"), is("IOWeight", 100));
        assert_eq!(told("cpuset.cpus", ""), None);
        let cpus = Some(("AllowedCPUs", vec![0b111u8, 0b10].into()));
        assert_eq!(told("cpuset.cpus", "0-2,9"), cpus);
        assert_eq!(told("memory.oom.group", "1"), None);
    }
}
