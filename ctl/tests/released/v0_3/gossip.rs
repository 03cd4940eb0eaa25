// SPDX-License-Identifier: GPL-2.0
//! The packets of gossip, and the signed datagram that carries one.

use super::file;
use super::samples;
use crate::golden;
use pmig_cluster::offer::State;
use pmig_cluster::trader::Trader;
use pmig_net::trust::envelope::Envelopes;
use pmig_net::trust::Trust;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

/// The kinds of messages, by their numbers.
const KINDS: [&str; 9] = [
    "swim", "query", "offer", "list", "members", "outdated", "reserve", "reserved", "release",
];
const ALL: &[usize] = &[0, 1, 2];

/// A packet up to the kind of its message: sender, recipient, sequence number and number of members.
type Head = ((String, SocketAddr, u64), Option<u64>, u64, usize, usize);

fn address(index: usize) -> SocketAddr {
    let all = ["192.0.2.1:7001", "192.0.2.2:7002", "[2001:db8::3]:7003"];
    all[index].parse().expect("an address")
}

fn trader(index: usize, generation: u64) -> Trader {
    let name = format!("node{index}");
    let mut trader = Trader::new(&name, address(index), generation, index as u64);
    trader.measured = samples::offer(State::Ready);
    trader
}

/// Three hosts, and all packets that they have received.
struct Cluster {
    hosts: [Trader; 3],
    lines: Vec<String>,
    kinds: BTreeSet<usize>,
}

impl Cluster {
    /// Delivers packets until none is left. Those for hosts that are not `reachable` are lost.
    fn settle(&mut self, reachable: &[usize]) {
        let take = |hosts: &mut [Trader; 3]| {
            let mut all = ALL.iter().map(|from| (*from, hosts[*from].take_packets()));
            all.find(|(_, packets)| !packets.is_empty())
        };
        while let Some((from, packets)) = take(&mut self.hosts) {
            for (to, bytes) in packets {
                let Some(&to) = reachable.iter().find(|index| address(**index) == to) else {
                    continue;
                };
                let (.., kind): Head = postcard::from_bytes(&bytes).expect("a packet");
                let hex = golden::hex(&bytes);
                self.lines
                    .push(format!("{from}>{to}/{} {hex}", KINDS[kind]));
                self.kinds.insert(kind);
                self.hosts[to].receive(address(from), &format!("node{from}"), &bytes);
            }
        }
    }
}

/// Once the bytes match the golden file, the assertions also show how the released packets are understood.
#[test]
fn a_conversation_keeps_its_bytes() {
    let mut cluster = Cluster {
        hosts: [0, 1, 2].map(|index| trader(index, 1001)),
        lines: Vec::new(),
        kinds: BTreeSet::new(),
    };
    cluster.hosts[1].query(address(0));
    cluster.settle(ALL);
    let [first] = &cluster.hosts[1].others(None)[..] else {
        panic!("node1 does not know one host");
    };
    assert_eq!((&*first.name, first.address), ("node0", address(0)));
    assert_eq!(first.offer, samples::offer(State::Ready));

    let ticket = cluster.hosts[1].reserve(first, samples::bid());
    cluster.settle(ALL);
    assert_eq!(cluster.hosts[1].answer(ticket), Some(true));
    let reserved = cluster.hosts[0].local().offer;
    assert_eq!((reserved.load, reserved.available_bytes), (3.5, 10 << 30));
    cluster.hosts[1].release(ticket);
    cluster.settle(ALL);
    assert_eq!(cluster.hosts[0].local().offer.available_bytes, 12 << 30);

    // node1 misses the arrival of node2, and asks for the list.
    cluster.hosts[2].query(address(0));
    cluster.settle(&[0, 2]);
    cluster.hosts[1].advance(Duration::from_secs(10));
    cluster.settle(&[]);
    assert_eq!(cluster.hosts[1].peers(), 1);
    cluster.hosts[0].query(address(1));
    cluster.settle(ALL);
    assert_eq!(cluster.hosts[1].peers(), 2);

    // node2 restarts with its clock set back.
    cluster.hosts[2] = trader(2, 7);
    cluster.hosts[2].query(address(0));
    cluster.settle(ALL);
    cluster.hosts[2].query(address(0));
    cluster.settle(ALL);
    assert_eq!(cluster.hosts[2].peers(), 2);

    // node0 probes a member, and leaves.
    cluster.hosts[0].advance(Duration::from_secs(1));
    cluster.settle(ALL);
    cluster.hosts[0].leave();
    cluster.settle(ALL);
    let others = cluster.hosts[1].others(None);
    let first = others.iter().find(|node| node.name == "node0");
    assert_eq!(first.expect("a member").offer.state, State::Down);

    assert_eq!(cluster.kinds.len(), KINDS.len());
    golden::assert_lines(&file("gossip/packets.txt"), &cluster.lines);
}

/// Each agent signs with a new key, so its bytes differ. What is read in one layout is also written in it.
#[test]
fn a_signed_datagram_opens() {
    let directory = golden::copy("trust");
    let trust = Trust::new(directory.path());
    let released = fs::read(golden::path(&file("gossip/datagram"))).expect("read");
    let own = Envelopes::new(&trust).and_then(|own| own.seal(b"payload"));
    let own = own.expect("sealed");
    for has_newer_list in [false, true] {
        for datagram in [&released, &own] {
            let mut envelopes = Envelopes::new(&trust).expect("loaded");
            let opened = envelopes.open(datagram).expect("opened");
            assert_eq!(
                (&*opened.signer, opened.payload),
                ("node1", &b"payload"[..])
            );
            assert_eq!(opened.has_newer_list, has_newer_list);
        }
        if !has_newer_list {
            fs::remove_file(directory.path().join("revoked.crl")).expect("removed");
        }
    }
}
