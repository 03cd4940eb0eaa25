// SPDX-License-Identifier: GPL-2.0
//! Captures frozen processes.

use crate::host::common::block_packets;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::common::reports;
use crate::host::source::describe::Description;
use crate::host::source::describe::Selection;
use crate::host::source::moving_addresses;
use crate::host::source::page_sink::length;
use crate::host::source::ties;
use crate::host::source::ties::SourceTies;
use crate::host::source::HostSource;
use crate::machine::Captured;
use crate::retry;
use pmig_files::undo_log::network::HostVeth;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::page_scan;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_memory::fragmentation;
use pmig_memory::postcopy::selection;
use pmig_memory::precopy::rounds;
use pmig_memory::precopy::rounds::CleanPages;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::ObstacleReport;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::cpu_origin;
use pmig_resources::file_rules::runtime_files;
use pmig_resources::files;
use pmig_resources::ghost_files;
use pmig_resources::ghost_files::capture::Content;
use pmig_resources::mounts::binds;
use pmig_resources::mounts::saved_binds;
use pmig_resources::pipe;
use pmig_resources::service::activation;
use pmig_resources::vdso;
use pmig_state::admission::records;
use pmig_state::capture;
use pmig_state::capture::leftovers::Leftovers;
use pmig_sys::kernel::Kernel;
use pmig_sys::net::ports::Ports;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_wire::inet::MovedAddress;
use std::collections::HashMap;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;

/// Follows the decisions of the survey.
struct Surveyed<'a> {
    survey: &'a Tree,
    kernel: &'a mut dyn Kernel,
    ties: Option<&'a mut SourceTies>,
    home: HomeMode,
    is_checkpoint: bool,
    redirects_vdso: bool,
}

impl Selection for Surveyed<'_> {
    fn kernel(&mut self) -> Result<&mut dyn Kernel, Failure> {
        Ok(self.kernel)
    }

    fn outside_view(&mut self, tree: &mut Tree) -> Result<bool, Failure> {
        self.ties
            .iter_mut()
            .try_for_each(|ties| ties.lift(tree, self.home))?;
        Ok(true)
    }

    fn in_view(&mut self, tree: &mut Tree) -> Result<(), Failure> {
        let failed = failure(FailureCode::CaptureFailed);
        files::capture::settle(tree).map_err(&failed)?;
        pipe::capture::contents(tree).map_err(&failed)?;
        tree.copied.roots = self.survey.copied.roots.clone();
        // The restore of a checkpoint needs the names.
        tree.accounts.clone_from(&self.survey.accounts);
        runtime_files::inherit(tree, self.survey);
        tree.copied.is_checkpoint = self.is_checkpoint;
        tree.homefs.image = self.survey.homefs.image.clone();
        vdso::capture::describe(tree, self.redirects_vdso || self.is_checkpoint).map_err(&failed)
    }
}

impl HostSource {
    /// See [`crate::machine::Source::capture`].
    pub(super) fn capture_frozen(&mut self, least: Option<u64>) -> Result<Captured, Failure> {
        let mut tree = self.read_records()?;
        let clean = rounds::clean_pages(&self.memory.tracked, &tree, &mut self.memory.failures);
        let description = Description {
            mode: CaptureMode::Frozen,
            copies: self.files.copies,
            options: &self.plan.survey_options(),
            container: self.departure.container.as_ref(),
            saved_binds: &saved_binds::points(&self.survey),
            may_use_all_cpus: cpu_origin::note::may_use_all(&self.survey),
        };
        let mut selection = Surveyed {
            survey: &self.survey,
            kernel: self.frozen.kernel.as_mut(),
            ties: self.ties.as_mut(),
            home: self.plan.home(),
            is_checkpoint: self.saver.is_some(),
            redirects_vdso: self.plan.redirects_vdso,
        };
        let unreadable = || Failure::new(FailureCode::CaptureFailed, "cannot inspect the files");
        let entered = description.run(&mut tree, &mut selection)?;
        let (_guard, view) = entered.ok_or_else(unreadable)?;
        self.view = view;
        if let Some(forwarding) = &mut self.forwarding {
            forwarding.lift(&mut tree, true)?;
        }
        if let Some(export) = &mut self.export {
            require_same_user(&self.survey, &tree)?;
            // This also limits the server to the rights that they have now.
            export.find_locks(&tree).map_err(ties::failed)?;
        }
        require_complete(&tree)?;
        if let Some(found) = self.group.as_ref().and_then(|group| group.mismatch(&tree)) {
            return Err(Failure::not_movable(vec![found.report()]));
        }
        // Without a view, admission refuses a mount.
        let changed = self.view.as_ref().map(|_| match self.saver {
            Some(_) => binds::record(&mut tree, self.is_leaving),
            None => binds::changed(&self.survey),
        });
        if let Some(changed) = changed.filter(|found| !found.is_empty()) {
            return Err(Failure::not_movable(reports(&changed)));
        }
        let (memory_bytes, later_bytes) = self.select_pages(&mut tree, clean, least)?;
        self.files.skipped = tree.skipped.clone();
        self.leftovers = Leftovers::of(&tree);
        self.memory.departing.of(&tree);
        self.undo_log.unplugged = match tree.has_engines_network() {
            true => Vec::new(),
            false => HostVeth::of(&tree),
        };
        let records = tree.to_records();
        let offers_files = self.files.copies.is_some() && !tree.offered().is_empty();
        if self.files.copies.is_some() {
            self.tree = tree;
        }
        Ok(Captured {
            records,
            memory_bytes,
            later_bytes,
            offers_files,
            risks: self.find_late_writes(&self.frozen.pids)?,
        })
    }

    /// Returns the risks for what has changed outside the data of the service with the processes `pids` since its survey.
    pub(super) fn find_late_writes(&self, pids: &[u32]) -> Result<Vec<ObstacleReport>, Failure> {
        let found = self.late_writes.as_ref().map(|late| late.find(pids));
        let found = found
            .transpose()
            .map_err(pmig_proto::system_error("the changed files"))?;
        Ok(reports(&found.unwrap_or_default()))
    }

    /// Stops their traffic, and has the module capture them.
    fn read_records(&mut self) -> Result<Tree, Failure> {
        let (addresses, frozen) = (moving_addresses(&self.survey), &mut self.frozen);
        if pmig_image::siblings::has_addresses(&self.survey) {
            // The other end of a connection may be in a sibling, which is captured at another time.
            let has_siblings = self.survey.has_siblings() && self.survey.network.is_some();
            let loopback = [
                IpAddr::from(Ipv4Addr::LOCALHOST),
                Ipv6Addr::LOCALHOST.into(),
            ]
            .map(pmig_image::inet::to_wire);
            let loopback =
                loopback
                    .into_iter()
                    .filter(|_| has_siblings)
                    .map(|(family, address)| MovedAddress {
                        family: family.into(),
                        prefix: 0.into(),
                        flags: 0.into(),
                        address,
                    });
            let addresses: &Vec<_> = &addresses.iter().copied().chain(loopback).collect();
            // The hold of a private network namespace covers all connections into it.
            let ports = match self.group.as_ref().filter(|_| self.plan.is_in_place()) {
                Some(_) if self.survey.network.is_some() => Some(Ports::default()),
                Some(group) => Some(
                    group
                        .ports()
                        .map_err(pmig_proto::system_error("the sockets of the group"))?,
                ),
                None => None,
            };
            // Block packets in their network namespace, so that connection state does not change from here on.
            let _view = enter(self.view.as_ref())?;
            block_packets(
                frozen.kernel.as_mut(),
                frozen.session,
                addresses,
                (&self.survey, ports.as_ref()),
            )?;
        }
        if let Some(group) = &self.group {
            group
                .await_handshakes()
                .map_err(failure(FailureCode::CaptureFailed))?;
        }
        if let Some(ties) = &mut self.ties {
            ties.begin(&self.machine, frozen, addresses, self.plan.home())?;
        }
        let mut tree = own_tree(&frozen.kernel.capture(frozen.session, &frozen.pids)?)?;
        tree.addresses = addresses.to_vec();
        let mut workload = data::workload(&self.survey).cloned();
        // Only admission compares them.
        workload.iter_mut().for_each(|own| own.surroundings = None);
        tree.workload = workload;
        activation::discount(&mut tree);
        let services = self
            .survey
            .services
            .iter()
            .filter(|one| tree.place_of(one.main).is_some());
        tree.services = services.cloned().collect();
        Ok(tree)
    }

    /// Decides which pages are sent before the thaw, and in which order. Returns their size, and that of the rest.
    fn select_pages(
        &mut self,
        tree: &mut Tree,
        mut known: HashMap<u32, CleanPages>,
        least: Option<u64>,
    ) -> Result<(u64, u64), Failure> {
        let failed = failure(FailureCode::CaptureFailed);
        if !known.is_empty() && rounds::has_untracked_writes(tree) {
            self.memory.failures.add_untracked_writes(tree);
            known.clear();
        }
        let mut ranges = capture::scan_precopied(tree, &known).map_err(&failed)?;
        for (image, ranges) in tree.processes.iter_mut().zip(&mut ranges) {
            if let Some(known) = known.get(&image.host_pid()) {
                rounds::exclude_precopied(image, ranges, &known.pages);
            }
        }
        let mut scattered = fragmentation::fit(tree, &mut ranges, |image| &mut image.sent_ahead);
        if let Some(least) = least {
            selection::defer_to_postcopy(tree, &mut ranges, least);
            scattered += fragmentation::fit(tree, &mut ranges, |image| &mut image.left_behind);
        }
        self.memory.scattered_bytes = scattered;
        self.write_to_store(tree)?;
        let images = tree.processes.iter();
        let later = images.flat_map(|image| &image.left_behind);
        let later_bytes = later.map(length).sum();
        self.memory.has_postcopy = later_bytes != 0;
        self.files.contents = ghost_files::capture::contents(tree).map_err(&failed)?;
        // Shared memory counts as that of the first process.
        let first = tree.first().map_or(0, Image::host_pid);
        for shmem in &self.memory.shmem {
            if let Err(error) = shmem.exclude(tree, &mut self.files.contents) {
                self.memory.failures.add(first, &error);
            }
        }
        let pages = tree.processes.iter().zip(&ranges);
        let pages = pages
            .map(|(image, ranges)| (image.host_pid(), page_scan::ordinary_bytes(image, ranges)));
        let contents = self.files.contents.iter().map(Content::memory);
        let left: Vec<_> = pages.chain(contents.map(|bytes| (first, bytes))).collect();
        self.memory.failures.judge(&left)?;
        let memory_bytes = left
            .iter()
            .map(|(_, bytes)| *bytes)
            .fold(0, u64::saturating_add);
        let plan = RestorePlan::of(tree).map_err(failure(FailureCode::CaptureFailed))?;
        let of = |index: usize| {
            let pid = tree.processes.get(index).map_or(0, Image::host_pid);
            let own = ranges.get_mut(index).map(std::mem::take);
            (pid, own.unwrap_or_default())
        };
        self.memory.ranges = plan.order().map(of).collect();
        Ok((memory_bytes, later_bytes))
    }
}

fn require_complete(tree: &Tree) -> Result<(), Failure> {
    tree.require_complete().map_err(|error| {
        // A missing record may be caused by an obstacle, possibly a transient one.
        let refusals = refusals(&tree.to_records());
        match refusals.is_empty() {
            true => Failure::new(FailureCode::CaptureFailed, error.to_string()),
            false => Failure::not_movable(refusals),
        }
    })
}

/// Returns the refusals for the frozen processes in `records`.
fn refusals(records: &[u8]) -> Vec<ObstacleReport> {
    let members = records::Members::of(records);
    let found = records::of_records(records, &members, true);
    reports(found.iter().filter(|one| one.refuses()))
}

/// The file server acts as the surveyed user of the first process wherever a request names no credentials that the job has.
fn require_same_user(survey: &Tree, captured: &Tree) -> Result<(), Failure> {
    let user = |tree: &Tree| {
        let image = tree.first()?;
        let groups = image.threads.first()?.credentials.as_ref()?.groups.clone();
        Some((image.file_user(), groups))
    };
    // Admission refuses a process without credentials.
    match user(survey).zip(user(captured)) {
        Some((then, now)) if then != now => Err(retry::user_changed()),
        _ => Ok(()),
    }
}
