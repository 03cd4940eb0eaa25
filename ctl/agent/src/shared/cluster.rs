// SPDX-License-Identifier: GPL-2.0
//! The cluster state that an agent's threads share, and blocking requests to other nodes over the gossip protocol.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::OnceLock;
use std::time::Duration;
use std::time::Instant;

use pmig_cluster::balancer::Balancer;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::State;
use pmig_cluster::offer::LOAD_WINDOW;
use pmig_cluster::packet::Bid;
use pmig_cluster::packet::Ticket;
use pmig_cluster::trader::Trader;
use pmig_net::transport::address::PeerAddress;
use pmig_net::trust::envelope::Envelopes;
use pmig_net::trust::Trust;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::sync::lock;

use crate::residents::Residents;

/// How long a live node may take to answer a packet.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// How many nodes are queried at once. The answers must fit the socket's buffer.
const QUERY_BATCH: usize = 64;

/// How long an agent that has just begun to gossip may take to find its peers.
const JOIN_TIME: Duration = Duration::from_secs(5);

/// The trader, with what it sends by.
pub(crate) struct Member {
    pub(crate) trader: Trader,
    pub(crate) envelopes: Envelopes,
    pub(crate) socket: Arc<UdpSocket>,
    pub(crate) since: Instant,
}

pub(crate) struct Cluster {
    /// `None` while this host does not gossip.
    pub(crate) member: Mutex<Option<Member>>,
    pub(crate) trust: OnceLock<Arc<Trust>>,
    /// Notified when gossip starts, and for each packet that arrives.
    pub(crate) changed: Condvar,
    pub(crate) balancer: Mutex<Balancer>,
    /// Peers of migrations. Nodes that joined before there was gossip have no other seed.
    pub(crate) callers: Mutex<BTreeSet<SocketAddr>>,
    /// A node with a newer revocation list.
    pub(crate) newer_list: Mutex<Option<SocketAddr>>,
    /// Whether the owner of this workstation is using it.
    pub(crate) is_in_use: AtomicBool,
    pub(crate) residents: Residents,
    epoch: Instant,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}

impl Cluster {
    pub(crate) fn new(state_directory: Option<&Path>) -> Self {
        Self {
            member: Mutex::default(),
            trust: OnceLock::new(),
            changed: Condvar::new(),
            balancer: Mutex::default(),
            callers: Mutex::default(),
            newer_list: Mutex::default(),
            is_in_use: AtomicBool::default(),
            residents: Residents::load(state_directory),
            epoch: Instant::now(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Calls the trader, and sends its packets.
    pub(crate) fn trade<T>(&self, call: impl FnOnce(&mut Trader) -> T) -> Result<T, Failure> {
        let mut member = lock(&self.member);
        let text = "this host's agent does not gossip: join a cluster (`pmigctl trust --help`), or see its log";
        let Member {
            trader,
            envelopes,
            socket,
            ..
        } = member
            .as_mut()
            .ok_or_else(|| Failure::new(FailureCode::NoNodes, text))?;
        trader.advance(self.now());
        let result = call(trader);
        for (to, packet) in trader.take_packets() {
            if let Err(error) = envelopes
                .seal(&packet)
                .map_err(std::io::Error::other)
                .and_then(|datagram| socket.send_to(&datagram, to))
            {
                tracing::trace!(%to, %error, "cannot send a gossip packet");
            }
        }
        Ok(result)
    }

    fn wait_until(&self, limit: Duration, holds: impl Fn(&Trader) -> bool) {
        let is_pending =
            |member: &mut Option<Member>| member.as_ref().is_some_and(|own| !holds(&own.trader));
        drop(
            self.changed
                .wait_timeout_while(lock(&self.member), limit, is_pending),
        );
    }

    /// Returns the name of this node, or else the hostname.
    pub(crate) fn name(&self) -> String {
        let own = lock(&self.member)
            .as_ref()
            .map(|own| own.trader.local().name);
        own.unwrap_or_else(|| {
            nix::unistd::gethostname()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        })
    }

    /// Takes note of the agent at the other end of a migration.
    pub(crate) fn met(&self, host: &str, port: u16) {
        lock(&self.callers).extend(
            host.parse()
                .ok()
                .filter(|_| port != 0)
                .map(|ip| SocketAddr::new(ip, port)),
        );
    }

    /// Returns all nodes by name, as gossip has left them.
    pub(crate) fn known(&self) -> Result<Vec<Node>, Failure> {
        let mut all = self.trade(|trader| [trader.others(None), vec![trader.local()]].concat())?;
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// Like [`Self::known`], after asking for the offers that are older than `max_age`.
    pub(crate) fn nodes(&self, max_age: Duration) -> Result<Vec<Node>, Failure> {
        // `trust join` may have just returned.
        let is_starting = |member: &mut Option<Member>| {
            member.is_none() && self.trust.get().is_some_and(|trust| trust.exists())
        };
        drop(
            self.changed
                .wait_timeout_while(lock(&self.member), ANSWER_LIMIT, is_starting),
        );
        let age = lock(&self.member)
            .as_ref()
            .map_or(JOIN_TIME, |own| own.since.elapsed());
        self.wait_until(JOIN_TIME.saturating_sub(age), |trader| trader.peers() > 0);
        let mut stale = self.known()?;
        stale.retain(|node| {
            !node.is_local
                && node.offer.state != State::Down
                && node
                    .age_ms
                    .is_none_or(|age| Duration::from_millis(age) >= max_age)
        });
        for batch in stale.chunks(QUERY_BATCH) {
            let asked = self.now();
            self.trade(|trader| batch.iter().for_each(|node| trader.query(node.address)))?;
            self.wait_until(ANSWER_LIMIT, |trader| {
                batch.iter().all(|node| trader.has_heard(&node.name, asked))
            });
        }
        self.known()
    }

    /// Returns [`Self::nodes`] for one decision. In a large cluster most offers may be old: a reservation checks them.
    pub(crate) fn candidates(&self) -> Result<Vec<Node>, Failure> {
        let peers = self.trade(|trader| trader.peers()).unwrap_or(0);
        self.nodes(if peers <= QUERY_BATCH {
            Duration::ZERO
        } else {
            LOAD_WINDOW * peers as u32
        })
    }

    /// Reserves room for a job. Returns `None` if the host refuses.
    pub(crate) fn reserve(
        &self,
        node: &Node,
        bid: Bid,
    ) -> Result<Option<ReservationGuard<'_>>, Failure> {
        // Either datagram may be lost.
        for _ in 0..2 {
            let ticket = self.trade(|trader| trader.reserve(node, bid.clone()))?;
            let guard = ReservationGuard(self, ticket);
            self.wait_until(ANSWER_LIMIT, |trader| trader.answer(ticket).is_some());
            if let Some(is_granted) = self.trade(|trader| trader.answer(ticket))? {
                return Ok(is_granted.then_some(guard));
            }
        }
        Err(Failure::new(
            FailureCode::CannotConnect,
            format!("no answer from UDP {}", PeerAddress::from(node.address)),
        ))
    }
}

/// Releases a reservation when dropped.
pub(crate) struct ReservationGuard<'a>(&'a Cluster, Ticket);

impl Drop for ReservationGuard<'_> {
    fn drop(&mut self) {
        // Without a trader it expires.
        drop(self.0.trade(|trader| trader.release(self.1)));
    }
}
