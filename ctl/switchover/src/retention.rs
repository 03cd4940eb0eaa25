// SPDX-License-Identifier: GPL-2.0
//! Decides when what is set aside may be deleted.
//!
//! What an absent workload has left may be the only copy besides its owner's. It is kept while the workload is due to return, and
//! otherwise until the owner confirms, just before the deletion, that it has the data.

use crate::records::Residence;
use crate::records::Rival;
use crate::records::Workloads;
use pmig_host::set_aside::now;
use pmig_host::set_aside::Entry;
use pmig_host::workload::Treatment;
use pmig_runtime::lifecycle::ownership;
use pmig_sys::atomic_file::Durability;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// A host's answer to whether it has the data of one lineage of a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Custody {
    /// It has, and the workload is not due to return elsewhere.
    Home,
    /// It has, for the node that has drained the workload.
    Visiting,
    /// It has passed the workload on to the agent at this address.
    Moved(String),
    /// It has not.
    Missing,
}

/// For how many seconds agents have seen each entry. Unlike the entry's timestamp, that is not affected by a clock that jumps.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ages {
    #[serde(skip)]
    path: PathBuf,
    seconds: HashMap<String, u64>,
}

impl Stored for Ages {
    const SCHEMA: Option<pmig_proto::Schema> = None;
}

impl Ages {
    /// An entry that is set aside again gets a new time, and begins anew.
    fn key(entry: &Entry) -> String {
        format!("{}@{}", entry.id, entry.time)
    }

    fn advance(&mut self, entries: &[Entry], elapsed: Duration) {
        let older = |key: String| {
            let known = self.seconds.get(&key);
            let age = known.map_or(0, |age| age.saturating_add(elapsed.as_secs()));
            (key, age)
        };
        self.seconds = entries.iter().map(Self::key).map(older).collect();
    }

    fn has_reached(&self, entry: &Entry, retention: Duration) -> bool {
        self.seconds.get(&Self::key(entry)) >= Some(&retention.as_secs())
    }

    fn save(&self) -> io::Result<()> {
        match self.seconds.is_empty() {
            true => stored::remove(&self.path).map(drop),
            false => self.store(&self.path, Durability::Full),
        }
    }
}

impl Residence {
    /// Returns whether this host has drained the workload temporarily, and waits for it.
    fn is_due(&self) -> bool {
        self.absence.is_some() && self.workload.returns_to.is_some() && self.visitor_of.is_none()
    }

    /// Returns the host that must confirm that it has the data before `entry` is deleted.
    fn owner_of(&self, entry: &Entry) -> Option<Rival> {
        match &self.absence {
            Some(absence) => Some(Rival::at(absence, &self.workload.lineage)),
            // The workload has been forgotten here, or another has taken its name.
            None => self
                .rival
                .clone()
                .filter(|rival| entry.lineage.as_ref() == Some(&rival.lineage)),
        }
    }
}

impl Workloads {
    /// Reads the ages that the previous agent has counted.
    pub fn ages(&self) -> io::Result<Ages> {
        let path = self.state.join("set-aside-ages");
        let seconds = Ages::load(&path)?.unwrap_or_default().seconds;
        Ok(Ages { path, seconds })
    }

    /// Returns whether `entry` is kept until its workload is back.
    pub fn is_kept_for_return(&self, entry: &Entry) -> io::Result<bool> {
        Ok(!entry.is_partial && self.residence(&entry.owner)?.is_due())
    }

    /// Adds `elapsed` to the `ages`, and deletes what has been kept for `retention` and is no workload's last copy. `confirms`
    /// asks a host whether it has the data of a workload.
    pub fn expire(
        &self,
        retention: Duration,
        (ages, elapsed): (&mut Ages, Duration),
        confirms: impl Fn(&str, &Rival) -> bool,
    ) -> io::Result<()> {
        let (entries, now) = (self.store().entries()?, now()?);
        ages.advance(&entries, elapsed);
        // Before the residences, since a switchover is removed after its result is written.
        let switchovers = self.switchovers()?;
        let (mut spare, mut answers) = (HashSet::new(), HashMap::new());
        for entry in entries
            .iter()
            .filter(|entry| entry.expiry(retention) <= now)
        {
            let is_spare = if entry.time == 0 {
                // A newer copy has superseded it.
                true
            } else if !ages.has_reached(entry, retention) {
                false
            } else if entry.is_partial {
                true
            } else if switchovers
                .iter()
                .any(|open| open.workload.name == entry.owner)
            {
                false
            } else {
                let known = self.residence(&entry.owner)?;
                let is_unclaimed =
                    known.visitor_of.is_some() && known.unclaimed.contains(&entry.id);
                match known.owner_of(entry) {
                    _ if known.is_due() || is_unclaimed => false,
                    Some(owner) => {
                        let ask = || confirms(&entry.owner, &owner);
                        *answers.entry(&entry.owner).or_insert_with(ask)
                    }
                    // No host is left to confirm that it has the data of a forgotten lineage.
                    None => entry
                        .lineage
                        .as_ref()
                        .is_none_or(|lineage| *lineage == known.workload.lineage),
                }
            };
            spare.extend(is_spare.then(|| Ages::key(entry)));
        }
        let is_spare = |entry: &Entry| spare.contains(&Ages::key(entry));
        self.store().expire(retention, is_spare).and(ages.save())
    }

    /// Tells a former host of the workload `name` whether this one has the data of `lineage`.
    pub fn custody(&self, name: &str, lineage: &str) -> io::Result<Custody> {
        self.locked(|| {
            if self
                .switchovers()?
                .iter()
                .any(|open| open.workload.name == name)
            {
                return Err(io::Error::other(format!("{name} is migrating")));
            }
            if let Some(address) = self.next_address(name, lineage)? {
                return Ok(Custody::Moved(address));
            }
            let known = self.residence(name)?;
            if lineage.is_empty() || known.workload.lineage != lineage {
                return Ok(Custody::Missing);
            }
            for item in &known.workload.items {
                // A program may delete a single file, and an engine chooses the path of a writable layer later.
                let is_lasting = match item.treatment {
                    Treatment::Moved => !item.is_file,
                    Treatment::Managed => ownership::is_volume(&item.reason),
                    Treatment::Copied => false,
                };
                if is_lasting && !item.path.try_exists()? {
                    return Ok(Custody::Missing);
                }
            }
            Ok(match known.workload.returns_to {
                Some(_) => Custody::Visiting,
                None => Custody::Home,
            })
        })
    }
}
