// SPDX-License-Identifier: GPL-2.0
//! The image of accounts.

use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// A UID or GID of the initial user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Id {
    /// A UID.
    User(u32),
    /// A GID.
    Group(u32),
}

impl Id {
    pub fn number(self) -> u32 {
        let (Self::User(number) | Self::Group(number)) = self;
        number
    }

    /// Returns the ID of the same type that has `number`.
    pub fn with(self, number: u32) -> Self {
        match self {
            Self::User(_) => Self::User(number),
            Self::Group(_) => Self::Group(number),
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(uid) => write!(f, "UID {uid}"),
            Self::Group(gid) => write!(f, "GID {gid}"),
        }
    }
}

/// The name of each ID on the source, if it has one.
pub type Accounts = BTreeMap<Id, Option<String>>;
