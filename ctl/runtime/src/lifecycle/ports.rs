// SPDX-License-Identifier: GPL-2.0
//! Where the published ports of a container lead.

use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::engines::Dispatch;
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
