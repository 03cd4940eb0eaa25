// SPDX-License-Identifier: GPL-2.0
//! The hook around each phase: timing, progress, tracing, fault injection and the cancellation check.

use crate::agent::Agent;
use crate::api::Event;
use pmig_core::phase::Edge;
use pmig_core::phase::FaultAction;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::PhaseTime;
use pmig_proto::Progress;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_sys::deadline::Deadline;
use std::time::Duration;
use std::time::Instant;

/// Receives the progress events of a migration.
pub(crate) type Observer<'a> = &'a (dyn Fn(Progress) + Send + Sync);

/// Runs the phases of one role of one migration.
pub(crate) struct Phases<'a> {
    agent: &'a Agent,
    role: Role,
    migration: MigrationId,
    cancel: Cancel,
    observer: Observer<'a>,
    connection: Option<Box<dyn Connection>>,
    times: Vec<PhaseTime>,
}

impl<'a> Phases<'a> {
    pub(crate) fn new(
        agent: &'a Agent,
        role: Role,
        migration: MigrationId,
        cancel: Cancel,
        observer: Observer<'a>,
    ) -> Self {
        Self {
            agent,
            role,
            migration,
            cancel,
            observer,
            connection: None,
            times: Vec::new(),
        }
    }

    /// Sets the connection that a disconnect fault shuts down.
    pub(crate) fn set_connection(&mut self, connection: &dyn Connection) -> Result<(), Failure> {
        let clone = connection
            .try_clone()
            .map_err(pmig_proto::system_error("the connection"))?;
        self.connection = Some(clone);
        Ok(())
    }

    /// Runs `body` as `phase`.
    pub(crate) fn run<T>(
        &mut self,
        phase: Phase,
        body: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let begin = Instant::now();
        let span = tracing::info_span!("phase", name = phase.name());
        let _entered = span.enter();
        self.report(Progress::Phase(phase.name().to_owned()));
        let result = self
            .check_cancelled(phase)
            .and_then(|()| self.fault(phase, Edge::Begin))
            .and_then(|()| body(self))
            .and_then(|value| self.fault(phase, Edge::End).map(|()| value));
        let time = begin.elapsed();
        self.add_time(phase, time);
        match &result {
            Ok(_) => tracing::info!(time_us = time.as_micros(), "done"),
            Err(failure) => tracing::info!(%failure, code = failure.code.name(), "failed"),
        }
        let side = match self.role {
            Role::Source => Side::Source,
            Role::Destination => Side::Destination,
        };
        result.map_err(|failure| {
            let failure = failure.in_phase(phase.name()).on(side);
            // Before the commit the source owns the process, whatever the peer claims.
            if phase.is_before_commit() {
                failure.owned_by(Owner::SourceRunning)
            } else {
                failure
            }
        })
    }

    /// Reports progress to the registry, the event subscribers and the observer.
    pub(crate) fn report(&self, progress: Progress) {
        let registry = &self.agent.registry;
        if let Some(now) = registry.advance((self.migration, self.role), &progress) {
            self.agent.events.tell(&Event::Phase(now));
        }
        (self.observer)(progress);
    }

    /// Returns the total time of the phases so far, in microseconds.
    pub(crate) fn total_us(&self) -> u64 {
        self.times.iter().map(|one| one.time_us).sum()
    }

    /// Returns the time of each phase.
    pub(crate) fn into_times(self) -> Vec<PhaseTime> {
        self.times
    }

    /// Records a phase's time. The times of a repeated phase add up.
    fn add_time(&mut self, phase: Phase, time: Duration) {
        let time_us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        match self.times.iter_mut().find(|one| one.phase == phase.name()) {
            Some(one) => one.time_us = one.time_us.saturating_add(time_us),
            None => self.times.push(PhaseTime {
                phase: phase.name().to_owned(),
                time_us,
            }),
        }
    }

    fn check_cancelled(&self, phase: Phase) -> Result<(), Failure> {
        if phase.is_before_commit() {
            self.cancel.check()
        } else {
            Ok(())
        }
    }

    fn fault(&self, phase: Phase, edge: Edge) -> Result<(), Failure> {
        let Some(action) = self.agent.faults.take(self.role, phase, edge) else {
            return Ok(());
        };
        tracing::warn!(?action, ?edge, "a fault was asked for here");
        let failure = || {
            Failure::new(
                FailureCode::FaultInjected,
                format!("a fault was asked for in phase {phase}"),
            )
        };
        match action {
            FaultAction::Error => Err(failure()),
            FaultAction::Kill => {
                (self.agent.faults.kill)();
                Err(failure())
            }
            FaultAction::Disconnect => {
                if let Some(connection) = &self.connection {
                    connection.shutdown();
                }
                Ok(())
            }
            FaultAction::Delay(milliseconds) => {
                // Sleep in slices, so that a delayed migration can still be cancelled.
                let is_cancelled = || phase.is_before_commit() && self.cancel.check().is_err();
                Deadline::after(Duration::from_millis(milliseconds.into()))
                    .wait_until(Duration::from_millis(10), is_cancelled);
                self.check_cancelled(phase)
            }
        }
    }
}
