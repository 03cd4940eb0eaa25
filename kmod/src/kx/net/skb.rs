// SPDX-License-Identifier: GPL-2.0

//! Socket buffers and their queues.

use super::device::Net;
use super::header::IpHeader;
use super::route::Route;
use super::softirq::SpinBhGuard;
use crate::kx::base::rcu;
use crate::kx::compat::AlwaysRefCounted;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::sys::net;
use core::iter;
use core::mem::ManuallyDrop;
use core::ops::Deref;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;
use kernel::types::Opaque;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// A socket buffer, `struct sk_buff`, that others may use too.
#[repr(transparent)]
pub(crate) struct SkBuff(Opaque<net::sk_buff>);

// SAFETY: `skb_get()` keeps the buffer until the matching `consume_skb()` (net/core/skbuff.c).
unsafe impl AlwaysRefCounted for SkBuff {
    fn inc_ref(&self) {
        // SAFETY: The shared reference means that the count is not zero.
        unsafe { net::skb_get(self.as_ptr()) };
    }

    unsafe fn dec_ref(this: NonNull<Self>) {
        // SAFETY: The caller gives up a reference.
        unsafe { net::consume_skb(this.as_ptr().cast()) };
    }
}

impl SkBuff {
    /// Borrows a buffer, unless the pointer is null.
    ///
    /// # Safety
    ///
    /// `pointer` must be null or valid for `'a`.
    pub(crate) unsafe fn from_raw<'a>(pointer: *mut net::sk_buff) -> Option<&'a Self> {
        // SAFETY: It is null or valid by the caller's promise, and `Self` is transparent.
        unsafe { pointer.cast::<Self>().as_ref() }
    }

    pub(crate) fn as_ptr(&self) -> *mut net::sk_buff {
        self.0.get()
    }

    /// Its fields, for [`read_once!`].
    pub(in crate::kx) fn raw(&self) -> Live<'_, net::sk_buff> {
        // SAFETY: The buffer is borrowed, and `Self` is transparent.
        unsafe { Live::new(NonNull::from(self).cast()) }
    }

    /// The control block, whose type depends on the layer that owns the buffer.
    pub(crate) fn control_block<T>(&self) -> *mut T {
        // SAFETY: The buffer is borrowed.
        unsafe { &raw mut (*self.as_ptr()).cb }.cast()
    }

    /// The length of its data, fragments included.
    pub(crate) fn len(&self) -> u32 {
        read_once!(self.raw(), len)
    }

    /// Whether LRO has merged it, so that it cannot be split again (`skb_warn_if_lro()`).
    pub(crate) fn is_lro(&self) -> bool {
        // SAFETY: The buffer is borrowed, and `skb_shared_info` follows its linear data (`skb_shinfo()`).
        unsafe {
            let shared = net::skb_end_pointer(self.as_ptr()).cast::<net::skb_shared_info>();
            (*shared).gso_size != 0 && (*shared).gso_type == 0
        }
    }

    /// The length of each packet in it: less than its own if GRO has merged several.
    pub(crate) fn segment_size(&self) -> u32 {
        // SAFETY: The buffer is borrowed, and `skb_shared_info` follows its linear data (`skb_shinfo()`).
        let size = unsafe {
            (*net::skb_end_pointer(self.as_ptr()).cast::<net::skb_shared_info>()).gso_size
        };
        match size {
            0 => self.len(),
            size => size.into(),
        }
    }

    pub(crate) fn is_ipv6(&self) -> bool {
        // SAFETY: The buffer is borrowed.
        let protocol = unsafe { *net::pmig_skb_protocol(self.as_ptr()) };
        u32::from(u16::from_be(protocol)) == net::ETH_P_IPV6
    }

    /// `tstamp`, in nanoseconds.
    pub(crate) fn timestamp(&self) -> i64 {
        // SAFETY: The buffer is borrowed.
        unsafe { *net::pmig_skb_tstamp(self.as_ptr()) }
    }

    /// The index of the interface that it arrived on.
    pub(crate) fn input_interface(&self) -> i32 {
        // SAFETY: The buffer is borrowed.
        unsafe { *net::pmig_skb_iif(self.as_ptr()) }
    }

    /// The offset of the network header from the data.
    pub(crate) fn network_offset(&self) -> i32 {
        // SAFETY: The buffer is borrowed.
        unsafe { net::skb_network_offset(self.as_ptr()) }
    }

    /// Copies the network header.
    ///
    /// # Safety
    ///
    /// The IP layer of that family must have validated or built the header, which puts it into the linear data.
    pub(crate) unsafe fn ip_header(&self, is_ipv6: bool) -> IpHeader {
        // SAFETY: The header is there by the caller's promise. Its types have no alignment and no invalid values.
        unsafe {
            let header = net::skb_network_header(self.as_ptr());
            match is_ipv6 {
                true => IpHeader::V6(ptr::read(header.cast())),
                false => IpHeader::V4(ptr::read(header.cast())),
            }
        }
    }

    /// Fills `bytes` with the data from `offset` on.
    pub(crate) fn copy_bits(&self, offset: u32, bytes: &mut [u8]) -> Result {
        let offset = i32::try_from(offset).map_err(|_| EFAULT)?;
        let length = i32::try_from(bytes.len()).map_err(|_| EFAULT)?;
        let to = bytes.as_mut_ptr().cast();
        // SAFETY: The buffer is borrowed and `to` has `length` bytes. The function checks the end of the range.
        to_result(unsafe { net::skb_copy_bits(self.as_ptr(), offset, to, length) })
    }

    /// Copies a header at `offset`, if the data is long enough.
    pub(crate) fn header<T: FromBytes + IntoBytes>(&self, offset: i32) -> Option<T> {
        let mut header = T::new_zeroed();
        let offset = u32::try_from(offset).ok()?;
        self.copy_bits(offset, header.as_mut_bytes()).ok()?;
        Some(header)
    }
}

/// A socket buffer that nobody else uses. Dropping it counts as packet loss (`kfree_skb()`).
///
/// # Invariants
///
/// The pointer is a counted reference to a buffer that is in no queue.
pub(crate) struct Packet(NonNull<net::sk_buff>);

impl Packet {
    /// Takes over a buffer, unless the pointer is null.
    ///
    /// # Safety
    ///
    /// `pointer` must be null or a buffer that the caller owns and that is in no queue.
    pub(crate) unsafe fn from_raw(pointer: *mut net::sk_buff) -> Option<Self> {
        NonNull::new(pointer).map(Self)
    }

    /// Gives up the buffer to the caller.
    pub(crate) fn into_raw(self) -> *mut net::sk_buff {
        ManuallyDrop::new(self).0.as_ptr()
    }

    /// Allocates a buffer with `headroom`, then `headers` as its linear data and `payload` in its fragments.
    ///
    /// The network header begins with the data, and the transport header behind the first of `headers`.
    pub(crate) fn new(headroom: u16, headers: [&[u8]; 2], payload: &[u8]) -> Result<Self> {
        let length = |bytes: &[u8]| u16::try_from(bytes.len()).map_err(|_| EINVAL);
        let [network, transport] = headers;
        let (network_length, transport_length) = (length(network)?, length(transport)?);
        let linear = network_length.checked_add(transport_length).ok_or(EINVAL)?;
        let room = linear.checked_add(headroom).ok_or(EINVAL)?;
        let paged = length(payload)?;
        let mut error = 0;
        // SAFETY: It only allocates, and all callers may sleep. The new buffer is ours.
        let packet = unsafe {
            let (order, how) = (
                bindings::PAGE_ALLOC_COSTLY_ORDER as i32,
                bindings::GFP_KERNEL,
            );
            Self::from_raw(net::alloc_skb_with_frags(
                room.into(),
                paged.into(),
                order,
                &mut error,
                how,
            ))
        };
        let packet = packet.ok_or_else(|| Error::from_errno(error))?;
        let skb = packet.as_ptr();
        // SAFETY: The buffer is ours. It has `room` linear bytes, and `paged` bytes in fragments that its length leaves out so far.
        to_result(unsafe {
            net::skb_reserve(skb, headroom.into());
            net::skb_reset_network_header(skb);
            net::skb_set_transport_header(skb, network_length.into());
            net::skb_put_data(skb, network.as_ptr().cast(), network_length.into());
            net::skb_put_data(skb, transport.as_ptr().cast(), transport_length.into());
            (*skb).data_len = paged.into();
            (*skb).len = u32::from(linear).saturating_add(paged.into());
            net::skb_store_bits(skb, linear.into(), payload.as_ptr().cast(), paged.into())
        })?;
        Ok(packet)
    }

    /// Allocates an IP packet that takes `route`.
    pub(crate) fn routed(
        route: Route,
        headroom: u16,
        (ip, transport): (&IpHeader, &[u8]),
        payload: &[u8],
    ) -> Result<Self> {
        let packet = Self::new(headroom, [ip.as_bytes(), transport], payload)?;
        let protocol = match ip {
            IpHeader::V4(_) => net::ETH_P_IP as u16,
            IpHeader::V6(_) => net::ETH_P_IPV6 as u16,
        };
        // SAFETY: The buffer is ours and has no route. It takes over the reference.
        unsafe {
            *net::pmig_skb_protocol(packet.as_ptr()) = protocol.to_be();
            net::skb_dst_set(packet.as_ptr(), route.into_raw());
        }
        Ok(packet)
    }

    /// Frees it without counting as packet loss.
    pub(crate) fn consume(self) {
        // SAFETY: The reference is ours by the invariants.
        unsafe { net::consume_skb(self.into_raw()) };
    }

    /// Lets a packet that was taken at `NF_INET_PRE_ROUTING` arrive again on the same interface, if that still exists.
    pub(crate) fn reinject(self, namespace: &Net) {
        let rcu = rcu::read_lock();
        if let Some(device) = namespace.device(self.input_interface(), &rcu) {
            // SAFETY: The buffer is ours to pass on. RCU keeps the device until it is in the backlog, which is flushed when a
            // device goes (`flush_all_backlogs()`, net/core/dev.c).
            unsafe {
                *net::pmig_skb_dev(self.as_ptr()) = device.as_ptr();
                net::netif_rx(self.into_raw());
            }
        }
    }

    /// Sends a packet that was taken at `NF_INET_PRE_ROUTING` out through `route`, unchanged.
    pub(crate) fn forward(self, namespace: &Net, route: Route) {
        let rcu = rcu::read_lock();
        let device = route.device(&rcu);
        let skb = self.as_ptr();
        // SAFETY: The buffer is ours to pass on, and takes over the route. RCU keeps the device. Nothing here sleeps: `skb_cow()`
        // allocates with `GFP_ATOMIC`.
        unsafe {
            net::skb_dst_drop(skb);
            net::skb_dst_set(skb, route.into_raw());
            if net::skb_cow(skb, net::pmig_ll_reserved_space(device.as_ptr())) != 0 {
                return;
            }
            net::skb_forward_csum(skb);
            net::local_bh_disable();
            *net::pmig_skb_dev(skb) = device.as_ptr();
            net::dst_output(namespace.as_ptr(), ptr::null_mut(), self.into_raw());
            net::local_bh_enable();
        }
    }
}

impl Deref for Packet {
    type Target = SkBuff;

    fn deref(&self) -> &SkBuff {
        // SAFETY: The buffer is counted by the invariants, and `SkBuff` is transparent.
        unsafe { self.0.cast().as_ref() }
    }
}

impl Drop for Packet {
    fn drop(&mut self) {
        // SAFETY: The reference is ours by the invariants.
        unsafe { net::kfree_skb(self.0.as_ptr()) };
    }
}

/// A queue of socket buffers, `struct sk_buff_head`.
#[repr(transparent)]
pub(crate) struct SkbQueue(Opaque<net::sk_buff_head>);

impl SkbQueue {
    /// Borrows a queue.
    ///
    /// # Safety
    ///
    /// `pointer` must be valid for `'a`.
    pub(crate) unsafe fn from_raw<'a>(pointer: *mut net::sk_buff_head) -> &'a Self {
        // SAFETY: It is valid by the caller's promise, and `Self` is transparent.
        unsafe { &*pointer.cast() }
    }

    pub(crate) fn as_ptr(&self) -> *mut net::sk_buff_head {
        self.0.get()
    }

    pub(crate) fn is_empty(&self) -> bool {
        // SAFETY: The queue is borrowed, and the function needs no lock.
        unsafe { net::skb_queue_empty_lockless(self.as_ptr()) }
    }

    pub(crate) fn len(&self) -> u32 {
        // SAFETY: The queue is borrowed, and the function needs no lock.
        unsafe { net::skb_queue_len_lockless(self.as_ptr()) }
    }

    /// Takes the queue's spinlock. Only for queues that no softirq touches.
    pub(in crate::kx) fn lock(&self) -> QueueGuard<'_, SpinGuard<'_>> {
        // SAFETY: The lock lives as long as the queue.
        let guard = unsafe { SpinGuard::lock((&raw mut (*self.as_ptr()).lock).cast()) };
        QueueGuard {
            queue: self,
            _guard: guard,
        }
    }

    /// Takes the queue's spinlock, with softirqs disabled.
    pub(crate) fn lock_bh(&self) -> QueueGuard<'_, SpinBhGuard<'_>> {
        // SAFETY: The lock lives as long as the queue.
        let guard = unsafe { SpinBhGuard::lock(&raw mut (*self.as_ptr()).lock) };
        QueueGuard {
            queue: self,
            _guard: guard,
        }
    }

    /// Its buffers, oldest first.
    ///
    /// # Safety
    ///
    /// The caller must hold the lock that protects the queue for as long as it uses the iterator or its items.
    pub(crate) unsafe fn iter(&self) -> impl Iterator<Item = &SkBuff> {
        let queue = self.as_ptr();
        // SAFETY: The caller's lock keeps the buffers linked.
        let first = unsafe { SkBuff::from_raw(net::skb_peek(queue)) };
        // SAFETY: The caller's lock keeps the buffers linked.
        iter::successors(first, move |skb| unsafe {
            SkBuff::from_raw(net::skb_peek_next(skb.as_ptr(), queue))
        })
    }
}

/// Holds the spinlock of a queue.
pub(crate) struct QueueGuard<'a, G> {
    queue: &'a SkbQueue,
    _guard: G,
}

impl<G> QueueGuard<'_, G> {
    /// The buffers, oldest first.
    ///
    /// # Safety
    ///
    /// The spinlock must be what protects the queue. It is not for TCP, which relies on the socket lock.
    pub(crate) unsafe fn iter(&self) -> impl Iterator<Item = &SkBuff> {
        // SAFETY: The guard outlives the iterator and its items.
        unsafe { self.queue.iter() }
    }
}
