// SPDX-License-Identifier: GPL-2.0
//! The released types of the traits, and their conversions.

use crate::machine;
use crate::survey;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::CopyMode;
use pmig_proto::MigrateOptions;
use pmig_proto::ObstacleReport;
use std::sync::Arc;
use std::time::Duration;

/// The captured state of frozen processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Captured {
    /// Their state, as a record stream.
    pub records: Vec<u8>,
    /// Bytes of memory that may have to be sent.
    pub memory_bytes: u64,
    /// Bytes of memory left for post-copy.
    pub later_bytes: u64,
}

/// The parameters of the pre-copy rounds.
pub struct Rounds<'a> {
    /// The connection to send pages on; `None` for the page store.
    pub connection: Option<&'a dyn Connection>,
    /// Called at the start of each round with its number, from 1, and the bytes to send.
    pub begun: &'a dyn Fn(u32, u64),
    /// Stops the rounds when tripped.
    pub cancel: &'a Cancel,
    /// How long a freeze may take.
    pub deadline: Duration,
    /// Whether to throttle processes that dirty memory faster than it is sent.
    pub slows_down: bool,
}

/// The result of surveying running processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The PID of the first process on its host, or 0 if unknown.
    pub pid: u32,
    /// Their state, as a record stream.
    pub records: Vec<u8>,
    /// The source's obstacles.
    pub obstacles: Vec<ObstacleReport>,
    /// Their resident memory in bytes, or 0 if unknown.
    pub memory_bytes: u64,
    /// Which of the offered files are copied; `None` if there are none.
    pub copies: Option<CopyMode>,
    /// Whether the records fail to form a valid tree, as happens for some refused processes.
    pub is_odd: bool,
    /// The requesting user on the source; empty for root.
    pub user: String,
}

impl Survey {
    /// Returns whether it uses a feature that the destination may lack.
    pub fn depends_on_peer(&self) -> bool {
        self.to_live().depends_on_peer()
    }

    /// Turns off in `options` what the destination at `address` with these `facts` cannot do. Returns whether this
    /// survey has used any of that, and must be repeated.
    pub fn narrow(
        &self,
        options: &mut MigrateOptions,
        address: &PeerAddress,
        facts: &[u8],
    ) -> bool {
        self.to_live().narrow_options(options, address, facts)
    }
}

macro_rules! conversions {
    ($module:ident::$name:ident: $($field:ident)*) => {
        impl $name {
            pub(super) fn from_live(live: &$module::$name) -> Self {
                Self { $($field: Clone::clone(&live.$field)),* }
            }

            pub(super) fn to_live(&self) -> $module::$name {
                $module::$name { $($field: Clone::clone(&self.$field)),* }
            }
        }
    };
}

conversions!(machine::Captured: records memory_bytes later_bytes);
conversions!(survey::Survey: pid records obstacles memory_bytes copies is_odd user);

impl<'a> Rounds<'a> {
    pub(super) fn from_live(
        live: &machine::Rounds<'a>,
        connection: Option<&'a dyn Connection>,
    ) -> Self {
        Self {
            connection,
            begun: live.begun,
            cancel: live.cancel,
            deadline: live.deadline,
            slows_down: live.slows_down,
        }
    }

    pub(super) fn to_live(&self) -> machine::Rounds<'a> {
        machine::Rounds {
            begun: self.begun,
            cancel: self.cancel,
            deadline: self.deadline,
            slows_down: self.slows_down,
        }
    }
}

/// One of pmig's own machines. Other crates can neither name nor create this.
#[derive(Debug)]
pub struct Builtin(pub(super) Arc<dyn machine::Machine>);
