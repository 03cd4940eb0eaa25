// SPDX-License-Identifier: GPL-2.0
//! The side of a recall that was drained.

use crate::agent::Agent;
use crate::api::migrate::Migrated;
use crate::api::RecallNotes;
use crate::api::RecallReport;
use crate::api::Recalled;
use crate::api::RecalledWorkload;
use crate::peer;
use crate::recall::messages::Claim;
use crate::recall::messages::Fate;
use crate::recall::messages::Order;
use crate::recall::messages::Wanted;
use crate::recall::visitors;
use crate::risks;
use crate::tickets::Departure;
use crate::tickets::Flags;
use crate::tickets::Tickets;
use crate::watch::watched;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::printable;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::Purpose;
use pmig_switchover::Workloads;
use pmig_sys::deadline::Deadline;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// How long a host that has just booted may take to reach its peers, and to learn the outcomes of its migrations.
const BOOT_LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(500);
/// Through how many hosts something is followed.
const MAX_HOPS: usize = 16;

/// Recalls everything.
pub(crate) fn run(
    agent: &Agent,
    client: &UnixStream,
    is_dry: bool,
    accepted: &[String],
) -> Result<RecallReport, Failure> {
    let deadline = Deadline::after(BOOT_LIMIT);
    let (notes, accepted) = (Mutex::default(), risks::of_recall(accepted));
    let (jobs, workloads) = watched(client, None, |cancel, _| {
        Recall {
            agent,
            cancel,
            deadline,
            is_dry,
            accepted: &accepted,
            notes: &notes,
        }
        .run()
    })?;
    let notes = std::mem::take(&mut *lock(&notes));
    Ok(RecallReport {
        jobs,
        workloads,
        notes,
    })
}

/// Returns the notes of a migration from another `host`, safe to print.
fn recall_notes(host: &str, migrated: Migrated) -> RecallNotes {
    let migrated = migrated.sanitized();
    RecallNotes {
        host: printable(host),
        pid: migrated.report.destination_pid,
        notes: migrated.notes(),
        obstacles: migrated.report.obstacles,
    }
}

struct Recall<'a> {
    agent: &'a Agent,
    cancel: &'a Cancel,
    /// The end of [`BOOT_LIMIT`].
    deadline: Deadline,
    /// Whether only the checks are made, and no record changes.
    is_dry: bool,
    accepted: &'a [String],
    notes: &'a Mutex<Vec<RecallNotes>>,
}

impl Recall<'_> {
    fn run(&self) -> Result<(Vec<Recalled>, Vec<RecalledWorkload>), Failure> {
        let Some(state) = self.agent.machine.state_directory() else {
            return Ok((self.visitors(), Vec::new()));
        };
        let (records, tickets) = (Workloads::new(state), Tickets::new(state));
        let failed = system_error("the records for the recall");
        self.await_outcomes(&records)?;
        let names = self.node_names(&records).map_err(&failed)?;
        // Jobs may be clients of the services.
        let mut workloads = tickets
            .workload_flags()
            .and_then(|flags| self.workloads(&records, flags))
            .map_err(&failed)?;
        self.cancel.check()?;
        let mut jobs = self.jobs(&tickets).map_err(&failed)?;
        let hosts = jobs.iter_mut().map(|job| &mut job.host);
        let hosts = hosts.chain(workloads.iter_mut().map(|workload| &mut workload.host));
        let mut notes = lock(self.notes);
        for host in hosts.chain(notes.iter_mut().map(|notes| &mut notes.host)) {
            if let Some(name) = names.get(host.as_str()) {
                *host = printable(name);
            }
        }
        Ok((jobs, workloads))
    }

    fn visitors(&self) -> Vec<Recalled> {
        visitors::all(self.agent, (self.is_dry, self.accepted), &|host, report| {
            lock(self.notes).push(recall_notes(host, report))
        })
    }

    /// Returns the names of nodes by their addresses. Just after a boot, gossip may know none.
    fn node_names(&self, records: &Workloads) -> io::Result<HashMap<String, String>> {
        let mut names = HashMap::new();
        for (_, absence) in records.absent()? {
            if let Ok(address) = PeerAddress::parse(absence.address(), self.agent.port()) {
                names.insert(address.host, absence.host);
            }
        }
        let nodes = self.agent.cluster.known().unwrap_or_default().into_iter();
        names.extend(nodes.map(|node| (node.address.ip().to_string(), node.name)));
        Ok(names)
    }

    /// Waits for the migrations of an interrupted drain or recall. Until they end, the records do not say what is away.
    fn await_outcomes(&self, records: &Workloads) -> Result<(), Failure> {
        let registry = &self.agent.registry;
        let earlier = registry.list();
        while earlier
            .iter()
            .any(|active| registry.is_active(active.migration, active.role))
        {
            self.pause()?;
        }
        let deadline = Deadline::after(BOOT_LIMIT);
        loop {
            let mut open = records
                .unsettled()
                .map_err(system_error("the ownership records"))?;
            open.extend(
                self.agent
                    .doubts
                    .list()
                    .iter()
                    .map(|doubt| (doubt.migration, doubt.role)),
            );
            match open
                .iter()
                .find(|(migration, role)| !registry.is_active(*migration, *role))
            {
                None => return Ok(()),
                Some(_) if !deadline.has_passed() => self.pause()?,
                Some((migration, _)) => {
                    let text = format!("the migration {migration} is not settled: see `pmigctl status`, and recall again");
                    return Err(Failure::new(FailureCode::InDoubt, text).owned_by(Owner::Unknown));
                }
            }
        }
    }

    fn pause(&self) -> Result<(), Failure> {
        thread::sleep(PAUSE);
        self.cancel.check()
    }

    fn ask(
        &self,
        address: &PeerAddress,
        flags: Flags,
        wanted: Wanted,
    ) -> Result<Vec<Fate>, Failure> {
        self.cancel.check()?;
        let mut connection = loop {
            match peer::call(self.agent.transport.as_ref(), address, Purpose::Recall) {
                Err(failure)
                    if matches!(
                        failure.code,
                        FailureCode::CannotConnect | FailureCode::UnknownHost
                    ) && !self.deadline.has_passed() =>
                {
                    self.pause()?
                }
                connection => break connection?,
            }
        };
        // The copy may take any time. TCP keepalive notices a host that is gone.
        peer::leave_to_control_link(self.agent, connection.as_ref())?;
        let _guard = self
            .cancel
            .guard(connection.as_ref())
            .map_err(system_error("the connection"))?;
        write_body(
            connection.as_mut(),
            &Order {
                node: self.agent.cluster.name(),
                port: self.agent.port(),
                flags,
                wanted,
                is_dry: self.is_dry,
                accepted: self.accepted.to_vec(),
            },
        )?;
        let answer: Answer<(Vec<Fate>, Option<Migrated>)> = read_body(connection.as_mut())
            .map_err(|error| {
                let text = format!("its agent went away ({error}): recall again when that is back");
                Failure::new(FailureCode::InDoubt, text).owned_by(Owner::Unknown)
            })?;
        let (fates, migrated) = answer.0?;
        lock(self.notes).extend(migrated.map(|migrated| recall_notes(&address.host, migrated)));
        Ok(fates)
    }

    fn workloads(&self, records: &Workloads, flags: Flags) -> io::Result<Vec<RecalledWorkload>> {
        let (node, mut away) = (self.agent.cluster.name(), Vec::new());
        for (workload, absence) in records.absent()? {
            if workload.returns_to.as_ref() == Some(&node) {
                let address = PeerAddress::parse(absence.address(), self.agent.port())
                    .map_err(io::Error::other)?;
                away.push((
                    address,
                    Claim {
                        name: workload.name,
                        lineage: workload.lineage,
                    },
                ));
            }
        }
        Ok(follow(away, |address, claims| {
            self.ask(address, flags, Wanted::Workloads(claims.to_vec()))
        }))
    }

    fn jobs(&self, tickets: &Tickets) -> io::Result<Vec<Recalled>> {
        let (node, mut visitors, mut others) =
            (self.agent.cluster.name(), self.visitors(), Vec::new());
        for departure in tickets
            .all()?
            .into_iter()
            .filter(|departure| departure.ticket.node == node)
        {
            let id = departure.ticket.id;
            let mut visitor = visitors
                .iter_mut()
                .find(|visitor| visitor.pid == departure.ticket.pid);
            if let Some(visitor) = &mut visitor {
                visitor.name = printable(&departure.name);
            }
            match visitor {
                Some(visitor) if visitor.result.is_err() => {}
                None if self.agent.cluster.residents.with_ticket(id).is_none() => {
                    others.extend(self.job(tickets, departure)?)
                }
                _ => self.remove(tickets, id)?,
            }
        }
        Ok([visitors, others].concat())
    }

    fn remove(&self, tickets: &Tickets, id: MigrationId) -> io::Result<()> {
        match self.is_dry {
            true => Ok(()),
            false => tickets.remove(id),
        }
    }

    /// Returns `None` for a job that has ended.
    fn job(&self, tickets: &Tickets, mut departure: Departure) -> io::Result<Option<Recalled>> {
        let (id, flags) = (departure.ticket.id, departure.ticket.flags);
        let mut result = Err(endless());
        for _ in 0..MAX_HOPS {
            result = match fate_at(&self.ask(&departure.address, flags, Wanted::Job(id)), 0) {
                Fate::MovedOn(next) => {
                    let previous = std::mem::replace(&mut departure.address, next);
                    if self.is_dry {
                        continue;
                    }
                    tickets.save(&departure)?;
                    if let Err(failure) = self.ask(&previous, flags, Wanted::Forget(id)) {
                        tracing::debug!(%failure, %previous, "a host keeps a needless ticket");
                    }
                    continue;
                }
                Fate::Unknown => return self.remove(tickets, id).map(|()| None),
                Fate::Home(pid) => Ok(pid),
                Fate::Stays(failure) => Err(failure.sanitized()),
            };
            break;
        }
        if result.is_ok() {
            self.remove(tickets, id)?;
        }
        Ok(Some(Recalled {
            name: printable(&departure.name),
            pid: departure.ticket.pid,
            host: printable(&departure.address.host),
            result,
        }))
    }
}

fn endless() -> Failure {
    Failure::new(
        FailureCode::NoSuchProcess,
        "each host says that it has moved on: see `pmigctl status` on them",
    )
}

fn fate_at(answer: &Result<Vec<Fate>, Failure>, index: usize) -> Fate {
    let missing = || {
        Fate::Stays(Failure::new(
            FailureCode::ProtocolError,
            "the answer does not mention it",
        ))
    };
    match answer {
        Ok(fates) => fates.get(index).cloned().unwrap_or_else(missing),
        Err(failure) => Fate::Stays(failure.clone()),
    }
}

/// Asks each host for all its workloads at once, and then the hosts to which some have moved on.
fn follow(
    mut away: Vec<(PeerAddress, Claim)>,
    ask: impl Fn(&PeerAddress, &[Claim]) -> Result<Vec<Fate>, Failure>,
) -> Vec<RecalledWorkload> {
    let mut recalled = Vec::new();
    for hop in 0..=MAX_HOPS {
        let mut hosts: HashMap<PeerAddress, Vec<Claim>> = HashMap::new();
        for (address, claim) in away.drain(..) {
            hosts.entry(address).or_default().push(claim);
        }
        for (address, claims) in hosts {
            let answer = ask(&address, &claims);
            for (index, claim) in claims.into_iter().enumerate() {
                let failure = match fate_at(&answer, index) {
                    Fate::MovedOn(next) if hop < MAX_HOPS => {
                        away.push((next, claim));
                        continue;
                    }
                    Fate::MovedOn(_) => Some(endless()),
                    Fate::Home(_) => None,
                    Fate::Stays(failure) => Some(failure.sanitized()),
                    Fate::Unknown => {
                        let text = format!("that host does not have it: `pmigctl set-aside --take-back {}` restores the data that it left here", claim.name);
                        Some(Failure::new(FailureCode::NoSuchProcess, text))
                    }
                };
                recalled.push(RecalledWorkload {
                    name: claim.name,
                    host: printable(&address.host),
                    failure,
                });
            }
        }
    }
    recalled.sort_by(|first, second| first.name.cmp(&second.name));
    recalled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_followed_as_one_and_every_workload_is_reported() {
        let at = |host: &str| PeerAddress {
            host: host.into(),
            port: 7,
        };
        let away = [
            ("b", "db"),
            ("b", "web"),
            ("circle", "x"),
            ("mute", "y"),
            ("new", "z"),
        ];
        let away = away.map(|(host, name)| {
            (
                at(host),
                Claim {
                    name: name.into(),
                    lineage: String::new(),
                },
            )
        });
        let recalled = follow(away.into(), |address, claims| {
            Ok(match (address.host.as_str(), claims.len()) {
                ("b", 2) => vec![Fate::MovedOn(at("c")); 2],
                ("c", 2) => vec![Fate::Home(5); 2],
                ("circle", 1) => vec![Fate::MovedOn(at("circle"))],
                ("new", 1) => vec![Fate::Unknown],
                _ => Vec::new(),
            })
        });
        let outcomes = recalled.iter().map(|workload| {
            (
                workload.host.as_str(),
                workload.failure.as_ref().map(|failure| failure.code),
            )
        });
        assert_eq!(
            outcomes.collect::<Vec<_>>(),
            [
                ("c", None),
                ("c", None),
                ("circle", Some(FailureCode::NoSuchProcess)),
                ("mute", Some(FailureCode::ProtocolError)),
                ("new", Some(FailureCode::NoSuchProcess))
            ]
        );
    }
}
