// SPDX-License-Identifier: GPL-2.0

//! Jobs that a user types in an ssh login.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![
super::scenario("java_comes_home: with the lock of its mapped file, and jcmd finds it", "stock_jobs.py java"),
super::scenario("removed_directory_visits: a job keeps its files in a directory that is gone", "stock_jobs.py removed_directory"),
super::scenario("lock_file_comes_home: a script with flock takes the place of its deputy", "stock_jobs.py lock_file"),
super::scenario("shared_lock_stays: the child of a visitor does not take their flock home", "stock_jobs.py shared_lock"),
super::scenario("locks_are_never_free: of any kind, on the way out and home, and if either fails", "stock_jobs.py locks"),
super::scenario("known_pid_names_the_job: also when that runs beside its deputy", "stock_jobs.py known_pid"),
super::scenario("unseen_children_tie_nothing: a pipe that they inherit is never taken for a tie in silence", "stock_jobs.py unseen_children"),
super::scenario("yama_refuses_visitors_by_name: with ptrace_scope=3 on either host", "stock_jobs.py ptrace_scope").spoils(),
]
}
