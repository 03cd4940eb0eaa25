// SPDX-License-Identifier: GPL-2.0
//! Reads a vessel's current mappings.

use crate::vessel::Vessel;
use pmig_host::error::VesselError;
use pmig_sys::procfs;
use std::ops::Range;

/// Returns the ranges and names in `/proc/PID/maps`.
pub fn maps(pid: u32) -> std::io::Result<Vec<(Range<u64>, String)>> {
    let text = procfs::maps::read(pid)?;
    let all = procfs::maps::parse(&text).filter(|one| one.name != "[vsyscall]");
    Ok(all.map(|one| (one.range, one.name.to_owned())).collect())
}

/// Returns the mapped ranges of a vessel, in ascending order.
pub fn ranges(vessel: &Vessel) -> Result<Vec<Range<u64>>, VesselError> {
    let maps = maps(vessel.pid()).map_err(VesselError::agent("read the vessel's mappings"))?;
    Ok(maps.into_iter().map(|(range, _)| range).collect())
}
