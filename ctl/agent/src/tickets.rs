// SPDX-License-Identifier: GPL-2.0
//! Where the jobs of a temporary drain have gone, in the directory `recall` of the agent's state.
//!
//! Such a job carries a [`Ticket`]. Each host that it leaves keeps a copy with the next host, so a recall can follow it.
//! Services and containers have ownership records instead, and only the flags of their drain are kept here.

use pmig_host::view;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::CopyMode;
use pmig_proto::MigrationId;
use pmig_sys::atomic_file::Durability;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::path::PathBuf;

const WORKLOAD_FLAGS: &str = "workloads.flags";

/// The flags of a drain that apply to its recall.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Flags {
    pub(crate) copies: Option<CopyMode>,
    pub(crate) bandwidth: Option<NonZeroU64>,
    pub(crate) severs: bool,
}

/// Lets a node recall a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub(crate) id: MigrationId,
    /// The node that has drained it.
    pub node: String,
    /// The PID that it had there.
    pub pid: u32,
    pub(crate) flags: Flags,
}

/// A job that has left this host with a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Its ticket.
    pub ticket: Ticket,
    /// Where it went.
    pub address: PeerAddress,
    /// Its command name, if that is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
}

impl Stored for Flags {}
impl Stored for Departure {}

/// The stored departures.
#[derive(Clone, Debug)]
pub struct Tickets(PathBuf);

impl Tickets {
    /// Refers to those in the agent's `state` directory.
    pub fn new(state: &Path) -> Self {
        Self(view::on_host(state).join("recall"))
    }

    fn path(&self, id: MigrationId) -> PathBuf {
        self.0.join(format!("{id}.json"))
    }

    /// Returns all of them, by PID.
    pub fn all(&self) -> io::Result<Vec<Departure>> {
        let all = Departure::load_all(&self.0, "json").into_iter();
        let mut all = all.collect::<io::Result<Vec<_>>>()?;
        all.sort_by_key(|departure| departure.ticket.pid);
        Ok(all)
    }

    pub(crate) fn get(&self, id: MigrationId) -> io::Result<Option<Departure>> {
        Departure::load(&self.path(id))
    }

    pub(crate) fn save(&self, departure: &Departure) -> io::Result<()> {
        self.write(&self.path(departure.ticket.id), departure)
    }

    pub(crate) fn remove(&self, id: MigrationId) -> io::Result<()> {
        stored::remove(&self.path(id)).map(drop)
    }

    pub(crate) fn workload_flags(&self) -> io::Result<Flags> {
        Ok(Flags::load(&self.0.join(WORKLOAD_FLAGS))?.unwrap_or_default())
    }

    pub(crate) fn save_workload_flags(&self, flags: &Flags) -> io::Result<()> {
        self.write(&self.0.join(WORKLOAD_FLAGS), flags)
    }

    fn write(&self, path: &Path, record: &impl Stored) -> io::Result<()> {
        stored::create_durable_directory(&self.0)?;
        record.store(path, Durability::Full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const DEPARTURE: &str = r#"{"schema":1,"address":{"host":"b","port":7788},
        "ticket":{"id":"0102030405060708090a0b0c0d0e0f10","node":"a","pid":7,
        "flags":{"copies":"update","bandwidth":50,"severs":true}}}"#;
    const FLAGS: &str = r#"{"schema":1,"copies":"update","bandwidth":50,"severs":true}"#;

    #[test]
    fn the_flags_of_release_0_17_0_open_whole() {
        assert_eq!(
            crate::released_records::whole::<Flags>("recall", "flags"),
            [Flags::default()]
        );
    }

    #[test]
    fn tickets_and_flags_keep_their_format() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let id = "0102030405060708090a0b0c0d0e0f10";
        fs::write(directory.path().join(format!("{id}.json")), DEPARTURE)?;
        fs::write(directory.path().join("workloads.flags"), FLAGS)?;
        let tickets = Tickets(directory.path().to_owned());
        let flags = Flags {
            copies: Some(CopyMode::Update),
            bandwidth: NonZeroU64::new(50),
            severs: true,
        };
        let ticket = Ticket {
            id: id.parse().expect("an ID"),
            node: "a".into(),
            pid: 7,
            flags,
        };
        let address = PeerAddress {
            host: "b".into(),
            port: 7788,
        };
        assert_eq!(
            tickets.all()?,
            [Departure {
                ticket,
                address,
                name: String::new()
            }]
        );
        assert_eq!(tickets.workload_flags()?, flags);
        Ok(())
    }
}
