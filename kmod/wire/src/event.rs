// SPDX-License-Identifier: GPL-2.0
//! eventfd, signalfd, timerfd, epoll, inotify and fanotify. The agent captures and recreates them; the module only
//! lists them.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// `EFD_SEMAPHORE`. A bit of [`Eventfd::flags`].
pub const EVENTFD_SEMAPHORE: u32 = 1;

wire_struct! {
    /// The state of an eventfd.
    pub struct Eventfd, size = 16 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// [`EVENTFD_SEMAPHORE`].
        pub flags: U32,
        /// The count.
        pub count: U64,
    }
}
payload!(Eventfd, Eventfd);

wire_struct! {
    /// The state of a signalfd.
    pub struct Signalfd, size = 16 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// Zero.
        pub reserved: U32,
        /// The signals: bit n is signal n + 1.
        pub mask: U64,
    }
}
payload!(Signalfd, Signalfd, reserved = reserved);

/// `TFD_TIMER_ABSTIME`. A bit of [`Timerfd::flags`].
pub const TIMERFD_ABSOLUTE: u32 = 1;
/// `TFD_TIMER_CANCEL_ON_SET`. A bit of [`Timerfd::flags`].
pub const TIMERFD_CANCEL_ON_SET: u32 = 2;

wire_struct! {
    /// The state of a timerfd.
    pub struct Timerfd, size = 40 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// As `clockid_t`.
        pub clock: U32,
        /// [`TIMERFD_ABSOLUTE`], [`TIMERFD_CANCEL_ON_SET`].
        pub flags: U32,
        /// Zero.
        pub reserved: U32,
        /// Unread expirations.
        pub ticks: U64,
        /// Next expiry in nanoseconds of [`Timerfd::expiry_clock`], in the view of the process; 0 if disarmed.
        pub expires: I64,
        /// The period, nanoseconds; 0 if it expires once.
        pub interval: U64,
    }
}
payload!(Timerfd, Timerfd, reserved = reserved);

/// `CLOCK_REALTIME` of include/uapi/linux/time.h.
pub const CLOCK_REALTIME: u32 = 0;
/// `CLOCK_MONOTONIC`
pub const CLOCK_MONOTONIC: u32 = 1;
/// `CLOCK_BOOTTIME`
pub const CLOCK_BOOTTIME: u32 = 7;
/// `CLOCK_REALTIME_ALARM`
pub const CLOCK_REALTIME_ALARM: u32 = 8;
/// `CLOCK_BOOTTIME_ALARM`
pub const CLOCK_BOOTTIME_ALARM: u32 = 9;

impl Timerfd {
    /// Returns the clock of [`Timerfd::expires`], or `None` if timerfds do not support the clock. A relative
    /// `CLOCK_REALTIME` timer uses `CLOCK_MONOTONIC`, as in the kernel (`hrtimer_setup()`, kernel/time/hrtimer.c).
    pub fn expiry_clock(&self) -> Option<u32> {
        match self.clock.get() {
            CLOCK_REALTIME if self.flags.get() & TIMERFD_ABSOLUTE == 0 => Some(CLOCK_MONOTONIC),
            CLOCK_REALTIME | CLOCK_REALTIME_ALARM => Some(CLOCK_REALTIME),
            CLOCK_BOOTTIME | CLOCK_BOOTTIME_ALARM => Some(CLOCK_BOOTTIME),
            CLOCK_MONOTONIC => Some(CLOCK_MONOTONIC),
            _ => None,
        }
    }
}

wire_struct! {
    /// One entry of an epoll set.
    pub struct EpollEntry, size = 24 {
        /// ID of the epoll set's [`crate::file::File`].
        pub file: U32,
        /// ID of the watched [`crate::file::File`]; 0 if the process has closed all its file descriptors for it.
        pub target: U32,
        /// The fd with which it was added, which may since refer to another file.
        pub fd: U32,
        /// As `epoll_event.events`.
        pub events: U32,
        /// As `epoll_event.data`.
        pub data: U64,
    }
}
payload!(EpollEntry, EpollEntry);

wire_struct! {
    /// Busy poll parameters of an epoll set (`EPIOCSPARAMS`). Absent if the set does not busy poll.
    #[doc(alias = "busy_poll")]
    pub struct EpollPolling, size = 12 {
        /// ID of the epoll set's [`crate::file::File`].
        pub file: U32,
        /// `busy_poll_usecs`
        pub microseconds: U32,
        /// `busy_poll_budget`
        pub budget: U16,
        /// `prefer_busy_poll`: 0 or 1.
        pub prefer: u8,
        /// Zero.
        pub reserved: u8,
    }
}
payload!(EpollPolling, EpollPolling, reserved = reserved);

wire_struct! {
    /// An inotify instance, without its watches. Its next watch descriptor is [`crate::file::File::special`].
    pub struct Inotify, size = 8 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// Bytes of unread events.
        pub waiting: U32,
    }
}
payload!(Inotify, Inotify);

wire_struct! {
    /// One inotify watch. The tail is the watched path from the initial root; empty if none was found.
    pub struct InotifyWatch, size = 16 {
        /// ID of the instance's [`crate::file::File`].
        pub file: U32,
        /// The watch descriptor.
        pub number: U32,
        /// The mask, as for `inotify_add_watch(2)`.
        pub mask: U32,
        /// Type of the watched file, as in `st_mode`; 0 if no path was found.
        pub mode: U32,
    }
}
payload!(InotifyWatch, InotifyWatch, tail = true);

/// Valid bits of a watch mask: all events, `IN_EXCL_UNLINK`, `IN_ONESHOT` (include/uapi/linux/inotify.h).
pub const INOTIFY_MASK: u32 = 0xfff | 1 << 26 | 1 << 31;

wire_struct! {
    /// A fanotify group.
    pub struct Fanotify, size = 16 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// Bytes of unread events.
        pub waiting: U32,
        /// `flags` of `fanotify_init(2)`.
        pub flags: U32,
        /// `event_f_flags` of `fanotify_init(2)`.
        pub event_flags: U32,
    }
}
payload!(Fanotify, Fanotify);

/// The flags that a migratable group may have: `FAN_CLOEXEC`, `FAN_NONBLOCK`, `FAN_UNLIMITED_QUEUE`, `FAN_UNLIMITED_MARKS`,
/// `FAN_REPORT_PIDFD`, `FAN_REPORT_TID`, `FAN_REPORT_FD_ERROR` (include/uapi/linux/fanotify.h).
pub const FANOTIFY_FLAGS: u32 = 1 | 1 << 1 | 1 << 4 | 1 << 5 | 1 << 7 | 1 << 8 | 1 << 13;

wire_struct! {
    /// A fanotify mark. The tail is the marked path from the initial root; empty if none was found, and for mount and file
    /// system marks.
    pub struct FanotifyMark, size = 20 {
        /// ID of the group's [`crate::file::File`].
        pub file: U32,
        /// [`MARK_SURVIVES`], [`MARK_EVICTABLE`], [`MARK_IGNORE`].
        pub flags: U32,
        /// The event mask, as for `fanotify_mark(2)`.
        pub mask: U32,
        /// The ignore mask.
        pub ignored: U32,
        /// Type of the marked file, as in `st_mode`; 0 if no path was found.
        pub mode: U32,
    }
}
payload!(FanotifyMark, FanotifyMark, tail = true);

/// `FAN_MARK_IGNORED_SURV_MODIFY`: the ignore mask survives modification of the file.
pub const MARK_SURVIVES: u32 = 1 << 6;
/// `FAN_MARK_EVICTABLE`: the mark may be evicted with the inode.
pub const MARK_EVICTABLE: u32 = 1 << 9;
/// `FAN_MARK_IGNORE`: the ignore mask applies to directories and their children only if it says so.
pub const MARK_IGNORE: u32 = 1 << 10;
