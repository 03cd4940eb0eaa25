// SPDX-License-Identifier: GPL-2.0

//! Objects of the network stack that the wrappers of IP and unix sockets are built on.

pub(super) mod device;
pub(super) mod header;
pub(super) mod route;
pub(super) mod skb;
pub(super) mod sock;
pub(super) mod softirq;

use crate::kx::prelude::*;

/// Converts a value of a record to the kernel's narrower type.
pub(super) fn narrow<T: TryFrom<u32>>(value: u32) -> Result<T> {
    T::try_from(value).map_err(|_| EINVAL)
}

/// State of a socket that cannot be restored, in words that can follow "a socket with".
pub(crate) type Cause = Option<&'static str>;

/// The first cause whose condition holds.
pub(super) fn cause<const N: usize>(all: [(bool, &'static str); N]) -> Cause {
    all.into_iter()
        .find_map(|(holds, text)| holds.then_some(text))
}

/// The union of the bits whose conditions hold.
pub(super) fn flags<const N: usize>(all: [(bool, u32); N]) -> u32 {
    let set = all.into_iter().filter(|(is_set, _)| *is_set);
    set.fold(0, |sum, (_, bit)| sum | bit)
}
