// SPDX-License-Identifier: GPL-2.0
//! The side of a recall that has the processes.

use crate::agent::Agent;
use crate::api::migrate::MigrateRequest;
use crate::api::migrate::Migrated;
use crate::commit::visits;
use crate::plan::Plan;
use crate::recall::messages::Claim;
use crate::recall::messages::Fate;
use crate::recall::messages::Order;
use crate::recall::messages::Wanted;
use crate::residents::JobInfo;
use crate::tickets::Tickets;
use crate::watch::watched;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_proto::Target;
use pmig_runtime::systemd::manager;
use pmig_runtime::targets;
use pmig_switchover::Workloads;
use std::io;
use std::sync::OnceLock;

/// Carries out the order of the node that has drained them.
pub(crate) fn answer(agent: &Agent, mut connection: Box<dyn Connection>) -> Result<(), Failure> {
    let order: Order = read_body(connection.as_mut())?;
    let (identity, host) = (connection.identity(), connection.peer());
    let report = OnceLock::new();
    let fates = watched(&connection, None, |cancel, _| {
        // Without certificates a caller has only an address.
        if identity != host && identity != order.node {
            return Err(Failure::new(
                FailureCode::Forbidden,
                format!("{identity} cannot recall for {}", order.node),
            ));
        }
        Recall {
            agent,
            order: &order,
            host: &host,
            cancel,
            report: &report,
        }
        .run()
        .map_err(system_error("the recall"))
    });
    let answer = fates.map(|fates| (fates, report.into_inner()));
    Ok(write_body(connection.as_mut(), &Answer(answer))?)
}

struct Recall<'a> {
    agent: &'a Agent,
    order: &'a Order,
    /// The caller's address.
    host: &'a str,
    cancel: &'a Cancel,
    /// Of the one migration that an order makes.
    report: &'a OnceLock<Migrated>,
}

impl Recall<'_> {
    fn run(&self) -> io::Result<Vec<Fate>> {
        let state = self
            .agent
            .machine
            .state_directory()
            .ok_or(io::ErrorKind::Unsupported)?;
        match &self.order.wanted {
            Wanted::Job(id) => Ok(vec![self.job(&Tickets::new(state), *id)?]),
            Wanted::Workloads(claims) => self.workloads(&Workloads::new(state), claims),
            Wanted::Forget(id) => Tickets::new(state).remove(*id).map(|()| Vec::new()),
        }
    }

    fn send(&self, request: MigrateRequest) -> Fate {
        let request = MigrateRequest {
            dry_run: self.order.is_dry,
            accepted: self.order.accepted.clone(),
            targets_only: true,
            host: self.host.to_owned(),
            port: self.order.port,
            copies: self.order.flags.copies,
            bandwidth: self.order.flags.bandwidth,
            ..request
        };
        let plan = Plan {
            job: JobInfo::of_recall(),
            ..Plan::new(request)
        };
        self.agent
            .migrate_to_host(plan, self.cancel, &|_| {})
            .map_or_else(Fate::Stays, |migrated| {
                Fate::Home(self.report.get_or_init(|| migrated).report.destination_pid)
            })
    }

    fn job(&self, tickets: &Tickets, id: MigrationId) -> io::Result<Fate> {
        let Some(pid) = self.agent.cluster.residents.with_ticket(id) else {
            // A trail that leads back to the drained node ends there.
            let next = tickets
                .get(id)?
                .filter(|departure| departure.ticket.node != self.agent.cluster.name());
            return Ok(next.map_or(Fate::Unknown, |departure| Fate::MovedOn(departure.address)));
        };
        let mut request = MigrateRequest::of(Target::Process(pid));
        // This host must not become its home node.
        request.home = match self.order.flags.severs {
            true => HomeMode::Sever,
            false => HomeMode::Drain,
        };
        let fate = self.send(request);
        if matches!(fate, Fate::Home(_)) && !self.order.is_dry {
            tickets.remove(id)?;
        }
        Ok(fate)
    }

    fn workloads(&self, workloads: &Workloads, claims: &[Claim]) -> io::Result<Vec<Fate>> {
        let is_booting = manager::is_booting()?;
        let locate = |claim| locate(workloads, claim, &self.order.node, self.agent.port());
        let found: Vec<_> = claims.iter().map(locate).collect::<io::Result<_>>()?;
        if found.iter().any(|member| is_late(member, is_booting)) {
            let text = "that host is still booting or settling a migration: see `pmigctl status` there, and recall again";
            return Ok(vec![
                Fate::Stays(Failure::new(FailureCode::Busy, text));
                claims.len()
            ]);
        }
        let mut running = found.iter().flatten().cloned();
        let sent = running.next().map_or(Fate::Unknown, |first| {
            self.send(MigrateRequest {
                companions: running.collect(),
                ..MigrateRequest::of(first)
            })
        });
        if let Some(Err(error)) = (matches!(sent, Fate::Home(_)) && !self.order.is_dry)
            .then(|| visits::end_all(self.agent, workloads))
        {
            tracing::warn!(%error, "a visit has not ended yet");
        }
        Ok(found
            .into_iter()
            .map(|found| found.err().unwrap_or_else(|| sent.clone()))
            .collect())
    }
}

/// Returns whether a member may be about to run, so that the others must not leave without it.
fn is_late(member: &Result<Target, Fate>, is_booting: bool) -> bool {
    matches!(member, Err(Fate::Stays(failure))
        if failure.code == FailureCode::Busy || is_booting && failure.code == FailureCode::NoSuchProcess)
}

/// Returns the processes of a workload that `node` may recall, or why there are none.
fn locate(
    workloads: &Workloads,
    claim: &Claim,
    node: &str,
    port: u16,
) -> io::Result<Result<Target, Fate>> {
    let stays = |code, text: String| Ok(Err(Fate::Stays(Failure::new(code, text))));
    let Claim { name, lineage } = claim;
    let Some(workload) = workloads
        .resident(name)?
        .filter(|workload| workload.lineage == *lineage)
    else {
        // It may be about to get its record, and to take it back would then double it.
        if !workloads.unsettled()?.is_empty() {
            return stays(
                FailureCode::Busy,
                "a migration is not settled there: see `pmigctl status` there, and recall again"
                    .to_owned(),
            );
        }
        return Ok(Err(match workloads.next_address(name, lineage)? {
            Some(next) => Fate::MovedOn(PeerAddress::parse(&next, port).map_err(io::Error::other)?),
            None => Fate::Unknown,
        }));
    };
    if workload.returns_to.as_deref() != Some(node) {
        return stays(
            FailureCode::Forbidden,
            format!("it is not due to return: run `pmigctl migrate {name} {node}` there"),
        );
    }
    let target = targets::try_settled(&name.parse().map_err(io::Error::other)?)?;
    if targets::roots(&target)?.is_empty() {
        return stays(
            FailureCode::NoSuchProcess,
            "it is stopped, and its current data is there: start it there, and recall again"
                .to_owned(),
        );
    }
    Ok(Ok(target))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::workload::Workload;
    use serde_json::json;
    use serde_json::Value;
    use std::fs;

    const NAME: &str = "recalled.service";

    /// Returns what `node` is told of a service that `a` has drained, and that has no processes.
    fn fate(absence: &Value, lineage: &str, node: &str) -> Fate {
        let state = tempfile::tempdir().expect("a directory");
        let workload = Workload {
            name: NAME.into(),
            lineage: "1".into(),
            returns_to: Some("a".into()),
            ..Workload::default()
        };
        let record = json!({"schema": 1, "workload": workload, "absence": absence, "brought": [], "left": []});
        let directory = state.path().join("workloads");
        fs::create_dir(&directory).expect("created");
        fs::write(directory.join(format!("{NAME}.json")), record.to_string()).expect("written");
        let claim = Claim {
            name: NAME.into(),
            lineage: lineage.into(),
        };
        locate(&Workloads::new(state.path()), &claim, node, 7)
            .expect("read")
            .expect_err("not sent")
    }

    #[test]
    fn only_the_drained_node_recalls_and_only_its_own_workload() {
        assert_eq!(fate(&Value::Null, "2", "a"), Fate::Unknown);
        assert!(
            matches!(fate(&Value::Null, "1", "c"), Fate::Stays(failure) if failure.code == FailureCode::Forbidden)
        );
    }

    #[test]
    fn a_stopped_workload_is_a_failure_with_a_remedy() {
        assert!(
            matches!(fate(&Value::Null, "1", "a"), Fate::Stays(failure) if failure.message.contains("start it there"))
        );
    }

    #[test]
    fn a_workload_that_has_moved_on_is_followed() {
        let absence = json!({"host": "c", "time": 0});
        assert_eq!(
            fate(&absence, "1", "a"),
            Fate::MovedOn(PeerAddress {
                host: "c".into(),
                port: 7
            })
        );
        assert_eq!(fate(&absence, "2", "a"), Fate::Unknown);
    }

    #[test]
    fn a_stopped_workload_holds_its_group_back_only_during_the_boot() {
        let stopped = Err(fate(&Value::Null, "1", "a"));
        assert!(is_late(&stopped, true) && !is_late(&stopped, false));
        assert!(!is_late(&Err(fate(&Value::Null, "1", "c")), true));
    }
}
