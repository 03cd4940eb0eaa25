// SPDX-License-Identifier: GPL-2.0
//! Restores the NUMA policies of mappings, threads and files.

use crate::engine::fdstore::FdStore;
use pmig_host::error::VesselError;
use pmig_image::bitmap;
use pmig_image::mempolicy::NodePolicy;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_sys::procfs::status::Status;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mempolicy::BALANCING;
use pmig_wire::mempolicy::NO_NODE;
use pmig_wire::mempolicy::RELATIVE_NODES;
use pmig_wire::mempolicy::STATIC_NODES;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::BTreeMap;
use std::ops::Range;

/// Number of policies set by one list.
const BATCH: usize = 1024;
const SYS_SET_MEMPOLICY_HOME_NODE: libc::c_long = libc::SYS_set_mempolicy_home_node;
/// Length of the file range that gets policies: larger than any memory, but less than half the address space. The
/// `mpol` mount option covers a file up to its maximum size.
const FILE_END: u64 = 1 << 45;
/// `MPOL_DEFAULT` and `MPOL_LOCAL` of include/uapi/linux/mempolicy.h.
const NONE: u32 = 0;
const LOCAL: u32 = 4;

/// Returns the mode with flags, the node mask and `maxnode` for `mbind` and `set_mempolicy`.
fn arguments(list: &mut List, own: &NodePolicy) -> (u32, Argument, u64) {
    let flags = own.policy.flags | if is_made_static(own) { STATIC_NODES } else { 0 };
    // `MPOL_F_*` of include/uapi/linux/mempolicy.h.
    let mode = [
        (STATIC_NODES, 1 << 15),
        (RELATIVE_NODES, 1 << 14),
        (BALANCING, 1 << 13),
    ]
    .iter()
    .filter(|(ours, _)| flags & ours != 0)
    .fold(u32::from(own.policy.mode), |sum, (_, number)| sum | number);
    if own.nodes.is_empty() {
        return (mode, 0u64.into(), 0);
    }
    let mut nodes = own.nodes.clone();
    nodes.resize(nodes.len().next_multiple_of(8), 0);
    // The kernel subtracts one from `maxnode` (mm/mempolicy.c, get_nodes()).
    let count = nodes.len() as u64 * 8 + 1;
    (mode, list.data(&nodes).into(), count)
}

/// Appends the calls that set the policy of `range`.
fn bind(list: &mut List, range: &Range<u64>, own: &NodePolicy) {
    let (start, size) = (range.start, range.end.saturating_sub(range.start));
    let (mode, nodes, count) = arguments(list, own);
    let arguments = args![start, size, mode, nodes, count, 0];
    let place = format!("{start:x}-{:x}", range.end);
    let what = format!("set the NUMA policy of {place}");
    list.call(what, libc::SYS_mbind, arguments);
    let home = own.policy.home_node.get();
    if home != NO_NODE {
        let what = format!("set the NUMA home node of {place}");
        let arguments = args![start, size, home, 0];
        list.call(what, SYS_SET_MEMPOLICY_HOME_NODE, arguments);
    }
}

/// Sets the policies of the mappings, before they have pages.
pub fn of_mappings(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let mut list = List::new();
    let all = image.policies.iter();
    for own in all.filter(|own| own.policy.tid.get() == 0) {
        let range = own.policy.start.get()..own.policy.end.get();
        bind(&mut list, &range, own);
        if list.len() >= BATCH {
            vessel.run(&std::mem::take(&mut list))?;
        }
    }
    vessel.run(&list)?;
    Ok(())
}

/// Sets the shared policies of files. This runs before they are filled, and again after all mappings exist: `mbind` on
/// a mapping overwrites its file's policy (mm/shmem.c), which may have been set later on the source.
pub fn of_files(restore_helper: &Vessel, tree: &Tree, store: &FdStore) -> Result<(), VesselError> {
    // One open file stands for its inode.
    let mut files = BTreeMap::new();
    let with_policy = |one: &&Vma| {
        one.flags.get() & vma::POLICY != 0 && one.file.get() != 0 && one.page_shift == 0
    };
    let mappings = tree.processes.iter().flat_map(|image| &image.vmas);
    let mapped = mappings.filter(with_policy).map(|one| one.file.get());
    for id in tree.file_policies.iter().map(|one| one.file).chain(mapped) {
        // Unused files were not created.
        if let (Some(of), Ok(number)) = (tree.file(id), store.fd_of(id)) {
            files.entry(of.object()).or_insert((id, number));
        }
    }
    for (id, number) in files.into_values() {
        let all = tree.file_policies.iter().filter(|one| one.file == id);
        let all: Vec<&NodePolicy> = all.map(|one| &one.own).collect();
        of_file(restore_helper, number, &all)?;
    }
    Ok(())
}

/// Replaces the policies of the file at the restore helper's fd `number`.
fn of_file(restore_helper: &Vessel, number: u32, all: &[&NodePolicy]) -> Result<(), VesselError> {
    through_mapping(restore_helper, number, |list, start| {
        // `MPOL_DEFAULT` has no effect on a mapping without a policy of its own (mbind_range(), mm/mempolicy.c).
        for mode in [LOCAL, NONE] {
            let what = "clear the NUMA policies of a file";
            let arguments = args![start, FILE_END, mode, 0, 0, 0];
            list.call(what, libc::SYS_mbind, arguments);
        }
    })?;
    for some in all.chunks(BATCH) {
        through_mapping(restore_helper, number, |list, start| {
            for own in some {
                let end = own.policy.end.get().min(FILE_END);
                let range = own.policy.start.get().min(end)..end;
                bind(list, &(start + range.start..start + range.end), own);
            }
        })?;
    }
    Ok(())
}

/// Maps a file in the restore helper and executes the calls that `fill` appends for the mapping's address.
fn through_mapping(
    restore_helper: &Vessel,
    number: u32,
    fill: impl FnOnce(&mut List, u64),
) -> Result<(), VesselError> {
    let mut list = List::new();
    let path = list.path(procfs::path::own_fd(number).as_bytes());
    let how = libc::O_RDONLY | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let file = list.call("reopen a file", libc::SYS_openat, arguments);
    let how = libc::MAP_SHARED | libc::MAP_NORESERVE;
    let arguments = args![0, FILE_END, libc::PROT_NONE, how, file, 0];
    let mapped = list.call("map a file", libc::SYS_mmap, arguments);
    list.call("close a file", libc::SYS_close, args![file]);
    let start = restore_helper.run(&list)?.of(mapped) as u64;
    let mut list = List::new();
    fill(&mut list, start);
    list.call("unmap a file", libc::SYS_munmap, args![start, FILE_END]);
    restore_helper.run(&list)?;
    Ok(())
}

/// Appends `set_mempolicy` to the list of the thread `tid`.
pub(crate) fn of_thread(list: &mut List, image: &Image, tid: u32) {
    let Some(own) = image.policy(tid, 0) else {
        return;
    };
    let (mode, nodes, count) = arguments(list, own);
    let what = "set the NUMA policy";
    list.call(what, libc::SYS_set_mempolicy, args![mode, nodes, count]);
}

/// Parses a list such as `0-2,5` into a bitmap.
fn set(text: &str) -> Vec<u8> {
    let mut set = Vec::new();
    for part in text.trim().split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (Ok(first), Ok(last)) = (first.parse::<usize>(), last.parse::<usize>()) else {
            continue;
        };
        for node in first..=last.min(pmig_wire::mempolicy::MAX_NODE_SET * 8 - 1) {
            if set.len() <= node / 8 {
                set.resize(node / 8 + 1, 0);
            }
            if let Some(byte) = set.get_mut(node / 8) {
                *byte |= 1 << (node % 8);
            }
        }
    }
    set
}

/// Returns the nodes of this host that have memory and that the agent may use.
fn nodes_here() -> Option<Vec<u8>> {
    let with_memory = procfs::read_to_string("/sys/devices/system/node/has_memory").ok()?;
    let status = Status::read(SELF).ok()?;
    let allowed = status.field("Mems_allowed_list:")?;
    let (mut here, allowed) = (set(&with_memory), set(allowed));
    for (index, byte) in here.iter_mut().enumerate() {
        *byte &= allowed.get(index).copied().unwrap_or(0);
    }
    Some(here)
}

fn lacks_some(own: &NodePolicy, here: &[u8]) -> bool {
    let mut bytes = own.nodes.iter().enumerate();
    own.policy.flags & (STATIC_NODES | RELATIVE_NODES) == 0
        && bytes.any(|(index, byte)| byte & !here.get(index).unwrap_or(&0) != 0)
}

/// Returns whether a policy gets `MPOL_F_STATIC_NODES` here, without which the kernel would forget the nodes that this host lacks.
pub(crate) fn is_made_static(own: &NodePolicy) -> bool {
    !own.nodes.is_empty() && nodes_here().is_some_and(|here| lacks_some(own, &here))
}

/// Describes the nodes of a policy if `here` cannot satisfy it.
fn missing_pages(own: &NodePolicy, here: &[u8]) -> Option<String> {
    let of = |index: usize| here.get(index).copied().unwrap_or(0);
    let sets = || own.nodes.iter().enumerate();
    // A static mask uses whichever of its nodes exist, and a relative one is mapped onto them.
    let enough = own.policy.flags & RELATIVE_NODES != 0
        || sets().all(|(_, byte)| *byte == 0)
        || sets().any(|(index, byte)| byte & of(index) != 0);
    let home = own.policy.home_node.get();
    let has = |node: usize| of(node / 8) >> (node % 8) & 1 != 0;
    if enough && (home == NO_NODE || has(home as usize)) {
        return None;
    }
    let nodes = bitmap::list_of(&own.nodes);
    Some(match home {
        NO_NODE => format!("nodes {nodes}"),
        home => format!("nodes {nodes}, home node {home}"),
    })
}

/// Describes the first policy of a process whose nodes this host lacks.
pub(crate) fn missing(image: &Image) -> Option<String> {
    if image.policies.is_empty() {
        return None;
    }
    let here = nodes_here()?;
    image.policies.iter().find_map(|own| {
        let nodes = missing_pages(own, &here)?;
        Some(match own.policy.tid.get() {
            0 => format!("mapping at {:x}, {nodes}", own.policy.start.get()),
            tid => format!("thread {tid}, {nodes}"),
        })
    })
}

/// Describes the first policy of a file whose nodes this host lacks.
pub(crate) fn missing_of_files(tree: &Tree) -> Option<String> {
    if tree.file_policies.is_empty() {
        return None;
    }
    let here = nodes_here()?;
    tree.file_policies.iter().find_map(|one| {
        let nodes = missing_pages(&one.own, &here)?;
        let file = tree.file(one.file)?.display();
        Some(format!("{file}, {nodes}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::mempolicy::MemoryPolicy;
    use zerocopy::FromZeros;

    #[test]
    fn lists_of_nodes_are_read() {
        assert_eq!(set("0\n"), [1]);
        assert_eq!(set("0-2,5,8-9"), [0b10_0111, 0b11]);
        assert_eq!(set(""), [0u8; 0]);
        assert_eq!(set("1023").len(), 128);
        assert_eq!(set("5-99999999").len(), 128);
    }

    #[test]
    fn a_policy_needs_its_nodes() {
        let lacks = |flags: u8, nodes: &[u8], home: u32| {
            let mut policy = MemoryPolicy::new_zeroed();
            policy.tid.set(7);
            policy.flags = flags;
            policy.home_node.set(home);
            let nodes = nodes.to_vec();
            missing_pages(&NodePolicy { policy, nodes }, &[0b101])
        };
        assert_eq!(lacks(0, &[0b100], NO_NODE), None);
        assert_eq!(lacks(0, &[], NO_NODE), None);
        assert_eq!(lacks(0, &[0b110], NO_NODE), None);
        assert_eq!(lacks(0, &[0b1010], NO_NODE).as_deref(), Some("nodes 1,3"));
        assert_eq!(lacks(STATIC_NODES, &[0b110], NO_NODE), None);
        assert!(lacks(STATIC_NODES, &[0b1010], NO_NODE).is_some());
        assert_eq!(lacks(RELATIVE_NODES, &[0, 1], NO_NODE), None);
        assert_eq!(lacks(0, &[1], 2), None);
        assert!(lacks(0, &[1], 1).is_some());
        assert!(lacks(0, &[1], 99).is_some());
    }
}
