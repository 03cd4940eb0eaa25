// SPDX-License-Identifier: GPL-2.0
//! The files that release 0.2.0 wrote, for tests of private types. `ctl/tests/released` tests the public ones.

use std::fs;
use std::path::Path;

pub(crate) fn bytes(name: &str) -> Vec<u8> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    fs::read(package.join("../tests/released/golden").join(name)).expect(name)
}

/// Returns a file of flat JSON objects, with `schema` as the first key of each.
pub(crate) fn with_schema(name: &str, schema: u32) -> String {
    let text = String::from_utf8(bytes(name)).expect("UTF-8");
    text.replace('{', &format!("{{\"schema\":{schema},"))
}
