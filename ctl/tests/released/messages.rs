// SPDX-License-Identifier: GPL-2.0
//! Every frame between agents, and between pmigctl and its agent. Bodies are postcard, which is positional.

use crate::golden;
use crate::samples;
use crate::samples::id;
use pmig_ctl::host::HostFacts;
use pmig_ctl::proto::*;
use pmig_ctl::trust::JoinReply;
use pmig_ctl::trust::JoinRequest;
use pmig_wire::message::MessageKind;
use serde_json::json;
use std::fmt::Debug;

/// Later failure codes follow these.
pub(crate) const RELEASED_CODES: usize = 41;

/// Lines of a label and a frame in hexadecimal.
#[derive(Default)]
pub(crate) struct Frames(pub(crate) Vec<String>);

impl Frames {
    /// Also asserts that the bytes decode to `body`. Once they match the golden file, so do the released bytes.
    pub(crate) fn add<T: Body + Debug + PartialEq>(&mut self, label: &str, body: T) {
        let bytes = self.add_frame(label, &Frame::of(&body).expect("encoded"));
        assert_eq!(read_body::<T>(&mut bytes.as_slice()).expect(label), body);
    }

    pub(crate) fn add_frame(&mut self, label: &str, frame: &Frame) -> Vec<u8> {
        let mut bytes = Vec::new();
        frame.write(&mut bytes).expect("written");
        let (kind, hex) = (frame.kind, golden::hex(&bytes));
        self.0.push(format!("{kind:?}/{label} {hex}"));
        bytes
    }
}

#[test]
fn the_handshake_keeps_its_bytes() {
    let mut frames = Frames::default();
    for (label, purpose) in [
        ("migrate", Purpose::Migrate(id(1))),
        ("memory", Purpose::Memory(id(2))),
        ("pages", Purpose::Pages(id(3))),
        ("query", Purpose::Query(id(4))),
        ("inspect", Purpose::Inspect),
        ("join", Purpose::Join),
        ("copies", Purpose::Copies(id(5))),
        ("stripes", Purpose::Stripes(id(6))),
        ("status", Purpose::Status),
        ("doubts", Purpose::Doubts),
    ] {
        let hello = Hello {
            agent: "0.2.0".into(),
            purpose,
            journal: JournalId(u64::MAX - 1),
            port: 7001,
            facts: vec![1, 2],
            revoked: vec![3],
        };
        frames.add(label, hello);
    }
    let welcome = Welcome {
        agent: "0.2.0".into(),
        journal: JournalId(u64::MAX - 2),
        facts: vec![4, 5],
        revoked: vec![6],
    };
    frames.add("", welcome);
    // These two have private fields.
    let proof = [9; 32];
    let request = json!({"name": "node2", "request": [7, 8], "invitation": [1001, proof]});
    let request: JoinRequest = serde_json::from_value(request).expect("a request");
    frames.add("", request);
    let reply = json!({"certificate": "node", "authority": "ca", "revoked": [10], "proof": proof});
    let reply: JoinReply = serde_json::from_value(reply).expect("a reply");
    frames.add("", reply);
    golden::assert_lines("messages/handshake.txt", &frames.0);
}

#[test]
fn a_migration_keeps_its_bytes() {
    let mut frames = Frames::default();
    frames.add("", Ping);
    frames.add("", TimeRequest);
    frames.add("", TimeReply { realtime_ns: -1001 });
    let offer = Offer {
        pid: 1002,
        length: 1003,
        memory_bytes: 1 << 40,
        user: "alice".into(),
    };
    frames.add("", offer);
    let records = Frame {
        kind: MessageKind::Records,
        body: vec![1, 2, 3],
    };
    frames.add_frame("", &records);
    frames.add("", Obstacles(samples::obstacles()));
    for (label, copies) in [("copies", true), ("later", false)] {
        let prepare = Prepare {
            clock_offset_ns: -1004,
            copies,
            container: 1005,
            ahead: 1006,
            later: !copies,
            store: Some("/store".into()),
            streams: 200,
        };
        frames.add(label, prepare);
    }
    frames.add("", Prepared { ahead: true });
    let capture = Capture {
        length: 1007,
        memory_bytes: 1008,
    };
    frames.add("", capture);
    frames.add("", Wanted { length: 1009 });
    frames.add("", PagesSent { pages: 1010 });
    let ready = Ready {
        pid: 1011,
        notes: vec!["note".into()],
    };
    frames.add("", ready);
    frames.add("", Commit);
    let running = Running {
        thawed_at_ns: -1012,
        is_supplied: true,
    };
    frames.add("", running);
    frames.add("", Supplied);
    frames.add("", Released);
    for asker in [Asker::Source, Asker::Destination] {
        let query = Query {
            migration: id(1),
            asker,
            journal: JournalId(1013),
        };
        frames.add(&format!("{asker:?}"), query);
    }
    for answer in [
        Answer::Committed,
        Answer::Aborted,
        Answer::Running,
        Answer::Supplied,
        Answer::NeverRan,
        Answer::Undecided,
        Answer::Unknown,
    ] {
        frames.add(&format!("{answer:?}"), answer);
    }
    golden::assert_lines("messages/migration.txt", &frames.0);
}

#[test]
fn failures_keep_their_bytes_names_and_exit_codes() {
    let mut frames = Frames::default();
    for owner in [
        Owner::SourceRunning,
        Owner::DestinationRunning,
        Owner::Unknown,
    ] {
        assert_eq!(json!(owner), owner.name());
        frames.add(owner.name(), Abort(samples::failure().owned_by(owner)));
    }
    for code in &FailureCode::ALL[..RELEASED_CODES] {
        assert_eq!(json!(code), code.name());
        let failure = Failure::new(*code, "");
        let exit = failure.exit_status().number();
        frames.add(&format!("{code}/exit-{exit}"), Abort(failure));
    }
    golden::assert_lines("messages/failures.txt", &frames.0);
}

#[test]
fn the_local_socket_keeps_its_bytes() {
    use StrategyName::*;
    let mut frames = Frames::default();
    for (strategy, copies, target) in [
        (Auto, None, Target::Process(1001)),
        (StopAndCopy, Some(CopyMode::Memory), Target::Session(1002)),
        (PreCopy, Some(CopyMode::Update), Target::Cgroup("/a".into())),
        (PostCopy, Some(CopyMode::Replace), Target::Unit("b".into())),
        (Hybrid, None, Target::Container("c".into())),
        (Flush, None, Target::Process(1003)),
    ] {
        let addresses = ["192.0.2.1", "2001:db8::1"].map(|text| text.parse().expect(text));
        let request = MigrateRequest {
            target,
            host: "node2".into(),
            port: 7001,
            dry_run: true,
            luggage: Luggage {
                copies,
                addresses: addresses.into(),
            },
            strategy,
            store: Some("/store".into()),
            streams: Some(200),
            timeout_ms: Some(1004),
            max_downtime_ms: Some(1005),
            user: None,
        };
        frames.add(&format!("migrate/{strategy:?}"), Request::Migrate(request));
    }
    frames.add("status", Request::Status);
    for decision in [Decision::RunHere, Decision::KillHere] {
        let migration = "0102".into();
        let request = Request::Resolve {
            migration,
            decision,
        };
        frames.add(&format!("resolve/{decision:?}"), request);
    }
    frames.add("cancel", Request::Cancel("0203".into()));
    frames.add("events", Request::Events);
    frames.add("relay", Request::Relay("node2".into()));

    frames.add("started", Progress::Started(id(1)));
    frames.add("phase", Progress::Phase("freeze".into()));
    let round = Progress::Round {
        number: 1006,
        bytes: 1007,
        rate: Some(1008),
    };
    frames.add("round", round);
    let bytes = Progress::Bytes {
        done: 1009,
        total: 1010,
    };
    frames.add("bytes", bytes);

    frames.add("migrated", Reply::Migrated(samples::report()));
    frames.add("status/stopping", Reply::Status(samples::status(true)));
    frames.add("status/drained", Reply::Status(samples::status(false)));
    frames.add("resolved", Reply::Resolved(id(2)));
    frames.add("failed", Reply::Failed(samples::failure()));
    frames.add("cancelled", Reply::Cancelled(id(3)));
    for (label, event) in ["status", "phase", "end"].iter().zip(samples::events()) {
        frames.add(&format!("event/{label}"), Reply::Event(event));
    }
    golden::assert_lines("messages/local.txt", &frames.0);
}

/// `Hello` and `Welcome` carry them as JSON in which every key is optional, so a renamed key would read as its default.
pub(crate) fn facts() -> HostFacts {
    let mut facts = HostFacts {
        hostname: "node2".into(),
        release: "7.3.4".into(),
        build_id: "build".into(),
        vdso: "vdso".into(),
        vdso_code: "code".into(),
        page_size: 4096,
        abi: 1001,
        module_version: "0.2.0".into(),
        module_release: "7.3.3".into(),
        harvested: 1002,
        boot_id: "boot".into(),
        ..HostFacts::default()
    };
    let cpu = &mut facts.cpu;
    (cpu.vendor, cpu.model) = ("vendor".into(), "model".into());
    (cpu.features, cpu.offsets) = (["avx2".into()].into(), [(2, 576)].into());
    (cpu.xcr0, cpu.xstate_size) = (7, 832);
    let clocks = &mut facts.clocks;
    (clocks.realtime, clocks.monotonic, clocks.boottime) = (11, 12, 13);
    let ns = &mut facts.namespaces;
    (ns.mnt, ns.uts, ns.ipc, ns.net) = (21, 22, 23, 24);
    (ns.pid, ns.user, ns.cgroup, ns.time) = (25, 26, 27, 28);
    facts.limits.mmap_min_addr = 8192;
    facts.limits.time_namespaces = !facts.limits.time_namespaces;
    facts
}

#[test]
fn host_facts_keep_their_keys() {
    let name = "messages/facts.json";
    let written = facts().to_bytes().expect("encoded");
    golden::assert_json(name, &serde_json::from_slice(&written).expect("JSON"), &[]);
    let read = HostFacts::from_bytes(golden::text(name).as_bytes());
    assert_eq!(read.expect("decoded"), facts());
}
