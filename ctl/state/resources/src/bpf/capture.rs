// SPDX-License-Identifier: GPL-2.0
//! Captures the elements of BPF maps.

use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::tree::Tree;
use pmig_sys::bpf;
use std::os::fd::AsFd;

/// Reads the elements of all maps. Does nothing in a survey.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    if capture_mode == CaptureMode::Running {
        return Ok(());
    }
    let mut maps = std::mem::take(&mut tree.bpf_maps);
    for one in maps.iter_mut().filter(|one| one.map.is_plain()) {
        let Some(of) = tree.file(one.map.file.get()) else {
            continue;
        };
        // Open the map by ID: the tree's fds may be write-only, or closed while the map is still mapped.
        let number = of.file.special.get() as u32;
        let map = bpf::open(number).map_err(io(format!("open the BPF map {number}")))?;
        let elements = bpf::read(map.as_fd());
        one.elements = elements.map_err(io(format!("read the BPF map {number}")))?;
    }
    tree.bpf_maps = maps;
    Ok(())
}
