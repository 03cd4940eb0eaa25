// SPDX-License-Identifier: GPL-2.0
//! The note that a host keeps of processes which have come from a host with other CPUs. It is named after their time
//! namespace, which their descendants inherit and nothing else shares.

use crate::engine::stage::Restore;
use crate::mempolicy::restore::is_made_static;
use crate::threads::affinity;
use crate::threads::amx;
use pmig_files::stale_copies::restore::remove_outdated;
use pmig_host::view;
use pmig_image::mempolicy::NodePolicy;
use pmig_image::process::Image;
use pmig_image::thread::ThreadPlacement;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use pmig_wire::mempolicy::STATIC_NODES;
use pmig_wire::process::facts;
use pmig_wire::thread::CpuOrigin;
use pmig_wire::thread::Placement;
use pmig_wire::thread::PINNED;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::path::PathBuf;

/// A reboot clears it along with the processes.
const DIRECTORY: &str = "/proc/self/root/run/pmig/cpu-origins";

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Note {
    /// See [`CpuOrigin::cpus`]. `None` if they may use all CPUs.
    cpus: Option<u32>,
    masks: Vec<Mask>,
    /// The node masks of the NUMA policies that have `MPOL_F_STATIC_NODES` only here.
    static_nodes: Vec<Vec<u8>>,
    /// The PIDs of the processes that have asked for AMX, if this host has none.
    #[serde(default)]
    amx: Vec<u32>,
}

/// An affinity that is not what its threads have asked for.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mask {
    /// Their TIDs in their own PID namespace.
    tids: Vec<u32>,
    requested: Vec<u8>,
    effective: Vec<u8>,
}

impl Stored for Note {}

fn path(tid: u32) -> io::Result<Option<PathBuf>> {
    let namespace = view::own_time_namespace(tid)?;
    Ok(namespace.map(|own| PathBuf::from(format!("{DIRECTORY}/{own}"))))
}

fn trimmed(mask: &[u8]) -> &[u8] {
    let length = mask
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    &mask[..length]
}

fn policies(tree: &mut Tree) -> impl Iterator<Item = &mut NodePolicy> {
    let own = tree
        .processes
        .iter_mut()
        .flat_map(|image| &mut image.policies);
    own.chain(tree.file_policies.iter_mut().map(|range| &mut range.own))
}

impl Note {
    /// Puts back what the processes have asked for. Returns their origin, which is `possible` if their affinity has been widened since.
    fn apply(&self, tree: &mut Tree, possible: u32) -> Option<u32> {
        let mut origin = self.cpus;
        for image in &mut tree.processes {
            if self.amx.contains(&image.pid()) && amx::fits_stacks(image) {
                image.process.facts |= facts::AMX;
            }
        }
        let threads = tree
            .processes
            .iter_mut()
            .flat_map(|image| &mut image.threads);
        for thread in threads.filter(|thread| thread.ended.is_none()) {
            let (tid, now) = (thread.tid(), trimmed(affinity::requested(thread)).to_vec());
            // A later thread has inherited its mask.
            let alike = self.masks.iter().filter(|mask| mask.effective == now);
            if let Some(mask) = alike.max_by_key(|mask| mask.tids.contains(&tid)) {
                let placement = Placement {
                    tid: tid.into(),
                    io_priority: 0.into(),
                };
                let own = thread.placement.get_or_insert(ThreadPlacement {
                    placement,
                    cpus: Vec::new(),
                });
                own.cpus.clone_from(&mask.requested);
                if mask.requested.is_empty() {
                    thread.thread.flags &= !PINNED;
                }
                thread
                    .placement
                    .take_if(|own| own.cpus.is_empty() && own.placement.io_priority == 0);
            } else if trimmed(&affinity::granted(&now, origin)) != now {
                origin = origin.max(Some(possible));
            }
        }
        for own in policies(tree).filter(|own| {
            self.static_nodes
                .iter()
                .any(|nodes| nodes == trimmed(&own.nodes))
        }) {
            own.policy.flags &= !STATIC_NODES;
        }
        origin
    }
}

/// Completes a captured `tree`. If it `may_use_all`, no later host limits it to the CPU numbers that it has seen.
pub fn describe(tree: &mut Tree, may_use_all: bool) -> io::Result<()> {
    let possible = affinity::possible()?;
    let file = tree
        .first()
        .map_or(Ok(None), |first| path(first.host_tid()))?;
    let note = file.map_or(Ok(None), |file| Note::load(&file))?;
    let origin = note.and_then(|note| note.apply(tree, possible));
    let cpus = origin.unwrap_or(possible).into();
    tree.cpu_origin = (!may_use_all).then_some(CpuOrigin { cpus });
    Ok(())
}

/// Returns what [`describe`] was told for `tree`.
pub fn may_use_all(tree: &Tree) -> bool {
    affinity::origin(tree).is_none()
}

fn of_restored(tree: &Tree, restore: &Restore<'_>) -> io::Result<Note> {
    let (mut note, limit) = (Note::default(), affinity::limit(tree)?);
    if let Some(origin) = affinity::origin(tree) {
        note.cpus = (origin != affinity::possible()?).then_some(origin);
    }
    for (index, image) in tree.processes.iter().enumerate() {
        for thread in image.threads.iter().filter(|thread| thread.ended.is_none()) {
            let (tid, requested) = (thread.tid(), trimmed(affinity::requested(thread)));
            if requested.is_empty() && limit.is_none() {
                continue;
            }
            let host_tid = restore
                .vessels
                .get(&index)
                .and_then(|vessel| vessel.host_tid(tid));
            let effective = process::cpus(host_tid.ok_or(io::ErrorKind::NotFound)?)?;
            let effective = trimmed(&effective);
            let is_same =
                |mask: &&mut Mask| mask.requested == requested && mask.effective == effective;
            match note.masks.iter_mut().find(is_same) {
                Some(mask) => mask.tids.push(tid),
                None => note.masks.push(Mask {
                    tids: vec![tid],
                    requested: requested.into(),
                    effective: effective.into(),
                }),
            }
        }
    }
    if note
        .masks
        .iter()
        .all(|mask| mask.requested == mask.effective)
    {
        note.masks.clear();
    }
    let own = tree.processes.iter().flat_map(|image| &image.policies);
    let all = own.chain(tree.file_policies.iter().map(|range| &range.own));
    note.static_nodes = all
        .filter(|own| is_made_static(own))
        .map(|own| trimmed(&own.nodes).to_vec())
        .collect();
    note.static_nodes.sort();
    note.static_nodes.dedup();
    let permitted = tree
        .processes
        .iter()
        .filter(|image| amx::is_permitted(image));
    note.amx = permitted
        .filter(|_| !amx::is_available())
        .map(Image::pid)
        .collect();
    Ok(note)
}

/// Writes the note of processes whose scheduling has been restored.
pub(super) fn write(tree: &Tree, restore: &Restore<'_>) -> io::Result<()> {
    let first = restore.vessels.get(&0).zip(tree.first());
    let alive = first.and_then(|(vessel, image)| {
        vessel.host_tid(
            image
                .threads
                .iter()
                .find(|thread| thread.ended.is_none())?
                .tid(),
        )
    });
    let Some(file) = alive.map_or(Ok(None), path)? else {
        return Ok(());
    };
    let note = of_restored(tree, restore)?;
    if note == Note::default() {
        // Namespace inode numbers are reused.
        return stored::remove(&file).map(drop);
    }
    fs::create_dir_all(DIRECTORY)?;
    // In place, since `remove_outdated` would remove a temporary name.
    fs::write(file, note.to_json()?)
}

/// Removes the notes of processes that have exited.
pub(super) fn clean_up() {
    remove_outdated(DIRECTORY);
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"schema":1,"cpus":4,"static_nodes":[],
        "masks":[{"tids":[5],"requested":[],"effective":[15]},{"tids":[6],"requested":[15,1],"effective":[15]}]}"#;

    /// Returns the origin and the mask that a thread with the affinity `now` takes along.
    fn sent(tid: u32, now: &[u8]) -> (Option<u32>, Vec<u8>) {
        let mut tree = Tree::from(Image::empty(tid));
        let placement = Placement {
            tid: tid.into(),
            io_priority: 0.into(),
        };
        tree.processes[0].threads[0].placement = Some(ThreadPlacement {
            placement,
            cpus: now.into(),
        });
        let note = Note::from_json(VERSION_1.as_bytes()).expect("a note");
        tree.processes[0].threads[0].thread.flags |= PINNED;
        let origin = note.apply(&mut tree, 128);
        let thread = &tree.processes[0].threads[0];
        assert_eq!(
            thread.thread.flags.get() & PINNED != 0,
            thread.placement.is_some()
        );
        (
            origin,
            affinity::requested(&tree.processes[0].threads[0]).to_vec(),
        )
    }

    #[test]
    fn the_permission_for_amx_outlasts_a_host_without_it() {
        let note = Note {
            amx: vec![5],
            ..Note::default()
        };
        let permitted = [5, 6].map(|pid| {
            let mut tree = Tree::from(Image::empty(pid));
            note.apply(&mut tree, 2);
            amx::is_permitted(&tree.processes[0])
        });
        assert_eq!(permitted, [true, false]);
    }

    #[test]
    fn a_thread_takes_along_what_it_has_asked_for() {
        assert_eq!(sent(5, &[15, 0]), (Some(4), vec![]));
        assert_eq!(sent(6, &[15]), (Some(4), vec![15, 1]));
        assert_eq!(sent(5, &[2]), (Some(4), vec![2]));
        assert_eq!(sent(5, &[255; 16]), (Some(128), vec![255; 16]));
    }
}
