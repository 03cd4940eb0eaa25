// SPDX-License-Identifier: GPL-2.0

//! Restores the server's work after the boot. A member that fails is left out, and the others are tried again.

use crate::agent::Agent;
use crate::api::checkpoint::RestoreRequest;
use crate::checkpoint::restore::Restored;
use crate::checkpoint::restore_order::Restore;
use crate::checkpoint::restore_order::Together;
use crate::checkpoint::saved::Saved;
use crate::clock::realtime_ns;
use crate::loading::await_memory;
use crate::migrate::group::Group;
use crate::reboot::boot;
use crate::reboot::boot::start_manager;
use crate::reboot::files::Kind;
use crate::reboot::members::host_addresses;
use crate::reboot::outcome::cause_of;
use crate::reboot::outcome::Outcome;
use crate::reboot::record;
use crate::reboot::record::Commit;
use crate::reboot::record::Kept;
use crate::reboot::record::Record;
use crate::reboot::record::DIRECTORY;
use crate::reboot::record::TRIED;
use crate::reboot::trial;
use crate::watch::watched;
use pmig_core::phase::Phase;
use pmig_host::stored_process::Process;
use pmig_host::unit_name;
use pmig_image::inet::address_of;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_resources::inet::in_place;
use pmig_resources::siblings::remnant;
use pmig_runtime::systemd::login;
use pmig_sys::deadline::Deadline;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use pmig_wire::inet::OUTSIDE;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

/// How long after the network is online an address may still come, as by DHCP on a second interface.
const ADDRESS_LIMIT: Duration = Duration::from_secs(30);

struct Resume<'a> {
    agent: &'a Agent,
    record: Record,
    /// When the guard and the fences were lifted, in nanoseconds of `CLOCK_REALTIME`. No attempt follows that.
    released_at: OnceLock<i64>,
}

/// Verifies the checkpoint of `member`, and waits for what it needs of the boot.
fn open(record: &Record, member: &Kept) -> Result<Saved, Failure> {
    let file = File::open(record.checkpoint(member)).map_err(system_error("its checkpoint"))?;
    let saved = Saved::open(vec![file])?;
    member
        .container
        .iter()
        .try_for_each(|container| container.await_engine())
        .map_err(system_error("its engine"))?;
    let user = saved
        .tree
        .service()
        .and_then(|service| unit_name::split(&service.name).0);
    user.map_or(Ok(()), start_manager)
        .map_err(system_error("its user's manager"))?;
    let (needed, deadline) = (
        in_place::addresses(&saved.tree),
        Deadline::after(ADDRESS_LIMIT),
    );
    while let Some(missing) = needed
        .difference(&host_addresses().map_err(system_error("the addresses"))?)
        .next()
    {
        if !deadline.pause(Duration::from_millis(100)) {
            return Err(Failure::new(
                FailureCode::RestoreFailed,
                format!("this host no longer has the address {missing}"),
            ));
        }
    }
    Ok(saved)
}

impl Resume<'_> {
    fn release(&self) {
        self.released_at.get_or_init(|| {
            tracing::info!("the thaw begins");
            realtime_ns()
        });
        // The end of the reboot repeats it.
        if let Err(error) = boot::release(&self.record) {
            tracing::error!(%error, "cannot lift the guard or a fence");
        }
    }

    /// Restores `members` together. Returns the result of each, or `None` if it has only failed with another.
    fn attempt(
        &self,
        members: &[(&Kept, Saved)],
        cancel: &Cancel,
    ) -> Result<Vec<Option<Result<Restored, Failure>>>, Failure> {
        let group = Group::new(cancel.attempts(members.len())?);
        let caller = Process::of(std::process::id()).map_err(system_error("the agent"))?;
        let request = RestoreRequest {
            accepted: self.record.accepted.clone(),
            ..RestoreRequest::default()
        };
        let results = group.each(|index, cancel| {
            let (member, saved) = &members[index];
            let together = Together {
                id: group.new_id()?,
                group: &group,
                index,
                takes_turn: member.container.is_some(),
                release: &|| self.release(),
            };
            let restore = Restore {
                agent: self.agent,
                request: &request,
                folder: None,
                user: None,
                caller: &caller,
                mounts: None,
                cancel,
                group: Some(together),
            };
            restore.run(|| Ok(saved.clone()), &|_| {})
        });
        // In that phase a member waits for the sockets of the others.
        let follows = |failure: &Failure| {
            failure.code == FailureCode::Cancelled || failure.phase == Phase::Rebuild.name()
        };
        let own = |(index, result): (usize, Result<Restored, Failure>)| {
            let is_innocent =
                result.as_ref().is_err_and(follows) && group.first_failure() != Some(index);
            (!is_innocent || self.released_at.get().is_some()).then_some(result)
        };
        Ok(results.into_iter().enumerate().map(own).collect())
    }

    fn run(&self, outcome: &mut Outcome, cancel: &Cancel) -> Result<(), Failure> {
        let commit =
            Commit::load(&record::path(TRIED)).map_err(system_error("the record of the reboot"))?;
        for archive in commit.iter().flat_map(|commit| &commit.archives) {
            if let Kind::User(uid) = archive.kind {
                let unpacked =
                    start_manager(uid).and_then(|()| archive.unpack(Path::new(DIRECTORY)));
                outcome
                    .missing_files
                    .extend(unpacked.err().map(|error| error.to_string()));
            }
        }
        tracing::info!("the restore begins");
        let (all, mut members) = (&self.record.members, Vec::new());
        for (member, saved) in all.iter().zip(
            Group::new(cancel.attempts(all.len())?)
                .each(|index, _| open(&self.record, &all[index])),
        ) {
            match saved {
                Ok(saved) => members.push((member, saved)),
                Err(failure) => outcome.lose(&member.workload.name, cause_of(&failure)),
            }
        }
        // Containers come first, by their addresses, so that an engine which counts those up gives each its own again.
        members.sort_by_cached_key(|(member, saved)| {
            let own = saved
                .tree
                .addresses
                .iter()
                .filter(|moved| moved.flags.get() & OUTSIDE == 0);
            (
                member.container.is_none(),
                own.map(|moved| address_of(moved.family.get(), moved.address))
                    .min(),
            )
        });
        let users = members
            .iter()
            .filter(|(member, _)| member.container.is_none())
            .filter_map(|(_, saved)| saved.tree.first());
        let users = BTreeSet::from_iter(users.map(|first| first.file_user().0));
        tracing::info!("the checkpoints are verified, and the engines run");
        let mut running = Vec::new();
        while !members.is_empty() {
            cancel.check()?;
            if trial::has_failed(outcome).map_err(system_error("the trial"))? {
                return Ok(());
            }
            remnant::keep_links(&mut Vec::from_iter(
                members.iter_mut().map(|(_, saved)| &mut saved.tree),
            ));
            let results = self.attempt(&members, cancel)?;
            for (entry, result) in std::mem::take(&mut members).into_iter().zip(results) {
                let name = &entry.0.workload.name;
                match result {
                    None => members.push(entry),
                    Some(Ok(restored)) => running.push((name, restored)),
                    Some(Err(failure)) => {
                        tracing::error!(name, %failure, "a workload cannot be restored");
                        outcome.lose(name, cause_of(&failure));
                    }
                }
            }
        }
        if trial::has_failed(outcome).map_err(system_error("the trial"))? {
            return Ok(());
        }
        let frozen_at = running
            .iter()
            .map(|(_, restored)| restored.summary.frozen_at_ns)
            .min();
        let pause = frozen_at
            .zip(self.released_at.get())
            .map_or(0, |(from, to)| (to - from) / 1_000_000);
        outcome.pause_ms = u64::try_from(pause).unwrap_or(0);
        outcome.kept = running.iter().map(|(name, _)| (*name).clone()).collect();
        outcome
            .write()
            .map_err(system_error("the outcome of the reboot"))?;
        // They need not wait for the memory of the others.
        self.release();
        boot::start_lost(&self.record, outcome);
        // Their sessions are gone, and the end of the next one would stop a user's manager and remove his runtime files.
        for uid in users {
            if let Err(error) = login::hold_session(uid) {
                outcome.add_fault(format!("The next logout of UID {uid} removes the runtime files of that user's jobs: {error}"));
            }
        }
        for (name, restored) in &running {
            if let Err(failure) = await_memory(self.agent, restored.id, &restored.job) {
                outcome.lose(name, cause_of(&failure));
            }
        }
        Ok(())
    }
}

/// Restores the work, if [`boot::begin`] has prepared that.
pub(crate) fn serve(agent: &Agent, stream: &UnixStream) -> Result<(), Failure> {
    let failed = system_error("the record of the reboot");
    let _lock = record::lock().map_err(&failed)?;
    let Some(record) = Record::read().map_err(&failed)? else {
        return Ok(());
    };
    if !stored::remove(Path::new(boot::TOKEN)).map_err(&failed)? {
        return Ok(());
    }
    let mut outcome = Outcome::read().map_err(&failed)?.unwrap_or_default();
    let resume = Resume {
        agent,
        record,
        released_at: OnceLock::new(),
    };
    let resumed = watched(stream, None, |cancel, _| resume.run(&mut outcome, cancel));
    resumed.and(outcome.write().map_err(failed))
}
