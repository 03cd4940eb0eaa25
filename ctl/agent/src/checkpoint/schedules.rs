// SPDX-License-Identifier: GPL-2.0
//! Periodic checkpoints: one record and one thread for each job, until it ends or leaves this host.

use crate::agent::Agent;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::Place;
use crate::api::checkpoint::ScheduleReport;
use crate::api::checkpoint::Settings;
use crate::checkpoint::output::ensure_own;
use crate::checkpoint::output::unwritable;
use crate::checkpoint::output::Sink;
use crate::checkpoint::save::Save;
use crate::clock::realtime_ns;
use crate::shared::folder::Folder;
use crate::users;
use pmig_host::stored_process::Process;
use pmig_image::user::User;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Target;
use pmig_sys::process;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

const KIND: &str = "schedules";
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a failed checkpoint is repeated at the latest, and how often a thread checks that it is needed.
const RETRY: Duration = Duration::from_secs(30);
/// The most schedules of one unprivileged user.
const MAX_PER_USER: usize = 512;

/// The record of one job, named by its PID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Schedule {
    job: Process,
    target: Target,
    directory: PathBuf,
    settings: Settings,
    #[serde(default)]
    with_data: bool,
    /// The codes of the risks that the first checkpoint has accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    accepted: Vec<String>,
    uid: Option<u32>,
    /// The time of the last checkpoint, in nanoseconds of `CLOCK_REALTIME`.
    saved_at_ns: i64,
    error: Option<String>,
}

/// Returns the PIDs that have a record.
fn pids(agent: &Agent) -> io::Result<Vec<u32>> {
    let Some(folder) = agent.checkpoints.existing(KIND)? else {
        return Ok(Vec::new());
    };
    let mut all = Vec::new();
    for entry in folder.act(|path| fs::read_dir(path))? {
        let name = entry?.file_name();
        all.extend(name.to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    Ok(all)
}

/// Returns the schedule of a job, unless it has none that this release can parse.
fn read(agent: &Agent, pid: u32) -> io::Result<Option<Schedule>> {
    let Some(folder) = agent.checkpoints.existing(KIND)? else {
        return Ok(None);
    };
    match folder.read(&pid.to_string()) {
        Err(error) if error.raw_os_error().is_none() => {
            tracing::error!(%error, pid, "cannot parse a schedule");
            Ok(None)
        }
        found => found,
    }
}

/// Goes on with the schedules of the previous agent, with each as soon as it can be read.
pub(crate) fn resume(agent: &Arc<Agent>) -> io::Result<()> {
    let (agent, mut resumed) = (agent.clone(), HashSet::new());
    let work = move || {
        while let Err(error) = resume_rest(&agent, &mut resumed) {
            tracing::error!(%error, "cannot resume periodic checkpoints; will retry");
            thread::sleep(RETRY);
            if agent.is_ended() {
                return;
            }
        }
    };
    let thread = thread::Builder::new().name("schedules".into());
    thread.spawn(work).map(drop)
}

/// Tries all schedules that are not `resumed`, and returns the last error.
fn resume_rest(agent: &Arc<Agent>, resumed: &mut HashSet<u32>) -> io::Result<()> {
    let (mut rest, mut result) = (pids(agent)?, Ok(()));
    rest.retain(|pid| !resumed.contains(pid));
    for pid in rest {
        match read(agent, pid).and_then(|own| own.map_or(Ok(()), |own| own.spawn(agent))) {
            Ok(()) => drop(resumed.insert(pid)),
            error => result = error,
        }
    }
    result
}

/// Fails unless the user `uid` may give a job a schedule.
pub(super) fn ensure_room(agent: &Agent, job: &Process, uid: Option<u32>) -> Result<(), Failure> {
    let failed = system_error("the schedules");
    match read(agent, job.pid)
        .map_err(&failed)?
        .filter(|own| own.job == *job)
    {
        _ if uid.is_none() => Ok(()),
        Some(own) if own.uid != uid => Err(users::denied(format!(
            "root has scheduled the checkpoints of process {}",
            job.pid
        ))),
        None if list(agent, uid).map_err(&failed)?.len() >= MAX_PER_USER => Err(users::denied(
            format!("you already have {MAX_PER_USER} schedules on this host"),
        )),
        _ => Ok(()),
    }
}

/// Starts or replaces the schedule of a job.
pub(super) fn start(
    agent: &Arc<Agent>,
    job: &Process,
    target: Target,
    folder: &Folder,
    settings: &Settings,
    with_data: bool,
    accepted: &[String],
) -> io::Result<()> {
    let (_lock, uid) = (
        lock(&agent.checkpoints.scheduling),
        folder.user.as_ref().map(|user| user.uid),
    );
    ensure_room(agent, job, uid).map_err(|failure| io::Error::other(failure.message))?;
    let own = Schedule {
        job: job.clone(),
        target,
        directory: folder.path()?,
        settings: settings.clone(),
        with_data,
        accepted: accepted.to_vec(),
        uid,
        saved_at_ns: realtime_ns(),
        error: None,
    };
    own.write(agent)?;
    own.spawn(agent)
}

/// Returns the settings with which a job is checkpointed to `folder`, if it is, and whether with its data.
pub(super) fn settings_of(
    agent: &Agent,
    job: &Process,
    folder: &Folder,
) -> io::Result<Option<(Settings, bool)>> {
    let wanted = (
        job,
        &folder.path()?,
        folder.user.as_ref().map(|user| user.uid),
    );
    let own = read(agent, job.pid)?.filter(|own| (&own.job, &own.directory, own.uid) == wanted);
    Ok(own.map(|own| (own.settings, own.with_data)))
}

/// Lists the schedules of the user `uid`, or all.
pub(crate) fn list(agent: &Agent, uid: Option<u32>) -> io::Result<Vec<ScheduleReport>> {
    let mut own = Vec::new();
    for pid in pids(agent)? {
        own.extend(read(agent, pid)?);
    }
    own.retain(|one| uid.is_none() || one.uid == uid);
    own.sort_by_key(|one| one.job.pid);
    let report = |one: Schedule| ScheduleReport {
        pid: one.job.pid,
        every_ms: one.interval().as_millis() as u64,
        age_ms: one.age().as_millis() as u64,
        directory: one.directory,
        error: one.error,
    };
    Ok(own.into_iter().map(report).collect())
}

/// Ends a schedule for the user `uid`, or for root. Its checkpoints stay.
pub(crate) fn remove(agent: &Agent, pid: u32, uid: Option<u32>) -> Result<(), Failure> {
    let _lock = lock(&agent.checkpoints.scheduling);
    let own = read(agent, pid).map_err(system_error("the schedule"))?;
    let own = own.filter(|one| uid.is_none() || one.uid == uid);
    let text = format!("process {pid} has no periodic checkpoints: see `pmigctl schedules`");
    own.map(|one| one.forget(agent))
        .ok_or(Failure::new(FailureCode::NoSuchProcess, text))
}

impl Schedule {
    fn interval(&self) -> Duration {
        Duration::from_millis(self.settings.every_ms.unwrap_or(0)).max(MIN_INTERVAL)
    }

    fn age(&self) -> Duration {
        Duration::from_nanos(
            u64::try_from(realtime_ns().saturating_sub(self.saved_at_ns)).unwrap_or(0),
        )
    }

    fn write(&self, agent: &Agent) -> io::Result<()> {
        agent
            .checkpoints
            .folder(KIND)?
            .write(&self.job.pid.to_string(), self, true)
    }

    fn forget(&self, agent: &Agent) {
        agent.checkpoints.take_baseline(self.job.pid);
        agent
            .checkpoints
            .folder(KIND)
            .iter()
            .for_each(|folder| folder.remove(&self.job.pid.to_string()));
    }

    fn is_current(&self, agent: &Agent) -> io::Result<bool> {
        Ok(!agent.is_ended() && read(agent, self.job.pid)?.as_ref() == Some(self))
    }

    fn spawn(self, agent: &Arc<Agent>) -> io::Result<()> {
        let agent = agent.clone();
        thread::Builder::new()
            .name("schedule".into())
            .spawn(move || self.serve(&agent))
            .map(drop)
    }

    fn serve(mut self, agent: &Agent) {
        let mut pause = self.interval().saturating_sub(self.age());
        while self.wait(agent, pause) {
            let (result, mut next) = (self.save(agent), self.clone());
            pause = self.interval();
            match result {
                Ok(()) => (next.saved_at_ns, next.error) = (realtime_ns(), None),
                Err(failure) => {
                    tracing::warn!(%failure, pid = self.job.pid, "a periodic checkpoint has failed");
                    (next.error, pause) = (
                        Some(format!("{failure} [{}]", failure.code)),
                        pause.min(RETRY),
                    );
                }
            }
            let _lock = lock(&agent.checkpoints.scheduling);
            // A write can fail after its rename.
            if matches!(self.is_current(agent), Ok(true))
                && (next.write(agent).is_ok() || matches!(next.is_current(agent), Ok(true)))
            {
                self = next;
            }
        }
        let _lock = lock(&agent.checkpoints.scheduling);
        if matches!(self.is_current(agent), Ok(true)) {
            self.forget(agent);
        }
    }

    /// Waits for `pause`. Returns false as soon as the job or the schedule is known to have ended.
    fn wait(&self, agent: &Agent, pause: Duration) -> bool {
        let begin = Instant::now();
        loop {
            let step = pause.saturating_sub(begin.elapsed()).min(RETRY);
            match self.outlasts(agent, step) {
                Ok(true) if begin.elapsed() < pause => {}
                Ok(goes_on) => return goes_on,
                Err(_) if agent.is_ended() => return false,
                Err(error) => {
                    tracing::warn!(%error, pid = self.job.pid, "cannot check a schedule; will retry");
                    thread::sleep(self.interval().min(RETRY));
                }
            }
        }
    }

    /// Returns whether the job and the schedule are still there after `time`.
    fn outlasts(&self, agent: &Agent, time: Duration) -> io::Result<bool> {
        let Some(pidfd) = self.job.find()? else {
            return Ok(false);
        };
        process::pidfd_wait(pidfd.as_fd(), time);
        // A job that has migrated may have left its deputy.
        Ok(!self.job.has_ended()?
            && !pmig_relay::program::is_run_by(self.job.pid)?
            && self.is_current(agent)?)
    }

    fn save(&self, agent: &Agent) -> Result<(), Failure> {
        let request = CheckpointRequest {
            target: self.target.clone(),
            place: Place::Series,
            settings: self.settings.clone(),
            stops: false,
            forces: false,
            timeout_ms: None,
            with_data: self.with_data,
            accepted: self.accepted.clone(),
        };
        let admitted = self
            .uid
            .map(|uid| users::for_checkpoint(agent, uid, &request))
            .transpose()?;
        let user: Option<&User> = admitted.as_ref();
        let cancel = Cancel::new();
        let _slot = agent.shares.take(self.uid, &cancel)?;
        let folder = Folder::open(&self.directory, user).map_err(unwritable)?;
        // The path may lead elsewhere by now.
        ensure_own(&folder, &self.job)?;
        let save = Save {
            agent,
            request: &request,
            job: &self.job,
            user,
            cancel: &cancel,
            is_periodic: true,
            group: None,
        };
        save.run(&Sink::Folder(folder), &|_| {}).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::folder::golden;

    #[test]
    fn a_schedule_of_version_1_is_read() {
        let own: Schedule = golden("schedule.json");
        assert_eq!(
            (own.interval().as_secs(), own.settings.keep, own.target),
            (3600, Some(2), Target::Process(own.job.pid))
        );
    }

    #[test]
    fn a_schedule_of_release_0_3_0_is_read_whole() {
        let own: Schedule = crate::golden::whole("state/checkpoints/schedule");
        let settings = Settings {
            severs: true,
            every_ms: Some(3_600_000),
            keep: Some(5),
            ..Settings::default()
        };
        assert_eq!((own.settings, own.uid), (settings, Some(65534)));
        assert_eq!(own.target, Target::Process(own.job.pid));
        assert_eq!(own.directory, PathBuf::from("/srv/saved/series"));
    }
}
