// SPDX-License-Identifier: GPL-2.0
//! Restores BPF maps. The restore helper creates and opens them, and the agent fills them.

use crate::engine::fdstore::FileRestorer;
use crate::events;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::bpf::BpfImage;
use pmig_image::tree::Tree;
use pmig_sys::bpf;
use pmig_sys::process;
use pmig_vessels::opener::access;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::bpf::BPF_FROZEN;
use std::os::fd::AsFd;

/// `BPF_F_RDONLY` and `BPF_F_WRONLY`.
const READ_ONLY: u32 = 1 << 3;
const WRITE_ONLY: u32 = 1 << 4;

/// Reports maps that depend on the number of possible CPUs, if it differs on this host.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for image in tree
        .bpf_maps
        .iter()
        .filter(|image| image.map.depends_on_cpus())
    {
        let Some(here) = report.checked("the number of possible CPUs", process::possible_cpus())
        else {
            return;
        };
        if image.map.cpus.get() != here {
            let text = format!("{}, not {here}", image.map.cpus);
            return report.add(&destination::BPF_CPUS, text);
        }
    }
}

/// Creates and fills all maps, and opens them with their original access modes.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let mut maps = restorer.tree.bpf_maps.iter();
    maps.try_for_each(|one| map(restorer, one))
}

fn map(restorer: &FileRestorer<'_>, one: &BpfImage) -> Result<(), VesselError> {
    let own = &one.map;
    let mut list = List::new();
    // `union bpf_attr` for `BPF_MAP_CREATE`: type, sizes, flags, `inner_map_fd` and `numa_node` (unused), name.
    let numbers = [
        own.kind,
        own.key_size,
        own.value_size,
        own.most,
        own.settings,
    ];
    let mut attributes: Vec<u8> = numbers
        .iter()
        .flat_map(|one| one.get().to_ne_bytes())
        .collect();
    attributes.extend([0; 8]);
    attributes.extend(own.name);
    let place = list.data(&attributes);
    let arguments = args![bpf::MAP_CREATE, place, attributes.len()];
    let made = list.call("create a BPF map", libc::SYS_bpf, arguments);
    let number = restorer.restore_helper.run(&list)?.of(made) as u32;

    let master = process::pidfd_getfd(restorer.restore_helper.pidfd(), number);
    let master = master.map_err(VesselError::agent("get the file descriptor of a BPF map"))?;
    if !one.elements.is_empty() {
        let filled = bpf::write(master.as_fd(), &one.elements);
        filled.map_err(VesselError::agent("fill a BPF map"))?;
    }
    if own.flags.get() & BPF_FROZEN != 0 {
        bpf::freeze(master.as_fd()).map_err(VesselError::agent("freeze a BPF map"))?;
    }
    let (id, _) = bpf::look(master.as_fd()).map_err(VesselError::agent("query a BPF map"))?;

    for of in restorer.tree.files_of_map(one) {
        let how = match access(of) {
            libc::O_RDONLY => READ_ONLY,
            libc::O_WRONLY => WRITE_ONLY,
            _ => 0,
        };
        restorer.add(of.id(), |list| {
            let place = list.words(&[id.into(), how.into()]);
            let arguments = args![bpf::MAP_GET_FD_BY_ID, place, 16];
            let opened = list.call("open a BPF map", libc::SYS_bpf, arguments);
            events::restore::finish(restorer, of, list, opened, |_, _| ())
        })?;
    }
    restorer.flush()?;
    restorer
        .restore_helper
        .call("close a BPF map", libc::SYS_close, args![number])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_check;
    use pmig_image::capture_mode::CaptureMode;
    use pmig_image::process::Image;
    use pmig_wire::bpf::BpfMap;
    use zerocopy::FromZeros;

    #[test]
    fn a_map_with_values_for_other_cpus_is_refused() {
        let found = |kind: u32| {
            let mut tree = Tree::from(Image::empty(5));
            let mut map = BpfMap::new_zeroed();
            map.kind.set(kind);
            map.cpus.set(process::possible_cpus().expect("a count") + 1);
            tree.bpf_maps.push(BpfImage {
                map,
                elements: Vec::new(),
            });
            let found = host_check::check(&tree, CaptureMode::Running, 0);
            found.iter().any(|one| one.code == "bpf-cpus")
        };
        assert!(!found(1));
        assert!(found(5));
    }
}
