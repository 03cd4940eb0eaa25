// SPDX-License-Identifier: GPL-2.0
//! The [`Runtime`] implementation for systemd.

use crate::container::transfer::Parts;
use crate::runtime::Arrival;
use crate::runtime::Departure;
use crate::runtime::Entries;
use crate::runtime::Event;
use crate::runtime::Guard;
use crate::runtime::Job;
use crate::runtime::Runtime;
use crate::runtime::Supervised;
use crate::systemd::departure;
use crate::systemd::departure::ServiceDeparture;
use crate::systemd::drop_in::DropIn;
use crate::systemd::fence;
use crate::systemd::image::ServiceImage;
use crate::systemd::image::UnitFiles;
use crate::systemd::image::UnitImage;
use crate::systemd::launcher;
use crate::systemd::launcher::LauncherGuard;
use crate::systemd::manager::properties;
use crate::systemd::manager::with_one_connection;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::obstacles;
use crate::systemd::restore;
use crate::systemd::restore::Placeholder;
use crate::systemd::restore::StandbyService;
use crate::systemd::service;
use crate::systemd::service::LAUNCHER;
use crate::systemd::triggers;
use pmig_core::obstacle::destination::SERVICE_MISSING;
use pmig_core::obstacle::destination::SERVICE_UNAVAILABLE;
use pmig_host::found::Found;
use pmig_host::unit_name;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::OnceLock;
use std::thread;
use std::time::Instant;

pub(crate) struct Systemd;

fn failed(error: io::Error) -> Failure {
    Failure::new(FailureCode::SystemError, error.to_string())
}

/// Returns the paths of the unit files and drop-ins among the job's data.
fn unit_files<'a>(job: &Job<'a>) -> impl Iterator<Item = &'a PathBuf> + use<'a> {
    let items = job
        .workload
        .into_iter()
        .flat_map(|workload| &workload.items);
    items
        .map(|item| &item.path)
        .filter(|path| path.iter().any(|part| part == "systemd"))
}

/// Returns whether the file of the unit `name`, its template or its quadlet is among the job's data.
fn brings_unit(job: &Job<'_>, name: &str) -> bool {
    let name = unit_name::local(name);
    let (stem, kind) = name.rsplit_once('.').unwrap_or_default();
    let template = stem.split_inclusive('@').next().unwrap_or(stem);
    let files = [
        name.to_owned(),
        format!("{template}.{kind}"),
        format!("{template}.container"),
    ];
    unit_files(job).any(|path| files.iter().any(|file| path.ends_with(file)))
}

/// Returns the service that migrates with the job's container.
pub(crate) fn container_unit<'a>(job: &Job<'a>) -> Option<&'a str> {
    job.container.and(job.workload)?.unit.as_deref()
}

/// Returns a trigger, or the service of a container, that this host will not be able to start.
fn unavailable<'a>(job: &Job<'a>) -> io::Result<Option<&'a str>> {
    let triggers = job
        .workload
        .into_iter()
        .flat_map(|workload| &workload.triggers);
    for name in triggers
        .map(|trigger| trigger.name.as_str())
        .chain(container_unit(job))
    {
        let is_available = service::is_managed()
            && match word(&properties(Some(name), "LoadState")?, "LoadState") {
                "loaded" => true,
                "not-found" => brings_unit(job, name),
                _ => false,
            };
        if !is_available {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

impl Runtime for Systemd {
    fn survey(&self, pids: &[u32], found: &mut Supervised) -> Result<(), Failure> {
        found.services = service::among(pids).map_err(failed)?;
        Ok(())
    }

    fn obstacles(
        &self,
        services: &[ServiceImage],
        pids: &[u32],
        is_in_place: bool,
    ) -> Result<Vec<Found>, Failure> {
        with_one_connection(|| obstacles::obstacles(services, pids, is_in_place)).map_err(failed)
    }

    fn check(
        &self,
        job: &Job<'_>,
        directories: &mut Option<Vec<PathBuf>>,
    ) -> Result<Option<Found>, Failure> {
        if let Some(ServiceImage { name, .. }) = job.service {
            let has_left = fence::state_of(name).map_err(failed)?.is_some();
            let missing = obstacles::missing_manager(name, job.workload.is_some() && !has_left);
            if let Some(refusal) = missing.map_err(failed)? {
                return Ok(Some(refusal));
            }
        }
        if let Some(name) = with_one_connection(|| unavailable(job)).map_err(failed)? {
            return Ok(Some(Found::new(&SERVICE_UNAVAILABLE, name)));
        }
        let Some(own) = job.service.filter(|_| job.container.is_none()) else {
            return Ok(None);
        };
        let (name, unit) = (&own.name, own.unit.as_ref());
        let find = || restore::future_directories(name, unit, brings_unit(job, name));
        *directories = with_one_connection(find).map_err(failed)?;
        match (&directories, unit, job.workload) {
            // Only a checkpoint of 0.17.0 does not have the files of a transient unit.
            (None, None, _) => Ok(Some(Found::new(&SERVICE_MISSING, name))),
            (None, ..) => Ok(Some(Found::new(&SERVICE_UNAVAILABLE, name))),
            (_, Some(unit), Some(workload)) if !workload.is_in_place => {
                obstacles::difference(name, unit, workload).map_err(failed)
            }
            _ => Ok(None),
        }
    }

    fn depart(
        &self,
        job: &Job<'_>,
        is_leaving: bool,
        departure: &mut Departure,
    ) -> Result<(), Failure> {
        let launcher = container_unit(job).filter(|_| {
            job.workload
                .is_some_and(|workload| workload.launcher.is_some())
        });
        let service = job.service.map(|service| (service.name.as_str(), job.main));
        // The processes of a checkpoint that go on here are frozen too.
        if let Some((name, main)) = service.or(launcher.filter(|_| is_leaving).zip(Some(LAUNCHER)))
        {
            let guard = ServiceDeparture::new(name, main, is_leaving).map_err(failed)?;
            departure.guards.push(Box::new(Some(guard)));
        }
        Ok(())
    }

    fn arrive(
        &self,
        job: &Job<'_>,
        _: &mut Parts<'_>,
        arrival: &mut Arrival,
    ) -> Result<(), Failure> {
        if let (Some(name), Some(container), Some(workload)) =
            (container_unit(job), job.container, job.workload)
        {
            restore::load(name).map_err(failed)?;
            if let Some(launcher) = &workload.launcher {
                let guard = LauncherGuard::new(name, container.engine, launcher, workload);
                arrival.guards.push(Box::new(guard.map_err(failed)?));
            }
        }
        let Some(own) = job.service else {
            return Ok(());
        };
        let start = || {
            if unit_files(job).next().is_some() {
                restore::load(&own.name)?;
            }
            StandbyService::start_as(&own.name, job.uid, job.workload, own.unit.as_ref())
        };
        match with_one_connection(start) {
            Ok(standby) => {
                arrival.cgroup = Some(standby.cgroup().to_owned());
                arrival.guards.push(Box::new(Some(standby)));
            }
            // Outside its unit, it would have no owner or no data.
            Err(error)
                if own.unit.is_some() || fence::state_of(&own.name).map_err(failed)?.is_some() =>
            {
                let message = format!("cannot start {} on the destination: {error}", own.name);
                return Err(Failure::new(FailureCode::RestoreFailed, message));
            }
            Err(error) => {
                arrival.note = Some(format!("{} runs without its service: {error}", own.name))
            }
        }
        Ok(())
    }

    fn notify(&self, event: Event, entries: &mut Entries) {
        with_one_connection(|| match (event, &entries.service) {
            (Event::Committed, _) => {
                if let Some((name, _)) = &entries.departs {
                    entries.units.apply_early(Manager::of(name));
                }
            }
            (Event::Preparing, _) => restore_own_settings(entries),
            (Event::Thawing, _) => {
                let manager = service_of(entries).map(Manager::of);
                if let Some(Err(error)) = manager.map(|manager| entries.units.apply(manager)) {
                    entries.failures.push(format!(
                        "the service would not have its own settings: {error}"
                    ));
                }
                entries.units.placeholder.take().inspect(Placeholder::kill);
            }
            (Event::Thawed, _) => {
                let service = service_of(entries).map(str::to_owned);
                if let Some((name, _)) = entries.departs.take() {
                    departure::stay(&name);
                }
                // Its last reload has preceded the removal of its fence. The thread only waits for another.
                let _ =
                    service.map(|name| thread::Builder::new().spawn(move || fence::lifted(&name)));
            }
            (Event::Killing, _) => {
                if let Err(error) = before_kill(entries) {
                    entries.failures.push(format!("systemd may start the service here again, until `systemctl daemon-reload` succeeds: {error}"));
                }
            }
            (Event::Killed, _) => {
                if let Some((name, main)) = entries.departs.take() {
                    stop_launcher(&name, main);
                    departure::left(&name, entries.units.is_in_place);
                }
            }
            // The agent has died between the kill and the stop.
            (Event::Orphaned, _) if entries.container.is_some() => entries
                .departs
                .iter()
                .for_each(|(name, main)| stop_launcher(name, *main)),
            (Event::Settled, Some((name, LAUNCHER))) => {
                if let Err(error) = launcher::take_over(name) {
                    entries
                        .failures
                        .push(format!("{name} does not supervise its container: {error}"));
                }
            }
            (Event::Settled, Some((name, main))) => restore::take_over(name, *main),
            (Event::Discarded, Some((name, _))) => restore::dismiss(name),
            _ => {}
        })
    }

    fn recover(&self, logs: &[(Entries, bool)]) {
        let parked = logs.iter().filter(|(_, is_parked)| *is_parked);
        // The last agent may have died between the commit and its reload.
        let departing = parked.clone().filter_map(|(log, _)| log.departs.as_ref());
        for manager in BTreeSet::from_iter(departing.map(|(name, _)| Manager::of(name))) {
            if let Err(error) = UnitChanges::default().apply(manager) {
                tracing::error!(%error, "systemd does not know that a service has left");
            }
        }
        let services = parked.flat_map(|(log, _)| log.service.iter().chain(&log.departs));
        restore::clean_up(&services.map(|(name, _)| name.clone()).collect::<Vec<_>>());
    }
}

/// Unlike other services, a launcher need not end with the processes that have left.
fn stop_launcher(name: &str, main: u32) {
    if let Some(Err(error)) = (main == LAUNCHER).then(|| Manager::System.stop_alone(name)) {
        tracing::error!(%error, service = name, "cannot stop the service of a migrated container");
    }
}

/// What systemd has been told about the drop-ins of a migration. The default knows nothing, as after the crash of an agent.
#[derive(Clone, Debug, Default)]
pub struct UnitChanges {
    changed_at: Option<Instant>,
    /// The result of the attempt to apply them, which another thread may be making.
    applied: Arc<OnceLock<Result<(), String>>>,
    has_begun: bool,
    /// What is killed once they apply.
    placeholder: Option<Placeholder>,
    /// Spares the kill a query, which would wait for the end of the reload.
    lacks_triggers: bool,
    /// See [`pmig_host::workload::Workload::is_in_place`].
    is_in_place: bool,
}

impl UnitChanges {
    fn note(&mut self) {
        (self.changed_at, self.applied) = (Some(Instant::now()), Arc::default());
        self.has_begun = false;
    }

    /// Returns when the changes decide what an exit causes. After a failure, the next call tries again.
    fn apply(&mut self, manager: Manager) -> io::Result<()> {
        if std::mem::take(&mut self.has_begun) {
            // It has logged a failure.
            let _ = self.attempt(manager);
        }
        if self.applied.get().is_some_and(Result::is_err) {
            self.note();
        }
        self.attempt(manager).map_err(io::Error::other)
    }

    fn attempt(&self, manager: Manager) -> Result<(), String> {
        let reload = || {
            let reload = manager.reload_after(self.changed_at.unwrap_or_else(Instant::now))?;
            reload.wait_for_start()?;
            // The others of a group share it for as long as it is held. Without the thread, they send their own.
            let _ = thread::Builder::new().spawn(move || {
                reload
                    .wait()
                    .inspect_err(|error| tracing::error!(%error, "systemd has not reloaded"))
            });
            io::Result::Ok(())
        };
        let attempt = || reload().map_err(|error| error.to_string());
        self.applied.get_or_init(attempt).clone()
    }

    /// Begins to apply them for a departure, whose pause does not wait for that. The kill does, and reports a failure.
    fn apply_early(&mut self, manager: Manager) {
        self.has_begun = true;
        let changes = self.clone();
        let apply = move || {
            if let Err(error) = changes.attempt(manager) {
                tracing::error!(error, "systemd does not know that a service has left");
            }
        };
        if thread::Builder::new().spawn(apply.clone()).is_err() {
            apply();
        }
    }
}

/// Returns the service that the parked processes would run in. A launcher that arrives is started only after the thaw.
fn service_of(entries: &Entries) -> Option<&str> {
    let arriving = entries
        .service
        .as_ref()
        .filter(|(_, main)| *main != LAUNCHER);
    Some(&arriving.or(entries.departs.as_ref())?.0)
}

/// Removes the drop-in of processes that are about to run here.
fn restore_own_settings(entries: &mut Entries) {
    let restored = match (&entries.service, &entries.departs) {
        (Some((_, LAUNCHER)), _) | (None, None) => return,
        (Some((name, main)), _) => restore::take_over_frozen(name, *main)
            .map(|placeholder| entries.units.placeholder = placeholder),
        (None, Some((name, _))) => DropIn::of(name).withdraw(),
    };
    if let Err(error) = restored {
        entries.failures.push(format!(
            "the service would not have its own settings: {error}"
        ));
    }
    entries.units.note();
}

/// Makes sure that the death of the parked processes causes nothing.
fn before_kill(entries: &mut Entries) -> io::Result<()> {
    // Their thaw has failed, or was called off, when the service had its own settings.
    let was_taken_over =
        |(name, main): &mut (String, u32)| *main != LAUNCHER && DropIn::of(name).is_absent();
    let arrived = entries.service.take_if(was_taken_over);
    let has_arrived = arrived.is_some();
    entries.departs = arrived.or(entries.departs.take());
    let Some((name, main)) = &entries.departs else {
        return Ok(());
    };
    // Its own `KillMode=` may spare that.
    if has_arrived {
        Placeholder::of(name).inspect(Placeholder::kill);
    }
    if DropIn::of(name).is_absent() {
        DropIn::of(name).store(&departure::settings(name, *main)?)?;
        entries.units.note();
    }
    let applied = entries.units.apply(Manager::of(name));
    // A unit with a stop job is not restarted. One whose thaw has failed because it was killed may have been already.
    if has_arrived || applied.is_err() {
        Manager::of(name).queue_stop(name)?;
    }
    match entries.units.lacks_triggers {
        true => applied,
        false => applied.and(triggers::stop(name)),
    }
}

impl Guard for Option<ServiceDeparture> {
    fn wait(&mut self) -> io::Result<()> {
        self.iter_mut().try_for_each(ServiceDeparture::load_fence)
    }

    fn before_freeze(&mut self) -> io::Result<()> {
        with_one_connection(|| {
            self.iter_mut()
                .try_for_each(ServiceDeparture::before_freeze)
        })
    }

    fn commit(&mut self, job: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        if let Some(UnitImage { own, .. }) = job.service.and_then(|service| service.unit.as_ref())
            && UnitFiles::read(&own.name, &own.aliases)? != *own
        {
            return Err(io::Error::other(format!(
                "the settings of {} have changed meanwhile: try again",
                own.name
            )));
        }
        if let Some(departure) = self {
            with_one_connection(|| departure.require_undisturbed())?;
            entries.units.lacks_triggers = departure.lacks_triggers;
        }
        entries.units.is_in_place = job.workload.is_some_and(|workload| workload.is_in_place);
        entries.departs = self.take().map(ServiceDeparture::release).transpose()?;
        entries.units.note();
        Ok(())
    }
}

impl Guard for Option<StandbyService> {
    fn commit(&mut self, job: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        self.iter()
            .try_for_each(|standby| standby.follow(job.main))?;
        // The service is stopped if the undo log is replayed, and otherwise waits for the thaw.
        entries.service = self
            .take_if(|_| job.main != 0)
            .map(|standby| (standby.release(), job.main));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_comes_without_its_unit_needs_one_here() -> Result<(), Failure> {
        let service = ServiceImage {
            name: "pmig-test-without-unit.service".into(),
            main: 7,
            is_parted: false,
            unit: None,
        };
        let job = Job {
            service: Some(&service),
            workload: None,
            uid: None,
            container: None,
            root: 0,
            main: 0,
            directory: None,
        };
        let found = Systemd.check(&job, &mut None)?.expect("a risk");
        assert_eq!(
            (found.obstacle.code, found.object),
            ("service-missing", service.name)
        );
        Ok(())
    }
}
