// SPDX-License-Identifier: GPL-2.0
//! Limits, timeouts and state files of an agent.

use crate::api::reboot::RebootRequest;
use crate::api::reboot::Work;
use crate::config::ConfigFile;
use crate::cordon::Cordon;
use crate::history::History;
use pmig_net::link::LinkOptions;
use std::time::Duration;

/// The settings of an agent.
#[derive(Clone, Debug)]
pub struct Options {
    /// Returns the work of this host for the request of a reboot, as it is now.
    pub list_work: fn(&RebootRequest) -> std::io::Result<Vec<Work>>,
    /// The maximum number of concurrent migrations, both roles together. A group counts once.
    pub max_migrations: usize,
    /// The maximum number of open peer connections.
    pub max_connections: usize,
    /// The heartbeat settings of control links.
    pub link: LinkOptions,
    /// How long the freeze may take. Processes keep forking until the last one is frozen.
    pub freeze_deadline: Duration,
    /// How long one side waits for a step of the other, as long as heartbeats arrive.
    pub step_limit: Duration,
    /// The initial delay between queries about an in-doubt migration.
    pub doubt_first_delay: Duration,
    /// The maximum of that delay, which backs off exponentially.
    pub doubt_last_delay: Duration,
    /// How long the client waits for an in-doubt migration to be resolved.
    pub doubt_wait: Duration,
    /// The log of finished migrations.
    pub history: History,
    /// The configuration file, with the policies for users and peers.
    pub config: ConfigFile,
    /// The marker of a drained host.
    pub cordon: Cordon,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            list_work: |request| Ok(request.work.clone()),
            max_migrations: 8,
            max_connections: 256,
            link: LinkOptions::default(),
            freeze_deadline: Duration::from_secs(20),
            step_limit: Duration::from_secs(600),
            doubt_first_delay: Duration::from_millis(500),
            doubt_last_delay: Duration::from_secs(15),
            doubt_wait: Duration::from_secs(20),
            history: History::default(),
            config: ConfigFile::default(),
            cordon: Cordon::default(),
        }
    }
}

/// Extends the `limit` of a step by itself for each 8 GiB of memory and each 4 MiB of records, since the work grows with both.
pub(crate) fn for_size(limit: Duration, memory_bytes: u64, records: &[u8]) -> Duration {
    let units = (memory_bytes >> 33).saturating_add(records.len() as u64 >> 22);
    limit.saturating_mul(u32::try_from(units).unwrap_or(u32::MAX).saturating_add(1))
}
