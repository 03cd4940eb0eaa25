// SPDX-License-Identifier: GPL-2.0

//! Routes and their neighbour entries.

use super::device::Device;
use super::device::Net;
use crate::kx::base::rcu;
use crate::kx::time;
use crate::sys::net;
use core::mem::ManuallyDrop;
use core::net::IpAddr;
use core::net::Ipv6Addr;
use core::ptr;
use core::ptr::NonNull;
use core::slice;
use kernel::error::from_err_ptr;
use kernel::time::Msecs;

/// How often a neighbour entry is polled until it is valid, and at which interval.
const RESOLVE_POLLS: u32 = 100;
const RESOLVE_INTERVAL: Msecs = 10;

/// The kernel's form of an address.
pub(crate) fn in6_addr(address: Ipv6Addr) -> net::in6_addr {
    let mut raw = net::in6_addr::default();
    raw.in6_u.u6_addr8 = address.octets();
    raw
}

/// An output route.
///
/// # Invariants
///
/// The pointer is a counted reference to a `dst_entry` without an error.
pub(crate) struct Route(NonNull<net::dst_entry>);

impl Route {
    /// Looks up the route to `address` for any protocol and device.
    pub(crate) fn to(namespace: &Net, address: IpAddr) -> Option<Self> {
        Self::of_flow(namespace, address, 0, 0)
    }

    /// Looks up the route to `address` for an IP protocol and an output interface; 0 stands for any.
    pub(crate) fn of_flow(
        namespace: &Net,
        address: IpAddr,
        protocol: u8,
        interface: i32,
    ) -> Option<Self> {
        let common = net::flowi_common {
            flowic_proto: protocol,
            flowic_oif: interface,
            ..Default::default()
        };
        let dst = match address {
            IpAddr::V4(address) => {
                let mut flow = net::flowi4 {
                    __fl_common: common,
                    daddr: address.to_bits().to_be(),
                    ..Default::default()
                };
                // SAFETY: Both arguments are borrowed. The result is counted, or an error pointer (net/ipv4/route.c).
                unsafe {
                    let table = net::ip_route_output_key(namespace.as_ptr(), &mut flow);
                    &raw mut (*from_err_ptr(table).ok()?).dst
                }
            }
            IpAddr::V6(address) => {
                let mut flow = net::flowi6 {
                    __fl_common: common,
                    daddr: in6_addr(address),
                    ..Default::default()
                };
                // SAFETY: Both arguments are borrowed. The result is counted, also if it has an error (net/ipv6/route.c).
                unsafe { net::ip6_route_output(namespace.as_ptr(), ptr::null(), &mut flow) }
            }
        };
        let route = Self(NonNull::new(dst)?);
        // SAFETY: `route` has a reference.
        // INVARIANT: A route with an error is dropped here.
        (unsafe { (*dst).error } == 0).then_some(route)
    }

    /// Gives up the reference to the caller.
    pub(super) fn into_raw(self) -> *mut net::dst_entry {
        ManuallyDrop::new(self).0.as_ptr()
    }

    /// The output device.
    pub(crate) fn device<'a>(&self, _rcu: &'a rcu::Guard) -> &'a Device {
        // SAFETY: A route always has a device, which is freed a grace period after it was replaced (`dst_dev_put()`).
        unsafe { Device::from_raw(net::dst_dev_rcu(self.0.as_ptr())) }
    }

    /// Resolves the link-layer address of the next hop to `address` anew, and waits up to a second for the answer.
    pub(crate) fn resolve_again(&self, address: IpAddr) {
        let (mapped, skipped) = match address {
            IpAddr::V4(address) => (address.to_ipv6_mapped(), 12),
            IpAddr::V6(address) => (address, 0),
        };
        // The lookup reads whole words, so the key needs the alignment of the kernel's type.
        let aligned = in6_addr(mapped);
        // SAFETY: All members of the union are plain bytes.
        let key = unsafe { &aligned.in6_u.u6_addr8 }.get(skipped..);
        let key = key.unwrap_or_default();
        // SAFETY: The route is counted, and `key` is an address of its family. The result is counted, or null.
        let neighbour = unsafe { net::dst_neigh_lookup(self.0.as_ptr(), key.as_ptr().cast()) };
        if neighbour.is_null() {
            return;
        }
        // SAFETY: The entry is counted until the last line. Its key is constant and has `key_len` bytes (`___neigh_create()`).
        unsafe {
            let length = (*(*neighbour).tbl).key_len as usize;
            let own =
                slice::from_raw_parts((&raw const (*neighbour).primary_key).cast::<u8>(), length);
            // The entry of a gateway stays valid.
            if own == key {
                let how = net::PMIG_NEIGH_UPDATE_F_OVERRIDE | net::PMIG_NEIGH_UPDATE_F_ADMIN;
                net::neigh_update(neighbour, ptr::null(), net::NUD_FAILED as u8, how, 0);
            }
            net::neigh_event_send(neighbour, ptr::null_mut());
            for _ in 0..RESOLVE_POLLS {
                let state = (&raw const (*neighbour).nud_state).read_volatile();
                if u32::from(state) & net::NUD_VALID != 0 {
                    break;
                }
                time::sleep(RESOLVE_INTERVAL);
            }
            net::neigh_release(neighbour);
        }
    }
}

impl Drop for Route {
    fn drop(&mut self) {
        // SAFETY: The reference is ours by the invariants.
        unsafe { net::dst_release(self.0.as_ptr()) };
    }
}
