// SPDX-License-Identifier: GPL-2.0
//! The released functions that take released types.

use crate::agent::Agent;
use crate::api::MigrateRequest;
use crate::faults::Faults;
use crate::journal::Journal;
use crate::migrate::phases::Observer;
use crate::options::Options;
use crate::outcome::Migrated;
use crate::peer;
use crate::peer::Inspection;
use crate::plan::Plan;
use crate::released::foreign::Foreign;
use crate::released::traits::Machine;
use crate::released::types::Builtin;
use crate::released::types::Survey;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Transport;
use pmig_proto::Failure;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationReport;
use std::sync::Arc;

impl Agent {
    /// Creates an agent that is not serving yet.
    pub fn new(
        machine: Arc<dyn Machine>,
        transport: Arc<dyn Transport>,
        journal: Journal,
        options: Options,
        faults: Faults,
    ) -> Arc<Self> {
        let machine = match machine.builtin() {
            Some(Builtin(machine)) => machine,
            None => Arc::new(Foreign(machine)),
        };
        Self::on(machine, transport, journal, options, faults)
    }

    /// Migrates processes to another host. `cancel` takes effect until the commit point.
    pub fn migrate(
        &self,
        request: &MigrateRequest,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        self.migrate_with(request, &MigrateOptions::default(), cancel, observer)
    }

    /// [`Agent::migrate`] with options.
    pub fn migrate_with(
        &self,
        request: &MigrateRequest,
        options: &MigrateOptions,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        let plan = Plan::requested(request.clone(), options.clone());
        self.migrate_to_host(plan, cancel, observer)
            .map(Migrated::encode)
    }
}

/// Queries the agent at `address` for its host facts and, given a `survey`, its obstacles to that process. `facts` are
/// this host's. Needs no local agent and changes nothing on either host.
pub fn inspect(
    transport: &dyn Transport,
    address: &PeerAddress,
    facts: Vec<u8>,
    survey: Option<&Survey>,
) -> Result<Inspection, Failure> {
    peer::inspect(
        transport,
        address,
        facts,
        survey.map(Survey::to_live).as_ref(),
    )
}
