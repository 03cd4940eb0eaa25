// SPDX-License-Identifier: GPL-2.0

//! Serves the requests of `pmigctl reboot`.

use crate::agent::Agent;
use crate::api::reboot::Ending;
use crate::api::reboot::RebootRequest;
use crate::api::reboot::ReturnRequest;
use crate::api::Reply;
use crate::cordon::Cordon;
use crate::reboot::away::Away;
use crate::reboot::departure;
use crate::reboot::outcome;
use crate::reboot::outcome::Outcome;
use crate::reboot::recall;
use crate::reboot::recall::Return;
use crate::reboot::save;
use crate::reboot::server;
use crate::reboot::twin_plan;
use crate::watch::watched;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pmig_host::stored_process::Process;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use pmig_sys::kexec;
use pmig_twin::inside;
use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// How long a client that is a part of the work may take to exit.
const EXIT_LIMIT: Duration = Duration::from_secs(60);

/// Serves a request whose client waits.
pub(crate) fn serve(
    agent: &Agent,
    request: &RebootRequest,
    stream: &UnixStream,
) -> Result<Reply, Failure> {
    watched(stream, None, |cancel, observer| {
        match (request.ending, &request.via) {
            (Some(ending), None) => {
                save::run(agent, request, ending, cancel, observer).map(|()| Reply::Done)
            }
            (Some(ending), Some(via)) => {
                departure::run(agent, request, (via, ending), cancel, observer)
                    .map(|()| Reply::Done)
            }
            (None, None) => save::plan(agent, request, None, cancel).map(Reply::Planned),
            (None, Some(via)) => twin_plan::plan(agent, request, via, cancel).map(Reply::Planned),
        }
    })
}

/// Brings the work back from its twin.
pub(crate) fn bring_back(
    agent: &Agent,
    request: &ReturnRequest,
    stream: &UnixStream,
) -> Result<Reply, Failure> {
    watched(stream, None, |cancel, observer| {
        let _turn = recall::turn()?;
        let ended = recall::run(agent, request, cancel, observer).and_then(|ended| match ended {
            Return::Done => Ok(()),
            Return::Declined(away, outcome) => departure::repeat(agent, *away, outcome, observer),
        });
        ended.inspect_err(|_| recall::serve_local_clients(agent))
    })
    .map(|()| Reply::Done)
}

/// Saves the work of a twin for its server, which has these `facts`.
pub(crate) fn leave_twin(
    agent: &Agent,
    facts: &[u8],
    accepted: Vec<String>,
    stream: &UnixStream,
) -> Result<Reply, Failure> {
    if !inside::is_twin() {
        return Err(Failure::new(
            FailureCode::ProtocolError,
            "this host is no twin",
        ));
    }
    let request = RebootRequest {
        caller: std::process::id(),
        accepted,
        ..RebootRequest::default()
    };
    watched(stream, None, |cancel, observer| {
        let checks = |request: &_| save::plan(agent, request, Some(facts), cancel);
        let writers = server::writers().map_err(system_error("the engines and loggers"))?;
        save::run_current(agent, (&request, Ending::Stay), checks, cancel, observer)?;
        // The halt that follows keeps no order.
        server::stop(&writers, false).map_err(system_error("the engines and loggers"))?;
        Ok(Reply::Done)
    })
}

/// Serves a request whose client is a part of the work. A failure goes to `pmigctl status` and to all terminals.
pub(crate) fn detached(
    agent: &Agent,
    request: &RebootRequest,
    stream: &mut UnixStream,
) -> Result<(), Failure> {
    let client = getsockopt(stream, PeerCredentials)
        .map_err(io::Error::from)
        .and_then(|peer| Process::of(peer.pid() as u32));
    let client = client.map_err(system_error("the client"))?;
    write_body(stream, &Reply::Done)?;
    // And its parent has reaped it.
    Deadline::after(EXIT_LIMIT).wait_until(Duration::from_millis(50), || {
        matches!(client.find(), Ok(None))
    });
    let (cancel, ending) = (Cancel::new(), request.ending.unwrap_or(Ending::Reboot));
    let cordon = Some(&agent.options.cordon).filter(|cordon| !cordon.is_set());
    cordon
        .map_or(Ok(()), Cordon::set)
        .map_err(system_error("the cordon"))?;
    let request = &RebootRequest {
        caller: std::process::id(),
        ..request.clone()
    };
    let checks = |request: &_| save::plan(agent, request, None, &cancel);
    let Err(failure) = (match &request.via {
        Some(via) => departure::run(agent, request, (via, ending), &cancel, &|_| {}),
        None => save::run_current(agent, (request, ending), checks, &cancel, &|_| {}),
    }) else {
        return Ok(());
    };
    let refusal = Some(outcome::cause_of(&failure));
    tracing::error!(refusal, "this host does not reboot");
    let told = Outcome {
        refusal,
        ..Outcome::default()
    }
    .publish();
    cordon
        .filter(|_| matches!(Away::current(), Ok(None)))
        .map_or(Ok(false), Cordon::lift)
        .map_err(system_error("the cordon"))?;
    if ending == Ending::Kexec {
        kexec::unload().map_err(system_error("the kernel that was loaded for kexec"))?;
    }
    let told = told.and_then(|()| {
        command::run(&[
            "wall",
            "pmig: this host does not reboot; `pmigctl status` says why.",
        ])
    });
    told.map(drop)
        .map_err(system_error("the outcome of the reboot"))
}
