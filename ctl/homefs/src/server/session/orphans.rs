// SPDX-License-Identifier: GPL-2.0
//! The delayed writes of a client that is gone. They may have returned to their tasks, so the agent is told of their errors.

use crate::protocol::Outcome;
use crate::server::lanes::Call;
use crate::server::lanes::Lanes;
use crate::server::tracker::Tracker;
use crate::store::paths;
use pmig_relay::mailbox;
use std::collections::HashMap;
use std::io;

/// The name of the file and the length of each, by request ID.
#[derive(Debug, Default)]
pub(super) struct Orphans(HashMap<u64, (String, usize)>);

impl Orphans {
    pub(super) fn of(lanes: &Lanes, tracker: &mut Tracker) -> Self {
        let mut describe = |call: &Call| {
            let file = tracker.nodes.open(tracker.node_of(&call.request)?).ok()?;
            Some(paths::path_of(&file).ok()?.display().to_string())
        };
        let delayed = lanes.calls().filter(|(_, call)| call.is_delayed);
        let all = delayed.map(|(_, call)| {
            let name = describe(call).unwrap_or_else(|| "a file".to_owned());
            (call.id, (name, call.length))
        });
        Self(all.collect())
    }

    /// Takes the outcome of any request.
    pub(super) fn settle(&mut self, id: u64, outcome: &Outcome) {
        let Some((name, length)) = self.0.remove(&id) else {
            return;
        };
        let cause = match *outcome {
            Outcome::Written(count) if count as usize == length => return,
            Outcome::Failed(errno) => io::Error::from_raw_os_error(errno).to_string(),
            _ => "it was written only in part".to_owned(),
        };
        mailbox::sign_loss(&format!(
            "a write has failed after its process has lost the home node: {cause}: {name}"
        ));
    }
}
