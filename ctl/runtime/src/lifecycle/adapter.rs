// SPDX-License-Identifier: GPL-2.0
//! The [`Runtime`] implementation for all container engines.

use crate::bwrap;
use crate::container::engine;
use crate::container::engine::MonitorAction;
use crate::container::fence;
use crate::container::image::Container;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::networks;
use crate::container::rollback;
use crate::container::transfer::Parts;
use crate::container::workspace::Workspace;
use crate::created::CreatedContainer;
use crate::docker::shared_volumes;
use crate::engines::Dispatch;
use crate::lifecycle::attach;
use crate::lifecycle::data;
use crate::runtime::Arrival;
use crate::runtime::Departure;
use crate::runtime::Entries;
use crate::runtime::Event;
use crate::runtime::Guard;
use crate::runtime::Job;
use crate::runtime::Runtime;
use crate::runtime::Supervised;
use crate::systemd::adapter::container_unit;
use crate::systemd::departure::ServiceDeparture;
use crate::systemd::restore;
use crate::systemd::restore::StandbyService;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_host::process_tree;
use pmig_host::workload::Treatment;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use std::io;
use std::iter;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

fn failed(code: FailureCode) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(code, error.to_string())
}

fn directory<'a>(job: &'a Job<'_>) -> Result<&'a Path, Failure> {
    let missing = || {
        Failure::new(
            FailureCode::SystemError,
            "this agent has no state directory",
        )
    };
    job.directory.as_deref().ok_or_else(missing)
}

pub(crate) struct Containers;

impl Runtime for Containers {
    fn published_ports(&self, id: &str) -> io::Result<Vec<SocketAddr>> {
        let each = EngineKind::ALL.map(|kind| kind.engine().ports_of_others(id));
        Ok(each.into_iter().collect::<io::Result<Vec<_>>>()?.concat())
    }

    fn survey(&self, pids: &[u32], found: &mut Supervised) -> Result<(), Failure> {
        // Each engine has a monitor as the parent of a container.
        let Some(pid) = pids
            .first()
            .filter(|pid| process_tree::parent(**pid) != Some(1))
        else {
            return Ok(());
        };
        let each = EngineKind::ALL
            .into_iter()
            .map(|kind| kind.engine().find(*pid));
        let mut each = each.chain(iter::once_with(|| bwrap::engine::find_any(*pid)));
        let first = each.find_map(Result::transpose).transpose();
        found.container = first.map_err(failed(FailureCode::CaptureFailed))?;
        Ok(())
    }

    fn check(&self, job: &Job<'_>, _: &mut Option<Vec<PathBuf>>) -> Result<Option<Found>, Failure> {
        let own = job.container;
        if let Some(name) = own
            .and_then(|one| one.unit.as_ref())
            .filter(|_| container_unit(job).is_none())
            && restore::directories(name)
                .map_err(failed(FailureCode::SystemError))?
                .is_none()
        {
            return Ok(Some(Found::new(
                &destination::CONTAINER_TOOL,
                format!("the service {name} is missing or active"),
            )));
        }
        Ok(own.cloned().and_then(|mut image| {
            let items = job.workload.map_or(&[][..], |workload| &workload.items);
            image
                .binds
                .retain(|path| !data::will_provide(items, Path::new(path)));
            let (engine, wanted) = (image.engine.engine(), networks::wanted(job.workload));
            image
                .networks
                .retain(|name| wanted.iter().all(|network| network.name != *name));
            let found = engine.obstacle(&image);
            let is_refused = found.as_ref().is_some_and(Found::refuses);
            let Some(networks) = engine.networks().filter(|_| !is_refused) else {
                return found;
            };
            networks::obstacle(networks, &wanted)
                .unwrap_or_else(|error| Some(Found::new(&destination::CONTAINER_TOOL, error)))
                .or(found)
        }))
    }

    fn depart(
        &self,
        job: &Job<'_>,
        is_leaving: bool,
        departure: &mut Departure,
    ) -> Result<(), Failure> {
        let Some(surveyed) = job.container else {
            return Ok(());
        };
        let directory = directory(job)?;
        let mut prepare = || {
            let ended = || io::Error::other("the container has ended");
            let engine = surveyed.engine.engine();
            let mut own = engine.find(job.root)?.ok_or_else(ended)?;
            (own.image.is_attached, own.image.storage) = (surveyed.is_attached, surveyed.storage);
            own.image.is_follower = surveyed.is_follower;
            if own.image.siblings != surveyed.siblings {
                return Err(io::Error::other("its pod has other containers by now"));
            }
            (departure.archive, departure.log) = match departure.streams_log {
                true => engine.export_streamed(&mut own, directory)?,
                false => (engine.export(&mut own, directory)?, None),
            };
            if is_leaving {
                departure.guards.push(Box::new(Leaving {
                    container: own.clone(),
                    init: job.root,
                    archive: departure.archive.clone(),
                    directory: directory.to_owned(),
                    workspace: None,
                    is_committed: false,
                }));
            }
            if let Some(name) = own.image.unit.as_ref().filter(|_| is_leaving) {
                departure.guards.push(Box::new(Some(ServiceDeparture::new(
                    name,
                    own.monitor,
                    true,
                )?)));
            }
            departure.has_replica = job
                .workload
                .iter()
                .flat_map(|workload| &workload.items)
                .any(|item| item.treatment == Treatment::Managed);
            departure.container = Some(own);

            Ok(())
        };
        prepare().map_err(failed(FailureCode::CaptureFailed))
    }

    fn arrive(
        &self,
        job: &Job<'_>,
        parts: &mut Parts<'_>,
        arrival: &mut Arrival,
    ) -> Result<(), Failure> {
        let Some(image) = job.container else {
            return Ok(());
        };
        let failed = failed(FailureCode::RestoreFailed);
        let standby = image
            .unit
            .as_deref()
            .map(|name| StandbyService::start_as(name, None, job.workload, None))
            .transpose()
            .map_err(&failed)?;
        let created = Arc::new(
            CreatedContainer::from_parts(image, parts.reborrow(), job.workload, directory(job)?)
                .map_err(&failed)?,
        );
        arrival.cgroup = Some(created.cgroup().map_err(&failed)?);
        arrival.note = created.note(image);
        arrival.guards.push(Box::new(created.clone()));
        arrival.guards.push(Box::new(Unit {
            standby,
            init: created.pid(),
        }));
        arrival.container = Some(created);
        Ok(())
    }

    fn notify(&self, event: Event, entries: &mut Entries) {
        let [arriving, leaving] = [&entries.container, &entries.left_container].map(|entry| {
            let (qualified, pid) = entry.as_ref()?;
            let split = EngineKind::split(qualified)
                .inspect_err(|error| tracing::error!(%error, "an undo log is ignored"));
            let (kind, id) = split.ok()?;
            Some((kind.engine(), id, *pid))
        });
        let unsupervised = |id: &str, error: io::Error| {
            let policy = &entries.restart;
            let text = format!("the container {id} lacks its restart policy ({policy}) or its health check: {error}");
            tracing::error!("{text}");
            text
        };
        match (event, arriving, leaving) {
            (Event::Committing, _, Some((engine, id, monitor))) => {
                engine.control(id, monitor, MonitorAction::Hold)
            }
            (Event::Killing, _, Some((engine, id, monitor))) if entries.attached_to.is_none() => {
                engine.control(id, monitor, MonitorAction::Abandon)
            }
            // The agent that held it may be dead.
            (Event::Forgotten, doomed, Some((engine, id, monitor))) => {
                engine.control(id, monitor, MonitorAction::Resume);
                if doomed.is_none()
                    && engine.restarts_at_boot()
                    && engine::restarts(&entries.restart)
                {
                    let restored = engine.watches(monitor, id).and_then(|runs| match runs {
                        true => engine.set_restart(id, &entries.restart),
                        false => Err(io::Error::other(
                            "it has stopped, and may run on another host",
                        )),
                    });
                    entries
                        .failures
                        .extend(restored.err().map(|error| unsupervised(id, error)));
                }
            }
            // Only after the kill, because engines wait for the container's processes to exit. One that leaves has a `Removal`.
            (Event::Killed | Event::Orphaned, Some((engine, id, _)), None) => {
                let failure = rollback::remove_container(&*engine, id, &entries.volumes);
                entries.failures.extend(failure);
            }
            (Event::Settled, Some((engine, id, init)), _) => {
                // An earlier release, which may have parked it, has not done this at the commit.
                let adopted = if process_tree::is_ending(init) {
                    Ok(())
                } else {
                    engine.adopt(id, init)
                };
                if let Err(error) = adopted.and(engine.take_over(id, &entries.restart)) {
                    entries.failures.push(unsupervised(id, error));
                }
            }
            _ => {}
        }
    }
}

/// A container that is about to leave.
#[derive(Debug)]
struct Leaving {
    container: Container,
    init: u32,
    /// What the destination was sent about it.
    archive: Vec<u8>,
    directory: PathBuf,
    /// Set while its restart policy is off.
    workspace: Option<Workspace>,
    is_committed: bool,
}

impl Leaving {
    /// Fails if its user has changed it during the copy of its root file system.
    fn confirm(&self) -> io::Result<()> {
        let engine = self.container.image.engine.engine();
        if self.container.image.storage != Storage::Copied {
            return Ok(());
        }
        let mut now = engine
            .find(self.init)?
            .ok_or_else(|| io::Error::other("the container has ended"))?;
        match now.image.odd.take() {
            None if engine.export(&mut now, &self.directory)? == self.archive => Ok(()),
            odd => Err(io::Error::other(format!(
                "the container has changed meanwhile: {}",
                odd.as_deref().unwrap_or("it has another configuration")
            ))),
        }
    }
}

impl Guard for Leaving {
    /// As late as possible: until the commit, a container that crashes is to be restarted.
    fn wait(&mut self) -> io::Result<()> {
        let (own, engine) = (&self.container.image, self.container.image.engine.engine());
        if self.workspace.is_none() && engine.restarts_at_boot() && engine::restarts(&own.restart) {
            self.confirm()?;
            let workspace = self.workspace.insert(Workspace::new(&self.directory)?);
            workspace.will_suspend(own.engine, &own.id, &own.restart)?;
            engine.set_restart(&own.id, "no")?;
        }
        Ok(())
    }

    fn commit(&mut self, job: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        self.wait()?;
        let own = &self.container.image;
        entries.left_container = Some((own.engine.qualify(&own.id), self.container.monitor));
        entries.restart.clone_from(&own.restart);
        entries.volumes = own.owned();
        entries.volumes.extend(fence::entry(own));
        let joined = job.workload.iter().flat_map(|workload| &workload.networks);
        entries
            .volumes
            .extend(joined.map(|network| networks::entry(&network.name)));
        entries.volumes.extend(
            job.workload
                .into_iter()
                .flat_map(shared_volumes::successors),
        );
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.workspace
            .as_ref()
            .filter(|_| !self.is_committed)
            .inspect(|workspace| rollback::undo(workspace, &Dispatch::engine));
    }
}

impl Guard for Arc<CreatedContainer> {
    fn commit(&mut self, job: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        let own = job.container.ok_or(io::ErrorKind::NotFound)?;
        entries.container = Some((own.engine.qualify(self.id()), job.root));
        entries.restart.clone_from(&own.restart);
        entries.volumes = own.owned();
        entries
            .volumes
            .extend(self.networks().iter().map(|name| networks::entry(name)));
        entries.volumes.extend(self.replaced_fence());
        self.man(job.root).map_err(io::Error::other)?;
        match own.is_attached {
            true => attach::reserve(own.engine, self.id(), &own.id),
            false => Ok(()),
        }
    }
}

/// The service that an arriving container is, if any.
#[derive(Debug)]
struct Unit {
    standby: Option<StandbyService>,
    init: u32,
}

impl Guard for Unit {
    fn commit(&mut self, _: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        if self.standby.is_some() {
            let monitor = process_tree::parent(self.init)
                .ok_or_else(|| io::Error::other("the container has ended"))?;
            entries.service = self
                .standby
                .take()
                .map(|standby| (standby.release(), monitor));
        }
        Ok(())
    }
}
