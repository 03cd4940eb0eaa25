// SPDX-License-Identifier: GPL-2.0
//! The table of the listeners of the processes.

use crate::client::intercept::job::Holder;
use crate::protocol::Address;
use std::collections::HashMap;

#[derive(Debug)]
pub(super) struct Known {
    pub(super) holder: Holder,
    pub(super) kind: i32,
    /// As it is bound.
    pub(super) address: Address,
    /// Where the server listens for it, by the second part of the [`ListenerId`]. A socket file has `None`.
    pub(super) at_home: Vec<Option<Address>>,
}

#[derive(Debug, Default)]
pub(super) struct Listeners {
    pub(super) all: HashMap<u64, Known>,
    /// Whether those of the restore have been found.
    pub(super) is_complete: bool,
}

impl Known {
    pub(super) fn accepts(&self, address: &Address) -> bool {
        let is_any = matches!((&self.address, address), (Address::Tcp(own), Address::Tcp(asked))
            if own.ip().is_unspecified() && own.port() == asked.port() && asked.is_ipv4() && own.is_ipv4());
        is_any || self.at_home.iter().flatten().any(|own| own == address)
    }
}
