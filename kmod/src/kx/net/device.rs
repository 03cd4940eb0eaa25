// SPDX-License-Identifier: GPL-2.0

//! Network namespaces and their devices.

use super::route::in6_addr;
use crate::kx::base::rcu;
use crate::kx::compat::ARef;
use crate::kx::compat::AlwaysRefCounted;
use crate::kx::list;
use crate::sys::net;
use core::net::IpAddr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::types::Opaque;

/// A network namespace, `struct net`.
#[repr(transparent)]
pub(crate) struct Net(Opaque<net::net>);

// SAFETY: `get_net()` keeps the namespace until the matching `put_net()` (include/net/net_namespace.h).
unsafe impl AlwaysRefCounted for Net {
    fn inc_ref(&self) {
        // SAFETY: The shared reference means that the count is not zero.
        unsafe { net::get_net(self.as_ptr()) };
    }

    unsafe fn dec_ref(this: NonNull<Self>) {
        // SAFETY: The caller gives up a reference.
        unsafe { net::put_net(this.as_ptr().cast()) };
    }
}

impl Net {
    /// Borrows a namespace.
    ///
    /// # Safety
    ///
    /// `pointer` must be valid for `'a`.
    pub(super) unsafe fn from_raw<'a>(pointer: *mut net::net) -> &'a Self {
        // SAFETY: It is valid by the caller's promise, and `Self` is transparent.
        unsafe { &*pointer.cast() }
    }

    /// The namespace of the calling task.
    pub(crate) fn current() -> ARef<Self> {
        // SAFETY: Only the task itself changes its `nsproxy`, which it has until it exits (kernel/nsproxy.c).
        unsafe { Self::from_raw((*(*bindings::get_current()).nsproxy).net_ns.cast()) }.into()
    }

    pub(crate) fn as_ptr(&self) -> *mut net::net {
        self.0.get()
    }

    /// The loopback device.
    pub(crate) fn loopback(&self) -> &Device {
        // SAFETY: It is the first device of a namespace to appear and the last to go (net/core/dev.c).
        unsafe { Device::from_raw(*net::pmig_net_loopback_dev(self.as_ptr())) }
    }

    /// The device with an interface index.
    pub(crate) fn device<'a>(&self, index: i32, _rcu: &'a rcu::Guard) -> Option<&'a Device> {
        // SAFETY: RCU protects the lookup and its result (`dev_get_by_index_rcu()`, net/core/dev.c).
        unsafe {
            let device = net::dev_get_by_index_rcu(self.as_ptr(), index);
            (!device.is_null()).then(|| Device::from_raw(device))
        }
    }

    /// Sends gratuitous ARP and unsolicited neighbour advertisements for the addresses of one device.
    pub(crate) fn notify_peers(&self, index: i32) {
        // SAFETY: The lookup counts a reference, which is dropped here. The caller may sleep on the RTNL.
        unsafe {
            let device = net::dev_get_by_index(self.as_ptr(), index);
            if !device.is_null() {
                net::netdev_notify_peers(device);
                net::dev_put(device);
            }
        }
    }

    /// As [`Self::notify_peers`], for each device that `is_wanted` selects.
    pub(crate) fn notify_peers_if(&self, is_wanted: impl Fn(&Device) -> bool) {
        // SAFETY: The RTNL protects the list and its devices (`for_each_netdev()`), and `__netdev_notify_peers()` asks for it.
        unsafe {
            net::rtnl_lock();
            let head = net::pmig_net_dev_base_head(self.as_ptr());
            for entry in list::entries(head.cast()) {
                let device = net::pmig_net_device_entry(entry.cast());
                if is_wanted(Device::from_raw(device)) {
                    net::__netdev_notify_peers(device);
                }
            }
            net::rtnl_unlock();
        }
    }

    /// Whether `address` is assigned to `device`.
    pub(crate) fn has_address(&self, device: &Device, address: IpAddr) -> bool {
        let (namespace, device) = (self.as_ptr(), device.as_ptr());
        match address {
            // SAFETY: The lookup takes the RCU lock itself (net/ipv4/devinet.c), and its result is only compared.
            IpAddr::V4(address) => unsafe {
                net::__ip_dev_find(namespace, address.to_bits().to_be(), false) == device
            },
            // SAFETY: The lookup takes the RCU lock itself (net/ipv6/addrconf.c), and the device is borrowed.
            IpAddr::V6(address) => unsafe {
                net::ipv6_chk_addr(namespace, &in6_addr(address), device, 1) != 0
            },
        }
    }
}

/// A network device, `struct net_device`.
#[repr(transparent)]
pub(crate) struct Device(Opaque<net::net_device>);

impl Device {
    /// Borrows a device.
    ///
    /// # Safety
    ///
    /// `pointer` must be valid for `'a`.
    pub(crate) unsafe fn from_raw<'a>(pointer: *mut net::net_device) -> &'a Self {
        // SAFETY: It is valid by the caller's promise, and `Self` is transparent.
        unsafe { &*pointer.cast() }
    }

    pub(crate) fn as_ptr(&self) -> *mut net::net_device {
        self.0.get()
    }

    /// `ifindex`
    pub(crate) fn index(&self) -> i32 {
        // SAFETY: The device is borrowed.
        unsafe { net::pmig_dev_ifindex(self.as_ptr()).read_volatile() }
    }

    /// The length of its link-layer addresses.
    #[cfg(CONFIG_NETFILTER_FAMILY_ARP)]
    pub(crate) fn address_length(&self) -> u8 {
        // SAFETY: The device is borrowed.
        unsafe { net::pmig_dev_addr_len(self.as_ptr()).read_volatile() }
    }

    pub(crate) fn is_loopback(&self) -> bool {
        // SAFETY: The device is borrowed.
        unsafe { net::pmig_dev_flags(self.as_ptr()).read_volatile() & net::PMIG_IFF_LOOPBACK != 0 }
    }
}
