// SPDX-License-Identifier: GPL-2.0
//! The files that release 0.3.0 wrote, for tests of private types. `ctl/tests/released` tests the public ones.

use crate::covers;
use pmig_proto::Schema;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::path::PathBuf;

pub(crate) fn path(name: &str) -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.join("../tests/released/golden-0.3.0").join(name)
}

pub(crate) fn bytes(name: &str) -> Vec<u8> {
    fs::read(path(name)).expect(name)
}

/// Asserts that `now` has every key and value of the file `name`.
pub(crate) fn assert_covers(name: &str, now: &impl Serialize) {
    // Through text, so that an `f32` has the digits that it has in a file.
    let now = serde_json::to_vec(now).expect("encoded");
    let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
    covers::assert_covers(name, &parse(&now), &parse(&bytes(name)), &[]);
}

/// Reads a record, and asserts that it is written again with all its keys and values.
pub(crate) fn whole<T: Serialize + DeserializeOwned>(name: &str) -> T {
    let record = Schema(1).parse(&bytes(name)).expect(name);
    assert_covers(name, &Schema(1).tag(&record));
    record
}
