// SPDX-License-Identifier: GPL-2.0
//! Creates processes in nested PID namespaces.

use crate::namespaces;
use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_vessels::clone::share;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::record::Kind;

/// Has `restorer` create a process in its proper PID namespace: the same one, a new child, or an existing descendant.
pub fn spawn(
    restorer: &Vessel,
    tree: &Tree,
    params: CloneParams<'_>,
) -> Result<Vessel, VesselError> {
    let Some(inmost) = params.inner.last() else {
        return restorer.spawn(params);
    };
    if restorer.inner().last().map(|own| own.namespace) == Some(inmost.namespace) {
        return restorer.spawn(params);
    }
    if inmost.number.get() == 1 {
        let shares = params.shares | share::NEW_PID_NAMESPACE;
        return restorer.spawn(CloneParams { shares, ..params });
    }
    // `pid_ns_for_children` is per thread.
    let thread = restorer.through(params.tid)?;
    enter(&thread, tree, inmost.namespace.get())?;
    let made = restorer.spawn(params);
    let own = restorer.inner().last();
    let own = own.map_or(restorer.own_pid(), |own| own.number.get());
    enter_namespace_of(&thread, own)?;
    made
}

/// Sets `ns_last_pid` in a new PID namespace, so that helpers take no PID that the tree needs.
pub fn begin(init: &Vessel, tree: &Tree) -> Result<(), VesselError> {
    let own = init.inner().last().map(|own| own.namespace);
    let all = tree.inner_numbers.values().flatten();
    let all = all.filter(|one| Some(one.namespace) == own);
    let last = all.map(|one| one.number.get()).max();
    namespaces::restore::set_last_pid(init, last.unwrap_or(1))
}

/// Restores `pid_ns_for_children` where it differs from the process's own PID namespace.
pub(crate) fn of_children<'a>(
    tree: &Tree,
    node: impl Fn(usize) -> Result<&'a Vessel, VesselError>,
) -> Result<(), VesselError> {
    let is_other = |image: &Image| {
        let children = image.namespaces.pid_for_children;
        image.is_alive() && children != image.namespaces.pid
    };
    let all = tree.processes.iter().enumerate();
    for (place, image) in all.filter(|(_, image)| is_other(image)) {
        let namespace = image.namespaces.pid_for_children.get();
        enter(node(place)?, tree, namespace)?;
    }
    Ok(())
}

/// Makes an existing PID namespace the one for the vessel's future children.
fn enter(vessel: &Vessel, tree: &Tree, namespace: u32) -> Result<(), VesselError> {
    let missing = || VesselError::Incomplete(Kind::InnerNumbers);
    let init = tree.init_of(namespace).ok_or_else(missing)?;
    enter_namespace_of(vessel, vessel.name_of(tree, init)?)
}

/// Like [`enter`], for the namespace of the process that the vessel knows as PID `number`.
fn enter_namespace_of(vessel: &Vessel, number: u32) -> Result<(), VesselError> {
    let mut list = List::new();
    let what = "open a pidfd of a process";
    let process = list.call(what, libc::SYS_pidfd_open, args![number, 0]);
    let what = "set the PID namespace for children";
    let kind = libc::CLONE_NEWPID as u64;
    list.call(what, libc::SYS_setns, args![process, kind]);
    list.call("close a file descriptor", libc::SYS_close, args![process]);
    vessel.run(&list).map(drop)
}
