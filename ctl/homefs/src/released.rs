// SPDX-License-Identifier: GPL-2.0
//! The protocol as releases wrote it. A server or client of an earlier release keeps running through an upgrade, and
//! meets new ones when its process moves on.

use crate::protocol;
use crate::protocol::*;
use pmig_relay::files::FileUser;
use pmig_relay::files::LockOwner;
use pmig_relay::files::LockRange;
use pmig_relay::files::Place;
use pmig_relay::frame::Frame;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::fmt::Debug;
use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;

const RANGE: LockRange = LockRange {
    start: 101,
    last: 102,
    is_exclusive: true,
};

const ATTRIBUTES: Attributes = Attributes {
    device: 201,
    inode: 202,
    mode: 0o100640,
    links: 203,
    owner: (204, 205),
    special: 206,
    size: 207,
    blocks: 208,
    times: [(-209, 210), (211, 212), (213, 214)],
};

/// Returns a stream, and the agent's end of its link.
fn linked() -> (Stream, UnixStream) {
    let (mut stream, (own, mut agent)) = (Stream::default(), UnixStream::pair().expect("a pair"));
    stream.attach(own.into());
    stream.flush();
    Frame::read(&mut agent).expect("an acknowledgement");
    (stream, agent)
}

/// Asserts that `values` are sent as the frames in the file `name`, and that those are received as `values`.
fn assert_frames<T: Serialize + DeserializeOwned + Debug + PartialEq>(name: &str, values: Vec<T>) {
    let ((mut sender, mut from), (mut receiver, mut to)) = (linked(), linked());
    let mut lines = Vec::new();
    for (id, value) in (1000..).zip(values) {
        let text = format!("{value:?}");
        let label = text.split(['(', ' ']).next().unwrap_or_default();
        protocol::send(&mut sender, id, &value, b"data");
        sender.flush();
        let frame = Frame::read(&mut from).expect("a frame");
        let hex = frame.bytes().iter().map(|byte| format!("{byte:02x}"));
        lines.push(format!("{label} {}", hex.collect::<Vec<_>>().concat()));

        to.write_all(frame.bytes()).expect("written");
        let [Incoming::Message(_, bytes)] = &receiver.receive()[..] else {
            panic!("{text} has not arrived");
        };
        assert_eq!(parse(bytes), Some((id, Some((value, &b"data"[..])))));
    }
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = package.join("../tests/released");
    let released = fs::read_to_string(path.join(name)).expect(name);
    assert_eq!(lines, released.lines().collect::<Vec<_>>());
}

#[test]
fn requests_keep_their_bytes() {
    let place = |path: &str| Place {
        root: 1,
        path: path.into(),
    };
    let path = || Target::Path(place("a/b"));
    let create = |new| Request::Create(place("new"), new, (201, 202));
    let lock = |action| {
        Request::Lock(Lock {
            handle: 301,
            owner: 302,
            pid: 303,
            is_whole: false,
            range: RANGE,
            action,
        })
    };
    let changes = Changes {
        mode: Some(0o640),
        uid: Some(401),
        gid: Some(402),
        size: Some(403),
        times: Some([(-404, 405), (406, 407)]),
    };
    let all = vec![
        Request::Stat(path()),
        Request::Change(Target::Open(2), changes),
        Request::Access(path(), libc::W_OK),
        Request::ReadLink(path()),
        Request::StatFs(path()),
        create(New::Node(0o40750)),
        create(New::Symlink(b"target".into())),
        create(New::Link(path())),
        Request::Remove {
            place: place("old"),
            is_directory: true,
        },
        Request::Rename(place("old"), place("new"), 2),
        Request::Open {
            handle: 3,
            target: path(),
            flags: libc::O_RDWR | libc::O_CREAT,
            mode: 0o600,
            creator: (201, 202),
        },
        Request::Close(4),
        Request::Read(5, 501, 502),
        Request::Write(6, Some(601)),
        Request::Write(6, None),
        Request::List(7, 701),
        Request::Sync(8, true),
        Request::Allocate(9, 3, 901, 902),
        Request::GetXattr(path(), Some(b"user.a".into())),
        Request::SetXattr(path(), b"user.a".into(), Some(1)),
        lock(LockAction::Test),
        lock(LockAction::Try),
        lock(LockAction::Wait),
        lock(LockAction::Unlock),
        lock(LockAction::Restore),
        Request::Flush(10, 1001),
        Request::Cancel(11),
        Request::Locks(12),
    ];
    assert_frames("golden-0.3.0/homefs/requests.txt", all);
}

#[test]
fn outcomes_keep_their_bytes() {
    let all = vec![
        Outcome::Done,
        Outcome::Failed(libc::ENOENT),
        Outcome::Attributes(ATTRIBUTES),
        Outcome::Written(301),
        Outcome::Entries(vec![(401, 402, libc::DT_REG, b"name".into())]),
        Outcome::Space([501, 502, 503, 504, 505, 506, 507]),
        Outcome::Conflict(RANGE),
        Outcome::Locks(vec![(LockOwner::Process(601), RANGE)]),
    ];
    assert_frames("golden-0.3.0/homefs/outcomes.txt", all);
}

#[test]
fn requests_of_a_view_keep_their_bytes() {
    let path = || Place {
        root: 1,
        path: b"a/b".into(),
    };
    let user = || FileUser {
        uid: 201,
        gid: 202,
        groups: vec![203],
    };
    let with = |flag| {
        Request::With(Context {
            dentries: vec![(301, b"name".into(), 302)],
            umask: 0o027,
            wants_content: flag == 0,
            is_restore: flag == 1,
            is_write_back: flag == 2,
        })
    };
    let listen = |address| SocketRequest::Listen((401, 2), Some((libc::SOCK_STREAM, address)));
    let sockets = [
        SocketRequest::Connect {
            channel: 402,
            kind: libc::SOCK_DGRAM,
            address: Address::File(b"/socket".into()),
            user: user(),
        },
        SocketRequest::Take(FIRST_ACCEPTED, true),
        listen(Address::Tcp(([127, 0, 0, 1], 403).into())),
        listen(Address::Abstract(b"name".into())),
        SocketRequest::Close((404, 3)),
        SocketRequest::Kill {
            pid: -405,
            signal: libc::SIGTERM,
            user: user(),
        },
        SocketRequest::Sync,
    ];
    let mut all = vec![
        Request::Hello,
        Request::Create(path(), New::Socket(0o755, 5, (501, 4)), (502, 503)),
        Request::Forget(vec![(504, 505)]),
        Request::Prefetch(506),
        Request::Names(path(), 507),
        Request::SyncFs(508),
        Request::Members(vec![509, 510]),
    ];
    all.extend([0, 1, 2].map(with));
    all.extend(sockets.map(Request::Socket));
    assert_frames("golden-0.4.0/homefs/requests.txt", all);
}

#[test]
fn outcomes_of_a_view_keep_their_bytes() {
    let status = |flag| Status {
        number: Some(301),
        attributes: ATTRIBUTES,
        is_watched: flag == 0,
        is_entry_watched: flag == 1,
        is_exclusive: flag == 2,
        has_writer: flag == 3,
    };
    let mut all = vec![
        Outcome::Welcome(Some("text".into())),
        Outcome::Stored(401, true),
        Outcome::Prefetched(vec![(b"name".into(), status(0))]),
        Outcome::Moved(vec![402, 403]),
        Outcome::Changed(vec![
            Change::Attributes(501),
            Change::Data(502),
            Change::Entry(503, b"name".into()),
            Change::Directory(504, ATTRIBUTES),
        ]),
        Outcome::Connected([601, 602]),
        Outcome::Accepted {
            listener: (603, 2),
            channel: 604,
            peer_ids: [605, 606],
        },
        Outcome::Unbound,
        Outcome::Signal(701, libc::SIGTERM),
    ];
    all.extend([1, 2, 3].map(status).map(Outcome::Node));
    assert_frames("golden-0.4.0/homefs/outcomes.txt", all);
}
