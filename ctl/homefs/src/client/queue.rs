// SPDX-License-Identifier: GPL-2.0
//! Passes work from fuser's threads to the client's, which waits in `poll`.

use crate::client::Client;
use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use pmig_relay::mailbox;
use std::io;
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::sync::Arc;

pub(super) type Work = Box<dyn FnOnce(&mut Client) + Send>;

#[derive(Clone)]
pub(super) struct Sender(mpsc::Sender<Work>, Arc<EventFd>);

pub(super) struct Queue(mpsc::Receiver<Work>, Arc<EventFd>);

pub(super) fn new() -> io::Result<(Sender, Queue)> {
    let (sender, receiver) = mpsc::channel();
    let event = Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK)?);
    Ok((Sender(sender, event.clone()), Queue(receiver, event)))
}

impl Sender {
    pub(super) fn push(&self, work: impl FnOnce(&mut Client) + Send + 'static) {
        // Both fail only while the program exits.
        let _ = self.0.send(Box::new(work));
        let _ = self.1.write(1);
    }
}

impl Queue {
    pub(super) fn entry(&self) -> libc::pollfd {
        mailbox::entry(self.1.as_fd(), libc::POLLIN)
    }

    pub(super) fn take(&self) -> impl Iterator<Item = Work> + '_ {
        // It fails if the last call has taken that work already.
        let _ = self.1.read();
        self.0.try_iter()
    }
}
