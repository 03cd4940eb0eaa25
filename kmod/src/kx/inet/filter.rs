// SPDX-License-Identifier: GPL-2.0

//! The netfilter hooks with which a [`Hold`](super::Hold) keeps this host from answering for migrating connections.
//!
//! They take the packets to and from a set of addresses. Incoming ones are queued, and later reach the host that has the
//! address then. Segments of TCP connections only ever follow an address that has moved: this host may have no socket
//! for them, and would answer with a RST.

use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::base::rcu;
use crate::kx::compat::ARef;
use crate::kx::live::read_once;
use crate::kx::net::device::Net;
use crate::kx::net::header::IcmpHeader;
use crate::kx::net::header::IpHeader;
use crate::kx::net::header::Ipv6Header;
use crate::kx::net::header::TcpHeader;
use crate::kx::net::header::UdpHeader;
use crate::kx::net::route::Route;
use crate::kx::net::skb::Packet;
use crate::kx::net::skb::SkBuff;
use crate::kx::net::skb::SkbQueue;
use crate::kx::prelude::*;
use crate::kx::time;
use crate::sys::net;
use core::net::IpAddr;
use core::net::Ipv6Addr;
use core::ptr;
use kernel::ffi::c_void;
use kernel::types::Opaque;
use pmig_wire::netlink::port_bit;

/// Limit of the queue's `truesize`, in bytes. Senders of more have to notice the loss by themselves.
const MAX_QUEUED_BYTES: i32 = 8 << 20;
/// Segments of connections are queued only below this. They are retransmitted, so the rest is left to datagrams.
const MAX_SEGMENT_BYTES: i32 = 1 << 20;
/// How long a packet is queued at most, in nanoseconds. Nobody waits longer for an answer.
const MAX_QUEUED_NS: i64 = 60_000_000_000;

/// Protocol family, hook number and function of each hook.
const HOOKS: &[(u32, u32, net::nf_hookfn)] = &[
    (net::NFPROTO_IPV4, net::NF_INET_PRE_ROUTING, Some(ip_hook)),
    (net::NFPROTO_IPV4, net::NF_INET_LOCAL_OUT, Some(ip_hook)),
    (net::NFPROTO_IPV6, net::NF_INET_PRE_ROUTING, Some(ip_hook)),
    (net::NFPROTO_IPV6, net::NF_INET_LOCAL_OUT, Some(ip_hook)),
    #[cfg(CONFIG_NETFILTER_FAMILY_ARP)]
    (net::NFPROTO_ARP, net::NF_ARP_IN, Some(arp_hook)),
    #[cfg(CONFIG_NETFILTER_FAMILY_ARP)]
    (net::NFPROTO_ARP, net::NF_ARP_OUT, Some(arp_hook)),
];

/// Keeps the netfilter static keys enabled, so that a [`Hold`](super::Hold) begins and ends without patching kernel text.
///
/// The kernel patches its text on all CPUs for the first and the last hook of a kind (`nf_static_key_inc()`,
/// net/netfilter/core.c). That must not happen while processes are frozen and their peers' packets run through that code:
/// it takes time, and a CPU that QEMU emulates may go on executing the temporary breakpoint ("Oops: int3").
pub(crate) struct HooksGuard(());

impl HooksGuard {
    pub(crate) fn new() -> Self {
        #[cfg(CONFIG_JUMP_LABEL)]
        for (family, hook, _) in HOOKS {
            // SAFETY: Each hook has a key. This may sleep, as the loading of a module may (kernel/jump_label.c).
            unsafe { net::static_key_slow_inc(net::pmig_nf_hooks_needed(*family as u8, *hook)) };
        }
        Self(())
    }
}

impl Drop for HooksGuard {
    fn drop(&mut self) {
        #[cfg(CONFIG_JUMP_LABEL)]
        for (family, hook, _) in HOOKS {
            // SAFETY: `new` has incremented the same keys.
            unsafe { net::static_key_slow_dec(net::pmig_nf_hooks_needed(*family as u8, *hook)) };
        }
    }
}

/// What the hooks share with their owner.
#[pin_data]
pub(super) struct Filter {
    pub(super) namespace: ARef<Net>,
    /// IPv4 addresses are mapped.
    addresses: KVVec<Ipv6Addr>,
    /// A bitmap of the only local ports whose packets it takes. The addresses then stay with this host.
    pub(super) ports: Option<KVVec<u8>>,
    /// All packets are taken. Until then only SYNs are, so that handshakes under way can finish.
    pub(super) is_total: Atomic<bool>,
    /// Another host may have the addresses: ARP and neighbour discovery for them are dropped too.
    pub(super) is_given: Atomic<bool>,
    /// Another host gets the same packets, so none is queued.
    pub(super) discards: Atomic<bool>,
    /// All packets pass.
    pub(super) is_over: Atomic<bool>,
    #[pin]
    queue: Opaque<net::sk_buff_head>,
    queued_bytes: Atomic<i32>,
}

/// What a hook does with a packet.
enum Verdict {
    Accept,
    Discard,
    Queue,
}

/// What a packet is to TCP.
#[derive(PartialEq, Eq)]
enum Segment {
    None,
    Syn,
    OfConnection,
}

impl Filter {
    /// Whether it takes the packets of `address`.
    pub(super) fn has(&self, address: Ipv6Addr) -> bool {
        self.addresses.contains(&address)
    }

    /// Whether it takes the packets of a local port at one of its addresses.
    pub(super) fn has_port(&self, is_udp: bool, port: u16) -> bool {
        let (index, mask) = port_bit(is_udp, port);
        let has = |ports: &KVVec<u8>| ports.get(index).is_some_and(|byte| byte & mask != 0);
        self.ports.as_ref().is_none_or(has)
    }

    fn takes(&self, skb: &SkBuff, ip: &IpHeader) -> bool {
        let (from, to) = (self.has(ip.source()), self.has(ip.destination()));
        if self.ports.is_none() || !(from || to) {
            return from || to;
        }
        // The other host does not get what this one sends to itself.
        if from && to && self.discards.load(Relaxed) {
            return false;
        }
        let (protocol, offset, is_fragment) = transport_of(skb, ip);
        let is_udp = protocol == net::IPPROTO_UDP;
        // The header of TCP begins with the ports too.
        let has_ports = (is_udp || protocol == net::IPPROTO_TCP) && offset >= 0 && !is_fragment;
        has_ports
            && skb.header(offset).is_some_and(|header: UdpHeader| {
                from && self.has_port(is_udp, header.source.get())
                    || to && self.has_port(is_udp, header.dest.get())
            })
    }

    /// Its addresses in their own families.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.iter().map(Ipv6Addr::to_canonical)
    }

    fn judge(&self, skb: &SkBuff, ip: &IpHeader, is_incoming: bool) -> Verdict {
        if !self.takes(skb, ip) {
            return Verdict::Accept;
        }
        let is_discovery = is_neighbour_discovery(skb, ip);
        if is_discovery && !self.is_given.load(Relaxed) {
            return Verdict::Accept;
        }
        let segment = segment_of(skb, ip);
        let may_queue = segment != Segment::OfConnection
            || (self.queued_bytes.load(Relaxed) < MAX_SEGMENT_BYTES && !skb.is_lro());
        if !self.is_total.load(Relaxed) && segment != Segment::Syn {
            Verdict::Accept
        } else if is_incoming && may_queue && !is_discovery && !self.discards.load(Relaxed) {
            Verdict::Queue
        } else {
            Verdict::Discard
        }
    }

    /// Queues a packet that has just arrived. Beyond the limit the oldest are lost.
    fn enqueue(&self, packet: Packet) {
        let size = |packet: &Packet| read_once!(packet.raw(), truesize) as i32;
        let skb = packet.as_ptr();
        // Its socket and its device may be gone by the time that it is released.
        // SAFETY: The packet is ours.
        unsafe {
            net::skb_orphan(skb);
            *net::pmig_skb_dev(skb) = ptr::null_mut();
            *net::pmig_skb_tstamp(skb) = time::monotonic();
        }
        self.queued_bytes.fetch_add(size(&packet), Relaxed);
        // SAFETY: The queue is initialized, takes its own lock, and takes over the packet.
        unsafe { net::skb_queue_tail(self.queue.get(), packet.into_raw()) };
        while self.queued_bytes.load(Relaxed) > MAX_QUEUED_BYTES {
            let Some(oldest) = self.dequeue() else { break };
            self.queued_bytes.fetch_sub(size(&oldest), Relaxed);
            oldest.consume();
        }
    }

    fn dequeue(&self) -> Option<Packet> {
        // SAFETY: The queue is initialized, takes its own lock, and gives up the packet.
        unsafe { Packet::from_raw(net::skb_dequeue(self.queue.get())) }
    }

    /// Releases the queued packets that are not too old. If the addresses have `moved`, those to them follow.
    pub(super) fn flush(&self, moved: bool) {
        let oldest = time::monotonic().saturating_sub(MAX_QUEUED_NS);
        // SAFETY: The queue is initialized and borrowed.
        if moved && !unsafe { SkbQueue::from_raw(self.queue.get()) }.is_empty() {
            // The neighbour entries have just become stale, and an unresolved one queues only a few packets.
            for address in self.addresses() {
                if let Some(route) = self.route_away(address) {
                    route.resolve_again(address);
                }
            }
        }
        while let Some(packet) = self.dequeue() {
            time::cond_resched();
            if packet.timestamp() < oldest {
                packet.consume();
                continue;
            }
            // SAFETY: The packet is ours, and was queued by `ip_hook`, behind `ip_rcv_core()` or `ip6_rcv_core()`.
            let ip = unsafe {
                net::skb_clear_tstamp(packet.as_ptr());
                packet.ip_header(packet.is_ipv6())
            };
            let destination = ip.destination();
            let follows = moved && self.has(destination);
            let route = follows.then(|| self.route_away(destination.to_canonical()));
            // One that would leave by another device than it came by is for this host's forwarding rules to judge.
            let is_way_back =
                |route: &Route| route.device(&rcu::read_lock()).index() == packet.input_interface();
            match route.flatten().filter(is_way_back) {
                Some(route) => packet.forward(&self.namespace, route),
                None if segment_of(&packet, &ip) == Segment::OfConnection => packet.consume(),
                None => packet.reinject(&self.namespace),
            }
        }
    }

    /// The route to `address`, if that leads to another host.
    fn route_away(&self, address: IpAddr) -> Option<Route> {
        let route = Route::to(&self.namespace, address)?;
        let is_local = route.device(&rcu::read_lock()).is_loopback();
        (!is_local).then_some(route)
    }
}

/// Whether a packet is a neighbour solicitation or advertisement.
fn is_neighbour_discovery(skb: &SkBuff, ip: &IpHeader) -> bool {
    if !matches!(ip, IpHeader::V6(ip) if u32::from(ip.nexthdr) == net::IPPROTO_ICMPV6) {
        return false;
    }
    let offset = skb
        .network_offset()
        .saturating_add(size_of::<Ipv6Header>() as i32);
    let kind = skb
        .header::<IcmpHeader>(offset)
        .map(|icmp| icmp.kind.into());
    matches!(
        kind,
        Some(net::NDISC_NEIGHBOUR_SOLICITATION | net::NDISC_NEIGHBOUR_ADVERTISEMENT)
    )
}

/// Returns the transport protocol, the offset of its header or a negative number, and whether it is a later fragment.
fn transport_of(skb: &SkBuff, ip: &IpHeader) -> (u32, i32, bool) {
    let start = skb.network_offset();
    let (protocol, offset, is_fragment) = match ip {
        IpHeader::V4(ip) => {
            let is_fragment = u32::from(ip.frag_off.get()) & net::IP_OFFSET != 0;
            (
                ip.protocol,
                start.saturating_add(ip.length().into()),
                is_fragment,
            )
        }
        IpHeader::V6(ip) => {
            let (mut protocol, mut fragment) = (ip.nexthdr, 0);
            let start = start.saturating_add(size_of::<Ipv6Header>() as i32);
            // SAFETY: The buffer is borrowed, and the function checks each header against its length.
            let offset =
                unsafe { net::ipv6_skip_exthdr(skb.as_ptr(), start, &mut protocol, &mut fragment) };
            (protocol, offset, fragment != 0)
        }
    };
    (protocol.into(), offset, is_fragment)
}

fn segment_of(skb: &SkBuff, ip: &IpHeader) -> Segment {
    let (protocol, offset, is_fragment) = transport_of(skb, ip);
    if protocol != net::IPPROTO_TCP || offset < 0 {
        return Segment::None;
    }
    let is_syn = |tcp: TcpHeader| {
        u32::from(tcp.flags) & (net::PMIG_TCPHDR_SYN | net::PMIG_TCPHDR_ACK) == net::PMIG_TCPHDR_SYN
    };
    match !is_fragment && skb.header(offset).is_some_and(is_syn) {
        true => Segment::Syn,
        false => Segment::OfConnection,
    }
}

/// Whether `sk` is a TCP socket in repair mode.
///
/// # Safety
///
/// `sk` must be null, or any kind of socket that is valid during the call.
unsafe fn is_in_repair(sk: *mut net::sock) -> bool {
    // SAFETY: Each step checks the type that the next one relies on.
    unsafe {
        !sk.is_null()
            && net::sk_fullsock(sk)
            && net::sk_is_tcp(sk)
            && net::tcp_sock::repair_raw(sk.cast()) != 0
    }
}

/// The `nf_hookfn` for IPv4 and IPv6.
///
/// # Safety
///
/// Only netfilter may call it, for the hooks of a [`Registration`].
unsafe extern "C" fn ip_hook(
    filter: *mut c_void,
    skb: *mut net::sk_buff,
    state: *const net::nf_hook_state,
) -> u32 {
    // SAFETY: The filter outlives its hooks by the invariants of `Registration`. Netfilter lends the other two.
    let (filter, borrowed, state) =
        unsafe { (&*filter.cast::<Filter>(), SkBuff::from_raw(skb), &*state) };
    let Some(borrowed) = borrowed.filter(|_| !filter.is_over.load(Relaxed)) else {
        return net::NF_ACCEPT;
    };
    let is_incoming = u32::from(state.hook) == net::NF_INET_PRE_ROUTING;
    // The two ends of a connection within this host are restored one after the other.
    // SAFETY: The sender keeps its socket during the call.
    let verdict = if !is_incoming && unsafe { is_in_repair(state.sk) } {
        Verdict::Discard
    } else {
        // SAFETY: The hooks run after the IP layer has validated or built the header.
        let ip = unsafe { borrowed.ip_header(u32::from(state.pf) == net::NFPROTO_IPV6) };
        filter.judge(borrowed, &ip, is_incoming)
    };
    if matches!(verdict, Verdict::Accept) {
        return net::NF_ACCEPT;
    }
    // SAFETY: `NF_STOLEN` makes the buffer ours. Unlike with `NF_DROP`, a local sender gets no error.
    match (verdict, unsafe { Packet::from_raw(skb) }) {
        (Verdict::Queue, Some(packet)) => filter.enqueue(packet),
        (_, Some(packet)) => packet.consume(),
        (_, None) => {}
    }
    net::NF_STOLEN
}

/// The `nf_hookfn` for ARP: drops requests for the addresses, and anything sent in their name.
///
/// # Safety
///
/// As for [`ip_hook`].
#[cfg(CONFIG_NETFILTER_FAMILY_ARP)]
unsafe extern "C" fn arp_hook(
    filter: *mut c_void,
    skb: *mut net::sk_buff,
    state: *const net::nf_hook_state,
) -> u32 {
    use crate::kx::net::device::Device;
    use core::net::Ipv4Addr;
    // SAFETY: The filter outlives its hooks by the invariants of `Registration`. Netfilter lends the other two.
    let (filter, skb, state) =
        unsafe { (&*filter.cast::<Filter>(), SkBuff::from_raw(skb), &*state) };
    let is_active = !filter.is_over.load(Relaxed) && filter.is_given.load(Relaxed);
    let Some(skb) = skb.filter(|_| is_active) else {
        return net::NF_ACCEPT;
    };
    let is_incoming = u32::from(state.hook) == net::NF_ARP_IN;
    // SAFETY: `arp_rcv()` and `arp_xmit()` pass the device of their direction (net/ipv4/arp.c).
    let device = unsafe { Device::from_raw(if is_incoming { state.in_ } else { state.out }) };
    // The header is followed by the sender's hardware and IP addresses, then by the target's (`arp_process()`).
    let hardware = i32::from(device.address_length());
    let sender = skb
        .network_offset()
        .saturating_add(size_of::<net::arphdr>() as i32)
        .saturating_add(hardware);
    let target = sender
        .saturating_add(size_of::<Ipv4Addr>() as i32)
        .saturating_add(hardware);
    let address = skb.header::<[u8; 4]>(if is_incoming { target } else { sender });
    match address.is_some_and(|address| filter.has(Ipv4Addr::from(address).to_ipv6_mapped())) {
        true => net::NF_DROP,
        false => net::NF_ACCEPT,
    }
}

/// A [`Filter`] whose hooks are registered.
///
/// # Invariants
///
/// `hooks` are registered in the filter's namespace, and point to the filter. Both stay in place until a grace period
/// after they were unregistered.
pub(super) struct Registration {
    pub(super) filter: Pin<KBox<Filter>>,
    hooks: KVec<net::nf_hook_ops>,
    /// The addresses belong to another host for good.
    pub(super) has_moved: bool,
}

impl Registration {
    /// Registers hooks in the caller's network namespace.
    pub(super) fn new(addresses: KVVec<Ipv6Addr>, ports: Option<KVVec<u8>>) -> Result<Self> {
        // SAFETY: The slot is valid for writes, and pinned.
        let queue = Opaque::ffi_init(|slot| unsafe { net::skb_queue_head_init(slot) });
        let filter = pin_init!(Filter {
            namespace: Net::current(),
            addresses,
            ports,
            is_total: Atomic::new(false),
            is_given: Atomic::new(false),
            discards: Atomic::new(false),
            is_over: Atomic::new(false),
            queue <- queue,
            queued_bytes: Atomic::new(0),
        });
        let filter = KBox::pin_init(filter, GFP_KERNEL)?;
        let mut hooks = KVec::with_capacity(HOOKS.len(), GFP_KERNEL)?;
        for &(family, hooknum, hook) in HOOKS {
            let operations = net::nf_hook_ops {
                hook,
                priv_: ptr::from_ref::<Filter>(&filter).cast_mut().cast(),
                pf: family as u8,
                hooknum,
                // `NF_IP6_PRI_FIRST` is the same.
                priority: net::NF_IP_PRI_FIRST,
                ..Default::default()
            };
            hooks.push(operations, GFP_KERNEL)?;
        }
        let namespace = filter.namespace.as_ptr();
        // SAFETY: The hooks and the filter are on the heap, where they stay until `drop`, or until after the grace period
        // below. A request may sleep.
        if unsafe { net::nf_register_net_hooks(namespace, hooks.as_ptr(), HOOKS.len() as u32) } != 0
        {
            // Packets may have passed the first hooks.
            synchronize();
            filter.flush(false);
            return Err(ENOMEM);
        }
        // INVARIANT: They were just registered.
        Ok(Self {
            filter,
            hooks,
            has_moved: false,
        })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let namespace = self.filter.namespace.as_ptr();
        // SAFETY: They are registered there by the invariants, and a session is dropped where it may sleep.
        unsafe { net::nf_unregister_net_hooks(namespace, self.hooks.as_ptr(), HOOKS.len() as u32) };
        synchronize();
        self.filter.flush(self.has_moved);
    }
}

/// Waits for the packets that are in a hook.
pub(super) fn synchronize() {
    // SAFETY: All callers may sleep.
    unsafe { net::synchronize_net() };
}
