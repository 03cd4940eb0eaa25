// SPDX-License-Identifier: GPL-2.0
//! Progress on stderr: a bar on a terminal, otherwise lines: during a long transfer, and for each phase if logging is verbose.

use indicatif::HumanBytes;
use indicatif::HumanDuration;
use indicatif::ProgressBar;
use indicatif::ProgressDrawTarget;
use indicatif::ProgressStyle;
use pmig_sys::sync::lock;
use std::io;
use std::io::IsTerminal;
use std::io::Write;
use std::sync::Mutex;
use std::time::Duration;
use std::time::Instant;

/// The time between two lines about a transfer.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Measures the rate of a transfer from one line to the next.
#[derive(Debug, Default)]
struct Meter {
    /// When the measurement began, and the bytes done by then.
    start: Option<(Instant, u64)>,
}

impl Meter {
    /// Returns a line if one is due.
    fn line(&mut self, now: Instant, done: u64, total: u64) -> Option<String> {
        self.start.take_if(|(_, before)| done < *before);
        let (since, before) = *self.start.get_or_insert((now, done));
        if now - since < LINE_INTERVAL {
            return None;
        }
        self.start = Some((now, done));
        let rate = ((done - before) as f64 / (now - since).as_secs_f64()) as u64;
        let left = total
            .saturating_sub(done)
            .checked_div(rate)
            .map(Duration::from_secs);
        let left = left
            .map(|time| format!(", {} left", HumanDuration(time)))
            .unwrap_or_default();
        let [done, total, rate] = [done, total, rate].map(HumanBytes);
        Some(format!("{done} of {total}, {rate}/s{left}"))
    }
}

/// Displays the progress of a migration.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    silent: bool,
    name: String,
    meter: Mutex<Meter>,
}

impl Progress {
    /// Creates a display labelled `name`. Nothing is shown if `silent`.
    pub(crate) fn new(name: &str, silent: bool) -> Self {
        let on_terminal = io::stderr().is_terminal() && !silent;
        let bar = on_terminal.then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            bar.set_style(spinner_style());
            bar.set_prefix(name.to_owned());
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self {
            bar,
            ..Self::plain(name, silent)
        }
    }

    /// Like [`Self::new`], but with lines on a terminal too.
    pub(crate) fn plain(name: &str, silent: bool) -> Self {
        Self {
            bar: None,
            silent,
            name: name.to_owned(),
            meter: Mutex::default(),
        }
    }

    /// Shows that a phase has begun.
    pub(crate) fn phase(&self, name: &str) {
        *lock(&self.meter) = Meter::default();
        match &self.bar {
            Some(bar) => bar.set_message(name.to_owned()),
            None if self.silent || !tracing::enabled!(tracing::Level::INFO) => {}
            // A failed write only loses progress output; the migration continues.
            None => drop(writeln!(io::stderr(), "pmigctl: {name}")),
        }
    }

    /// Shows a pre-copy round of `bytes` dirty bytes, on a link that carries `rate` bytes per second.
    fn round(&self, number: u32, bytes: u64, rate: Option<u64>) {
        // The bar shows the rest.
        if self.bar.is_some() {
            return self.phase(&format!("round {number}"));
        }
        let mut text = format!("round {number}: {} dirty", HumanBytes(bytes));
        if let Some(rate) = rate.filter(|rate| *rate > 0) {
            let (time, rate) = (bytes.saturating_mul(1000) / rate, HumanBytes(rate));
            text.push_str(&format!(", {time} ms at {rate}/s if it stopped now"));
        }
        self.phase(&text);
    }

    /// Shows that `done` of `total` bytes have been transferred.
    pub(crate) fn bytes(&self, done: u64, total: u64) {
        if let Some(bar) = &self.bar {
            if bar.length().unwrap_or(0) == 0 && total > 0 {
                bar.set_style(bar_style());
            }
            bar.set_length(total);
            bar.set_position(done);
        } else if !self.silent
            && let Some(line) = lock(&self.meter).line(Instant::now(), done, total)
        {
            drop(writeln!(io::stderr(), "pmigctl: {}: {line}", self.name));
        }
    }

    /// Shows a progress event from the agent.
    pub(crate) fn show(&self, event: pmig_proto::Progress) {
        match event {
            pmig_proto::Progress::Started(migration) => tracing::info!(%migration, "started"),
            pmig_proto::Progress::Phase(name) => self.phase(&name),
            pmig_proto::Progress::Round {
                number,
                bytes,
                rate,
            } => self.round(number, bytes, rate),
            pmig_proto::Progress::Bytes { done, total } => self.bytes(done, total),
        }
    }

    /// Clears the bar.
    pub(crate) fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn spinner_style() -> ProgressStyle {
    ProgressStyle::with_template("{spinner} {prefix}: {msg} {elapsed}")
        .unwrap_or_else(|_| ProgressStyle::default_spinner())
}

fn bar_style() -> ProgressStyle {
    ProgressStyle::with_template(
        "{msg:9} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}, {eta} left",
    )
    .unwrap_or_else(|_| ProgressStyle::default_bar())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_copy_shows_bytes_rate_and_time_left() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        let mut line = |seconds, mib: u64| {
            meter
                .line(start + Duration::from_secs(seconds), mib << 20, 500 << 20)
                .unwrap_or_default()
        };
        assert_eq!([line(0, 100), line(9, 190)], ["", ""]);
        assert_eq!(
            line(10, 200),
            "200.00 MiB of 500.00 MiB, 10.00 MiB/s, 30 seconds left"
        );
        assert_eq!(line(20, 200), "200.00 MiB of 500.00 MiB, 0 B/s");
        assert_eq!(line(30, 1), "", "another transfer has begun");
    }
}
