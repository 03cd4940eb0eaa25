// SPDX-License-Identifier: GPL-2.0
//! Chooses how much to fetch for a page fault. With random access, a thread would wait for more than it needs.

use crate::postcopy::request::MAX_REQUEST;
use pmig_wire::PAGE_SIZE;
use std::collections::VecDeque;
use std::ops::Range;

/// A fault this close to an earlier window continues it.
const NEAR: u64 = 64 << 10;
/// The second window of a stream is small, since a random fault may be near by chance.
const MIN_WINDOW: u64 = 16 << 10;
/// How many access streams are followed.
const STREAMS: usize = 16;

/// The last window of each access stream, with the index of its address space; the most recent first.
#[derive(Debug, Default)]
pub(super) struct Readahead(VecDeque<(usize, Range<u64>)>);

impl Readahead {
    /// Returns the window for a fault on the page at `address`. It doubles along the direction of access.
    pub(super) fn window(&mut self, memory: usize, address: u64) -> Range<u64> {
        let page = address..address + PAGE_SIZE;
        let is_near = |(of, last): &(usize, Range<u64>)| {
            *of == memory && (last.start.saturating_sub(NEAR)..last.end + NEAR).contains(&address)
        };
        let last = self
            .0
            .iter()
            .position(is_near)
            .and_then(|index| self.0.remove(index));
        let size = |last: &Range<u64>| (2 * (last.end - last.start)).clamp(MIN_WINDOW, MAX_REQUEST);
        let window = match last {
            Some((_, last)) if address >= last.end => address..address + size(&last),
            Some((_, last)) if address < last.start => {
                page.end.saturating_sub(size(&last))..page.end
            }
            Some((_, last)) => last,
            None => page,
        };
        self.0.truncate(STREAMS - 1);
        self.0.push_front((memory, window.clone()));
        window
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_grow_along_each_stream_and_not_for_random_faults() {
        let mut readahead = Readahead::default();
        let (mut up, mut down, mut sizes) = (1 << 30, 1 << 40, Vec::new());
        for random in 1..=9 {
            let windows = [up, down, random << 32].map(|address| readahead.window(0, address));
            assert_eq!((windows[0].start, windows[1].end), (up, down + PAGE_SIZE));
            (up, down) = (windows[0].end, windows[1].start - PAGE_SIZE);
            sizes.push(windows.map(|window| (window.end - window.start) >> 10));
        }
        assert_eq!(
            sizes,
            [4, 16, 32, 64, 128, 256, 512, 1024, 1024].map(|size| [size, size, 4])
        );
    }
}
