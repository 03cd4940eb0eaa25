// SPDX-License-Identifier: GPL-2.0
//! The findings of the admission checks on the destination.

use pmig_core::obstacle::destination::CHECK_FAILED;
use pmig_core::obstacle::Obstacle;
use std::fmt::Debug;
use std::io;

/// An obstacle to a migration, or a note about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Code of an obstacle in `pmig_core::obstacle`.
    pub code: &'static str,
    /// The affected object.
    pub object: String,
    /// The message for the user.
    pub message: String,
}

/// Collects findings.
#[derive(Default)]
pub struct Report(pub Vec<Finding>);

impl Report {
    /// Adds a finding of `obstacle` for `object`.
    pub fn add(&mut self, obstacle: &'static Obstacle, object: String) {
        let message = obstacle.message(&object).to_string();
        self.0.push(Finding {
            code: obstacle.code,
            object,
            message,
        });
    }

    /// Returns the `answer` to a question about `subject`. An error is neither yes nor no, and adds a refusal.
    pub fn checked<T>(&mut self, subject: &str, answer: io::Result<T>) -> Option<T> {
        answer
            .map_err(|error| self.add(&CHECK_FAILED, format!("{subject}: {error}")))
            .ok()
    }
}
