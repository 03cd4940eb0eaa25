// SPDX-License-Identifier: GPL-2.0
//! Ends a relay when its process migrates back to the home node and replaces its deputy.
//!
//! The proxy is paused, and its state has come with the process. The deputy gets the proxy's last messages from the agent,
//! and answers with its own state. Neither has given anything up by that, so both go on if the migration is aborted.
//! [`in_transit`] finds in the two states what has to be put back into the files.

use crate::channel::Flow;
use crate::channel::Item;
use crate::message::Event;
use crate::message::Message;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::DeputySetup;
use crate::spec::Endpoint;
use crate::spec::RelayState;
use crate::stream::Backlog;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;

/// All that a deputy knows. It comes with a file descriptor for each channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeputyState {
    /// Its name, its channels, and whether it is stopped.
    pub setup: DeputySetup,
    /// Whether its job is in the background of its terminal.
    pub is_background: bool,
    pub(crate) flows: BTreeMap<ChannelId, Flow>,
    pub(crate) backlog: Backlog,
    /// How many `SIGCONT`s it has forwarded.
    pub(crate) continues: u64,
    /// The ID of the next connection that it accepts.
    pub(crate) next_id: ChannelId,
}

impl From<DeputySetup> for DeputyState {
    fn from(setup: DeputySetup) -> Self {
        let last = setup.channels.iter().map(|spec| spec.id).max();
        Self {
            next_id: last.unwrap_or(0).wrapping_add(1),
            setup,
            ..Self::default()
        }
    }
}

impl DeputyState {
    /// Returns how many bytes of the process's output a terminal or socket has not taken yet.
    pub fn unwritten(&self, spec: &ChannelSpec) -> Option<usize> {
        let flow = self.flows.get(&spec.id)?;
        let waits = !flow.inbox.is_empty() && !matches!(spec.endpoint, Endpoint::Pipe { .. });
        waits.then(|| queued(flow).map(<[u8]>::len).sum())
    }
}

/// The data of one channel that is neither in its file nor with the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InTransit {
    /// What the deputy has read and the process has not, as it was read.
    pub input: Vec<Vec<u8>>,
    /// What the process has written and the deputy has not.
    pub output: Vec<u8>,
}

fn queued(flow: &Flow) -> impl Iterator<Item = &[u8]> {
    let all = flow.inbox.iter().enumerate();
    all.filter_map(|(index, item)| match item {
        Item::Data(data, _) if index == 0 => data.get(flow.written..),
        Item::Data(data, _) => Some(data),
        _ => None,
    })
}

/// Returns the data of each channel that has any, or why the relay cannot end now.
pub fn in_transit(
    deputy: &DeputyState,
    proxy: &RelayState,
) -> Result<BTreeMap<ChannelId, InTransit>, &'static str> {
    let unseen = deputy.backlog.unseen_by(&proxy.backlog);
    let is_fed = proxy.backlog.unseen_by(&deputy.backlog) == Some(Vec::new());
    let unseen = unseen.filter(|_| is_fed);
    let unseen = unseen.ok_or("the deputy and the proxy are not in step")?;
    let mut all: BTreeMap<ChannelId, InTransit> = BTreeMap::new();
    for (spec, flow) in &proxy.channels {
        let input = &mut all.entry(spec.id).or_default().input;
        input.extend(queued(flow).map(<[u8]>::to_vec));
    }
    for (message, data) in unseen {
        match message {
            Message::Channel(id, Event::Data) => all.entry(id).or_default().input.push(data),
            Message::Channel(_, Event::Passed(_)) => {
                return Err("a file descriptor was being passed")
            }
            Message::Signal { .. } | Message::Channel(_, Event::Window(_)) => {
                return Err("a signal was on its way")
            }
            Message::Accepted(_) => return Err("a new connection was on its way"),
            // The files themselves show the rest.
            _ => {}
        }
    }
    for (id, flow) in &deputy.flows {
        all.entry(*id).or_default().output = queued(flow).collect::<Vec<_>>().concat();
    }
    all.retain(|_, one| *one != InTransit::default());
    Ok(all)
}
