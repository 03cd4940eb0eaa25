// SPDX-License-Identifier: GPL-2.0
//! Reads the files of procfs that describe the host.

use ::procfs::FromRead;
use ::procfs::LoadAverage;

use crate::gone::UnlessGone;
use crate::procfs;
use crate::procfs::path;

/// Path of the description of the CPUs.
pub const CPUINFO: &str = "/proc/cpuinfo";

/// Returns the first number of a sysctl, named as for [`path::sysctl`]; `None` if it is missing or negative.
pub fn sysctl(name: &str) -> Option<u64> {
    procfs::first_number(&procfs::read_record_to_string(path::sysctl(name)).ok()?)
}

/// Returns the ID of this boot.
pub fn boot_id() -> std::io::Result<String> {
    let text = procfs::read_to_string(path::sysctl("kernel/random/boot_id"))?;
    Ok(text.trim().to_owned())
}

/// Returns `MemAvailable` in bytes. The `procfs` crate would fail if the kernel dropped an unrelated field.
pub fn available_memory() -> Option<u64> {
    procfs::size_field(
        &procfs::read_record_to_string("/proc/meminfo").ok()?,
        "MemAvailable:",
    )
}

/// Returns the number of runnable threads, including the caller.
pub fn runnable() -> Option<u32> {
    let text = procfs::read_record("/proc/loadavg").ok()?;
    Some(LoadAverage::from_read(text.as_slice()).ok()?.cur)
}

/// Returns the PSI `some avg10` of `cpu`, `memory` or `io`, in percent.
pub fn pressure(resource: &str) -> Option<f32> {
    let text = procfs::read(format!("/proc/pressure/{resource}")).ok()?;
    // All three files have this format.
    Some(
        ::procfs::MemoryPressure::from_read(text.as_slice())
            .ok()?
            .some
            .avg10,
    )
}

/// Returns the most recently allocated PID.
pub fn last_pid() -> Option<u32> {
    let text = procfs::read_record("/proc/loadavg").ok()?;
    Some(LoadAverage::from_read(text.as_slice()).ok()?.latest_pid)
}

/// Returns the value of a field of [`CPUINFO`] for each CPU. The `procfs` crate cuts a value at a colon.
pub fn cpuinfo_values<'a>(cpuinfo: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    cpuinfo.lines().filter_map(move |line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then_some(value.trim())
    })
}

/// Returns the IDs of the System V IPC objects in the calling thread's IPC namespace. `kind` is `shm`, `sem` or `msg`.
pub fn sysvipc_ids(kind: &str) -> std::io::Result<Vec<u32>> {
    // The kernel may lack `CONFIG_SYSVIPC`.
    let text = procfs::read_to_string(format!("/proc/sysvipc/{kind}")).unless_gone()?;
    let second = |line: &str| line.split_ascii_whitespace().nth(1)?.parse().ok();
    Ok(text
        .unwrap_or_default()
        .lines()
        .skip(1)
        .filter_map(second)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_host_is_read() {
        assert!(sysctl("kernel/pid_max").is_some() && sysctl("kernel/none").is_none());
        assert!(available_memory().is_some() && last_pid().is_some());
    }
}
