// SPDX-License-Identifier: GPL-2.0
//! Two hosts that both own a workload, because one has taken it back or forgotten it while the other was lost.
//!
//! Their copies have different lineages, so neither overwrites the other. Each host asks its [`Rival`] until that has no copy.

use crate::records::random_id;
use crate::records::Absence;
use crate::records::Handover;
use crate::records::Outcome;
use crate::records::Rival;
use crate::records::Workloads;
use crate::units::units;
use crate::usage;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::printable;
use pmig_proto::Role;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::manager::Manager;
use serde::Deserialize;
use serde::Serialize;
use std::fmt;
use std::io;

/// What a host knows about one lineage of a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It owns that.
    Owned,
    /// It has passed that on.
    Moved(Rival),
    /// It has given that up.
    Gone,
}

/// A workload that another host owns too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Conflict {
    /// Its name.
    pub workload: String,
    /// The other host.
    pub host: String,
    /// Whether this host's copy is a container that was created in place of the fence.
    #[serde(skip)]
    replaces_fence: bool,
}

impl Conflict {
    /// Returns how to settle it.
    pub fn remedy(&self) -> String {
        if self.replaces_fence {
            return format!("its fence was removed, and a second copy runs here: remove that, or run `pmigctl set-aside --forget {}`", printable(&self.workload));
        }
        format!("run `pmigctl set-aside --give-up {}` on the host whose copy is to go, or --forget to keep both", printable(&self.workload))
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [workload, host] = [&self.workload, &self.host].map(|text| printable(text));
        write!(formatter, "both this host and {host} own {workload}")
    }
}

impl Workloads {
    /// Returns the workloads that another host may own too.
    pub fn rivals(&self) -> io::Result<Vec<(Workload, Rival)>> {
        let residences = self.residences()?.into_iter();
        Ok(residences
            .filter_map(|known| Some((known.workload, known.rival?)))
            .collect())
    }

    /// Returns those of which that is certain.
    pub fn conflicts(&self) -> io::Result<Vec<Conflict>> {
        let confirmed = self
            .rivals()?
            .into_iter()
            .filter(|(_, rival)| rival.is_confirmed);
        Ok(confirmed
            .map(|(workload, rival)| Conflict {
                workload: workload.name,
                host: rival.host,
                replaces_fence: false,
            })
            .collect())
    }

    /// Returns the containers that have left, and run here all the same. It asks their engines, which is slow.
    pub fn second_copies(&self) -> io::Result<Vec<Conflict>> {
        self.second_copies_by(ownership::has_second_copy)
    }

    pub(crate) fn second_copies_by(
        &self,
        runs: impl Fn(&str) -> io::Result<bool>,
    ) -> io::Result<Vec<Conflict>> {
        let mut found = Vec::new();
        for (Workload { name, .. }, absence) in self.absent()? {
            // One broken engine must not hide the rest.
            let is_running = runs(&name).unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot tell whether a second {} runs here", printable(&name));
                false
            });
            // It may be returning. A switchover is removed after its result is written.
            if is_running
                && self
                    .switchovers()?
                    .iter()
                    .all(|other| other.workload.name != name)
                && self.residence(&name)?.absence.is_some()
            {
                found.push(Conflict {
                    workload: name,
                    host: absence.host,
                    replaces_fence: true,
                });
            }
        }
        Ok(found)
    }

    /// Tells `asker`, which owns another copy of `name`, what has become of `lineage`. A conflict is recorded.
    pub fn answer_rival(&self, name: &str, lineage: &str, asker: Rival) -> io::Result<Standing> {
        self.locked(|| {
            if self
                .switchovers()?
                .iter()
                .any(|other| other.workload.name == name)
            {
                return Err(io::Error::other(format!("{name} is migrating")));
            }
            let mut known = self.residence(name)?;
            if let Some(next) = known.successor().filter(|next| next.lineage == lineage) {
                return Ok(Standing::Moved(next));
            }
            if lineage.is_empty() || known.workload.lineage != lineage {
                return Ok(Standing::Gone);
            }
            if !known.rival.as_ref().is_some_and(|rival| rival.is_confirmed) {
                known.rival = Some(Rival {
                    is_confirmed: true,
                    ..asker
                });
                self.save_residence(&known)?;
            }
            Ok(Standing::Owned)
        })
    }

    /// Records the answer of the rival that was `asked` about `name`.
    pub fn hear_rival(&self, name: &str, asked: &Rival, standing: Standing) -> io::Result<()> {
        self.locked(|| {
            let mut known = self.residence(name)?;
            let rival = match standing {
                Standing::Owned if known.absence.is_none() => Some(Rival {
                    is_confirmed: true,
                    ..asked.clone()
                }),
                // If this host's copy has moved on, the rival follows it by itself.
                Standing::Owned | Standing::Gone => None,
                Standing::Moved(next) => Some(next),
            };
            if known.rival.as_ref() != Some(asked) || known.rival == rival {
                return Ok(());
            }
            known.rival = rival;
            self.save_residence(&known)
        })
    }

    /// Returns whether the rival for `name` has been forgotten, and is yet to be found alive or lost.
    pub fn is_forgotten(&self, name: &str) -> io::Result<bool> {
        Ok(self.residence(name)?.is_forgotten)
    }

    /// Records which it is. An administrator who forgets a workload that `is_alive` wants a second instance, and no conflict.
    pub fn hear_forgotten(&self, name: &str, is_alive: bool) -> io::Result<()> {
        self.locked(|| {
            let mut known = self.residence(name)?;
            if !std::mem::take(&mut known.is_forgotten) {
                return Ok(());
            }
            known.rival.take_if(|_| is_alive);
            self.save_residence(&known)
        })
    }

    /// Settles a conflict for the other host: stops and fences the workload `name`, and sets its data aside without expiry.
    pub fn give_up(&self, name: &str) -> io::Result<Absence> {
        let known = self.residence(name)?;
        let rival = known
            .rival
            .filter(|rival| rival.is_confirmed)
            .ok_or_else(|| io::Error::other(format!("no other host is known to own {name}")))?;
        if known.workload.unit.is_none() && ownership::is_running(name)? {
            return Err(io::Error::other(format!(
                "{name} runs here: remove the container first, but not its volumes"
            )));
        }
        let mut workload = Workload {
            lineage: rival.lineage,
            returns_to: None,
            ..known.workload
        };
        // Those are this host's own, of which the source had an equal copy.
        workload.items.retain(|item| item.doubt.is_none());
        let handover = Handover {
            address: Some(rival.address),
            ..rival.host.as_str().into()
        };
        let migration = random_id()?;
        let mut guard = self.depart(migration, &workload, handover)?;
        for placement in &mut guard.0.switchover.placements {
            placement.copy.lineage = None;
        }
        self.save_switchover(&guard.0.switchover)?;
        guard.fence()?;
        if let Some(service) = self.live_unit(&workload) {
            fence::refresh(service)?;
            let mut triggers = units(&workload).skip(1);
            triggers.try_for_each(|(trigger, _)| Manager::of(service).stop(trigger))?;
            Manager::of(service).stop(service)?;
        }
        let items = guard
            .0
            .switchover
            .placements
            .iter()
            .map(|placement| &placement.item);
        let moved = Vec::from_iter(items.filter(|item| item.treatment == Treatment::Moved));
        if let Some((path, user)) = usage::users(&moved)?.into_iter().next() {
            return Err(io::Error::other(format!(
                "{name} is stopped, but {} is {user}: stop that too, and try again",
                path.display()
            )));
        }
        let absence = guard.0.switchover.absence();
        self.decide(migration, Role::Source, Outcome::Committed)?;
        guard.keep();
        self.recover(migration, Role::Source)?;
        self.remove_addresses(&workload.addresses).map(|()| absence)
    }
}
