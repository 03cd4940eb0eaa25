// SPDX-License-Identifier: GPL-2.0
//! Failures that no caller can return, such as those in a destructor.

use std::sync::OnceLock;

type Reporter = Box<dyn Fn(&str) + Send + Sync>;

static REPORTER: OnceLock<Reporter> = OnceLock::new();

/// Sets what tells the user of them. Only the first call in a process counts.
pub fn report_to(reporter: impl Fn(&str) + Send + Sync + 'static) {
    REPORTER.get_or_init(|| Box::new(reporter));
}

pub(crate) fn report(text: &str) {
    match REPORTER.get() {
        Some(reporter) => reporter(text),
        None => tracing::error!("{text}"),
    }
}
