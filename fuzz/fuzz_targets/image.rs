// SPDX-License-Identifier: GPL-2.0
//! Descriptions of processes, as the agent reads them. What is accepted stays the same when it is written and read again.
#![no_main]

use pmig_files::blocks::BlockRequest;
use pmig_image::tree::Tree;
use pmig_resources::codec::tree::TreeCodec;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| check(bytes));

fn check(bytes: &[u8]) {
    let _ = BlockRequest::from_records(bytes);
    let Ok(tree) = Tree::from_records(bytes) else {
        return;
    };
    // Of one that ends only the first record is written.
    if !tree.processes.iter().all(|one| one.is_alive()) {
        return assert!(tree.require_complete().is_err(), "it would be built");
    }
    let again = Tree::from_records(&tree.to_records()).expect("what was written can be read");
    assert!(again.to_records() == tree.to_records(), "it has changed");
    if tree.require_complete().is_ok() {
        let uses = tree.uses();
        for place in 0..tree.processes.len() {
            tree.restore_records(place, &uses, Some, Some, &[]);
        }
    }
}
