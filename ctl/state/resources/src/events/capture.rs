// SPDX-License-Identifier: GPL-2.0
//! Captures eventfds, signalfds, timerfds and epoll instances from `/proc/PID/fdinfo`
//! (Documentation/filesystems/proc.rst).

use pmig_compat::facts::HostClocks;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::fdtable::Holder;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::field;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::Eventfd;
use pmig_wire::event::Signalfd;
use pmig_wire::event::Timerfd;
use pmig_wire::event::CLOCK_BOOTTIME;
use pmig_wire::event::CLOCK_MONOTONIC;
use pmig_wire::event::EVENTFD_SEMAPHORE;
use pmig_wire::event::TIMERFD_ABSOLUTE;
use pmig_wire::event::TIMERFD_CANCEL_ON_SET;
use pmig_wire::file::Descriptor;
use pmig_wire::file::FileKind;
use pmig_wire::process::Clocks;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::fs;
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;
use zerocopy::FromZeros;

/// Time within which a due timer fires and increments its tick count.
const DUE: Duration = Duration::from_millis(2);
/// Maximum number of reads of a periodic timer that keeps expiring meanwhile.
const MAX_READS: usize = 5;

/// `st_dev` and `st_ino`.
type Inode = (u64, u64);

/// Captures the eventfds, signalfds, timerfds and epoll instances.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let mut found = Found::new(tree, capture_mode);
    let mut idle = Vec::new();
    for (of, holder) in found.files() {
        match found.describe(of, holder) {
            Ok(true) => {}
            Ok(false) => idle.push((of, holder)),
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    if capture_mode == CaptureMode::Frozen && !idle.is_empty() {
        // A timer that appears disarmed may be expiring right now.
        thread::sleep(DUE);
    }
    for (of, holder) in idle {
        match found.timerfd(of, holder) {
            Ok(timer) => found.timerfds.push(timer),
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    let Found {
        eventfds,
        signalfds,
        timerfds,
        epoll_entries,
        ..
    } = found;
    tree.eventfds = eventfds;
    tree.signalfds = signalfds;
    tree.timerfds = timerfds;
    tree.epoll_entries = epoll_entries;
    Ok(())
}

/// Reads the fdinfo of a file descriptor.
fn fdinfo(holder: Holder<'_>) -> Result<String, CaptureError> {
    let (tid, fd) = holder.name();
    let path = procfs::path::fdinfo(tid, fd);
    procfs::read_to_string(&path).map_err(io(format!("read {path}")))
}

fn unknown(holder: Holder<'_>, text: &str) -> CaptureError {
    let fd = holder.fd();
    let text = format!("cannot parse the fdinfo of file descriptor {fd}: {text:?}");
    CaptureError::Lost(text)
}

/// The records captured so far.
struct Found<'a> {
    tree: &'a Tree,
    capture_mode: CaptureMode,
    eventfds: Vec<Eventfd>,
    signalfds: Vec<Signalfd>,
    timerfds: Vec<Timerfd>,
    epoll_entries: Vec<EpollEntry>,
    /// Open files by inode number, each with its first file descriptor.
    inodes: HashMap<u64, Vec<(u32, Holder<'a>)>>,
}

impl<'a> Found<'a> {
    fn new(tree: &'a Tree, capture_mode: CaptureMode) -> Self {
        let uses = LazyCell::new(|| tree.uses());
        let mut inodes: HashMap<u64, Vec<(u32, Holder<'a>)>> = HashMap::new();
        for of in &tree.files {
            if let Some(holder) = uses.descriptors(of.id()).first() {
                let same = inodes.entry(of.file.inode.get()).or_default();
                same.push((of.id(), *holder));
            }
        }
        Self {
            tree,
            capture_mode,
            inodes,
            eventfds: Vec::new(),
            signalfds: Vec::new(),
            timerfds: Vec::new(),
            epoll_entries: Vec::new(),
        }
    }

    /// Returns the open files to capture, each with its first file descriptor.
    fn files(&self) -> Vec<(&'a OpenFile, Holder<'a>)> {
        let kinds = [
            FileKind::Eventfd,
            FileKind::Signalfd,
            FileKind::Timerfd,
            FileKind::Epoll,
        ];
        let uses = LazyCell::new(|| self.tree.uses());
        let waits = |of: &&OpenFile| kinds.contains(&of.kind());
        let first = |of: &'a OpenFile| Some((of, *uses.descriptors(of.id()).first()?));
        self.tree
            .files
            .iter()
            .filter(waits)
            .filter_map(first)
            .collect()
    }

    /// Captures one file. Returns false for a timer that may be expiring right now.
    fn describe(&mut self, of: &'a OpenFile, holder: Holder<'a>) -> Result<bool, CaptureError> {
        let unknown = |text: &str| unknown(holder, text);
        match of.kind() {
            FileKind::Timerfd => {
                let timer = self.timerfd(of, holder)?;
                if timer.expires.get() == 0 && timer.ticks.get() == 0 {
                    return Ok(false);
                }
                self.timerfds.push(timer);
            }
            FileKind::Eventfd => {
                let text = fdinfo(holder)?;
                let mut one = eventfd(&text).ok_or_else(|| unknown(&text))?;
                one.file.set(of.id());
                self.eventfds.push(one);
            }
            FileKind::Signalfd => {
                let text = fdinfo(holder)?;
                let mut one = signalfd(&text).ok_or_else(|| unknown(&text))?;
                one.file.set(of.id());
                self.signalfds.push(one);
            }
            _ => {
                let text = fdinfo(holder)?;
                let entries = epoll(&text).ok_or_else(|| unknown(&text))?;
                self.epoll(of, holder, entries)?;
            }
        }
        Ok(true)
    }

    fn timerfd(&self, of: &OpenFile, holder: Holder<'_>) -> Result<Timerfd, CaptureError> {
        let fd = holder.fd();
        let mut reads = 0;
        loop {
            let text = fdinfo(holder)?;
            // Read the clocks after the timer, so that the restored timer may expire slightly late but never early.
            let now = HostClocks::now().map_err(|error| CaptureError::Lost(error.to_string()))?;
            let (mut timer, left) = timerfd(&text).ok_or_else(|| unknown(holder, &text))?;
            reads += 1;
            timer.file.set(of.id());
            // A disarmed timer may have an interval too, but has no ticks.
            let waits = left == 0 && timer.interval.get() != 0 && timer.ticks.get() != 0;
            if waits && self.capture_mode == CaptureMode::Frozen && reads < MAX_READS {
                // An expired periodic timer is rearmed only when it is read or queried.
                let copy = process::copy_descriptor(holder.name());
                let copy = copy.map_err(io(format!("duplicate file descriptor {fd}")))?;
                file::settle_timer(copy.as_fd()).map_err(io(format!("query timerfd {fd}")))?;
                continue;
            }
            if left != 0 || waits {
                let image = self.tree.processes.get(holder.place);
                let image = image.ok_or_else(|| unknown(holder, &text))?;
                let now = in_time_namespace(&now, &image.clocks, timer.expiry_clock());
                timer.expires.set(now.saturating_add(left).max(1));
            }
            return Ok(timer);
        }
    }

    fn epoll(
        &mut self,
        of: &OpenFile,
        set: Holder<'a>,
        entries: Vec<(EpollEntry, Inode)>,
    ) -> Result<(), CaptureError> {
        // Several files may have been added under the same fd; `KCMP_EPOLL_TFD` tells them apart by index.
        let mut counts: HashMap<u32, u32> = HashMap::new();
        for (mut entry, inode) in entries {
            let fd = entry.fd.get();
            let count = counts.entry(fd).or_default();
            let target = self.target(set, fd, *count, inode)?;
            if target == 0 && self.capture_mode == CaptureMode::Running && is_fresh(set, fd, *count)
            {
                continue;
            }
            *count += 1;
            entry.file.set(of.id());
            entry.target.set(target);
            self.epoll_entries.push(entry);
        }
        Ok(())
    }

    /// Returns the ID of the file that an epoll entry watches, or 0 if no file descriptor refers to it. The inode alone
    /// does not identify it, because anonymous files share one.
    fn target(
        &self,
        set: Holder<'a>,
        fd: u32,
        index: u32,
        (device, inode): Inode,
    ) -> Result<u32, CaptureError> {
        let watches = |candidate: Holder<'_>| {
            let is_closed = || {
                let (tid, fd) = candidate.name();
                fs::symlink_metadata(procfs::path::fd(tid, fd)).is_err()
            };
            match process::epoll_watches(set.name(), fd, index, candidate.name()) {
                // A running process has closed the candidate fd.
                Err(error) if error.raw_os_error() == Some(libc::EBADF) && is_closed() => Ok(false),
                result => {
                    let what = format!(
                        "find the file that epoll instance {} watches as fd {fd}",
                        set.fd()
                    );
                    result.map_err(io(what))
                }
            }
        };
        // Usually the holder of the epoll instance still has the file under the fd that it was added as.
        let image = self.tree.processes.get(set.place);
        let same = image.and_then(|image| image.descriptor(set.tid, fd));
        // A running process may have another file there by now.
        let is_recorded = |one: &&Descriptor| {
            let of = self.tree.file(one.file.get());
            self.capture_mode == CaptureMode::Frozen || of.is_some_and(|of| of.file.inode == inode)
        };
        if let Some(descriptor) = same.filter(is_recorded) {
            // A socket has one open file. `KCMP_EPOLL_TFD` would walk the whole set for each entry.
            let is_that_socket = self.tree.file(descriptor.file.get()).is_some_and(|of| {
                of.kind() == FileKind::Socket && of.file.inode == inode && of.file.device == device
            });
            if is_that_socket || watches(Holder { descriptor, ..set })? {
                return Ok(descriptor.file.get());
            }
        }
        for (file, holder) in self.inodes.get(&inode).into_iter().flatten() {
            if watches(*holder)? {
                return Ok(*file);
            }
        }
        Ok(0)
    }
}

/// Returns whether an entry watches a file that was opened after the process was inspected, or has been removed since.
fn is_fresh(set: Holder<'_>, fd: u32, index: u32) -> bool {
    match process::epoll_watches(set.name(), fd, index, (set.host_tid, fd)) {
        Ok(watches) => watches,
        Err(error) => error.raw_os_error() == Some(libc::ENOENT),
    }
}

/// Returns the time of `clock` in the time namespace of the process.
fn in_time_namespace(now: &HostClocks, offsets: &Clocks, clock: Option<u32>) -> i64 {
    match clock {
        Some(CLOCK_MONOTONIC) => now.monotonic.saturating_add(offsets.monotonic_offset.get()),
        Some(CLOCK_BOOTTIME) => now.boottime.saturating_add(offsets.boottime_offset.get()),
        _ => now.realtime,
    }
}

fn eventfd(text: &str) -> Option<Eventfd> {
    let mut one = Eventfd::new_zeroed();
    let count = field(text, "eventfd-count:")?;
    one.count.set(u64::from_str_radix(count, 16).ok()?);
    match field(text, "eventfd-semaphore:")? {
        "0" => {}
        "1" => one.flags.set(EVENTFD_SEMAPHORE),
        _ => return None,
    }
    Some(one)
}

fn signalfd(text: &str) -> Option<Signalfd> {
    let mut one = Signalfd::new_zeroed();
    let mask = field(text, "sigmask:")?;
    one.mask.set(u64::from_str_radix(mask, 16).ok()?);
    Some(one)
}

/// Parses a timerfd. Also returns the nanoseconds until it expires; 0 if it is disarmed or has expired.
fn timerfd(text: &str) -> Option<(Timerfd, i64)> {
    let mut timer = Timerfd::new_zeroed();
    timer.clock.set(field(text, "clockid:")?.parse().ok()?);
    timer.ticks.set(field(text, "ticks:")?.parse().ok()?);
    let flags = u32::from_str_radix(field(text, "settime flags:")?, 8).ok()?;
    let known = [
        (libc::TFD_TIMER_ABSTIME, TIMERFD_ABSOLUTE),
        (libc::TFD_TIMER_CANCEL_ON_SET, TIMERFD_CANCEL_ON_SET),
    ];
    let set = known
        .iter()
        .filter(|(kernel, _)| flags & *kernel as u32 != 0);
    timer.flags.set(set.fold(0, |sum, (_, ours)| sum | ours));
    let interval = span(field(text, "it_interval:")?)?;
    timer.interval.set(interval.try_into().ok()?);
    Some((timer, span(field(text, "it_value:")?)?))
}

/// Parses `(seconds, nanoseconds)` into nanoseconds.
fn span(text: &str) -> Option<i64> {
    let (seconds, nanoseconds) = text
        .strip_prefix('(')?
        .strip_suffix(')')?
        .split_once(", ")?;
    let seconds: i64 = seconds.parse().ok()?;
    let nanoseconds: i64 = nanoseconds.parse().ok()?;
    seconds.checked_mul(1_000_000_000)?.checked_add(nanoseconds)
}

/// Parses the entries of an epoll instance, each with the inode number of its target.
fn epoll(text: &str) -> Option<Vec<(EpollEntry, Inode)>> {
    let of_line = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let mut next = |name: &str, base: u32| {
            let value = (words.next()? == name).then(|| words.next())??;
            u64::from_str_radix(value, base).ok()
        };
        let mut entry = EpollEntry::new_zeroed();
        entry.fd.set(next("tfd:", 10)?.try_into().ok()?);
        entry.events.set(next("events:", 16)?.try_into().ok()?);
        entry.data.set(next("data:", 16)?);
        let mut number = |name: &str| {
            u64::from_str_radix(words.find_map(|word| word.strip_prefix(name))?, 16).ok()
        };
        let (inode, device) = (number("ino:")?, number("sdev:")?);
        // The kernel's own encoding (include/linux/kdev_t.h).
        let device = nix::sys::stat::makedev(device >> 20, device & 0xfffff);
        Some((entry, (device, inode)))
    };
    text.lines()
        .filter(|line| line.starts_with("tfd:"))
        .map(of_line)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "pos:\t0\nflags:\t02004002\nmnt_id:\t16\nino:\t53\n";

    fn shown(rest: &str) -> String {
        format!("{HEAD}{rest}")
    }

    #[test]
    fn eventfds_are_read() {
        let text = "eventfd-count:               1f\neventfd-id: 4\neventfd-semaphore: 1\n";
        let one = eventfd(&shown(text)).expect("readable");
        assert_eq!((one.count.get(), one.flags.get()), (31, EVENTFD_SEMAPHORE));
        assert_eq!(eventfd(HEAD), None);
    }

    #[test]
    fn signalfds_are_read() {
        let one = signalfd(&shown("sigmask:\t8000000000000200\n")).expect("readable");
        assert_eq!(one.mask.get(), 1 << 63 | 1 << 9);
    }

    #[test]
    fn timers_are_read() {
        let text =
            "clockid: 0\nticks: 3\nsettime flags: 03\nit_value: (2, 5)\nit_interval: (0, 7)\n";
        let (timer, left) = timerfd(&shown(text)).expect("readable");
        assert_eq!((timer.clock.get(), timer.ticks.get()), (0, 3));
        assert_eq!(timer.flags.get(), TIMERFD_ABSOLUTE | TIMERFD_CANCEL_ON_SET);
        assert_eq!((left, timer.interval.get()), (2_000_000_005, 7));
        assert!(timerfd(&shown("clockid: 0\n")).is_none());
    }

    #[test]
    fn epoll_entries_are_parsed() {
        let text = "tfd:        5 events:       19 data:                5  pos:0 ino:61af sdev:7\n\
                    tfd:       17 events: 80000001 data: ffffffffffffffff  pos:0 ino:61af sdev:7\n";
        let entries = epoll(&shown(text)).expect("readable");
        let words = |(entry, inode): &(EpollEntry, Inode)| {
            (entry.fd.get(), entry.events.get(), entry.data.get(), *inode)
        };
        let words: Vec<_> = entries.iter().map(words).collect();
        let inode = (7, 0x61af);
        assert_eq!(
            words,
            [(5, 0x19, 5, inode), (17, 0x8000_0001, u64::MAX, inode)]
        );
        assert_eq!(epoll(&shown("tfd: x\n")), None);
        assert_eq!(epoll(HEAD), Some(Vec::new()));
    }
}
