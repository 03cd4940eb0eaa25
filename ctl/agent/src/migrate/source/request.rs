// SPDX-License-Identifier: GPL-2.0
//! Carries out a plan, and records its outcome in the history.

use crate::agent::Agent;
use crate::api::migrate::MigrateRequest;
use crate::api::migrate::Migrated;
use crate::history::name_of;
use crate::history::HistoryRecord;
use crate::host::common::first_pid;
use crate::migrate::phases::Observer;
use crate::migrate::source::attempts;
use crate::plan::Plan;
use crate::residents::JobInfo;
use crate::ticketing::with_ticket;
use pmig_cluster::offer::Node;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::Progress;
use pmig_sys::sync::lock;
use std::sync::Mutex;

impl Agent {
    /// Migrates processes to another host. `cancel` takes effect until the commit point.
    pub fn migrate(
        &self,
        request: &MigrateRequest,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<Migrated, Failure> {
        self.migrate_to_host(Plan::new(request.clone()), cancel, observer)
    }

    /// Migrates to the host that `plan` names. `cancel` takes effect until the commit point.
    pub(crate) fn migrate_to_host(
        &self,
        mut plan: Plan,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<Migrated, Failure> {
        let pid = first_pid(&plan.request.target).unwrap_or(0);
        plan.job = JobInfo {
            is_pinned: !plan.request.home.is_drain(),
            is_recall_check: plan.job.is_recall_check && plan.request.dry_run,
            ..self.cluster.residents.info(pid, self.cluster.name())
        };
        self.migrate_and_record(&plan, &plan.request.host, None, cancel, observer)
    }

    /// Migrates to a node that this agent has chosen for a `reason`.
    pub(crate) fn migrate_to_node(
        &self,
        node: &Node,
        plan: &Plan,
        reason: &str,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<Migrated, Failure> {
        let PeerAddress { host, port } = node.address.into();
        let mut plan = plan.clone();
        (plan.request.host, plan.request.port) = (host, port);
        let mut migrated =
            self.migrate_and_record(&plan, &node.name, Some(reason), cancel, observer)?;
        migrated.report.destination = format!("{}:{port}", node.name);
        Ok(migrated)
    }

    fn migrate_and_record(
        &self,
        plan: &Plan,
        peer: &str,
        reason: Option<&str>,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<Migrated, Failure> {
        let targets = [&plan.request.target]
            .into_iter()
            .chain(&plan.request.companions);
        let requested = Vec::from_iter(targets.map(name_of));
        let last = Mutex::new(None);
        let name = || lock(&last);
        let result = with_ticket(self, plan, |plan| {
            attempts::migrate(self, plan, cancel, &|progress| {
                if let Progress::Started(migration) = progress {
                    *name() = Some(migration);
                }
                observer(progress);
            })
        });
        if !plan.request.dry_run {
            let report = result.clone().map(|migrated| migrated.report);
            let history_record = HistoryRecord::of(plan.request.target.pid(), peer, &report);
            let migration = *name();
            let refusal = result
                .as_ref()
                .err()
                .and_then(|failure| failure.obstacles.iter().find(|one| one.refuses()));
            let refusal = refusal
                .map(|one| format!("; refused: {} [{}]", one.message, one.code))
                .unwrap_or_default();
            let names = match &result {
                Ok(migrated) if !migrated.workloads.is_empty() => migrated.workloads.clone(),
                _ => requested,
            };
            self.remember(
                HistoryRecord {
                    migration,
                    ..history_record
                },
                names,
                reason.map(|reason| format!("{reason}{refusal}")),
            );
        }
        result
    }
}
