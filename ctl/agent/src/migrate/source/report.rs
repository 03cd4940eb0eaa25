// SPDX-License-Identifier: GPL-2.0
//! The report of a migration or a dry run.

use crate::api::migrate::Migrated;
use crate::clock::microseconds;
use crate::clock::realtime_ns;
use crate::machine::Captured;
use crate::migrate::source::Admitted;
use crate::migrate::source::Decided;
use crate::migrate::source::Peer;
use crate::migrate::source::SourceRun;
use crate::migrate::source::Transferred;
use crate::migrate::source::Tuning;
use indicatif::HumanBytes;
use pmig_core::obstacle::destination::SHARE_SERVED;
use pmig_memory::strategy;
use pmig_memory::strategy::Strategy;
use pmig_proto::printable;
use pmig_proto::Abort;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::Ready;
use pmig_proto::StrategyName;
use pmig_resources::ties::notes::drop_after_homecoming;

/// The note on a homecoming.
const CAME_HOME: &str = "the process has taken its deputy's place, and is no longer relayed";

impl SourceRun<'_> {
    /// Tells the destination that nothing follows, and estimates a move by `strategy`.
    pub(super) fn end_dry_run(
        &self,
        peer: &Peer,
        admitted: Admitted,
        strategy: Strategy,
    ) -> Migrated {
        let _ = peer.link.send(&Abort(Failure::new(
            FailureCode::Cancelled,
            "only a dry run",
        )));
        let (bytes, rate) = (
            admitted.survey.memory_bytes,
            self.agent.options.history.rate(),
        );
        // Capture and restore take about as long as the checks on both hosts just took.
        let memory_us = microseconds(strategy.standstill(bytes, rate));
        Migrated {
            page_wait_us: microseconds(strategy.page_wait(bytes, rate)),
            workloads: Vec::from_iter(admitted.survey.workload_name()),
            report: MigrationReport {
                dry_run: true,
                downtime_us: self.phases.total_us().saturating_add(memory_us),
                ..self.report(admitted, strategy)
            },
            ..Migrated::default()
        }
    }

    /// Reports what was sent from the freeze on.
    pub(super) fn final_report(
        &self,
        peer: &Peer,
        mut admitted: Admitted,
        tuning: Tuning,
        transferred: Transferred,
        decided: Decided,
    ) -> Migrated {
        let Transferred {
            server,
            held,
            totals,
            ready,
        } = transferred;
        if ready.came_home {
            drop_after_homecoming(&mut admitted.notes);
        }
        admitted.notes.extend(decided.remains);
        let strategy = match server.is_none() && tuning.strategy.sends_ahead {
            // Nothing was left for post-copy.
            true => strategy::PRE_COPY,
            false => tuning.strategy,
        };
        let postcopied = server.map_or(0, |server| server.bytes());
        let thawed_at = decided.thawed_at_ns.map_or_else(realtime_ns, |time| {
            time.saturating_sub(peer.clock_offset_ns)
        });
        // Each time is by its host's clock, so that the pause can be found in a trace or a log of either.
        tracing::info!(
            frozen_at_ns = held.frozen_at,
            thawed_at_ns = decided.thawed_at_ns,
            clock_offset_ns = peer.clock_offset_ns,
            "paused"
        );
        Migrated {
            page_wait_us: decided.page_wait_us,
            workloads: Vec::from_iter(admitted.survey.workload_name()),
            report: MigrationReport {
                destination_pid: ready.pid,
                downtime_us: u64::try_from(thawed_at.saturating_sub(held.frozen_at) / 1_000)
                    .unwrap_or(0),
                bytes: totals
                    .bytes
                    .saturating_add(held.captured.records.len() as u64)
                    .saturating_add(postcopied),
                pages: totals.pages,
                streams: tuning.streams,
                zero_pages: totals.zero_pages,
                strategy_reason: reason(&admitted, tuning, &held.captured),
                notes: notes_of(ready, &admitted.notes),
                ..self.report(admitted, strategy)
            },
            ..Migrated::default()
        }
    }

    fn report(&self, admitted: Admitted, strategy: Strategy) -> MigrationReport {
        MigrationReport {
            migration: Some(self.migration),
            pid: admitted.survey.pid,
            destination: self.address.to_string(),
            strategy: strategy.name.to_owned(),
            obstacles: admitted.notes,
            ..MigrationReport::default()
        }
    }
}

/// Returns the destination's notes that the `admission` lacks, safe to print.
fn notes_of(ready: Ready, admission: &[ObstacleReport]) -> Vec<String> {
    let is_new = |share: &&String| {
        !admission
            .iter()
            .any(|note| note.code == SHARE_SERVED.code && note.object == **share)
    };
    let served = ready
        .served_shares
        .iter()
        .filter(is_new)
        .map(|share| format!("the home node serves {share}"));
    let notes = ready
        .notes
        .into_iter()
        .chain(served)
        .map(|note| printable(&note));
    notes
        .chain(ready.came_home.then(|| CAME_HOME.to_owned()))
        .collect()
}

/// Explains the automatic choice of strategy.
fn reason(admitted: &Admitted, tuning: Tuning, captured: &Captured) -> String {
    if admitted.plan.request.strategy != StrategyName::Auto {
        return String::new();
    }
    let missing = captured.memory_bytes.saturating_add(captured.later_bytes);
    let link = |rate| format!("; the link carries {}/s", HumanBytes(rate as u64));
    let link = tuning.rate.map(link).unwrap_or_default();
    format!(
        "{} in memory, of which {} remained to be sent at the freeze{link}",
        HumanBytes(admitted.survey.memory_bytes),
        HumanBytes(missing)
    )
}
