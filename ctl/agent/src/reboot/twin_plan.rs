// SPDX-License-Identifier: GPL-2.0

//! The server's checks of a reboot through a spare.

use crate::agent::Agent;
use crate::api::reboot::RebootPlan;
use crate::api::reboot::RebootRequest;
use crate::api::reboot::TwinPlan;
use crate::api::reboot::Via;
use crate::host::common::members;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::calls::Checked;
use crate::reboot::save;
use crate::reboot::server::Description;
use crate::risks;
use bytesize::ByteSize;
use nix::unistd::User;
use pmig_core::obstacle::surroundings::TWIN_LACKS;
use pmig_host::found::Found;
use pmig_host::process::ProcessFacts;
use pmig_host::view;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_twin::file_systems::Tree;
use pmig_twin::room::Usage;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use std::time::Instant;

/// For so long the link is timed.
const PROBE_TIME: Duration = Duration::from_millis(300);

pub(super) fn address_of(via: &Via) -> Result<PeerAddress, Failure> {
    let unknown = |text: String| Failure::new(FailureCode::UnknownHost, text);
    match PeerAddress::parse(&via.spare, DEFAULT_PORT) {
        Ok(address) if address.is_by_ssh() => Err(unknown(
            "a spare must be a member of the cluster: see `pmigctl trust`".into(),
        )),
        address => address.map_err(|error| unknown(error.to_string())),
    }
}

/// Returns the processes of the work that has not ended meanwhile.
pub(super) fn processes(request: &RebootRequest) -> Result<Vec<u32>, Failure> {
    let mut all = Vec::new();
    for work in &request.work {
        match members(&work.target) {
            Err(failure) if failure.code == FailureCode::NoSuchProcess => {}
            own => all.extend(own?),
        }
    }
    Ok(all)
}

/// Asks the spare, and drops from `own` the links that it does not share.
pub(super) fn check(
    agent: &Agent,
    request: &RebootRequest,
    via: &Via,
    own: &mut Description,
) -> Result<Checked, Failure> {
    // A boot without the module needs it.
    if !view::has_program("nft").map_err(failed)? {
        return Err(Failure::new(
            FailureCode::NotMovable,
            "this host lacks nft: run `apt install nftables`",
        ));
    }
    let mut uids = BTreeSet::new();
    for pid in processes(request)? {
        uids.extend(
            ProcessFacts::read(pid)
                .map_err(failed)?
                .map(|process| process.uid),
        );
    }
    let account = |uid: u32| Ok((uid, User::from_uid(uid.into())?.map(|user| user.name)));
    let accounts = uids
        .into_iter()
        .map(account)
        .collect::<io::Result<_>>()
        .map_err(failed)?;
    let mut checked: Checked = calls::ask(
        agent,
        &address_of(via)?,
        &Call::Check(own.server.clone(), accounts),
    )?;
    own.server
        .links
        .retain(|link| !checked.unshared.contains(&link.name));
    if own.server.links.is_empty() {
        let text = format!(
            "{} cannot take over this host's addresses: choose a spare in the same IPv4 subnet, on a network that allows it a second \
             Ethernet address, or {}",
            via.spare,
            if via.is_drain { "add --no-twin" } else { "reboot without --via" }
        );
        return Err(Failure::new(FailureCode::NotMovable, text));
    }
    let unshared = checked
        .unshared
        .iter()
        .map(|name| format!("the addresses of {name}, a network that the spare is not on"));
    let profiles = (!checked.has_apparmor && !own.policy.is_empty())
        .then(|| "the AppArmor profiles, since the spare has no AppArmor".to_owned());
    let lacking = own.lacking.iter().cloned().chain(unshared).chain(profiles);
    checked
        .obstacles
        .extend(lacking.map(|object| Found::new(&TWIN_LACKS, object).report()));
    checked
        .obstacles
        .extend(agent.machine.compare(&checked.facts, Role::Source)?);
    risks::enforce(&mut checked.obstacles, Some(&request.accepted), &[]);
    checked.obstacles.retain(ObstacleReport::refuses);
    match checked.obstacles.is_empty() {
        true => Ok(checked),
        false => Err(Failure {
            message: format!("{} cannot run a twin of this host", via.spare),
            ..Failure::not_movable(checked.obstacles)
        }),
    }
}

/// Runs the checks of a reboot through a spare.
pub(super) fn plan(
    agent: &Agent,
    request: &RebootRequest,
    via: &Via,
    cancel: &Cancel,
) -> Result<RebootPlan, Failure> {
    save::require_none()?;
    let mut own = Description::of_host(via).map_err(failed)?;
    let checked = check(agent, request, via, &mut own)?;
    let plan = save::plan(agent, request, Some(&checked.facts), cancel)?;
    let (all, free_bytes) = (&own.server.file_systems, checked.free_bytes);
    let used = all.trees.iter().map(Tree::used_bytes);
    let mut bytes = used.sum::<io::Result<u64>>().map_err(failed)?;
    let saved = plan.file_bytes + plan.members.iter().flatten().sum::<u64>();
    // The copy itself finds out how much it adds to an earlier one.
    if bytes + saved > free_bytes && !checked.has_files {
        let usage = Usage::of(all).map_err(failed)?;
        bytes = usage.bytes;
        if bytes + saved > free_bytes {
            return Err(no_room(&usage, bytes + saved, free_bytes));
        }
    }
    let twin = TwinPlan {
        bytes,
        free_bytes,
        bytes_per_second: probe(agent, via)?,
        is_kept: checked.has_files,
    };
    Ok(RebootPlan {
        twin: Some(twin),
        ..plan
    })
}

fn no_room(usage: &Usage, needed: u64, free: u64) -> Failure {
    let largest = usage.largest.iter();
    let largest = largest.map(|(path, bytes)| format!("{} ({})", path.display(), ByteSize(*bytes)));
    let text = format!(
        "the twin needs {}, and the spare has {} free in /var/lib/pmig: make room there, or name with --leave-dir what no program \
         needs meanwhile; the largest directories are {}",
        ByteSize(needed),
        ByteSize(free),
        Vec::from_iter(largest).join(", ")
    );
    Failure::new(FailureCode::NotMovable, text)
}

/// Returns the bytes that reach the spare in a second.
fn probe(agent: &Agent, via: &Via) -> Result<u64, Failure> {
    let mut connection = calls::open(agent, &address_of(via)?, &Call::Probe)?;
    let (chunk, start, mut sent) = (vec![0; 256 << 10], Instant::now(), 0);
    while sent == 0 || start.elapsed() < PROBE_TIME {
        calls::send_bytes(connection.as_mut(), &chunk)?;
        sent += chunk.len();
    }
    calls::send_bytes(connection.as_mut(), &[])?;
    calls::receive::<()>(connection.as_mut())?;
    Ok((sent as f64 / start.elapsed().as_secs_f64()) as u64)
}
