// SPDX-License-Identifier: GPL-2.0
//! Progress on stderr: a bar on a terminal, otherwise one line per phase if logging is verbose.

use indicatif::HumanBytes;
use indicatif::ProgressBar;
use indicatif::ProgressDrawTarget;
use indicatif::ProgressStyle;
use std::io;
use std::io::IsTerminal;
use std::io::Write;
use std::time::Duration;

/// Displays the progress of a migration.
#[derive(Debug)]
pub struct Progress {
    bar: Option<ProgressBar>,
    silent: bool,
}

impl Progress {
    /// Creates a display labelled `name`. Nothing is shown if `silent`.
    pub fn new(name: &str, silent: bool) -> Self {
        let on_terminal = io::stderr().is_terminal() && !silent;
        let bar = on_terminal.then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            bar.set_style(spinner_style());
            bar.set_prefix(name.to_owned());
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self { bar, silent }
    }

    /// Shows that a phase has begun.
    pub fn phase(&self, name: &str) {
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
    pub fn bytes(&self, done: u64, total: u64) {
        if let Some(bar) = &self.bar {
            if bar.length().is_none() && total > 0 {
                bar.set_style(bar_style());
            }
            bar.set_length(total);
            bar.set_position(done);
        }
    }

    /// Shows a progress event from the agent.
    pub fn show(&self, event: pmig_proto::Progress) {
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
    pub fn finish(&self) {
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
