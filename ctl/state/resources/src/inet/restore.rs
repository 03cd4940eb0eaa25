// SPDX-License-Identifier: GPL-2.0
//! Restores IPv4 and IPv6 sockets. TCP connections are created in `TCP_REPAIR` mode, so the peer sees no packets.

use crate::engine::fdstore::FileRestorer;
use crate::inet::binding::interface_of;
use crate::inet::binding::socket_address;
use crate::inet::binding::Port;
use crate::service::activation;
use crate::sockopt;
use crate::sockopt::restore::Filter;
use libc::IPV6_FREEBIND;
use libc::IPV6_TRANSPARENT;
use libc::MCAST_JOIN_GROUP;
use libc::TCP_QUEUE_SEQ;
use libc::TCP_REPAIR;
use libc::TCP_REPAIR_OPTIONS;
use libc::TCP_REPAIR_QUEUE;
use libc::TCP_TIMESTAMP;
use pmig_core::inet;
use pmig_host::addresses;
use pmig_host::error::VesselError;
use pmig_image::inet::address_of;
use pmig_image::inet::InetSocketImage;
use pmig_image::tree::Tree;
use pmig_sys::net;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_wire::inet::option;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::FILTER;
use pmig_wire::inet::MPTCP;
use pmig_wire::inet::TCP;
use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;

/// Bytes written to a queue per system call: the kernel puts no more into one skb (tcp_send_rcvq()).
const CHUNK_SIZE: usize = 64 * 1024;
/// Bytes sent to the restore helper in one list.
const BYTES: usize = 8 * CHUNK_SIZE;
/// The most queued bytes of a connection in a [batch](pmig_vessels::batch), which must fit into one list.
const BATCHED_BYTES: usize = 4096;
/// Temporary buffer size that fits all queued data, until the original size is restored.
const TEMPORARY_BUFFER_SIZE: i32 = 1 << 29;

const REUSEPORT: (i32, i32) = (libc::SOL_SOCKET, libc::SO_REUSEPORT);
const TCP_REPAIR_ON: i32 = linux_raw_sys::net::TCP_REPAIR_ON as i32;
const TCP_REPAIR_OFF_NO_WP: i32 = linux_raw_sys::net::TCP_REPAIR_OFF_NO_WP;
const TCP_RECV_QUEUE: i32 = linux_raw_sys::net::TCP_RECV_QUEUE as i32;
const TCP_SEND_QUEUE: i32 = linux_raw_sys::net::TCP_SEND_QUEUE as i32;
/// `TCPOPT_*` of include/net/tcp.h.
const OPTION_SEGMENT: u32 = 2;
const OPTION_WINDOW: u32 = 3;
const OPTION_SACK: u32 = 4;
const OPTION_TIMESTAMP: u32 = 8;

/// Builds the syscall list that creates one socket.
struct Builder<'a> {
    list: List,
    end: &'a InetSocketImage,
    socket: Call,
    interface: u32,
    filter: Option<Filter>,
}

impl Builder<'_> {
    fn set(&mut self, what: impl Into<Cow<'static, str>>, (level, name): (i32, i32), value: &[u8]) {
        let place = self.list.data(value);
        let arguments = args![self.socket, level, name, place, value.len()];
        self.list.call(what, libc::SYS_setsockopt, arguments);
    }

    fn set_number(&mut self, what: &'static str, option: (i32, i32), value: i32) {
        self.set(what, option, &value.to_ne_bytes());
    }

    fn tcp(&mut self, what: &'static str, name: i32, value: i32) {
        self.set_number(what, (libc::IPPROTO_TCP, name), value);
    }

    /// Sets or clears `IP_FREEBIND` and `IP_TRANSPARENT`, which allow an address that this host does not have yet.
    fn allow_nonlocal_address(&mut self, on: bool) {
        let is_ipv6 = self.end.socket.family.get() == libc::AF_INET6 as u32;
        let options = match is_ipv6 {
            true => [IPV6_FREEBIND, IPV6_TRANSPARENT].map(|name| (libc::IPPROTO_IPV6, name)),
            false => [libc::IP_FREEBIND, libc::IP_TRANSPARENT].map(|name| (libc::IPPROTO_IP, name)),
        };
        for (level, name) in options {
            // Leave an option alone that the program has set.
            if !self.end.options.iter().any(|one| one.is(level, name)) {
                self.set_number(
                    "set IP_FREEBIND or IP_TRANSPARENT",
                    (level, name),
                    on.into(),
                );
            }
        }
    }

    fn options(&mut self) {
        let end = self.end;
        self.filter = sockopt::restore::set(&mut self.list, self.socket, &end.options);
        let buffers = [
            (
                property::SEND_BUFFER,
                libc::SO_SNDBUFFORCE,
                end.socket.send_buffer,
            ),
            (
                property::RECEIVE_BUFFER,
                libc::SO_RCVBUFFORCE,
                end.socket.receive_buffer,
            ),
        ];
        for (own, name, size) in buffers {
            if end.has(own) {
                // The kernel doubles it.
                let half = i32::try_from(size.get() / 2).unwrap_or(i32::MAX);
                self.set_number(
                    "set the buffer size of a socket",
                    (libc::SOL_SOCKET, name),
                    half,
                );
            }
        }
    }

    /// Joins the multicast groups. Admission has checked that the interfaces exist.
    fn groups(&mut self) -> io::Result<()> {
        for (group, name) in &self.end.groups {
            // With 0 the kernel would choose one. This index fails with `ENODEV`.
            let interface = addresses::interface_index(name)?.unwrap_or(i32::MAX as u32);
            let address = address_of(group.family.get(), group.address);
            let level = match address {
                IpAddr::V4(_) => libc::IPPROTO_IP,
                IpAddr::V6(_) => libc::IPPROTO_IPV6,
            };
            if address.is_unspecified() {
                let (name, value) = match address {
                    // `struct ip_mreqn`: no group, any address, the interface.
                    IpAddr::V4(_) => {
                        let parts = [0, 0, interface].map(u32::to_ne_bytes);
                        (libc::IP_MULTICAST_IF, parts.concat())
                    }
                    IpAddr::V6(_) => (libc::IPV6_MULTICAST_IF, interface.to_ne_bytes().to_vec()),
                };
                self.set("set the multicast interface", (level, name), &value);
                continue;
            }
            // `struct group_req`
            let mut request = interface.to_ne_bytes().to_vec();
            request.resize(8, 0);
            request.extend(socket_address(SocketAddr::new(address, 0), 0));
            request.resize(8 + size_of::<libc::sockaddr_storage>(), 0);
            self.set(
                "join a multicast group",
                (level, MCAST_JOIN_GROUP),
                &request,
            );
        }
        Ok(())
    }

    /// Returns the arguments of `bind()` or `connect()` for `address`.
    fn with_address(&mut self, address: SocketAddr) -> [Argument; 3] {
        let address = socket_address(address, self.interface);
        let place = self.list.data(&address);
        *args![self.socket, place, address.len()]
    }

    fn bind(&mut self, own: SocketAddr) {
        let arguments = self.with_address(own);
        self.list.call("bind a socket", libc::SYS_bind, &arguments);
    }

    /// Binds to this port if it is free. Otherwise `connect()` picks one.
    fn try_bind(&mut self, own: SocketAddr) {
        let arguments = self.with_address(own);
        self.list
            .attempt("bind a socket", libc::SYS_bind, &arguments);
    }

    /// Binds to an address without a port, for a socket that has released its port.
    fn bind_address(&mut self, own: SocketAddr) {
        let option = (libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT);
        let mut options = self.end.options.iter();
        let has_option = options.any(|one| one.is(option.0, option.1));
        self.set_number("bind without a port", option, 1);
        self.try_bind(own);
        self.set_number("bind without a port", option, has_option.into());
    }

    fn connect(&mut self) {
        let arguments = self.with_address(self.end.peer());
        if self.end.socket.state.get() == state::SYN_SENT {
            let what = "connect a socket again";
            self.list.call(
                what,
                libc::SYS_fcntl,
                args![self.socket, libc::F_SETFL, libc::O_NONBLOCK],
            );
            self.list.expect(
                what,
                libc::SYS_connect,
                &arguments,
                -i64::from(libc::EINPROGRESS) as u64,
            );
            self.list
                .call(what, libc::SYS_fcntl, args![self.socket, libc::F_SETFL, 0]);
            return;
        }
        self.list
            .call("connect a socket", libc::SYS_connect, &arguments);
    }

    /// Connects in `TCP_REPAIR` mode, without a handshake.
    fn reconnect(&mut self, one: &TcpConnection) {
        let options = |bit| one.options.get() & bit != 0;
        let has_end = inet::has_peer_ended(self.end.socket.state.get());
        let received = inet::received(&self.end.socket, one) + u32::from(has_end);
        let first = one.receive_next.get().wrapping_sub(received);
        let buffer = |name| (libc::SOL_SOCKET, name);
        self.set_number(
            "enlarge the buffers of a socket",
            buffer(libc::SO_SNDBUFFORCE),
            TEMPORARY_BUFFER_SIZE,
        );
        self.set_number(
            "enlarge the buffers of a socket",
            buffer(libc::SO_RCVBUFFORCE),
            TEMPORARY_BUFFER_SIZE,
        );
        self.tcp("enable TCP_REPAIR", TCP_REPAIR, TCP_REPAIR_ON);
        self.tcp("set TCP_REPAIR_QUEUE", TCP_REPAIR_QUEUE, TCP_RECV_QUEUE);
        self.tcp("set a sequence number", TCP_QUEUE_SEQ, first as i32);
        self.tcp("set TCP_REPAIR_QUEUE", TCP_REPAIR_QUEUE, TCP_SEND_QUEUE);
        let sent = one.send_first.get() as i32;
        self.tcp("set a sequence number", TCP_QUEUE_SEQ, sent);
        self.bind(self.end.own());
        self.connect();
        let scales = one.send_scale.get() | one.receive_scale.get() << 16;
        let negotiated = [
            (true, OPTION_SEGMENT, one.segment.get()),
            (options(option::WINDOW_SCALE), OPTION_WINDOW, scales),
            (options(option::SACK), OPTION_SACK, 0),
            (options(option::TIMESTAMPS), OPTION_TIMESTAMP, 0),
        ];
        let negotiated = negotiated.into_iter().filter(|(has, _, _)| *has);
        let words = negotiated.flat_map(|(_, code, value)| [code, value]);
        let bytes: Vec<u8> = words.flat_map(u32::to_ne_bytes).collect();
        let option = (libc::IPPROTO_TCP, TCP_REPAIR_OPTIONS);
        self.set("set the negotiated TCP options", option, &bytes);
        if options(option::TIMESTAMPS) {
            // The lowest bit selects microsecond resolution.
            let micro = u32::from(options(option::MICROSECONDS));
            let stamp = one.timestamp.get() & !1 | micro;
            self.tcp("set the TCP timestamp", TCP_TIMESTAMP, stamp as i32);
        }
    }
}

/// Returns the socket's protocol on this host. An MPTCP listener falls back to TCP if MPTCP is unavailable.
fn protocol(end: &InetSocketImage) -> u32 {
    let [family, kind] = [end.socket.family.get(), end.kind()].map(|number| number as i32);
    let wanted = end.protocol();
    let is_here = wanted != MPTCP || net::socket(family, kind, wanted as i32).is_ok();
    if is_here {
        wanted
    } else {
        TCP
    }
}

/// Creates a socket without its queued data. Returns its fd in the restore helper.
fn make_one(
    restorer: &FileRestorer<'_>,
    end: &InetSocketImage,
    borrows_reuseport: bool,
) -> Result<u32, VesselError> {
    if activation::is_activated(restorer.tree, end.id()) {
        return activation::adopt_inet(restorer, end);
    }
    let mut own = append(restorer, List::new(), end, borrows_reuseport)?;
    sockopt::restore::finish(restorer, &mut own.list, (own.socket, end.id()), own.filter)
}

/// Returns the bytes of a connection's send queue that have been sent, and the rest.
fn send_queue<'a>(end: &'a InetSocketImage, one: &TcpConnection) -> (&'a [u8], &'a [u8]) {
    let length = one.send_next.get().wrapping_sub(one.send_first.get()) as usize;
    end.sent.split_at(length.min(end.sent.len()))
}

/// Returns whether a socket is a connection that needs no list of its own, as most of a server's are.
fn is_batched(tree: &Tree, end: &InetSocketImage) -> bool {
    let is_all_sent = |one: &TcpConnection| send_queue(end, one).1.is_empty();
    end.connection.as_ref().is_some_and(is_all_sent)
        && end.received.len() + end.sent.len() <= BATCHED_BYTES
        && !end
            .options
            .iter()
            .any(|one| one.is(libc::SOL_SOCKET, FILTER as i32))
        && !activation::is_activated(tree, end.id())
}

/// Queues the calls that create such a connection with its data.
fn add_to_batch(restorer: &FileRestorer<'_>, end: &InetSocketImage) -> Result<(), VesselError> {
    let queued = std::mem::take(&mut restorer.batch.borrow_mut().list);
    let Builder {
        mut list, socket, ..
    } = append(restorer, queued, end, false)?;
    sockopt::restore::set_flags(restorer, &mut list, (socket, end.id()));
    for (queue, bytes) in [(TCP_RECV_QUEUE, &end.received), (TCP_SEND_QUEUE, &end.sent)] {
        if !bytes.is_empty() {
            append_fill(
                &mut list,
                socket.into(),
                &[(TCP_REPAIR_QUEUE, queue)],
                bytes,
            );
        }
    }
    restorer.add(end.id(), |batch| {
        *batch = list;
        socket
    })
}

/// Returns the file whose owner a socket has. A connection in an accept queue belongs to that of the listener.
fn owned_as(end: &InetSocketImage) -> u32 {
    match end.socket.listener.get() {
        0 => end.id(),
        listener => listener,
    }
}

/// Appends the calls that create a socket to `list`.
fn append<'a>(
    restorer: &FileRestorer<'_>,
    mut list: List,
    end: &'a InetSocketImage,
    borrows_reuseport: bool,
) -> Result<Builder<'a>, VesselError> {
    let socket = &end.socket;
    let opener = restorer.opener_of(owned_as(end))?;
    opener.begin(&mut list);
    let arguments = args![
        socket.family.get(),
        end.kind() | libc::SOCK_CLOEXEC as u32,
        protocol(end)
    ];
    let made = list.call("create a socket", libc::SYS_socket, arguments);
    opener.end(&mut list);
    let made = restorer.lift(&mut list, made);
    let mut builder = Builder {
        list,
        end,
        socket: made,
        interface: interface_of(end).map_err(VesselError::agent("look up an interface"))?,
        filter: None,
    };
    builder.options();
    if borrows_reuseport {
        builder.set_number("set SO_REUSEPORT", REUSEPORT, 1);
    }
    builder
        .groups()
        .map_err(VesselError::agent("look up an interface"))?;
    builder.allow_nonlocal_address(true);
    let is_closed = end.kind() == libc::SOCK_STREAM as u32
        && restorer
            .tree
            .socket_states
            .shutdowns
            .contains_key(&end.id());
    match &end.connection {
        Some(connection) => builder.reconnect(connection),
        None => {
            match Port::of(restorer.tree, end) {
                Port::None => {}
                Port::Any(own) => builder.try_bind(own),
                Port::Fixed(own) if own.port() == 0 && is_closed => builder.bind_address(own),
                // It shared its port with other connections, and needs it only to reconnect.
                Port::Fixed(own) if restorer.tree.is_disconnected(end) => builder.try_bind(own),
                Port::Fixed(own) => builder.bind(own),
            }
            if end.has_peer() {
                builder.connect();
            }
        }
    }
    builder.allow_nonlocal_address(false);
    if end.is_listening() {
        let arguments = args![made, socket.backlog.get()];
        builder.list.call("listen", libc::SYS_listen, arguments);
    }
    Ok(builder)
}

/// Writes `bytes` to the connection at the restore helper's fd `number`, after setting the TCP options `before`.
fn fill(
    restorer: &FileRestorer<'_>,
    number: u32,
    before: &[(i32, i32)],
    bytes: &[u8],
) -> Result<(), VesselError> {
    for (index, part) in bytes.chunks(BYTES).enumerate() {
        let mut list = List::new();
        let before = if index == 0 { before } else { &[] };
        append_fill(&mut list, number.into(), before, part);
        restorer.restore_helper.run(&list)?;
    }
    Ok(())
}

fn append_fill(list: &mut List, socket: Argument, before: &[(i32, i32)], bytes: &[u8]) {
    for (name, value) in before {
        let place = list.data(&value.to_ne_bytes());
        let arguments = args![socket, libc::IPPROTO_TCP, *name, place, size_of::<i32>()];
        list.call("set TCP_REPAIR_QUEUE", libc::SYS_setsockopt, arguments);
    }
    for piece in bytes.chunks(CHUNK_SIZE) {
        let place = list.data(piece);
        let how = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let arguments = args![socket, place, piece.len(), how, 0, 0];
        let what = "fill the queue of a connection";
        list.expect(what, libc::SYS_sendto, arguments, piece.len() as u64);
    }
}

/// Creates all IP sockets. Connections stay in `TCP_REPAIR` mode until the module has restored their state.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let all = &restorer.tree.inet_sockets;
    // Listeners come first: they share their port with their connections, and cannot bind once those exist.
    let (first, then): (Vec<_>, Vec<_>) = all.iter().partition(|end| {
        end.connection.is_none()
            && end.socket.state.get() != state::SYN_SENT
            && !restorer.tree.is_disconnected(end)
    });
    let (borrowers, mut reset) = (reuseport_borrowers(&first), List::new());
    let mut batched_as = None;
    for end in first.into_iter().chain(then) {
        if restorer.tree.ties.provided.0.contains_key(&end.id()) {
            continue;
        }
        if is_batched(restorer.tree, end) {
            // The restore helper has one set of supplementary groups at a time.
            let credentials = Some(restorer.credentials_of(owned_as(end)));
            if std::mem::replace(&mut batched_as, credentials) != credentials {
                restorer.flush()?;
            }
            add_to_batch(restorer, end)?;
            continue;
        }
        restorer.flush()?;
        let borrows = borrowers.contains(&end.id());
        let number = make_one(restorer, end, borrows)?;
        if borrows {
            let off = reset.data(&0i32.to_ne_bytes());
            reset.call(
                "clear SO_REUSEPORT",
                libc::SYS_setsockopt,
                args![number, REUSEPORT.0, REUSEPORT.1, off, size_of::<i32>()],
            );
        }
        restorer.keep(end.id(), number);
        let Some(one) = &end.connection else {
            continue;
        };
        fill(
            restorer,
            number,
            &[(TCP_REPAIR_QUEUE, TCP_RECV_QUEUE)],
            &end.received,
        )?;
        let (sent, waiting) = send_queue(end, one);
        fill(
            restorer,
            number,
            &[(TCP_REPAIR_QUEUE, TCP_SEND_QUEUE)],
            sent,
        )?;
        if !waiting.is_empty() {
            // The send window is still closed, so the data stays queued.
            let filled = fill(
                restorer,
                number,
                &[(TCP_REPAIR, TCP_REPAIR_OFF_NO_WP)],
                waiting,
            );
            let mut list = List::new();
            let place = list.data(&TCP_REPAIR_ON.to_ne_bytes());
            let arguments = args![
                number,
                libc::IPPROTO_TCP,
                TCP_REPAIR,
                place,
                size_of::<i32>()
            ];
            list.call("enable TCP_REPAIR", libc::SYS_setsockopt, arguments);
            // Even after a failure: outside repair mode, closing the socket would notify the peer.
            restorer.restore_helper.run(&list)?;
            filled?;
        }
    }
    restorer.flush()?;
    if !borrowers.is_empty() {
        restorer.restore_helper.run(&reset)?;
    }
    Ok(())
}

/// Returns the TCP sockets that share a port without `SO_REUSEPORT`. They have cleared an option since, or were bound before
/// the other one listened, and need that option to be bound again.
fn reuseport_borrowers(all: &[&InetSocketImage]) -> HashSet<u32> {
    let mut by_port: HashMap<_, Vec<&InetSocketImage>> = HashMap::new();
    for end in all
        .iter()
        .filter(|end| end.protocol() == TCP && end.own().port() != 0)
    {
        by_port.entry(end.own().port()).or_default().push(end);
    }
    let overlaps = |one: &InetSocketImage, other: &InetSocketImage| {
        let [first, second] = [one, other].map(|end| end.own().ip());
        one.id() != other.id()
            && first.is_ipv4() == second.is_ipv4()
            && (first == second || first.is_unspecified() || second.is_unspecified())
    };
    let sharing = by_port.values().flat_map(|group| {
        group
            .iter()
            .filter(|one| group.iter().any(|other| overlaps(one, other)))
    });
    let has_option = |end: &InetSocketImage| {
        end.options
            .iter()
            .any(|one| one.is(REUSEPORT.0, REUSEPORT.1))
    };
    sharing
        .filter(|end| !has_option(end))
        .map(|end| end.id())
        .collect()
}
