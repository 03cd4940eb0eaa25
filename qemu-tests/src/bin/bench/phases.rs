// SPDX-License-Identifier: GPL-2.0

//! The phases of several migrations.

use anyhow::Result;
use qemu_tests::counted::phase;
use serde_json::Value;

use crate::statistics::median;

/// The names of phases with their seconds, in order.
pub(crate) type Phases = Vec<(String, f64)>;

/// Returns the median time of each phase in `reports`, which `pmigctl migrate --json` has printed.
pub(crate) fn medians(reports: &[&Value]) -> Result<Phases> {
    let first = reports
        .first()
        .and_then(|report| report["phases"].as_array());
    let names = first.into_iter().flatten();
    let of = |name: &str| {
        let times = reports.iter().map(|report| phase(report, name));
        Ok((name.to_owned(), median(&times.collect::<Result<Vec<_>>>()?)))
    };
    names
        .filter_map(|entry| entry["phase"].as_str())
        .map(of)
        .collect()
}
