// SPDX-License-Identifier: GPL-2.0
//! Links real sockets of this process, described as the module would, and restores them in real vessels.

use crate::restorer::testing::*;
use nix::sys::stat::fstat;
use pmig_fixtures::*;
use pmig_host::error::VesselError;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::workload::Member;
use pmig_host::workload::Workload;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::inet::to_wire;
use pmig_image::inet::InetSocketImage;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixQueuedMessage;
use pmig_image::unix::UnixSocketImage;
use pmig_proto::MigrationId;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::engine::rendezvous::Participant;
use pmig_resources::inet::capture::stranded_sockets;
use pmig_resources::siblings::capture::link;
use pmig_resources::siblings::census::FrozenGroup;
use pmig_vessels::spawn_options::PidNamespaceMode;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::inet;
use pmig_wire::unix::property::*;
use pmig_wire::unix::*;
use std::io::Read;
use std::io::Write;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use zerocopy::FromZeros;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Returns a server and a client. Their cgroups are empty.
fn members(test: &str) -> [Tree; 2] {
    let group = ["server", "client"].map(|name| Member {
        name: name.to_owned(),
        cgroup: format!("/{test}/{name}"),
    });
    group.clone().map(|Member { name, .. }| {
        let mut tree = image(free_pid(1));
        tree.processes[0].namespaces = HostNamespaces::own().into();
        tree.workload = Some(Workload {
            name,
            group: group.to_vec(),
            ..Workload::default()
        });
        tree
    })
}

/// Makes the sockets that this process has now those of the group.
fn freeze(tree: &Tree) -> Outcome<Arc<FrozenGroup>> {
    Ok(FrozenGroup::join(tree, &[std::process::id()])?.ok_or("no group")?)
}

/// Adds an open file, at the fd that equals its ID.
fn add_socket(tree: &mut Tree, socket: impl AsFd) -> u32 {
    let id = add_file(
        tree,
        FileKind::Socket,
        Path::new(""),
        open::READ | open::WRITE | open::NONBLOCK,
    );
    tree.files[id as usize - 1]
        .file
        .inode
        .set(fstat(socket).expect("fstat").st_ino);
    add_descriptor(&mut tree.processes[0], id, id, 0);
    id
}

fn describe(tree: &mut Tree, id: u32, kind: u32, flags: u32, path: Option<&Path>) {
    tree.unix_sockets.push(UnixSocketImage {
        socket: UnixSocket {
            file: id.into(),
            kind: kind.into(),
            flags: (flags | PASS_RIGHTS | path.map_or(0, |_| PATH)).into(),
            backlog: 5.into(),
            peek_offset: (-1).into(),
            ..UnixSocket::new_zeroed()
        },
        name: path.map_or(Vec::new(), |path| path.as_os_str().as_bytes().to_vec()),
        file: path.map(|_| UnixFile {
            file: id.into(),
            mode: 0o600.into(),
            ..UnixFile::new_zeroed()
        }),
    });
}

fn add_unix(tree: &mut Tree, socket: impl AsFd, kind: u32, flags: u32, path: Option<&Path>) -> u32 {
    let id = add_socket(tree, socket);
    describe(tree, id, kind, flags, path);
    id
}

fn add_pending(tree: &mut Tree, listener: u32, text: &str) {
    let id = FIRST_PENDING + tree.socket_states.pending.len() as u32;
    describe(tree, id, STREAM, PEER_OUTSIDE, None);
    tree.socket_states.pending.insert(id, listener);
    queue(tree, id, message::CREDENTIALS, text);
}

fn queue(tree: &mut Tree, id: u32, flags: u32, text: &str) {
    let message = UnixMessage {
        file: id.into(),
        flags: flags.into(),
        ..UnixMessage::new_zeroed()
    };
    tree.unix_messages.push(UnixQueuedMessage {
        message,
        rights: Vec::new(),
        bytes: text.into(),
    });
}

fn restore(
    tree: &Tree,
    participant: Arc<Participant>,
    place: PidNamespaceMode,
) -> Result<Vessel, VesselError> {
    let tree = Tree::from_records(&tree.to_records()).expect("valid records");
    let mut vessel = vessel(
        &tree,
        &SpawnOptions {
            place,
            ..SpawnOptions::default()
        },
    );
    vessel.0.set_group(Some(participant));
    vessel.build(&tree)?;
    vessel.finish(&tree)?;
    Ok(vessel)
}

fn participants() -> [Arc<Participant>; 2] {
    [MigrationId::random().expect("an ID"); 2].map(|group| Participant::join(group, 2, &[]))
}

fn read(mut from: impl Read) -> Outcome<String> {
    let mut buffer = [0; 64];
    let length = from.read(&mut buffer)?;
    Ok(String::from_utf8(buffer[..length].to_vec())?)
}

#[test]
#[ignore = "needs root"]
fn unix_connections_between_members_are_restored_with_their_state() -> Outcome {
    require_root();
    let ([mut server, mut client], directory) = (members("restored"), directory());
    let [path, mailbox] = ["listener", "mailbox"].map(|name| directory.path().join(name));
    let listener = UnixListener::bind(&path)?;
    let connections = [
        UnixStream::connect(&path)?,
        UnixStream::connect(&path)?,
        UnixStream::connect(&path)?,
    ];
    let (accepted, receiver, sender) = (
        listener.accept()?.0,
        UnixDatagram::bind(&mailbox)?,
        UnixDatagram::unbound()?,
    );
    sender.connect(&mailbox)?;
    let pair = UnixDatagram::pair()?;
    let _group = freeze(&server)?;

    let listener_fd = add_unix(
        &mut server,
        &listener,
        STREAM,
        LISTENING | OWN_NAME | PENDING,
        Some(&path),
    );
    let accepted_fd = add_unix(&mut server, &accepted, STREAM, PEER_OUTSIDE, Some(&path));
    let receiver_fd = add_unix(&mut server, &receiver, DATAGRAM, OWN_NAME, Some(&mailbox));
    let left_fd = add_unix(&mut server, &pair.1, DATAGRAM, PEER_OUTSIDE, None);
    let connected_fd = add_unix(&mut client, &connections[0], STREAM, PEER_OUTSIDE, None);
    let [second_fd, first_fd] =
        [2, 1].map(|index| add_unix(&mut client, &connections[index], STREAM, PEER_PENDING, None));
    let sender_fd = add_unix(&mut client, &sender, DATAGRAM, PEER_OUTSIDE, None);
    let right_fd = add_unix(&mut client, &pair.0, DATAGRAM, PEER_OUTSIDE, None);
    queue(&mut server, accepted_fd, 0, "request");
    queue(&mut client, connected_fd, message::SENDER_OUTSIDE, "reply");
    server.unix_sockets[1].socket.shutdown.set(1);
    client.unix_sockets[0].socket.shutdown.set(2);
    add_pending(&mut server, listener_fd, "first");
    add_pending(&mut server, listener_fd, "second");
    for tree in [&mut server, &mut client] {
        *tree = Tree::from_records(&tree.to_records())?;
        link(tree, CaptureMode::Frozen)?;
        assert!(tree
            .unix_sockets
            .iter()
            .all(|end| end.socket.flags.get() & (PENDING | PEER_PENDING | PEER_OUTSIDE) == 0));
    }

    let [first, second] = participants();
    let (restored, is_restored) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        // Vessels end with the thread that has spawned them.
        let (_running, has_ended) = std::sync::mpsc::channel::<()>();
        scope.spawn(move || {
            restored
                .send(restore(&client, second, PidNamespaceMode::Namespace))
                .ok();
            has_ended.recv().ok();
        });
        let (server, client) = (
            restore(&server, first, PidNamespaceMode::Host),
            is_restored.recv()?,
        );
        let (server, client) = (server?, client?);
        assert_eq!(read(server.copy(accepted_fd))?, "request");
        assert_eq!(read(server.copy(accepted_fd))?, "");
        server.copy(accepted_fd).write_all(b", and more")?;
        let connected = UnixStream::from(OwnedFd::from(client.copy(connected_fd)));
        assert_eq!(read(&connected)?, "reply, and more");
        assert_eq!(connected.peer_addr()?.as_pathname(), Some(&*path));
        let listener = UnixListener::from(OwnedFd::from(server.copy(listener_fd)));
        for (fd, text) in [(first_fd, "first"), (second_fd, "second")] {
            let mut accepted = listener.accept()?.0;
            assert_eq!(read(&accepted)?, text);
            accepted.write_all(text.as_bytes())?;
            assert_eq!(read(client.copy(fd))?, text);
        }
        for (from, to) in [(sender_fd, receiver_fd), (right_fd, left_fd)] {
            client.copy(from).write_all(b"datagram")?;
            assert_eq!(read(server.copy(to))?, "datagram");
        }
        server.kill();
        connected.set_nonblocking(false)?;
        connected.set_read_timeout(Some(std::time::Duration::from_secs(30)))?;
        assert_eq!(
            read(&connected)?,
            "",
            "nobody else has kept the server's end"
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn a_member_fails_if_its_sibling_does() -> Outcome {
    require_root();
    let ([mut tree, _], pair) = (members("abandoned"), UnixStream::pair()?);
    let _group = freeze(&tree)?;
    add_unix(&mut tree, &pair.0, STREAM, PEER_OUTSIDE, None);
    link(&mut tree, CaptureMode::Frozen)?;
    let [own, sibling] = participants();
    drop(sibling);
    let error = restore(&tree, own, PidNamespaceMode::Host)
        .err()
        .ok_or("restored")?;
    assert!(
        error
            .to_string()
            .contains("another member was not restored"),
        "{error}"
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn outsiders_are_not_linked_but_a_survey_ignores_those_that_have_gone() -> Outcome {
    require_root();
    let ([mut tree, _], directory) = (members("outsiders"), directory());
    let _group = freeze(&tree)?;
    let path = directory.path().join("listener");
    let (listener, client) = (UnixListener::bind(&path)?, UnixStream::connect(&path)?);
    let id = add_unix(
        &mut tree,
        &listener,
        STREAM,
        LISTENING | OWN_NAME | PENDING,
        Some(&path),
    );
    add_unix(&mut tree, &client, STREAM, PEER_PENDING, None);
    let gone = add_unix(&mut tree, &client, STREAM, PEER_OUTSIDE, None);
    tree.file_mut(gone)
        .ok_or("no file")?
        .file
        .inode
        .set(u64::MAX);
    add_pending(&mut tree, id, "request");
    for (mode, last) in [
        (CaptureMode::Frozen, PEER_OUTSIDE),
        (CaptureMode::Running, 0),
    ] {
        let mut tree = tree.clone();
        link(&mut tree, mode)?;
        let flags = tree
            .unix_sockets
            .iter()
            .map(|end| end.socket.flags.get() & (PENDING | PEER_PENDING | PEER_OUTSIDE));
        assert_eq!(flags.collect::<Vec<_>>(), [PENDING, PEER_PENDING, last]);
        assert!(tree.unix_messages.is_empty());
    }
    Ok(())
}

fn add_tcp(tree: &mut Tree, stream: &TcpStream) -> Outcome<u32> {
    let (id, mut socket) = (add_socket(tree, stream), inet::InetSocket::new_zeroed());
    let wire = |end: SocketAddr| (to_wire(end.ip()).1, u32::from(end.port()).into());
    (socket.address, socket.port) = wire(stream.local_addr()?);
    (socket.peer, socket.peer_port) = wire(stream.peer_addr()?);
    [socket.socket, socket.family, socket.protocol, socket.state] =
        [id, inet::IPV4, inet::TCP, inet::state::ESTABLISHED].map(Into::into);
    tree.inet_sockets.push(InetSocketImage {
        connection: Some(FromZeros::new_zeroed()),
        ..InetSocketImage::new(socket)
    });
    Ok(id)
}

#[test]
#[ignore = "needs root"]
fn loopback_connections_move_if_a_member_has_the_matching_end() -> Outcome {
    require_root();
    let [mut server, mut client] = members("loopback");
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (connected, accepted) = (
        TcpStream::connect(listener.local_addr()?)?,
        listener.accept()?.0,
    );
    let queued = TcpStream::connect(listener.local_addr()?)?;
    let group = freeze(&server)?;
    let outsider = TcpListener::bind("127.0.0.1:0")?;
    let stranded = TcpStream::connect(outsider.local_addr()?)?;
    add_tcp(&mut server, &accepted)?;
    add_tcp(&mut client, &connected)?;
    add_tcp(&mut client, &queued)?;
    let id = add_tcp(&mut client, &stranded)?;
    for (tree, expected) in [
        (&mut server, &[][..]),
        (&mut client, &[(id, "connection-outside")]),
    ] {
        link(tree, CaptureMode::Frozen)?;
        let found = stranded_sockets(tree)
            .into_iter()
            .map(|(id, why)| (id, why.code));
        assert_eq!(found.collect::<Vec<_>>(), expected);
        assert!(group.mismatch(tree).is_none());
    }
    // The server has acknowledged a byte after its capture.
    let state = client.inet_sockets[0]
        .connection
        .as_mut()
        .ok_or("no state")?;
    (state.send_first, state.send_next) = (1.into(), 1.into());
    assert_eq!(
        group.mismatch(&client).map(|found| found.obstacle.code),
        Some("socket-begins")
    );
    Ok(())
}
