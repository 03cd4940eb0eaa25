// SPDX-License-Identifier: GPL-2.0
//! Recognises the services that belong to the host, by the role that their units declare.

use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;

/// The unit properties queried for each service.
pub(crate) const PROPERTIES: &str =
    "DefaultDependencies,BusName,TriggeredBy,Before,KillMode,TTYPath,BindsTo";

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
    ];
    let mut roles = roles.into_iter();
    roles.find_map(|(has_it, why)| has_it.then_some(why))
}
