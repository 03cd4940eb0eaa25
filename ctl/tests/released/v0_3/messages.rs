// SPDX-License-Identifier: GPL-2.0
//! The frames between agents, and between pmigctl and its agent.

use super::file;
use super::relay;
use super::samples;
use super::samples::private;
use super::samples::Answer;
use crate::golden;
use crate::messages::Frames;
use crate::messages::RELEASED_CODES;
use crate::samples::id;
use pmig_agent::api::Reply;
use pmig_agent::api::Request;
use pmig_agent::checkpoint::api::Place;
use pmig_agent::checkpoint::api::RestoreRequest;
use pmig_agent::cluster::api::Query;
use pmig_proto::*;
use pmig_state::compat::facts::HostFacts;
use pmig_state::memory::precopy::order::Layout;
use pmig_state::memory::precopy::order::Order;
use pmig_state::resources::private_copies::transfer::Server;
use pmig_state::resources::ties::checkpoint::CallerFile;
use pmig_state::resources::ties::checkpoint::CallerFiles;
use pmig_state::resources::ties::checkpoint::CallerSetup;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::json;
use std::fmt::Debug;
use std::fs::File;

/// Later failure codes follow these.
pub(crate) const CODES: usize = 52;

#[test]
fn messages_between_agents_keep_their_bytes() {
    let mut frames = Frames::default();
    for (label, purpose) in [
        ("tie", Purpose::Tie(id(1), 1001)),
        ("processes", Purpose::Processes),
    ] {
        let hello = Hello {
            agent: "0.3.0".into(),
            purpose,
            journal: JournalId(u64::MAX - 1),
            port: 7001,
            facts: vec![1, 2],
            revoked: vec![3],
        };
        frames.add(label, hello);
    }
    add_answer(&mut frames, "processes", samples::processes());
    // The source compares this note's text.
    let ready = Ready {
        pid: 1002,
        notes: vec![CAME_HOME.into()],
    };
    frames.add("came-home", ready);
    frames.add("after", SuppliedAfter { page_wait_us: 1003 });
    golden::assert_lines(&file("messages/peers.txt"), &frames.0);
}

pub(crate) fn assert_failures(file: &str, codes: &[FailureCode]) {
    let mut frames = Frames::default();
    for code in codes {
        assert_eq!(json!(code), code.name());
        let failure = Failure::new(*code, "");
        let exit = failure.exit_status().number();
        frames.add(&format!("{code}/exit-{exit}"), Abort(failure));
    }
    golden::assert_lines(file, &frames.0);
}

#[test]
fn failures_keep_their_bytes_names_and_exit_codes() {
    let codes = &FailureCode::ALL[RELEASED_CODES..CODES];
    assert_failures(&file("messages/failures.txt"), codes);
}

/// As [`Frames::add`], for values that cannot be compared.
pub(crate) fn add_answer<T: Serialize + DeserializeOwned + Debug>(
    frames: &mut Frames,
    label: &str,
    value: T,
) {
    let answer = Answer(Ok(value));
    let bytes = frames.add_frame(label, &Frame::of(&answer).expect("encoded"));
    let read: Answer<T> = read_body(&mut bytes.as_slice()).expect(label);
    assert_eq!(format!("{read:?}"), format!("{answer:?}"));
}

#[test]
fn requests_keep_their_bytes() {
    let mut frames = Frames::default();
    let migrate = || samples::migrate("node2");
    for home in [
        HomeMode::Auto,
        HomeMode::Never,
        HomeMode::Drain,
        HomeMode::Sever,
    ] {
        let request = Request::MigrateWith(migrate(), samples::options(home, &["/data"]));
        frames.add(&format!("migrate-with/{home:?}"), request);
    }
    frames.add("ties", Request::Ties);
    frames.add("sever", Request::Sever(1001));
    frames.add("attach", Request::Attach(1002));
    for (label, request) in [
        ("series", samples::periodic()),
        ("file", samples::stopping(Place::File("job.pmig".into()))),
        ("stream", samples::stopping(Place::Stream)),
    ] {
        frames.add(&format!("checkpoint/{label}"), Request::Checkpoint(request));
    }
    let [zero, two] = [0, 2].map(CallerFile::Stream);
    // Each flag is set in one request.
    for flag in 0..6 {
        let request = RestoreRequest {
            has_directory: flag == 0,
            is_series: flag == 1,
            owner: Some(1003),
            clones: flag == 2,
            is_requeued: flag == 3,
            overwrites: flag == 4,
            keeps_logs: flag == 5,
            caller: Some(CallerFiles {
                has_terminal: true,
                streams: [zero, CallerFile::Terminal, two],
            }),
        };
        frames.add(&format!("restore/{flag}"), Request::Restore(request));
    }
    frames.add("schedules", Request::Schedules { remove: Some(1004) });
    let place = Request::Place(
        migrate(),
        MigrateOptions::default(),
        samples::placement(true),
    );
    frames.add("place", place);
    let ranking = Query::Ranking(samples::target(), vec!["gpu".into()]);
    for (label, query) in [
        ("nodes", Query::Nodes),
        ("ranking", ranking),
        ("processes", Query::Processes),
        ("plan", Query::Plan),
    ] {
        frames.add(&format!("cluster/{label}"), Request::Cluster(query));
    }
    golden::assert_lines(&file("messages/requests.txt"), &frames.0);
}

#[test]
fn replies_keep_their_bytes() {
    let mut frames = Frames::default();
    let caller = CallerSetup {
        setup: relay::deputy_setup(),
        files: vec![CallerFile::Terminal, CallerFile::Stream(1)],
        termios: Some(relay::termios()),
    };
    for (label, reply) in [
        ("migrated", Reply::Migrated(samples::migrated())),
        ("ties", Reply::Ties(samples::ties())),
        ("severed", Reply::Severed),
        ("attached", Reply::Attached(b"output".into())),
        ("saved", Reply::Saved(samples::saved())),
        (
            "restored",
            Reply::Restored(samples::restored(), Some(caller)),
        ),
        ("schedules", Reply::Schedules(samples::schedules())),
        ("stayed", Reply::Stayed),
    ] {
        frames.add(label, reply);
    }
    add_answer(&mut frames, "cluster/nodes", samples::nodes());
    add_answer(&mut frames, "cluster/ranking", samples::quotes());
    add_answer(&mut frames, "cluster/plan", samples::plan());
    golden::assert_lines(&file("messages/replies.txt"), &frames.0);
}

#[test]
fn precopy_orders_keep_their_bytes() {
    let layout = Layout {
        pid: 1002,
        parent: Some(1003),
        mappings: vec![(0x1000..0x9000, 3)],
        retained: vec![0x1000..0x2000, 0x3000..0x4000],
        stored: vec![0x5000..0x6000, 0x7000..0x8000],
    };
    let inode = private(json!({"device": 1004, "number": 1005, "is_segment": true}));
    let line = |(label, order): (&str, Order)| {
        let mut bytes = Vec::new();
        order.write(&mut bytes).expect("written");
        assert_eq!(Order::read(&mut bytes.as_slice()).expect(label), order);
        format!("{label} {}", golden::hex(&bytes))
    };
    let orders = [
        ("end", Order::End),
        ("compress", Order::Compress),
        ("pages", Order::Pages(1001)),
        ("layout", Order::Layout(layout)),
        ("shmem", Order::Shmem(inode, vec![1..2, 3..4])),
    ];
    golden::assert_lines(&file("messages/precopy.txt"), &orders.map(line));
}

/// The requests are `Open(7)` and `Read(2)`. A description has the file's owner, so that of `/dev/null` is pinned.
#[test]
fn requests_for_private_copies_get_the_same_replies() {
    let mut server = Server::default();
    let mut ask = |request: [u8; 2], path: Option<&std::path::Path>| {
        let reply = server.reply(&request, |id| {
            assert_eq!(id, 7);
            path.map(File::open).transpose()
        });
        let reply = golden::hex(&reply.expect("a reply"));
        format!("{} {reply}", golden::hex(&request))
    };
    let mut lines = vec![ask([0, 7], None), ask([0, 7], Some("/dev/null".as_ref()))];
    ask([0, 7], Some(&golden::path("invitation.txt")));
    lines.push(ask([1, 2], None));
    golden::assert_lines(&file("messages/private-copies.txt"), &lines);
}

/// A renamed key would read as its default, and the peer would count as release 0.2.0. Each flag is set in one element.
#[test]
fn host_facts_keep_their_keys() {
    let facts = |flag| HostFacts {
        module_version: "0.3.0".into(),
        relay: 1,
        copies_directories: flag == 0,
        has_homefs: flag == 1,
        stages_memory: flag == 2,
        redirects_vdso: flag == 3,
        takes_private_copies: flag == 4,
        kernel_features: Some(["feature".into()].into()),
        ..crate::messages::facts()
    };
    assert_facts(&file("messages/facts.json"), &[0, 1, 2, 3, 4].map(facts));
}

pub(crate) fn assert_facts(name: &str, all: &[HostFacts]) {
    let encode = |one: &HostFacts| String::from_utf8(one.to_bytes().expect("encoded"));
    let written = all.iter().map(|one| encode(one).expect("UTF-8"));
    let written = written.map(|text| golden::json(&text)).collect();
    golden::assert_json(name, &written, &[]);
    let released = golden::json(&golden::text(name));
    for (index, one) in all.iter().enumerate() {
        let read = HostFacts::from_bytes(released[index].to_string().as_bytes());
        assert_eq!(&read.expect("decoded"), one);
    }
}
