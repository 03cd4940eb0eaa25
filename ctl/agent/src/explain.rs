// SPDX-License-Identifier: GPL-2.0
//! Finds the obstacles to a migration, without a local agent.

use crate::api::extension::Extension;
use crate::api::MigrateRequest;
use crate::machine::AnyMachine;
use crate::machine::Machine;
use crate::migrate::source::admit::both_sides;
use crate::migrate::source::attempts::extend_distinct;
use crate::peer;
use crate::plan::Plan;
use crate::remedies;
use crate::renumbering::Renumbering;
use crate::risks;
use crate::survey::Survey;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Transport;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateOptions;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_state::earlier_peer;
use pmig_sys::setns;
use std::sync::Arc;

/// The admission checks of one request.
#[derive(Debug)]
pub struct Explainer {
    machine: Arc<dyn Machine>,
    plan: Plan,
}

impl Explainer {
    /// Prepares them.
    pub fn new(
        AnyMachine(machine): AnyMachine,
        request: MigrateRequest,
        options: MigrateOptions,
        extension: &Extension,
    ) -> Self {
        Self {
            machine,
            plan: Plan::requested(request, options).extended(extension),
        }
    }

    /// Returns this host's obstacles.
    pub fn here(self) -> Result<Vec<ObstacleReport>, Failure> {
        self.each(|member| member.finish(member.survey()?))
    }

    /// Returns the obstacles of this host and of the destination at `address`.
    pub fn towards(
        self,
        transport: &dyn Transport,
        address: &PeerAddress,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        self.each(|member| member.inspect(transport, address))
    }

    /// Runs `check` for each member of the target's group.
    fn each(
        mut self,
        check: impl Fn(&mut Self) -> Result<Vec<ObstacleReport>, Failure>,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let plans = setns::aside(|| Ok(self.machine.members(&self.plan)))
            .map_err(system_error("the survey"))??;
        if plans.is_empty() {
            return check(&mut self);
        }
        let mut all = Vec::new();
        for plan in plans {
            self.plan = plan;
            let mut own = check(&mut self)?;
            if let Some(member) = &self.plan.member {
                member.label(&mut own);
            }
            extend_distinct(&mut all, own);
        }
        all.sort_by_key(|obstacle| !obstacle.refuses());
        Ok(all)
    }

    fn inspect(
        &mut self,
        transport: &dyn Transport,
        address: &PeerAddress,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let machine = &self.machine;
        let mut survey = self.survey()?;
        let facts = survey.request_accounts(machine.facts()?)?;
        let inspect =
            |survey: Option<&Survey>| peer::inspect(transport, address, facts.clone(), survey);
        let mut renumbering = Renumbering::default();
        if survey.depends_on_peer() {
            let peer = inspect(None)?;
            if survey.narrow(&mut self.plan, address, &peer.agent, &peer.facts) {
                survey = self.survey()?;
            }
            renumbering = Renumbering::of(&survey, &self.plan, &peer.agent, &peer.facts)?;
        }
        self.plan.ensure_group_is_taken()?;
        // The destination cannot check a refused target whose records do not form a valid tree.
        if survey.is_odd && survey.obstacles.iter().any(ObstacleReport::refuses) {
            return self.finish(survey);
        }
        let (version, inspection) = match inspect(Some(&*renumbering.offer(&survey)?)) {
            Ok(inspection) => (inspection.agent.clone(), Ok(inspection)),
            // An earlier release cannot parse every survey.
            Err(failure) if failure.code == FailureCode::ProtocolError => {
                (inspect(None)?.agent, Err(failure))
            }
            Err(failure) => return Err(failure),
        };
        let earlier = earlier_peer::obstacles(&version, Role::Source, &survey.records);
        survey.obstacles.extend_from_slice(&earlier);
        if !earlier.iter().any(ObstacleReport::refuses) {
            let inspection = inspection?;
            survey
                .obstacles
                .extend(machine.fit(&inspection.facts, &survey.records)?);
            let outdated = earlier_peer::of_cpu(&version, &inspection.facts);
            survey.obstacles.extend(outdated);
            survey.obstacles = both_sides(survey.obstacles, inspection.obstacles);
            renumbering.explain(&mut survey.obstacles);
        }
        self.finish(survey)
    }

    /// The survey enters the target's namespaces, so it runs on another thread: the main thread must stay in the host's (see
    /// [`pmig_host::view::on_host`]).
    fn survey(&self) -> Result<Survey, Failure> {
        setns::aside(|| Ok(self.machine.survey(&self.plan))).map_err(system_error("the survey"))?
    }

    fn finish(&self, mut survey: Survey) -> Result<Vec<ObstacleReport>, Failure> {
        survey.ensure_flags_apply(&self.plan)?;
        remedies::spell_out(&mut survey.obstacles, &self.plan, &survey.records);
        // A checkpoint has risks of its own, most of them at its restore.
        if !self.plan.options.is_checkpoint {
            risks::enforce_plan(&mut survey.obstacles, &self.plan);
        }
        survey.obstacles.sort_by_key(|obstacle| !obstacle.refuses());
        Ok(survey.obstacles)
    }
}
