// SPDX-License-Identifier: GPL-2.0
//! Builds the findings of the source.

use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;

/// Returns `obstacle` for an open file, named by the first file descriptor that refers to it.
pub(crate) fn of_file(tree: &Tree, uses: &Uses<'_>, id: u32, obstacle: &'static Obstacle) -> Found {
    let first = uses.descriptors(id).first();
    let name = first.and_then(|holder| {
        let pid = tree.processes.get(holder.place)?.host_pid();
        Some(format!("descriptor {} of process {pid}", holder.fd()))
    });
    let name = name.unwrap_or_else(|| format!("file #{id}"));
    Found::new(obstacle, name)
}

/// Removes the findings of these obstacles, which a resource has overcome.
pub(crate) fn withdraw(found: &mut Vec<Found>, obstacles: &[&'static Obstacle]) {
    found.retain(|one| !obstacles.contains(&one.obstacle));
}
