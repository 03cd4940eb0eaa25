// SPDX-License-Identifier: GPL-2.0
//! The destination's admission checks.

use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::found;
use crate::host::common::peer_tree;
use crate::host::common::reports;
use crate::host::destination::memory_limits;
use crate::host::destination::workload;
use crate::host::machine::HostMachine;
use crate::survey::Survey;
use pmig_compat::limits;
use pmig_compat::limits::HostLimits;
use pmig_core::obstacle::destination::SQLITE_INODE;
use pmig_core::obstacle::source::SERVED_LOCK;
use pmig_host::found::Found;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::process::cgroup_directory;
use pmig_host::unit_name;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_relay::mailbox::Order;
use pmig_resources::accounts;
use pmig_resources::container;
use pmig_resources::homefs;
use pmig_resources::host_check;
use pmig_resources::mounts;
use pmig_resources::netns::prepare::HostVethMode;
use pmig_resources::prepared_namespaces;
use pmig_resources::private_copies;
use pmig_runtime::adapters::RUNTIMES;
use pmig_wire::mount::MountSource;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

impl HostMachine {
    /// See [`crate::machine::Machine::receive`].
    pub(crate) fn check_arrival(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        let tree = peer_tree(&survey.records)?;
        let missing =
            workload::missing_packages(&tree).map_err(pmig_proto::system_error("the packages"))?;
        if !missing.is_empty() {
            return Ok(reports(&missing));
        }
        // The refusals tell of this host's firewall and jobs, which only root may read.
        let mut differences = match survey.user.is_empty() {
            true => workload::check_surroundings(self, &tree)
                .map_err(pmig_proto::system_error("the surroundings"))?,
            false => Vec::new(),
        };
        // At home a visitor gets the firewall that it would have had if it had never left.
        if !self.is_home_of(&tree) {
            differences.extend(
                workload::check_job(self, survey, &tree)
                    .map_err(pmig_proto::system_error("the surroundings"))?,
            );
        }
        Ok([reports(&differences), self.check_restore(tree, survey)?].concat())
    }

    fn check_restore(
        &self,
        mut tree: Tree,
        survey: &Survey,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let mut all = limits::check(&tree, &HostLimits::read());
        // The IDs of a visitor are those of its home node.
        if !self.is_home_of(&tree) {
            let differing = accounts::check::obstacles(&tree);
            let differing = differing.map_err(pmig_proto::system_error("the accounts"))?;
            // They make the owners of files differ too.
            if !differing.is_empty() {
                return Ok([reports(&all), differing].concat());
            }
        }
        let mut directories = None;
        for runtime in RUNTIMES {
            all.extend(runtime.check(&self.job(None, &tree, |_| None), &mut directories)?);
        }
        if tree.container.is_none() || !all.iter().any(Found::refuses) {
            all.extend(
                workload::check_data(self, &tree).map_err(pmig_proto::system_error("the data"))?,
            );
        }
        // The other checks have to wait until its engine has created the container.
        if tree.container.is_some() {
            all.extend(mounts::container::missing_devices(&tree));
            all.extend(
                container::network::obstacles(&tree)
                    .map_err(pmig_proto::system_error("the bridges"))?,
            );
            let table = self.ties.as_deref();
            all.extend(pmig_ties::forwarding::takeover::published_conflicts(
                table, &tree,
            ));
            pmig_ties::forwarding::takeover::excuse(table, &tree, &mut all);
            return Ok(reports(&all));
        }
        all.extend(memory_limits::check(self, &tree, survey)?);
        let directories = directories.or_else(|| data::workload(&tree).map(|_| Vec::new()));
        let future = directories.map_or_else(Vec::new, |directories| {
            drop_future_mounts(&mut tree, directories)
        });
        let _yielded = self.yield_to_homecoming(&tree, &Order::Yield)?;
        all.extend(self.decide_homefs(&mut tree, false)?);
        self.return_listeners(&mut tree)?;
        let mut findings = mounts::restore::check_mounts(&tree);
        // The files can only be checked if the mounts can be restored.
        if findings.is_empty() {
            let group = cgroup_directory(std::process::id());
            let group = group.map_err(failure(FailureCode::SystemError))?;
            let own = prepared_namespaces::make(&tree, &group, HostVethMode::Trial);
            let own = own.map_err(failure(FailureCode::RestoreFailed))?;
            let _view = enter(own.as_ref().map(|own| own.view.as_ref()))?;
            private_copies::restore::select(&mut tree);
            findings = host_check::check(&tree, CaptureMode::Running, survey.memory_bytes);
            // This host's own files do not matter there. The restore checks the home node's.
            findings.retain(|finding| {
                [SQLITE_INODE.code, SERVED_LOCK.code].contains(&finding.code)
                    || !finding.has_path(|path| tree.homefs.serves(path))
            });
            // Nor do they beneath mounts that are yet to come. The check has allowed for the data.
            let is_covered = |path: &[u8]| {
                !data::is_replicated(&tree, path)
                    && future.iter().any(|point| is_below(path, point))
            };
            findings.retain(|finding| !finding.has_path(is_covered));
        }
        all.extend(findings.into_iter().map(found));
        pmig_ties::forwarding::takeover::excuse(self.ties.as_deref(), &tree, &mut all);
        Ok(reports(&all))
    }

    /// See [`pmig_ties::homefs::yield_to_homecoming`].
    pub(super) fn yield_to_homecoming(
        &self,
        tree: &Tree,
        order: &Order,
    ) -> Result<Option<OwnedFd>, Failure> {
        let yielded = pmig_ties::homefs::yield_to_homecoming(
            self.ties.as_deref(),
            tree.homefs.image.as_ref(),
            order,
        );
        yielded.map_err(pmig_proto::system_error("the file server"))
    }

    pub(super) fn decide_homefs(
        &self,
        tree: &mut Tree,
        is_confined: bool,
    ) -> Result<Vec<Found>, Failure> {
        if let Some(table) = &self.ties {
            pmig_ties::locks::check(table, tree)
                .map_err(pmig_proto::system_error("the locks of the file server"))?;
        }
        Ok(homefs::restore::decide(
            tree,
            self.is_home_of(tree),
            is_confined,
        ))
    }

    fn is_home_of(&self, tree: &Tree) -> bool {
        let image = tree.homefs.image.as_ref();
        image.is_some_and(|image| pmig_ties::homefs::is_home(self.ties.as_deref(), image))
    }
}

/// Drops the mounts of data that has yet to arrive, and of `directories`, which systemd has yet to create for the tree's
/// service, so that they are not reported missing. Returns their mount points.
fn drop_future_mounts(tree: &mut Tree, mut directories: Vec<PathBuf>) -> Vec<Vec<u8>> {
    directories.extend(data::items(tree).iter().map(|item| item.path.clone()));
    let name = tree
        .service()
        .map(|service| unit_name::local(&service.name).to_owned())
        .unwrap_or_default();
    let is_future = |path: &[u8]| {
        let path = path_of(path);
        // Likewise the files of its cgroup that systemd mounts for it (`memory.pressure`).
        let is_of_cgroup =
            path.starts_with("/sys/fs/cgroup") && path.iter().any(|part| part == name.as_str());
        let is_created =
            |directory: &PathBuf| path.starts_with(directory) || directory.starts_with(path);
        (is_of_cgroup || directories.iter().any(is_created)) && !path.exists()
    };
    let mut dropped: Vec<Vec<u8>> = Vec::new();
    tree.mounts.retain(|mount| {
        let waits = (mount.source == MountSource::Bind && is_future(&mount.from))
            || is_future(&mount.path)
            || dropped.iter().any(|point| is_below(&mount.path, point));
        dropped.extend(waits.then(|| mount.path.clone()));
        !waits
    });
    dropped
}
