// SPDX-License-Identifier: GPL-2.0
//! The managed bridges of Incus.
//!
//! Each host chooses a random subnet for `incusbr0`, and a container has its lease, gateway and DNS server from there. So it
//! joins the bridge that has its gateway, whatever the name.

use crate::container::http::encoded;
use crate::container::json;
use crate::container::json::text;
use crate::container::networks::Counterpart;
use crate::container::networks::Networks;
use crate::container::networks::Provided;
use crate::container::networks::CREATED;
use crate::incus::api;
use crate::incus::instance::Instance;
use pmig_host::workload::Network;
use pmig_host::workload::Subnet;
use serde_json::json;
use serde_json::Map;
use serde_json::Value;
use std::io;

/// Marks a network that pmig has created.
const LABEL: &str = "user.pmig.network";

pub(super) struct IncusNetworks;

fn url(name: &str) -> String {
    format!("/1.0/networks/{}", encoded(name))
}

fn gateways(network: &Value) -> Vec<Subnet> {
    ["/config/ipv4.address", "/config/ipv6.address"]
        .iter()
        .filter_map(|key| Subnet::parse(text(network, key)))
        .collect()
}

/// Returns `None` for a bridge that leads to other hosts, or on which the host is no router.
fn describe(name: &str) -> io::Result<Option<Network>> {
    let network = api::call(&format!("GET {}", url(name)), None)?;
    let state = api::call(&format!("GET {}/state", url(name)), None)?;
    let is_local =
        |port: &str| port.starts_with("veth") || port.starts_with("tap") || port.ends_with("-mtu");
    let is_closed = json::list(&state, "/bridge/upper_devices")
        .iter()
        .all(|port| is_local(text(port, "")));
    let mut config = network["config"].as_object().cloned().unwrap_or_default();
    config.retain(|key, _| !key.starts_with("volatile."));
    // The container's IPv6 router is the link-local address that follows from it.
    config.insert("bridge.hwaddr".into(), text(&state, "/hwaddr").into());
    let subnets = gateways(&network);
    Ok((is_closed && !subnets.is_empty()).then(|| Network {
        name: name.to_owned(),
        subnets,
        addresses: Vec::new(),
        settings: Value::from(config).to_string(),
    }))
}

fn choose(network: &Network, present: &[Value]) -> Counterpart {
    let has_gateway = |other: &&Value| {
        other["type"] == "bridge"
            && network
                .subnets
                .first()
                .is_some_and(|gateway| gateways(other).contains(gateway))
    };
    if let Some(other) = present.iter().find(has_gateway) {
        return Counterpart::Present(text(other, "/name").to_owned());
    }
    let (mut name, mut number) = (network.name.clone(), 0);
    while present.iter().any(|other| other["name"] == name) {
        name = format!("pmigbr{number}");
        number += 1;
    }
    Counterpart::Missing(name)
}

/// Connects the NICs of `instance` to the networks of this host. One of a profile is overridden until it is on the
/// profile's network again.
pub(super) fn reconnect(instance: &mut Value, networks: &[Provided]) -> io::Result<()> {
    for (name, mut device) in instance["expanded_devices"]
        .as_object()
        .cloned()
        .unwrap_or_default()
    {
        let Some((old, new)) = networks
            .iter()
            .find(|(old, new)| device["network"] == old.name && old.name != *new)
        else {
            continue;
        };
        let key = format!("user.pmig.{name}.profile-network");
        let inherited = match instance["devices"].get(&name) {
            None => Some(Value::from(old.name.as_str())),
            Some(_) => instance["config"].get(&key).cloned(),
        };
        let overrides = inherited.as_ref().is_none_or(|network| network != new);
        let inherited = inherited.filter(|_| overrides);
        device["network"] = new.as_str().into();
        for (part, key, value) in [
            ("devices", &name, overrides.then(|| device.clone())),
            ("expanded_devices", &name, Some(device)),
            ("config", &key, inherited.clone()),
            ("expanded_config", &key, inherited),
        ] {
            let part = instance[part]
                .as_object_mut()
                .ok_or_else(|| io::Error::other("the description of the container is damaged"))?;
            part.remove(key);
            part.extend(value.map(|value| (key.clone(), value)));
        }
    }
    Ok(())
}

impl Networks for IncusNetworks {
    fn of_container(&self, id: &str) -> io::Result<Vec<Network>> {
        let instance = api::call(&format!("GET {}", Instance::of(id)?.url("")), None)?;
        json::members(&instance, "/expanded_devices")
            .filter_map(|(_, device)| describe(device["network"].as_str()?).transpose())
            .collect()
    }

    fn counterpart(&self, network: &Network) -> io::Result<Counterpart> {
        Ok(choose(
            network,
            json::list(&api::call("GET /1.0/networks?recursion=1", None)?, ""),
        ))
    }

    fn create(&self, name: &str, network: &Network) -> io::Result<()> {
        let mut config: Map<String, Value> = serde_json::from_str(&network.settings)?;
        config.insert(LABEL.into(), CREATED.into());
        api::call(
            "POST /1.0/networks",
            Some(&json!({ "name": name, "type": "bridge", "config": config })),
        )
        .map(drop)
    }

    fn release(&self, name: &str) -> io::Result<()> {
        if api::get(&url(name))?.is_some_and(|network| {
            network["config"][LABEL] == CREATED && json::list(&network, "/used_by").is_empty()
        }) {
            api::call(&format!("DELETE {}", url(name)), None)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(name: &str) -> Network {
        Network {
            name: name.into(),
            subnets: Vec::from_iter(Subnet::parse("10.8.0.1/24")),
            ..Network::default()
        }
    }

    #[test]
    fn a_bridge_is_chosen_by_its_gateway() {
        let host = |address: &str| {
            [json!({ "name": "incusbr0", "type": "bridge", "config": { "ipv4.address": address } })]
        };
        assert_eq!(
            choose(&network("incusbr0"), &host("10.9.0.1/24")),
            Counterpart::Missing("pmigbr0".into())
        );
        assert_eq!(
            choose(&network("pmigbr0"), &host("10.8.0.1/24")),
            Counterpart::Present("incusbr0".into())
        );
        assert_eq!(
            choose(&network("lan"), &host("10.9.0.1/24")),
            Counterpart::Missing("lan".into())
        );
    }

    #[test]
    fn an_instance_comes_home_with_the_devices_that_it_had() -> io::Result<()> {
        let nic = json!({ "eth0": { "type": "nic", "network": "incusbr0" } });
        for devices in [json!({}), nic.clone()] {
            let home = json!({ "config": {}, "expanded_config": {}, "devices": devices, "expanded_devices": nic });
            let mut instance = home.clone();
            for (old, new) in [("incusbr0", "pmigbr0"), ("pmigbr0", "pmigbr1")] {
                reconnect(&mut instance, &[(network(old), new.into())])?;
                assert_eq!(
                    instance["devices"]["eth0"],
                    json!({ "type": "nic", "network": new })
                );
            }
            reconnect(&mut instance, &[(network("pmigbr1"), "incusbr0".into())])?;
            assert_eq!(instance, home);
        }
        Ok(())
    }
}
