// SPDX-License-Identifier: GPL-2.0

//! Saves the server's work under one commit, and reboots.
//!
//! The commit point is the rename of one file. The agent's recovery finds it like the name of a checkpoint with `--stop`.

use crate::agent::Agent;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::Place;
use crate::api::checkpoint::Settings;
use crate::api::reboot::Ending;
use crate::api::reboot::RebootPlan;
use crate::api::reboot::RebootRequest;
use crate::api::reboot::Work;
use crate::checkpoint::output::unwritable;
use crate::checkpoint::output::Sink;
use crate::checkpoint::save::Membership;
use crate::checkpoint::save::Save;
use crate::cordon::Cordon;
use crate::host::common::own_tree;
use crate::machine::Source;
use crate::migrate::driver;
use crate::migrate::group::Group;
use crate::migrate::group::Unrecorded;
use crate::migrate::phases::Observer;
use crate::plan::Plan;
use crate::reboot::away::Away;
use crate::reboot::away::Stage;
use crate::reboot::away::RETURN_UNIT;
use crate::reboot::boot;
use crate::reboot::files;
use crate::reboot::members;
use crate::reboot::members::Member;
use crate::reboot::outcome;
use crate::reboot::record;
use crate::reboot::record::Commit;
use crate::reboot::record::Kept;
use crate::reboot::record::Record;
use crate::reboot::record::COMMITTED;
use crate::reboot::record::DIRECTORY;
use crate::reboot::record::DRAFT;
use crate::reboot::record::TRIED;
use crate::risks;
use crate::shared::checkpoints::Stop;
use crate::shared::folder::Folder;
use nix::sys::statvfs::statvfs;
use pmig_host::stored_process::Process;
use pmig_image::tree::Tree;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_resources::inet::in_place;
use pmig_runtime::systemd::boot::require_no_inhibitor;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::procfs;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use pmig_sys::sync::lock;
use pmig_twin::inside;
use std::collections::BTreeSet;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

/// For how long a failure to save the work is tried again, since a process of it may have been about to end.
const SETTLE_LIMIT: Duration = Duration::from_secs(10);
/// How often the work is listed, if some of it ends or begins meanwhile.
pub const ATTEMPTS: usize = 5;

/// What the members share.
struct Shared<'a> {
    agent: &'a Agent,
    request: &'a RebootRequest,
    addresses: BTreeSet<IpAddr>,
    group: Group,
    /// The file whose rename is the commit. It has its inode before the freeze.
    draft: Option<File>,
    frozen: Mutex<Vec<Tree>>,
    /// The containers of a project share a unit, and so its fence.
    fencing: Mutex<()>,
}

struct Part<'a> {
    shared: &'a Shared<'a>,
    index: usize,
    id: MigrationId,
    member: &'a Member,
    cancel: &'a Cancel,
}

impl Member {
    fn kept(&self) -> Kept {
        let mut workload = self.discovery.workload.clone();
        workload.group.clear();
        Kept {
            workload,
            container: self.container.clone(),
            pid: self.first.pid,
        }
    }
}

impl<'a> Shared<'a> {
    fn new(agent: &'a Agent, request: &'a RebootRequest, cancel: &Cancel) -> Result<Self, Failure> {
        Ok(Self {
            agent,
            request,
            addresses: members::host_addresses().map_err(system_error("the addresses"))?,
            group: Group::new(cancel.attempts(request.work.len())?),
            draft: None,
            frozen: Mutex::default(),
            fencing: Mutex::default(),
        })
    }

    /// Calls `work` with the checkpoint of the member at `index`.
    fn with_save<T>(
        &self,
        index: usize,
        member: &Member,
        cancel: &Cancel,
        work: impl FnOnce(Save<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let id = self.group.new_id()?;
        let request = CheckpointRequest {
            target: self.request.work[index].target.clone(),
            place: Place::File(member.kept().file_name().into()),
            settings: Settings::default(),
            stops: true,
            forces: false,
            timeout_ms: None,
            with_data: false,
            accepted: self.request.accepted.clone(),
        };
        work(Save {
            agent: self.agent,
            request: &request,
            job: &member.first,
            user: None,
            cancel,
            is_periodic: false,
            group: Some(&Part {
                shared: self,
                index,
                id,
                member,
                cancel,
            }),
        })
    }

    fn draft(&self) -> io::Result<&File> {
        self.draft.as_ref().ok_or(io::ErrorKind::NotFound.into())
    }

    /// Fails if something has begun since the plan that the reboot would end.
    fn require_no_news(&self) -> Result<(), Failure> {
        if self.request.ending == Some(Ending::Shutdown) {
            return Ok(());
        }
        require_no_inhibitor()
            .map_err(|error| Failure::new(FailureCode::Busy, error.to_string()))?;
        let now = (self.agent.options.list_work)(self.request)
            .map_err(system_error("listing the work"))?;
        match now.iter().find(|work| {
            self.request
                .work
                .iter()
                .all(|known| known.target != work.target)
        }) {
            Some(new) => Err(Failure::new(
                FailureCode::Busy,
                format!("{} has begun meanwhile: try again", new.name),
            )),
            None => Ok(()),
        }
    }

    /// Makes all that the frozen work has written durable, and sets the guard.
    fn draft_commit(&self) -> Result<(), Failure> {
        tracing::info!("all members are frozen and written");
        let trees = lock(&self.frozen);
        let processes = trees.iter().flat_map(|tree| &tree.processes);
        let pids = BTreeSet::from_iter(processes.map(|image| image.host_pid()));
        let write = || {
            let most = procfs::read_to_string(procfs::path::sysctl("kernel/pid_max"))?
                .trim()
                .parse()
                .map_err(io::Error::other)?;
            let (archives, runtime) = files::archive(&trees, Path::new(DIRECTORY))?;
            let [last_pid, last_pid_at_home] = before_free_pids(pids.clone(), most);
            let commit = Commit {
                addresses: self.addresses.clone(),
                ports: in_place::ports_by_address(&trees),
                last_pid,
                last_pid_at_home,
                pids,
                archives,
                runtime,
            };
            self.draft()?.write_all(commit.to_json()?.as_bytes())?;
            nix::unistd::sync();
            self.draft()?.sync_all().map(|()| commit)
        };
        boot::guard(&write().map_err(unwritable)?).map_err(system_error("the guard"))
    }
}

/// Returns two PIDs in the longest run that lacks `pids`. They are past the threads that follow the first of that run.
fn before_free_pids(mut pids: BTreeSet<u32>, pid_max: u32) -> [u32; 2] {
    pids.extend([0, pid_max]);
    let runs = pids.iter().zip(pids.iter().skip(1));
    runs.max_by_key(|(from, to)| *to - *from)
        .map_or([0; 2], |(from, to)| {
            [2, 5].map(|eighths| from + (to - from) * eighths / 8)
        })
}

impl Membership for Part<'_> {
    fn id(&self) -> MigrationId {
        self.id
    }

    fn group(&self) -> &Group {
        &self.shared.group
    }

    fn plan(&self, alone: Plan) -> Plan {
        self.member.plan(alone, &self.shared.addresses)
    }

    fn await_freeze(&self) -> Result<(), Failure> {
        // So that the freeze has little left to sync.
        self.group().lead(self.index, self.cancel, || {
            nix::unistd::sync();
            self.shared
                .require_no_news()
                .inspect(|()| tracing::info!("the freeze begins"))
        })
    }

    fn commit(&self, source: Box<dyn Source>, records: &[u8]) -> Result<(), Failure> {
        let (shared, store) = (self.shared, &self.shared.agent.checkpoints);
        lock(&shared.frozen).push(own_tree(records)?);
        let turn = lock(&shared.fencing);
        self.member
            .kept()
            .with_fences(|fence| fence.close(Fenced::Arriving))
            .map_err(system_error("the fence"))?;
        drop(turn);
        self.group()
            .lead(self.index, self.cancel, || shared.draft_commit())?;
        let stop = Stop {
            directory: DIRECTORY.into(),
            mount_point: None,
            name: COMMITTED.into(),
            inode: shared
                .draft()
                .and_then(File::metadata)
                .map_err(unwritable)?
                .ino(),
            user: None,
        };
        store
            .begin_stop(self.id, &stop)
            .map_err(system_error("the state directory"))?;
        let publish = |_: &[_]| {
            record::rename(DRAFT, COMMITTED).map_err(|error| Unrecorded {
                failure: unwritable(error),
                may_exist: stored::remove(&record::path(COMMITTED)).is_err(),
            })
        };
        let mut parked = None;
        let committed = driver::commit(source, &mut parked, || self.group().record_with(publish));
        let killed = committed.and_then(|()| parked.as_mut().map_or(Ok(None), |copy| copy.kill()));
        // Otherwise recovery adopts it.
        if parked.is_none() || killed.is_ok() {
            store.end_stop(self.id);
        }
        killed.map(drop)
    }
}

fn busy() -> Failure {
    Failure::new(
        FailureCode::Busy,
        "another reboot has not ended: see `systemctl status pmig-resume`",
    )
}

/// Fails if another reboot has not ended.
pub(super) fn require_none() -> Result<(), Failure> {
    if let Some(away) = Away::read().map_err(unwritable)? {
        let text = format!(
            "the work has not come back from {}: run `pmigctl reboot --recall`",
            away.spare
        );
        return Err(Failure::new(FailureCode::Busy, text));
    }
    if Path::new(DIRECTORY).try_exists().map_err(unwritable)? {
        return Err(busy());
    }
    if boot::owes_restart_policy().map_err(unwritable)? {
        let text = "the last reboot has left a container's restart policy off: run `systemctl restart pmig-agent`, which sets it";
        return Err(Failure::new(FailureCode::Busy, text));
    }
    // The module of an earlier release has no guard.
    if !inside::is_twin() {
        Netlink.open()?.lift_guard()?;
    }
    Ok(())
}

/// Runs the checks. `facts` are those of the host that restores the work, if that is another.
pub(super) fn plan(
    agent: &Agent,
    request: &RebootRequest,
    facts: Option<&[u8]>,
    cancel: &Cancel,
) -> Result<RebootPlan, Failure> {
    require_none()?;
    let shared = Shared::new(agent, request, cancel)?;
    let check = |(index, work): (usize, &Work)| {
        cancel.check()?;
        let member = Member::of(work, &request.work)?;
        let survey = shared.with_save(index, &member, cancel, |save| save.check())?;
        let found = facts.map(|facts| agent.machine.fit(facts, &survey.records));
        let mut obstacles = found.transpose()?.unwrap_or_default();
        risks::enforce(&mut obstacles, Some(&request.accepted), &[]);
        match obstacles.iter().any(ObstacleReport::refuses) {
            true => Err(Failure::not_movable(obstacles)),
            false => Ok(survey.memory_bytes),
        }
    };
    let state = Path::new(DIRECTORY).parent().unwrap_or(Path::new("/"));
    let room = statvfs(request.directory.as_deref().unwrap_or(state))
        .map_err(|errno| unwritable(errno.into()))?;
    Ok(RebootPlan {
        members: request.work.iter().enumerate().map(check).collect(),
        file_bytes: files::bytes().map_err(system_error("the files in /tmp"))?,
        free_bytes: room.blocks_free() * room.fragment_size(),
        twin: None,
    })
}

/// Saves and ends the work, unless it fails before the commit point.
fn save(
    mut shared: Shared<'_>,
    members: &[Member],
    record: &Record,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    record.write().map_err(unwritable)?;
    shared.draft = Some(File::create_new(record::path(DRAFT)).map_err(unwritable)?);
    record
        .members
        .iter()
        .try_for_each(|member| member.with_fences(Fence::prepare))
        .map_err(system_error("the fence"))?;
    stored::create_private_directory(&record.checkpoints).map_err(unwritable)?;
    let sink = Sink::Folder(Folder::open(&record.checkpoints, None).map_err(unwritable)?);
    let results = shared.group.each(|index, cancel| {
        let observer: Observer<'_> = if index == 0 { observer } else { &|_| {} };
        shared.with_save(index, &members[index], cancel, |save| {
            save.run(&sink, observer)
        })
    });
    match shared.group.first_failure() {
        Some(index) => results[index]
            .clone()
            .map(drop)
            .map_err(|failure| failure.of_member(&shared.request.work[index].name)),
        None => Ok(()),
    }
}

pub(super) fn run(
    agent: &Agent,
    request: &RebootRequest,
    ending: Ending,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    let describe = |work: &Work| {
        Member::of(work, &request.work).map_err(|failure| failure.of_member(&work.name))
    };
    let members = request
        .work
        .iter()
        .map(describe)
        .collect::<Result<Vec<_>, _>>()?;
    // Hosts may share the named directory.
    let id = Group::new(Vec::new()).new_id()?;
    let record = Record {
        agent: Process::of(std::process::id()).map_err(system_error("the agent"))?,
        ending,
        accepted: request.accepted.clone(),
        members: members.iter().map(Member::kept).collect(),
        checkpoints: request
            .directory
            .as_ref()
            .map_or(DIRECTORY.into(), |named| {
                named.join(format!(".reboot-{id}"))
            }),
    };
    if members.is_empty() {
        return end(ending).map_err(system_error("the reboot"));
    }
    let shared = Shared::new(agent, request, cancel)?;
    DirBuilder::new()
        .mode(0o700)
        .create(DIRECTORY)
        .map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => busy(),
            _ => unwritable(error),
        })?;
    let saved = record::lock().and_then(|lock| sync_directory(Path::new(DIRECTORY)).map(|()| lock));
    let saved = saved
        .map_err(unwritable)
        .and_then(|_lock| save(shared, &members, &record, observer));
    match carry_on(&record) {
        Ok(true) => {
            // It is committed, so the boot ends what could not be killed.
            saved.unwrap_or_else(
                |failure| tracing::error!(%failure, "a saved workload has not ended"),
            );
            Ok(())
        }
        carried => saved.and(carried.map(drop).map_err(system_error("the reboot"))),
    }
}

/// Like [`run`] for the work as it is now, and not as `request` lists it. That has to pass the `checks` first.
pub(super) fn run_current(
    agent: &Agent,
    (request, ending): (&RebootRequest, Ending),
    checks: impl Fn(&RebootRequest) -> Result<RebootPlan, Failure>,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<(), Failure> {
    let attempt = || {
        let mut request = request.clone();
        request.work =
            (agent.options.list_work)(&request).map_err(system_error("listing the work"))?;
        for (result, work) in checks(&request)?.members.into_iter().zip(&request.work) {
            result.map_err(|failure| failure.of_member(&work.name))?;
        }
        run(agent, &request, ending, cancel, observer)
    };
    let deadline = Deadline::after(SETTLE_LIMIT);
    // However long an attempt takes, work that has begun or ended meanwhile gets another.
    for count in 1.. {
        let Err(failure) = attempt() else { break };
        let has_changed = [FailureCode::Busy, FailureCode::NoSuchProcess].contains(&failure.code);
        cancel.check()?;
        if !(deadline.pause(Duration::from_secs(1)) || has_changed && count < ATTEMPTS) {
            return Err(failure);
        }
    }
    Ok(())
}

pub(super) fn end(ending: Ending) -> io::Result<()> {
    let verb = match ending {
        Ending::Reboot => "reboot",
        Ending::Kexec => "kexec",
        Ending::Shutdown | Ending::Stay => return Ok(()),
    };
    // The work has been frozen or killed, so it is too late for inhibitors.
    command::run(&["systemctl", verb, "--check-inhibitors=no"]).map(drop)
}

/// Reboots if the work is committed, and returns whether it is. Otherwise the work runs, and this undoes the preparations.
fn carry_on(record: &Record) -> io::Result<bool> {
    if !record::path(COMMITTED).try_exists()? {
        boot::release(record)?;
        record.remove()?;
        return boot::forget_fences(record).map(|()| false);
    }
    if let Err(error) = end(record.ending) {
        stored::remove(Path::new(outcome::FILE))?;
        boot::finish(&format!("systemd has not rebooted: {error}"))?;
        return Err(error);
    }
    Ok(true)
}

/// Completes or undoes a reboot that the previous agent of this boot has begun. Its frozen processes must have been recovered.
pub fn recover(cordon: &Cordon) -> io::Result<()> {
    if let Some(away) = Away::read()? {
        cordon.set()?;
        // Work that has arrived in the twin stays there until the next boot.
        if away.stage != Stage::Away || !away.has_arrived {
            fence::queue_start(RETURN_UNIT)?;
        }
        if away.stage != Stage::Home || is_committed()? || record::path(TRIED).try_exists()? {
            return Ok(());
        }
    }
    match Record::read()? {
        Some(record) if record.agent.is_of_this_boot()? => carry_on(&record).map(drop),
        Some(_) => Ok(()),
        // There was no reboot, or the agent has died before it wrote the record.
        None => fs::remove_dir_all(DIRECTORY)
            .unless_gone()
            .and_then(|_| outcome::publish_shutdown()),
    }
}

/// Returns whether the work waits for the next boot.
pub fn is_committed() -> io::Result<bool> {
    record::path(COMMITTED).try_exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_boot_counts_its_pids_in_the_longest_gap() {
        assert_eq!(before_free_pids([300, 900].into(), 4900), [1900, 3400]);
        assert_eq!(before_free_pids([4000, 4800].into(), 4900), [1000, 2500]);
        assert_eq!(before_free_pids([100, 4100].into(), 4900), [1100, 2600]);
    }
}
