// SPDX-License-Identifier: GPL-2.0

//! Keeps this host from answering for connections that are on another host, or on their way there.

use super::facts::Facts;
use super::filter;
use super::filter::Filter;
use super::filter::Registration;
use super::sock::Inet;
use super::tcp::Tcp;
use crate::kx::base::atomic::Relaxed;
use crate::kx::compat::ARef;
use crate::kx::net::sock::Sock;
use crate::kx::net::softirq::SpinBhGuard;
use crate::kx::prelude::*;
use crate::kx::time;
use crate::sys::net;
use core::ptr;
use kernel::bindings;
use kernel::time::Msecs;

/// Blocks packets to and from a set of addresses while it exists; at first only those that open a connection.
pub(crate) struct Hold {
    hooks: Registration,
    /// Since when all packets are blocked, by `CLOCK_MONOTONIC`.
    since: Option<i64>,
    /// The paused TCP connections that no process has any more, but whose peers have not got everything.
    orphans: KVVec<ARef<Sock>>,
}

// SAFETY: Any thread may unregister the hooks, and use and drop references to sockets and namespaces.
unsafe impl Send for Hold {}

impl Hold {
    /// Starts a hold in the caller's network namespace. IPv4 addresses are given as IPv4-mapped.
    /// With a bitmap of `ports` it leaves the others alone.
    pub(crate) fn new(addresses: &[[u8; 16]], ports: Option<&[u8]>) -> Result<Self> {
        let copy = |ports| -> Result<_> {
            let mut own = KVVec::new();
            own.extend_from_slice(ports, GFP_KERNEL)?;
            Ok(own)
        };
        let ports = ports.map(copy).transpose()?;
        let mut own = KVVec::with_capacity(addresses.len(), GFP_KERNEL)?;
        for address in addresses {
            own.push((*address).into(), GFP_KERNEL)?;
        }
        Ok(Self {
            hooks: Registration::new(own, ports)?,
            since: None,
            orphans: KVVec::new(),
        })
    }

    fn filter(&self) -> &Filter {
        &self.hooks.filter
    }

    /// Queues no packets from now on.
    pub(crate) fn discard(&self) {
        self.filter().discards.store(true, Relaxed);
    }

    /// Starts blocking all packets.
    pub(crate) fn block_all(&mut self) {
        self.since.get_or_insert_with(time::monotonic);
        self.filter().is_total.store(true, Relaxed);
        filter::synchronize();
    }

    /// Adds a reboot to its [`Self::age`]. No clock has measured that, so it counts as the longest backoff of a peer.
    pub(crate) fn include_reboot(&mut self) {
        const TCP_RTO_MAX_NS: i64 = 120_000_000_000;
        self.since = Some(time::monotonic().saturating_sub(TCP_RTO_MAX_NS));
    }

    /// Starts blocking all packets, and collects the orphaned connections that still have unacknowledged data.
    pub(crate) fn close(&mut self) -> Result {
        self.block_all();
        self.resume_orphans();
        let mut count = 0usize;
        for_each_orphan(self.filter(), |_| count = count.saturating_add(1));
        if count == 0 {
            return Ok(());
        }
        // None is added from here on, but some may end.
        let mut orphans = KVVec::with_capacity(count, GFP_KERNEL)?;
        for_each_orphan(self.filter(), |sk| {
            // The room is checked first, because a reference must not be dropped under the lock of the bucket.
            if let Some(sk) = (orphans.len() < count).then(|| sk.try_get()).flatten() {
                let _ = orphans.push_within_capacity(sk);
            }
        });
        for orphan in &orphans {
            if let Some(tcp) = Tcp::of(&orphan.lock()) {
                tcp.pause();
            }
        }
        self.orphans = orphans;
        Ok(())
    }

    /// Nothing else would ever set the timers of the orphans again.
    fn resume_orphans(&mut self) {
        while let Some(orphan) = self.orphans.pop() {
            if let Some(tcp) = Tcp::of(&orphan.lock()) {
                tcp.resume();
            }
        }
    }

    /// Stops answering ARP and neighbour solicitations for the addresses, so that another host may take them over.
    pub(crate) fn give(&self) {
        let filter = self.filter();
        filter.is_given.store(filter.ports.is_none(), Relaxed);
    }

    /// Returns for how long all packets have been blocked.
    pub(crate) fn age(&self) -> Msecs {
        let nanoseconds = self
            .since
            .map_or(0, |since| time::monotonic().saturating_sub(since));
        Msecs::try_from(nanoseconds / 1_000_000).unwrap_or(Msecs::MAX)
    }

    /// Returns the state of the orphaned connection at `index`, if any.
    pub(crate) fn facts(&self, index: u32) -> Option<Facts> {
        Facts::of(&self.orphans.get(index as usize)?.lock())
    }

    /// As [`InetRef::bytes`](super::InetRef::bytes), for the orphaned connection at `index`.
    pub(crate) fn bytes(
        &self,
        index: u32,
        is_received: bool,
        sequence: u32,
        bytes: &mut [u8],
    ) -> usize {
        let guard = self.orphans.get(index as usize).map(|orphan| orphan.lock());
        let tcp = guard.as_ref().and_then(Tcp::of);
        tcp.map_or(0, |tcp| tcp.bytes(is_received, sequence, bytes))
    }

    /// Aborts the orphaned connections, because they continue on the other host. The hooks drop their RSTs.
    pub(crate) fn forget(&mut self) {
        self.hooks.has_moved = true;
        for orphan in &self.orphans {
            // SAFETY: It is a counted TCP socket. The function locks it, and this may sleep.
            unsafe { net::tcp_abort(orphan.as_ptr(), bindings::ECONNABORTED as i32) };
        }
    }

    /// Lets packets pass again and resumes the orphaned connections. The slower cleanup is left to `drop`.
    pub(crate) fn end(&mut self) {
        let filter = self.filter();
        filter.is_over.store(true, Relaxed);
        // Another host may have announced the addresses. They are taken back first: peers answer what is sent below.
        if filter.is_given.load(Relaxed) {
            let namespace = &filter.namespace;
            namespace.notify_peers_if(|device| {
                filter
                    .addresses()
                    .any(|address| namespace.has_address(device, address))
            });
        }
        self.resume_orphans();
        self.filter().flush(self.hooks.has_moved);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.resume_orphans();
    }
}

/// A socket in the established hash, under the lock of its bucket. It may have lost its last reference.
struct Hashed<'a>(&'a Sock);

impl Hashed<'_> {
    fn try_get(&self) -> Option<ARef<Sock>> {
        let sk = self.0.as_ptr();
        // SAFETY: The lock of the bucket keeps the memory, and the new reference goes to the result.
        unsafe {
            net::refcount_inc_not_zero(&raw mut (*sk).__sk_common.skc_refcnt)
                .then(|| ARef::from_raw(self.0.into()))
        }
    }
}

/// Calls `each`, under a spinlock, with the closing TCP connections on the filter's addresses that have no file.
fn for_each_orphan(filter: &Filter, mut each: impl FnMut(Hashed<'_>)) {
    let is_orphan = |sk: &&Sock| {
        sk.has_flag(net::SOCK_DEAD)
            && ptr::eq(sk.net(), &*filter.namespace)
            && Inet::of(sk).is_some_and(|inet| filter.has_port(false, inet.port()))
            && Inet::of(sk).is_some_and(|inet| match inet.ipv6_addresses() {
                Some(addresses) => filter.has(addresses.local),
                None => filter.has(inet.ipv4_addresses().local.to_ipv6_mapped()),
            })
    };
    // The end of an `hlist_nulls` has its lowest bit set.
    let is_end = |node: *mut net::hlist_nulls_node| node.addr() & 1 != 0;
    // SAFETY: The namespace keeps its table, which has `ehash_mask + 1` buckets. The lock of a bucket keeps its entries
    // (net/ipv4/inet_hashtables.c). Each begins with a `sock_common`, and is a full socket in the states below.
    unsafe {
        let table = *net::pmig_net_tcp_hashinfo(filter.namespace.as_ptr());
        for bucket in 0..=(*table).ehash_mask {
            let first = &raw const (*(*table).ehash.add(bucket as usize)).chain.first;
            if is_end(first.read_volatile()) {
                continue;
            }
            time::cond_resched();
            let _guard = SpinBhGuard::lock(net::inet_ehash_lockp(table, bucket));
            let mut node = first.read_volatile();
            while !is_end(node) {
                let sk = net::pmig_sk_nulls_entry(node);
                let state = (&raw const (*sk.cast::<net::sock_common>()).skc_state).read_volatile();
                if matches!(
                    state.into(),
                    net::TCP_FIN_WAIT1 | net::TCP_FIN_WAIT2 | net::TCP_LAST_ACK | net::TCP_CLOSING
                ) {
                    if let Some(sk) = Sock::from_raw(sk).filter(is_orphan) {
                        each(Hashed(sk));
                    }
                }
                node = (*node).next;
            }
        }
    }
}
