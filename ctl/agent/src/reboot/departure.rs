// SPDX-License-Identifier: GPL-2.0

//! The server's side of the way out: replicates its files, saves its work, and hands both to the twin.

use crate::agent::Agent;
use crate::api::reboot::Ending;
use crate::api::reboot::RebootPlan;
use crate::api::reboot::RebootRequest;
use crate::api::reboot::Via;
use crate::clock::realtime_ns;
use crate::cordon::Maintenance;
use crate::migrate::data::replication_failure;
use crate::migrate::group::Group;
use crate::migrate::phases::Observer;
use crate::reboot::away::Away;
use crate::reboot::away::Stage;
use crate::reboot::away::BOUNCE_UNIT;
use crate::reboot::away::RETURN_UNIT;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::calls::Fate;
use crate::reboot::local_clients;
use crate::reboot::outcome::Outcome;
use crate::reboot::recall;
use crate::reboot::record;
use crate::reboot::record::Commit;
use crate::reboot::record::Kept;
use crate::reboot::record::Record;
use crate::reboot::record::COMMITTED;
use crate::reboot::rounds;
use crate::reboot::save;
use crate::reboot::server;
use crate::reboot::server::running_work;
use crate::reboot::server::Description;
use crate::reboot::twin_plan::address_of;
use crate::reboot::twin_plan::check;
use crate::reboot::twin_plan::processes;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_replica::Control;
use pmig_replica::Sender;
use pmig_resources::data::open_files;
use pmig_resources::ties::forwarding::port::Port;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::FENCES;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Manager;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::stored::Stored;
use pmig_twin::apparmor::Policy;
use pmig_twin::file_systems::Tree;
use pmig_twin::file_systems::STATE;
use pmig_twin::host_ports::HostPorts;
use pmig_twin::merge::Merge;
use pmig_twin::store::Server;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long the killed work may take to close its files.
const EXIT_LIMIT: Duration = Duration::from_secs(120);
/// For how long the frozen work waits for a spare that is to take it again. Then it is better off restarted.
const REPEAT_LIMIT: Duration = Duration::from_secs(120);

/// Moves the work into a twin, and then carries out `ending`. After a failure it runs here, unless the failure says otherwise.
pub(super) fn run(
    agent: &Agent,
    request: &RebootRequest,
    (via, ending): (&Via, Ending),
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    let _turn = recall::turn()?;
    save::require_none()?;
    // Then no unit starts, and each stop waits for the drain.
    let is_shutdown = ending == Ending::Shutdown;
    if !is_shutdown {
        // It may still wait for its next attempt at an earlier trip.
        Manager::System.stop(RETURN_UNIT).map_err(failed)?;
    }
    let mut own = Description::of_host(via).map_err(failed)?;
    // Without AppArmor on the spare, the check has passed only if that is accepted.
    let policy = match check(agent, request, via, &mut own)?.has_apparmor {
        true => own.policy.to_bytes(),
        false => Policy::default().to_bytes(),
    };
    let (trip, address) = (Group::new(Vec::new()).new_id()?, address_of(via)?);
    let call = Call::Copy(trip, own.server.clone(), agent.port());
    let mut connection = begin_copy(agent, &address, &call, &policy.map_err(failed)?)?;
    let mut away = Away {
        trip,
        spare: via.spare.clone(),
        address: PeerAddress {
            host: connection.peer(),
            ..address
        }
        .to_string(),
        stage: Stage::Home,
        departed_ns: 0,
        server: own.server,
        paused: Vec::new(),
        listeners: Vec::new(),
        accepted: request.accepted.clone(),
        keeps_twin: via.keeps_twin,
        is_drain: via.is_drain,
        has_arrived: false,
        has_restarted: false,
        has_returned: false,
    };
    let open_files = || open_files::of_running(&processes(request).map_err(io::Error::other)?);
    let copied = copy(
        (&mut away, connection.as_mut()),
        open_files,
        (cancel, observer),
        |away| save_work(agent, (request, via, &own.policy), away, (cancel, observer)),
    );
    drop(connection);
    match copied.and_then(|()| hand_over(agent, &mut away)) {
        Ok(outcome) => {
            outcome.write().map_err(failed)?;
            recall::serve_local_clients(agent);
            save::end(ending).map_err(failed)
        }
        Err(failure) if is_shutdown && save::is_committed().map_err(failed)? => Err(Failure {
            message: format!("{failure}; the work is saved, and goes on after the boot"),
            ..failure
        }),
        Err(failure) if is_shutdown => away.forget().map_err(failed).and(Err(failure)),
        Err(failure) if away.stage != Stage::Home => {
            fence::queue_start(RETURN_UNIT).map_err(failed)?;
            let text = format!(
                "{failure}; the work may be on {}, and {RETURN_UNIT} brings it back",
                via.spare
            );
            Err(Failure {
                message: text,
                ..failure.owned_by(Owner::Unknown)
            })
        }
        Err(failure) if Away::read().map_err(failed)?.is_none() => Err(failure),
        Err(failure) => {
            let outcome = recall::resume(agent, &away)?;
            let text = format!("{failure}; the work is on this host again. {outcome}");
            Err(Failure {
                message: text.trim_end().to_owned(),
                member: None,
                ..failure
            })
        }
    }
}

/// Gives the work back to the twin that this host has fetched, and cannot restore for the reason in `declined`. It stays there until
/// a recall. If the twin does not take it either, this host restores what it can.
pub(super) fn repeat(
    agent: &Agent,
    mut away: Away,
    declined: Outcome,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    (away.is_drain, away.has_arrived) = (true, false);
    let leave = |away: &mut Away| {
        away.server.file_systems.exclude_state().map_err(failed)?;
        let call = Call::Copy(away.trip, away.server.clone(), agent.port());
        let mut connection = begin_copy(agent, &away.peer()?, &call, &[])?;
        let stand_back = |away: &mut Away| stop_paused(away, false).and_then(|()| keep_ports(away));
        // An interruption would restart the work.
        copy(
            (away, connection.as_mut()),
            || Ok(Vec::new()),
            (&Cancel::new(), observer),
            |away| stand_back(away).map_err(failed),
        )?;
        drop(connection);
        hand_over(agent, away)
    };
    let deadline = Deadline::after(REPEAT_LIMIT);
    let left = loop {
        match leave(&mut away) {
            Err(failure)
                if away.stage == Stage::Home
                    && failure.code != FailureCode::RestoreFailed
                    && deadline.pause(Duration::from_secs(2)) =>
            {
                tracing::warn!(%failure, "the twin has not got the work yet");
            }
            left => break left,
        }
    };
    let (cause, set_aside) = (declined.first_cause(), declined.set_aside);
    let mut outcome = match left {
        Ok(outcome) => outcome,
        Err(failure) if away.stage != Stage::Home => {
            fence::queue_start(RETURN_UNIT).map_err(failed)?;
            return Err(failure.owned_by(Owner::Unknown));
        }
        Err(failure) => {
            let mut outcome = Outcome {
                set_aside,
                ..recall::resume(agent, &away)?
            };
            outcome.add_fault(format!(
                "The work could not go back to {}: {failure}",
                away.spare
            ));
            recall::discard_twin(agent, &away, &mut outcome);
            return outcome.publish().map_err(failed);
        }
    };
    let text = format!(
        "the work runs on {} again, since this host cannot restore {cause}. Mend that and run `pmigctl reboot --recall`, or add \
         --force to start anew what fails",
        away.spare
    );
    outcome.add_fault(format!("The way back has failed: {text}."));
    Outcome {
        set_aside,
        ..outcome
    }
    .publish()
    .map_err(failed)?;
    Err(Failure::new(FailureCode::RestoreFailed, text))
}

fn begin_copy(
    agent: &Agent,
    spare: &PeerAddress,
    call: &Call,
    policy: &[u8],
) -> Result<Box<dyn Connection>, Failure> {
    let mut connection = calls::open(agent, spare, call)?;
    calls::send_bytes(connection.as_mut(), policy)?;
    calls::receive::<()>(connection.as_mut()).map(|()| connection)
}

/// Gives the spare all files, with the work among them that `save` has saved and stopped.
fn copy(
    (away, connection): (&mut Away, &mut dyn Connection),
    open_files: impl Fn() -> io::Result<Vec<PathBuf>> + Sync,
    (cancel, observer): (&Cancel, Observer<'_>),
    save: impl FnOnce(&mut Away) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let trees = away.server.file_systems.trees.iter();
    let sources = trees
        .map(Tree::source)
        .collect::<io::Result<_>>()
        .map_err(failed)?;
    let (stream, control) = (
        connection.try_clone().map_err(failed)?,
        Arc::<Control>::default(),
    );
    let guard = cancel.guard(connection).map_err(failed)?;
    observer(Progress::Phase("copying the files".into()));
    let mut sender =
        Sender::start(stream, sources, control.clone()).map_err(replication_failure)?;
    // Comparing them all would take the CPU from the save. Each that was written is reported when the work ends.
    let open_files = |_: &mut Sender<'_>, is_saving| match is_saving {
        true => Ok(Vec::new()),
        false => open_files(),
    };
    rounds::around(
        (&mut sender, &control),
        open_files,
        (cancel, observer),
        || {
            drop(guard);
            save(away)
        },
    )?;
    tracing::info!("the rest of the work has stopped");
    away.departed_ns = realtime_ns();
    let round = sender.final_round().map_err(replication_failure)?;
    tracing::info!(?round, "the twin's files");
    calls::send(connection, ())?;
    // Its end takes time, in which the spare syncs.
    drop(sender);
    calls::receive(connection)
}

/// Saves the work as it is now, since the copy may have taken hours, and stops the rest of it.
fn save_work(
    agent: &Agent,
    (request, via, policy): (&RebootRequest, &Via, &Policy),
    away: &mut Away,
    (cancel, observer): (&Cancel, Observer<'_>),
) -> Result<(), Failure> {
    let mut now = Description::of_host(via).map_err(failed)?;
    let file_systems = away.server.file_systems.clone();
    if now.server.file_systems.mounts != file_systems.mounts || now.policy != *policy {
        return Err(Failure::new(
            FailureCode::Busy,
            "this host's mounts or AppArmor profiles have changed during the copy: try again",
        ));
    }
    let work = (agent.options.list_work)(request).map_err(failed)?;
    let current = RebootRequest {
        work,
        ..request.clone()
    };
    check(agent, &current, via, &mut now)?;
    away.server = Server {
        file_systems,
        ..now.server
    };
    observer(Progress::Phase("booting the twin".into()));
    let call = Call::Boot(away.trip, away.server.clone());
    let mut connection = calls::open(agent, &away.peer()?, &call)?;
    let guard = cancel.guard(connection.as_ref()).map_err(failed)?;
    calls::receive::<()>(connection.as_mut())
        .map_err(|failure| cancel.check().err().unwrap_or(failure))?;
    drop((guard, connection));
    away.listeners = local_clients::listeners().map_err(failed)?;
    away.paused = now.paused;
    away.advance(Stage::Home).map_err(failed)?;
    away.with_fences(Fence::prepare).map_err(failed)?;
    let before = running_work().map_err(failed)?;
    let unchecked = |_: &_| Ok(RebootPlan::default());
    save::run_current(agent, (request, Ending::Stay), unchecked, cancel, observer)?;
    tracing::info!("the work is saved");
    stand_back(away, &before, request.ending == Some(Ending::Shutdown)).map_err(failed)
}

fn read_commit() -> io::Result<Commit> {
    let commit = Commit::load(&record::path(COMMITTED))?;
    commit.ok_or_else(|| io::Error::other("this host has no work: reboot it without --via"))
}

fn stop_paused(away: &Away, is_shutdown: bool) -> io::Result<()> {
    let (of_system, of_users) = away
        .paused
        .iter()
        .partition::<Vec<_>, _>(|unit| matches!(Manager::of(unit), Manager::System));
    // The twin gets these fences, since it starts the users' managers before it has the work.
    for unit in of_users {
        Fence::new(FENCES.as_ref(), unit)?.reserve()?;
        let manager = Manager::of(unit);
        if manager.is_running()
            && word(&properties(Some(unit), "ActiveState")?, "ActiveState") == "active"
        {
            manager.stop(unit)?;
        }
    }
    server::stop(&of_system, is_shutdown)
}

/// Records the ports that this host keeps besides the saved work.
fn keep_ports(away: &mut Away) -> io::Result<()> {
    let ports = read_commit()?.ports;
    let of_work = ports.iter().flat_map(|(_, ports)| ports.numbers());
    away.server.ports = HostPorts::of_host(&of_work.collect())?;
    Ok(())
}

/// Stops what is left of the saved work on this host, and leaves its ports to the twin. The services `before` ran when the save began.
fn stand_back(away: &mut Away, before: &[String], is_shutdown: bool) -> io::Result<()> {
    let commit = read_commit()?;
    let members = Record::read()?.ok_or(io::ErrorKind::NotFound)?.members;
    // A store to a mapping is reported when that ends.
    let has_exited = |pid: &u32| {
        let threads = fs::read_dir(procfs::path::threads(*pid)).unless_gone();
        let program = fs::read_link(procfs::path::exe(*pid)).unless_gone();
        matches!(
            (threads.map(|all| all.map_or(0, Iterator::count)), program),
            (Ok(0 | 1), Ok(None))
        )
    };
    if !Deadline::after(EXIT_LIMIT).wait_until(Duration::from_millis(5), || {
        commit.pids.iter().all(has_exited)
    }) {
        return Err(io::Error::other("a saved process does not end"));
    }
    stop_paused(away, is_shutdown)?;
    let is_saved = |unit: &String| members.iter().flat_map(Kept::units).any(|own| own == unit);
    let mut late = running_work()?.into_iter();
    if let Some(unit) = late.find(|unit| !before.contains(unit) && !is_saved(unit)) {
        return Err(io::Error::other(format!(
            "{unit} has started during the save: try again"
        )));
    }
    let services = members
        .iter()
        .filter_map(|member| member.workload.unit.clone());
    let of_system = services.filter(|unit| matches!(Manager::of(unit), Manager::System));
    away.server.work = of_system.chain(away.paused.iter().cloned()).collect();
    // These have their fences already.
    away.paused.retain(|unit| !is_saved(unit));
    let left = local_clients::listeners()?;
    let stays = |port: &Port| left.iter().any(|own| own.subject() == port.subject());
    away.listeners.retain(|port| !stays(port));
    keep_ports(away)
}

/// Passes the point from which only the spare can say where the work is. A declined one leaves `away` at [`Stage::Home`].
fn hand_over(agent: &Agent, away: &mut Away) -> Result<Outcome, Failure> {
    tracing::info!("the spare has all files");
    let mut begin = || {
        for tree in away.server.file_systems.writable() {
            Merge::mark(tree, away.trip)?;
        }
        away.with_fences(Fence::reserve)?;
        away.yield_ports()?;
        away.has_returned = false;
        away.advance(Stage::Away)?;
        // With its dependencies, a shutdown would refuse it.
        let start = [
            "systemctl",
            "start",
            "--no-block",
            "--job-mode=ignore-dependencies",
            BOUNCE_UNIT,
        ];
        command::run(&start).map(drop)
    };
    begin().map_err(failed)?;
    tracing::info!("this host is fenced");
    match calls::ask(
        agent,
        &away.peer()?,
        &Call::Start(away.trip, away.server.clone()),
    )? {
        Fate::InTwin(outcome) => {
            if away.is_drain {
                Maintenance::of(STATE.as_ref()).begin().map_err(failed)?;
            }
            away.has_arrived = outcome.is_ok();
            away.advance(Stage::Away).map_err(failed)?;
            if !manager::is_shutting_down().map_err(failed)? {
                let mut paused = away
                    .paused
                    .iter()
                    .filter(|unit| Manager::of(unit).is_running());
                paused
                    .try_for_each(|unit| fence::enforce(unit))
                    .map_err(failed)?;
            }
            outcome
        }
        Fate::Declined(cause) => {
            away.advance(Stage::Home).map_err(failed)?;
            Err(Failure::new(
                FailureCode::RestoreFailed,
                format!("the twin has not taken the work: {cause}"),
            ))
        }
        Fate::Returned => Err(Failure::new(
            FailureCode::ProtocolError,
            "the spare says that the work is back",
        )),
    }
}
