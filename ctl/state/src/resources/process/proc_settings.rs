// SPDX-License-Identifier: GPL-2.0
//! Reports settings in `/proc/PID` that are not migrated: `projid_map`, resctrl groups, and the personality of a
//! thread that differs from its leader's.

use crate::host::found::Found;
use pmig_core::obstacle::source;
use pmig_sys::procfs;
use std::collections::BTreeSet;
use std::fs;

/// Returns a note for each such setting of these processes.
pub(crate) fn notes(pids: &[u32]) -> Vec<Found> {
    let read =
        |task: &str, name: &str| procfs::read(procfs::path::of(task, name)).unwrap_or_default();
    let own_projects = read("self", "projid_map");
    let has_resctrl = read("self", "cpu_resctrl_groups").starts_with(b"res:/");
    let mut objects = BTreeSet::new();
    for pid in pids {
        let projects = read(&pid.to_string(), "projid_map");
        if !projects.is_empty() && projects != own_projects {
            objects.insert(format!("the projid_map of process {pid}"));
        }
        let personality = read(&pid.to_string(), "personality");
        let threads = fs::read_dir(procfs::path::threads(*pid));
        for thread in threads.into_iter().flatten().flatten() {
            let tid = thread.file_name().to_string_lossy().into_owned();
            let own = read(&tid, "personality");
            if !own.is_empty() && own != personality {
                objects.insert(format!("the personality of thread {tid}"));
            }
            if !has_resctrl {
                continue;
            }
            let groups = read(&tid, "cpu_resctrl_groups");
            if !groups.is_empty() && groups != b"res:/\nmon:\n" {
                objects.insert(format!("the resctrl group of process {pid}"));
            }
        }
    }
    objects
        .into_iter()
        .map(|object| Found::new(&source::SETTING_STAYS, object))
        .collect()
}
