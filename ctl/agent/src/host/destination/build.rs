// SPDX-License-Identifier: GPL-2.0
//! Builds the frozen processes in vessels.

use crate::host::common::allowed_tree;
use crate::host::common::failure;
use crate::host::common::found;
use crate::host::common::reports;
use crate::host::destination::build_error;
use crate::host::destination::cgroups;
use crate::host::destination::HostDestination;
use crate::host::destination::VesselSession;
use crate::machine::Captured;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Role;
use pmig_relay::mailbox::Order;
use pmig_resources::cgroup;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::container::etc_files;
use pmig_resources::container::renumber;
use pmig_resources::host_check;
use pmig_resources::mounts::nodes;
use pmig_resources::netns::nftables;
use pmig_resources::private_copies::transfer::Ask;
use pmig_resources::service::published_pid;
use pmig_runtime::created::place_layer;
use pmig_state::restorer::tree_restorer::TreeRestorer;
use pmig_ties::forwarding::takeover;
use pmig_vessels::spawn_options::PidNamespaceMode;

impl HostDestination {
    /// See [`crate::machine::Destination::build`].
    pub(super) fn build_frozen(
        &mut self,
        captured: &Captured,
        ask: Ask<'_>,
    ) -> Result<(), Failure> {
        if let Some(client) = &self.linked_client {
            client
                .note_freeze()
                .map_err(pmig_proto::system_error("the homefs client"))?;
        }
        let mut tree = allowed_tree(&captured.records, &self.allowance, self.migration)?;

        self.yielded
            .extend(self.machine.yield_to_homecoming(&tree, &Order::Yield)?);
        let mut pairs = Vec::new();
        if let Some(created) = &self.arrival.container {
            // Its peers in the group may have new addresses too.
            pairs.extend(created.addresses());
            pairs.extend(self.participant.iter().flat_map(|own| own.renumbered()));
            renumber::apply(&mut tree, &pairs);
            renumber::rename_bridges(&mut tree, &created.bridges());
        }
        self.claim_locks(&mut tree)?;
        // What is mounted was decided from the survey.
        tree.homefs = self.tree.homefs.clone();
        self.machine.return_listeners(&mut tree)?;
        tree.require_complete()
            .map_err(failure(FailureCode::ProtocolError))?;
        let failed = failure(FailureCode::RestoreFailed);
        self.follow_changes(&tree)?;
        if let Some(created) = &self.arrival.container {
            place_layer(created).map_err(pmig_proto::system_error("the writable layer"))?;
            etc_files::restore(&tree, &pairs)
                .map_err(pmig_proto::system_error("the files in /etc"))?;
        }
        if let Some(fetcher) = &mut self.private_copies {
            fetcher
                .fetch(&mut tree, CaptureMode::Frozen, ask)
                .map_err(failure(FailureCode::RestoreFailed))?;
        }
        self.copies.retire(&tree);
        nodes::refresh(&self.tree, &tree).map_err(&failed)?;
        let needed = captured
            .memory_bytes
            .saturating_add(self.settle_staged(&tree));
        let mut obstacles: Vec<Found> = host_check::check_again(&tree, &self.tree, needed)
            .into_iter()
            .filter(|finding| !self.vessels.restorer.staged().shmem.explains(finding))
            .map(found)
            .collect();
        takeover::excuse(self.machine.ties.as_deref(), &tree, &mut obstacles);
        if obstacles.iter().any(Found::refuses) {
            return Err(Failure::not_movable(reports(&obstacles)));
        }
        self.reservation
            .confirm_frozen(&tree, captured.memory_bytes, needed)?;
        self.mode = CaptureMode::Frozen;
        self.copies.prepare(&tree, self.mode).map_err(&failed)?;
        self.takeover
            .provide(&mut tree, self.source.as_ref())
            .map_err(pmig_proto::system_error("the forwarded sockets"))?;
        if !self.build_at_home(&mut tree)? {
            self.build_anew(&tree)?;
            let main = tree
                .service()
                .and_then(|service| tree.place_of(service.main));
            let host_pid = main.and_then(|index| self.vessels.restorer.pid(index));
            if let Some(host_pid) = host_pid.filter(|_| !self.may_lose_pid) {
                published_pid::ensure_kept(&self.tree, host_pid).map_err(build_error)?;
            }
        }
        self.vessels.register_new()?;
        self.vessels.reconnect(&tree)?;
        self.tree = tree;
        Ok(())
    }

    /// Fails if the frozen `tree` no longer fits what was prepared from the survey, and updates its nftables.
    fn follow_changes(&self, tree: &Tree) -> Result<(), Failure> {
        if tree.mounts != self.tree.mounts {
            let text = "the mounts of the processes have changed since the survey";
            return Err(Failure::new(FailureCode::RestoreFailed, text));
        }
        let rootless = |tree: &Tree| {
            Some((
                tree.container_user()?,
                tree.user_namespace.clone(),
                tree.host_names.is_some(),
            ))
        };
        if rootless(tree) != rootless(&self.tree) {
            let text = "the namespaces of the rootless container have changed since the survey";
            return Err(Failure::new(FailureCode::RestoreFailed, text));
        }
        let network = |tree: &Tree| tree.network.as_ref().map(NamespaceImage::without_filters);
        let own = |tree: &Tree| (tree.ipc_namespace.clone(), network(tree));
        if own(tree) != own(&self.tree) {
            let text = "the network or IPC namespace of the processes has changed since the survey";
            return Err(Failure::new(FailureCode::RestoreFailed, text));
        }
        let filters = |tree: &Tree| {
            let all = tree.network.iter().flat_map(NamespaceImage::filters);
            all.cloned().collect::<Vec<_>>()
        };
        let now = filters(tree);
        if now != filters(&self.tree) {
            let made = nftables::make(&now.iter().collect::<Vec<_>>());
            made.map_err(failure(FailureCode::RestoreFailed))?;
        }
        if self.arrival.cgroup.is_some()
            && self.tree.service().is_some()
            && tree.service().is_none()
        {
            let text = "the main process of the service has exited since the survey";
            return Err(Failure::new(FailureCode::RestoreFailed, text));
        }
        Ok(())
    }

    /// Builds the frozen `tree` in new processes.
    fn build_anew(&mut self, tree: &Tree) -> Result<(), Failure> {
        let failed = failure(FailureCode::RestoreFailed);
        self.vessels.block_packets(tree)?;
        match self.vessels.restorer.build(tree, &self.copies) {
            Ok(()) => {}
            Err(error) if !self.vessels.restorer.staged().is_intact() => {
                return Err(build_error(error))
            }
            Err(reason) if self.arrival.container.is_some() => {
                // The container's init process cannot be replaced.
                return Err(build_error(reason));
            }
            Err(
                reason @ (VesselError::Outgrown { .. }
                | VesselError::PidTaken { .. }
                | VesselError::TerminalTaken { .. }),
            ) => {
                tracing::info!(%reason, "the process has changed since the survey: replacing the vessels");
                let is_taken = !matches!(reason, VesselError::Outgrown { .. });
                self.replace(tree, is_taken)?;
                self.vessels.restorer.note_replacement(&reason);
                self.vessels.block_packets(tree)?;
                let built = self.vessels.restorer.build(tree, &self.copies);
                built.map_err(&failed)?;
            }
            Err(error) => return Err(failed(error)),
        }
        Ok(())
    }

    /// Replaces the vessels, in a PID namespace if their PIDs are taken. The old ones must be gone first, because they
    /// hold the same PIDs.
    fn replace(&mut self, tree: &Tree, is_taken: bool) -> Result<(), Failure> {
        if is_taken {
            self.options.place = PidNamespaceMode::Namespace;
        }
        let mut kernel = self.machine.open_outside()?;
        let session = kernel.session_new(Role::Destination.into(), self.migration)?;
        self.vessels.kernel.kill(self.vessels.session)?;
        self.vessels.restorer.clear();
        if let Some(group) = &self.options.cgroup {
            cgroup::restore::remove(tree, group);
        }
        if self.scope.is_none() {
            self.scope = cgroups::proxy_scope(tree, &mut self.options)?;
        }
        let mut restorer = TreeRestorer::spawn(tree, &self.options)
            .map_err(failure(FailureCode::RestoreFailed))?;
        std::mem::swap(restorer.staged(), self.vessels.restorer.staged());
        self.vessels = VesselSession {
            kernel,
            session,
            restorer,
        };
        Ok(())
    }
}
