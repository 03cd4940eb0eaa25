// SPDX-License-Identifier: GPL-2.0
//! A detected obstacle and its message.

use pmig_core::obstacle;
use pmig_core::obstacle::Obstacle;
use pmig_proto::ObstacleReport;
use pmig_proto::Severity;
use pmig_proto::Side;
use pmig_proto::Subject;
use std::fmt::Display;
use std::path::Path;

/// An obstacle and the object that it concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The kind of obstacle.
    pub obstacle: &'static Obstacle,
    /// The object; empty for the process as a whole.
    pub object: String,
    /// The complete message.
    pub message: String,
    /// What `object` names, if a decision depends on that.
    pub subject: Option<Subject>,
}

impl Found {
    /// Creates a finding of `obstacle` for `object`.
    pub fn new(obstacle: &'static Obstacle, object: impl Display) -> Self {
        Self {
            obstacle,
            message: obstacle.message(&object).to_string(),
            object: object.to_string(),
            subject: None,
        }
    }

    /// Creates a finding of `obstacle` for `path`. The `detail` follows it in parentheses, unless it is empty.
    pub fn at(obstacle: &'static Obstacle, path: &Path, detail: impl Display) -> Self {
        let object = match detail.to_string().as_str() {
            "" => path.display().to_string(),
            detail => format!("{} ({detail})", path.display()),
        };
        Self::new(obstacle, object).about(Some(path.into()))
    }

    /// Sets the subject.
    pub fn about(self, subject: Option<Subject>) -> Self {
        Self { subject, ..self }
    }

    /// Returns the path that it concerns, if any.
    pub fn path(&self) -> Option<&Path> {
        self.subject.as_ref()?.path()
    }

    /// Creates a finding of `obstacle` for the process as a whole.
    pub fn process(obstacle: &'static Obstacle) -> Self {
        Self {
            obstacle,
            message: obstacle.message(&"the process").to_string(),
            object: String::new(),
            subject: None,
        }
    }

    /// Returns whether this prevents the migration.
    pub fn refuses(&self) -> bool {
        self.obstacle.refuses()
    }

    /// Converts this to a report for the peer and the user.
    pub fn report(&self) -> ObstacleReport {
        let side = match self.obstacle.side {
            obstacle::Side::Source => Side::Source,
            obstacle::Side::Destination => Side::Destination,
            obstacle::Side::Both => Side::Both,
        };
        ObstacleReport {
            code: self.obstacle.code.to_owned(),
            object: self.object.clone(),
            message: self.message.clone(),
            hint: self.obstacle.hint.to_owned(),
            severity: if self.refuses() {
                Severity::Refusal
            } else {
                Severity::Note
            },
            side,
            member: None,
            subject: self.subject.clone(),
        }
    }
}

impl From<&ObstacleReport> for Found {
    /// Converts a peer's report. An unknown code keeps its severity, so a newer peer's refusal still refuses.
    fn from(report: &ObstacleReport) -> Self {
        match obstacle::find(&report.code) {
            Some(obstacle) => Self {
                obstacle,
                object: report.object.clone(),
                message: report.message.clone(),
                subject: report.subject.clone(),
            },
            None if report.refuses() => Self::new(
                &obstacle::destination::REFUSED_BY_PEER,
                format!("{} ({})", report.message, report.code),
            ),
            None => Self::new(
                &obstacle::destination::NOTED_BY_PEER,
                format!("{} ({})", report.message, report.code),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_unknown_code_refuses() {
        let report = ObstacleReport {
            code: "from-the-future".into(),
            object: String::new(),
            message: "no".into(),
            hint: String::new(),
            severity: Severity::Refusal,
            side: Side::Destination,
            member: None,
            subject: None,
        };
        assert!(Found::from(&report).refuses());
        assert!(Found::from(&report).message.contains("from-the-future"));
    }

    #[test]
    fn a_report_keeps_code_and_message() {
        let found = Found::new(&obstacle::source::SOCKET, "descriptor 5");
        let report = found.report();
        assert_eq!(report.code, "socket");
        assert_eq!(
            report.message,
            "descriptor 5 is a socket of a kind that cannot be moved yet"
        );
        assert_eq!(Found::from(&report), found);
    }
}
