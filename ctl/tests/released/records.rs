// SPDX-License-Identifier: GPL-2.0
//! Opens the records that release 0.17.0 has stored. The unit tests of their private types include this file.

use pmig_proto::Schema;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// Reads the records in `directory` of both hosts that have `extension`. Asserts that each is written again with all its keys and values.
pub(crate) fn whole<T: Serialize + DeserializeOwned>(directory: &str, extension: &str) -> Vec<T> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released/golden-0.17.0");
    let directories = ["node1", "node2"].map(|host| top.join(host).join(directory));
    let entries = directories
        .iter()
        .filter(|path| path.exists())
        .flat_map(|path| fs::read_dir(path).expect("a directory"));
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let open = |path: std::path::PathBuf| {
        let (name, bytes) = (path.display().to_string(), fs::read(&path).expect("a file"));
        let record: T = Schema(1).parse(&bytes).expect(&name);
        let now = serde_json::to_value(Schema(1).tag(&record)).expect("encoded");
        let mut released: Value = serde_json::from_slice(&bytes).expect("JSON");
        // It told a peer of a feature that all have now, and was only stored along with the rest.
        if let Some(Value::Object(workload)) = released.get_mut("workload") {
            workload.remove("spares_set_aside");
        }
        crate::covers::assert_covers(&name, &now, &released, &[]);
        record
    };
    paths
        .filter(|path| path.extension() == Some(extension.as_ref()))
        .map(open)
        .collect()
}
