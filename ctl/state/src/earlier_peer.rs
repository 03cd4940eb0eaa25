// SPDX-License-Identifier: GPL-2.0
//! Names what a peer of release 0.4.0 or earlier would skip in silence, or reject as a protocol error.

use crate::compat::cpu::CpuFacts;
use crate::compat::facts::HostFacts;
use crate::files::trees::service_data;
use crate::image::data;
use crate::image::file_rules::rule;
use crate::image::file_rules::Rule;
use crate::image::tree::Tree;
use crate::resources::accounts;
use crate::resources::mounts::binds;
use crate::resources::mounts::xattrs;
use pmig_core::obstacle::destination::PEER_OUTDATED;
use pmig_core::obstacle::destination::PEER_UNVERIFIED;
use pmig_core::obstacle::source::AMX;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_wire::process::facts;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::syslog::SERVICE_MANAGER;

/// Returns whether an agent of this `version` sends and fetches a Docker log apart from the container's archive.
pub fn streams_logs(version: &str) -> bool {
    has_maintenance(version) && !version.starts_with("0.7.")
}

/// Returns whether an agent of this `version` replicates the data of a workload. Others cannot parse its records.
pub fn replicates_data(version: &str) -> bool {
    !["0.2.", "0.3.", "0.4.", "0.5."]
        .iter()
        .any(|series| version.starts_with(series))
}

/// Returns whether an agent of this `version` takes groups, triggers and the ties of a workload, and answers a recall of one.
pub fn has_maintenance(version: &str) -> bool {
    replicates_data(version) && !version.starts_with("0.6.")
}

/// Returns whether an agent of this `version` takes a replica of the root file system of an Incus container.
pub fn replicates_incus(version: &str) -> bool {
    has_maintenance(version) && !version.starts_with("0.7.")
}

/// Returns whether an agent of this `version` delivers the datagrams of forwarded UDP ports.
pub fn forwards_udp(version: &str) -> bool {
    replicates_incus(version) && !version.starts_with("0.8.")
}

/// Returns whether an agent of this `version` takes a replica of a container's writable layer.
pub fn replicates_layers(version: &str) -> bool {
    forwards_udp(version) && !version.starts_with("0.9.")
}

/// Returns whether an agent of this `version` gives a service the destination's numbers for its accounts.
pub fn renumbers(version: &str) -> bool {
    replicates_layers(version) && !version.starts_with("0.10.")
}

/// Returns whether an agent of this `version` has pre-copy begin while the destination prepares.
pub fn has_head_start(version: &str) -> bool {
    renumbers(version) && !(11..=16).any(|minor| version.starts_with(&format!("0.{minor}.")))
}

/// Returns whether an agent of this `version` has `Running` sent at the thaw, and `Released` once the arrival is settled.
pub fn confirms_arrival(version: &str) -> bool {
    has_head_start(version)
}

/// Returns whether an agent of this `version` starts a forwarder ahead of its session.
pub fn keeps_standby(version: &str) -> bool {
    has_head_start(version)
}

/// Returns the obstacle to a destination with these `facts`, if its `version` does not make room for the registers of
/// its CPU.
pub fn of_cpu(version: &str, facts: &[u8]) -> Option<ObstacleReport> {
    // The comparison of the hosts has failed on facts that cannot be read.
    let (here, there) = (
        HostFacts::lasting().ok()?,
        HostFacts::from_bytes(facts).ok()?,
    );
    overruns_stack(version, &here.cpu, &there.cpu).then(|| {
        let text = "data on the stack, since the destination's CPU has more registers";
        Found::new(&PEER_OUTDATED, text).report()
    })
}

fn overruns_stack(version: &str, here: &CpuFacts, there: &CpuFacts) -> bool {
    /// The components beyond SSE that glibc's loader saves: AVX, MPX, AVX-512, AMX and APX.
    const SAVED: u64 = 0xe00ec;
    !forwards_udp(version) && here.features.contains("xsave") && here.saves_more_on(there, SAVED)
}

/// Returns the obstacles to a survey that come from the `version` of the other agent. This host has `role`.
///
/// No host fact tells 0.4.0 from 0.5.0.
pub fn obstacles(version: &str, role: Role, records: &[u8]) -> Vec<ObstacleReport> {
    let is_earlier = ["0.2.", "0.3.", "0.4."]
        .iter()
        .any(|series| version.starts_with(series));
    // Admission refuses records that form no tree.
    let Some(Ok(tree)) = (!replicates_data(version)).then(|| Tree::from_records(records)) else {
        return before_0_11(version, role, records);
    };
    let mut found = if is_earlier {
        find(&tree, role)
    } else {
        Vec::new()
    };
    found.extend(of_service(&tree, role));
    let found = found.iter().map(Found::report);
    found.chain(before_0_11(version, role, records)).collect()
}

/// Returns what a destination before 0.11.0 would drop.
fn before_0_11(version: &str, role: Role, records: &[u8]) -> Vec<ObstacleReport> {
    if role != Role::Source || renumbers(version) {
        return Vec::new();
    }
    let all = Reader::new(records).map_while(Result::ok);
    let mut found = Vec::from_iter(all.filter_map(|record| match record.kind {
        Kind::SelinuxContext => Some(Found::new(&PEER_OUTDATED, "its SELinux contexts").report()),
        Kind::Process => {
            let (process, _) = record.parse::<Process>().ok()?;
            (process.facts.get() & facts::AMX != 0).then(|| Found::process(&AMX).report())
        }
        _ => None,
    }));
    found.dedup();
    // It takes that rule only with a workload.
    let has = |wanted: Kind| {
        Reader::new(records)
            .map_while(Result::ok)
            .any(|record| record.kind == wanted)
    };
    if let Some(Ok(tree)) = has(Kind::FileRule).then(|| Tree::from_records(records)) {
        let mut files = tree
            .files
            .iter()
            .filter(|_| data::root_workload(&tree).is_none());
        let cache = files.find(|of| rule(&tree, of.id()) == Some(&Rule::HostCache));
        found.extend(cache.map(|of| Found::new(&PEER_OUTDATED, of.display()).report()));
    }
    found
}

/// An earlier source does not look for a service's closed files, so the user must name its data. This release, as the
/// source, refuses the data that it finds.
fn of_service(tree: &Tree, role: Role) -> Option<Found> {
    let is_whole = tree.services.iter().any(|service| !service.is_parted);
    let is_named = tree.copied.roots.iter().any(|root| !root.is_optional);
    tree.is_plain_service().then(|| match role {
        Role::Destination if is_whole && !is_named => Found::new(
            &PEER_OUTDATED,
            "the service's data, which no --copy-dir names",
        ),
        Role::Destination => Found::new(
            &PEER_UNVERIFIED,
            "the service's closed files and its configuration",
        ),
        _ => Found::new(&PEER_UNVERIFIED, "the service's configuration"),
    })
}

fn find(tree: &Tree, role: Role) -> Vec<Found> {
    let (mut lost, mut unverified) = (Vec::new(), Vec::new());
    let ids = accounts::capture::listed(tree);
    if !ids.is_empty() {
        unverified.push(format!("the accounts of {}", ids.join(", ")));
    }
    if let Some(path) = xattrs::first_path(tree) {
        lost.push(format!(
            "the ACL or extended attributes of {}",
            path_of(path).display()
        ));
    }
    if tree
        .logs
        .iter()
        .any(|socket| socket.service.get() == SERVICE_MANAGER)
    {
        lost.push("the connection of the service to systemd".to_owned());
    }
    let data = |path: &[u8]| format!("the service's data in {}", path_of(path).display());
    if tree.is_plain_service() {
        unverified.extend(tree.copied.roots.iter().map(|root| data(&root.path)));
    }
    if role == Role::Destination {
        lost.extend(service_data::uncopied(tree).iter().map(|path| data(path)));
    }
    if role == Role::Destination
        && tree
            .container
            .as_ref()
            .is_some_and(|container| !container.engine.is_system())
    {
        unverified.push("the ACLs and extended attributes of the container's directories, which it does not send".to_owned());
    }
    let lost = lost.iter().map(|text| Found::new(&PEER_OUTDATED, text));
    let unverified = unverified
        .iter()
        .map(|text| Found::new(&PEER_UNVERIFIED, text));
    lost.chain(unverified)
        .chain(binds::with_earlier_peer(tree))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::cpu_models::MODELS;
    use crate::image::process::Image;
    use crate::image::trees::Root;
    use pmig_runtime::container::image::ContainerImage;
    use pmig_runtime::container::image::EngineKind;
    use pmig_runtime::systemd::image::ServiceImage;
    use pmig_wire::syslog::LogSocket;

    #[test]
    fn amx_needs_a_destination_that_restores_its_permission() {
        let mut tree = Tree::from(crate::image::process::Image::empty(5));
        tree.processes[0].process.facts.set(facts::AMX);
        let found = |version| obstacles(version, Role::Source, &tree.to_records());
        assert_eq!(found("0.10.0")[0].code, "amx");
        assert!(found("0.11.0").is_empty());
    }

    #[test]
    fn an_earlier_destination_takes_no_process_from_a_smaller_cpu() {
        let [haswell, skylake, ice_lake, _, _, zen3, ..] = MODELS.map(|model| model.facts());
        assert!(overruns_stack("0.8.0+900.g0123abcd", &haswell, &skylake));
        // Their standard areas have one size, but the compacted one grows by MPX.
        assert!(overruns_stack("0.8.0+900.g0123abcd", &ice_lake, &skylake));
        assert!(!overruns_stack("0.9.0+990.g0123abcd", &haswell, &skylake));
        for (here, there) in [
            (&haswell, &zen3),
            (&skylake, &ice_lake),
            (&skylake, &haswell),
        ] {
            assert!(!overruns_stack("0.8.0+900.g0123abcd", here, there));
        }
    }

    #[test]
    fn a_service_from_an_earlier_source_needs_copy_dir() {
        let mut tree = Tree::from(Image::empty(5));
        tree.services.push(ServiceImage {
            name: "db.service".into(),
            main: 5,
            is_parted: false,
            unit: None,
        });
        let code = |role| of_service(&tree, role).map(|found| found.obstacle.code);
        assert_eq!(code(Role::Destination), Some("peer-outdated"));
        assert_eq!(code(Role::Source), Some("peer-unverified"));
        for (is_optional, refuses) in [(true, true), (false, false)] {
            tree.copied.roots = vec![Root {
                path: b"/var/lib/db".to_vec(),
                is_optional,
                is_shared: false,
            }];
            assert_eq!(
                of_service(&tree, Role::Destination).map(|found| found.refuses()),
                Some(refuses)
            );
        }
    }

    #[test]
    fn accounts_get_a_note_and_unknown_records_a_refusal() {
        let mut tree = Tree::from(Image::empty(5));
        for role in [Role::Source, Role::Destination] {
            assert_eq!(
                obstacles("0.4.0+712.g0123abcd", role, &tree.to_records()),
                []
            );
        }
        tree.container = Some(ContainerImage {
            engine: EngineKind::Rootless(1000),
            ..ContainerImage::default()
        });
        tree.logs.push(LogSocket {
            file: 1.into(),
            service: SERVICE_MANAGER.into(),
        });
        let found: Vec<_> = find(&tree, Role::Source)
            .iter()
            .map(|found| format!("{}: {}", found.obstacle.code, found.report().object))
            .collect();
        assert_eq!(
            found,
            [
                "peer-outdated: the connection of the service to systemd",
                "peer-unverified: the accounts of UID 1000"
            ]
        );
    }
}
