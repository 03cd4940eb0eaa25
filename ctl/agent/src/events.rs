// SPDX-License-Identifier: GPL-2.0
//! Broadcasts the agent's events to subscribers.

use crate::api::Event;
use pmig_proto::RelayFailure;
use pmig_sys::sync::lock;
use pmig_ties::failures::Subscriber;
use std::sync::mpsc::sync_channel;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::SyncSender;
use std::sync::Mutex;

/// How many events a subscriber may lag behind. A slower one is dropped, so that no frozen process waits for it.
const BACKLOG: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Events(Mutex<Vec<SyncSender<Event>>>);

impl Events {
    /// Subscribes to all further events.
    pub(crate) fn listen(&self) -> Receiver<Event> {
        let (sender, receiver) = sync_channel(BACKLOG);
        let mut all = lock(&self.0);
        all.push(sender);
        receiver
    }

    pub(crate) fn tell(&self, event: &Event) {
        let mut all = lock(&self.0);
        all.retain(|one| one.try_send(event.clone()).is_ok());
    }
}

impl Subscriber for Events {
    fn publish(&self, failure: RelayFailure) {
        self.tell(&Event::RelayFailure(failure));
    }
}
