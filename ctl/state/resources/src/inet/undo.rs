// SPDX-License-Identifier: GPL-2.0
//! Assigns and removes the IP addresses and conntrack NAT entries of an undo log.

use crate::inet::conntrack;
use pmig_files::undo_log::network::remove_addresses;
use pmig_files::undo_log::UndoLog;
use pmig_host::addresses;
use pmig_host::error::VesselError;
use pmig_sys::kernel::Kernel;
use pmig_sys::setns;
use std::collections::BTreeSet;
use std::io;

/// Assigns the arriving addresses and creates their conntrack NAT entries. Neighbours learn of them only from
/// [`UndoLog::announce`].
pub fn receive_addresses(log: &mut UndoLog) -> Result<(), VesselError> {
    for one in log.arriving.clone() {
        let failed = || VesselError::agent(format!("take over the address {}", one.address));
        let here = setns::outside(addresses::all).map_err(failed())?;
        if log.received.contains(&one) {
            // An earlier agent has already logged this address.
        } else if here.iter().any(|own| own.address == one.address) {
            let text = "it was assigned to this host in the meantime";
            return Err(failed()(io::Error::other(text)));
        } else {
            log.received.push(one);
            log.write()?;
        }
        setns::outside(|| addresses::add(&one)).map_err(failed())?;
    }
    let all = &log.translations;
    let made = || setns::outside(|| all.iter().try_for_each(conntrack::make));
    match all.is_empty() {
        true => Ok(()),
        false => made().map_err(VesselError::agent("create conntrack NAT entries")),
    }
}

/// Announces the arriving addresses to the neighbours. Addresses that stay after an abort are announced by the
/// module, once packets flow again and no earlier.
pub fn announce(log: &UndoLog, kernel: &mut dyn Kernel) {
    for one in &log.plugs {
        if let Err(error) = kernel.announce(one.master.unwrap_or(one.index)) {
            tracing::warn!(%error, "cannot announce a network namespace to its neighbours");
        }
    }
    let interfaces = log.arriving.iter().map(|one| one.interface);
    for interface in interfaces.collect::<BTreeSet<_>>() {
        let told = setns::outside(|| Ok(kernel.announce(interface)));
        if let Err(error) = told.and_then(|told| told.map_err(io::Error::other)) {
            tracing::warn!(%error, interface, "cannot announce a new address to the neighbours");
        }
    }
}

/// Removes the addresses and NAT entries that have arrived.
pub(super) fn discard(log: &UndoLog) {
    remove_addresses(&log.received);
    if !log.translations.is_empty() {
        let _ = setns::outside(|| {
            log.translations.iter().for_each(conntrack::forget);
            Ok(())
        });
    }
}
