// SPDX-License-Identifier: GPL-2.0
//! Examples for usage errors about values.

use clap::builder::StyledStr;
use clap::error::ContextKind;
use clap::error::ContextValue;
use clap::error::ErrorKind;

/// Valid values, by the placeholder that the help shows.
const EXAMPLES: [(&str, &str); 11] = [
    ("<LABEL>", "gpu or rack=2"),
    ("<TIME>", "30s, 1.5min or 1h30min"),
    ("<RATE>", "50MB or 1.5GiB"),
    ("<PORT>", "7788"),
    ("<ADDRESS>", "192.0.2.5 or 2001:db8::5"),
    ("<ADDRESS:PORT>", "0.0.0.0:7788 or [::]:7788"),
    ("<N>", "4"),
    ("<PERCENT>", "25"),
    ("<PID>", "4711"),
    ("<TARGET>", "4711, nginx.service or container:web"),
    (
        "<INVITATION>",
        "the last word that `pmigctl trust invite` prints",
    ),
];

/// Adds an example to an error about a value that does not parse.
pub(crate) fn with_example(mut error: clap::Error) -> clap::Error {
    if error.kind() != ErrorKind::ValueValidation {
        return error;
    }
    let argument = error.get(ContextKind::InvalidArg);
    let argument = argument.map(ToString::to_string).unwrap_or_default();
    if let Some((_, example)) = EXAMPLES.iter().find(|(name, _)| argument.contains(name)) {
        let tip = StyledStr::from(format!("for example {example}"));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}
