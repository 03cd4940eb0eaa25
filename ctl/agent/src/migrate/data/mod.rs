// SPDX-License-Identifier: GPL-2.0
//! Replicates the data of a service or container beside its migration, on a connection and a thread of its own.
//!
//! | phase | source | destination |
//! |---|---|---|
//! | `prepare`, first | sends `StageData`; runs rounds until they stop getting shorter | stages the items, and answers which it takes |
//! | `prepare`, then | sends `Prepare` | gives the replicas their paths, before it creates anything that mounts or opens them |
//! | `precopy` | runs a round now and then, and one at the end | |
//! | `transfer` | runs the last round | waits for it before it opens files |
//! | `rebuild` | | has synced it before `Ready` |
//! | `commit` | verifies that nothing has changed since, and fences the workload | |
//!
//! The members of a group have their data placed with `PlaceData`, and wait for each other: before
//! `Prepare`, and if they share data, before `Capture` too.

pub(super) mod arrival;
pub(crate) mod conflicts;
pub(super) mod departure;
mod rounds;

use crate::agent::Agent;
use crate::host::common::failure;
use crate::survey::Survey;
use pmig_host::workload::Workload;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_replica::Error;
use pmig_resources::data::resource::workload_among;
use pmig_switchover::Workloads;
use std::fmt::Display;
use std::io;

pub(super) fn workload_of(survey: &Survey) -> Result<Option<Workload>, Failure> {
    workload_among(&survey.records).map_err(failure(FailureCode::ProtocolError))
}

fn workloads(agent: &Agent) -> Result<Workloads, Failure> {
    let missing = || {
        Failure::new(
            FailureCode::SystemError,
            "this agent has no state directory",
        )
    };
    agent
        .machine
        .state_directory()
        .map(Workloads::new)
        .ok_or_else(missing)
}

pub(crate) fn replication_failure(error: Error) -> Failure {
    let code = match error {
        Error::Stream(_) => FailureCode::LinkLost,
        Error::Version | Error::Protocol(_) => FailureCode::ProtocolError,
        Error::Cancelled => FailureCode::Cancelled,
        Error::Read(..) | Error::MountPoint(_) | Error::NotFrozen(_) => FailureCode::CaptureFailed,
        _ => FailureCode::RestoreFailed,
    };
    Failure::new(code, error.to_string())
}

fn error_of(object: impl Display) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(FailureCode::SystemError, format!("{object}: {error}"))
}

fn thread_ended() -> Failure {
    Failure::new(
        FailureCode::SystemError,
        "the thread that replicates the data has ended",
    )
}
