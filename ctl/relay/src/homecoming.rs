// SPDX-License-Identifier: GPL-2.0
//! Ends a relay when its process migrates back to the home node and replaces its deputy.
//!
//! The proxy is paused, and its state has come with the process. The deputy gets the proxy's last messages from the agent,
//! and answers with its own state. Neither has given anything up by that, so both go on if the migration is aborted.
//! [`in_transit`] finds in the two states what has to be put back into the files.

use crate::flow::queued;
use crate::message::Event;
use crate::message::Message;
use crate::setup::DeputyState;
use crate::setup::RelayState;
use crate::spec::ChannelId;
use std::collections::BTreeMap;

/// The data of one channel that is neither in its file nor with the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InTransit {
    /// What the deputy has read and the process has not, as it was read.
    pub input: Vec<Vec<u8>>,
    /// What the process has written and the deputy has not.
    pub output: Vec<u8>,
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
