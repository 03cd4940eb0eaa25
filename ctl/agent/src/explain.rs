// SPDX-License-Identifier: GPL-2.0
//! Finds the obstacles to a migration, without a local agent.

use crate::api::migrate::MigrateRequest;
use crate::machine::AnyMachine;
use crate::machine::Machine;
use crate::migrate::source::admit::both_sides;
use crate::migrate::source::attempts::extend_distinct;
use crate::peer::Inspection;
use crate::plan::Plan;
use crate::remedies;
use crate::renumbering::Renumbering;
use crate::risks;
use crate::survey::Survey;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Transport;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::ObstacleReport;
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
    pub fn new(AnyMachine(machine): AnyMachine, request: MigrateRequest) -> Self {
        Self {
            machine,
            plan: Plan::new(request),
        }
    }

    /// Returns this host's obstacles.
    pub fn here(self) -> Result<Vec<ObstacleReport>, Failure> {
        self.each(|member| member.finish(member.survey()?))
    }

    /// Returns the obstacles of this host and of the request's destination.
    pub fn towards(self, transport: &dyn Transport) -> Result<Vec<ObstacleReport>, Failure> {
        let address = self.plan.request.address()?;
        self.each(|member| member.inspect(transport, &address))
    }

    /// Runs `check` for each member of the target's group.
    fn each(
        mut self,
        check: impl Fn(&Self) -> Result<Vec<ObstacleReport>, Failure>,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let plans = setns::aside(|| Ok(self.machine.members(&self.plan)))
            .map_err(system_error("the survey"))??;
        if plans.is_empty() {
            return check(&self);
        }
        let mut all = Vec::new();
        for plan in plans {
            self.plan = plan;
            let mut own = check(&self)?;
            if let Some(member) = &self.plan.member {
                member.label(&mut own);
            }
            extend_distinct(&mut all, own);
        }
        all.sort_by_key(|obstacle| !obstacle.refuses());
        Ok(all)
    }

    fn inspect(
        &self,
        transport: &dyn Transport,
        address: &PeerAddress,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let mut survey = self.survey()?;
        // The destination cannot check a refused target whose records do not form a valid tree.
        if survey.is_odd && survey.obstacles.iter().any(ObstacleReport::refuses) {
            return self.finish(survey);
        }
        let inspection = Inspection::begin(transport, address, self.machine.facts()?)?;
        let renumbering = Renumbering::of(&survey, &self.plan, &inspection.link)?;
        survey
            .obstacles
            .extend(self.machine.fit(&inspection.facts, &survey.records)?);
        let theirs = inspection.offer(&*renumbering.offer(&survey)?)?;
        survey.obstacles = both_sides(survey.obstacles, theirs);
        renumbering.explain(&mut survey.obstacles);
        self.finish(survey)
    }

    /// The survey enters the target's namespaces, so it runs on another thread: the main thread must stay in the host's (see
    /// [`pmig_host::view::on_host`]).
    fn survey(&self) -> Result<Survey, Failure> {
        setns::aside(|| Ok(self.machine.survey(&self.plan, false)))
            .map_err(system_error("the survey"))?
    }

    fn finish(&self, mut survey: Survey) -> Result<Vec<ObstacleReport>, Failure> {
        self.plan.ensure_flags_apply(&survey)?;
        remedies::spell_out(&mut survey.obstacles, &self.plan, &survey.records);
        risks::enforce_plan(&mut survey.obstacles, &self.plan);
        survey.obstacles.sort_by_key(|obstacle| !obstacle.refuses());
        Ok(survey.obstacles)
    }
}
