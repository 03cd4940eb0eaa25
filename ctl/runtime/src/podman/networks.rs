// SPDX-License-Identifier: GPL-2.0
//! The bridge networks of root's podman. Its restore asks for a container's addresses by itself.

use crate::container::json;
use crate::container::json::list;
use crate::container::json::text;
use crate::container::networks::Counterpart;
use crate::container::networks::Networks;
use crate::container::networks::CREATED;
use crate::container::networks::LABEL;
use crate::podman::cli::Podman;
use pmig_host::workload::Network;
use pmig_host::workload::Subnet;
use serde_json::Value;
use std::io;

/// The network that each host has.
const DEFAULT: &str = "podman";

pub(super) struct PodmanNetworks;

fn all() -> io::Result<Vec<Value>> {
    Ok(serde_json::from_str(&Podman::ROOT.run(&[
        "network",
        "ls",
        "--format=json",
    ])?)?)
}

fn subnets(network: &Value) -> Vec<Subnet> {
    list(network, "/subnets")
        .iter()
        .filter_map(|pool| Subnet::parse(text(pool, "/subnet")))
        .collect()
}

/// Returns the options of `podman network create` for a network like `inspected`.
fn options(inspected: &Value) -> Vec<String> {
    let mut options = Vec::new();
    let mut add = |option: &str, value: &str| {
        options.extend((!value.is_empty()).then(|| format!("--{option}={value}")))
    };
    for pool in list(inspected, "/subnets") {
        add("subnet", text(pool, "/subnet"));
        add("gateway", text(pool, "/gateway"));
        if let Some(range) = pool.get("lease_range") {
            add(
                "ip-range",
                &format!("{}-{}", text(range, "/start_ip"), text(range, "/end_ip")),
            );
        }
    }
    for route in list(inspected, "/routes") {
        let metric = route
            .get("metric")
            .map(|metric| format!(",{metric}"))
            .unwrap_or_default();
        add(
            "route",
            &format!(
                "{},{}{metric}",
                text(route, "/destination"),
                text(route, "/gateway")
            ),
        );
    }
    for server in list(inspected, "/network_dns_servers") {
        add("dns", text(server, ""));
    }
    for (option, path) in [("opt", "/options"), ("label", "/labels")] {
        for (key, value) in json::members(inspected, path) {
            add(option, &format!("{key}={}", text(value, "")));
        }
    }
    add("label", &format!("{LABEL}={CREATED}"));
    add("ipam-driver", text(inspected, "/ipam_options/driver"));
    add(
        "internal",
        &json::is_set(inspected, "/internal").to_string(),
    );
    add(
        "disable-dns",
        &(!json::is_set(inspected, "/dns_enabled")).to_string(),
    );
    // Each host numbers the other bridges itself.
    let bridge = text(inspected, "/network_interface");
    if !bridge.starts_with(DEFAULT) {
        add("interface-name", bridge);
    }
    options
}

impl Networks for PodmanNetworks {
    fn of_container(&self, id: &str) -> io::Result<Vec<Network>> {
        let joined: Value = serde_json::from_str(
            &Podman::ROOT.inspect_with(id, "{{json .NetworkSettings.Networks}}")?,
        )?;
        let names = Vec::from_iter(
            json::members(&joined, "")
                .map(|(name, _)| name.as_str())
                .filter(|name| ![DEFAULT, "none", "host"].contains(name)),
        );
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let describe = |network: &Value| Network {
            name: text(network, "/name").to_owned(),
            subnets: subnets(network),
            addresses: Vec::new(),
            settings: network.to_string(),
        };
        Ok(all()?
            .iter()
            .filter(|network| {
                network["driver"] == "bridge" && names.contains(&text(network, "/name"))
            })
            .map(describe)
            .collect())
    }

    fn counterpart(&self, network: &Network) -> io::Result<Counterpart> {
        let (present, name) = (all()?, network.name.clone());
        if present.iter().any(|other| other["name"] == name) {
            return Ok(Counterpart::Present(name));
        }
        // An idle network has no bridge.
        let overlaps = |taken: Subnet| network.subnets.iter().any(|subnet| subnet.overlaps(taken));
        Ok(
            match present
                .iter()
                .find(|other| subnets(other).into_iter().any(overlaps))
            {
                Some(other) => Counterpart::Conflicting(format!(
                    "the network {} has its subnet",
                    text(other, "/name")
                )),
                None => Counterpart::Missing(name),
            },
        )
    }

    fn create(&self, name: &str, network: &Network) -> io::Result<()> {
        let options = options(&serde_json::from_str(&network.settings)?);
        let options = Vec::from_iter(options.iter().map(String::as_str));
        Podman::ROOT
            .run(&[&["network", "create"], &options[..], &["--", name]].concat())
            .map(drop)
    }

    fn release(&self, name: &str) -> io::Result<()> {
        if all()?
            .iter()
            .any(|network| network["name"] == name && network["labels"][LABEL] == CREATED)
            && Podman::ROOT
                .run(&[
                    "ps",
                    "--all",
                    "--quiet",
                    &format!("--filter=network={name}"),
                ])?
                .trim()
                .is_empty()
        {
            Podman::ROOT.run(&["network", "rm", "--", name])?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_keeps_its_settings_but_not_the_number_of_its_bridge() {
        let inspected = serde_json::json!({
            "network_interface": "podman3", "dns_enabled": true, "labels": { "a": "b" }, "options": { "mtu": "1400" },
            "subnets": [{ "subnet": "10.89.2.0/24", "gateway": "10.89.2.9" }],
        });
        assert_eq!(
            options(&inspected).join(" "),
            "--subnet=10.89.2.0/24 --gateway=10.89.2.9 --opt=mtu=1400 --label=a=b --label=pmig.network=created \
             --internal=false --disable-dns=false"
        );
    }
}
