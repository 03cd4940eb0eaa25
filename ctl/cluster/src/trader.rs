// SPDX-License-Identifier: GPL-2.0
//! The trader, one agent's gossip state machine. It tracks membership, the load and capacity that each host advertises
//! (its *offer*), and capacity reservations for migrating jobs.
//!
//! Each packet carries the offer of its sender and no other, so a node cannot speak for another, and its traffic does not
//! grow with the cluster. As SWIM probes in random order, each host has fresh offers of a different random sample.

use crate::reservations::Launchers;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use foca::Identity;
use foca::Member;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::RngExt;
use rand::SeedableRng;

use crate::membership::Membership;
use crate::membership::MAX_PAYLOAD;
use crate::offer::is_printable;
use crate::offer::Node;
use crate::offer::Offer;
use crate::offer::State;
use crate::packet::key_of;
use crate::packet::Bid;
use crate::packet::Message;
use crate::packet::NodeId;
use crate::packet::Packet;
use crate::packet::Ticket;
use crate::placement;
use crate::reservations::Reservations;

/// How often a seed or a failed node is contacted, which heals partitions: while alone, and otherwise.
const CONTACT_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// Gossip has delivered a change after this time. A node that still knows fewer members than a peer asks for the list.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// The last packet of a node.
struct Heard {
    at: Duration,
    /// Its generation and sequence number.
    stamp: (u64, u64),
    offer: Offer,
}

/// The gossip state of one agent.
pub struct Trader {
    membership: Membership,
    /// This host's measured offer, without reservations.
    pub measured: Offer,
    /// Addresses at which members may be found.
    pub seeds: Vec<SocketAddr>,
    heard: BTreeMap<u64, Heard>,
    reservations: Reservations,
    launchers: Launchers,
    /// This host's open requests: the key of the host that was asked, and its answer.
    bids: BTreeMap<Ticket, (u64, Option<bool>)>,
    outbox: Vec<(SocketAddr, Vec<u8>)>,
    now: Duration,
    sequence: u64,
    next_contact: Duration,
    /// When it last knew as many members as a peer, or asked for them.
    level_at: Option<Duration>,
    random: SmallRng,
}

impl Trader {
    /// Creates one that knows nobody. `generation` should exceed that of the node's previous agent. With an unspecified
    /// `address` it only queries its seeds, until [`Self::set_address`].
    pub fn new(name: &str, address: SocketAddr, generation: u64, seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        Self {
            membership: Membership::new(
                NodeId {
                    name: name.to_owned().into(),
                    address,
                    generation,
                },
                random.random(),
            ),
            measured: Offer::default(),
            seeds: Vec::new(),
            heard: BTreeMap::new(),
            reservations: Reservations::default(),
            launchers: Launchers::default(),
            bids: BTreeMap::new(),
            outbox: Vec::new(),
            now: Duration::ZERO,
            sequence: 0,
            next_contact: Duration::ZERO,
            level_at: None,
            random,
        }
    }

    fn id(&self) -> &NodeId {
        self.membership.swim.identity()
    }

    /// Returns the number of other live members.
    pub fn peers(&self) -> usize {
        self.membership.swim.num_members()
    }

    /// Returns this host.
    pub fn local(&self) -> Node {
        let measured = self.launchers.apply(self.now, self.measured.clone());
        Node {
            name: self.id().name.text.to_string(),
            address: self.id().address,
            is_local: true,
            offer: self.reservations.apply(self.now, measured),
            age_ms: Some(0),
        }
    }

    /// Takes out of the load a process that has been `runnable` for so long to start a job, and now waits for it.
    pub fn discount_launcher(&mut self, runnable: Duration) {
        self.launchers.add(self.now, runnable);
    }

    /// Returns the other members, including failed ones. With `max_age`, only those with such a recent offer.
    pub fn others(&self, max_age: Option<Duration>) -> Vec<Node> {
        let node = |member: &Member<NodeId>| {
            let NodeId { name, address, .. } = member.id();
            let heard = self.heard.get(&name.key);
            let age = heard.map(|heard| self.now - heard.at);
            if max_age.is_some_and(|most| age.is_none_or(|age| age > most))
                || name.key == self.id().name.key
                || !is_printable(&name.text)
            {
                return None;
            }
            let unknown = || Offer {
                state: State::Unknown,
                ..Offer::default()
            };
            let mut offer = heard.map_or_else(unknown, |heard| heard.offer.clone());
            if member.state() == foca::State::Down {
                offer.state = State::Down;
            }
            let age_ms = age.map(|age| age.as_millis() as u64);
            Some(Node {
                name: name.text.to_string(),
                address: *address,
                is_local: false,
                offer,
                age_ms,
            })
        };
        self.membership
            .swim
            .iter_membership_state()
            .filter_map(node)
            .collect()
    }

    /// Returns whether the node `name` has sent a packet at or after `time`.
    pub fn has_heard(&self, name: &str, time: Duration) -> bool {
        self.heard
            .get(&key_of(name))
            .is_some_and(|heard| heard.at >= time)
    }

    /// Takes the packets to send.
    pub fn take_packets(&mut self) -> Vec<(SocketAddr, Vec<u8>)> {
        std::mem::take(&mut self.outbox)
    }

    fn send(&mut self, address: SocketAddr, to: Option<u64>, message: Message) {
        self.sequence += 1;
        let packet = Packet {
            from: self.id().clone(),
            to,
            sequence: self.sequence,
            members: self.peers(),
            message,
            offer: self.local().offer,
        };
        self.outbox
            .extend(postcard::to_vec(&packet).map(|bytes| (address, bytes)));
    }

    fn send_swim(&mut self, packets: Vec<(NodeId, Vec<u8>)>) {
        for (to, bytes) in packets {
            self.send(to.address, Some(to.name.key), Message::Swim(bytes));
        }
    }

    fn renew(&mut self, id: NodeId) {
        if let Some(id) = id.renew() {
            let packets = self
                .membership
                .call(self.now, |swim, runtime| swim.change_identity(id, runtime));
            self.send_swim(packets);
        }
    }

    /// Sets the address at which the others reach this host.
    pub fn set_address(&mut self, address: SocketAddr) {
        if address != self.id().address {
            self.renew(NodeId {
                address,
                ..self.id().clone()
            });
        }
    }

    /// Tells the others that this agent stops.
    pub fn leave(&mut self) {
        let packets = self
            .membership
            .call(self.now, |swim, runtime| swim.leave_cluster(runtime));
        self.send_swim(packets);
    }

    /// Sets the time and runs the timers. Needed every 200 to 500 ms.
    pub fn advance(&mut self, now: Duration) {
        self.now = now.max(self.now);
        while let Some(timer) = self.membership.due(now) {
            let packets = self
                .membership
                .call(now, |swim, runtime| swim.handle_timer(timer, runtime));
            self.send_swim(packets);
        }
        if now >= self.next_contact {
            self.next_contact = now + CONTACT_INTERVALS[usize::from(self.peers() > 0)];
            self.contact();
        }
    }

    fn contact(&mut self) {
        let swim = &self.membership.swim;
        let is_missing = |address: &SocketAddr| {
            *address != swim.identity().address
                && swim.iter_members().all(|one| one.id().address != *address)
        };
        let down = swim
            .iter_membership_state()
            .filter(|one| one.state() == foca::State::Down);
        let all = down
            .map(|one| one.id().address)
            .chain(self.seeds.iter().copied());
        let missing: Vec<_> = all
            .filter(|address| !address.ip().is_unspecified() && is_missing(address))
            .collect();
        // All members together contact a missing address about as often as a few would.
        if self.random.random_range(0..=self.peers() / 4) < missing.len()
            && let Some(address) = missing.into_iter().choose(&mut self.random)
        {
            self.query(address);
        }
    }

    /// Asks the agent at `address` for its offer. It becomes a member by answering.
    pub fn query(&mut self, address: SocketAddr) {
        self.send(address, None, Message::Query);
    }

    /// Asks a host, which may be this one, for a reservation. Every ticket must be [released](Self::release).
    pub fn reserve(&mut self, node: &Node, bid: Bid) -> Ticket {
        let (ticket, key) = (Ticket(self.random.random()), key_of(&node.name));
        let answer = node.is_local.then(|| self.grant(key, ticket, &bid));
        if answer.is_none() {
            self.send(node.address, Some(key), Message::Reserve(ticket, bid));
        }
        self.bids.insert(ticket, (key, answer));
        ticket
    }

    /// Returns whether a reservation was granted, once that is known.
    pub fn answer(&self, ticket: Ticket) -> Option<bool> {
        self.bids.get(&ticket)?.1
    }

    /// Ends a reservation, whether its job has arrived or not.
    pub fn release(&mut self, ticket: Ticket) {
        let Some((key, None | Some(true))) = self.bids.remove(&ticket) else {
            return;
        };
        match self.membership.alive(key) {
            Some(id) => self.send(id.address, Some(key), Message::Release(ticket)),
            None => self.reservations.release(self.now, (key, ticket)),
        }
    }

    fn grant(&mut self, source: u64, ticket: Ticket, bid: &Bid) -> bool {
        let cost = placement::quote(&self.local(), &bid.demand);
        cost.is_ok_and(|cost| cost.total <= bid.max_cost)
            && self.reservations.add(self.now, (source, ticket), bid)
    }

    /// Handles a packet that came from `source` with the signature of the node `signer`. Returns whether it was valid and
    /// new.
    pub fn receive(&mut self, source: SocketAddr, signer: &str, bytes: &[u8]) -> bool {
        let Ok(Packet {
            from,
            to,
            sequence,
            members,
            message,
            offer,
        }) = postcard::from_bytes(bytes)
        else {
            return false;
        };
        let (key, own, stamp) = (
            from.name.key,
            self.id().name.key,
            (from.generation, sequence),
        );
        if *from.name.text != *signer
            || key == own
            || to.is_some_and(|to| to != own)
            || !offer.is_valid()
        {
            return false;
        }
        let has_address = !from.address.ip().is_unspecified();
        if let Some((generation, _)) = self
            .heard
            .get(&key)
            .map(|heard| heard.stamp)
            .filter(|last| *last >= stamp)
        {
            if generation > from.generation && matches!(message, Message::Query | Message::Offer) {
                self.send(source, Some(key), Message::Outdated(generation));
            }
            return false;
        }
        self.heard.insert(
            key,
            Heard {
                at: self.now,
                stamp,
                offer,
            },
        );
        // An offer answers a query, which is how a seed is found.
        if matches!(message, Message::Offer)
            && has_address
            && self.membership.alive(key) != Some(&from)
        {
            let packets = self
                .membership
                .call(self.now, |swim, runtime| swim.announce(from, runtime));
            self.send_swim(packets);
        }
        let mut replies = self.handle(key, message);
        replies.extend(self.is_behind(members).then_some(Message::List));
        replies
            .into_iter()
            .for_each(|reply| self.send(source, Some(key), reply));
        true
    }

    /// Returns whether to ask a peer that knows so many `members` for its list.
    fn is_behind(&mut self, members: usize) -> bool {
        let is_new = self.peers() > 0 && self.level_at.is_none();
        let is_due = is_new || self.level_at.is_some_and(|at| self.now >= at + SETTLE_TIME);
        if is_due || members <= self.peers() {
            self.level_at = (self.peers() > 0).then_some(self.now);
        }
        is_due && members > self.peers()
    }

    /// Returns the replies to a message.
    fn handle(&mut self, sender: u64, message: Message) -> Vec<Message> {
        match message {
            Message::Query => return vec![Message::Offer],
            Message::List => return self.member_list(),
            Message::Reserve(ticket, bid) => {
                return vec![Message::Reserved(ticket, self.grant(sender, ticket, &bid))]
            }
            Message::Swim(bytes) => {
                let packets = self
                    .membership
                    .call(self.now, |swim, runtime| swim.handle_data(&bytes, runtime));
                self.send_swim(packets);
            }
            Message::Members(all) => {
                let packets = self.membership.call(self.now, |swim, runtime| {
                    swim.apply_many(all.into_iter(), false, runtime)
                });
                self.send_swim(packets);
            }
            Message::Outdated(generation) if generation > self.id().generation => {
                self.renew(NodeId {
                    generation,
                    ..self.id().clone()
                })
            }
            Message::Reserved(ticket, is_granted) => {
                if let Some((_, answer)) = self
                    .bids
                    .get_mut(&ticket)
                    .filter(|(asked, _)| *asked == sender)
                {
                    *answer = Some(is_granted);
                }
            }
            Message::Release(ticket) => self.reservations.release(self.now, (sender, ticket)),
            Message::Offer | Message::Outdated(_) => {}
        }
        Vec::new()
    }

    fn member_list(&self) -> Vec<Message> {
        /// The encoded size of a member without its name, at most.
        const OVERHEAD: usize = 36;
        let all: Vec<_> = self.membership.swim.iter_members().cloned().collect();
        let longest = all
            .iter()
            .map(|one| one.id().name.text.len())
            .max()
            .unwrap_or(0);
        all.chunks((MAX_PAYLOAD / (longest + OVERHEAD)).max(1))
            .map(|part| Message::Members(part.to_vec()))
            .collect()
    }
}
