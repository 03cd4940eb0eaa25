// SPDX-License-Identifier: GPL-2.0
//! Steps that both roles share: decoding trees, reporting obstacles, entering namespaces.

use crate::policy::Allowance;
use pmig_host::found::Found;
use pmig_host::process_tree;
use pmig_host::report::Finding;
use pmig_host::view::NamespaceView;
use pmig_host::view::NamespaceViewGuard;
use pmig_image::error::ImageError;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Target;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::vdso;
use pmig_runtime::targets;
use pmig_sys::kernel::Kernel;
use pmig_sys::net::ports::Ports;
use pmig_sys::setns;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::OUTSIDE;
use std::fmt::Display;

/// Maps an error to a failure with `code`.
pub(crate) fn failure<E: Display>(code: FailureCode) -> impl Fn(E) -> Failure {
    move |error| Failure::new(code, error.to_string())
}

pub(crate) fn own_tree(records: &[u8]) -> Result<Tree, Failure> {
    Tree::from_records(records).map_err(|error: ImageError| {
        Failure::new(
            FailureCode::CaptureFailed,
            format!("cannot parse the kernel module's records: {error}"),
        )
    })
}

pub(crate) fn peer_tree(records: &[u8]) -> Result<Tree, Failure> {
    Tree::from_records(records).map_err(|error: ImageError| {
        Failure::new(
            FailureCode::ProtocolError,
            format!("cannot parse the peer's records: {error}"),
        )
    })
}

/// Parses a peer's records, fits them to this host's vDSO and confines the processes to their `allowance`.
pub(crate) fn allowed_tree(
    records: &[u8],
    allowance: &Allowance,
    migration: MigrationId,
) -> Result<Tree, Failure> {
    let mut tree = peer_tree(records)?;
    vdso::restore::plan(&mut tree).map_err(|found| Failure::not_movable(vec![found.report()]))?;
    if let Some(unprivileged) = &allowance.unprivileged {
        unprivileged.confine(&mut tree, migration);
    }
    if allowance.cgroup.is_some() {
        (tree.groups, tree.group_place) = (Vec::new(), None);
    }
    Ok(tree)
}

pub(crate) fn reports<'a>(found: impl IntoIterator<Item = &'a Found>) -> Vec<ObstacleReport> {
    found.into_iter().map(Found::report).collect()
}

pub(crate) fn found(finding: Finding) -> Found {
    let report = |obstacle| Found {
        obstacle,
        object: finding.object.clone(),
        message: finding.message.clone(),
        subject: finding.subject.clone(),
    };
    match pmig_core::obstacle::find(finding.code) {
        Some(obstacle) => report(obstacle),
        // A finding with an unknown code is still a refusal.
        None => report(&pmig_core::obstacle::destination::REFUSED_BY_PEER),
    }
}

/// Moves the calling thread into `view` until the guard is dropped.
pub(crate) fn enter(view: Option<&NamespaceView>) -> Result<Option<NamespaceViewGuard>, Failure> {
    let guard = view.map(NamespaceView::enter).transpose();
    guard.map_err(failure(FailureCode::SystemError))
}

/// Blocks packets to and from `addresses`: in the calling thread's network namespace, or in the host's for those marked
/// `OUTSIDE`. With `ports`, the host keeps its other ports, in a `tree` that is in place.
pub(crate) fn block_packets(
    kernel: &mut dyn Kernel,
    session: u32,
    addresses: &[MovedAddress],
    (tree, ports): (&Tree, Option<&Ports>),
) -> Result<(), Failure> {
    let (outside, own): (Vec<_>, Vec<_>) = addresses
        .iter()
        .partition(|one| one.flags.get() & OUTSIDE != 0);
    let [outside, own] = [outside, own].map(|all| {
        all.into_iter()
            .map(pmig_image::inet::mapped)
            .collect::<Vec<_>>()
    });
    kernel.hold(session, &own, ports.filter(|_| tree.network.is_none()))?;
    if outside.is_empty() {
        return Ok(());
    }
    let held = setns::outside(|| Ok(kernel.hold(session, &outside, ports)));
    Ok(held.map_err(pmig_proto::system_error("the host's network namespace"))??)
}

/// Returns the PIDs of the target's processes and all their descendants.
pub(crate) fn members(target: &Target) -> Result<Vec<u32>, Failure> {
    members_with(target, &[])
}

/// Like [`members`], and then its detached `helpers` with their descendants.
pub(crate) fn members_with(target: &Target, helpers: &[u32]) -> Result<Vec<u32>, Failure> {
    let mut roots = targets::roots(target).map_err(failure(FailureCode::SystemError))?;
    // They must not take the place of a target that has ended.
    if !helpers.is_empty() && !roots.iter().copied().all(process_tree::is_ending) {
        roots.extend(helpers);
    }
    let found = process_tree::below(&roots).map_err(failure(FailureCode::SystemError))?;
    match (found.is_empty(), target) {
        (false, _) => Ok(found),
        // Keep the PID, so that the survey reports why it cannot be migrated.
        (true, Target::Process(pid)) => Ok(vec![*pid]),
        (true, _) => Err(targets::no_processes(target)),
    }
}

/// Returns the PID under which the registry knows a target.
pub(crate) fn first_pid(target: &Target) -> Result<u32, Failure> {
    match target {
        Target::Process(pid) => Ok(*pid),
        _ => Ok(members(target)?.first().copied().unwrap_or(0)),
    }
}
