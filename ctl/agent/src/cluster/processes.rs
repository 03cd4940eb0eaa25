// SPDX-License-Identifier: GPL-2.0
//! Lists the moved processes of the cluster. Each agent reports its own over TLS, because gossip is not encrypted.

use crate::agent::Agent;
use crate::api::cluster::MovedProcess;
use crate::api::cluster::Processes;
use crate::cluster::jobs::Usage;
use crate::peer;
use crate::residents::Resident;
use nix::unistd::User;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::State;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_proto::printable;
use pmig_proto::read_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_sys::sync::lock;
use std::sync::Mutex;
use std::thread;

/// How many hosts are asked at once.
const PARALLEL: usize = 16;

/// Command lines are cut to this many characters.
const MAX_COMMAND: usize = 120;

fn user_name(uid: u32) -> String {
    User::from_uid(uid.into())
        .ok()
        .flatten()
        .map_or_else(|| uid.to_string(), |user| user.name)
}

/// Returns this host's part, for a caller who may see the processes of `users`, or all.
pub(crate) fn of_host(agent: &Agent, users: Option<&[String]>) -> Processes {
    let (host, relays) = (agent.cluster.name(), pmig_ties::requests::list(agent));
    let report = |Resident { process, info, .. }| {
        let (pid, facts) = (process.pid, ProcessFacts::read(process.pid).ok()??);
        let usage = Usage::of(&process_tree::below(&[pid]).unwrap_or_else(|_| vec![pid]));
        Some(MovedProcess {
            pid,
            user: user_name(facts.uid),
            home: info.home,
            host: host.clone(),
            moves: info.moves,
            ties: relays
                .iter()
                .filter(|one| one.pid == pid && !one.is_home)
                .flat_map(|one| one.ties.clone())
                .collect(),
            cpu_ms: usage.cpu_time.as_millis() as u64,
            resident_bytes: usage.bytes,
            command: facts.command.chars().take(MAX_COMMAND).collect(),
        })
    };
    let outgoing = agent
        .registry
        .list()
        .into_iter()
        .filter(|one| one.role == Role::Source);
    let mut all = Processes {
        processes: agent
            .cluster
            .residents
            .all()
            .into_iter()
            .filter_map(report)
            .collect(),
        // A migration ID is a capability.
        migrations: outgoing
            .map(|one| {
                (
                    host.clone(),
                    pmig_proto::ActiveMigration {
                        migration: MigrationId::HIDDEN,
                        ..one
                    },
                )
            })
            .collect(),
        missing: Vec::new(),
    };
    all.processes
        .retain(|one| users.is_none_or(|users| users.contains(&one.user)));
    all
}

fn ask(agent: &Agent, node: &Node) -> Result<Processes, Failure> {
    if node.offer.state == State::Down {
        return Err(Failure::new(FailureCode::CannotConnect, "it is down"));
    }
    let mut connection = peer::call(
        agent.transport.as_ref(),
        &node.address.into(),
        Purpose::Processes,
    )?;
    read_body::<Answer<Processes>>(connection.as_mut())?.0
}

/// Returns the processes of all hosts, or those of the user `uid`.
pub(super) fn of_cluster(agent: &Agent, uid: Option<u32>) -> Result<Processes, Failure> {
    /// Many callers must not use up the connections of every agent.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = lock(&TURN);
    let mut nodes = agent.cluster.candidates().unwrap_or_default();
    nodes.retain(|node| !node.is_local);
    let (all, rest) = (Mutex::new(of_host(agent, None)), Mutex::new(nodes.iter()));
    let work = || {
        for node in std::iter::from_fn(|| lock(&rest).next()) {
            let (answer, host) = (ask(agent, node), || node.name.clone());
            let mut all = lock(&all);
            match answer {
                Ok(part) => {
                    all.processes
                        .extend(part.processes.into_iter().map(|one| MovedProcess {
                            host: host(),
                            ..one
                        }));
                    all.migrations
                        .extend(part.migrations.into_iter().map(|(_, one)| (host(), one)));
                }
                Err(failure) => all.missing.push((host(), failure.sanitized())),
            }
        }
    };
    thread::scope(|scope| (0..PARALLEL.min(nodes.len())).for_each(|_| drop(scope.spawn(work))));
    let (mut all, user) = (std::mem::take(&mut *lock(&all)), uid.map(user_name));
    all.processes
        .retain(|one| user.as_ref().is_none_or(|user| *user == one.user));
    all.processes
        .sort_by(|one, other| (&one.host, one.pid).cmp(&(&other.host, other.pid)));
    let texts = all.processes.iter_mut().flat_map(|one| {
        [&mut one.user, &mut one.home, &mut one.command]
            .into_iter()
            .chain(&mut one.ties)
    });
    let more = all
        .migrations
        .iter_mut()
        .flat_map(|(_, one)| [&mut one.peer, &mut one.phase]);
    texts.chain(more).for_each(|text| *text = printable(text));
    Ok(all)
}
