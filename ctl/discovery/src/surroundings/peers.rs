// SPDX-License-Identifier: GPL-2.0
//! Finds the servers that a workload can reach on its own host, and refuses it unless the same ones answer on the destination.
//!
//! No text tells all that a program connects to. So for the administrator's code every listener of another workload counts; see
//! [`Usage`]. A packaged daemon has its peers in its configuration, which may only imply the default port of a database. The listeners
//! of users' jobs count only if they are named, or any user could hold every service back.

use crate::declarations::Declaration;
use crate::host::Host;
use crate::mentions::word_pairs_in;
use crate::surroundings::comparison::Comparison;
use crate::surroundings::comparison::Inhabitants;
use crate::surroundings::sockets::socket_file;
use crate::surroundings::sockets::Sockets;
use crate::surroundings::texts::Texts;
use pmig_core::obstacle::surroundings::LOCAL_PEER;
use pmig_host::found::Found;
use pmig_host::process::ProcessFacts;
use pmig_host::surroundings::Endpoint;
use pmig_host::surroundings::Peer;
use pmig_host::surroundings::Server;
use pmig_host::surroundings::Usage;
use pmig_host::unit_name;
use pmig_host::workload::Workload;
use pmig_proto::Subject;
use pmig_runtime::systemd::service;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::tasks;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

const SMTP: Endpoint = Endpoint::Tcp(25);
/// Where any host's server will do: mail relays and resolvers.
const RELAYS: [Endpoint; 3] = [SMTP, Endpoint::Tcp(53), Endpoint::Udp(53)];
/// That of a mail relay, or of a server that also has mailboxes.
const SUBMISSION: Endpoint = Endpoint::Tcp(587);
/// The sockets of the host's own daemons that systemd may hold.
const HOST_SOCKETS: [&str; 3] = ["/run/dbus", "/run/docker.sock", "/run/systemd"];
/// The processes that hold the published ports of containers.
const ENGINE_PROCESSES: [&str; 3] = ["conmon", "docker-proxy", "dockerd"];

/// What tells where a workload connects to.
#[derive(Clone, Debug, Default)]
pub(super) struct Wanted {
    /// The ports that follow a loopback address.
    named: BTreeSet<u16>,
    /// The ports without a host. They count if a server of the source listens there.
    possible: BTreeSet<u16>,
    /// Any of them may be a socket file.
    paths: BTreeSet<PathBuf>,
    /// Whether it runs code that no package has.
    has_own_code: bool,
    /// The UID of the manager of a user's service.
    user: Option<u32>,
    /// The files of the host that a container sees.
    mounted: Option<Vec<PathBuf>>,
}

fn is_loopback(word: &str) -> bool {
    ["localhost", "::1"].contains(&word) || word.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback())
}

impl Wanted {
    pub(super) fn of_container(mounted: Vec<PathBuf>) -> Self {
        Self {
            has_own_code: true,
            mounted: Some(mounted),
            ..Self::default()
        }
    }

    pub(super) fn of_service(unit: &str, texts: &Texts, has_own_code: bool) -> Self {
        let mut wanted = Self {
            paths: texts.paths.clone(),
            has_own_code,
            user: unit_name::split(unit).0,
            ..Self::default()
        };
        let is_static = |path: &PathBuf| path.starts_with("/usr") || path.starts_with("/etc");
        wanted.paths.retain(|path| !is_static(path));
        for text in texts.all() {
            let text = text.replace("[::1]", "localhost");
            let mut pairs = word_pairs_in(&text).peekable();
            while let Some((key, value)) = pairs.next() {
                let is_port_key = || key == "-p" || key.to_ascii_lowercase().ends_with("port");
                let has_port = |(_, next): &(&str, &str)| next.parse::<u16>().is_ok();
                match value.parse() {
                    Ok(port) if is_loopback(key) => _ = wanted.named.insert(port),
                    // Access lists name the well-known ports.
                    Ok(port @ 1024..) if is_port_key() => _ = wanted.possible.insert(port),
                    _ if key == "http" && is_loopback(value) => {
                        let default = (!pairs.peek().is_some_and(has_port)).then_some(80);
                        wanted.possible.extend(default);
                    }
                    _ => {}
                }
            }
        }
        wanted
    }
}

/// Who answers at an endpoint.
struct Listener {
    server: Server,
    /// Whether it is a service or container, here or behind a forwarded port, and none of the host's own daemons.
    is_workload: bool,
}

fn listeners(
    sockets: &Sockets,
    inhabitants: &Inhabitants,
) -> io::Result<BTreeMap<Endpoint, Listener>> {
    let mut pids: Vec<u32> = tasks::processes()?.collect::<io::Result<_>>()?;
    // systemd has the listeners of socket units too.
    pids.sort_by_key(|pid| (*pid == 1, *pid));
    let mut all = BTreeMap::new();
    for pid in pids {
        let mut endpoints = sockets.of(&[pid])?.endpoints();
        endpoints.retain(|endpoint| !all.contains_key(endpoint));
        if !endpoints.is_empty()
            && let Some(process) = ProcessFacts::read(pid)?
        {
            for endpoint in endpoints {
                let listener = listener(&process, &endpoint, inhabitants);
                all.insert(endpoint, listener);
            }
        }
    }
    Ok(all)
}

fn listener(holder: &ProcessFacts, endpoint: &Endpoint, inhabitants: &Inhabitants) -> Listener {
    let has_it = |workload: &&Workload| {
        let surroundings = workload.surroundings.as_ref();
        surroundings.is_some_and(|own| own.listeners.contains(endpoint))
    };
    let unit = service::name_of(&holder.cgroup);
    let unit = unit
        .filter(|unit| holder.cgroup.starts_with("/system.slice/") && !unit.starts_with("run-"));
    let (is_agent, is_engine) = (
        holder.comm.starts_with("pmig"),
        ENGINE_PROCESSES.contains(&holder.comm.as_str()),
    );
    let of_user = unit_name::user_service(&holder.cgroup).map(|(name, _)| name);
    let own_name = unit.or(of_user.as_deref()).filter(|_| !is_engine);
    let mut residents = inhabitants.residents.iter();
    let known = match own_name {
        _ if is_agent => inhabitants.absent.iter().find(has_it),
        Some(unit) => residents.find(|workload| workload.name == unit),
        None => residents.find(has_it),
    };
    let is_hosts = match endpoint {
        // It also has the sockets of servers that are yet to be activated.
        Endpoint::Unix(path) if holder.pid == 1 => {
            HOST_SOCKETS.iter().any(|own| path.starts_with(own))
        }
        _ => unit.is_some_and(|unit| !inhabitants.services.contains(unit)),
    };
    let name = match known {
        Some(workload) => &workload.name,
        None => own_name.unwrap_or(&holder.comm),
    };
    let is_forwarded = is_agent && known.is_some();
    Listener {
        server: Server {
            name: name.into(),
            lineage: known.map(|workload| workload.lineage.clone()),
            is_forwarded,
            is_interchangeable: (is_hosts && !is_engine && known.is_none())
                || RELAYS.contains(endpoint)
                || *endpoint == SUBMISSION,
        },
        is_workload: match is_engine {
            true => holder.uid == 0 && !matches!(endpoint, Endpoint::Unix(_)),
            false => is_forwarded || inhabitants.processes.contains(&holder.pid),
        },
    }
}

/// A workload, as a client of its host's servers.
pub(super) struct Client<'a> {
    pub(super) wanted: &'a Wanted,
    /// Its own sockets in the host's network namespace.
    pub(super) sockets: &'a Sockets,
    /// Its own endpoints.
    pub(super) listeners: &'a BTreeSet<Endpoint>,
    pub(super) has_hosts_network: bool,
}

impl Client<'_> {
    /// Returns the endpoints that it is known to use. It may name a port at which nothing is `listening`.
    fn known(&self, host: &Host, listening: &BTreeSet<Endpoint>) -> io::Result<BTreeSet<Endpoint>> {
        let ports = self.wanted.possible.iter().copied();
        let ports = ports.chain(self.sockets.connected());
        let mut endpoints = BTreeSet::from_iter(ports.map(Endpoint::Tcp));
        for path in &self.wanted.paths {
            let file = socket_file(host, path).unless_unreadable()?;
            endpoints.extend(file.flatten().map(Endpoint::Unix));
        }
        endpoints = &endpoints & listening;
        endpoints.extend(self.wanted.named.iter().copied().map(Endpoint::Tcp));
        Ok(endpoints)
    }

    /// Returns `None` if it cannot reach `endpoint`. `is_exposed` says that other hosts can, and `is_default` that clients
    /// connect there unless they are told otherwise.
    fn usage(&self, endpoint: &Endpoint, is_exposed: bool, is_default: bool) -> Option<Usage> {
        let is_reached = match (endpoint, &self.wanted.mounted) {
            (Endpoint::Unix(path), Some(mounted)) if path.is_absolute() => {
                mounted.iter().any(|top| path.starts_with(top))
            }
            (Endpoint::Unix(path), None) if path.is_absolute() => true,
            // It reaches such a port by way of its gateway.
            _ if !self.has_hosts_network => {
                return (is_exposed && is_default).then_some(Usage::Possible)
            }
            _ => true,
        };
        let usage = match self.wanted.has_own_code {
            true if is_default || !is_exposed => Some(Usage::Likely),
            true => Some(Usage::Possible),
            false => is_default.then_some(Usage::Possible),
        };
        usage.filter(|_| is_reached)
    }

    /// Returns its peers among all `sockets` of the host.
    pub(super) fn peers(
        &self,
        host: &Host,
        sockets: &Sockets,
        declarations: &[Declaration],
        inhabitants: &Inhabitants,
    ) -> io::Result<Vec<Peer>> {
        let (known, exposed) = (self.known(host, &sockets.endpoints())?, sockets.exposed());
        let all = listeners(sockets, inhabitants)?;
        let relays = RELAYS.iter().filter_map(|endpoint| all.get(endpoint));
        let mut relays = Vec::from_iter(relays.map(|relay| relay.server.name.as_str()));
        relays.retain(|name| !ENGINE_PROCESSES.contains(name));
        let peer = |endpoint: &Endpoint, usage| Peer {
            endpoint: endpoint.clone(),
            server: all.get(endpoint).map(|listener| listener.server.clone()),
            usage,
        };
        let mut peers = Vec::from_iter(known.iter().map(|endpoint| peer(endpoint, Usage::Known)));
        for (
            endpoint,
            Listener {
                server,
                is_workload,
            },
        ) in &all
        {
            // A user's services count for each other. Their sockets in the runtime directory are those of the session.
            let is_sibling = self.wanted.user.is_some()
                && unit_name::split(&server.name).0 == self.wanted.user
                && !matches!(endpoint, Endpoint::Unix(path) if path.is_relative() || path.starts_with("/run/user"));
            // Programs expect a mail relay, although any will do. They find the resolver in the host's configuration.
            let is_of_host =
                !(*is_workload || is_sibling) || relays.contains(&server.name.as_str());
            if known.contains(endpoint) || (is_of_host && *endpoint != SMTP) {
                continue;
            }
            let is_exposed = exposed.iter().any(|(protocol, address)| match *protocol {
                "tcp" => *endpoint == Endpoint::Tcp(address.port()),
                _ => *endpoint == Endpoint::Udp(address.port()),
            });
            let mut ports = declarations.iter().filter_map(|server| server.port);
            let is_default = ports.any(|port| *endpoint == Endpoint::Tcp(port));
            let usage = self.usage(endpoint, is_exposed, is_default || *endpoint == SMTP);
            peers.extend(usage.map(|usage| peer(endpoint, usage)));
        }
        peers.retain(|peer| !self.listeners.contains(&peer.endpoint));
        Ok(peers)
    }
}

/// Returns the refusal unless it is all the same to the workload that the server `here` takes the place of that of `peer`.
pub(super) fn difference(
    comparison: Comparison<'_>,
    peer: &Peer,
    here: Option<&Server>,
) -> Option<Found> {
    let is_alike = match (&peer.server, here) {
        (Some(there), _) if comparison.moves_along(&there.name) => true,
        (Some(there), Some(here)) => {
            (there.is_interchangeable && here.is_interchangeable)
                || (there.lineage.is_some() && there.lineage == here.lineage)
        }
        (Some(there), None) => match peer.usage {
            Usage::Known => false,
            // A home that recalls during its boot may not have started its mail relay yet.
            Usage::Likely => there.is_interchangeable && comparison.former.is_some(),
            Usage::Possible => true,
        },
        (None, here) => here.is_none_or(|here| here.is_interchangeable || here.is_forwarded),
    };
    let name = |server: Option<&Server>| server.map(|server| server.name.clone());
    let is_as_before = comparison.former.is_some_and(|former| {
        let mut before = former.peers.iter();
        let before = before.find(|before| before.endpoint == peer.endpoint);
        before.map_or(comparison.is_recall(), |before| {
            name(before.server.as_ref()) == name(here)
        })
    });
    let there = name(peer.server.as_ref()).unwrap_or("nothing".into());
    let step = match here {
        Some(server) if !server.is_forwarded => "; stop that one first",
        _ => "",
    };
    let here = name(here).map_or("nothing".into(), |name| format!("its own {name}"));
    let doubt = match peer.usage {
        Usage::Known => "",
        _ => "; pmig cannot tell whether it connects there",
    };
    let object = format!(
        "{} ({there} listens there on the source, and {here} on the destination{step}{doubt})",
        peer.endpoint
    );
    let subject = name(peer.server.as_ref()).map(Subject::Server);
    (!is_alike && !is_as_before).then(|| Found::new(&LOCAL_PEER, object).about(subject))
}

pub(super) fn compare(
    host: &Host,
    comparison: Comparison<'_>,
    inhabitants: &Inhabitants,
) -> io::Result<Vec<Found>> {
    let (peers, mut found) = (&comparison.source.peers, Vec::new());
    if peers.is_empty() {
        return Ok(found);
    }
    let (here, mut refused) = (
        listeners(&Sockets::read(host)?, inhabitants)?,
        BTreeSet::new(),
    );
    for peer in peers {
        let server = here.get(&peer.endpoint).map(|listener| &listener.server);
        if let Some(refusal) = difference(comparison, peer, server) {
            // A server may have many endpoints.
            let is_first = refused.insert(peer.server.as_ref().map(|server| &server.name));
            found.extend((is_first || peer.usage == Usage::Known).then_some(refusal));
        }
    }
    Ok(found)
}
