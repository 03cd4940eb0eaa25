// SPDX-License-Identifier: GPL-2.0
//! Gives the two ends of a busy relay a connection of their own: the direct link of [`pmig_relay::stream`].
//!
//! The agents authenticate it and enable kTLS. A relay cannot renew its keys, so the proxy's agent replaces it in time.

use crate::agent::Agent;
use crate::calls;
use crate::liveness;
use crate::liveness::Liveness;
use crate::record::End;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::spec::Origin;
use pmig_sys::net::tcp_info::TcpInfo;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;

/// A relay that has carried fewer frames does not pay for another handshake.
const MIN_FRAMES: u64 = 64;
/// The most bytes under one key. AES-GCM is safe for 2^38 (RFC 8446, 5.5).
const MAX_BYTES: u64 = 1 << 34;
/// The first and the longest pause after a failure. The program of a relay may be too old for a direct link.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(600)];
/// So many failures in a row are reported. Each migration of the process causes one.
const MAX_QUIET_FAILURES: u32 = 3;

/// Hands a call to the deputy or file server, whose link must be from the same host.
pub fn answer(
    agent: &dyn Agent,
    connection: &dyn Connection,
    migration: MigrationId,
    epoch: u32,
) -> Result<(), Failure> {
    let record = agent
        .ties()
        .and_then(|table| table.get((migration, Role::Source)));
    let record = record.filter(|record| match &record.end {
        End::Deputy {
            epoch: last, peer, ..
        } => *last == epoch && *peer == connection.identity(),
        End::FileServer { .. } => true,
        End::Proxy { .. } | End::FileClient { .. } => false,
    });
    let record = record
        .ok_or_else(|| Failure::new(FailureCode::ProtocolError, "the caller has no such relay"))?;
    let hand_over = || match liveness::of(&record.process)? {
        Liveness::Alive { mailbox, .. } => mailbox::send(
            mailbox.as_fd(),
            &Order::Direct(epoch),
            &[connection.socket()],
        ),
        Liveness::Ended(_) => Ok(()),
    };
    hand_over().map_err(system_error("the relay"))
}

enum State {
    /// With the frames that the agents have carried.
    Closed(u64),
    Connecting(JoinHandle<Result<Box<dyn Connection>, Failure>>),
    /// With the traffic that has been counted.
    Open(Box<dyn Connection>, [u64; 2]),
}

/// The direct link of a proxy or a homefs client, for as long as one link lasts.
pub(super) struct DirectLink<'a> {
    agent: &'a Arc<dyn Agent>,
    origin: &'a Origin,
    mailbox: BorrowedFd<'a>,
    state: State,
    not_before: Instant,
    pause: Duration,
    failures: FailureCount,
}

/// The failures since a direct link has last carried data.
#[derive(Default)]
struct FailureCount(u32);

impl FailureCount {
    fn note_traffic(&mut self, frames: u64) {
        if frames >= MIN_FRAMES {
            self.0 = 0;
        }
    }

    /// Returns whether this one is to be reported.
    fn note_failure(&mut self) -> bool {
        self.0 += 1;
        self.0 == MAX_QUIET_FAILURES
    }
}

impl<'a> DirectLink<'a> {
    pub(super) fn new(
        agent: &'a Arc<dyn Agent>,
        origin: &'a Origin,
        mailbox: BorrowedFd<'a>,
    ) -> Self {
        Self {
            agent,
            origin,
            mailbox,
            state: State::Closed(0),
            not_before: Instant::now(),
            pause: PAUSES[0],
            failures: FailureCount::default(),
        }
    }

    /// Opens or replaces it if that is due, given the `frames` that the agents have carried since the last call. Returns
    /// its own frames, as far as TCP shows them, and bytes since then. A failure that lasts goes to `report`.
    pub(super) fn update(&mut self, frames: u64, report: impl FnOnce(&str)) -> [u64; 2] {
        let mut traffic = [0; 2];
        let next = match std::mem::replace(&mut self.state, State::Closed(0)) {
            State::Closed(before)
                if before + frames < MIN_FRAMES || Instant::now() < self.not_before =>
            {
                Ok(State::Closed(before + frames))
            }
            State::Closed(_) => self.connect(),
            State::Connecting(call) if call.is_finished() => self.hand_over(call),
            State::Connecting(call) => Ok(State::Connecting(call)),
            State::Open(connection, counted) => self.watch(connection, counted, &mut traffic),
        };
        if let Ok(State::Open(_, [frames, _])) = &next {
            self.failures.note_traffic(*frames);
        }
        self.state = next.unwrap_or_else(|failure| {
            tracing::info!(%failure, home = self.origin.host, "a relay has no direct link; the agents carry its data");
            if self.failures.note_failure() {
                report(&format!("the relay is slower, since the agents carry its data until it gets a direct link: {}", failure.message));
            }
            self.not_before = Instant::now() + self.pause;
            self.pause = (2 * self.pause).min(PAUSES[1]);
            State::Closed(0)
        });
        traffic
    }

    fn connect(&self) -> Result<State, Failure> {
        let (agent, origin) = (self.agent.clone(), self.origin.clone());
        let call = move || {
            calls::call(
                agent.as_ref(),
                &origin,
                Purpose::Direct(origin.migration, origin.epoch),
            )
        };
        let call = thread::Builder::new()
            .name("direct link".into())
            .spawn(call);
        call.map(State::Connecting)
            .map_err(system_error("a thread"))
    }

    fn hand_over(
        &self,
        call: JoinHandle<Result<Box<dyn Connection>, Failure>>,
    ) -> Result<State, Failure> {
        let connection = call
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        mailbox::send(
            self.mailbox,
            &Order::Direct(self.origin.epoch),
            &[connection.socket()],
        )
        .map_err(system_error("the relay"))?;
        Ok(State::Open(connection, [0; 2]))
    }

    fn watch(
        &self,
        connection: Box<dyn Connection>,
        counted: [u64; 2],
        traffic: &mut [u64; 2],
    ) -> Result<State, Failure> {
        let next = match TcpInfo::of(connection.socket()) {
            Ok(info) => {
                // A write ends with one short segment.
                let full = info.bytes / u64::from(info.mss.max(1));
                let total = [info.data_segments.saturating_sub(full), info.bytes];
                *traffic = [0, 1].map(|index| total[index].saturating_sub(counted[index]));
                match info {
                    _ if !info.is_established => {
                        Err(Failure::new(FailureCode::LinkLost, "it was closed"))
                    }
                    _ if info.bytes >= MAX_BYTES => Ok(State::Closed(0)),
                    _ => return Ok(State::Open(connection, total)),
                }
            }
            Err(error) => Err(system_error("TCP_INFO")(error)),
        };
        connection.shutdown();
        next
    }
}

impl Drop for DirectLink<'_> {
    fn drop(&mut self) {
        if let State::Open(connection, _) = &self.state {
            connection.shutdown();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_that_keep_failing_without_traffic_are_reported_and_only_once() {
        let mut count = FailureCount::default();
        let reported = [0, 0, MIN_FRAMES, 1, 1, 0].map(|frames| {
            count.note_traffic(frames);
            count.note_failure()
        });
        assert_eq!(reported, [false, false, false, false, true, false]);
    }
}
