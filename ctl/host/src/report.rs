// SPDX-License-Identifier: GPL-2.0
//! The findings of the admission checks on the destination.

use crate::found::Found;
use crate::paths::path_of;
use pmig_core::obstacle::destination::CHECK_FAILED;
use pmig_core::obstacle::Obstacle;
use pmig_proto::Subject;
use std::fmt::Debug;
use std::fmt::Display;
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
    /// What `object` names, if a decision depends on that. Each finding about a file has its path.
    pub subject: Option<Subject>,
}

impl Finding {
    /// Returns whether it concerns a path that passes `test`.
    pub fn has_path(&self, test: impl FnOnce(&[u8]) -> bool) -> bool {
        match &self.subject {
            Some(Subject::Path(path)) => test(path),
            _ => false,
        }
    }
}

/// Collects findings.
#[derive(Default)]
pub struct Report(pub Vec<Finding>);

impl Report {
    /// Adds a finding of `obstacle` for `object`.
    pub fn add(&mut self, obstacle: &'static Obstacle, object: String) {
        self.push(Found::new(obstacle, object));
    }

    /// Adds a finding of `obstacle` for `path`; see [`Found::at`].
    pub fn add_at(&mut self, obstacle: &'static Obstacle, path: &[u8], detail: impl Display) {
        self.push(Found::at(obstacle, path_of(path), detail));
    }

    /// Adds `found`.
    pub fn push(&mut self, found: Found) {
        self.0.push(Finding {
            code: found.obstacle.code,
            object: found.object,
            message: found.message,
            subject: found.subject,
        });
    }

    /// Returns the `answer` to a question about `subject`. An error is neither yes nor no, and adds a refusal.
    pub fn checked<T>(&mut self, subject: &str, answer: io::Result<T>) -> Option<T> {
        answer
            .map_err(|error| self.add(&CHECK_FAILED, format!("{subject}: {error}")))
            .ok()
    }
}
