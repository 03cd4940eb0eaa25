// SPDX-License-Identifier: GPL-2.0
//! Gives an arriving container its networks. One that pmig has created is removed with its last container.

use pmig_core::obstacle::destination::SUBNET_TAKEN;
use pmig_host::addresses;
use pmig_host::found::Found;
use pmig_host::workload::Network;
use pmig_host::workload::Subnet;
use pmig_host::workload::Workload;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use std::io;
use std::sync::Mutex;

/// The label of a network that pmig has defined.
pub(crate) const LABEL: &str = "pmig.network";
/// Its value if the host had no such network before.
pub(crate) const CREATED: &str = "created";
/// Tells a network from the other things that a container owns in an undo log.
const PREFIX: &str = "network/";

/// The members of a group arrive at the same time.
static LOCK: Mutex<()> = Mutex::new(());

/// What a host has for a network of the source.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Counterpart {
    /// A network of this name, which will do.
    Present(String),
    /// None; it is to get this name.
    Missing(String),
    /// One that cannot be used, for this reason.
    Conflicting(String),
}

/// The bridge networks of an engine.
pub(crate) trait Networks {
    /// Describes those of the container `id` that another host can create.
    fn of_container(&self, id: &str) -> io::Result<Vec<Network>>;

    fn counterpart(&self, network: &Network) -> io::Result<Counterpart>;

    fn create(&self, name: &str, network: &Network) -> io::Result<()>;

    /// Makes a present network ready for the container.
    fn prepare(&self, _network: &Network) -> io::Result<()> {
        Ok(())
    }

    /// Removes a network if pmig has created it, and no container uses it.
    fn release(&self, name: &str) -> io::Result<()>;
}

/// A network of an arriving container, and its name on this host.
pub(crate) type Provided = (Network, String);

/// Returns the networks of a workload. Only in a group does another container know its addresses.
pub(crate) fn wanted(workload: Option<&Workload>) -> Vec<Network> {
    let Some(workload) = workload else {
        return Vec::new();
    };
    let mut networks = workload.networks.clone();
    for network in networks.iter_mut().filter(|_| workload.group.is_empty()) {
        network.addresses.clear();
    }
    networks
}

/// Like [`Networks::counterpart`], but a missing network needs subnets that no interface has.
fn counterpart(networks: &dyn Networks, network: &Network) -> io::Result<Counterpart> {
    let found = networks.counterpart(network)?;
    if !matches!(found, Counterpart::Missing(_)) {
        return Ok(found);
    }
    let conflict = setns::outside(|| {
        for assigned in addresses::all()? {
            let taken = Subnet {
                address: assigned.address,
                prefix: assigned.prefix,
            };
            if let Some(subnet) = network.subnets.iter().find(|subnet| subnet.overlaps(taken)) {
                let device = addresses::interface_name(assigned.interface)?.unwrap_or_default();
                return Ok(Some(format!(
                    "{subnet} overlaps {taken} on {}",
                    device.escape_ascii()
                )));
            }
        }
        Ok(None)
    })?;
    Ok(conflict.map_or(found, Counterpart::Conflicting))
}

fn refusal(network: &Network, cause: &str) -> Found {
    Found::new(&SUBNET_TAKEN, format!("{} ({cause})", network.name))
}

/// Returns why this host cannot [`provide`] one of `wanted`.
pub(crate) fn obstacle(networks: &dyn Networks, wanted: &[Network]) -> io::Result<Option<Found>> {
    let _lock = lock(&LOCK);
    for network in wanted {
        if let Counterpart::Conflicting(cause) = counterpart(networks, network)? {
            return Ok(Some(refusal(network, &cause)));
        }
    }
    Ok(None)
}

/// Creates `network` unless this host has it. `record` is told its name first.
pub(crate) fn provide(
    networks: &dyn Networks,
    network: &Network,
    record: impl FnOnce(&str) -> io::Result<()>,
) -> io::Result<()> {
    let _lock = lock(&LOCK);
    match counterpart(networks, network)? {
        Counterpart::Present(name) => record(&name).and_then(|()| networks.prepare(network)),
        Counterpart::Missing(name) => record(&name).and_then(|()| networks.create(&name, network)),
        Counterpart::Conflicting(cause) => Err(io::Error::other(refusal(network, &cause).message)),
    }
}

/// [Releases](Networks::release) the networks of a container that has been removed.
pub(crate) fn release(networks: Option<&dyn Networks>, names: &[String]) {
    let Some(networks) = networks else {
        return;
    };
    for name in names {
        let _lock = lock(&LOCK);
        if let Err(error) = networks.release(name) {
            tracing::warn!(%error, name, "cannot remove an unused network");
        }
    }
}

/// Returns the entry of an undo log for the network `name`.
pub(crate) fn entry(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Splits what a container owns into the names of its networks, and the rest.
pub(crate) fn split(owned: &[String]) -> (Vec<String>, Vec<String>) {
    let names = owned.iter().filter_map(|entry| entry.strip_prefix(PREFIX));
    let rest = owned.iter().filter(|entry| !entry.starts_with(PREFIX));
    (names.map(str::to_owned).collect(), rest.cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Fake(Mutex<Vec<String>>);

    impl Networks for Fake {
        fn of_container(&self, _: &str) -> io::Result<Vec<Network>> {
            Ok(Vec::new())
        }

        fn counterpart(&self, network: &Network) -> io::Result<Counterpart> {
            Ok(match lock(&self.0).contains(&network.name) {
                true => Counterpart::Present(network.name.clone()),
                false => Counterpart::Missing(network.name.clone()),
            })
        }

        fn create(&self, name: &str, _: &Network) -> io::Result<()> {
            lock(&self.0).push(name.to_owned());
            Ok(())
        }

        fn release(&self, _: &str) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_network_is_created_once_unless_its_subnet_is_taken() -> io::Result<()> {
        let network = |subnet| Network {
            name: "shop".into(),
            subnets: Vec::from_iter(Subnet::parse(subnet)),
            ..Network::default()
        };
        let (engine, free, taken) = (
            Fake::default(),
            network("198.51.100.0/24"),
            network("127.9.0.0/16"),
        );
        let error = provide(&engine, &taken, |_| Ok(())).expect_err("refused");
        assert!(error.to_string().contains("overlaps 127.0.0.1"), "{error}");
        let refusal = obstacle(&engine, &[free.clone(), taken])?.expect("a refusal");
        assert_eq!(refusal.obstacle.code, "subnet-taken");
        assert_eq!(
            refusal.object,
            "shop (127.9.0.0/16 overlaps 127.0.0.1/8 on lo)"
        );
        assert!(lock(&engine.0).is_empty());
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| provide(&engine, &free, |_| Ok(())).expect("a network"));
            }
        });
        assert_eq!(*lock(&engine.0), ["shop"]);
        Ok(())
    }
}
