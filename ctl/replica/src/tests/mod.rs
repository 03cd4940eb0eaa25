// SPDX-License-Identifier: GPL-2.0
//! Replicates real directories over a socket pair. `PMIG_REPLICA_TEST_DIR` chooses their file system.

mod changes;
mod failures;
mod fixture;
mod in_place;
mod protocol;
mod random;
mod snapshot;
