// SPDX-License-Identifier: GPL-2.0
//! Spreads work on the processes of a tree over the CPUs.
//!
//! The workers are scoped threads and not a pool, because they must be in the namespaces of their caller.

use std::cell::Cell;
use std::panic::resume_unwind;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::LazyLock;
use std::thread;

/// The maximum number of workers, including the caller.
pub const MAX_WORKERS: usize = 8;
/// Fewer items do not pay for a thread.
const ITEMS_PER_WORKER: usize = 3;

static CPUS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));

thread_local! {
    static WORKER: Cell<usize> = const { Cell::new(0) };
}

/// Returns the number of the calling worker, below [`MAX_WORKERS`]. It is 0 outside of [`map`].
pub fn worker() -> usize {
    WORKER.get()
}

/// Applies `work` to each item, and returns the results in order. Calls must not be nested.
pub fn map<'a, T: Sync, R: Send>(items: &'a [T], work: impl Fn(&'a T) -> R + Sync) -> Vec<R> {
    map_with((items.len() / ITEMS_PER_WORKER).min(*CPUS), items, work)
}

/// Like [`map`] for work that waits for a disk or a server, and so needs no CPU of its own.
pub fn map_blocking<'a, T: Sync, R: Send>(
    items: &'a [T],
    work: impl Fn(&'a T) -> R + Sync,
) -> Vec<R> {
    map_with(items.len() / ITEMS_PER_WORKER, items, work)
}

/// Like [`map_blocking`], with a worker for each item.
pub fn map_each<'a, T: Sync, R: Send>(items: &'a [T], work: impl Fn(&'a T) -> R + Sync) -> Vec<R> {
    map_with(items.len(), items, work)
}

fn map_with<'a, T: Sync, R: Send>(
    workers: usize,
    items: &'a [T],
    work: impl Fn(&'a T) -> R + Sync,
) -> Vec<R> {
    if workers < 2 {
        return items.iter().map(work).collect();
    }
    let next = AtomicUsize::new(0);
    let take = || {
        let index = next.fetch_add(1, Ordering::Relaxed);
        Some((index, work(items.get(index)?)))
    };
    let run = |worker| {
        WORKER.set(worker);
        std::iter::from_fn(take).collect::<Vec<_>>()
    };
    let mut results = thread::scope(|scope| {
        // The others do the share of a thread that cannot be spawned.
        let spawn = |worker| {
            thread::Builder::new()
                .spawn_scoped(scope, move || run(worker))
                .ok()
        };
        let threads: Vec<_> = (1..workers.min(MAX_WORKERS)).filter_map(spawn).collect();
        let mut results = run(0);
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        results
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Ends a log in another thread, so that a frozen process does not wait for it.
pub fn in_background<T: Send + 'static>(log: Option<T>, end: fn(T)) {
    if let Some(log) = log {
        // If the thread cannot be spawned, the log is dropped here.
        let _ = thread::Builder::new().spawn(move || end(log));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::sync::Barrier;

    #[test]
    fn workers_run_at_once_under_distinct_numbers_and_keep_the_order() {
        let all_busy = Barrier::new(3);
        let results = map_with(3, &[1, 2, 3, 4, 5, 6], |item| {
            all_busy.wait();
            (item * 10, worker())
        });
        let (results, workers): (Vec<_>, BTreeSet<_>) = results.into_iter().unzip();
        assert_eq!(results, [10, 20, 30, 40, 50, 60]);
        assert_eq!(workers, [0, 1, 2].into());
    }
}
