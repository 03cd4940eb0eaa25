// SPDX-License-Identifier: GPL-2.0
//! A path that may be a workload's, and the evidence for that.

use crate::host::Host;
use crate::host::Resolved;
use crate::layout::classify;
use crate::layout::Class;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use std::io;
use std::path::Path;

/// The evidence, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sign {
    /// Configuration, a program or a symlink, which is copied whoever may write it.
    Read,
    Account,
    /// Its configuration or command line names it.
    Named,
    Package,
    /// By its unit, its engine or a declaration.
    Declared,
    Written,
    Added,
}

#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) sign: Sign,
    pub(crate) item: DataItem,
}

impl Claim {
    pub(crate) fn new(path: &Path, sign: Sign, reason: &str) -> Self {
        let treatment = if sign >= Sign::Written {
            Treatment::Moved
        } else {
            Treatment::Copied
        };
        let item = DataItem {
            path: path.into(),
            treatment,
            reason: reason.into(),
            ..DataItem::default()
        };
        Self { sign, item }
    }

    /// Claims the network or FUSE file system that `path` is on, if any. That claim becomes no item.
    pub(crate) fn remote(host: &Host, path: &Path) -> io::Result<Option<Self>> {
        let point = host.remote_mount(path)?;
        Ok(point.map(|point| Self::new(&point, Sign::Read, "a remote file system")))
    }

    /// Claims the symlinks by which the workload reaches `target`.
    pub(crate) fn links(target: &Resolved) -> impl Iterator<Item = Self> + '_ {
        let links = target
            .links
            .iter()
            .filter(|link| classify(link) == Class::Data);
        links.map(|link| {
            Self::new(
                link,
                Sign::Read,
                &format!("a symlink on the way to {}", target.path.display()),
            )
        })
    }
}
