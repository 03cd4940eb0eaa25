// SPDX-License-Identifier: GPL-2.0
//! The part of a survey that decides what moves with the processes.

use crate::host::common::failure;
use crate::host::machine::HostMachine;
use crate::host::source::describe::Description;
use crate::host::source::describe::Selection;
use crate::host::source::forwarding::SourceForwarding;
use crate::host::source::frozen::FreezeGuard;
use crate::host::source::vfork::VforkChildren;
use crate::plan::Plan;
use crate::survey::Survey;
use nix::unistd::geteuid;
use pmig_core::obstacle;
use pmig_discovery::surroundings;
use pmig_discovery::Discovery;
use pmig_files::chattr;
use pmig_files::digests;
use pmig_files::trees;
use pmig_host::found::Found;
use pmig_host::unit_name;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::error::CaptureError;
use pmig_image::error::ImageError;
use pmig_image::tree::Tree;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::ObstacleReport;
use pmig_resources::accounts;
use pmig_resources::cgroup::filters::lost_filters;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::homefs;
use pmig_resources::inet;
use pmig_resources::mounts;
use pmig_resources::service::activation;
use pmig_resources::siblings;
use pmig_resources::ties;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::container::image::Container;
use pmig_runtime::container::image::EngineKind;
use pmig_runtime::docker::shared_volumes;
use pmig_runtime::lifecycle::data::workload_name;
use pmig_runtime::lifecycle::supervisor;
use pmig_runtime::lifecycle::unit;
use pmig_runtime::runtime::Supervised;
use pmig_runtime::systemd::image::ServiceImage;
use pmig_runtime::systemd::service;
use pmig_runtime::systemd::triggers;
use pmig_state::admission::causes::NamespaceCauses;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::kernel::Kernel;
use pmig_wire::inet::MovedAddress;

/// The decisions of a survey.
struct Selector<'a> {
    machine: &'a HostMachine,
    kernel: Option<Box<dyn Kernel>>,
    pids: &'a [u32],
    plan: &'a Plan,
    /// The addresses that move, if finding the ties has needed them and they still hold.
    addresses: Option<Vec<MovedAddress>>,
    /// The refusal, if the parent would take the move for an exit.
    parent_waits: Option<Found>,
    /// The obstacles of their directories.
    found: Vec<Found>,
}

impl Selector<'_> {
    fn copies_files(&self) -> bool {
        self.plan
            .request
            .copies
            .is_some_and(|mode| mode != CopyMode::Memory)
    }
}

fn assume_user(tree: &Tree) -> Result<CredentialsGuard, Failure> {
    tree.assume_user()
        .map_err(pmig_proto::system_error("the credentials of the processes"))
}

impl Selection for Selector<'_> {
    fn kernel(&mut self) -> Result<&mut dyn Kernel, Failure> {
        Ok(self.kernel.insert(self.machine.open()?).as_mut())
    }

    fn outside_view(&mut self, tree: &mut Tree) -> Result<bool, Failure> {
        let failed = failure(FailureCode::CaptureFailed);
        mounts::capture::refuse_common(tree, self.pids);
        self.addresses = match lift_ties(tree, self.plan) {
            Err(CaptureError::Io { source, .. })
                if source.raw_os_error() == Some(libc::EPERM) && ties::deputy::is_forbidden() =>
            {
                self.found
                    .push(Found::process(&obstacle::source::RELAY_FORBIDDEN));
                return Ok(false);
            }
            lifted => lifted.map_err(&failed)?,
        };
        self.parent_waits = (self.plan.protects_parent() && ties::capture::misleads_parent(tree))
            .then(|| ties::capture::parent_waits(tree, self.plan.request.is_by_ssh()));
        let _user = assume_user(tree)?;
        self.found = homefs::select::select(tree, self.copies_files(), &self.plan.survey_options())
            .map_err(&failed)?;
        // Inspecting its files would wait for the home node, or take them for this host's.
        Ok(tree.homefs.client.is_none() || !self.found.iter().any(Found::refuses))
    }

    fn in_view(&mut self, tree: &mut Tree) -> Result<(), Failure> {
        let (_user, copies_files) = (assume_user(tree)?, self.copies_files());
        let mut options = self.plan.survey_options();
        // They are among the data that is replicated.
        if data::root_workload(tree).is_some() {
            options.copy_dirs.clear();
        }
        self.found
            .extend(trees::select::select(tree, copies_files, &options));
        self.found.extend(homefs::select::lost_directories(
            tree,
            copies_files,
            &options,
        ));
        Ok(())
    }
}

impl HostMachine {
    /// Completes the module's records from user space, and adds the source's obstacles. Processes frozen by `still`
    /// stay frozen until the records are complete.
    pub(super) fn describe(
        &self,
        pids: &[u32],
        mut records: Vec<u8>,
        tree: Option<Result<Tree, ImageError>>,
        vforked: &VforkChildren,
        (plan, discovery): (&Plan, Option<&Discovery>),
        mut still: Option<FreezeGuard>,
    ) -> Result<Survey, Failure> {
        let pid = pids.first().copied().unwrap_or(0);
        let (mut is_odd, mut unsupported) = (matches!(tree, Some(Err(_))), None);
        let (mut copies, options) = (plan.request.copies, &plan.survey_options());
        let (mut leaving, mut ports) = (None, Vec::new());
        // The client of its container ends here, and another attaches there.
        let has_launcher = discovery.is_some_and(|discovery| discovery.workload.launcher.is_some());
        let (mut parted, mut of_user) = (None, Vec::new());
        let mut causes = NamespaceCauses::default();
        let mut forwarded_ports = None;
        let mut selector = Selector {
            machine: self,
            kernel: None,
            pids,
            plan,
            addresses: None,
            parent_waits: None,
            found: Vec::new(),
        };
        // Records that form no valid tree are refused for that reason.
        if let Some(Ok(mut tree)) = tree {
            vforked.mark(&mut tree);
            tree.copied.is_checkpoint = options.is_checkpoint;
            let mut container = find_supervisors(&mut tree, pids)?;
            // Only root moves a unit and its data, and the balancer must not take a daemon for a job of its user.
            let is_job = plan.user.is_some() || plan.is_unattended;
            for ServiceImage { name, .. } in tree.services.iter().filter(|_| is_job) {
                let refusal = unit_name::split(name)
                    .0
                    .map(|_| &obstacle::source::USER_SERVICE);
                of_user.extend(refusal.map(|refusal| Found::new(refusal, name)));
            }
            tree.workload = discovery.map(|discovery| discovery.workload.clone());
            activation::discount(&mut tree);
            // It was starting or reloading when its data was looked for.
            if discovery.is_none()
                && tree.service().is_some()
                && container.is_none()
                && plan.user.is_none()
                && !options.is_checkpoint
            {
                return Err(Failure::new(
                    FailureCode::CaptureFailed,
                    "the service has changed its state meanwhile: try again",
                ));
            }
            if let Some(own) = &mut container {
                let shared = shared_volumes::obstacle(&own.image, data::workload(&tree))
                    .map_err(pmig_proto::system_error("the volumes"))?;
                own.image.odd = own.image.odd.take().or(shared);
                unsupported = own
                    .image
                    .odd
                    .as_ref()
                    .map(|odd| format!("{} ({odd})", own.image.name));
                own.image.is_follower = plan.is_follower;
                // A pod's clients cannot stay attached.
                let is_severed = options.home == HomeMode::Sever && own.image.pod.is_some();
                own.image.is_attached &= options.home != HomeMode::Never && !is_severed;
                own.image.is_attached &= !has_launcher;
                parted = data::workload(&tree)
                    .and_then(|workload| unit::parted(own.image.engine, workload));
                if options.is_checkpoint {
                    own.image.stay(plan.is_in_place());
                }
            }
            let image = container.as_ref().map(|container| &container.image);
            let forwarding = SourceForwarding::of(self, plan, &tree, image)?;
            let mode = copies.unwrap_or(CopyMode::Memory);
            let description = Description {
                mode: CaptureMode::Running,
                copies: Some(mode),
                options,
                container: container.as_ref(),
                saved_binds: &plan.saved_binds,
                // A new program has not counted them yet.
                may_use_all_cpus: plan.job.is_new || self.config.read()?.all_cpus,
            };
            let Some(view) = description.run(&mut tree, &mut selector)? else {
                let obstacles = selector.found.iter().map(Found::report).collect();
                return Ok(Survey {
                    pid,
                    obstacles,
                    is_odd: true,
                    records,
                    ..Survey::default()
                });
            };
            selector.parent_waits.take_if(|_| container.is_some());
            // Children come and go with their temporary files, so a tree may have such a file at the freeze even if it
            // has none now.
            let may_offer = pids.len() > 1 || !tree.offered().is_empty();
            let may_offer = may_offer || !tree.copied.roots.is_empty() || discovery.is_some();
            copies = copies.or(may_offer.then_some(mode));
            let find = || inet::capture::migrating_addresses(&tree, &plan.request.addresses);
            tree.addresses = selector
                .addresses
                .map_or_else(find, Ok)
                .map_err(failure(FailureCode::CaptureFailed))?;
            siblings::addresses::remember(&mut tree);
            selector.found.extend(chattr::lost_flags(&tree));
            if let Some(mut forwarding) = forwarding {
                selector.found.extend(forwarding.lift(&mut tree, false)?);
                forwarded_ports = forwarding.ports();
            }
            drop(still.take());
            digests::describe(&mut tree, CaptureMode::Running)
                .map_err(failure(FailureCode::CaptureFailed))?;
            drop(view);
            selector.found.extend(lost_filters(&tree));
            let is_job = discovery.is_none() && !options.is_checkpoint;
            // Only root can read the firewall.
            let published = container
                .as_ref()
                .map_or(&[][..], |container| &container.image.ports);
            let has_ports = !tree.inet_sockets.is_empty() || !published.is_empty();
            let rootless = container
                .as_ref()
                .map(|own| &own.image)
                .filter(|image| matches!(image.engine, EngineKind::Rootless(_)));
            if let Some(image) = rootless.filter(|_| is_job && geteuid().is_root()) {
                let describe = || {
                    let (name, others) = (workload_name(image), self.inhabitants()?);
                    let described =
                        surroundings::describe_rootless(name, pids, published, &others)?;
                    std::io::Result::Ok(serde_json::to_vec(&described)?)
                };
                ports = describe().map_err(pmig_proto::system_error("its surroundings"))?;
            } else if is_job && has_ports && geteuid().is_root() {
                ports = ports_of_job(pids, published)
                    .map_err(pmig_proto::system_error("the firewall"))?;
            }
            accounts::capture::describe(&mut tree)
                .map_err(pmig_proto::system_error("the accounts"))?;
            records = tree.to_records();
            causes = NamespaceCauses::of(&tree);
            leaving = container.filter(|_| !options.is_checkpoint);
        }
        drop(still);
        selector.found.extend(parted.into_iter().chain(of_user));
        if let Some(container) = leaving.filter(|_| !has_launcher) {
            selector.found.extend(supervisor::obstacles(
                &container.image,
                pid,
                plan.protects_parent(),
            )?);
        }
        let mut obstacles = self.judge(&records, false)?;
        causes.explain(&mut obstacles);
        obstacles.extend(selector.found.iter().map(Found::report));
        let of_data = discovery.iter().flat_map(|discovery| &discovery.found);
        obstacles.extend(of_data.map(Found::report));
        if let Some(discovery) = discovery {
            triggers::admit(&discovery.workload, &mut obstacles);
        }
        // What is refused may be described in part. The destination would take such records for a protocol error.
        if obstacles.iter().any(ObstacleReport::refuses) && Tree::from_records(&records).is_err() {
            is_odd = true;
            obstacles.splice(
                ..0,
                unsupported
                    .map(|text| Found::new(&obstacle::source::CONTAINER_KIND, text).report()),
            );
        }
        if let Some(refusal) = selector.parent_waits {
            obstacles.retain(|one| one.code != obstacle::source::PARENT_CHANGES.code);
            obstacles.push(refusal.report());
        }
        Ok(Survey {
            pid,
            obstacles,
            records,
            memory_bytes: 0,
            copies,
            is_odd,
            user: String::new(),
            ports,
            forwarded_ports,
            late_writes: discovery.and_then(|discovery| discovery.late_writes.clone()),
        })
    }
}

/// See [`Survey::ports`].
fn ports_of_job(pids: &[u32], published: &[std::net::SocketAddr]) -> std::io::Result<Vec<u8>> {
    match surroundings::describe_job(pids, published)? {
        Some(ports) => Ok(serde_json::to_vec(&ports)?),
        None => Ok(Vec::new()),
    }
}

/// Takes the ties out of a survey. Returns the addresses that move, if it had to find them and they still hold.
fn lift_ties(tree: &mut Tree, plan: &Plan) -> Result<Option<Vec<MovedAddress>>, CaptureError> {
    if !ties::capture::may_have_ties(tree, plan.home()) {
        return Ok(None);
    }
    let has_addresses = ties::capture::may_relay_connections(tree);
    if has_addresses {
        tree.addresses = inet::capture::migrating_addresses(tree, &plan.request.addresses)?;
    }
    let sockets = tree.inet_sockets.len();
    ties::capture::lift_running(tree, plan.home())?;
    let addresses = std::mem::take(&mut tree.addresses);
    Ok((has_addresses && tree.inet_sockets.len() == sockets).then_some(addresses))
}

/// Adds the services whose main processes are among `pids` to `tree`, and returns its container.
fn find_supervisors(tree: &mut Tree, pids: &[u32]) -> Result<Option<Container>, Failure> {
    let mut found = Supervised::default();
    for runtime in RUNTIMES {
        runtime.survey(pids, &mut found)?;
    }
    let services = found.services.into_iter().filter_map(|one| {
        let main = tree
            .processes
            .iter()
            .find(|image| image.host_pid() == one.main)?;
        Some(ServiceImage {
            name: one.name,
            main: main.pid(),
            is_parted: one.is_parted,
            unit: None,
        })
    });
    tree.services = services.collect();
    for whole in tree
        .services
        .iter_mut()
        .filter(|service| !service.is_parted)
    {
        whole.unit =
            Some(service::describe(&whole.name).map_err(pmig_proto::system_error("its unit"))?);
    }
    Ok(found.container)
}
