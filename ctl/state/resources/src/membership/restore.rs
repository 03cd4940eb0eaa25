// SPDX-License-Identifier: GPL-2.0
//! Restores the nice values of autogroups.

use crate::membership::autogroup;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use std::collections::HashSet;
use std::fs;
use std::io;

/// Sets the nice values and returns a note for each failure. `pid` maps a process index to its host PID.
pub(crate) fn set(tree: &Tree, pid: impl Fn(usize) -> Option<u32>) -> Vec<String> {
    let mut done = HashSet::new();
    let mut notes = Vec::new();
    for one in &tree.memberships.autogroups {
        let Some(here) = tree.place_of(one.pid.get()).and_then(&pid) else {
            continue;
        };
        let name_of = |pid: &str| autogroup::of(pid).map(|group| group.map(|group| group.name));
        let groups = name_of(&here.to_string()).and_then(|group| Ok((group, name_of("self")?)));
        if groups
            .as_ref()
            .is_ok_and(|(group, _)| !done.insert(group.clone()))
        {
            continue;
        }
        let set = match groups {
            _ if one.nice.get() < 0 && tree.guest.is_some() => {
                Err(io::ErrorKind::PermissionDenied.into())
            }
            Err(error) => Err(error),
            Ok((Some(name), own)) if own.as_ref() != Some(&name) => {
                fs::write(procfs::path::of(here, "autogroup"), one.nice.to_string())
            }
            _ => Err(io::Error::other("it has no autogroup of its own")),
        };
        if let Err(error) = set {
            notes.push(format!(
                "process {} loses the nice value {} of its autogroup: {error}",
                one.pid, one.nice
            ));
        }
    }
    notes
}
