// SPDX-License-Identifier: GPL-2.0
//! The values from which the golden files were written. Fields of one type differ, so that swapping two shows.

use crate::samples::active;
use crate::samples::failure;
use crate::samples::id;
use crate::samples::obstacles;
use pmig_agent::api::checkpoint::*;
use pmig_agent::api::cluster::*;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::api::migrate::Migrated;
use pmig_cluster::balancer::Cause;
use pmig_cluster::balancer::Decision;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::Offer;
use pmig_cluster::offer::Pressure;
use pmig_cluster::offer::State;
use pmig_cluster::packet::Bid;
use pmig_cluster::placement::Demand;
use pmig_proto::Body;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::PhaseTime;
use pmig_proto::Target;
use pmig_proto::TieReport;
use pmig_wire::message::MessageKind;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;

/// The public key of `checkpoints/key`.
pub(super) const RECIPIENT: &str = "age1auddgdvdfaglfltdwpdcj0ehwpecrcus8fa70t6yxsvklf28v5zqgv7rvk";

/// The reply to a [`Query`]. The agent's own type is private; `verbs.rs` shows that it reads these bytes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Answer<T>(pub(super) Result<T, Failure>);

impl<T: Serialize + DeserializeOwned> Body for Answer<T> {
    const KIND: MessageKind = MessageKind::Reply;
}

/// Builds a value that has private fields.
pub(super) fn private<T: DeserializeOwned>(fields: serde_json::Value) -> T {
    serde_json::from_value(fields).expect("the fields of the type")
}

pub(super) fn target() -> Target {
    Target::Container("web".into())
}

pub(crate) fn migrate(host: &str) -> MigrateRequest {
    MigrateRequest {
        host: host.into(),
        ..MigrateRequest::of(target())
    }
}

pub(super) fn placement(is_new: bool) -> Placement {
    Placement {
        labels: vec!["gpu".into(), "rack=2".into()],
        is_new,
    }
}

/// A migration with each kind of tie, and a page wait.
pub(super) fn migrated() -> Migrated {
    let note = |kind| ObstacleReport {
        code: format!("tie-{kind}"),
        ..obstacles().remove(1)
    };
    let kinds = "parent terminal listener pipe unix-socket connection files";
    let report = MigrationReport {
        obstacles: kinds.split(' ').map(note).collect(),
        ..crate::samples::report()
    };
    Migrated {
        report,
        page_wait_us: 1009,
        ..Migrated::default()
    }
}

pub(crate) fn ties() -> Vec<TieReport> {
    let tie = |pid, is_home: bool, kind: &str| TieReport {
        pid,
        is_home,
        peer: "node2".into(),
        connected: !is_home,
        ties: vec!["parent".into(), kind.into()],
    };
    vec![tie(1101, true, "pipe"), tie(1102, false, "files")]
}

pub(super) fn periodic() -> CheckpointRequest {
    CheckpointRequest {
        target: target(),
        place: Place::Series,
        settings: Settings {
            copies: Some(CopyMode::Replace),
            copy_dirs: vec!["/data".into()],
            severs: true,
            recipients: vec![RECIPIENT.into()],
            every_ms: Some(600_000),
            keep: Some(5),
        },
        stops: false,
        forces: true,
        timeout_ms: Some(30_000),
        with_data: false,
        accepted: Vec::new(),
    }
}

pub(super) fn stopping(place: Place) -> CheckpointRequest {
    CheckpointRequest {
        target: target(),
        place,
        settings: Settings::default(),
        stops: true,
        forces: false,
        timeout_ms: None,
        with_data: false,
        accepted: Vec::new(),
    }
}

fn phases() -> Vec<PhaseTime> {
    crate::samples::report().phases
}

pub(super) fn saved() -> CheckpointReport {
    CheckpointReport {
        checkpoint: id(1),
        pid: 1201,
        path: "/series/000002.inc.pmig".into(),
        incremental: true,
        stopped: false,
        bytes: 1 << 40,
        downtime_us: 1202,
        total_us: 1203,
        phases: phases(),
        obstacles: obstacles(),
    }
}

pub(super) fn restored() -> RestoreReport {
    RestoreReport {
        checkpoint: id(2),
        pid: 1301,
        start_us: 1302,
        lazy_bytes: 1303,
        phases: phases(),
        obstacles: obstacles(),
        notes: vec!["note".into()],
    }
}

pub(super) fn schedules() -> Vec<ScheduleReport> {
    let schedule = |error| ScheduleReport {
        pid: 1401,
        directory: "/series".into(),
        every_ms: 1402,
        age_ms: 1403,
        error,
    };
    vec![schedule(None), schedule(Some("error".into()))]
}

pub(super) fn offer(state: State) -> Offer {
    Offer {
        state,
        kernel: "7.3.4".into(),
        cpu_features: vec!["avx2".into()],
        cpus: 8,
        load: 1.5,
        memory_bytes: 16 << 30,
        available_bytes: 12 << 30,
        min_available_bytes: 1 << 30,
        pressure: Pressure {
            cpu: 0.25,
            memory: 0.5,
            io: 0.75,
        },
        labels: vec!["gpu".into()],
    }
}

fn node(state: State) -> Node {
    Node {
        name: format!("node{}", state as u8),
        address: ([192, 0, 2, 1], 7001).into(),
        is_local: state == State::Ready,
        offer: offer(state),
        age_ms: (state != State::Unknown).then_some(1501),
    }
}

/// One in each state.
pub(super) fn nodes() -> Vec<Node> {
    use State::*;
    let all = [Ready, Drained, Stopping, InUse, BadConfig, Down, Unknown];
    all.map(node).into()
}

pub(super) fn processes() -> Processes {
    Processes {
        processes: vec![MovedProcess {
            pid: 1601,
            user: "alice".into(),
            home: "node1".into(),
            host: "node2".into(),
            moves: 1602,
            ties: vec!["parent".into()],
            cpu_ms: 1603,
            resident_bytes: 1604,
            command: "command".into(),
        }],
        migrations: vec![("node3".into(), active())],
        missing: vec![("node4".into(), failure())],
    }
}

pub(super) fn bid() -> Bid {
    Bid {
        demand: Demand {
            cpus: 2.0,
            memory_bytes: 2 << 30,
            home: Some("node1".into()),
            relay_cost: 0.125,
            labels: vec!["gpu".into()],
            is_optional: true,
            ..Demand::default()
        },
        max_cost: 3.5,
        seconds: 300,
    }
}

/// With a decision for each cause.
pub(super) fn plan() -> Plan {
    let decision = |cause| Decision {
        pid: 1701,
        to: node(State::Ready),
        bid: bid(),
        cause,
        reason: "reason".into(),
    };
    let causes = [Cause::Owner, Cause::Memory, Cause::Load, Cause::Ties];
    Plan {
        is_on: true,
        jobs: 1702,
        unknown_users: vec!["mallory".into()],
        decisions: causes.map(decision).into(),
    }
}
