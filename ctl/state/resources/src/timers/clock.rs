// SPDX-License-Identifier: GPL-2.0
//! Reads clocks inside a vessel, and encodes times for system calls.

use pmig_host::error::VesselError;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;

/// Nanoseconds per second.
const SECOND: i64 = 1_000_000_000;
/// Nanoseconds per microsecond.
const MICROSECOND: i64 = 1_000;

/// Reads a clock in the vessel, in nanoseconds.
pub(crate) fn now(vessel: &Vessel, clock: u32) -> Result<i64, VesselError> {
    let mut list = List::new();
    let room = list.room(16);
    let arguments = args![clock, room];
    list.call("read the clock", libc::SYS_clock_gettime, arguments);
    let [seconds, nanoseconds] = pair(vessel.run(&list)?.bytes(room, 16));
    Ok(seconds.saturating_mul(SECOND).saturating_add(nanoseconds))
}

/// Decodes two 64-bit integers.
pub(crate) fn pair(bytes: &[u8]) -> [i64; 2] {
    let mut words = bytes.as_chunks().0.iter().copied().map(i64::from_le_bytes);
    [words.next().unwrap_or(0), words.next().unwrap_or(0)]
}

/// Encodes a `struct itimerspec`.
pub(crate) fn itimerspec(interval: i64, value: i64) -> [u64; 4] {
    let words = |time: i64| ((time / SECOND) as u64, (time % SECOND) as u64);
    let ((a, b), (c, d)) = (words(interval), words(value));
    [a, b, c, d]
}

/// Encodes a `struct itimerval`, rounding up to whole microseconds.
pub(crate) fn itimerval(interval: i64, value: i64) -> [u64; 4] {
    let words = |time: i64| {
        let time = time.saturating_add(MICROSECOND - 1) / MICROSECOND * MICROSECOND;
        ((time / SECOND) as u64, (time % SECOND / MICROSECOND) as u64)
    };
    let ((a, b), (c, d)) = (words(interval), words(value));
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_encoded() {
        assert_eq!(itimerspec(2_000_000_003, 5), [2, 3, 0, 5]);
        assert_eq!(itimerval(2_000_003_000, 1), [2, 3, 0, 1]);
        assert_eq!(itimerval(0, 999_999_999), [0, 0, 1, 0]);
    }
}
