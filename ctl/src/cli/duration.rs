// SPDX-License-Identifier: GPL-2.0
//! Time spans on the command line, in the syntax of systemd.time(7).

use std::time::Duration;

/// systemd's `infinity`. Deadlines computed from it do not overflow.
const INFINITY: Duration = Duration::from_millis(u64::MAX / 1000);

/// Parses a time span such as `500ms`, `1.5s`, `1m30s`, `2min` or `infinity`. A number without a unit is in seconds. The result is rounded up to
/// whole milliseconds, and is never zero.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let span = text.trim();
    if span == "infinity" {
        return Ok(INFINITY);
    }
    let time = humantime::parse_duration(&spelled_out(span)).map_err(|error| match error {
        humantime::DurationError::UnknownUnit { unit, .. } => {
            format!("`{unit}` is not a unit of time: use ms, s, min, h or d")
        }
        _ => format!("`{text}` is not a time span"),
    })?;
    match u64::try_from(time.as_nanos().div_ceil(1_000_000)) {
        Ok(0) => Err("the time must be more than zero".to_owned()),
        Ok(milliseconds) => Ok(Duration::from_millis(milliseconds)),
        Err(_) => Err(format!("`{text}` is too long")),
    }
}

/// Adds what systemd lets users omit and humantime does not: the unit of seconds, and the zero before a decimal point.
fn spelled_out(span: &str) -> String {
    let mut full = String::new();
    for word in span.split_whitespace() {
        let word = word.strip_prefix('+').unwrap_or(word);
        if full.ends_with(|c: char| c.is_ascii_digit()) && !word.starts_with(char::is_alphabetic) {
            full.push('s');
        }
        if word.starts_with('.') {
            full.push('0');
        }
        full.push_str(word);
    }
    if full.ends_with(|c: char| c.is_ascii_digit()) {
        full.push('s');
    }
    full
}

/// Parses `--peer-timeout`, which must span several heartbeats of one a second.
pub(super) fn parse_peer_timeout(text: &str) -> Result<Duration, String> {
    const SHORTEST: Duration = Duration::from_secs(3);
    match parse_duration(text)? {
        time if time < SHORTEST => Err(format!("less than {} s", SHORTEST.as_secs())),
        time => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are those of `systemd-analyze timespan`, rounded up.
    #[test]
    fn spans_mean_what_they_do_to_systemd() {
        for (text, milliseconds) in [
            ("30", 30_000),
            ("500ms", 500),
            ("2m", 120_000),
            ("24h", 86_400_000),
            ("1.5", 1_500),
            ("1.5s", 1_500),
            (".5s", 500),
            ("+5s", 5_000),
            ("1m30s", 90_000),
            ("1m30", 90_000),
            ("1 30", 31_000),
            ("2min", 120_000),
            ("0.5h", 1_800_000),
            (" 1 hour 2 minutes ", 3_720_000),
            ("1w 1d", 691_200_000),
            ("1msec", 1),
            ("1500us", 2),
            ("infinity", u64::MAX / 1000),
        ] {
            let expected = Duration::from_millis(milliseconds);
            assert_eq!(parse_duration(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn other_texts_are_no_spans() {
        for wrong in [
            "",
            "0",
            "0ms",
            "-1",
            "s",
            "1,5s",
            "1.2.3s",
            "1:30",
            "2 fortnights",
            "99999999999999999999",
            "18446744073709551615",
            "18446744073709551615h",
        ] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
        assert_eq!(parse_peer_timeout("3"), Ok(Duration::from_secs(3)));
        assert!(parse_peer_timeout("2999ms").is_err());
    }
}
