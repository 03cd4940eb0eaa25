// SPDX-License-Identifier: GPL-2.0
//! Hosts with one CPU each on a network with 50 ms of delay and 1 % loss. They run the agent's trader and balancer.

use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::time::Duration;

use pmig_cluster::balancer;
use pmig_cluster::balancer::Balancer;
use pmig_cluster::balancer::Decision;
use pmig_cluster::balancer::Job;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::Offer;
use pmig_cluster::packet::Ticket;
use pmig_cluster::placement::Demand;
use pmig_cluster::trader::Trader;
use rand::rngs::SmallRng;
use rand::RngExt;
use rand::SeedableRng;

const STEP: Duration = Duration::from_millis(50);

/// What the certificate, the signature and the IP and UDP headers add to a packet.
pub(crate) const ENVELOPE: usize = 700;

pub(crate) const GIB: u64 = 1 << 30;

pub(crate) fn name(index: usize) -> String {
    format!("node{index}")
}

pub(crate) fn address(index: usize) -> SocketAddr {
    (Ipv4Addr::from(0x0a00_0000 + index as u32), 7788).into()
}

fn index(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else {
        panic!("{address}")
    };
    (u32::from(ip) & 0xff_ffff) as usize
}

pub(crate) fn offer(load: f32) -> Offer {
    Offer {
        kernel: "7.3.8+deb13-cloud-amd64".to_owned(),
        cpu_features: ["avx", "avx2", "avx512f"].map(String::from).into(),
        cpus: 1,
        load,
        memory_bytes: 10 * GIB,
        available_bytes: 8 * GIB,
        min_available_bytes: GIB,
        ..Offer::default()
    }
}

pub(crate) fn trader(index: usize, generation: u64) -> Trader {
    let mut trader = Trader::new(&name(index), address(index), generation, index as u64);
    (trader.measured, trader.seeds) = (offer(0.0), vec![address(0)]);
    trader
}

/// A job that has computed for a minute, and takes two seconds to migrate.
pub(crate) fn job(pid: u32) -> Job {
    Job {
        pid,
        demand: Demand {
            cpus: 1.0,
            is_optional: true,
            ..Demand::default()
        },
        cpu_time: Duration::from_secs(60),
        migration_time: Duration::from_secs(2),
        is_balanced: true,
        ..Job::default()
    }
}

pub(crate) struct Host {
    pub(crate) trader: Trader,
    balancer: Balancer,
    pub(crate) jobs: Vec<Job>,
    /// A migration and when it ends.
    moving: Option<(Decision, Ticket, Duration)>,
    /// Hosts reach each other if this is the same.
    pub(crate) partition: u8,
    /// Bytes sent and received.
    pub(crate) traffic: usize,
}

pub(crate) struct Simulation {
    pub(crate) hosts: Vec<Host>,
    now: Duration,
    random: SmallRng,
    pub(crate) moves: usize,
    pub(crate) refusals: usize,
}

impl Simulation {
    /// Lets 20 hosts a second join through the first, until all know each other.
    pub(crate) fn new(size: usize) -> Self {
        let mut own = Self {
            hosts: Vec::new(),
            now: Duration::ZERO,
            random: SmallRng::seed_from_u64(1),
            moves: 0,
            refusals: 0,
        };
        for index in 0..size {
            let trader = trader(index, 1000);
            own.hosts.push(Host {
                trader,
                balancer: Balancer::default(),
                jobs: Vec::new(),
                moving: None,
                partition: 0,
                traffic: 0,
            });
            own.step();
        }
        own.until(180, Self::is_whole);
        own
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.hosts
            .iter()
            .all(|host| host.trader.peers() == self.hosts.len() - 1)
    }

    /// Returns after how many seconds a condition held.
    #[track_caller]
    pub(crate) fn until(&mut self, seconds: u64, holds: impl Fn(&Self) -> bool) -> f32 {
        let begin = self.now;
        while !holds(self) {
            assert!(
                self.now - begin < Duration::from_secs(seconds),
                "not within {seconds} s"
            );
            self.step();
        }
        (self.now - begin).as_secs_f32()
    }

    pub(crate) fn run(&mut self, seconds: u32) {
        (0..u128::from(seconds) * 1000 / STEP.as_millis()).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.now += STEP;

        let mut packets = Vec::new();
        for from in 0..self.hosts.len() {
            // All decide at the same instant, which is the worst case.
            let interval = balancer::INTERVAL.as_millis();
            if self.now.as_millis().is_multiple_of(interval) {
                self.balance(from);
            }
            let host = &mut self.hosts[from];
            host.trader.measured.load = host.jobs.len() as f32;
            host.trader.advance(self.now);
            packets.extend(
                host.trader
                    .take_packets()
                    .into_iter()
                    .map(|(to, bytes)| (from, index(to), bytes)),
            );
        }
        for (from, to, bytes) in packets {
            assert!(bytes.len() + ENVELOPE <= 1500);
            self.hosts[from].traffic += bytes.len() + ENVELOPE;
            if self.hosts[from].partition == self.hosts[to].partition
                && self.random.random_range(0..100) != 0
            {
                self.hosts[to].traffic += bytes.len() + ENVELOPE;
                self.hosts[to]
                    .trader
                    .receive(address(from), &name(from), &bytes);
            }
        }
    }

    fn balance(&mut self, from: usize) {
        let (now, host) = (self.now, &mut self.hosts[from]);
        host.jobs
            .iter_mut()
            .for_each(|job| job.residence += balancer::INTERVAL);
        match host.moving.take() {
            None if host.balancer.observe(now, &host.trader.measured) => {
                let local = Node {
                    offer: host.trader.measured.clone(),
                    ..host.trader.local()
                };
                let others = host.trader.others(Some(balancer::MAX_OFFER_AGE));
                host.moving = host
                    .balancer
                    .decide(now, &local, &others, &host.jobs, 12)
                    .map(|next| {
                        let ticket = host.trader.reserve(&next.to, next.bid.clone());
                        (next, ticket, now + job(0).migration_time)
                    });
            }
            Some((_, ticket, _)) if host.trader.answer(ticket) != Some(true) => {
                host.trader.release(ticket);
                self.refusals += 1;
            }
            Some((next, ticket, end)) if now >= end => {
                let job = host.jobs.remove(
                    host.jobs
                        .iter()
                        .position(|job| job.pid == next.pid)
                        .unwrap(),
                );
                host.trader.release(ticket);
                host.balancer.tried(now);
                self.hosts[index(next.to.address)].jobs.push(Job {
                    moves: job.moves + 1,
                    residence: Duration::ZERO,
                    ..job
                });
                self.moves += 1;
            }
            other => host.moving = other,
        }
    }
}
