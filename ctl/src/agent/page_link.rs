// SPDX-License-Identifier: GPL-2.0
//! The connections that carry the pages of a migration, from before the freeze until the processes are rebuilt.

use super::system_error;
use super::Cancel;
use super::CancelGuard;
use crate::proto::Failure;
use crate::transport::Connection;

/// While it lives they stay open, unless the migration is called off.
#[derive(Debug)]
pub(super) struct PageLink {
    /// The one that carries contents of files as well.
    pub(super) first: Box<dyn Connection>,
    _guards: Vec<CancelGuard>,
}

impl PageLink {
    /// Shows all of them to `user`, the first one first.
    pub(super) fn new(
        first: Box<dyn Connection>,
        others: impl Iterator<Item = Result<Box<dyn Connection>, Failure>>,
        cancel: &Cancel,
        user: impl FnOnce(&[Box<dyn Connection>]) -> Result<(), Failure>,
    ) -> Result<Self, Failure> {
        let mut all: Vec<_> = [Ok(first)]
            .into_iter()
            .chain(others)
            .collect::<Result<_, _>>()?;
        let guards: Result<_, _> = all.iter().map(|one| cancel.guard(one.as_ref())).collect();
        user(&all)?;
        Ok(Self {
            first: all.swap_remove(0),
            _guards: guards.map_err(system_error("the page connection"))?,
        })
    }
}
