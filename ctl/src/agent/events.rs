// SPDX-License-Identifier: GPL-2.0
//! Who listens to what happens in this agent.

use crate::proto::Event;
use std::sync::mpsc::sync_channel;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::SyncSender;
use std::sync::Mutex;
use std::sync::PoisonError;

/// How many events a listener may be behind. No frozen process waits for one who is slower: that one hears no more.
const BACKLOG: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Events(Mutex<Vec<SyncSender<Event>>>);

impl Events {
    /// All that happens from now on.
    pub(crate) fn listen(&self) -> Receiver<Event> {
        let (sender, receiver) = sync_channel(BACKLOG);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(sender);
        receiver
    }

    pub(crate) fn tell(&self, event: &Event) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|one| one.try_send(event.clone()).is_ok());
    }
}
