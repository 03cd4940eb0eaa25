// SPDX-License-Identifier: GPL-2.0
//! Membership through faults, and the checks on packets.

use std::time::Duration;

use pmig_cluster::packet::Bid;
use pmig_cluster::trader::Trader;

use crate::simulation::address;
use crate::simulation::job;
use crate::simulation::trader;
use crate::simulation::Simulation;

#[test]
fn partitions_heal_also_after_the_other_side_is_forgotten() {
    for (size, cut, seconds) in [(2, 1, 60), (4, 1, 60), (20, 10, 90), (6, 3, 4000)] {
        let mut cluster = Simulation::new(size);
        cluster.hosts[..cut]
            .iter_mut()
            .for_each(|host| host.partition = 1);
        cluster.run(seconds);
        assert_eq!(cluster.hosts[0].trader.peers(), cut - 1);
        cluster.hosts.iter_mut().for_each(|host| host.partition = 0);
        cluster.until(60, Simulation::is_whole);
    }
}

#[test]
fn a_restarted_agent_rejoins_whatever_its_clock_says() {
    for (index, generation) in [(0, 2000), (0, 1), (2, 2000), (2, 1)] {
        let mut cluster = Simulation::new(4);
        cluster.hosts[index].trader = trader(index, generation);
        cluster.run(40);
        assert!(cluster.is_whole(), "{index} {generation}");
    }
}

fn query(from: &mut Trader) -> Vec<u8> {
    from.query(address(0));
    from.take_packets().remove(0).1
}

#[test]
fn replayed_impersonating_and_invalid_packets_are_dropped() {
    let (mut own, mut other) = (trader(0, 1), trader(1, 1));
    let packet = query(&mut other);
    assert!(!own.receive(address(1), "node2", &packet));
    assert!((0..packet.len()).all(|length| !own.receive(address(1), "node1", &packet[..length])));
    assert!(own.receive(address(1), "node1", &packet));
    assert!(!own.receive(address(1), "node1", &packet));
    let replies = own.take_packets();
    assert_eq!(replies.len(), 1);
    assert!(
        !trader(2, 1).receive(address(0), "node0", &replies[0].1),
        "it is for node1"
    );
    other.measured.load = f32::NAN;
    assert!(!own.receive(address(1), "node1", &query(&mut other)));
}

#[test]
fn a_reservation_in_version_1_counts_as_load_until_it_expires() {
    let golden = include_bytes!("reserve-1.bin");
    let (mut own, mut other) = (trader(0, 1), trader(1, 1));
    let mut node = own.local();
    node.is_local = false;
    other.reserve(
        &node,
        Bid {
            demand: job(1).demand,
            max_cost: 1.5,
            seconds: 20,
        },
    );
    assert_eq!(other.take_packets()[0].1, golden);
    assert!(own.receive(address(1), "node1", golden));
    assert_eq!(own.local().offer.load, 1.0);
    own.advance(Duration::from_secs(20));
    assert_eq!(own.local().offer.load, 0.0);
}
