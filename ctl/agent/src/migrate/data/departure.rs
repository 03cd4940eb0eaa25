// SPDX-License-Identifier: GPL-2.0
//! The source's side.

use crate::agent::Agent;
use crate::commit::visits;
use crate::migrate::data::error_of;
use crate::migrate::data::rounds::Order;
use crate::migrate::data::rounds::Rounds;
use crate::migrate::data::workload_of;
use crate::migrate::data::workloads;
use crate::migrate::phases::Phases;
use crate::peer;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::system_error;
use pmig_proto::DataPlaced;
use pmig_proto::DataStaged;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::PlaceData;
use pmig_proto::Progress;
use pmig_proto::Purpose;
use pmig_proto::StageData;
use pmig_replica::Round;
use pmig_resources::container::codec;
use pmig_runtime::lifecycle::ownership::LeavingContainer;
use pmig_switchover::DepartureGuard;
use pmig_switchover::Handover;
use pmig_sys::id_map::IdMap;
use std::sync::Arc;
use std::time::Duration;

/// Another round would not shorten the pause noticeably.
const SHORT_ROUND: Duration = Duration::from_millis(100);
/// Hashing so much does not lengthen the pause noticeably.
const SMALL_ITEM_BYTES: u64 = 1 << 20;

/// A last round that compares fewer bytes and inodes is not worth a note, whatever has made it compare them.
const NOTED_BYTES: u64 = 32 << 20;
const NOTED_INODES: u64 = 2000;

/// The data that leaves. The default has none, and does nothing.
#[derive(Debug, Default)]
pub(crate) struct DataDeparture {
    rounds: Option<Rounds>,
    /// The items of which the destination has an equal copy.
    shared: Vec<DataItem>,
    guard: Option<DepartureGuard>,
    /// With the bytes of all rounds.
    last: Round,
}

impl DataDeparture {
    /// Agrees on the items with the destination at `address`.
    pub(crate) fn begin(
        agent: &Agent,
        (migration, plan): (MigrationId, &Plan),
        (link, address): (&Link, &PeerAddress),
        (survey, ids): (&Survey, &IdMap),
        cancel: &Cancel,
    ) -> Result<Self, Failure> {
        let mut departure = Self::default();
        let node = link.node().unwrap_or_else(|| plan.request.host.clone());
        let Some(mut workload) = workload_of(survey)? else {
            return Ok(departure);
        };
        link.send(&StageData)?;
        // The destination may first duplicate its earlier copy. Its heartbeats still count.
        let DataStaged(wanted) = link.receive(Duration::MAX)?;
        for (index, item) in std::mem::take(&mut workload.items).into_iter().enumerate() {
            match wanted.get(index) {
                Some(false) if item.carrier.is_some() => workload.items.push(item),
                Some(true) if item.doubt.is_none() && item.carrier.is_none() => {
                    workload.items.push(item)
                }
                Some(false) if item.digest.is_some() => departure.shared.push(item),
                _ => {
                    let text = format!(
                        "the destination's answer for {} is invalid",
                        item.path.display()
                    );
                    return Err(Failure::new(FailureCode::ProtocolError, text));
                }
            }
        }
        let goes_home = workload.returns_to.take_if(|home| *home == node).is_some();
        let handover = Handover {
            peer: node,
            address: Some(address.to_string()),
            container: codec::among(&survey.records)
                .as_ref()
                .map(LeavingContainer::of),
            leaves_data: false,
            shared: departure
                .shared
                .iter()
                .map(|item| item.path.clone())
                .collect(),
        };
        let guard = workloads(agent)?.depart(migration, &workload, handover);
        departure.guard = Some(guard.map_err(error_of(&workload.name))?);
        workload.items.retain(|item| item.carrier.is_none());
        if !workload.items.is_empty() {
            let sharing = plan.member.as_ref().filter(|member| member.shares_data);
            let writers = sharing.map_or_else(
                || vec![plan.request.target.clone()],
                |member| member.targets.clone(),
            );
            let connection = peer::connect_for(agent, address, Purpose::Copies(migration), cancel)?;
            let rounds = Rounds::start(connection, (&workload.items, ids), writers, cancel)?;
            rounds.control.set_limit(plan.request.bandwidth);
            departure.rounds = Some(rounds);
        }
        // Now, they precede the lines that it will write at home. The end of the visit sends the rest, and retries a failure.
        if goes_home {
            let sent =
                visits::send_logs(agent, &workloads(agent)?, (&workload.name, address), cancel);
            if let Err(error) = sent {
                tracing::warn!(%error, "the logs of a visit are sent later");
            }
        }
        if let Some(guard) = &departure.guard {
            guard
                .record_baseline(&departure.shared)
                .map_err(error_of(&workload.name))?;
        }
        Ok(departure)
    }

    /// Runs rounds until they are short, or stop getting shorter. Others then follow in the background.
    pub(crate) fn converge(&mut self, phases: &Phases<'_>) -> Result<(), Failure> {
        let mut before = Duration::MAX;
        loop {
            self.run(Order::Round, phases)?;
            let duration = self.last.duration;
            if duration < SHORT_ROUND || duration > before / 4 * 3 {
                return Ok(());
            }
            before = duration;
        }
    }

    /// Waits until the destination has put what was sent at its paths. Only a member of a group may ask for that.
    pub(crate) fn place(&self, agent: &Agent, link: &Link) -> Result<(), Failure> {
        if self.guard.is_some() {
            link.send(&PlaceData)?;
            link.receive::<DataPlaced>(agent.options.step_limit)?;
        }
        Ok(())
    }

    /// Leaves as little as possible for the freeze.
    pub(crate) fn before_freeze(&mut self, phases: &Phases<'_>) -> Result<(), Failure> {
        self.verify_shared(|item| !is_verified_frozen(item))?;
        self.run(Order::RoundBeforeFreeze, phases)
    }

    /// Starts the last round for the frozen processes in `records`.
    pub(crate) fn begin_last_round(&self, records: impl IntoIterator<Item = impl Into<Arc<[u8]>>>) {
        if let Some(rounds) = &self.rounds {
            rounds.order(Order::LastRound(
                records.into_iter().map(Into::into).collect(),
            ));
        }
    }

    /// Waits for it.
    pub(crate) fn end_last_round(&mut self) -> Result<(), Failure> {
        self.verify_shared(is_verified_frozen)?;
        self.rounds
            .iter()
            .try_for_each(|rounds| rounds.wait(|| {}).map(drop))
    }

    /// Keeps this host from starting the parked workload. It follows the last check for a restart, which would meet the fence at
    /// the rollback: systemd forgets a skipped start when it unloads the unit.
    pub(crate) fn fence(&self) -> Result<(), Failure> {
        self.guard
            .iter()
            .try_for_each(DepartureGuard::fence)
            .map_err(system_error("the fence"))
    }

    /// Fails unless the destination has all changes.
    pub(crate) fn verify(&mut self) -> Result<(), Failure> {
        if let Some(rounds) = &self.rounds {
            rounds.order(Order::Verify);
            self.last = rounds.wait(|| {})?;
        }
        Ok(())
    }

    /// Leaves the fence and the data to the outcome. The processes are parked.
    pub(crate) fn keep(&mut self) {
        self.guard.take().into_iter().for_each(DepartureGuard::keep);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.last.bytes_transferred
    }

    /// Returns what has lengthened the pause.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> + '_ {
        let hashed = self
            .shared
            .iter()
            .filter(|item| is_verified_frozen(item) && item.bytes > SMALL_ITEM_BYTES)
            .map(|item| {
                let path = item.path.display();
                format!("in the pause, all of {path} is read: --copy-dir moves it instead")
            });
        let is_long =
            self.last.bytes_compared >= NOTED_BYTES || self.last.inodes_compared >= NOTED_INODES;
        self.last
            .fallbacks
            .iter()
            .filter(move |_| is_long)
            .map(|fallback| format!("in the pause, {fallback}"))
            .chain(hashed)
    }

    fn run(&mut self, order: Order, phases: &Phases<'_>) -> Result<(), Failure> {
        if let Some(rounds) = &self.rounds {
            let before = rounds.control.progress().bytes_done;
            rounds.order(order);
            self.last = rounds.wait(|| {
                let now = rounds.control.progress();
                phases.report(Progress::Bytes {
                    done: now.bytes_done - before,
                    total: now.bytes_total - before,
                });
            })?;
        }
        Ok(())
    }

    fn verify_shared(&self, is_due: fn(&DataItem) -> bool) -> Result<(), Failure> {
        for item in self.shared.iter().filter(|item| is_due(item)) {
            let path = item.path.to_string_lossy();
            if pmig_replica::digest(&item.path, &item.excluded).map_err(error_of(&path))?
                != item.digest
            {
                let text =
                    format!("{path} was equal on both hosts, and has changed since: try again");
                return Err(Failure::new(FailureCode::CaptureFailed, text));
            }
        }
        Ok(())
    }
}

/// What the workload only reads is not worth a longer pause. The source keeps it in place.
fn is_verified_frozen(item: &DataItem) -> bool {
    item.treatment != Treatment::Copied || item.bytes <= SMALL_ITEM_BYTES
}
