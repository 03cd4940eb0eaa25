// SPDX-License-Identifier: GPL-2.0
//! Admission of the records of namespaces.

use crate::admission::namespaces;
use crate::admission::Context;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use core::ptr;
use pmig_wire::mount::Space;
use pmig_wire::namespace::NamespaceKind;
use pmig_wire::namespace::OwnNamespace;
use pmig_wire::process::InnerNumbers;
use pmig_wire::process::Namespaces;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;

/// Reports the namespaces that cannot be recreated. `first` are those of the first process.
pub(super) fn of_namespaces(
    item: &Record<'_>,
    records: &Reader<'_>,
    (pid, first): (u32, Option<Namespaces>),
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    let mut report = |obstacle, object| all(pid, obstacle, object);
    let own: &Namespaces = item.parse()?.0;
    let first = first.unwrap_or(*own);
    // Only namespaces that all processes share are described.
    let common = [
        (own.mnt == first.mnt, &found::MOUNT_NAMESPACE),
        (own.uts == first.uts, &found::UTS_NAMESPACE),
        (own.ipc == first.ipc, &found::IPC_NAMESPACE),
        (own.net == first.net, &found::NETWORK_NAMESPACE),
        (own.user == first.user, &found::USER_NAMESPACE),
        (own.cgroup == first.cgroup, &found::CGROUP_NAMESPACE),
    ];
    let mut shown = *own;
    if own.pid != first.pid && has_init(records, own.pid.get()) {
        shown.pid = first.pid;
    }
    let children = own.pid_for_children;
    if children == own.pid || has_init(records, children.get()) {
        shown.pid_for_children = shown.pid;
    }
    namespaces(&shown, context, &mut |obstacle, object| {
        let mut kinds = common.iter();
        match kinds.find(|(_, own)| ptr::eq(obstacle, *own)) {
            Some((is_same, _)) if !is_same || is_described(records, obstacle) => {}
            _ => report(obstacle, object),
        }
    });
    for (_, obstacle) in common.iter().filter(|(is_same, _)| !is_same) {
        let may_differ = [&found::MOUNT_NAMESPACE, &found::UTS_NAMESPACE];
        let may_differ = may_differ.iter().any(|one| ptr::eq(*one, *obstacle));
        if !may_differ || !has_space_record(records, own) {
            report(obstacle, Object::Process);
        }
    }
    if shown.pid != first.pid {
        report(&found::PID_NAMESPACE, Object::Process);
    }
    if own.time != first.time {
        report(&found::TIME_NAMESPACE, Object::Process);
    }
    Ok(())
}

/// Returns whether the agent has described the namespace that `obstacle` is about.
fn is_described(records: &Reader<'_>, obstacle: &Obstacle) -> bool {
    let shows = |one: Record<'_>| match one.kind {
        Kind::Mount => Some(&found::MOUNT_NAMESPACE),
        Kind::HostNames => Some(&found::UTS_NAMESPACE),
        Kind::UserNamespace => Some(&found::USER_NAMESPACE),
        Kind::OwnNamespace => {
            let (own, _) = one.parse::<OwnNamespace>().ok()?;
            match NamespaceKind::from_wire(own.kind.get())? {
                NamespaceKind::Ipc => Some(&found::IPC_NAMESPACE),
                NamespaceKind::Network => Some(&found::NETWORK_NAMESPACE),
                NamespaceKind::Cgroup => Some(&found::CGROUP_NAMESPACE),
            }
        }
        _ => None,
    };
    // Records after a `Space` apply only to some of the processes.
    let common = records.clone().flatten();
    let common = common.take_while(|one| one.kind != Kind::Space);
    let mut all = common.filter_map(shows);
    all.any(|one| ptr::eq(one, obstacle))
}

/// Returns whether the agent has described this mount and UTS namespace pair.
fn has_space_record(records: &Reader<'_>, own: &Namespaces) -> bool {
    let is_it = |one: Record<'_>| {
        let space = one.parse::<Space>();
        space.is_ok_and(|(space, _)| (space.mnt, space.uts) == (own.mnt, own.uts))
    };
    let all = records.clone().flatten();
    all.filter(|one| one.kind == Kind::Space).any(is_it)
}

/// Returns whether a nested PID namespace has its init in the stream, and so can be recreated.
fn has_init(records: &Reader<'_>, namespace: u32) -> bool {
    let is_init = |one: Record<'_>| {
        let inner = one.parse::<InnerNumbers>().ok();
        let inner = inner.and_then(|(_, tail)| InnerNumbers::list(tail)?.last());
        inner.is_some_and(|own| (own.namespace.get(), own.number.get()) == (namespace, 1))
    };
    records.clone().flatten().any(is_init)
}
