// SPDX-License-Identifier: GPL-2.0
//! On-demand input: the deputy announces that a relayed file is readable, and the proxy requests the data only once a
//! task waits for it.
//!
//! Nothing reports that a task has begun to wait, so the module is asked at growing intervals, and only while input is
//! waiting at home.

use crate::channel::Channel;
use crate::channels::Channels;
use crate::message::Event;
use crate::spec::ChannelId;
use crate::spec::Endpoint;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::kernel::Kernel;
use pmig_wire::netlink::ANY_BYTES;
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::time::Instant;

/// The interval is a quarter of the time since the announcement, within these bounds.
const INTERVALS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(100)];
/// How long keys wait for a program that only ever polls for them without blocking.
const KEYS_LIMIT: Duration = Duration::from_millis(100);

/// The process's ends of the channels that are on demand.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// Each with the time when its input was first seen to be announced.
    held: BTreeMap<ChannelId, (OwnedFd, Option<Instant>)>,
    kernel: Option<Box<dyn Kernel>>,
}

impl Demand {
    pub(super) fn hold(&mut self, id: ChannelId, end: OwnedFd) {
        self.held.insert(id, (end, None));
    }

    pub(super) fn get(&self, id: ChannelId) -> Option<BorrowedFd<'_>> {
        self.held.get(&id).map(|(end, _)| end.as_fd())
    }

    pub(super) fn release(&mut self, id: ChannelId) -> Option<OwnedFd> {
        self.held.remove(&id).map(|(end, _)| end)
    }

    /// Asks for the input that is wanted. Returns when to look again.
    pub(super) fn serve(&mut self, channels: &mut Channels) -> Option<Duration> {
        self.held.retain(|id, _| channels.get(*id).is_some());
        if self.held.is_empty() {
            return None;
        }
        let mut next = None;
        channels.for_each(|channel, stream, _| {
            let held = self.held.get_mut(&channel.spec.id);
            let Some((end, since)) =
                held.filter(|_| channel.flow.is_offered && channel.is_flushed())
            else {
                return;
            };
            let waited = since.get_or_insert_with(Instant::now).elapsed();
            let mut bytes = ask(&mut self.kernel, end.as_fd());
            if bytes == 0
                && waited >= KEYS_LIMIT
                && may_poll_for_keys(channel)
                && !is_readable(end.as_fd())
            {
                bytes = ANY_BYTES;
            }
            if bytes == 0 {
                let interval = (waited / 4).clamp(INTERVALS[0], INTERVALS[1]);
                next = Some(next.unwrap_or(interval).min(interval));
                return;
            }
            (*since, channel.flow.is_offered) = (None, false);
            channel.tell(stream, Event::Want(bytes));
        });
        next
    }
}

fn is_readable(end: BorrowedFd<'_>) -> bool {
    crate::poll::wait(&[end], Duration::ZERO).unwrap_or(true)
}

/// Returns whether the process seems to have the terminal to itself, in non-canonical mode.
fn may_poll_for_keys(channel: &Channel) -> bool {
    matches!(channel.spec.endpoint, Endpoint::Terminal { termios, is_output, .. }
        if is_output && termios.local & libc::ICANON == 0)
}

/// Returns for how many bytes a task waits on `end`. Without the module, reading ahead is better than starving it.
fn ask(kernel: &mut Option<Box<dyn Kernel>>, end: BorrowedFd<'_>) -> u64 {
    if kernel.is_none() {
        *kernel = Netlink.open().ok();
    }
    match kernel.as_mut().map(|kernel| kernel.demand(end)) {
        Some(Ok(bytes)) => bytes,
        // The module was reloaded.
        Some(Err(_)) if Netlink.open().is_ok_and(|mut new| new.demand(end).is_ok()) => {
            *kernel = None;
            0
        }
        _ if is_readable(end) => 0,
        _ => ANY_BYTES,
    }
}
