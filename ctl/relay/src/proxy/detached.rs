// SPDX-License-Identifier: GPL-2.0
//! Terminals whose home node is gone. They become ordinary ptys, whose last output is kept for `pmigctl attach`.

use crate::channel::Channel;
use crate::mailbox;
use crate::poll;
use crate::spec::ChannelSpec;
use nix::unistd;
use pmig_sys::terminal;
use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// How much output is kept.
const SCROLLBACK: usize = 64 << 10;

#[derive(Debug)]
struct Pty {
    spec: ChannelSpec,
    master: OwnedFd,
    /// Keeps the master from hanging up while no process has the slave open.
    _slave: OwnedFd,
}

/// The detached terminals of a proxy. The controlling one comes first, and is the one that can be attached.
#[derive(Debug)]
pub(super) struct Detached {
    ptys: Vec<Pty>,
    scrollback: VecDeque<u8>,
    /// Open while a client reads the first master.
    client: Option<OwnedFd>,
}

impl Detached {
    pub(super) fn new(scrollback: Vec<u8>) -> Self {
        Self {
            ptys: Vec::new(),
            scrollback: scrollback.into(),
            client: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ptys.is_empty()
    }

    /// Takes over a relayed terminal, which does its own input processing from now on.
    pub(super) fn keep(&mut self, channel: Channel, slave: OwnedFd) {
        let master = channel.fd.as_fd();
        // None of this fails for a master that root holds.
        let _ = terminal::set_packet_mode(master, false);
        let _ = terminal::lock_local_flags(master, 0);
        if let Ok(mut termios) = terminal::termios(master) {
            termios.local &= !libc::EXTPROC;
            let _ = terminal::set_termios(master, termios);
        }
        let index = if channel.spec.endpoint.is_controlling() {
            0
        } else {
            self.ptys.len()
        };
        let pty = Pty {
            spec: channel.spec,
            master: channel.fd,
            _slave: slave,
        };
        self.ptys.insert(index, pty);
    }

    /// Returns what to wait for: the masters, with the client in place of the first.
    pub(super) fn entries(&self) -> impl Iterator<Item = libc::pollfd> + '_ {
        let masters = self.ptys.iter().map(|pty| &pty.master);
        let all = self
            .client
            .iter()
            .chain(masters.skip(self.client.iter().len()));
        all.map(|fd| poll::entry(fd.as_fd(), libc::POLLIN))
    }

    /// Reads the masters that are ready, so that output never blocks.
    pub(super) fn serve(&mut self, entries: &[libc::pollfd]) {
        let mut buffer = [0; 4096];
        for index in (0..entries.len()).filter(|index| entries[*index].revents != 0) {
            if index == 0 && self.client.take().is_some() {
                continue;
            }
            let count = unistd::read(&self.ptys[index].master, &mut buffer).unwrap_or(0);
            if index == 0 {
                self.record(&buffer[..count]);
            }
        }
    }

    /// Takes the output of a terminal that is still relayed, and so in packet mode.
    pub(super) fn record_packets(&mut self, master: BorrowedFd<'_>) {
        let mut buffer = [0; 4096];
        for _ in 0..SCROLLBACK / buffer.len() {
            match unistd::read(master, &mut buffer) {
                Ok(count @ 1..) => self.record(&buffer[1..count]),
                _ => break,
            }
        }
    }

    fn record(&mut self, output: &[u8]) {
        self.scrollback.extend(output);
        let excess = self.scrollback.len().saturating_sub(SCROLLBACK);
        self.scrollback.drain(..excess);
    }

    pub(super) fn scrollback(&self) -> Vec<u8> {
        self.scrollback.iter().copied().collect()
    }

    /// Returns the terminals with their current settings.
    pub(super) fn specs(&self) -> impl Iterator<Item = ChannelSpec> + '_ {
        self.ptys.iter().map(|pty| {
            let mut spec = pty.spec.clone();
            if let crate::spec::Endpoint::Terminal {
                termios, window, ..
            } = &mut spec.endpoint
            {
                *termios = terminal::termios(pty.master.as_fd()).unwrap_or(*termios);
                *window = terminal::window(pty.master.as_fd()).unwrap_or(*window);
            }
            spec
        })
    }

    /// Answers [`mailbox::Order::Attach`].
    pub(super) fn attach(&mut self, client: OwnedFd, is_severed: bool) {
        let refusal = match self.ptys.first() {
            _ if !is_severed => "its terminal is still relayed; if its home node is gone for good, run `pmigctl sever` first",
            None => "it has no terminal",
            Some(_) if self.client.is_some() => "its terminal is attached already",
            Some(pty) => {
                let answer: Result<_, &str> = Ok(self.scrollback());
                if mailbox::send(client.as_fd(), &answer, &[pty.master.as_fd()]).is_ok() {
                    self.scrollback.clear();
                    self.client = Some(client);
                }
                return;
            }
        };
        // The agent takes a closed socket as a failure too.
        let _ = mailbox::send(client.as_fd(), &Err::<(), _>(refusal), &[]);
    }
}
