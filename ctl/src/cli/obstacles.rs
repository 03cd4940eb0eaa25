// SPDX-License-Identifier: GPL-2.0
//! Obstacles as text: first the refusals, each with its remedy, then the notes.

use pmig_core::admission;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use std::io;
use std::io::Write;

/// Whether every process gets this note between the two hosts. Results leave such notes out unless `-v` is given.
pub(crate) fn is_routine(obstacle: &ObstacleReport) -> bool {
    let of_hosts = [
        &destination::MODULE_VERSION,
        &destination::KERNEL_BUILD,
        &destination::VDSO_REDIRECTED,
        &destination::CPU_VENDOR,
        &destination::CPU_OLDER,
    ];
    let mut routine = admission::ALWAYS.iter().chain(&of_hosts);
    // With systemd every process has a cgroup. The note has an object if there is more to say.
    let is_any_cgroup = obstacle.code == source::CGROUP_CHANGES.code && obstacle.object.is_empty();
    !obstacle.refuses() && (is_any_cgroup || routine.any(|one| one.code == obstacle.code))
}

/// Writes `obstacles`. `remarks`, which have no code, are listed with the notes.
pub(crate) fn write_obstacles(
    out: &mut dyn Write,
    obstacles: &[ObstacleReport],
    remarks: &[String],
) -> io::Result<()> {
    let (refusals, notes): (Vec<_>, Vec<_>) = obstacles.iter().partition(|one| one.refuses());
    if !refusals.is_empty() {
        writeln!(out, "Refusals:")?;
    }
    for one in refusals {
        let side = match one.side {
            Side::Destination => " (destination)",
            Side::Source | Side::Both => "",
        };
        writeln!(out, "  {} [{}]{side}", one.message, one.code)?;
        if !one.hint.is_empty() {
            writeln!(out, "    → {}", one.hint)?;
        }
    }
    if !notes.is_empty() || !remarks.is_empty() {
        writeln!(out, "Notes:")?;
    }
    for one in notes {
        writeln!(out, "  {} [{}]", one.message, one.code)?;
    }
    remarks.iter().try_for_each(|one| writeln!(out, "  {one}"))
}
