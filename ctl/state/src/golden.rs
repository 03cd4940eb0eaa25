// SPDX-License-Identifier: GPL-2.0
//! The files that release 0.2.0 wrote, for tests of private types. `ctl/tests/released` tests the public ones.

use crate::vessels::cleanup_list::decode;
use crate::vessels::cleanup_list::encode;
use crate::vessels::cleanup_list::HostObject;
use serde::de::DeserializeOwned;
use serde::Serialize;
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

/// Asserts that the release's list of this kind holds `objects`, and that they are written with the same keys.
pub(crate) fn assert_released<T: HostObject + Serialize + DeserializeOwned>(objects: &[T]) {
    let name = format!("run/{}77", T::list());
    let read = decode::<T>(Path::new(&name), &bytes(&name)).expect("decoded");
    assert_eq!(format!("{read:?}"), format!("{objects:?}"));
    let line = |object| encode(object).expect("encoded") + "\n";
    let written: String = objects.iter().map(line).collect();
    assert_eq!(written, with_schema(&name, 1));
}
