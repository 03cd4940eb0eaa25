// SPDX-License-Identifier: GPL-2.0
//! `pmigctl checkpoint` and `restore`, in the agent.

use crate::agent::Agent;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::Place;
use crate::api::checkpoint::RestoreRequest;
use crate::api::checkpoint::Settings;
use crate::api::checkpoint::PEER;
use crate::api::Reply;
use crate::checkpoint::claims;
use crate::checkpoint::output::Sink;
use crate::checkpoint::restore::Restored;
use crate::checkpoint::restore_order::Restore;
use crate::checkpoint::save::Save;
use crate::checkpoint::saved::Saved;
use crate::checkpoint::schedules;
use crate::host::common::first_pid;
use crate::host::common::members;
use crate::loading::await_memory;
use crate::shared::folder::act;
use crate::shared::folder::Folder;
use crate::users;
use crate::watch::watched;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pmig_host::stored_process::Process;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Target;
use pmig_resources::prepared_namespaces;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net::rights;
use pmig_sys::process;
use pmig_ties::caller;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

fn broken(error: io::Error) -> Failure {
    system_error("the request")(error)
}

fn peer_of(socket: &impl AsFd) -> Result<u32, Failure> {
    getsockopt(socket, PeerCredentials)
        .map(|peer| peer.pid() as u32)
        .map_err(|errno| broken(errno.into()))
}

/// Receives the file descriptors that follow a request.
fn passed(stream: &UnixStream) -> Result<Vec<OwnedFd>, Failure> {
    Ok(rights::receive(stream.as_fd(), &mut [0]).map_err(broken)?.1)
}

/// Takes a checkpoint for the user `uid`, or for root.
pub(crate) fn checkpoint(
    agent: &Arc<Agent>,
    uid: Option<u32>,
    mut request: CheckpointRequest,
    stream: &UnixStream,
) -> Result<Reply, Failure> {
    let file = passed(stream)?
        .pop()
        .ok_or_else(|| broken(io::ErrorKind::InvalidData.into()))?;
    if let Some(pid) = agent
        .machine
        .ties()
        .map_or(Ok(None), |table| {
            caller::job_of(&table, request.target.pid())
        })
        .map_err(system_error("the process"))?
    {
        request.target = Target::Process(pid);
    }
    let pid = first_pid(&request.target)?;
    let job = agent
        .machine
        .identify(pid)
        .unless_gone()
        .map_err(system_error("the process"))?;
    let job = job.ok_or_else(|| {
        Failure::new(
            FailureCode::NoSuchProcess,
            format!("there is no process {pid}"),
        )
    })?;
    let admitted = uid
        .map(|uid| users::for_checkpoint(agent, uid, &request))
        .transpose()?;
    let user = admitted.as_ref();
    let sink = match request.place {
        // Any other socket might lead to a daemon that believes what root sends.
        Place::Stream if peer_of(&file)? == peer_of(stream)? => Sink::Stream(file.into()),
        Place::Stream => return Err(broken(io::ErrorKind::InvalidInput.into())),
        _ => Sink::Folder(Folder::new(file, user)),
    };
    let series = match &sink {
        Sink::Folder(folder) if request.place == Place::Series => Some(folder),
        _ => None,
    };
    // One between periodic checkpoints must not lack their files or their encryption.
    if let Some(folder) = series.filter(|_| request.settings == Settings::default()) {
        let settings = schedules::settings_of(agent, &job, folder);
        let (settings, with_data) = settings
            .map_err(system_error("the schedule"))?
            .unwrap_or_default();
        request.settings = settings;
        request.with_data |= with_data;
    }
    let schedules = series.is_some() && request.settings.every_ms.is_some() && !request.stops;
    if schedules {
        schedules::ensure_room(agent, &job, uid)?;
    }
    let report = watched(stream, request.timeout_ms, |cancel, observer| {
        let _slot = agent.shares.take(uid, cancel)?;
        Save {
            agent,
            request: &request,
            job: &job,
            user,
            cancel,
            is_periodic: false,
            group: None,
        }
        .run(&sink, observer)
    })?;
    if let Some(folder) = series.filter(|_| schedules) {
        schedules::start(
            agent,
            &job,
            request.target,
            folder,
            &request.settings,
            request.with_data,
            &request.accepted,
        )
        .map_err(system_error("periodic checkpoints"))?;
    }
    Ok(Reply::Saved(report))
}

/// Restores a checkpoint for the user `uid`, or for root. Sends the reply itself, unless it fails.
pub(crate) fn restore(
    agent: &Arc<Agent>,
    uid: Option<u32>,
    request: &RestoreRequest,
    mut stream: &UnixStream,
) -> Result<(), Failure> {
    let mut files = passed(stream)?;
    let caller = Process::of(peer_of(stream)?).map_err(broken)?;
    let admitted = uid
        .or(request.owner)
        .map(|uid| users::admit(agent, uid, PEER))
        .transpose()?;
    let user = admitted.as_ref();
    let mounts = uid.map_or(Ok(None), |_| prepared_namespaces::inherited(caller.pid));
    let mounts = mounts
        .map_err(system_error("the mount namespace of the caller"))?
        .map(Arc::new);
    // The process that has connected may be gone, and its PID another's.
    if user.is_some_and(|user| uid.is_some() && !user.has(caller.pid))
        || caller.has_ended().map_err(broken)?
    {
        return Err(users::denied("the process that has connected is gone"));
    }
    let folder = request
        .has_directory
        .then(|| files.pop())
        .flatten()
        .map(|own| Folder::new(own, user));
    let chain = files.into_iter().map(File::from).collect();
    let Restored {
        id,
        job,
        summary,
        mut report,
        deputy,
    } = watched(stream, None, |cancel, observer| {
        let _slot = agent.shares.take(uid, cancel)?;
        Restore {
            agent,
            request,
            folder: folder.as_ref(),
            user,
            caller: &caller,
            mounts,
            cancel,
            group: None,
        }
        .run(|| Ok(Saved::open(chain)?), observer)
    })?;
    claims::prune(agent, user);
    if let Some(folder) = folder
        .filter(|_| request.is_series && !request.clones && summary.settings.every_ms.is_some())
    {
        let target = match summary.target {
            Target::Process(_) | Target::Container(_) => Ok(Target::Process(job.pid)),
            other if members(&other).is_ok_and(|all| all.contains(&job.pid)) => Ok(other),
            other => Err(io::Error::other(format!("the job is no longer {other}"))),
        };
        let started = target.and_then(|target| {
            schedules::start(
                agent,
                &job,
                target,
                &folder,
                &summary.settings,
                summary.with_data,
                &[&summary.accepted[..], &request.accepted[..]].concat(),
            )
        });
        report.notes.extend(
            started
                .err()
                .map(|error| format!("periodic checkpoints do not go on: {error}")),
        );
    }
    // Once it has its reply, the caller waits for the job or becomes its deputy, and reads no other.
    let errors = process::copy_descriptor((caller.pid, 2)).map(File::from);
    let tell = |failure: &Failure| {
        let line = format!("pmigctl: {failure} [{}]\n", failure.code);
        if let Err(error) = act(user, || errors?.write_all(line.as_bytes())) {
            tracing::warn!(%error, "cannot tell the caller of a restore why its job is killed");
        }
    };
    let Some((deputy, setup)) = deputy else {
        // A batch job waits for its exit status, which it must be in time for.
        if request.is_requeued {
            write_body(&mut stream, &Reply::Restored(report, None))?;
            return await_memory(agent, id, &job).inspect_err(tell);
        }
        await_memory(agent, id, &job)?;
        return Ok(write_body(&mut stream, &Reply::Restored(report, None))?);
    };
    let replied =
        write_body(&mut stream, &Reply::Restored(report, Some(setup))).map_err(io::Error::other);
    if let Err(error) = replied.and_then(|()| deputy.start(stream)) {
        tracing::warn!(%error, pid = job.pid, "the caller of a restore is gone: the job goes on without it");
    }
    await_memory(agent, id, &job).inspect_err(tell)
}
