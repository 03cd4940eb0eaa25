// SPDX-License-Identifier: GPL-2.0
//! Reports settings in `/proc/PID` that are not migrated: `projid_map`, resctrl groups, and the personality of a
//! thread that differs from its leader's.

use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_sys::procfs;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::thread::Thread;
use std::collections::BTreeSet;
use std::fs;
use std::sync::OnceLock;

/// Returns a risk for each such setting of these processes, which `records` describe.
pub fn notes(pids: &[u32], records: &[u8]) -> Vec<Found> {
    let read =
        |task: &str, name: &str| procfs::read(procfs::path::of(task, name)).unwrap_or_default();
    // A map is written only once.
    static OWN_PROJECTS: OnceLock<Vec<u8>> = OnceLock::new();
    let own_projects = OWN_PROJECTS.get_or_init(|| read("self", "projid_map"));
    let has_resctrl = read("self", "cpu_resctrl_groups").starts_with(b"res:/");
    let mut objects = BTreeSet::new();
    for pid in pids {
        let projects = read(&pid.to_string(), "projid_map");
        if !projects.is_empty() && projects != *own_projects {
            objects.insert(format!("the projid_map of process {pid}"));
        }
        let threads = has_resctrl.then(|| fs::read_dir(procfs::path::threads(*pid)).ok());
        for thread in threads.flatten().into_iter().flatten().flatten() {
            let groups = read(&thread.file_name().to_string_lossy(), "cpu_resctrl_groups");
            if !groups.is_empty() && groups != b"res:/\nmon:\n" {
                objects.insert(format!("the resctrl group of process {pid}"));
            }
        }
    }
    for (pid, tid) in other_threads(records) {
        let [leader, own] = [pid, tid].map(|task| read(&task.to_string(), "personality"));
        if !own.is_empty() && !leader.is_empty() && own != leader {
            objects.insert(format!("the personality of thread {tid}"));
        }
    }
    objects
        .into_iter()
        .map(|object| Found::new(&source::SETTING_STAYS, object))
        .collect()
}

/// Returns the host PID and TID of each thread that is not a leader. The records save listing `/proc/PID/task`.
fn other_threads(records: &[u8]) -> Vec<(u32, u32)> {
    let (mut pid, mut all) = (0, Vec::new());
    for record in Reader::new(records).map_while(Result::ok) {
        match record.kind {
            Kind::Process => {
                pid = record
                    .parse::<Process>()
                    .map_or(0, |(one, _)| one.host_pid.get());
            }
            Kind::Thread => {
                let tid = record.parse::<Thread>().map(|(one, _)| one.host_tid.get());
                all.extend(tid.ok().filter(|tid| *tid != pid).map(|tid| (pid, tid)));
            }
            _ => {}
        }
    }
    all
}
