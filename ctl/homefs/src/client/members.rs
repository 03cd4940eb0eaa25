// SPDX-License-Identifier: GPL-2.0
//! Tells the server which of the restored processes are alive, and gives them the signals of their stand-ins.

use crate::client::nodes::Side;
use crate::client::state::Client;
use crate::client::state::Members;
use crate::client::state::Sender;
use crate::protocol::Request;
use pmig_relay::poll;
use pmig_sys::job;
use pmig_sys::process;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;

fn watch(mut all: Members, client: &Sender) -> io::Result<()> {
    while !all.is_empty() {
        let mut entries: Vec<_> = all
            .values()
            .map(|one| poll::entry(one.as_fd(), libc::POLLIN))
            .collect();
        job::poll(&mut entries, None)?;
        let mut entries = entries.iter();
        all.retain(|_, _| entries.next().is_some_and(|entry| entry.revents == 0));
        let left = all.clone();
        client.push(|client| client.set_members(left));
    }
    Ok(())
}

impl Client {
    pub(super) fn adopt(&mut self, pids: Vec<u32>, pidfds: Vec<OwnedFd>, sender: Sender) {
        let all: Members = pids
            .into_iter()
            .zip(pidfds.into_iter().map(Arc::new))
            .collect();
        self.set_members(all.clone());
        let report = |client: &mut Self, error| {
            client.stream.report(&format!(
                "the home node may show processes that have ended: {error}"
            ));
        };
        let run = move || {
            if let Err(error) = watch(all, &sender) {
                sender.push(move |client| report(client, error));
            }
        };
        if let Err(error) = thread::Builder::new().spawn(run) {
            report(self, error);
        }
    }

    fn set_members(&mut self, all: Members) {
        self.tell(Side::Home, Request::Members(all.keys().copied().collect()));
        self.members = all;
    }

    pub(super) fn signal(&mut self, pid: u32, signal: i32) {
        let send = |pidfd: &Arc<OwnedFd>| process::pidfd_send_signal(pidfd.as_fd(), signal);
        match self.members.get(&pid).map(send) {
            Some(Err(error)) if error.raw_os_error() != Some(libc::ESRCH) => {
                self.stream.report(&format!(
                    "a signal from the home node has not reached {pid}: {error}"
                ));
            }
            _ => {}
        }
    }
}
