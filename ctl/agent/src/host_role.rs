// SPDX-License-Identifier: GPL-2.0
//! Recognises the services that belong to the host, by the role that their units declare.

use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;

/// The unit properties queried for each service.
pub(crate) const PROPERTIES: &str =
    "DefaultDependencies,BusName,TriggeredBy,Before,KillMode,TTYPath,BindsTo,Type,Conditions,ExecStart";

/// The units through which a service declares that it provides a host facility (systemd.special(7)).
const FACILITIES: [&str; 10] = [
    "dbus.socket",
    "syslog.socket",
    "network-pre.target",
    "network.target",
    "network-online.target",
    "nss-lookup.target",
    "nss-user-lookup.target",
    "remote-fs-pre.target",
    "time-set.target",
    "time-sync.target",
];

/// Where container engines have the helpers that run as ordinary services.
const ENGINE_DIRECTORIES: [&str; 4] = [
    "/libexec/lxc/",
    "/libexec/incus/",
    "/lib/podman/",
    "/libexec/podman/",
];

/// Returns why a service belongs to the host, if it does.
pub(crate) fn role(unit: &Properties) -> Option<&'static str> {
    let list = |name| word(unit, name).split_whitespace();
    let mut provided = list("Before").chain(list("TriggeredBy"));
    let roles = [
        (
            word(unit, "DefaultDependencies") == "no",
            "it runs from early boot to late shutdown",
        ),
        (
            provided.any(|name| FACILITIES.contains(&name)),
            "it provides D-Bus, logging, networking, name lookup or time synchronization",
        ),
        (
            !word(unit, "BusName").is_empty(),
            "it has a name on the system bus",
        ),
        (
            word(unit, "KillMode") == "process",
            "it starts logins or jobs that outlive it",
        ),
        (
            !word(unit, "TTYPath").is_empty()
                || list("BindsTo").any(|one| one.ends_with(".device")),
            "it serves a console or a device",
        ),
        (
            word(unit, "Conditions").contains("ConditionVirtualization"),
            "it serves the hardware or the hypervisor",
        ),
        (
            word(unit, "Type") == "oneshot",
            "it is a task that sets up or maintains the host",
        ),
        (
            ENGINE_DIRECTORIES
                .iter()
                .any(|directory| word(unit, "ExecStart").contains(directory)),
            "it is part of a container engine",
        ),
    ];
    let mut roles = roles.into_iter();
    roles.find_map(|(has_it, why)| has_it.then_some(why))
}
