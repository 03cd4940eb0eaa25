// SPDX-License-Identifier: GPL-2.0
//! Assigns and removes the IP addresses and conntrack NAT entries of an undo log.

use crate::undo_log::network::remove_addresses;
use crate::undo_log::network::NatMapping;
use crate::undo_log::UndoLog;
use pmig_host::addresses;
use pmig_host::error::VesselError;
use pmig_sys::kernel::Kernel;
use pmig_sys::setns;
use std::collections::BTreeSet;
use std::io;

impl UndoLog {
    /// Assigns the arriving addresses and creates their conntrack NAT entries. Neighbours learn of them only from
    /// [`UndoLog::announce`].
    pub fn receive_addresses(&mut self) -> Result<(), VesselError> {
        for one in self.arriving.clone() {
            let failed = || VesselError::agent(format!("take over the address {}", one.address));
            let here = setns::outside(addresses::all).map_err(failed())?;
            if self.received.contains(&one) {
                // An earlier agent has already logged this address.
            } else if here.iter().any(|own| own.address == one.address) {
                let text = "it was assigned to this host in the meantime";
                return Err(failed()(io::Error::other(text)));
            } else {
                self.received.push(one);
                self.write()?;
            }
            setns::outside(|| addresses::add(&one)).map_err(failed())?;
        }
        let all = &self.translations;
        let made = || setns::outside(|| all.iter().try_for_each(NatMapping::make));
        match all.is_empty() {
            true => Ok(()),
            false => made().map_err(VesselError::agent("create conntrack NAT entries")),
        }
    }

    /// Announces the arriving addresses to the neighbours. Addresses that stay after an abort are announced by the
    /// module, once packets flow again and no earlier.
    pub fn announce(&self, kernel: &mut dyn Kernel) {
        for one in &self.plugs {
            if let Err(error) = kernel.announce(one.master.unwrap_or(one.index)) {
                tracing::warn!(%error, "cannot announce a network namespace to its neighbours");
            }
        }
        let interfaces = self.arriving.iter().map(|one| one.interface);
        for interface in interfaces.collect::<BTreeSet<_>>() {
            let told = setns::outside(|| Ok(kernel.announce(interface)));
            if let Err(error) = told.and_then(|told| told.map_err(io::Error::other)) {
                tracing::warn!(%error, interface, "cannot announce a new address to the neighbours");
            }
        }
    }
}

/// Removes the addresses and NAT entries that have arrived.
pub(super) fn discard(log: &UndoLog) {
    remove_addresses(&log.received);
    if !log.translations.is_empty() {
        let _ = setns::outside(|| {
            log.translations.iter().for_each(NatMapping::forget);
            Ok(())
        });
    }
}
