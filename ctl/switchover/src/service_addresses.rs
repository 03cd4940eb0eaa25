// SPDX-License-Identifier: GPL-2.0
//! Gives service addresses to the owner of their workload, and takes them from other hosts, where no migration does: after a
//! boot, and after an administrator's decision.

use crate::records::Workloads;
use pmig_host::addresses;
use pmig_host::addresses::InterfaceAddress;
use pmig_host::workload::Workload;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::FENCES;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

/// How often, and how many times, the workloads are checked that had not started before the agent.
const LATE_INTERVAL: Duration = Duration::from_secs(5);
const LATE_CHECKS: usize = 120;

impl Workloads {
    /// Corrects the addresses that a boot has configured. It needs no module, and must precede all migrations.
    pub fn settle_addresses(&self) -> io::Result<()> {
        let (owned, foreign) = self.address_claims()?;
        // First: another host answers for them, and an engine that is starting may block the rest.
        let removed = self.remove_addresses(&foreign);
        let mut late = Vec::from_iter(owned.into_iter().map(|workload| workload.name));
        let restored = self.restore_started(&mut late);
        if !late.is_empty() {
            let workloads = self.clone();
            thread::Builder::new()
                .name("addresses".into())
                .spawn(move || workloads.await_starts(late))?;
        }
        removed.and(restored)
    }

    /// An engine may start its containers long after the agent.
    fn await_starts(&self, mut late: Vec<String>) {
        tracing::warn!(workloads = ?late, "stopped workloads get their addresses only if they start soon");
        let mut result = Ok(());
        for _ in 0..LATE_CHECKS {
            thread::sleep(LATE_INTERVAL);
            result = self.restore_started(&mut late);
            if late.is_empty() {
                return;
            }
        }
        tracing::warn!(workloads = ?late, error = ?result.err(), "workloads are left without their addresses");
    }

    /// Gives the `late` workloads that are in use their addresses. Keeps those in the list that still lack them, and are still here.
    fn restore_started(&self, late: &mut Vec<String>) -> io::Result<()> {
        let (mut result, (mut owned, _)) = (Ok(()), self.address_claims()?);
        owned.retain(|workload| late.contains(&workload.name));
        late.clear();
        for workload in owned {
            let restored = self.restore_addresses(&workload);
            if !matches!(restored, Ok(true)) {
                late.push(workload.name);
            }
            result = result.and(restored.map(drop));
        }
        result
    }

    /// Returns the workloads with addresses that this host owns, and the addresses that another host has or may have.
    fn address_claims(&self) -> io::Result<(Vec<Workload>, Vec<IpAddr>)> {
        let (switchovers, mut owned, mut foreign) =
            (self.switchovers()?, Vec::new(), Vec::<IpAddr>::new());
        for switchover in &switchovers {
            // Its outcome may bring them back.
            if switchover.has_rebooted()? && !switchover.handover.leaves_data {
                foreign.extend(&switchover.workload.addresses);
            }
        }
        for known in self.residences()? {
            if known.suspension.is_none()
                && switchovers
                    .iter()
                    .all(|open| open.workload.name != known.workload.name)
            {
                match known.absence {
                    Some(_) => foreign.extend(known.workload.addresses),
                    None => owned.push(known.workload),
                }
            }
        }
        let is_owned = |address: &IpAddr| {
            owned
                .iter()
                .any(|workload| workload.addresses.contains(address))
        };
        let (contested, foreign): (Vec<_>, Vec<_>) = foreign.into_iter().partition(is_owned);
        for address in &contested {
            tracing::error!(%address, "workloads on this host and on another have used an address: check which host has it");
        }
        owned.retain_mut(|workload| {
            workload
                .addresses
                .retain(|address| !contested.contains(address));
            !workload.addresses.is_empty()
        });
        Ok((owned, foreign))
    }

    /// Returns `false` for a workload that is out of use or has begun to leave, whose addresses may have been given to another.
    fn restore_addresses(&self, workload: &Workload) -> io::Result<bool> {
        let unit = self.live_unit(workload);
        let is_in_use = workload.returns_to.is_some()
            || match unit {
                Some(unit) => fence::is_wanted(unit)?,
                None => ownership::is_running(&workload.name)?,
            };
        if !is_in_use {
            return Ok(false);
        }
        // Not locked earlier: an engine may be slow to answer, and frozen processes may wait for the lock.
        self.locked(|| {
            let is_unchanged = self.address_claims()?.0.contains(workload);
            if is_unchanged {
                self.add_addresses(&workload.addresses)?;
                unit.map_or(Ok(()), fence::repeat_failed_start)?;
            }
            Ok(is_unchanged)
        })
    }

    /// Returns those of `all` that may be changed: none if the records are not this host's.
    fn live_addresses<'a>(&self, all: &'a [IpAddr]) -> &'a [IpAddr] {
        if self.fences == Path::new(FENCES) {
            all
        } else {
            &[]
        }
    }

    pub(crate) fn add_addresses(&self, all: &[IpAddr]) -> io::Result<()> {
        for address in self.live_addresses(all) {
            let here = addresses::all()?;
            if here.iter().any(|own| own.address == *address) {
                continue;
            }
            let assigned = assignment(&here, *address).ok_or_else(|| {
                io::Error::other(format!(
                    "no interface is in the subnet of {address}: add that address yourself"
                ))
            })?;
            addresses::add(&assigned)?;
            tracing::info!(%address, "restored a service address");
            if let Err(error) = Netlink
                .open()
                .and_then(|mut kernel| kernel.announce(assigned.interface))
            {
                tracing::warn!(%error, %address, "cannot announce an address to the neighbours");
            }
        }
        Ok(())
    }

    pub(crate) fn remove_addresses(&self, all: &[IpAddr]) -> io::Result<()> {
        for address in self.live_addresses(all) {
            let (found, others): (Vec<_>, Vec<_>) = addresses::all()?
                .into_iter()
                .partition(|own| own.address == *address);
            for own in found {
                if is_removable(&own, &others) {
                    addresses::remove(&own)?;
                    tracing::warn!(%address, "removed the address of a workload that has left");
                } else {
                    tracing::error!(%address, "a primary address has left with a workload: two hosts may answer for it");
                }
            }
        }
        Ok(())
    }
}

/// Returns `address` in the form that the next migration takes for a service address.
fn assignment(here: &[InterfaceAddress], address: IpAddr) -> Option<InterfaceAddress> {
    let subnets = here
        .iter()
        .filter(|own| addresses::interface_for(&[**own], address).is_some());
    subnets
        .max_by_key(|own| own.prefix)
        .map(|own| InterfaceAddress {
            address,
            prefix: if address.is_ipv4() { own.prefix } else { 128 },
            interface: own.interface,
            is_secondary: address.is_ipv4(),
        })
}

/// Returns whether the host keeps its `others` and its routes without `own`.
fn is_removable(own: &InterfaceAddress, others: &[InterfaceAddress]) -> bool {
    let has_no_secondaries = own.is_secondary || own.prefix == 32 || own.address.is_ipv6();
    has_no_secondaries && addresses::interface_for(others, own.address).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Absence;
    use crate::records::Residence;

    fn address(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    #[test]
    fn an_address_follows_its_workload_unless_two_claim_it() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        std::fs::create_dir(state.path().join("workloads"))?;
        let workloads = Workloads::new(state.path());
        let away = Absence {
            host: "b".into(),
            address: None,
            time: 0,
        };
        for (name, hosts, absence) in [("here", [1, 3], None), ("away", [2, 3], Some(away))] {
            let workload = Workload {
                name: name.into(),
                addresses: hosts.map(address).into(),
                ..Workload::default()
            };
            workloads.save_residence(&Residence {
                workload,
                absence,
                ..Residence::default()
            })?;
        }
        let (owned, foreign) = workloads.address_claims()?;
        assert_eq!(owned[0].addresses, [address(1)]);
        assert_eq!((owned.len(), foreign), (1, vec![address(2)]));
        Ok(())
    }

    #[test]
    fn a_restored_address_is_secondary_and_a_primary_one_stays() {
        let primary = InterfaceAddress {
            address: address(1),
            prefix: 24,
            interface: 2,
            is_secondary: false,
        };
        let restored = assignment(&[primary], address(9)).expect("a subnet");
        assert_eq!((restored.prefix, restored.interface), (24, 2));
        assert!(is_removable(&restored, &[primary]));
        assert!(!is_removable(&primary, &[restored]));
        assert_eq!(
            assignment(&[primary], IpAddr::from([198, 51, 100, 1])),
            None
        );
    }

    #[test]
    fn only_a_stopped_workload_that_is_still_here_is_awaited() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        std::fs::create_dir(state.path().join("workloads"))?;
        let workloads = Workloads {
            fences: state.path().join("fences"),
            ..Workloads::new(state.path())
        };
        for (name, returns_to) in [("stopped", None), ("arrived", None), ("used", Some("a"))] {
            let workload = Workload {
                name: name.into(),
                addresses: vec![address(1)],
                returns_to: returns_to.map(str::to_owned),
                ..Workload::default()
            };
            workloads.save_residence(&Residence {
                workload,
                ..Residence::default()
            })?;
        }
        let mut late = Vec::from(["stopped", "used", "gone"].map(str::to_owned));
        workloads.restore_started(&mut late)?;
        assert_eq!(late, ["stopped"]);

        let used = workloads.residence("used")?.workload;
        assert!(workloads.restore_addresses(&used)?);
        let _departure = workloads.depart(crate::records::random_id()?, &used, "b")?;
        assert!(!workloads.restore_addresses(&used)?);
        Ok(())
    }
}
