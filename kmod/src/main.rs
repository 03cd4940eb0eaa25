// SPDX-License-Identifier: GPL-2.0

//! pmig: live process migration.
//!
//! Every request arrives through [`channel`]. [`session`] owns the tasks that [`freeze`] parks, that is, blocks on
//! their return to user mode. [`capture`] describes a process, and [`restore`] and [`stream`] turn a vessel, a new
//! process that the agent has prepared, into one; both drivers call into [`resources`], which has a folder for each
//! kind of state. [`kx`] holds the wrappers that need `unsafe`.

// Some helpers serve only optional parts of the kernel.
#![cfg_attr(
    not(all(
        CONFIG_AIO,
        CONFIG_IO_URING,
        CONFIG_SECURITY_APPARMOR,
        CONFIG_SECURITY_LANDLOCK
    )),
    allow(unused)
)]

use kernel::prelude::*;

mod capture;
mod channel;
mod freeze;
mod kx;
mod release;
mod resources;
mod restore;
mod scope;
mod session;
mod stream;
mod sys;
mod thaw;

module! {
    type: Pmig,
    name: "pmig",
    authors: ["pmig developers"],
    description: "Live process migration",
    license: "GPL",
}

#[pin_data(PinnedDrop)]
struct Pmig {
    #[pin]
    registration: kx::netlink::Registration,
    hooks: kx::inet::HooksGuard,
}

impl kernel::InPlaceModule for Pmig {
    fn init(module: &'static ThisModule) -> impl PinInit<Self, Error> {
        try_pin_init!(Self {
            _: {
                release::check()?;
                kx::table::init();
            },
            hooks: kx::inet::HooksGuard::new(),
            registration <- kx::netlink::Registration::new::<channel::Channel>(module),
        })
    }
}

#[pinned_drop]
impl PinnedDrop for Pmig {
    fn drop(self: Pin<&mut Self>) {
        kx::table::clear();
        // No session and no parked task is left: each held the module. One may still be leaving the callback.
        kx::park::drain();
    }
}
