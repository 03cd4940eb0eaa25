// SPDX-License-Identifier: GPL-2.0
//! The ties of an outgoing migration, from the freeze to the commit.

use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::machine::HostMachine;
use crate::host::source::frozen::Frozen;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_image::error::CaptureError;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_resources::ties::capture;
use pmig_resources::ties::capture::Duty;
use pmig_resources::ties::capture::TieFinder;
use pmig_ties::transition::Transition;
use pmig_wire::inet::MovedAddress;

/// The ties of processes that had some at the survey. Others cannot get any, and pay nothing.
#[derive(Debug)]
pub(crate) struct SourceTies {
    /// Whether they had IP sockets.
    has_connections: bool,
    /// While they are frozen.
    finder: Option<TieFinder>,
    found: Option<(Duty, TiesImage)>,
}

pub(super) fn failed(error: CaptureError) -> Failure {
    match error {
        CaptureError::Busy(why) => {
            Failure::not_movable(vec![Found::new(&source::RELAY_BUSY, why).report()])
        }
        error => failure(FailureCode::CaptureFailed)(error),
    }
}

impl SourceTies {
    pub(crate) fn of(survey: &Tree) -> Option<Self> {
        let mut channels = survey.ties.of_job()?.channels();
        let has_sockets =
            channels.any(|spec| spec.endpoint.is_inet()) || !survey.inet_sockets.is_empty();
        Some(Self {
            has_connections: has_sockets && capture::may_relay_connections(survey),
            finder: None,
            found: None,
        })
    }

    /// Before the module captures the frozen processes, with which `addresses` move.
    pub(super) fn begin(
        &mut self,
        machine: &HostMachine,
        frozen: &mut Frozen,
        addresses: &[MovedAddress],
        mode: HomeMode,
    ) -> Result<(), Failure> {
        self.thaw();
        let finder = TieFinder::frozen(&frozen.pids, mode).map_err(failed)?;
        let finder = self.finder.insert(finder);
        if !self.has_connections {
            return Ok(());
        }
        let mut survey = own_tree(&machine.open()?.survey(&frozen.pids)?)?;
        survey.addresses = addresses.to_vec();
        let left = finder.leave_connections(&survey, frozen.kernel.as_mut(), frozen.session);
        left.map_err(failed)
    }

    /// Takes the ties out of the captured processes.
    pub(super) fn lift(&mut self, tree: &mut Tree, mode: HomeMode) -> Result<(), Failure> {
        let finder = self
            .finder
            .as_mut()
            .filter(|_| capture::may_have_ties(tree, mode));
        let duty = finder
            .map(|finder| finder.lift(tree))
            .transpose()
            .map_err(failed)?;
        self.found = duty.flatten().zip(tree.ties.image.clone());
        Ok(())
    }

    /// Lets a paused proxy go on.
    pub(super) fn thaw(&mut self) {
        (self.finder, self.found) = (None, None);
    }

    /// Makes the ties outlive this agent.
    pub(super) fn commit(self, transition: &Transition) -> Result<(), Failure> {
        let Some((finder, (duty, image))) = self.finder.zip(self.found) else {
            return Ok(());
        };
        let recorded = transition.depart(duty, &image);
        recorded.map_err(pmig_proto::system_error("the record of the relay"))?;
        match transition.has_departure() {
            true => finder.commit().map_err(failed),
            false => Ok(()),
        }
    }
}
