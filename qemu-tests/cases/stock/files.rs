// SPDX-License-Identifier: GPL-2.0

//! A job's writes, its listings of directories, and the files that it must not get.

use super::scenario;
use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "copied_files_have_every_write: into holes, preallocated space and a short-lived mapping",
            "stock_files.py writes",
        ),
        scenario(
            "listing_has_each_name_once: a visitor goes on with it, out and home, and an emigrant is refused",
            "stock_files.py half_listed",
        ),
        scenario(
            "equal_size_and_mtime_prove_nothing: a file with other contents is refused",
            "stock_files.py same_mtime",
        ),
        scenario(
            "visitor_keeps_sqlite_locks_and_watches: a later connection sees the lock, and watches on /usr and /etc come home",
            "stock_files.py visitors_state",
        ),
        scenario(
            "listings_stay_right: a job that lists directories and starts Python all the time moves 4 times",
            "stock_files.py listings 4",
        ),
        scenario("listings_stay_right_for_long: it moves 30 times", "stock_files.py listings 30")
            .thorough()
            .timeout(1800),
        scenario(
            "damage_is_found_before_the_job_runs: and the intact checkpoint then restores",
            "stock_files.py damaged",
        ),
        scenario(
            "severed_paths_fail: a visitor never gets the destination's files",
            "stock_files.py severed",
        ),
    ]
}
