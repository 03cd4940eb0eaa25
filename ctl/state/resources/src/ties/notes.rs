// SPDX-License-Identifier: GPL-2.0
//! Tells the user what will still depend on the home node.

use crate::ties::find;
use crate::ties::listeners;
use pmig_core::obstacle::destination::PID_TAKEN;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_proto::ObstacleReport;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;

/// The notes for ties: each with the kind that the JSON output names, and whether the process survives losing it.
pub static KINDS: [(&Obstacle, &str, bool); 7] = [
    (&source::TIE_PARENT, "parent", true),
    (&source::TIE_TERMINAL, "terminal", true),
    (&source::TIE_LISTENER, "listener", true),
    (&source::TIE_PIPE, "pipe", false),
    (&source::TIE_SOCKET, "unix-socket", false),
    (&source::TIE_CONNECTION, "connection", false),
    (&source::TIE_FILES, "files", false),
];

/// Returns the note for a relayed file.
pub(crate) fn obstacle_of(endpoint: &Endpoint) -> &'static Obstacle {
    match endpoint {
        Endpoint::Terminal { .. } => &source::TIE_TERMINAL,
        Endpoint::Pipe { .. } => &source::TIE_PIPE,
        Endpoint::Unix { .. } => &source::TIE_SOCKET,
        _ => &source::TIE_CONNECTION,
    }
}

/// Returns the kinds of the ties in `image`.
pub fn kinds(image: &TiesImage) -> Vec<String> {
    let moved: Vec<_> = listeners::of(image).map(|(id, _)| id).collect();
    let kind = |spec: &ChannelSpec| match moved.contains(&spec.id) {
        true => &source::TIE_LISTENER,
        false => obstacle_of(&spec.endpoint),
    };
    let has = |wanted: &Obstacle| {
        (image.has_parent && *wanted == source::TIE_PARENT)
            || image.channels().any(|spec| kind(spec) == wanted)
    };
    let all = KINDS.iter().filter(|(obstacle, ..)| has(obstacle));
    all.map(|(_, kind, _)| (*kind).to_owned()).collect()
}

/// Drops the notes of the admission that no longer hold for a process in its deputy's place.
pub fn drop_after_homecoming(notes: &mut Vec<ObstacleReport>) {
    let others = [
        &source::LOCAL_SERVICES,
        &source::LISTENER_LEAVES,
        &PID_TAKEN,
    ];
    let gone = || KINDS.iter().map(|(obstacle, ..)| obstacle).chain(&others);
    notes.retain(|note| gone().all(|obstacle| obstacle.code != note.code));
}

/// Returns a note for each tie, and notes on what the ties may make the user expect wrongly.
pub(crate) fn of(tree: &Tree, image: &TiesImage) -> Vec<Found> {
    let uses = tree.uses();
    let name = |file: u32| {
        let holder = uses.descriptors(file).first()?;
        Some(
            match tree
                .processes
                .get(holder.place)
                .filter(|_| holder.place != 0)
            {
                Some(other) => {
                    format!("descriptor {} of process {}", holder.fd(), other.host_pid())
                }
                None => format!("descriptor {}", holder.fd()),
            },
        )
    };
    let mut all = Vec::new();
    if image.state.is_severed {
        return all;
    }
    all.extend(
        image
            .has_parent
            .then(|| Found::process(&source::TIE_PARENT)),
    );
    let (mut has_services, files) = (false, image.files_by_channel());
    for spec in image.channels() {
        let name = files.of(spec.id).find_map(|one| name(one.file));
        let object = match (&spec.endpoint, name) {
            (endpoint, _) if endpoint.is_controlling() => "the controlling terminal".to_owned(),
            (_, None) => continue,
            (Endpoint::Terminal { .. }, Some(name)) => format!("the terminal of {name}"),
            (Endpoint::Tcp([local, peer]) | Endpoint::Udp([local, peer]), Some(name)) => {
                let is_accepted = tree
                    .inet_sockets
                    .iter()
                    .any(|end| end.is_listening() && end.own().port() == local.port());
                has_services |= peer.ip().to_canonical().is_loopback() && !is_accepted;
                format!("{name} ({local} to {peer})")
            }
            (Endpoint::Listener { address, .. }, Some(name)) => format!("{name} ({address})"),
            (Endpoint::Unix { names, .. }, Some(name)) => {
                has_services |= find::is_local_server(&names[1]);
                name
            }
            (Endpoint::Pipe { .. }, Some(name)) => name,
        };
        all.push(Found::new(obstacle_of(&spec.endpoint), object));
    }
    all.extend(has_services.then(|| Found::process(&source::LOCAL_SERVICES)));
    for end in tree.inet_sockets.iter().filter(|end| end.is_listening()) {
        let what = match listeners::of(image).any(|(_, address)| address == end.own()) {
            true => &source::TIE_LISTENER,
            false => &source::LISTENER_LEAVES,
        };
        all.extend(name(end.id()).map(|name| Found::new(what, format!("{name} ({})", end.own()))));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::add_descriptor;
    use pmig_image::process::Image;
    use pmig_image::ties::RelayedFile;

    /// Returns whether a process with this relayed file is told that its new connections would go elsewhere.
    fn would_lose_its_server(endpoint: Endpoint) -> bool {
        let (mut tree, mut image) = (Tree::from(Image::empty(7)), TiesImage::default());
        add_descriptor(&mut tree.processes[0], 3, 1, 0);
        let spec = ChannelSpec {
            id: 5,
            endpoint,
            is_shared: false,
        };
        image.state.channels.push((spec, Default::default()));
        image.files.push(RelayedFile {
            file: 1,
            channel: 5,
            options: Vec::new(),
        });
        let found = of(&tree, &image);
        found
            .iter()
            .any(|found| found.obstacle.code == "new-connections-local")
    }

    #[test]
    fn only_a_server_that_not_every_host_has_is_a_risk() {
        for (peer, is_risk) in [
            ("/run/mysqld/mysqld.sock", true),
            ("/var/run/postgresql/.s.PGSQL.5432", true),
            ("/run/systemd-like/socket", true),
            ("\0abstract", true),
            ("", false),
            ("/run/systemd/journal/stdout", false),
            ("/var/run/dbus/system_bus_socket", false),
            ("/var/run/nscd/socket", false),
            ("/var/lib/sss/pipes/nss", false),
        ] {
            let endpoint = Endpoint::Unix {
                kind: libc::SOCK_STREAM,
                names: [Vec::new(), peer.into()],
                peer_ids: [0; 2],
            };
            assert_eq!(would_lose_its_server(endpoint), is_risk, "{peer}");
        }
        for (ip, is_risk) in [([127, 0, 0, 1], true), ([10, 0, 0, 2], false)] {
            let ends = [40000, 6379].map(|port| (ip, port).into());
            assert_eq!(would_lose_its_server(Endpoint::Tcp(ends)), is_risk);
        }
    }
}
