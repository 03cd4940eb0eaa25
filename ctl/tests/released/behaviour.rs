// SPDX-License-Identifier: GPL-2.0
//! The behaviour of released functions that have been superseded.

use pmig_ctl::capture::Watched;
use std::fs::File;

/// The descriptor must not be taken for a write tracker, and no page may count as sent.
#[test]
fn watched_new_leaves_all_pages_for_the_freeze() {
    let descriptor = File::open("/dev/null").expect("opened").into();
    let mut watched = Watched::new(std::process::id(), Some(descriptor), &[]).expect("created");
    assert!(watched.advance().is_empty());
    assert!(watched.finish().is_empty());
}
