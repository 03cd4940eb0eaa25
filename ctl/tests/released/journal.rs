// SPDX-License-Identifier: GPL-2.0
//! The journal of commit decisions.

use crate::golden;
use crate::samples::id;
use pmig_agent::journal::Entry;
use pmig_agent::journal::Journal;
use pmig_core::commit::State;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::JournalId;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use std::fs;

/// One entry for each state. The first three are unfinished.
pub(crate) fn entries() -> Vec<(MigrationId, Entry)> {
    let states = [
        (Role::Source, State::Committed),
        (Role::Destination, State::Ready),
        (Role::Destination, State::Running),
        (Role::Source, State::Aborted),
        (Role::Source, State::Done),
        (Role::Destination, State::Released),
    ];
    let entry = |(role, state)| Entry {
        role,
        state,
        pid: 1001,
        peer: PeerAddress {
            host: "node2".into(),
            port: 7001,
        },
        peer_journal: JournalId(u64::MAX - 1),
    };
    (1..).map(id).zip(states.map(entry)).collect()
}

#[test]
fn its_decisions_are_read() {
    let state = golden::copy("state");
    let journal = Journal::open(state.path()).expect("opened");
    assert_eq!(journal.entries(), entries()[..3]);
    let id = format!("\"journal\":{}}}", journal.id().0);
    assert!(golden::text("state/journal").contains(&id));
}

#[test]
fn the_same_decisions_give_the_same_bytes() {
    let released = golden::text("state/journal");
    let state = tempfile::tempdir().expect("a directory");
    let path = state.path().join("journal");
    // The first line has the random ID.
    let first = released.split_inclusive('\n').next().expect("a line");
    fs::write(&path, first).expect("written");
    let journal = Journal::open(state.path()).expect("opened");
    for (migration, entry) in entries() {
        journal.write(migration, entry).expect("written");
    }
    // Earlier releases drop the padding as a torn line.
    assert_eq!(
        fs::read_to_string(path)
            .expect("read")
            .trim_end_matches('\0'),
        released
    );
}
