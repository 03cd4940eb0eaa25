// SPDX-License-Identifier: GPL-2.0
//! The control group that moved processes had for themselves on their host is made here as well, with its limits: a scope of systemd, or
//! a directory.

use super::namespaces;
use crate::host::process::directory_of_group;
use crate::host::process::CGROUPS;
use crate::host::service::is_managed;
use crate::host::service::tool;
use crate::image::GroupImage;
use crate::image::GroupPlace;
use crate::image::MADE;
use crate::procfs;
use crate::sys::attribute;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::path::PathBuf;
use std::process::Child;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long systemd may take to make a scope.
const PATIENCE: Duration = Duration::from_secs(10);
/// The limits that systemd sets itself, and how it calls them (systemd.resource-control(5)).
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

/// A control group in which processes are being made. It is removed with this value.
#[derive(Debug)]
pub struct PreparedGroup {
    directory: PathBuf,
    /// Directories that were made, each behind the one around it.
    made: Vec<PathBuf>,
    /// What keeps a scope from ending: it ends itself when its input does.
    placeholder: Option<Child>,
}

impl PreparedGroup {
    /// Makes it, without limits: processes that are being made need more than others.
    pub fn make(place: &GroupPlace, groups: &[GroupImage]) -> io::Result<Self> {
        let directory = Path::new(CGROUPS).join(procfs::unescape_path(&place.path));
        let events = procfs::read_to_string(directory.join("cgroup.events"));
        if events.is_ok_and(|text| text.contains("populated 1")) {
            let text = format!("there are processes in {} already", place.path);
            return Err(io::Error::other(text));
        }
        let mut group = Self {
            directory,
            made: Vec::new(),
            placeholder: None,
        };
        match place.is_scope && is_managed() {
            true => group.start_scope()?,
            false => group.make_directories(groups)?,
        }
        Ok(group)
    }

    /// Directory of the group.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The name of the scope, if it is one.
    pub fn scope(&self) -> Option<String> {
        let name = self.directory.file_name()?.to_str()?.to_owned();
        self.placeholder.is_some().then_some(name)
    }

    /// It has its processes, and lasts as long as these.
    pub fn release(mut self) {
        self.made.clear();
    }

    fn start_scope(&mut self) -> io::Result<()> {
        let names = self
            .directory
            .iter()
            .rev()
            .map(|name| name.to_string_lossy());
        let names: Vec<_> = names.take(2).collect();
        let [name, slice] = names.as_slice() else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let placeholder = namespaces::start(&[])?;
        let pid = placeholder.id();
        self.placeholder = Some(placeholder);
        tool(&[
            "busctl",
            "call",
            "org.freedesktop.systemd1",
            "/org/freedesktop/systemd1",
            "org.freedesktop.systemd1.Manager",
            "StartTransientUnit",
            "ssa(sv)a(sa(sv))",
            name,
            "fail",
            "4",
            "PIDs",
            "au",
            "1",
            &pid.to_string(),
            "Slice",
            "s",
            slice,
            "TasksMax",
            "t",
            &u64::MAX.to_string(),
            // It leaves the groups in it alone.
            "Delegate",
            "b",
            "true",
            "0",
        ])?;
        let end = Instant::now() + PATIENCE;
        while directory_of_group(pid) != self.directory {
            if Instant::now() > end {
                return Err(io::Error::other(format!("systemd does not start {name}")));
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn make_directories(&mut self, groups: &[GroupImage]) -> io::Result<()> {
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
                // Those that this host lacks, and names that are none, are missed when the limits are set.
                let file = directory.with_file_name("cgroup.subtree_control");
                let _ = fs::write(file, format!("+{one}"));
            }
            match fs::create_dir(&directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                made => made?,
            }
            self.made.push(directory.clone());
            attribute::set(File::open(&directory)?.as_fd(), MADE, b"1")?;
        }
        Ok(())
    }
}

/// Tells systemd of the limits that a scope has got from pmig.
pub(super) fn set_limits(scope: &str, limits: &[(String, String)]) -> io::Result<()> {
    let properties: Vec<String> = limits.iter().filter_map(property).collect();
    let mut words = vec!["systemctl", "set-property", "--runtime", "--", scope];
    words.extend(properties.iter().map(String::as_str));
    match properties.is_empty() {
        true => Ok(()),
        false => tool(&words).map(drop),
    }
}

/// What systemd has to be told for it to set the same; none for what it does not know.
fn property((name, value): &(String, String)) -> Option<String> {
    if name == "cpu.max" {
        let (quota, period) = value.split_once(' ')?;
        let (quota, period): (u64, u64) = (quota.parse().ok()?, period.parse().ok()?);
        let percent = quota.saturating_mul(100).checked_div(period)?;
        return (percent > 0).then(|| format!("CPUQuota={percent}%"));
    }
    let known = PROPERTIES.iter().find(|(file, _)| file == name);
    let (_, property) = known.filter(|_| !value.is_empty())?;
    let value = value.strip_prefix("default ").unwrap_or(value);
    let value = if value == "max" { "infinity" } else { value };
    Some(format!("{property}={value}"))
}

impl Drop for PreparedGroup {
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

/// Removes the groups in a group that have no processes.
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
    fn limits_are_told_as_systemd_knows_them() {
        let told = |name: &str, value: &str| property(&(name.to_owned(), value.to_owned()));
        let is = |text: &str| Some(text.to_owned());
        assert_eq!(told("memory.max", "max"), is("MemoryMax=infinity"));
        assert_eq!(told("pids.max", "50"), is("TasksMax=50"));
        assert_eq!(told("cpu.max", "50000 100000"), is("CPUQuota=50%"));
        assert_eq!(told("cpu.max", "max 100000"), None);
        assert_eq!(told("io.weight", "default 100"), is("IOWeight=100"));
        assert_eq!(told("cpuset.cpus", ""), None);
        assert_eq!(told("memory.oom.group", "1"), None);
    }
}
