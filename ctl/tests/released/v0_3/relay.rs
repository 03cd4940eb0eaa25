// SPDX-License-Identifier: GPL-2.0
//! What a running deputy, proxy or end of homefs exchanges with its agent and with its other end. It keeps its program
//! through an upgrade. The requests of homefs are private, and tested in that crate.

use super::file;
use super::samples::private;
use crate::golden;
use crate::samples::id;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::ServedDirectory;
use pmig_image::ties::RelayedFile;
use pmig_image::ties::TiesImage;
use pmig_relay::files::*;
use pmig_relay::flow::Flow;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Kind;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::message::Event;
use pmig_relay::message::Message;
use pmig_relay::message::Scope;
use pmig_relay::program;
use pmig_relay::proxy::hand_over::Outline;
use pmig_relay::proxy::hand_over::Step;
use pmig_relay::setup::DeputyState;
use pmig_relay::setup::*;
use pmig_relay::spec::*;
use pmig_relay::stream::Backlog;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use pmig_sys::net::rights;
use pmig_sys::terminal::Termios;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::json;
use std::fmt::Debug;
use std::fs::File;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

pub(super) fn termios() -> Termios {
    Termios {
        input: 101,
        output: 102,
        control: 103,
        local: 104,
        discipline: 105,
        characters: std::array::from_fn(|index| index as u8 + 1),
        speeds: [9600, 38400],
    }
}

/// One of each kind.
fn channels() -> Vec<ChannelSpec> {
    let ends = |own: &str, peer: &str| [own, peer].map(|text| text.parse().expect("an address"));
    let endpoints = [
        Endpoint::Pipe {
            is_input: true,
            capacity: 65536,
            has_both_ends: false,
        },
        Endpoint::Terminal {
            termios: termios(),
            window: [24, 80, 640, 480],
            is_controlling: true,
            is_output: false,
        },
        Endpoint::Unix {
            kind: libc::SOCK_SEQPACKET,
            names: [b"/own".into(), b"\0peer".into()],
            peer_ids: [201, 202],
        },
        Endpoint::Tcp(ends("192.0.2.1:203", "192.0.2.2:204")),
        Endpoint::Udp(ends("[2001:db8::1]:205", "[2001:db8::2]:206")),
        Endpoint::Listener {
            address: ([0, 0, 0, 0], 207).into(),
            backlog: 208,
        },
    ];
    let channel = |(id, endpoint)| ChannelSpec {
        id,
        endpoint,
        is_shared: id == 2,
    };
    (1..).zip(endpoints).map(channel).collect()
}

pub(crate) fn deputy_setup() -> DeputySetup {
    DeputySetup {
        name: b"job".into(),
        channels: channels(),
        opens_tty: Some(2),
        takes_foreground: true,
        stop: libc::SIGTSTP,
        pending: 1 << 40,
    }
}

/// Each of its four flags is set for one `flag`.
fn flow(flag: u32) -> Flow {
    private(json!({
        "inbox": [{"Data": [[1, 2], 301]}, {"Termios": termios()}, "End", "Reset"],
        "written": 1, "received": 302, "delivered": 303, "credited": 304, "sent": 305, "credit": 306,
        "is_read_out": flag == 1, "is_written_out": flag == 2, "is_reset": flag == 3, "is_offered": flag == 4,
    }))
}

fn backlog() -> Backlog {
    private(json!({"unacked": [Frame::ping()], "sent": 401, "received": 402}))
}

fn origin() -> Origin {
    Origin {
        host: "192.0.2.1".into(),
        port: 7001,
        migration: id(1),
        epoch: 501,
    }
}

/// Each of its four flags is set for one `flag`.
fn state(flag: u32) -> RelayState {
    let with_flow = |spec: ChannelSpec| (spec, flow(flag));
    RelayState {
        origin: Some(origin()),
        channels: channels().into_iter().take(1).map(with_flow).collect(),
        backlog: backlog(),
        continues: 601,
        has_exited: flag == 1,
        is_background: flag == 2,
        is_drained: flag == 3,
        is_severed: flag == 4,
        scrollback: b"output".into(),
    }
}

fn deputy_state() -> DeputyState {
    private(json!({
        "setup": deputy_setup(), "is_background": true, "flows": {"1": flow(1)}, "backlog": backlog(),
        "continues": 701, "next_id": 702,
    }))
}

const JOB: Job = Job {
    pid: 801,
    group: 802,
    foreground: 803,
};

pub(crate) fn user() -> FileUser {
    FileUser {
        uid: 901,
        gid: 902,
        groups: vec![903, 904],
    }
}

/// Returns a stream, and the agent's end of its link.
fn linked() -> (Stream, UnixStream) {
    let (mut stream, (own, agent)) = (Stream::default(), UnixStream::pair().expect("a pair"));
    stream.attach(own.into());
    (stream, agent)
}

#[test]
fn frames_keep_their_bytes() {
    let event = |event| Message::Channel(1001, event);
    let signal = |value, scope| Message::Signal {
        number: libc::SIGUSR1,
        value,
        scope,
    };
    let stopped = Message::Stopped {
        signal: libc::SIGTTIN,
        continues: 1005,
    };
    let exited = Message::Exited {
        status: 42 << 8,
        is_last: true,
    };
    let messages = [
        ("data", event(Event::Data)),
        ("credit", event(Event::Credit(1002))),
        ("end", event(Event::End)),
        ("reset", event(Event::Reset)),
        ("closed", event(Event::Closed)),
        ("readable", event(Event::Readable)),
        ("want", event(Event::Want(1003))),
        ("termios", event(Event::Termios(termios()))),
        ("window", event(Event::Window([24, 80, 640, 480]))),
        ("passed", event(Event::Passed(Some(channels().remove(0))))),
        ("accepted", Message::Accepted(channels().remove(3))),
        ("foreground", Message::Foreground(true)),
        ("signal/process", signal(Some(1004), Scope::Process)),
        ("signal/group", signal(None, Scope::Group)),
        ("signal/terminal", signal(None, Scope::Terminal)),
        ("stopped", stopped),
        ("continued", Message::Continued),
        ("exited", exited),
        ("finished", Message::Finished),
        ("file", Message::File),
    ];
    let notices = [
        ("stopping", Notice::Stopping),
        ("successor", Notice::Successor),
        ("log", Notice::Log("line".into())),
        ("stopped", Notice::Stopped),
        ("killed", Notice::Killed { is_alone: true }),
        ("severed", Notice::Severed),
        ("lost", Notice::Lost),
        ("done", Notice::Done),
    ];

    let ((mut sender, mut from), (mut receiver, mut to)) = (linked(), linked());
    let mut lines = vec![format!("Ping/ {}", golden::hex(Frame::ping().bytes()))];
    let mut carry = |sender: &mut Stream, label: &str| {
        sender.flush();
        let frame = Frame::read(&mut from).expect(label);
        let (kind, hex) = (frame.kind(), golden::hex(frame.bytes()));
        lines.push(format!("{kind:?}/{label} {hex}"));
        to.write_all(frame.bytes()).expect("written");
        receiver.receive()
    };
    assert_eq!(carry(&mut sender, "first"), []);
    for (label, message) in messages {
        let has_data = matches!(label, "data" | "file");
        let data = if has_data { &b"bytes"[..] } else { &[] };
        sender.send_with(&message, data);
        let expected = Incoming::Message(message, data.into());
        assert_eq!(carry(&mut sender, label), [expected]);
    }
    for (label, notice) in notices {
        sender.notify(&notice);
        assert_eq!(carry(&mut sender, label), [Incoming::Notice(notice)]);
    }

    // A new link begins by acknowledging all that has arrived.
    let (own, mut agent) = UnixStream::pair().expect("a pair");
    receiver.attach(own.into());
    receiver.flush();
    let acknowledgement = Frame::read(&mut agent).expect("a frame");
    lines.push(format!("Ack/all {}", golden::hex(acknowledgement.bytes())));
    golden::assert_lines(&file("relay/frames.txt"), &lines);
    from.write_all(acknowledgement.bytes()).expect("written");
    assert_eq!((sender.receive(), sender.unacknowledged()), (vec![], 0));
}

/// Lines of a label, the message on the socket, and the contents of its memfd.
#[derive(Default)]
pub(crate) struct Mail(pub(crate) Vec<String>);

impl Mail {
    /// Sends `value` with one file descriptor, and also asserts that it is received as it was sent.
    pub(crate) fn add<T: Serialize + DeserializeOwned + Debug>(&mut self, label: &str, value: T) {
        let (from, to) = mailbox::pair().expect("a pair");
        for _ in 0..2 {
            mailbox::send(from.as_fd(), &value, &[from.as_fd()]).expect("sent");
        }
        let (read, files) = mailbox::receive::<T>(to.as_fd()).expect(label);
        assert_eq!(format!("{read:?}"), format!("{value:?}"));
        assert_eq!(files.len(), 1);

        let (mut message, mut body) = ([0; 16], Vec::new());
        let (length, mut files) = rights::receive(to.as_fd(), &mut message).expect("received");
        let mut memfd = File::from(files.remove(0));
        memfd.read_to_end(&mut body).expect("read");
        let [message, body] = [&message[..length], &body].map(golden::hex);
        self.0.push(format!("{label} {message} {body}"));
    }
}

#[test]
fn setups_keep_their_bytes() {
    let proxy = ProxySetup {
        job: JOB,
        state: state(1),
        identities: vec![1001, 1002],
        has_network: true,
    };
    let client = ClientSetup {
        user: user(),
        roots: vec![1003],
        twins: vec![Place {
            root: 1004,
            path: b"twin".into(),
        }],
        image: vec![1, 2, 3],
    };
    let mut mail = Mail::default();
    mail.add("deputy", Setup::Deputy(deputy_setup()));
    mail.add("proxy", Setup::Proxy(proxy.into()));
    mail.add("server", Setup::Files(FilesSetup::Server(user())));
    mail.add("client", Setup::Files(FilesSetup::Client(client)));
    mail.add("trial", Setup::Trial);
    mail.add("resumed", Setup::Resumed(deputy_state().into()));
    golden::assert_lines(&file("relay/setups.txt"), &mail.0);
}

#[test]
fn orders_and_their_answers_keep_their_bytes() {
    let mut mail = Mail::default();
    mail.add("link", Order::Link);
    mail.add("sever", Order::Sever);
    mail.add("adopted", Order::Adopted);
    mail.add("keep", Order::Keep(Some(origin())));
    mail.add("describe", Order::Describe { pause: true });
    let outline = Outline {
        job: JOB,
        state: state(1),
        identities: [(1001, 1002)].into(),
    };
    mail.add("describe/proxy", outline);
    for flag in 1..=3 {
        let outline = ClientOutline {
            image: vec![1, 2, 3],
            origin: Some(origin()),
            is_linked: flag == 1,
            is_severed: flag == 2,
            has_locked: flag == 3,
            locked_files: 1003,
        };
        mail.add(&format!("describe/client/{flag}"), outline);
    }
    mail.add("snapshot", Step::Snapshot(vec![1004, 1005]));
    for flag in 1..=4 {
        mail.add(&format!("snapshot/{flag}"), Ok::<_, String>(state(flag)));
    }
    mail.add("snapshot/failed", Err::<RelayState, _>("reason".to_owned()));
    mail.add("stay", Step::Stay);
    mail.add("resume", Order::Resume);
    mail.add("attach", Order::Attach);
    mail.add("attach/output", Ok::<_, String>(b"output".to_vec()));
    mail.add("session", Order::Session(1006));
    mail.add("lend", Order::Lend(vec![1007, 1008]));
    mail.add("yield", Order::Yield);
    mail.add("yield/backlog", backlog());
    mail.add("yield/state", Ok::<_, String>(deputy_state()));
    mail.add("flush", Order::Flush);
    golden::assert_lines(&file("relay/orders.txt"), &mail.0);
}

/// Also asserts that the bytes decode to `value`.
pub(crate) fn encoded<T: Serialize + DeserializeOwned + Debug + PartialEq>(
    label: &str,
    value: T,
) -> String {
    let bytes = postcard::to_vec(&value).expect("encoded");
    assert_eq!(postcard::take_from_bytes(&bytes), Ok((value, &[][..])));
    format!("{label} {}", golden::hex(&bytes))
}

/// The images travel in records, and a homefs client keeps its own. It reports its locks through an ioctl.
#[test]
fn images_and_locks_keep_their_bytes() {
    let ties = TiesImage {
        job: JOB,
        has_parent: true,
        leader: 1001,
        files: vec![RelayedFile {
            file: 1002,
            channel: 1,
            options: vec![((libc::SOL_SOCKET, libc::SO_KEEPALIVE), vec![1, 0, 0, 0])],
        }],
        state: state(1),
    };
    let homefs = HomefsImage {
        view: None,
        export: id(2),
        home: Some(("192.0.2.1".into(), 7001)),
        user: user(),
        directories: vec![ServedDirectory {
            index: 1003,
            path: b"/srv".into(),
            components: vec![[0o755, 1004, 1005]],
        }],
        has_locked: true,
    };
    let range = LockRange {
        start: 1006,
        last: 1007,
        is_exclusive: true,
    };
    let owners = [
        LockOwner::Process(1008),
        LockOwner::OpenFile,
        LockOwner::Whole,
    ];
    let locks: HeldLocks = Some(owners.map(|owner| (owner, range)).into());
    let lines = [
        encoded("ties", ties),
        encoded("homefs", homefs),
        encoded("locks", locks),
    ];
    golden::assert_lines(&file("relay/images.txt"), &lines);
}

#[test]
fn constants_keep_their_values() {
    let lines = [
        format!("Kind::Wake {}", Kind::Wake as u8),
        format!("Kind::Fatal {}", Kind::Fatal as u8),
        format!("STARTED {}", mailbox::STARTED),
        format!("ALONE {}", mailbox::ALONE),
        format!("WAKE {:#x}", mailbox::WAKE),
        format!("FILE_SERVER {:?}", program::FILE_SERVER),
        format!("FILE_CLIENT {:?}", program::FILE_CLIENT),
        format!("HOMEFS_LOCKS {:#x}", pmig_sys::file::HOMEFS_LOCKS),
        format!("DEPUTY_VARIABLE {}", pmig_wire::netlink::DEPUTY_VARIABLE),
        format!("ANY_BYTES {:#x}", pmig_wire::netlink::ANY_BYTES),
    ];
    golden::assert_lines(&file("relay/constants.txt"), &lines);
}
