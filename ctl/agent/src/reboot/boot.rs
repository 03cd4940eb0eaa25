// SPDX-License-Identifier: GPL-2.0

//! The two steps of a boot that work without the agent and the module.

use crate::reboot::away::Away;
use crate::reboot::away::Stage;
use crate::reboot::files;
use crate::reboot::files::Kind;
use crate::reboot::outcome::publish_shutdown;
use crate::reboot::outcome::Outcome;
use crate::reboot::record;
use crate::reboot::record::mapped;
use crate::reboot::record::Commit;
use crate::reboot::record::Kept;
use crate::reboot::record::Record;
use crate::reboot::record::COMMITTED;
use crate::reboot::record::DIRECTORY;
use crate::reboot::record::TRIED;
use crate::reboot::trial;
use nix::unistd::sethostname;
use pmig_host::unit_name;
use pmig_runtime::systemd::boot::await_start;
use pmig_runtime::systemd::departure;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::FENCES;
use pmig_runtime::systemd::manager::Manager;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::procfs;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use pmig_twin::firewall::Firewall;
use pmig_twin::inside;
use pmig_twin::inside::Gate;
use std::fs;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Exists from [`begin`] until the restore. So the work is restored only in its first boot, and only while it is fenced.
pub(super) const TOKEN: &str = "/run/pmig/resumable";
/// Has a directory for each reboot that has left checkpoints of jobs.
const UNRESTORED: &str = "/var/lib/pmig/unrestored";

/// Where an agent that starts looks for the restart policies that are off.
const WORKSPACES: &str = "/var/lib/pmig/containers";

/// Keeps this host from answering the peers of the work.
pub(super) fn guard(commit: &Commit) -> io::Result<()> {
    if inside::is_twin() {
        return inside::set_gate(Gate::Closed);
    }
    let mut kernel = Netlink.open().map_err(io::Error::other)?;
    let all = Vec::from_iter(commit.addresses.iter().copied().map(mapped));
    let guarded = commit.ports.iter().try_for_each(|(own, ports)| match own {
        Some(address) => kernel.guard(&[mapped(*address)], ports, false),
        None => kernel.guard(&all, ports, false),
    });
    guarded.map_err(io::Error::other)
}

/// Lifts the guard and the fences. Without the module there is no guard.
pub(super) fn release(record: &Record) -> io::Result<()> {
    trial::set(false)?;
    let lifted = match Path::new("/sys/module/pmig").try_exists()? {
        _ if inside::is_twin() => inside::set_gate(Gate::Open),
        true => Netlink
            .open()
            .and_then(|mut kernel| kernel.lift_guard())
            .map_err(io::Error::other),
        false => Ok(()),
    };
    record.unfence().and(lifted)
}

/// Holds a twin's boot until that owns the work, and then does what [`begin`] does. One that has no saved work starts the services
/// from their data.
pub fn enter_twin() -> io::Result<()> {
    sethostname(fs::read_to_string(inside::path(inside::HOSTNAME))?)?;
    inside::mount_whole_procfs()?;
    Firewall::load(&inside::path(inside::FIREWALL))?
        .ok_or(io::ErrorKind::NotFound)?
        .apply()?;
    inside::await_work()?;
    tracing::info!("the twin owns the work");
    if Path::new(DIRECTORY).try_exists()? {
        begin()?;
        // The fences are younger than this boot.
        let members = Record::read()?.map_or(Vec::new(), |record| record.members);
        let mut units = members
            .iter()
            .flat_map(Kept::units)
            .filter(|unit| Manager::of(unit) == Manager::System);
        return units.try_for_each(fence::enforce);
    }
    fs::write(inside::path(inside::RESTARTED), "")?;
    inside::set_gate(Gate::Open).and_then(|()| start_twins_work())
}

/// It needs no D-Bus.
fn start_twins_work() -> io::Result<()> {
    command::run(&["systemctl", "start", "--no-block", inside::WORK_TARGET]).map(drop)
}

/// Starts units that have not been saved, such as timers, and the managers of their users.
pub(super) fn start_paused<'a>(units: impl Iterator<Item = &'a str>, outcome: &mut Outcome) {
    for unit in units {
        let start = || {
            Fence::new(FENCES.as_ref(), unit)?.remove()?;
            let (user, _) = unit_name::split(unit);
            user.map_or(Ok(()), start_manager)?;
            fence::refresh(unit).and_then(|()| fence::queue_start(unit))
        };
        if let Err(error) = start() {
            outcome.add_fault(format!("{unit} has not started: {error}"));
        }
    }
}

pub(super) fn start_manager(uid: u32) -> io::Result<()> {
    await_start(&format!("user@{uid}.service"))
}

fn set_last_pid(pid: u32) -> io::Result<()> {
    fs::write(procfs::path::sysctl("kernel/ns_last_pid"), pid.to_string())
}

/// Lets nothing restore the saved work, so that [`finish`] starts it anew.
pub(super) fn give_up_saved_work() -> io::Result<()> {
    record::rename(COMMITTED, TRIED).unless_gone().map(drop)
}

/// Like [`begin`] on a host that runs. The work `has_returned` from a twin, or else has never left.
pub(super) fn begin_while_running(has_returned: bool) -> io::Result<()> {
    let (_lock, mut outcome) = (record::lock()?, Outcome::default());
    let Some(record) = Record::read()?.filter(|_| !Path::new(TOKEN).exists()) else {
        return Ok(());
    };
    let prepared = match record::path(TRIED).try_exists()? {
        true => Err(io::Error::other("it was not saved where it has last run")),
        false => prepare(&record, Host::Running { has_returned }, &mut outcome),
    };
    if let Err(cause) = prepared {
        record
            .members
            .iter()
            .for_each(|member| outcome.lose(&member.workload.name, &cause));
    }
    outcome.write()
}

/// Where the work is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Host {
    Booting,
    Running { has_returned: bool },
}

/// Precedes the network and all services. Sets the guard, and puts back the files, or else lets the boot start the services.
pub fn begin() -> io::Result<()> {
    let (_lock, mut outcome) = (record::lock()?, Outcome::default());
    match Away::read()? {
        // The host has gone down before the work left, or after it was back.
        Some(away) if away.stage == Stage::Home => {
            if !away.keeps_twin {
                outcome.add_fault(away.leftover("this host has gone down during the move"));
            }
            away.forget()?
        }
        Some(away) => {
            let commit = Commit::load(&record::path(COMMITTED))?;
            commit.map_or(Ok(()), |commit| set_last_pid(commit.last_pid_at_home))?;
            return away.yield_ports();
        }
        None => {}
    }
    let Some(record) = Record::read()? else {
        return if outcome.is_whole() {
            Ok(())
        } else {
            outcome.publish()
        };
    };
    if record.agent.is_of_this_boot()? || Outcome::read()?.is_some() {
        return Ok(());
    }
    if let Err(cause) = prepare(&record, Host::Booting, &mut outcome) {
        record
            .members
            .iter()
            .for_each(|member| outcome.lose(&member.workload.name, &cause));
        if !inside::is_on_trial()? {
            release(&record)?;
        }
    }
    outcome.write()
}

fn prepare(record: &Record, host: Host, outcome: &mut Outcome) -> io::Result<()> {
    if record::rename(COMMITTED, TRIED).unless_gone()?.is_none() {
        return Err(io::Error::other(
            match record::path(TRIED).try_exists()? {
                true => "the host has gone down again during the restore",
                false => "the host has gone down before the work was saved",
            },
        ));
    }
    let commit = Commit::load(&record::path(TRIED))?.ok_or(io::ErrorKind::NotFound)?;
    if host == Host::Booting {
        set_last_pid(commit.last_pid)?;
    }
    let mut unpack = |kind| {
        let mut archives = commit
            .archives
            .iter()
            .filter(|archive| archive.kind == kind);
        let unpacked = archives.try_for_each(|archive| match host {
            Host::Booting => archive.unpack(Path::new(DIRECTORY)),
            Host::Running {
                has_returned: false,
            } if kind == Kind::Scratch => Ok(()),
            Host::Running { .. } => archive.unpack_privately(Path::new(DIRECTORY)),
        });
        match unpacked {
            // Any user can leave a file that tar cannot put back. A workload that has it open is not restored.
            Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                outcome.missing_files.push(error.to_string());
                Ok(())
            }
            unpacked => unpacked,
        }
    };
    let guarded = guard(&commit);
    // A job can be restored later.
    if guarded.is_ok() || record.members.iter().any(Kept::is_job) {
        unpack(Kind::Scratch)?;
    }
    guarded?;
    unpack(Kind::Runtime)?;
    fs::create_dir_all("/run/pmig")?;
    fs::write(TOKEN, "")
}

/// Returns whether the agent is to restore anything.
pub fn is_resumable() -> io::Result<bool> {
    Path::new(TOKEN).try_exists()
}

/// Returns whether [`start`] has left a policy to the next agent, which would also start that container.
pub(super) fn owes_restart_policy() -> io::Result<bool> {
    let all = stored::entries(Path::new(WORKSPACES))?;
    Ok(all
        .iter()
        .filter_map(|path| path.file_name()?.to_str())
        .any(|name| name.starts_with("reboot-")))
}

/// Starts a service or container with its own commands, unless it runs.
fn start(member: &Kept) -> io::Result<()> {
    if let Some(container) = &member.container {
        container.start(&Path::new(WORKSPACES).join(format!("reboot-{}", member.pid)))?;
    }
    let Some(unit) = &member.workload.unit else {
        return Ok(());
    };
    if !Manager::of(unit).is_running() {
        return Err(io::Error::other(
            "it starts at its user's next login, if it is enabled",
        ));
    }
    departure::forget_settings(unit)?;
    // A socket does not start while its service runs.
    let mut triggers = member
        .workload
        .triggers
        .iter()
        .filter(|trigger| trigger.is_active);
    triggers
        .try_for_each(|trigger| fence::queue_start(&trigger.name))
        .and(fence::queue_start(unit))
}

fn remove_stale_files(outcome: &Outcome) -> io::Result<()> {
    let Some(Commit { runtime, .. }) = Commit::load(&record::path(TRIED))? else {
        return Ok(());
    };
    let needed = Vec::from_iter(
        outcome
            .kept
            .iter()
            .filter_map(|name| runtime.get(name))
            .flatten(),
    );
    let stale = runtime
        .values()
        .flatten()
        .filter(|entry| !needed.contains(entry));
    files::remove_stale(&Vec::from_iter(stale), &record::path(TRIED))
}

/// Starts the services and containers that `outcome` has lost. Services come first, since an engine may take long.
pub(super) fn start_lost(record: &Record, outcome: &mut Outcome) {
    let mut members = Vec::from_iter(record.members.iter().filter(|member| !member.is_job()));
    members.sort_by_key(|member| member.container.is_some());
    if let Err(error) = remove_stale_files(outcome) {
        outcome.add_fault(format!(
            "Services that have started anew may have found their old files in /run: {error}"
        ));
    }
    for member in members {
        if let Some(lost) = outcome
            .lost
            .iter_mut()
            .find(|lost| lost.name == member.workload.name)
        {
            lost.not_started = start(member).err().map(|error| error.to_string());
        }
    }
}

/// Moves the checkpoints of the jobs that `outcome` has lost to a directory of their own, with the files of `/tmp`.
fn keep_jobs(record: &Record, outcome: &mut Outcome) -> io::Result<()> {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let directory = match record.checkpoints == Path::new(DIRECTORY) {
        true => Path::new(UNRESTORED).join(time.to_string()),
        false => record
            .checkpoints
            .with_file_name(format!("unrestored-{time}")),
    };
    for job in record.members.iter().filter(|member| member.is_job()) {
        let Some(lost) = outcome
            .lost
            .iter_mut()
            .find(|lost| lost.name == job.workload.name)
        else {
            continue;
        };
        let (from, to) = (record.checkpoint(job), directory.join(job.file_name()));
        // Without the commit it may have run on.
        if !from.try_exists()?
            || !(record::path(TRIED).try_exists()? || record::path(COMMITTED).try_exists()?)
        {
            lost.not_started = Some("it has no checkpoint".to_owned());
            continue;
        }
        stored::create_private_directory(&directory)?;
        fs::rename(from, &to)?;
        sync_directory(&to)?;
        lost.checkpoint = Some(to);
    }
    if directory.try_exists()? || !outcome.missing_files.is_empty() {
        stored::create_private_directory(&directory)?;
        outcome.remains = Some(directory.clone());
        for archive in stored::list(Path::new(DIRECTORY), "tar")? {
            let to = directory.join(archive.file_name().unwrap_or_default());
            match fs::rename(&archive, &to) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    fs::copy(&archive, &to).and_then(|_| fs::File::open(&to)?.sync_all())?
                }
                renamed => renamed?,
            }
        }
        sync_directory(&directory)?;
        directory.parent().map_or(Ok(()), sync_directory)?;
    }
    Ok(())
}

/// Ends the reboot: starts what has not been restored, keeps the checkpoints of such jobs, and removes the rest. `cause` is for
/// those that have none yet.
pub fn finish(cause: &str) -> io::Result<Option<Outcome>> {
    let (Some(_lock), None) = (record::lock()?, Away::current()?) else {
        return Ok(None);
    };
    stored::remove(Path::new(TOKEN))?;
    let Some(record) = Record::read()? else {
        return record::remove().map(|()| None);
    };
    let mut outcome = Outcome::read()
        .inspect_err(|error| tracing::error!(%error, "the outcome so far is unknown"))
        .ok()
        .flatten()
        .unwrap_or_default();
    for member in &record.members {
        if !outcome.kept.contains(&member.workload.name) {
            outcome.lose(&member.workload.name, cause);
        }
    }
    let tell_spare =
        |outcome: &Outcome| outcome.store(&inside::path(inside::OUTCOME), Durability::Volatile);
    if trial::is_on()? {
        for lost in &mut outcome.lost {
            lost.not_started = Some("the other host restores it instead".to_owned());
        }
        record::rename(TRIED, COMMITTED).unless_gone()?;
        let told = match inside::is_twin() {
            true => tell_spare(&outcome),
            false => outcome.write(),
        };
        return told.map(|()| Some(outcome));
    }
    // No later boot may restore what starts now, and a full disk may be what it lacks.
    let checkpoints = record.members.iter().filter(|member| !member.is_job());
    let removed = Vec::from_iter(
        checkpoints.map(|member| stored::remove(&record.checkpoint(member)).map(drop)),
    );
    let steps = [
        removed.into_iter().collect(),
        sync_directory(&record::path(TRIED)),
        release(&record),
    ];
    start_lost(&record, &mut outcome);
    let kept = keep_jobs(&record, &mut outcome);
    outcome.publish()?;
    let told = publish_shutdown();
    steps
        .into_iter()
        .chain([kept])
        .collect::<io::Result<()>>()?;
    record.remove()?;
    forget_fences(&record)?;
    if inside::is_twin() {
        start_twins_work()?;
        let of_users = fs::read_to_string(inside::path(inside::USER_UNITS))?;
        start_paused(of_users.lines(), &mut outcome);
        tell_spare(&outcome)?;
    }
    told.map(|()| Some(outcome))
}

/// Reloads the managers that still know a fence, and repeats the starts of triggers that one has prevented.
pub(super) fn forget_fences(record: &Record) -> io::Result<()> {
    let mut units = record
        .members
        .iter()
        .flat_map(Kept::units)
        .filter(|unit| Manager::of(unit).is_running());
    units.try_for_each(|unit| fence::repeat_skipped_start(unit).and_then(|()| fence::refresh(unit)))
}
