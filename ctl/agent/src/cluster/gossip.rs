// SPDX-License-Identifier: GPL-2.0
//! The gossip thread: signed UDP datagrams on the agent's port.

use std::io;
use std::net::SocketAddr;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;
use std::time::UNIX_EPOCH;

use pmig_cluster::trader::Trader;
use pmig_net::transport::bind;
use pmig_net::transport::tcp::wait_readable;
use pmig_net::trust::envelope::Envelopes;
use pmig_net::trust::Trust;
use pmig_sys::sync::lock;

use crate::agent::Agent;
use crate::cluster::sensor;
use crate::cluster::sensor::Sensor;
use crate::shared::cluster::Member;

/// How often the certificates and this host's address are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The sampling interval on a host without load or reservations. It is SWIM's probe timeout, whose timer runs with the samples.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// This host's membership, from one join to the next.
pub(super) struct Gossip {
    name: String,
    listen: SocketAddr,
    socket: Arc<UdpSocket>,
    sensor: Sensor,
}

/// Gossips whenever this host is in a cluster, until the agent stops. `first` is from [`Gossip::start`].
pub(super) fn serve(agent: &Agent, trust: &Trust, listen: SocketAddr, mut first: Option<Gossip>) {
    pmig_sys::process::raise_priority();
    let mut logged = String::new();
    while !agent.is_ended() {
        if trust.exists() {
            let result = first
                .take()
                .map_or_else(|| Gossip::start(agent, trust, listen), Ok)
                .and_then(|own| own.run(agent, trust));
            *lock(&agent.cluster.member) = None;
            if let Some(error) = result
                .err()
                .map(|error| error.to_string())
                .filter(|error| *error != logged)
            {
                tracing::warn!(error, "cannot gossip; will retry");
                logged = error;
            }
        }
        thread::sleep(sensor::INTERVAL);
    }
}

impl Gossip {
    pub(super) fn start(agent: &Agent, trust: &Trust, listen: SocketAddr) -> io::Result<Self> {
        let name = trust.name().map_err(io::Error::other)?;
        let envelopes = Envelopes::new(trust).map_err(io::Error::other)?;
        let socket = Arc::new(bind::udp(listen)?);
        socket.set_nonblocking(true)?;
        let generation = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let mut trader = Trader::new(
            &name,
            listen,
            generation,
            getrandom::u64().map_err(io::Error::other)?,
        );
        let mut sensor = Sensor::new();
        trader.measured = sensor.sample(agent);
        *lock(&agent.cluster.member) = Some(Member {
            trader,
            envelopes,
            socket: socket.clone(),
            since: Instant::now(),
        });
        agent.cluster.changed.notify_all();
        Ok(Self {
            name,
            listen,
            socket,
            sensor,
        })
    }

    fn run(mut self, agent: &Agent, trust: &Trust) -> io::Result<()> {
        let (mut sampled, mut checked, mut buffer) = (Instant::now(), Instant::now(), [0; 4096]);
        let mut interval = sensor::INTERVAL;
        while !agent.is_ended() {
            if wait_readable(
                self.socket.as_fd(),
                interval.saturating_sub(sampled.elapsed()) + Duration::from_millis(1),
            )? && let Ok((length, source)) = self.socket.recv_from(&mut buffer)
            {
                self.receive(
                    agent,
                    SocketAddr::new(source.ip().to_canonical(), source.port()),
                    &buffer[..length],
                );
            }
            if sampled.elapsed() >= interval {
                let offer = self.sensor.sample(agent);
                sampled = Instant::now();
                let load = agent
                    .cluster
                    .trade(|trader| {
                        trader.measured = offer;
                        trader.local().offer.load
                    })
                    .map_err(io::Error::other)?;
                interval = if load > 0.0 {
                    sensor::INTERVAL
                } else {
                    IDLE_INTERVAL
                };
            }
            if checked.elapsed() >= CHECK_INTERVAL {
                checked = Instant::now();
                if !self.is_unchanged(agent, trust)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Reloads the certificates. Returns whether this host still has its name and address.
    fn is_unchanged(&self, agent: &Agent, trust: &Trust) -> io::Result<bool> {
        let mut member = lock(&agent.cluster.member);
        let Some(member) = member.as_mut() else {
            return Ok(false);
        };
        if !member.envelopes.is_current(trust) {
            member.envelopes = Envelopes::new(trust).map_err(io::Error::other)?;
            return Ok(trust.name().is_ok_and(|name| name == self.name));
        }
        let bound = bind::udp(SocketAddr::new(member.trader.local().address.ip(), 0));
        Ok(!bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable))
    }

    fn receive(&self, agent: &Agent, source: SocketAddr, datagram: &[u8]) {
        let cluster = &agent.cluster;
        let opened = lock(&cluster.member)
            .as_mut()
            .and_then(|own| own.envelopes.open(datagram));
        let Some(opened) = opened.filter(|opened| opened.signer != self.name) else {
            return tracing::trace!(%source, "dropped a datagram that no other member has signed");
        };
        let is_new = cluster.trade(|trader| {
            // Of this host's addresses, the cluster gets the one that faces its first peer.
            if trader.peers() == 0
                && self.listen.ip().is_unspecified()
                && let Ok(own) = bind::source_for(source)
            {
                trader.set_address(SocketAddr::new(own.ip(), self.listen.port()));
            }
            // `undrain` is followed by a placement sooner than by the next sample.
            trader.measured.state = self.sensor.state(agent);
            trader.receive(source, &opened.signer, opened.payload)
        });
        cluster.changed.notify_all();
        if is_new == Ok(true) && opened.has_newer_list {
            *lock(&cluster.newer_list) = Some(source);
        }
    }
}
