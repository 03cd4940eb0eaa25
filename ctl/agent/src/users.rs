// SPDX-License-Identifier: GPL-2.0
//! Authorizes the requests of unprivileged users. Other users' processes are not even surveyed, and root's privileges are used
//! only as far as the user's own processes require.

use crate::agent::Agent;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::PEER;
use crate::api::migrate::MigrateRequest;
use crate::config::Config;
use crate::plan::Plan;
use pmig_host::process_tree;
use pmig_image::user::User;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Target;
use pmig_runtime::targets;
use pmig_sys::command;
use pmig_sys::gone;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use std::fs;

pub(crate) fn denied(message: impl Into<String>) -> Failure {
    Failure::new(FailureCode::PermissionDenied, message)
}

/// Returns a test for the hosts to which `[users]` lets a user migrate.
pub(crate) fn allowed_hosts<'a>(config: &'a Config, user: &'a User) -> impl Fn(&str) -> bool + 'a {
    let groups = command::run(&["id", "-Gnz", "--", &user.name]).unwrap_or_default();
    move |host| config.lets(&user.name, &groups.split('\0').collect::<Vec<_>>(), host)
}

/// Marks a migration as a user's, so that both hosts confine it.
pub(crate) fn confine(user: &User, plan: &mut Plan) -> Result<(), Failure> {
    if !plan.request.copy_dirs.is_empty() {
        return Err(denied("only root may copy directories"));
    }
    plan.user = Some(user.clone());
    Ok(())
}

/// Fails unless the configuration lets the user `uid` move processes to `host`.
pub(crate) fn admit(agent: &Agent, uid: u32, host: &str) -> Result<User, Failure> {
    let user = User::with_uid(uid).map_err(system_error("the requesting user"))?;
    if !allowed_hosts(&agent.options.config.read()?, &user)(host) {
        let text = match host {
            PEER => format!("{} may not use checkpoints", user.name),
            _ => format!("{} may not migrate processes to {host}", user.name),
        };
        return Err(Failure::new(FailureCode::Forbidden, text));
    }
    Ok(user)
}

fn ensure_own(user: &User, target: &Target) -> Result<(), Failure> {
    let all = targets::roots(target).and_then(|roots| process_tree::below(&roots));
    let all = all.map_err(system_error("the processes"))?;
    // A child may have exited since.
    let other = all.iter().find(|pid| !user.has(**pid) && !is_reaped(**pid));
    other.map_or(Ok(()), |pid| {
        Err(denied(format!("process {pid} is not yours")))
    })
}

fn is_reaped(pid: u32) -> bool {
    procfs::stat::Stat::read(pid).is_err_and(|error| gone::is_gone(&error))
}

pub(crate) fn for_migration(
    agent: &Agent,
    uid: u32,
    request: &MigrateRequest,
) -> Result<User, Failure> {
    check_migration(admit(agent, uid, &request.host)?, request)
}

/// Like [`for_migration`], but the caller applies [`allowed_hosts`].
pub(crate) fn for_placement(uid: u32, request: &MigrateRequest) -> Result<User, Failure> {
    let user = User::with_uid(uid).map_err(system_error("the requesting user"))?;
    check_migration(user, request)
}

fn check_migration(user: User, request: &MigrateRequest) -> Result<User, Failure> {
    if request.copies.is_some()
        || !request.addresses.is_empty()
        || request.store.is_some()
        || matches!(request.target, Target::Container(_))
        || request.is_by_ssh()
        || request.without_view
    {
        return Err(denied("only root may copy files, move addresses, use a page store or ssh, or have the agent look up a container"));
    }
    if !request.companions.is_empty() {
        return Err(denied("only root may migrate several targets at once"));
    }
    ensure_own(&user, &request.target).map(|()| user)
}

pub(crate) fn for_checkpoint(
    agent: &Agent,
    uid: u32,
    request: &CheckpointRequest,
) -> Result<User, Failure> {
    let user = admit(agent, uid, PEER)?;
    if matches!(request.target, Target::Container(_)) {
        return Err(denied("only root may have the agent look up a container"));
    }
    let yama = fs::read_to_string(procfs::path::sysctl("kernel/yama/ptrace_scope")).unless_gone();
    let yama = yama
        .map_err(system_error("kernel.yama.ptrace_scope"))?
        .unwrap_or_default();
    if matches!(yama.trim(), "2" | "3") {
        return Err(denied(
            "kernel.yama.ptrace_scope forbids users to read the memory of processes",
        ));
    }
    ensure_own(&user, &request.target).map(|()| user)
}
