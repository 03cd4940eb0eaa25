// SPDX-License-Identifier: GPL-2.0
//! Plain-text tables.

use std::io;
use std::io::Write;

/// Writes rows of cells, each column as wide as its widest cell; the last one is never padded.
pub(super) fn write_rows(out: &mut dyn Write, rows: &[Vec<String>]) -> io::Result<()> {
    lines(rows)
        .iter()
        .try_for_each(|line| writeln!(out, "{line}"))
}

/// Prints rows below a header.
pub(super) fn print(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> io::Result<()> {
    write_rows(&mut io::stdout().lock(), &with_header(header, rows))
}

pub(super) fn with_header(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> Vec<Vec<String>> {
    [header.iter().map(ToString::to_string).collect()]
        .into_iter()
        .chain(rows)
        .collect()
}

/// Formats a list as one cell, which is never empty.
pub(super) fn list(words: &[String]) -> String {
    if words.is_empty() {
        "-".to_owned()
    } else {
        words.join(",")
    }
}

pub(super) fn lines(rows: &[Vec<String>]) -> Vec<String> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|column| {
            rows.iter()
                .filter_map(|row| row.get(column))
                .map(|cell| cell.chars().count())
                .max()
                .unwrap_or(0)
        })
        .collect();
    let line = |row: &Vec<String>| {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(
                ' ',
                (width + 2).saturating_sub(cell.chars().count()),
            ));
        }
        line.trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Formats a size in KiB, MiB or GiB.
pub(super) fn size(bytes: u64) -> String {
    match bytes {
        0..1_048_576 => format!("{} KiB", bytes >> 10),
        1_048_576..10_737_418_240 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}

/// Joins the first few of `words`, and counts the others.
pub(super) fn some_of(words: &[impl AsRef<str>]) -> String {
    let (named, rest) = words.split_at(words.len().min(8));
    let named = Vec::from_iter(named.iter().map(AsRef::as_ref)).join(", ");
    match rest.len() {
        0 => named,
        count => format!("{named} and {count} more"),
    }
}

/// Names a job, whose command `name` may be unknown.
pub(super) fn job(name: &str, pid: u32) -> String {
    match name {
        "" => pid.to_string(),
        name => format!("{name} ({pid})"),
    }
}

/// Truncates `text` to at most `most` characters, with an ellipsis.
pub(super) fn shortened(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.to_owned();
    }
    text.chars()
        .take(most.saturating_sub(1))
        .chain(['…'])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [vec!["a", "long cell", "x"], vec!["bcd", "…"]];
        let rows: Vec<Vec<String>> = rows
            .iter()
            .map(|row| row.iter().map(|&cell| cell.to_owned()).collect())
            .collect();
        let mut out = Vec::new();
        write_rows(&mut out, &rows).expect("a vector takes everything");
        assert_eq!(String::from_utf8_lossy(&out), "a    long cell  x\nbcd  …\n");
    }

    #[test]
    fn sizes_and_long_commands_are_short() {
        assert_eq!(size(2048), "2 KiB");
        assert_eq!(size(64 << 20), "64 MiB");
        assert_eq!(size(20 << 30), "20 GiB");
        assert_eq!(shortened("abcdef", 4), "abc…");
        assert_eq!(shortened("abcd", 4), "abcd");
    }
}
