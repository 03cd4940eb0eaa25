// SPDX-License-Identifier: GPL-2.0

//! The spare's side: answers the [calls](super::calls) of a server, and keeps its twin running while that owns the work.

use crate::agent::Agent;
use crate::client::Client;
use crate::migrate::data::replication_failure;
use crate::peer;
use crate::reboot::away::Away;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::calls::Checked;
use crate::reboot::calls::Fate;
use crate::reboot::local_clients;
use crate::reboot::outcome::Outcome;
use crate::reboot::record;
use crate::reboot::record::COMMITTED;
use crate::reboot::record::DIRECTORY;
use crate::reboot::rounds;
use nix::sys::statvfs::statvfs;
use nix::unistd::User;
use pmig_core::obstacle::surroundings::TWIN_ACCOUNT;
use pmig_host::found::Found;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_net::transport::Connection;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_replica::Control;
use pmig_replica::Receiver;
use pmig_replica::Sender;
use pmig_replica::Source;
use pmig_sys::deadline::Deadline;
use pmig_sys::procfs;
use pmig_sys::stored::Stored;
use pmig_sys::sync::lock;
use pmig_twin::apparmor;
use pmig_twin::file_systems::Tree;
use pmig_twin::file_systems::STATE;
use pmig_twin::inside;
use pmig_twin::links::Link;
use pmig_twin::machine::NSPAWN;
use pmig_twin::segment;
use pmig_twin::snapshot::Change;
use pmig_twin::store::Record;
use pmig_twin::store::Server;
use pmig_twin::store::Stage;
use pmig_twin::store::Twin;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// How long a twin may take to restore the work. Its peers give up after about that time.
const RESTORE_LIMIT: Duration = Duration::from_secs(15 * 60);
/// How long its boot may take, up to its agent.
const BOOT_LIMIT: Duration = Duration::from_secs(5 * 60);
/// How often a twin that owns the work is looked after.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);
/// The socket of the agent in a twin.
const AGENT_SOCKET: &str = "/run/pmig/agent.sock";

/// Returns the lock of a twin, which keeps the failure of its last `Fetch`.
fn turn_of(twin: &Twin) -> Arc<Mutex<Option<Failure>>> {
    static ALL: Mutex<BTreeMap<String, Arc<Mutex<Option<Failure>>>>> = Mutex::new(BTreeMap::new());
    lock(&ALL).entry(twin.name.clone()).or_default().clone()
}

/// Answers a call. A node reaches only the twin of its own name.
pub(crate) fn answer(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let call = calls::receive(connection)?;
    peer::leave_to_control_link(agent, connection)?;
    serve(agent, connection, call).inspect_err(|failure| {
        // The caller may be gone.
        let _ = write_body(connection, &Answer::<()>(Err(failure.clone())));
    })
}

fn serve(agent: &Agent, connection: &mut dyn Connection, call: Call) -> Result<(), Failure> {
    let twin = &Twin::of(&connection.identity()).map_err(failed)?;
    let turn = turn_of(twin);
    // These decide nothing, and may come during another call.
    let is_free = matches!(
        call,
        Call::Check(..) | Call::Probe | Call::Connect(..) | Call::Boot(..)
    );
    let (mut turn, mut unused) = ((!is_free).then(|| lock(&turn)), None);
    let last_failure = turn.as_deref_mut().unwrap_or(&mut unused);
    match call {
        Call::Check(server, accounts) => {
            calls::send(connection, check(agent, twin, &server, &accounts)?)
        }
        Call::Probe => {
            while !calls::receive_bytes(connection)?.is_empty() {}
            calls::send(connection, ())
        }
        Call::Connect(trip, client) => {
            record_of(twin, trip, &[Stage::Owner])?;
            local_clients::deliver(twin, &client, connection)
        }
        Call::Copy(trip, server, port) => {
            require_unused(twin)?;
            let home = PeerAddress {
                host: connection.peer(),
                port,
            }
            .to_string();
            let record = Record {
                trip,
                stage: Stage::Copy,
                home,
                server,
            };
            dismiss(twin).map_err(failed)?;
            receive_copy(twin, &record, connection)
                .or_else(|failure| dismiss(twin).map_err(failed).and(Err(failure)))
        }
        Call::Boot(trip, server) => {
            let record = Record {
                server,
                ..record_of(twin, trip, &[Stage::Copy])?
            };
            let booted = twin
                .write(&record)
                .and_then(|()| run_until(twin, inside::READY, BOOT_LIMIT));
            booted.map_err(|cause| {
                Failure::new(
                    FailureCode::RestoreFailed,
                    format!("the twin does not boot: {cause}"),
                )
            })?;
            calls::send(connection, ())
        }
        Call::Start(trip, server) => {
            let record = Record {
                server,
                stage: Stage::Owner,
                ..record_of(twin, trip, &[Stage::Copy])?
            };
            calls::send(connection, start(twin, record).map_err(failed)?)
        }
        Call::Settle(trip) => {
            let all = [Stage::Copy, Stage::Owner, Stage::Returned, Stage::Declined];
            let fate = match settle(twin, record_of(twin, trip, &all)?).map_err(failed)? {
                Stage::Owner => {
                    Fate::InTwin(last_failure.take().map_or(Ok(Outcome::default()), Err))
                }
                Stage::Returned => Fate::Returned,
                _ => Fate::Declined("it has never started".into()),
            };
            calls::send(connection, fate)
        }
        Call::Changes(trip) => {
            let all = record_of(twin, trip, &[Stage::Owner])?.server.file_systems;
            let changes = twin.base().and_then(|base| twin.changes(&all, &base, &[]));
            let changes = changes.map_err(failed)?;
            calls::send_changes(connection, &changes)?;
            calls::send_changes(
                connection,
                &twin.changes_in_use(&all, &changes).map_err(failed)?,
            )
        }
        Call::Detach(trip) => {
            let all = record_of(twin, trip, &[Stage::Owner])?.server.file_systems;
            for files in twin.files_in_use(&all).map_err(failed)? {
                calls::send_changes(connection, &files)?;
            }
            let mut list = || calls::receive_changes(connection, all.writable().count());
            let (detached, contested) = (list()?, list()?);
            twin.detach(&all, &detached).map_err(failed)?;
            calls::send(connection, twin.touch(&all, &contested).map_err(failed)?)
        }
        Call::Fetch(trip, facts, accepted, units) => {
            let record = record_of(twin, trip, &[Stage::Owner])?;
            let Err(failure) = give_back(twin, record, (facts, accepted), &units, connection)
            else {
                return Ok(());
            };
            connection.shutdown();
            *last_failure = Some(failure.clone());
            twin.record()
                .and_then(|record| record.map(|record| settle(twin, record)).transpose())
                .map_err(failed)?;
            Err(failure)
        }
        Call::Discard(trip) => {
            record_of(twin, trip, &[Stage::Returned, Stage::Copy, Stage::Declined])?;
            calls::send(
                connection,
                dismiss(twin).and_then(|()| twin.remove()).map_err(failed)?,
            )
        }
        Call::IsAway(trip) => {
            let away = Away::current().map_err(failed)?;
            calls::send(connection, away.is_some_and(|away| away.trip == trip))
        }
    }
}

fn receive_copy(
    twin: &Twin,
    record: &Record,
    connection: &mut dyn Connection,
) -> Result<(), Failure> {
    let policy = calls::receive_bytes(connection)?;
    let directories = twin.begin(record).map_err(failed)?;
    if !policy.is_empty() {
        twin.set_policy(&policy).map_err(failed)?;
    }
    calls::send(connection, ())?;
    let receiver =
        Receiver::run_private(&mut *connection, directories, None).map_err(replication_failure)?;
    calls::receive::<()>(connection)?;
    receiver.sync().map_err(replication_failure)?;
    tracing::info!("the last round is durable");
    twin.record_base(&record.server.file_systems)
        .map_err(failed)?;
    calls::send(connection, ())
}

fn record_of(twin: &Twin, trip: MigrationId, stages: &[Stage]) -> Result<Record, Failure> {
    let record = twin.record().map_err(failed)?;
    record
        .filter(|record| record.trip == trip && stages.contains(&record.stage))
        .ok_or_else(|| {
            let text =
                "the spare has no such twin: if that is lost, run `pmigctl reboot --take-back`";
            Failure::new(FailureCode::NoSuchProcess, text)
        })
}

/// Fails if the files of `twin` may be newer than the server's.
fn require_unused(twin: &Twin) -> Result<(), Failure> {
    match twin.record().map_err(failed)?.map(|record| record.stage) {
        Some(Stage::Owner | Stage::Abandoned) => {
            let text = format!(
                "the spare has an earlier twin whose changes have never come back: save what you need of {} there, and delete that",
                twin.directory().display()
            );
            Err(Failure::new(FailureCode::Busy, text))
        }
        _ => Ok(()),
    }
}

fn check(
    agent: &Agent,
    twin: &Twin,
    server: &Server,
    accounts: &[(u32, Option<String>)],
) -> Result<Checked, Failure> {
    agent.options.cordon.ensure_lifted()?;
    require_unused(twin)?;
    let refuse = |text: &str| Err(Failure::new(FailureCode::NotMovable, text));
    if twin.name == agent.cluster.name() {
        return refuse("a host cannot be its own spare: name another, or reboot without --via");
    }
    if !Path::new(NSPAWN).try_exists().map_err(failed)? {
        return refuse("the spare lacks systemd-nspawn: run `apt install systemd-container` there");
    }
    let facts = agent.machine.facts()?;
    let look = || {
        let (mut obstacles, mut unshared) = (Vec::new(), Vec::new());
        for (uid, name) in accounts.iter().filter(|(uid, _)| *uid != 0) {
            let can_log_in =
                |user: &User| !user.shell.ends_with("nologin") && !user.shell.ends_with("false");
            let other = User::from_uid((*uid).into())?
                .filter(|user| can_log_in(user) && Some(&user.name) != name.as_ref());
            let object = |user: User| format!("{} (UID {uid})", user.name);
            obstacles.extend(other.map(|user| Found::new(&TWIN_ACCOUNT, object(user)).report()));
        }
        let (own, _) = Link::of_host()?;
        for link in &server.links {
            if !segment::uplink_of(link, &own)
                .map_or(Ok(false), |uplink| segment::is_shared(link, uplink))?
            {
                unshared.push(link.name.clone());
            }
        }
        let room = statvfs(
            twin.directory()
                .ancestors()
                .find(|path| path.exists())
                .unwrap_or(STATE.as_ref()),
        )?;
        let free_bytes = room.blocks_available() * room.fragment_size();
        Ok(Checked {
            facts,
            free_bytes,
            has_files: twin.directory().try_exists()?,
            has_apparmor: apparmor::is_enabled()?,
            obstacles,
            unshared,
        })
    };
    look().map_err(failed)
}

/// Starts the twin unless it runs, and waits until it has made the `entry` of the shared directory.
fn run_until(twin: &Twin, entry: &str, limit: Duration) -> io::Result<()> {
    let wait = || {
        twin.start()?;
        let (deadline, has_come) = (Deadline::after(limit), || twin.shared(entry).exists());
        while !Deadline::after(Duration::from_secs(3))
            .wait_until(Duration::from_millis(20), has_come)
        {
            if !twin.is_running()? {
                return Err(io::Error::other("it has stopped"));
            } else if deadline.has_passed() {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    };
    wait().map_err(|error| io::Error::other(format!("{error} ({})", twin.last_words())))
}

/// Ends a twin that has booted, but does not own the work.
fn dismiss(twin: &Twin) -> io::Result<()> {
    match twin.record()? {
        Some(record) if twin.is_plugged()? => twin.stop(&record).and_then(|()| twin.unplug()),
        _ => Ok(()),
    }
}

/// Gives the twin the work, and waits until it has restored that or has failed to.
fn start(twin: &Twin, record: Record) -> io::Result<Fate> {
    twin.write(&record)?;
    let restore = || {
        twin.admit(&record)?;
        run_until(twin, inside::OUTCOME, RESTORE_LIMIT)?;
        Outcome::load(&twin.shared(inside::OUTCOME))?.ok_or(io::ErrorKind::NotFound.into())
    };
    let outcome = restore().map_err(|error: io::Error| error.to_string());
    Ok(match (settle(twin, record)?, outcome) {
        (Stage::Owner, Ok(outcome)) => Fate::InTwin(Ok(outcome)),
        (Stage::Owner, Err(cause)) => {
            Fate::InTwin(Err(Failure::new(FailureCode::RestoreFailed, cause)))
        }
        (_, Ok(outcome)) => Fate::Declined(outcome.first_cause()),
        (_, Err(cause)) => Fate::Declined(cause),
    })
}

fn is_saved(twin: &Twin, record: &Record) -> io::Result<bool> {
    twin.locate(&record.server.file_systems, &record::path(COMMITTED))
        .try_exists()
}

/// Ends whatever a call has left undone: the twin then runs the work, or never will. Returns the stage.
fn settle(twin: &Twin, mut record: Record) -> io::Result<Stage> {
    // Until it has stopped, it may yet begin to run.
    if record.stage != Stage::Owner || !twin.has_run()? || is_saved(twin, &record)? {
        twin.stop(&record)?;
    }
    if record.stage == Stage::Owner && twin.has_run()? {
        // The server can fetch the files of a twin that does not start.
        if let Err(error) = twin.start() {
            tracing::error!(%error, twin = twin.name, "a twin does not start");
        }
        return Ok(Stage::Owner);
    }
    if matches!(record.stage, Stage::Copy | Stage::Owner) {
        record.stage = Stage::Declined;
        twin.write(&record)?;
    }
    twin.unplug().map(|()| record.stage)
}

/// Has the twin save the work for a host with these facts and accepted risks, and sends that host all that has changed.
fn give_back(
    twin: &Twin,
    mut record: Record,
    (facts, accepted): (Vec<u8>, Vec<String>),
    units: &[BTreeSet<Vec<u8>>],
    connection: &mut dyn Connection,
) -> Result<(), Failure> {
    let all = &record.server.file_systems;
    let (trees, base) = (Vec::from_iter(all.writable()), twin.base().map_err(failed)?);
    let open = |tree: &&Tree| {
        Ok(Source::new(File::open(twin.root_of(tree))?.into(), &tree.point).only_wanted())
    };
    let sources = trees
        .iter()
        .map(open)
        .collect::<io::Result<_>>()
        .map_err(failed)?;
    let want = |sender: &mut Sender<'_>, changes: &[Vec<Change>]| {
        for (index, changes) in changes.iter().enumerate() {
            let present = changes.iter().filter(|change| change.now.is_some());
            present.for_each(|change| sender.want(index, &change.path));
        }
    };
    let has_restarted =
        twin.shared(inside::RESTARTED).exists() || !twin.is_running().map_err(failed)?;
    calls::send(connection, has_restarted)?;
    let (stream, control) = (
        connection.try_clone().map_err(failed)?,
        Arc::<Control>::default(),
    );
    let mut sender =
        Sender::start(stream, sources, control.clone()).map_err(replication_failure)?;
    want(
        &mut sender,
        &twin.changes(all, &base, units).map_err(failed)?,
    );
    let checkpoints = |sender: &mut Sender<'_>, _| {
        for (index, tree) in trees.iter().enumerate() {
            if let Ok(part) = Path::new(DIRECTORY).strip_prefix(&tree.point) {
                let files = twin.snapshot(tree, part.as_os_str().as_encoded_bytes())?;
                files
                    .into_paths()
                    .for_each(|path| sender.want(index, &path));
            }
        }
        Ok(Vec::new())
    };
    rounds::around(
        (&mut sender, &control),
        checkpoints,
        (&Cancel::new(), &|_| {}),
        || match twin.is_running().map_err(failed)? {
            true => {
                let socket = twin.reach(AGENT_SOCKET.as_ref()).map_err(failed)?;
                Client::connect(procfs::path::own_fd(socket.as_raw_fd()).as_ref())?
                    .leave_twin(facts, accepted)?;
                twin.halt().map_err(failed)
            }
            false => Ok(()),
        },
    )?;
    tracing::info!("the twin has saved the work");
    let changes = twin
        .stop(&record)
        .inspect(|()| tracing::info!("the twin has stopped"))
        .and_then(|()| twin.changes(all, &base, units))
        .map_err(failed)?;
    want(&mut sender, &changes);
    tracing::info!("the twin's changes are listed");
    let round = sender.last_round(&[]).map_err(replication_failure)?;
    tracing::info!(?round, "the twin's changes");
    // The sender speaks first, since it may have read beyond the replica's last answer.
    calls::send_changes(connection, &changes)?;
    calls::receive::<()>(connection)?;
    record.stage = Stage::Returned;
    twin.write(&record)
        .and_then(|()| twin.unplug())
        .map_err(failed)?;
    calls::send(connection, ())
}

/// Starts a twin that owns the work, unless its server has taken that back.
fn look_after(agent: &Agent, twin: &Twin) -> io::Result<()> {
    let turn = turn_of(twin);
    let (Ok(_turn), Some(mut record)) = (turn.try_lock(), twin.record()?) else {
        return Ok(());
    };
    match record.stage {
        Stage::Owner => {}
        // The server has gone down between the copy and the start.
        Stage::Copy if !twin.has_recent_base(WATCH_INTERVAL)? => return dismiss(twin),
        _ => return Ok(()),
    }
    let home = PeerAddress::parse(&record.home, DEFAULT_PORT).map_err(io::Error::other)?;
    if calls::ask(agent, &home, &Call::IsAway(record.trip)) == Ok(false) {
        tracing::error!(
            twin = twin.name,
            "its server has taken the work back, so the twin stops; its files stay"
        );
        record.stage = Stage::Abandoned;
        twin.write(&record)?;
    }
    settle(twin, record).map(drop)
}

/// Looks after this host's twins, until the agent ends.
pub(crate) fn watch(agent: &Arc<Agent>) -> io::Result<()> {
    let agent = Arc::downgrade(agent);
    let work = move || {
        while let Some(agent) = agent.upgrade().filter(|agent| !agent.is_ended()) {
            let each = Twin::all()
                .map(|all| Vec::from_iter(all.iter().map(|twin| look_after(&agent, twin))));
            if let Err(error) = each.and_then(|each| each.into_iter().collect::<io::Result<()>>()) {
                tracing::error!(%error, "cannot look after a twin");
            }
            drop(agent);
            thread::sleep(WATCH_INTERVAL);
        }
    };
    thread::Builder::new()
        .name("twins".into())
        .spawn(work)
        .map(drop)
}
