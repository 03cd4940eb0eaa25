// SPDX-License-Identifier: GPL-2.0
//! The page connections of a migration, open from before the freeze until the processes are restored.

use pmig_net::cancel::Cancel;
use pmig_net::cancel::CancelGuard;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Failure;

/// Keeps the page connections open until dropped, unless the migration is cancelled.
#[derive(Debug)]
pub(crate) struct PageLink {
    pub(crate) all: Vec<Box<dyn Connection>>,
    _guards: Vec<CancelGuard>,
}

impl PageLink {
    /// Collects the connections, with `first` at index 0.
    pub(crate) fn new(
        first: Box<dyn Connection>,
        others: impl Iterator<Item = Result<Box<dyn Connection>, Failure>>,
        cancel: &Cancel,
    ) -> Result<Self, Failure> {
        let all: Vec<_> = [Ok(first)]
            .into_iter()
            .chain(others)
            .collect::<Result<_, _>>()?;
        let guards: Result<_, _> = all.iter().map(|one| cancel.guard(one.as_ref())).collect();
        Ok(Self {
            all,
            _guards: guards.map_err(system_error("the page connection"))?,
        })
    }

    /// Returns the first connection, which also carries file data.
    pub(crate) fn first(&self) -> &dyn Connection {
        self.all[0].as_ref()
    }
}
