// SPDX-License-Identifier: GPL-2.0
//! Docker's user-defined bridge networks, and the addresses that a container keeps on them.

use crate::container::http::encoded;
use crate::container::json;
use crate::container::json::text;
use crate::container::json::NETWORKS;
use crate::container::networks::Counterpart;
use crate::container::networks::Networks;
use crate::container::networks::Provided;
use crate::container::networks::CREATED;
use crate::container::networks::LABEL;
use crate::docker::api;
use pmig_host::workload::Network;
use pmig_host::workload::Subnet;
use serde_json::json;
use serde_json::Map;
use serde_json::Value;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;

/// The label of a container whose addresses pmig has made static, with what its user had configured for each network.
const CONFIGURED: &str = "pmig.configured-addresses";
/// What a request to create a network takes from its description.
const SETTINGS: [&str; 8] = [
    "Driver",
    "IPAM",
    "EnableIPv4",
    "EnableIPv6",
    "Internal",
    "Attachable",
    "Options",
    "Labels",
];

pub(super) struct DockerNetworks;

/// Docker also takes a name for the prefix of an ID.
pub(super) fn inspect(name: &str) -> io::Result<Option<Value>> {
    Ok(
        api::call_if_known(&format!("GET /networks/{}", encoded(name)))?
            .filter(|network| network["Name"] == name),
    )
}

fn subnets(network: &Value) -> Vec<Subnet> {
    json::list(network, "/IPAM/Config")
        .iter()
        .filter_map(|pool| Subnet::parse(text(pool, "/Subnet")))
        .collect()
}

/// Returns what creates an inspected endpoint again, without the addresses that Docker has chosen.
pub(super) fn endpoint(inspected: &Value) -> Value {
    json::select(
        inspected,
        &["IPAMConfig", "Aliases", "DriverOpts", "Links", "GwPriority"],
    )
    .into()
}

/// Returns the body of the request that creates a network like `inspected`, with `origin` as its [`LABEL`].
fn request(name: &str, inspected: &Value, origin: &str) -> Value {
    let mut body = Value::from(json::select(inspected, &SETTINGS));
    let mut labels = inspected["Labels"].as_object().cloned().unwrap_or_default();
    labels.insert(LABEL.into(), origin.into());
    (body["Name"], body["Labels"]) = (name.into(), labels.into());
    // Docker does not reserve the static address of a stopped container, and hands out the lowest free one. So new
    // containers get the upper half, or one that starts first at a boot would take it.
    let pools = body
        .pointer_mut("/IPAM/Config")
        .and_then(Value::as_array_mut);
    for pool in pools
        .into_iter()
        .flatten()
        .filter(|pool| text(pool, "/IPRange").is_empty())
    {
        if let Some(Subnet {
            address: IpAddr::V4(base),
            prefix: prefix @ ..=24,
        }) = Subnet::parse(text(pool, "/Subnet"))
        {
            // Its default is the first address of the range.
            if text(pool, "/Gateway").is_empty() {
                pool["Gateway"] = Ipv4Addr::from(base.to_bits() | 1).to_string().into();
            }
            let upper = Ipv4Addr::from(base.to_bits() | (1 << (31 - prefix)));
            pool["IPRange"] = format!("{upper}/{}", prefix + 1).into();
        }
    }
    body
}

/// Returns why the container cannot keep its addresses on the network `present`.
fn conflict(wanted: &Network, present: &Value) -> Option<String> {
    if !wanted.addresses.is_empty() && subnets(present) != wanted.subnets {
        return Some("the network of that name has another subnet".into());
    }
    json::members(present, "/Containers").find_map(|(_, other)| {
        let mut addresses = ["/IPv4Address", "/IPv6Address"]
            .into_iter()
            .filter_map(|key| Subnet::parse(text(other, key)));
        let taken = addresses.find(|taken| wanted.addresses.contains(&taken.address))?;
        Some(format!(
            "{} has the address {}",
            text(other, "/Name"),
            taken.address
        ))
    })
}

/// Docker takes a static address only in a subnet that it has not chosen itself, and does not tell whether it has. So an
/// idle network is defined again, with the subnet that it has.
fn needs_redefinition(wanted: &Network, present: &Value) -> bool {
    !wanted.addresses.is_empty()
        && present["Labels"][LABEL].is_null()
        && json::members(present, "/Containers").next().is_none()
}

/// Makes the request `new` ask for the IP and MAC addresses of the container `old`, where it must keep them. Elsewhere it
/// asks for what its user had configured.
pub(super) fn keep_addresses(
    new: &mut Value,
    old: &Value,
    networks: &[Provided],
) -> io::Result<()> {
    const KEYS: [&str; 2] = ["IPAMConfig", "MacAddress"];
    let label = new["Labels"]
        .as_object_mut()
        .and_then(|labels| labels.remove(CONFIGURED));
    let earlier: Value =
        serde_json::from_str(label.as_ref().and_then(Value::as_str).unwrap_or("{}"))?;
    let mut configured = Map::new();
    for (name, before) in json::members(old, NETWORKS) {
        let endpoint = &mut new["NetworkingConfig"]["EndpointsConfig"][name];
        if let Some(original) = earlier.get(name) {
            for key in KEYS {
                endpoint[key] = original[key].clone();
            }
        }
        if networks
            .iter()
            .any(|(network, _)| network.name == *name && !network.addresses.is_empty())
        {
            configured.insert(name.clone(), json::select(endpoint, &KEYS).into());
            endpoint["IPAMConfig"] = json!({
                "IPv4Address": before["IPAddress"],
                "IPv6Address": before["GlobalIPv6Address"],
                "LinkLocalIPs": before["IPAMConfig"]["LinkLocalIPs"],
            });
            endpoint["MacAddress"] = before["MacAddress"].clone();
        }
    }
    if !configured.is_empty() {
        new["Labels"][CONFIGURED] = Value::from(configured).to_string().into();
    }
    Ok(())
}

impl Networks for DockerNetworks {
    fn of_container(&self, id: &str) -> io::Result<Vec<Network>> {
        let (container, mut found) = (api::container(id)?, Vec::new());
        for (name, endpoint) in
            json::members(&container, NETWORKS).filter(|(name, _)| *name != "bridge")
        {
            found.extend(
                inspect(name)?
                    .filter(|network| network["Driver"] == "bridge")
                    .map(|network| Network {
                        name: name.clone(),
                        subnets: subnets(&network),
                        addresses: ["/IPAddress", "/GlobalIPv6Address"]
                            .iter()
                            .filter_map(|key| text(endpoint, key).parse().ok())
                            .collect(),
                        settings: Value::from(json::select(&network, &SETTINGS)).to_string(),
                    }),
            );
        }
        Ok(found)
    }

    fn counterpart(&self, network: &Network) -> io::Result<Counterpart> {
        let name = network.name.clone();
        let Some(present) = inspect(&name)? else {
            return Ok(Counterpart::Missing(name));
        };
        let mut cause = conflict(network, &present);
        if cause.is_none() && needs_redefinition(network, &present) {
            // It knows the network by its ID, and could not start again.
            cause = api::containers("network", &name)?.first().map(|stopped| {
                let stopped = text(stopped, "/Names/0").trim_start_matches('/');
                format!("the stopped container {stopped} is connected to it")
            });
        }
        Ok(cause.map_or(Counterpart::Present(name), Counterpart::Conflicting))
    }

    fn create(&self, name: &str, network: &Network) -> io::Result<()> {
        let body = request(name, &serde_json::from_str(&network.settings)?, CREATED);
        api::call("POST /networks/create", Some(&body)).map(drop)
    }

    /// If this is interrupted, the next attempt creates the missing network.
    fn prepare(&self, network: &Network) -> io::Result<()> {
        let name = &network.name;
        let Some(present) = inspect(name)?.filter(|present| needs_redefinition(network, present))
        else {
            return Ok(());
        };
        if api::containers("network", name)?.is_empty() {
            api::call(&format!("DELETE /networks/{}", encoded(name)), None)?;
            api::call(
                "POST /networks/create",
                Some(&request(name, &present, "redefined")),
            )?;
        }
        Ok(())
    }

    fn release(&self, name: &str) -> io::Result<()> {
        if inspect(name)?.is_some_and(|network| network["Labels"][LABEL] == CREATED)
            && api::containers("network", name)?.is_empty()
        {
            api::call_if_known(&format!("DELETE /networks/{}", encoded(name)))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(subnet: &str, host: u8) -> Network {
        Network {
            name: "shop".into(),
            subnets: Vec::from_iter(Subnet::parse(subnet)),
            addresses: vec![[172, 18, 0, host].into()],
            ..Network::default()
        }
    }

    fn inspected() -> Value {
        json!({
            "Id": "0f", "Internal": true, "Labels": { "com.docker.compose.network": "default" },
            "IPAM": { "Config": [{ "Subnet": "172.18.0.0/16" }] },
            "Containers": { "1e": { "Name": "db", "IPv4Address": "172.18.0.2/16" } },
        })
    }

    #[test]
    fn a_network_keeps_its_labels_subnet_and_gateway() {
        let expected = json!({
            "Name": "shop", "Internal": true, "Labels": { "com.docker.compose.network": "default", LABEL: CREATED },
            "IPAM": { "Config": [{ "Subnet": "172.18.0.0/16", "Gateway": "172.18.0.1", "IPRange": "172.18.128.0/17" }] },
        });
        assert_eq!(request("shop", &inspected(), CREATED), expected);
        assert_eq!(request("shop", &expected, CREATED), expected);
    }

    #[test]
    fn a_kept_address_must_be_free_and_in_the_same_subnet() {
        let of = |subnet, host| conflict(&wanted(subnet, host), &inspected());
        assert_eq!(of("172.18.0.0/16", 3), None);
        assert_eq!(
            of("172.18.0.0/16", 2).as_deref(),
            Some("db has the address 172.18.0.2")
        );
        assert!(of("172.18.0.0/24", 3).is_some());
        assert_eq!(conflict(&Network::default(), &inspected()), None);
    }

    #[test]
    fn an_address_is_static_only_while_a_group_needs_it() -> io::Result<()> {
        let old = json!({ "NetworkSettings": { "Networks": { "shop": { "IPAddress": "172.18.0.3", "MacAddress": "02:07" } } } });
        let plain = json!({ "Labels": {}, "NetworkingConfig": { "EndpointsConfig": { "shop": { "IPAMConfig": null, "MacAddress": null } } } });
        let mut new = plain.clone();
        for _ in 0..2 {
            keep_addresses(&mut new, &old, &[(wanted("", 3), "shop".into())])?;
            let endpoint = &new["NetworkingConfig"]["EndpointsConfig"]["shop"];
            assert_eq!(
                [
                    text(endpoint, "/IPAMConfig/IPv4Address"),
                    text(endpoint, "/MacAddress")
                ],
                ["172.18.0.3", "02:07"]
            );
        }
        keep_addresses(&mut new, &old, &[])?;
        assert_eq!(new, plain);
        Ok(())
    }
}
