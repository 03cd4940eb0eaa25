// SPDX-License-Identifier: GPL-2.0
//! Attaches and removes the host ends of an undo log.

use crate::netns::devices;
use nix::sched::CloneFlags;
use pmig_files::undo_log::network::remove_addresses;
use pmig_files::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_sys::setns;
use std::os::fd::AsFd;

/// Connects the tree's network namespace, which the calling thread must be in, to the host.
pub fn plug_in(log: &UndoLog) -> Result<(), VesselError> {
    for one in &log.plugs {
        if let Some(mode) = one.macvlan {
            let failed = VesselError::agent("set the mode of a macvlan");
            devices::activate_macvlan(one.index, mode).map_err(failed)?;
            continue;
        }
        let [end, bridge] = [&one.end, &one.bridge].map(|own| String::from_utf8_lossy(own));
        let failed = VesselError::agent(format!("attach {end} to {bridge}"));
        setns::outside(|| devices::plug(&one.end, &one.bridge)).map_err(failed)?;
    }
    Ok(())
}

/// Removes the addresses and host ends that have moved away. The process `pid` is still in the tree's network
/// namespace.
pub fn release_addresses(log: &UndoLog, pid: u32) {
    remove_addresses(&log.leaving);
    for one in &log.unplugged {
        let removed = match one.macvlan {
            None => devices::remove(&one.end),
            Some(_) => setns::file(&pid.to_string(), CloneFlags::CLONE_NEWNET)
                .and_then(|own| setns::within(own.as_fd(), || devices::remove_by_index(one.index))),
        };
        if let Err(error) = removed {
            let end = String::from_utf8_lossy(&one.end);
            tracing::error!(%error, %end, "cannot disconnect a network namespace that has migrated");
        }
    }
}
