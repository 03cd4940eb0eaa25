// SPDX-License-Identifier: GPL-2.0
//! Error messages for the configuration file: the line, what is wrong with it, and a valid example.

use pmig_proto::printable;

/// How many characters of a line are quoted.
const MAX_QUOTED: usize = 100;

/// The expected type of each setting, with an example: by key, or by table where the keys are free-form.
const FORMS: [(&str, &str, &str); 21] = [
    (
        "labels",
        "a list of labels",
        r#"labels = ["gpu", "rack=2"]"#,
    ),
    ("where", "a list of labels", r#"where = ["batch"]"#),
    (
        "metrics",
        "an address and a port",
        r#"metrics = "[::]:9788""#,
    ),
    (
        "cgroups",
        "a list of cgroups",
        r#"cgroups = ["/batch.slice"]"#,
    ),
    ("units", "a list of units", r#"units = ["render.service"]"#),
    (
        "min-available-percent",
        "a whole number",
        "min-available-percent = 10",
    ),
    ("max-load", "a number", "max-load = 0.5"),
    ("keep-set-aside", "a time", r#"keep-set-aside = "7d""#),
    ("idle", "a time", r#"idle = "15min""#),
    ("nodes", "a list of hosts", r#"nodes = ["node2", "node3"]"#),
    ("users", "a list of users", r#"users = ["alice"]"#),
    ("max-memory", "a size", r#"max-memory = "16 GiB""#),
    ("max-processes", "a whole number", "max-processes = 500"),
    ("max-threads", "a whole number", "max-threads = 10000"),
    ("max-at-once", "a whole number", "max-at-once = 2"),
    ("max-per-minute", "a whole number", "max-per-minute = 120"),
    (
        "[addresses",
        "a list of IP addresses",
        r#""redis-server.service" = ["192.0.2.5"]"#,
    ),
    (
        "[copy-dirs",
        "a list of absolute paths",
        r#""nginx.service" = ["/srv/uploads"]"#,
    ),
    (
        "[leave-dirs",
        "a list of absolute paths",
        r#""container:web" = ["/srv/cache"]"#,
    ),
    ("[users", "a list of hosts", r#""@batch" = ["node2"]"#),
    (
        "[peers",
        "a table for each node",
        r#"[peers."node2.example.org"]"#,
    ),
];

/// Describes an error in the configuration `text`.
pub(crate) fn describe(text: &str, error: &toml::de::Error) -> String {
    let start = error.span().map_or(0, |span| span.start);
    let number = line_of(text.as_bytes(), start);
    let lines: Vec<&str> = text.split('\n').take(number).map(str::trim).collect();
    let line = lines.last().copied().unwrap_or_default();
    let line = printable(&line.chars().take(MAX_QUOTED).collect::<String>());
    // These come with text pasted from a web page, and look like their ASCII counterparts.
    let reason = match line.contains(['\u{a0}', '“', '”', '‘', '’']) {
        true => "no-break spaces and typographic quotes must be typed as plain ones",
        false => error.message(),
    };
    let Some((_, expected, example)) = form(&lines, reason) else {
        return format!("line {number}: `{line}`: {reason}");
    };
    // serde phrases these in terms of Rust types.
    let reason = match reason.starts_with("invalid type") || reason.starts_with("invalid value") {
        true => format!("expected {expected}"),
        false => reason.to_owned(),
    };
    format!("line {number}: `{line}`: {reason}; for example `{example}`")
}

/// Returns the number of the line that contains the byte at `offset`.
pub(crate) fn line_of(text: &[u8], offset: usize) -> usize {
    text.iter()
        .take(offset)
        .filter(|byte| **byte == b'\n')
        .count()
        + 1
}

/// Returns the entry of [`FORMS`] for the setting that the last of `lines` belongs to.
fn form(lines: &[&str], reason: &str) -> Option<(&'static str, &'static str, &'static str)> {
    let find = |line: &str| FORMS.into_iter().find(|(name, ..)| line.starts_with(name));
    let mut above = lines.iter().rev().filter(|line| !line.starts_with('#'));
    let table = above.clone().find(|line| line.starts_with('['));
    let table = table.and_then(|line| find(line));
    let is_header = lines.last()?.starts_with('[');
    match table {
        Some(("[addresses" | "[copy-dirs" | "[leave-dirs" | "[users", ..)) => {
            table.filter(|_| !is_header)
        }
        _ if is_header => table,
        // The reason already lists the valid keys.
        _ if reason.starts_with("unknown field") || reason.starts_with("duplicate") => None,
        // A list may span several lines.
        _ => above
            .find(|line| line.contains(['=', ':']))
            .and_then(|line| find(line)),
    }
}
