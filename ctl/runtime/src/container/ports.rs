// SPDX-License-Identifier: GPL-2.0
//! Where the published ports of a container lead.

use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::json;
use pmig_sys::command;
use serde_json::Value;
use std::io;
use std::net::SocketAddr;

/// Returns each TCP port that root's engine publishes for a running container, with the port inside.
pub fn published_tcp(container: &ContainerImage) -> io::Result<Vec<(SocketAddr, u16)>> {
    let is_roots = matches!(container.engine, EngineKind::Docker | EngineKind::Podman);
    match container.engine.engine().foreground() {
        Some(engine) if is_roots && !container.ports.is_empty() => {
            Ok(parse(&engine.inspect(&container.id)?))
        }
        _ => Ok(Vec::new()),
    }
}

/// Returns those of the `published` addresses whose clients `DOCKER-USER` may filter. That is assumed if it cannot be read.
pub fn firewalled(container: &ContainerImage, published: &[(SocketAddr, u16)]) -> Vec<SocketAddr> {
    let mut addresses: Vec<_> = published.iter().map(|(address, _)| *address).collect();
    addresses.retain(|address| {
        matches!(container.engine, EngineKind::Docker) && !address.ip().is_loopback()
    });
    for (program, is_ipv6) in [("iptables", false), ("ip6tables", true)] {
        if addresses.iter().any(|address| address.is_ipv6() == is_ipv6)
            && command::run(&[program, "--wait", "--list-rules"])
                .is_ok_and(|rules| !has_user_rules(&rules))
        {
            addresses.retain(|address| address.is_ipv6() != is_ipv6);
        }
    }
    addresses
}

fn has_user_rules(rules: &str) -> bool {
    rules
        .lines()
        .filter_map(|rule| rule.strip_prefix("-A DOCKER-USER "))
        .any(|rule| rule.trim() != "-j RETURN")
}

fn parse(inspected: &Value) -> Vec<(SocketAddr, u16)> {
    let mut all = Vec::new();
    for (name, hosts) in json::members(inspected, "/NetworkSettings/Ports") {
        if let Some(Ok(target)) = name.strip_suffix("/tcp").map(str::parse::<u16>) {
            let hosts = json::ports(&serde_json::json!({ name: hosts }), "");
            all.extend(hosts.into_iter().map(|host| (host, target)));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_administrators_rules_count() {
        let stock = "-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n-A DOCKER-USER -j RETURN\n";
        assert!(!has_user_rules(stock));
        assert!(has_user_rules("-A DOCKER-USER -i eth0 -j DROP\n"));
    }
}
