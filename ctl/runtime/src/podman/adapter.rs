// SPDX-License-Identifier: GPL-2.0
//! The [`Runtime`] implementation for podman.

use crate::podman::container;
use crate::podman::container::Container;
use crate::podman::created_container;
use crate::podman::created_container::CreatedContainer;
use crate::podman::runtime_override;
use crate::runtime::Arrival;
use crate::runtime::Departure;
use crate::runtime::Entries;
use crate::runtime::Event;
use crate::runtime::Guard;
use crate::runtime::Job;
use crate::runtime::Runtime;
use crate::runtime::Supervised;
use pmig_host::found::Found;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) struct Podman;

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

impl Runtime for Podman {
    fn find_init(&self, name: &str) -> io::Result<Option<u32>> {
        container::find_init(name)
    }

    fn published_ports(&self, id: &str) -> io::Result<Vec<SocketAddr>> {
        container::published_by_others(id)
    }

    fn survey(&self, pids: &[u32], found: &mut Supervised) -> Result<(), Failure> {
        let own = pids.first().map_or(Ok(None), |pid| container::find(*pid));
        found.container = own.map_err(failed(FailureCode::CaptureFailed))?;
        Ok(())
    }

    fn check(&self, job: &Job<'_>, _: &mut Option<Vec<PathBuf>>) -> Result<Option<Found>, Failure> {
        Ok(job
            .container
            .and_then(container::lacks)
            .map(|(what, object)| Found::new(what, object)))
    }

    fn depart(&self, job: &Job<'_>, _: bool, departure: &mut Departure) -> Result<(), Failure> {
        let failed = failed(FailureCode::CaptureFailed);
        let found = job
            .container
            .map_or(Ok(None), |_| container::find(job.root));
        if let Some(own) = found.map_err(&failed)? {
            departure.archive =
                runtime_override::export(&own.image.id, directory(job)?).map_err(&failed)?;
            departure.guards.push(Box::new(own.clone()));
            departure.container = Some(own);
        }
        Ok(())
    }

    fn arrive(&self, job: &Job<'_>, archive: &[u8], arrival: &mut Arrival) -> Result<(), Failure> {
        let Some(image) = job.container else {
            return Ok(());
        };
        let failed = failed(FailureCode::RestoreFailed);
        let created =
            Arc::new(CreatedContainer::make(image, archive, directory(job)?).map_err(&failed)?);
        arrival.cgroup = Some(created.cgroup().map_err(&failed)?);
        arrival.guards.push(Box::new(created.clone()));
        arrival.container = Some(created);
        Ok(())
    }

    fn notify(&self, event: Event, entries: &mut Entries) {
        match (event, &entries.container, &entries.left_container) {
            (Event::Committing, _, Some((id, monitor))) => container::hold(id, *monitor),
            (Event::Killing, _, Some((id, monitor))) => container::abandon(id, *monitor),
            // conmon lives as long as the container, and the agent that stopped it may be dead.
            (Event::Forgotten, _, Some((id, monitor))) => container::resume_monitor(id, *monitor),
            // Only after the kill, because podman waits for the container's processes to exit.
            (Event::Killed, Some((id, _)), _)
            | (Event::Killed, _, Some((id, _)))
            | (Event::Orphaned, Some((id, _)), _) => container::remove(id),
            (Event::Settled, Some((id, init)), _) => take_over(id, *init, &entries.restart),
            _ => {}
        }
    }

    fn recover(&self, logs: &[(Entries, bool)], directory: Option<&Path>) {
        let claimed = logs
            .iter()
            .filter_map(|(log, _)| Some(log.container.as_ref()?.0.clone()));
        if let Some(directory) = directory {
            created_container::clean_up(directory, &claimed.collect::<Vec<_>>());
        }
    }
}

/// Has podman supervise the running process `init`, which has the program's start time by now.
fn take_over(id: &str, init: u32, restart: &str) {
    if let Err(error) =
        container::adopt(id, init).and_then(|()| container::set_restart(id, restart))
    {
        tracing::warn!(%error, id, "podman may consider a container stopped");
    }
    if let Err(error) = container::check_health(id) {
        tracing::warn!(%error, id, "cannot start the health check of a container");
    }
}

impl Guard for Container {
    fn commit(&mut self, _: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        entries.left_container = Some((self.image.id.clone(), self.monitor));
        Ok(())
    }
}

impl Guard for Arc<CreatedContainer> {
    fn commit(&mut self, job: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        entries.container = Some((self.id().to_owned(), job.root));
        entries.restart = job
            .container
            .map(|own| own.restart.clone())
            .unwrap_or_default();
        Ok(())
    }
}
