// SPDX-License-Identifier: GPL-2.0
//! The values from which the golden files were written. Fields of one type differ, so that swapping two shows.

use pmig_agent::api::*;
use pmig_agent::history::HistoryRecord;
use pmig_proto::*;

pub(crate) fn id(first: u8) -> MigrationId {
    MigrationId::from_bytes(std::array::from_fn(|index| first + index as u8))
}

pub(crate) fn obstacles() -> Vec<ObstacleReport> {
    let obstacle = |severity, side| ObstacleReport {
        code: "code".into(),
        object: "object".into(),
        message: "message".into(),
        hint: "hint".into(),
        severity,
        side,
        member: None,
        subject: None,
    };
    vec![
        obstacle(Severity::Refusal, Side::Source),
        obstacle(Severity::Note, Side::Destination),
        obstacle(Severity::Note, Side::Both),
    ]
}

pub(crate) fn failure() -> Failure {
    Failure {
        code: FailureCode::RestoreFailed,
        owner: Owner::Unknown,
        phase: "rebuild".into(),
        side: Some(Side::Destination),
        message: "message".into(),
        obstacles: obstacles(),
        member: None,
    }
}

pub(crate) fn report() -> MigrationReport {
    MigrationReport {
        migration: Some(id(1)),
        pid: 1001,
        destination: "node2".into(),
        destination_pid: 1002,
        strategy: "hybrid".into(),
        strategy_reason: "reason".into(),
        dry_run: true,
        downtime_us: 1003,
        total_us: 1004,
        bytes: 1 << 40,
        pages: 1005,
        pages_ahead: 1006,
        streams: 200,
        zero_pages: 1007,
        phases: vec![PhaseTime {
            phase: "freeze".into(),
            time_us: 1008,
        }],
        notes: vec!["note".into()],
        obstacles: obstacles(),
    }
}

pub(crate) fn active() -> ActiveMigration {
    ActiveMigration {
        migration: id(2),
        role: Role::Destination,
        pid: 2001,
        peer: "node2".into(),
        phase: "precopy".into(),
        age_ms: 2002,
        done_bytes: 2003,
        total_bytes: 2004,
    }
}

pub(crate) fn status(stopping: bool) -> StatusReport {
    StatusReport {
        agent: "0.2.0".into(),
        stopping,
        drained: !stopping,
        available_bytes: 3001,
        active: vec![active()],
        in_doubt: vec![InDoubtMigration {
            migration: id(3),
            role: Role::Source,
            pid: 3002,
            peer: "node3".into(),
            copy_here: true,
            attempts: 3003,
            last_error: "error".into(),
        }],
        sessions: vec![SessionReport {
            session: 3004,
            migration: id(4),
            role: Role::Destination,
            state: "committed".into(),
            pid: 3005,
            threads: 3006,
            owned: true,
        }],
    }
}

/// One migration that left, one that arrived and one that failed.
pub(crate) fn history() -> [HistoryRecord; 3] {
    let past = |first: u8, arrived, failure| HistoryRecord {
        time: 1_700_000_000 + i64::from(first),
        migration: Some(id(first)),
        pid: 4001,
        peer: "node2".into(),
        arrived,
        failure,
        downtime_us: 1_500_000,
        total_us: 2_500_000,
        bytes: 4096,
    };
    [
        past(5, false, None),
        past(6, true, None),
        past(7, false, Some(FailureCode::LinkLost)),
    ]
}

pub(crate) fn events() -> [Event; 3] {
    let [.., failed] = history();
    [
        Event::Status(status(true)),
        Event::Phase(active()),
        Event::End(failed),
    ]
}
