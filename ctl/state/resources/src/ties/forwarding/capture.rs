// SPDX-License-Identifier: GPL-2.0
//! Takes the connections that stay out of a workload's image, and plans what its old host forwards.

use crate::inet::capture::stranded_sockets;
use crate::service::activation;
use crate::ties::capture::drop_sockets;
use crate::ties::capture::relayed;
use crate::ties::capture::take_out;
use crate::ties::find;
use crate::ties::forwarding::port::leads_to;
use crate::ties::forwarding::port::Port;
use crate::ties::notes::obstacle_of;
use crate::ties::options;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_host::file_systems;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::view;
use pmig_image::data;
use pmig_image::file_rules::runtime_files;
use pmig_image::file_rules::Claim;
use pmig_image::file_rules::RuntimeKind;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_proto::HomeMode;
use pmig_relay::flow::Flow;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_relay::spec::Forwarded;
use pmig_sys::procfs::stat::Stat;
use pmig_wire::inet::property;
use pmig_wire::inet::FILTER;
use pmig_wire::inet::UDP;
use pmig_wire::mount::MountSource;
use pmig_wire::unix;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A TID of the frozen processes, and one of its file descriptors.
pub type Holder = (u32, u32);

/// A listener whose accept queue the old host forwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedListener {
    /// Where it listens.
    pub port: Port,
    /// Who has it.
    pub holder: Holder,
    /// What must not be forwarded.
    pub migrated: MigratedQueue,
}

/// The connections of an accept queue that have migrated. To forward one would deliver its data twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigratedQueue {
    /// The local and remote address of each TCP connection.
    pub tcp: Vec<[SocketAddr; 2]>,
    /// The number of unix connections, which are first in the queue.
    pub unix: usize,
}

impl MigratedQueue {
    /// Returns what `tree` has of the queue of the listener `id`.
    pub(super) fn of(tree: &Tree, id: u32) -> Self {
        let queued = tree
            .inet_sockets
            .iter()
            .filter(|end| end.socket.listener.get() == id);
        let pending = tree.socket_states.pending.values();
        Self {
            tcp: queued.map(|end| [end.own(), end.peer()]).collect(),
            unix: pending.filter(|listener| **listener == id).count(),
        }
    }
}

/// What the old host takes from the frozen processes before it kills them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardingPlan {
    /// The connections that it relays.
    pub connections: Vec<(Forwarded, Holder)>,
    /// Those that the host NATs for a container, each with the address that its peer sees.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub translated: Vec<(Holder, SocketAddr)>,
    /// The listeners.
    pub listeners: Vec<PlannedListener>,
    /// Where it goes on listening.
    pub ports: Vec<Port>,
}

/// What decides besides the tree.
#[derive(Debug, Default)]
pub struct Circumstances {
    /// What happens to ties.
    pub mode: HomeMode,
    /// Whether the processes are frozen.
    pub is_frozen: bool,
    /// Whether the old host may go on listening.
    pub keeps_ports: bool,
    /// Why this host can forward nothing, if so. The mode is then [`HomeMode::Never`].
    pub unavailable: Option<String>,
    /// Whether its unit restricts the addresses of its clients.
    pub is_filtered: bool,
    /// The unicast addresses of this host.
    pub addresses: Vec<IpAddr>,
    /// The connections that earlier hosts forward to it, if any host does. They are in a scratch network namespace.
    pub forwarded: Option<Vec<Endpoint>>,
    /// The published TCP ports of a container, each with the port inside.
    pub published: Vec<(SocketAddr, u16)>,
    /// Those whose firewall rules a listener on the host would bypass, or be shut in by.
    pub firewalled: Vec<SocketAddr>,
}

/// Replaces the connections that stay with relayed files, and returns the plan and its notes. What cannot be relayed is left
/// for admission to refuse. The image must be complete, and the calling thread in its view.
pub fn lift(
    tree: &mut Tree,
    circumstances: &Circumstances,
) -> io::Result<(ForwardingPlan, Vec<Found>)> {
    let mut lifter = Lifter {
        tree,
        uses: tree.uses(),
        circumstances,
        plan: ForwardingPlan::default(),
        notes: Vec::new(),
        noted: HashSet::new(),
        image: None,
        listeners: Vec::new(),
        dropped: HashSet::new(),
    };
    lifter.inet_listeners();
    lifter.unix_listeners();
    lifter.unsupported_ports();
    if circumstances.mode != HomeMode::Never {
        lifter.connections()?;
    } else if let Some(cause) = &circumstances.unavailable
        && stranded_sockets(lifter.tree)
            .iter()
            .any(|(_, why)| why.refuses())
    {
        lifter.not_forwarded("a connection that stays".to_owned(), cause);
    }
    let Lifter {
        mut plan,
        notes,
        mut image,
        listeners,
        dropped,
        ..
    } = lifter;
    drop_sockets(tree, |end| dropped.contains(&end.id()));
    if let Some(image) = &mut image {
        image.files.sort_by_key(|relayed| relayed.file);
        let ids: HashSet<u32> = image.files.iter().map(|relayed| relayed.file).collect();
        take_out(tree, &ids);
        tree.socket_states.places.retain(|id, _| !ids.contains(id));
    }
    tree.ties.image = image;
    let is_alone = data::workload(tree).is_some_and(|workload| workload.group.is_empty());
    for (id, port, holder) in listeners {
        let migrated = MigratedQueue::of(tree, id);
        // Clients that stay cannot be told from others in the same queue.
        if migrated.unix == 0 && is_alone {
            let own = tree.unix_sockets.iter_mut().filter(|end| end.id() == id);
            own.for_each(|end| end.socket.flags &= !unix::property::PENDING);
        }
        plan.listeners.push(PlannedListener {
            port,
            holder,
            migrated,
        });
    }
    Ok((plan, notes))
}

struct Lifter<'a> {
    tree: &'a Tree,
    uses: Uses<'a>,
    circumstances: &'a Circumstances,
    plan: ForwardingPlan,
    notes: Vec<Found>,
    /// Their messages.
    noted: HashSet<String>,
    image: Option<TiesImage>,
    listeners: Vec<(u32, Port, Holder)>,
    /// The connections without a file that stay.
    dropped: HashSet<u32>,
}

impl Lifter<'_> {
    /// Returns who has the open file `id`, unless it is shared with a process that stays.
    fn holder(&self, id: u32) -> Option<Holder> {
        self.tree
            .file(id)
            .filter(|of| of.file.outside.get() == 0 && find::is_plain(of))?;
        Some(self.uses.descriptors(id).first()?.name())
    }

    fn moves(&self, address: IpAddr) -> bool {
        let mut moved = self.tree.addresses.iter();
        moved.any(|moved| address_of(moved.family.get(), moved.address) == address.to_canonical())
    }

    fn note(&mut self, note: Found) {
        if self.noted.insert(note.message.clone()) {
            self.notes.push(note);
        }
    }

    fn note_as(&mut self, obstacle: &'static Obstacle, object: String, predicate: &str) {
        let message = format!("{object} {predicate}");
        self.note(Found {
            message,
            ..Found::new(obstacle, object)
        });
    }

    fn not_forwarded(&mut self, object: String, cause: &str) {
        let predicate = format!("is not forwarded from this host: {cause}");
        self.note_as(&source::LISTENER_LEAVES, object, &predicate);
    }

    /// Plans to forward the accept queue of the listener `id`. Returns what prevents that, if anything.
    fn take_listener(&mut self, id: u32, port: &Port) -> Option<&'static str> {
        if self.circumstances.mode == HomeMode::Never {
            return Some("forwarding is turned off");
        }
        let Some(holder) = self.holder(id) else {
            return Some("the agent cannot take its socket over");
        };
        self.listeners.push((id, port.clone(), holder));
        None
    }

    fn keep_port(&mut self, port: Port, hindrance: Option<&str>) {
        let circumstances = self.circumstances;
        if let Some(cause) = circumstances.unavailable.as_deref().or(hindrance) {
            return self.not_forwarded(port.to_string(), cause);
        }
        if !circumstances.keeps_ports {
            return self.note(Found::new(&source::LISTENER_LEAVES, port));
        }
        let gap = gap_of(self.tree, &port);
        self.note(Found {
            message: format!("{port} stays in use here, and is forwarded to the destination until `pmigctl sever`{gap}"),
            ..Found::new(&source::TIE_LISTENER, &port).about(Some(port.subject()))
        });
        if !self.plan.ports.contains(&port) {
            self.plan.ports.push(port);
        }
    }

    fn inet_listeners(&mut self) {
        let (tree, circumstances) = (self.tree, self.circumstances);
        for end in &tree.inet_sockets {
            let address = end.own();
            let option = |level, name| end.options.iter().find(|option| option.is(level, name));
            let v6_only = option(libc::IPPROTO_IPV6, libc::IPV6_V6ONLY);
            let is_v6_only =
                v6_only.is_some_and(|option| option.value.iter().any(|byte| *byte != 0));
            let port = Port::Tcp {
                address,
                is_v6_only,
            };
            let is_plain = end.is_listening() && is_unfiltered(end);
            if tree.network.is_some() || self.moves(address.ip()) {
                if is_plain && circumstances.forwarded.is_some() {
                    self.take_listener(end.id(), &port);
                }
            } else if end.is_listening() {
                let hindrance = match is_plain {
                    true => self.take_listener(end.id(), &port),
                    false => {
                        Some("it is bound to an interface, has a socket filter, or uses MPTCP")
                    }
                };
                let filter = circumstances
                    .is_filtered
                    .then_some("its unit has IPAddressDeny=");
                self.keep_port(port, hindrance.or(filter));
            } else if is_udp_server(end) {
                self.udp_port(end, is_v6_only);
            }
        }
        for (address, target) in circumstances.published.iter().copied() {
            if self.moves(address.ip()) {
                continue;
            }
            if circumstances.firewalled.contains(&address) {
                let cause =
                    "the firewall filters it in the forward hook, or cannot be opened for it";
                self.not_forwarded(format!("TCP {address}"), cause);
            } else {
                let hindrance = tree.has_siblings().then_some("it belongs to a pod");
                self.keep_port(Port::Published { address, target }, hindrance);
            }
        }
    }

    /// The socket is not taken over, since its queue migrates.
    fn udp_port(&mut self, end: &InetSocketImage, is_v6_only: bool) {
        let (bound, object) = (end.own().ip().to_canonical(), format!("UDP {}", end.own()));
        if self.circumstances.is_filtered {
            return self.not_forwarded(object, "its unit has IPAddressDeny=");
        }
        if !is_plain_udp(end) {
            return self.not_forwarded(
                object,
                "it is bound to an interface, has a socket filter, or uses multicast",
            );
        }
        let mut addresses = vec![bound];
        if bound.is_unspecified() {
            // Its replies to other clients would leave from the destination.
            self.not_forwarded(
                object,
                "a wildcard UDP port keeps only the clients of localhost",
            );
            addresses.clear();
            addresses.extend((!is_v6_only).then_some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
            addresses.extend(bound.is_ipv6().then_some(IpAddr::V6(Ipv6Addr::LOCALHOST)));
        } else if !bound.is_loopback() && activation::is_activated(self.tree, end.id()) {
            return self.not_forwarded(object, "a socket unit binds it to an address that stays");
        } else if !bound.is_loopback() && !self.circumstances.addresses.contains(&bound) {
            return self.not_forwarded(object, "that is no unicast address of this host");
        }
        for address in addresses {
            let address = SocketAddr::new(address, end.own().port());
            self.keep_port(Port::Udp { address }, None);
        }
    }

    fn unix_listeners(&mut self) {
        let tree = self.tree;
        let listeners = tree
            .unix_sockets
            .iter()
            .filter(|end| end.has(unix::property::LISTENING));
        for end in listeners.filter(|_| tree.container.is_none()) {
            let name = tree.unix_path(end);
            let path = path_of(name);
            let is_plain =
                leads_to(path_of(&end.name), path) && path.is_absolute() && tree.is_reachable(end);
            let port = is_plain.then(|| Port::of_file(path, end.socket.kind.get() as i32));
            match port {
                Some(Ok(port)) => {
                    let hindrance = self.take_listener(end.id(), &port).or_else(|| {
                        // Its data is set aside, and nothing may take that place.
                        if data::is_replicated(tree, name) {
                            return Some("it is within the data that moves");
                        }
                        (!is_on_host(path))
                            .then_some("it is on a private mount or a shared file system")
                    });
                    self.keep_port(port, hindrance);
                }
                _ => self.note(Found::new(&source::LISTENER_LEAVES, printable(name))),
            }
        }
    }

    /// Names the other places where clients reach the workload.
    fn unsupported_ports(&mut self) {
        let (tree, circumstances) = (self.tree, self.circumstances);
        if let Some(container) = &tree.container {
            for address in other_published(&container.ports, &circumstances.published) {
                if !self.moves(address.ip()) {
                    let cause = "only the TCP ports of root's Docker and podman are";
                    self.not_forwarded(format!("the published port {address}"), cause);
                }
            }
            for end in &tree.unix_sockets {
                let path = tree.unix_path(end);
                let takes_clients =
                    end.has(unix::property::LISTENING) || end.socket.kind.get() == unix::DATAGRAM;
                if takes_clients && tree.is_reachable(end) && is_in_bind_mount(tree, path) {
                    self.not_forwarded(printable(path), "it is a container's socket file");
                }
            }
            return;
        }
        for end in &tree.unix_sockets {
            if end.socket.kind.get() == unix::DATAGRAM
                && end.has(unix::property::PATH)
                && !end.has(unix::property::PEER_OUTSIDE)
                && end.peer() == 0
                && !end.is_gone()
            {
                self.not_forwarded(printable(tree.unix_path(end)), "it is a datagram socket");
            }
        }
    }

    fn connections(&mut self) -> io::Result<()> {
        let (tree, mode) = (self.tree, self.circumstances.mode);
        let mut stranded: BTreeMap<_, _> = stranded_sockets(tree).into_iter().collect();
        stranded.retain(|_, why| **why != source::ADDRESS_CHANGES);
        let forwarded = self.circumstances.forwarded.as_deref().unwrap_or_default();
        let forwarded: HashSet<&Endpoint> = forwarded.iter().collect();
        for end in &tree.inet_sockets {
            let endpoint = find::endpoint_of(end);
            let is_forwarded = endpoint
                .as_ref()
                .is_some_and(|endpoint| forwarded.contains(endpoint));
            let why = stranded.get(&end.id()).copied();
            if why.is_none() && !is_forwarded {
                continue;
            }
            // Its route ends with the network namespace, so it goes on only if its peer knows it by an address of the host.
            let is_routed = !is_forwarded && why == Some(&source::CONNECTION_ROUTED);
            let translated = self
                .holder(end.id())
                .zip(end.outside())
                .filter(|_| is_routed);
            let is_reset = is_routed && translated.is_none();
            if is_reset && mode != HomeMode::Sever {
                continue;
            }
            if tree.file(end.id()).is_none() {
                let is_taken = self
                    .listeners
                    .iter()
                    .any(|(id, ..)| *id == end.socket.listener.get());
                self.dropped
                    .extend((is_reset || is_taken).then(|| end.id()));
            } else if mode == HomeMode::Drain && why.is_some() {
                // The shutdown would cut it off, so it is refused.
            } else if tree.container_user().is_some() {
                // It is restored with its user's rights, which do not suffice for forwarding. So it is refused too.
            } else if !end.has_peer() {
                self.image.get_or_insert_with(TiesImage::forwarded);
            } else if let Some(endpoint) = endpoint {
                let object = format!("the connection of {} with {}", end.own(), end.peer());
                self.relay(end.id(), endpoint, object, is_reset)?;
                self.plan.translated.extend(translated);
            }
        }
        if mode == HomeMode::Drain {
            return Ok(());
        }
        for tie in find::unix_sockets(tree, &self.uses)? {
            let end = tie.files.first().and_then(|id| tree.unix_socket(*id));
            let (Some(end), Endpoint::Unix { names, .. }) = (end, &tie.endpoint) else {
                continue;
            };
            if find::is_local_server(&names[1]) {
                self.note(Found::process(&source::LOCAL_SERVICES));
            }
            let name = names.iter().find(|name| !name.is_empty());
            let name = name.map_or_else(|| "a socket pair".to_owned(), |name| printable(name));
            let object = format!("the connection of {name} with {}", self.peer_of(end.id())?);
            self.relay(end.id(), tie.endpoint, object, false)?;
        }
        Ok(())
    }

    /// Names the process at the other end of a unix socket.
    fn peer_of(&self, id: u32) -> io::Result<String> {
        use nix::sys::socket;
        let pid = socket::getsockopt(
            &find::copy(&self.uses, id)?,
            socket::sockopt::PeerCredentials,
        )?
        .pid();
        let stat = Stat::read(pid as u32).ok();
        Ok(match stat.as_ref().and_then(Stat::comm) {
            Some(name) => format!("process {pid} ({})", printable(name)),
            None => "another process".to_owned(),
        })
    }

    fn relay(
        &mut self,
        file: u32,
        endpoint: Endpoint,
        object: String,
        is_reset: bool,
    ) -> io::Result<()> {
        let Some(holder) = self.holder(file) else {
            return Ok(());
        };
        let predicate = match is_reset {
            true => "is reset by the migration",
            false => "is relayed, and is reset when this host shuts down",
        };
        if !self.circumstances.is_frozen {
            self.note_as(obstacle_of(&endpoint), object, predicate);
        }
        let image = self.image.get_or_insert_with(TiesImage::forwarded);
        let spec = ChannelSpec {
            id: image.files.len() as u32 + 1,
            endpoint,
            is_shared: false,
        };
        let mut relayed = relayed(file, spec.id);
        if self.circumstances.is_frozen {
            relayed.options = options::capture(find::copy(&self.uses, file)?.as_fd())?;
        }
        image.files.push(relayed);
        if is_reset {
            image.state.channels.push((spec, Flow::reset()));
            return Ok(());
        }
        image.state.channels.push((spec.clone(), Flow::default()));
        let first = self.uses.descriptors(file).first();
        let process = first.and_then(|holder| self.tree.processes.get(holder.place));
        let sender = process.map(|process| process.file_user().into());
        self.plan
            .connections
            .push((Forwarded { spec, sender }, holder));
        Ok(())
    }
}

/// Returns whether a container has `path` from a directory of the host, other than its root.
fn is_in_bind_mount(tree: &Tree, path: &[u8]) -> bool {
    let mut points = tree.mounts.iter().map(|mount| path_of(&mount.path));
    tree.source_at(path) == Some(MountSource::Bind)
        && points.any(|point| point.parent().is_some() && path_of(path).starts_with(point))
}

/// Returns what is left of a container's ports without those for `tcp`. `all` has an address once for each protocol.
fn other_published(all: &[SocketAddr], tcp: &[(SocketAddr, u16)]) -> Vec<SocketAddr> {
    let (mut others, mut seen) = (all.to_vec(), HashSet::new());
    others.retain(|address| {
        let is_tcp =
            tcp.iter().any(|(known, _)| known.port() == address.port()) && seen.insert(*address);
        address.port() != 0 && !is_tcp
    });
    others
}

/// Returns a clause that says when `port` loses clients, if it does.
fn gap_of(tree: &Tree, port: &Port) -> &'static str {
    let is_removed = |path: &Path| {
        runtime_files(tree).iter().any(|file| {
            file.kind == RuntimeKind::Directory(Claim::Unit)
                && path.starts_with(path_of(&file.path))
        })
    };
    match port {
        Port::Published { .. } => "; it refuses new clients while the engine removes the container",
        Port::Udp { address } if !address.ip().is_loopback() => {
            "; it loses the datagrams that arrive during the switchover, and gets an error when it sends to others than forwarded clients; restart the service if that address moves later"
        }
        Port::Udp { .. } => "; it loses the datagrams that arrive during the switchover",
        Port::Unix { path, .. } if is_removed(path) => {
            "; it refuses new clients for a moment if systemd removes its directory"
        }
        _ => "",
    }
}

/// Returns whether any listener on the same address would accept the same clients.
pub(super) fn is_unfiltered(listener: &InetSocketImage) -> bool {
    listener.socket.interface.get() == 0
        && !listener.has(property::FILTER)
        && !listener.has(property::MULTIPATH)
}

/// Returns whether it takes datagrams from anybody, on a port that the program has chosen.
pub(super) fn is_udp_server(end: &InetSocketImage) -> bool {
    end.protocol() == UDP
        && end.has(property::OWN_PORT)
        && !end.has(property::RAW)
        && !end.has_peer()
}

/// Like [`is_unfiltered`], for a UDP socket.
pub(super) fn is_plain_udp(end: &InetSocketImage) -> bool {
    is_unfiltered(end)
        && end.groups.is_empty()
        && !end
            .options
            .iter()
            .any(|option| option.is(libc::SOL_SOCKET, FILTER as i32))
}

/// Returns whether the host has the same file at `path` as the calling thread, and no other host has.
fn is_on_host(path: &Path) -> bool {
    let inode = |path: &Path| {
        fs::metadata(path)
            .map(|status| (status.dev(), status.ino()))
            .ok()
    };
    inode(path) == inode(&view::on_host(path)) && matches!(file_systems::is_shared(path), Ok(false))
}

fn printable(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    pmig_proto::printable(&name.trim_end_matches('\0').replace('\0', "@"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file_rules::Ownership;
    use pmig_image::file_rules::RuntimeFile;

    #[test]
    fn a_published_udp_port_is_found_beside_its_tcp_twin() {
        let [dns, http, ntp] = [53, 80, 123].map(|port| SocketAddr::from(([0; 4], port)));
        assert_eq!(
            other_published(&[dns, dns, http, ntp], &[(dns, 53), (http, 80)]),
            [dns, ntp]
        );
    }

    #[test]
    fn only_a_socket_in_a_runtime_directory_has_a_gap() {
        let mut tree = Tree::default();
        tree.file_rules.runtime.push(RuntimeFile {
            path: b"/run/db".to_vec(),
            ownership: Ownership {
                uid: 0,
                gid: 0,
                mode: 0o755,
            },
            kind: RuntimeKind::Directory(Claim::Unit),
            is_contested: false,
        });
        let port = |path: &str| Port::Unix {
            path: path.into(),
            kind: libc::SOCK_STREAM,
            access: Vec::new(),
        };
        assert!(gap_of(&tree, &port("/run/db/socket")).contains("systemd removes its directory"));
        assert_eq!(gap_of(&tree, &port("/run/db.socket")), "");
    }
}
