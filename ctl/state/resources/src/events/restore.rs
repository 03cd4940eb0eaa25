// SPDX-License-Identifier: GPL-2.0
//! Restores eventfd, signalfd, timerfd, epoll, inotify and fanotify files.

use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use crate::engine::stage::Restore;
use crate::timers::clock;
use libc::EPIOCSPARAMS;
use linux_raw_sys::ioctl;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::Timerfd;
use pmig_wire::event::CLOCK_MONOTONIC;
use pmig_wire::event::EVENTFD_SEMAPHORE;
use pmig_wire::event::TIMERFD_CANCEL_ON_SET;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use std::cell::LazyCell;
use std::collections::BTreeMap;

const TFD_IOC_SET_TICKS: u64 = ioctl::TFD_IOC_SET_TICKS as u64;
/// The largest count that can be written to an eventfd.
const MAX_COUNT: u64 = u64::MAX - 1;
/// Maximum number of attempts to set a timer that keeps expiring meanwhile.
const ATTEMPTS: usize = 8;

/// The bits that a one-shot epoll entry keeps after it has fired (`EP_PRIVATE_BITS`, fs/eventpoll.c).
const PRIVATE: u32 =
    (libc::EPOLLWAKEUP | libc::EPOLLONESHOT | libc::EPOLLET | libc::EPOLLEXCLUSIVE) as u32;
/// Events of which nearly every file has at least one ready.
const ANYTHING: u32 = (libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLPRI | libc::EPOLLRDHUP) as u32;

/// Creates such a file, or queues its creation. The entries of an epoll set are added later.
pub(crate) fn make(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    match of.kind() {
        FileKind::Eventfd => eventfd(restorer, of),
        FileKind::Signalfd => signalfd(restorer, of),
        FileKind::Timerfd => timerfd(restorer, of),
        FileKind::Inotify => {
            let how = args![libc::IN_CLOEXEC];
            restorer.add(of.id(), |list| {
                let made = list.call("create an inotify instance", libc::SYS_inotify_init1, how);
                finish(restorer, of, list, made, |_, _| ())
            })
        }
        FileKind::Fanotify => fanotify(restorer, of),
        _ => epoll(restorer, of),
    }
}

fn fanotify(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    let one = restorer
        .tree
        .fanotify(of.id())
        .ok_or(VesselError::Incomplete(Kind::Fanotify))?;
    restorer.add(of.id(), |list| {
        let how = args![one.flags.get(), one.event_flags.get()];
        let made = list.call("create a fanotify group", libc::SYS_fanotify_init, how);
        finish(restorer, of, list, made, |_, _| ())
    })
}

fn epoll(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    let polling = restorer.tree.epoll_polling.iter();
    let polling = polling.filter(|one| one.file.get() == of.id());
    let fill = |list: &mut List, made: Call| {
        for one in polling {
            // `struct epoll_params` of include/uapi/linux/eventpoll.h.
            let parameters = list.words(&[u64::from(one.microseconds.get())
                | u64::from(one.budget.get()) << 32
                | u64::from(one.prefer) << 48]);
            let what = "set the busy-poll parameters of an epoll set";
            list.call(what, libc::SYS_ioctl, args![made, EPIOCSPARAMS, parameters]);
        }
    };
    restorer.add(of.id(), |list| {
        let how = args![libc::EPOLL_CLOEXEC];
        let made = list.call("create an epoll set", libc::SYS_epoll_create1, how);
        finish(restorer, of, list, made, fill)
    })
}

/// Appends the calls that move a new file into the fdstore, fill it and set its status flags. Returns the call whose
/// result is the fd.
pub(crate) fn finish(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    list: &mut List,
    made: Call,
    fill: impl FnOnce(&mut List, Call),
) -> Call {
    let lifted = restorer.lift(list, made);
    fill(list, lifted);
    let arguments = args![lifted, libc::F_SETFL, status_flags(of)];
    list.call("set flags", libc::SYS_fcntl, arguments);
    lifted
}

fn eventfd(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    let one = restorer
        .tree
        .eventfd(of.id())
        .ok_or(VesselError::Incomplete(Kind::Eventfd))?;
    let semaphore = one.flags.get() & EVENTFD_SEMAPHORE != 0;
    let how = libc::EFD_CLOEXEC | if semaphore { libc::EFD_SEMAPHORE } else { 0 };
    let fill = |list: &mut List, made: Call| {
        if one.count.get() != 0 {
            let count = list.words(&[one.count.get().min(MAX_COUNT)]);
            let what = "set the counter of an eventfd";
            list.expect(what, libc::SYS_write, args![made, count, 8], 8);
        }
    };
    restorer.add(of.id(), |list| {
        let made = list.call("create an eventfd", libc::SYS_eventfd2, args![0, how]);
        finish(restorer, of, list, made, fill)
    })
}

fn signalfd(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    let one = restorer
        .tree
        .signalfd(of.id())
        .ok_or(VesselError::Incomplete(Kind::Signalfd))?;
    restorer.add(of.id(), |list| {
        let mask = list.words(&[one.mask.get()]);
        let arguments = args![-1, mask, 8, libc::SFD_CLOEXEC];
        let made = list.call("create a signalfd", libc::SYS_signalfd4, arguments);
        finish(restorer, of, list, made, |_, _| ())
    })
}

fn timerfd(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
    let one = restorer
        .tree
        .timerfd(of.id())
        .ok_or(VesselError::Incomplete(Kind::Timerfd))?;
    let mut list = List::new();
    let arguments = args![one.clock.get(), libc::TFD_CLOEXEC];
    let made = list.call("create a timerfd", libc::SYS_timerfd_create, arguments);
    let lifted = finish(restorer, of, &mut list, made, |_, _| ());
    let fd = restorer.restore_helper.run(&list)?.of(lifted) as u32;
    restorer.keep(of.id(), fd);
    set(restorer.restore_helper, fd, one)
}

/// The expiration state of a timerfd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimerState {
    ticks: u64,
    /// 0 if the timer is disarmed.
    expires: i64,
    interval: i64,
}

impl TimerState {
    fn of(timer: &Timerfd) -> Self {
        Self {
            ticks: timer.ticks.get(),
            expires: timer.expires.get(),
            interval: i64::try_from(timer.interval.get()).unwrap_or(i64::MAX),
        }
    }

    /// Advances the state by the expirations up to `now`.
    fn at(self, now: i64) -> Self {
        if self.expires == 0 || self.expires > now {
            return self;
        }
        if self.interval == 0 {
            return Self {
                ticks: self.ticks.saturating_add(1),
                expires: 0,
                ..self
            };
        }
        let times = (now - self.expires) / self.interval + 1;
        Self {
            ticks: self.ticks.saturating_add(times as u64),
            expires: self
                .expires
                .saturating_add(times.saturating_mul(self.interval)),
            ..self
        }
    }
}

/// Arms a timerfd and restores its tick count. `timerfd_settime` clears the count, and `TFD_IOC_SET_TICKS` overwrites
/// expirations since then, so both are repeated until none falls in between.
fn set(restore_helper: &Vessel, fd: u32, timer: &Timerfd) -> Result<(), VesselError> {
    let base = timer
        .expiry_clock()
        .ok_or(VesselError::Incomplete(Kind::Timerfd))?;
    // A relative `CLOCK_REALTIME` timer runs on `CLOCK_MONOTONIC`, and can only be set as relative.
    let is_span = base == CLOCK_MONOTONIC && timer.clock.get() != CLOCK_MONOTONIC;
    let mut how = if is_span { 0 } else { libc::TFD_TIMER_ABSTIME };
    if timer.flags.get() & TIMERFD_CANCEL_ON_SET != 0 {
        how |= libc::TFD_TIMER_CANCEL_ON_SET;
    }
    let mut progress = TimerState::of(timer);
    let mut now = clock::now(restore_helper, base)?;
    for _ in 0..ATTEMPTS {
        progress = progress.at(now);
        let value = match progress.expires {
            0 => 0,
            expires if is_span => (expires - now).max(1),
            expires => expires,
        };
        let mut list = List::new();
        let words = list.words(&clock::itimerspec(progress.interval, value));
        let arguments = args![fd, how, words, 0];
        list.call("set a timerfd", libc::SYS_timerfd_settime, arguments);
        if progress.ticks != 0 {
            let ticks = list.words(&[progress.ticks]);
            let arguments = args![fd, TFD_IOC_SET_TICKS, ticks];
            list.call("set the ticks of a timerfd", libc::SYS_ioctl, arguments);
        }
        restore_helper.run(&list)?;
        if progress.ticks == 0 || progress.expires == 0 {
            // No count was overwritten, or the timer is disarmed.
            return Ok(());
        }
        now = clock::now(restore_helper, base)?;
        if now < progress.expires {
            return Ok(());
        }
    }
    // The timer expires faster than it can be set, so a reader cannot rely on the exact count.
    Ok(())
}

/// Adds the entries of all epoll sets. A signalfd is polled for the process that adds it, so the first process that has the set
/// does this.
pub(crate) fn fill_epoll_sets(tree: &Tree, restore: &mut Restore<'_>) -> Result<(), VesselError> {
    let uses = LazyCell::new(|| tree.uses());
    let mut sets: BTreeMap<u32, Vec<&EpollEntry>> = BTreeMap::new();
    for entry in &tree.epoll_entries {
        sets.entry(entry.file.get()).or_default().push(entry);
    }
    for (id, entries) in sets {
        let Some(first) = uses.descriptors(id).first() else {
            continue;
        };
        let vessel = &restore.vessel(first.place)?.through(first.tid)?;
        let watcher = Watcher {
            vessel,
            store: restore.store,
            set: restore.store.fd_of(id)?,
        };
        // Fired one-shot entries come first: disarming them takes an `epoll_wait`, which must see no other entry.
        let (reported, others): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| has_fired(entry));
        for entry in reported {
            watcher.add_disarmed(entry)?;
        }
        let mut list = List::new();
        for entry in others {
            watcher.add(&mut list, entry, entry.events.get())?;
            if list.len() >= 4096 {
                vessel.run(&std::mem::take(&mut list))?;
            }
        }
        vessel.run(&list)?;
    }
    Ok(())
}

fn has_fired(entry: &EpollEntry) -> bool {
    let events = entry.events.get();
    events & libc::EPOLLONESHOT as u32 != 0 && events & !PRIVATE == 0
}

/// `struct epoll_event`, which is packed.
fn event(entry: &EpollEntry, events: u32) -> Vec<u8> {
    let mut bytes = events.to_le_bytes().to_vec();
    bytes.extend(entry.data.get().to_le_bytes());
    bytes
}

/// Fills one epoll set.
struct Watcher<'a> {
    vessel: &'a Vessel,
    store: &'a FdStore,
    /// The fd of the set.
    set: u32,
}

impl Watcher<'_> {
    /// Adds a one-shot entry in its disarmed state. The kernel adds `EPOLLERR` and `EPOLLHUP` to every mask, so the
    /// entry is made to fire and the event is discarded. A file with no event ready stays armed for errors.
    fn add_disarmed(&self, entry: &EpollEntry) -> Result<(), VesselError> {
        let mut list = List::new();
        let own = entry.events.get();
        self.add(&mut list, entry, own | ANYTHING)?;
        let room = list.room(12);
        let what = "disarm a one-shot epoll entry";
        let waited = list.call(what, libc::SYS_epoll_wait, args![self.set, room, 1, 0]);
        if self.vessel.run(&list)?.of(waited) == 1 {
            return Ok(());
        }
        let mut list = List::new();
        self.control(&mut list, entry, libc::EPOLL_CTL_MOD, own)?;
        self.vessel.run(&list)?;
        Ok(())
    }

    fn add(&self, list: &mut List, entry: &EpollEntry, events: u32) -> Result<(), VesselError> {
        self.control(list, entry, libc::EPOLL_CTL_ADD, events)
    }

    /// Appends an `epoll_ctl`. An entry is keyed by its file and the fd under which it was added, so the file is
    /// temporarily duplicated to that fd.
    fn control(
        &self,
        list: &mut List,
        entry: &EpollEntry,
        operation: i32,
        events: u32,
    ) -> Result<(), VesselError> {
        let fd = entry.fd.get();
        let from = self.store.fd_of(entry.target.get())?;
        let arguments = args![from, fd, libc::O_CLOEXEC];
        list.expect(
            "duplicate a file to a temporary fd",
            libc::SYS_dup3,
            arguments,
            fd.into(),
        );
        let event = list.data(&event(entry, events));
        let what = format!("add fd {fd} to an epoll set");
        let arguments = args![self.set, operation, fd, event];
        list.call(what, libc::SYS_epoll_ctl, arguments);
        list.call("close a temporary fd", libc::SYS_close, args![fd]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expirations_are_counted() {
        let timer = TimerState {
            ticks: 2,
            expires: 1000,
            interval: 300,
        };
        assert_eq!(timer.at(999), timer);
        let next = |ticks, expires| TimerState {
            ticks,
            expires,
            ..timer
        };
        assert_eq!(timer.at(1000), next(3, 1300));
        assert_eq!(timer.at(1299), next(3, 1300));
        assert_eq!(timer.at(1900), next(6, 2200));
        let once = TimerState {
            interval: 0,
            ..timer
        };
        let over = TimerState {
            ticks: 3,
            expires: 0,
            interval: 0,
        };
        assert_eq!(once.at(5000), over);
        assert_eq!(over.at(6000), over);
    }
}
