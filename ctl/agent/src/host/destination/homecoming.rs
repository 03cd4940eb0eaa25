// SPDX-License-Identifier: GPL-2.0
//! Restores a process that comes home in the task of its deputy.

use crate::host::common::failure;
use crate::host::destination::build_error;
use crate::host::destination::HostDestination;
use crate::host::destination::VesselSession;
use crate::host::machine::HostMachine;
use pmig_image::tree::Tree;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Role;
use pmig_resources::ties::homecoming::Homecoming;
use pmig_resources::ties::listeners;
use pmig_state::restorer::tree_restorer::TreeRestorer;
use pmig_sys::gone::is_shortage;
use pmig_ties::homecoming::AwaitedDeputy;
use pmig_ties::locks;
use std::io;
use std::mem;

impl HostMachine {
    pub(super) fn deputy_of(&self, tree: &Tree) -> io::Result<Option<AwaitedDeputy>> {
        match (&self.ties, &tree.ties.image) {
            (Some(table), Some(image)) => AwaitedDeputy::of(table, image),
            _ => Ok(None),
        }
    }

    /// If the deputy of `tree` is here, gives the processes its listeners, which have their ports.
    pub(super) fn return_listeners(&self, tree: &mut Tree) -> Result<(), Failure> {
        if self
            .deputy_of(tree)
            .map_err(system_error("the deputy"))?
            .is_some()
        {
            listeners::return_home(tree);
        }
        Ok(())
    }
}

impl HostDestination {
    /// If the view of the frozen `tree` ends here, claims the locks that its file server holds.
    pub(super) fn claim_locks(&self, tree: &mut Tree) -> Result<(), Failure> {
        match (&self.machine.ties, &self.tree.homefs.image) {
            (Some(table), None) => locks::claim(table, tree, self.migration)
                .map_err(failure(FailureCode::RestoreFailed)),
            _ => Ok(()),
        }
    }

    /// Builds the frozen `tree` in its deputy's place, if that is here. Returns whether it has.
    pub(super) fn build_at_home(&mut self, tree: &mut Tree) -> Result<bool, Failure> {
        let Some(mut deputy) = self
            .machine
            .deputy_of(tree)
            .map_err(system_error("the deputy"))?
        else {
            return Ok(false);
        };
        match self.replace_deputy(tree, &mut deputy) {
            Ok(vessels) => {
                (self.vessels, self.deputy) = (vessels, Some(deputy));
                // The processes stay in the deputy's cgroup.
                self.group = None;
                self.note = None;
                Ok(true)
            }
            Err(reason)
                if reason.code == FailureCode::SystemError
                    || !self.vessels.restorer.staged().is_intact() =>
            {
                Err(reason)
            }
            Err(reason) => {
                tree.ties.place = None;
                let text = "the process runs beside its deputy, and is still relayed";
                let earlier = self
                    .note
                    .take()
                    .map(|note| format!("{note}; "))
                    .unwrap_or_default();
                self.note = Some(format!("{earlier}{text}: {}", reason.message));
                Ok(false)
            }
        }
    }

    fn replace_deputy(
        &mut self,
        tree: &mut Tree,
        deputy: &mut AwaitedDeputy,
    ) -> Result<VesselSession, Failure> {
        // A timeout or a shortage says nothing about the deputy, so the process stays where it is.
        let refused =
            |why: io::Error| match why.kind() == io::ErrorKind::TimedOut || is_shortage(&why) {
                true => system_error("the deputy")(why),
                false => Failure::new(FailureCode::RestoreFailed, why.to_string()),
            };
        let is_plain = self.options.surroundings.is_none() && tree.guest.is_none();
        let image = tree.ties.image.as_ref().filter(|_| is_plain);
        let image = image.ok_or_else(|| {
            io::Error::other(match (&tree.guest, &tree.homefs.image) {
                (Some(_), _) => "it comes from a peer that is restricted to users",
                (_, Some(image)) if image.has_locked => {
                    "the file server holds a lock for it on a network file system, or with a module that needs reloading"
                }
                _ => "it has mounts of its own",
            })
        });
        let homecoming = image.and_then(|image| Homecoming::begin(tree, image, deputy.pid));
        let homecoming = homecoming.map_err(refused)?;
        tree.ties.place = Some(homecoming.place());
        let mut kernel = self.machine.open_outside()?;
        let session = kernel.session_new(Role::Destination.into(), self.migration)?;
        let restorer = TreeRestorer::recall(tree, deputy.pid, &self.options, |vessel, stub| {
            deputy.recall(self.migration, homecoming.mailboxes())?;
            homecoming.recall(kernel.as_mut(), session, vessel, stub)
        });
        let failed = failure(FailureCode::RestoreFailed);
        let mut vessels = VesselSession {
            kernel,
            session,
            restorer: restorer.map_err(&failed)?,
        };
        vessels.block_packets(tree)?;
        mem::swap(vessels.restorer.staged(), self.vessels.restorer.staged());
        if let Err(error) = vessels.restorer.build(tree, &self.copies) {
            mem::swap(vessels.restorer.staged(), self.vessels.restorer.staged());
            return Err(build_error(error));
        }
        Ok(vessels)
    }
}
