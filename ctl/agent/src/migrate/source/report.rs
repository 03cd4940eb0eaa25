// SPDX-License-Identifier: GPL-2.0
//! The report of a migration or a dry run.

use crate::clock::microseconds;
use crate::machine::Captured;
use crate::migrate::source::Peer;
use crate::migrate::source::SourceRun;
use crate::migrate::source::Transferred;
use indicatif::HumanBytes;
use pmig_proto::Abort;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::StrategyName;
use pmig_state::resources::ties::notes::drop_after_homecoming;

impl SourceRun<'_> {
    /// Tells the destination that nothing follows, and estimates a move of `bytes` of memory.
    pub(super) fn end_dry_run(
        &mut self,
        peer: &Peer,
        bytes: u64,
        obstacles: Vec<ObstacleReport>,
    ) -> MigrationReport {
        let _ = peer.link.send(&Abort(Failure::new(
            FailureCode::Cancelled,
            "only a dry run",
        )));
        let page_wait = self
            .strategy
            .page_wait(bytes, self.agent.options.history.rate());
        self.page_wait_us = Some(microseconds(page_wait));
        MigrationReport {
            dry_run: true,
            downtime_us: self.estimate(bytes),
            obstacles,
            ..self.report()
        }
    }

    /// Reports what was sent from the freeze on, of `resident` bytes of memory.
    pub(super) fn final_report(
        &self,
        transferred: Transferred,
        thawed_at: i64,
        resident: u64,
        mut obstacles: Vec<ObstacleReport>,
    ) -> MigrationReport {
        let Transferred {
            server,
            held,
            totals,
            ready,
        } = transferred;
        if ready.came_home {
            drop_after_homecoming(&mut obstacles);
        }
        let postcopied = server.map_or(0, |server| server.bytes());
        MigrationReport {
            destination_pid: ready.pid,
            downtime_us: u64::try_from(thawed_at.saturating_sub(held.frozen_at) / 1_000)
                .unwrap_or(0),
            bytes: totals
                .bytes
                .saturating_add(held.captured.records.len() as u64)
                .saturating_add(postcopied),
            pages: totals.pages,
            streams: self.streams,
            zero_pages: totals.zero_pages,
            strategy_reason: self.reason(resident, &held.captured),
            notes: crate::outcome::drop_served(ready.describe(), &obstacles),
            obstacles,
            ..self.report()
        }
    }

    fn report(&self) -> MigrationReport {
        MigrationReport {
            migration: Some(self.migration),
            pid: self.pid,
            destination: self.address.to_string(),
            strategy: self.strategy.name.to_owned(),
            ..MigrationReport::default()
        }
    }

    /// Estimates the downtime in microseconds for `bytes` of memory. Capture and restore take about as long as the
    /// checks on both hosts just took.
    fn estimate(&self, bytes: u64) -> u64 {
        let memory = self
            .strategy
            .standstill(bytes, self.agent.options.history.rate());
        self.phases.total_us().saturating_add(microseconds(memory))
    }

    /// Explains the automatic choice of strategy.
    fn reason(&self, before: u64, captured: &Captured) -> String {
        if self.plan.strategy != StrategyName::Auto {
            return String::new();
        }
        let missing = captured.memory_bytes.saturating_add(captured.later_bytes);
        let link = |rate| format!("; the link carries {}/s", HumanBytes(rate as u64));
        let link = self.rate.map(link).unwrap_or_default();
        format!(
            "{} in memory, of which {} remained to be sent at the freeze{link}",
            HumanBytes(before),
            HumanBytes(missing)
        )
    }
}
