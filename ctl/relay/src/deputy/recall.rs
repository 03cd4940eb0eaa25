// SPDX-License-Identifier: GPL-2.0
//! The deputy's part in a [homecoming](crate::homecoming).

use crate::deputy::Deputy;
use crate::deputy::State;
use crate::mailbox;
use crate::setup::DeputySetup;
use crate::setup::DeputyState;
use crate::stream::Backlog;
use nix::sys::prctl;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

impl Deputy<'_> {
    /// Answers [`Order::Yield`](mailbox::Order::Yield). It returns only if the deputy has not been recalled.
    pub(super) fn give_way(&mut self, agent: OwnedFd) {
        while let Ok((backlog, _)) = mailbox::receive::<Backlog>(agent.as_fd()) {
            for incoming in self.channels.stream.feed(&backlog) {
                self.receive(incoming);
            }
            self.channels
                .for_each(|channel, stream, _| channel.flush(stream));
            self.check_foreground();
            let (state, files) = match self.describe() {
                Ok((state, files)) => (Ok(state), files),
                Err(reason) => (Err(reason), Vec::new()),
            };
            // The agent gives up by itself.
            let _ = mailbox::send(agent.as_fd(), &state, &files);
        }
    }

    fn describe(&self) -> Result<(DeputyState, Vec<BorrowedFd<'_>>), &'static str> {
        let stop = match self.state {
            State::Running => 0,
            State::Stopped(signal) => signal,
            State::Exited(_) | State::Succeeded => return Err("the process has exited"),
        };
        if self.channels.iter().any(|one| !one.passing.is_idle()) {
            return Err("a file descriptor was being passed");
        }
        let open = self.channels.iter();
        let open = open.map(|one| (one.spec.clone(), one.fd.as_fd()));
        let (channels, files) = open.chain(self.listeners.iter()).unzip();
        let flows = self.channels.iter();
        let state = DeputyState {
            setup: DeputySetup {
                name: prctl::get_name().unwrap_or_default().into_bytes(),
                channels,
                stop,
                ..DeputySetup::default()
            },
            is_background: self.is_background(),
            flows: flows.map(|one| (one.spec.id, one.flow.clone())).collect(),
            backlog: self.channels.stream.backlog(),
            continues: self.signals.continues,
            next_id: self.listeners.next_id,
        };
        Ok((state, files))
    }
}
