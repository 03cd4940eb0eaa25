// SPDX-License-Identifier: GPL-2.0
//! When processes migrate again, captures their ties from this host's proxy, so that the proxy on the next host
//! connects directly to the home node.

use crate::ties::capture::relayed;
use crate::ties::find;
use crate::ties::find::Connections;
use crate::ties::find::Tie;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_relay::proxy::hand_over::Outline;
use pmig_relay::proxy::hand_over::Step;
use pmig_relay::setup::RelayState;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use pmig_sys::terminal;
use pmig_wire::file::FileKind;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How long a proxy may be idle before it answers.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// The proxy of the processes that leave. If it is paused, it goes on when this is dropped.
#[derive(Debug)]
pub(super) struct LocalProxy {
    pid: u32,
    socket: OwnedFd,
    outline: Outline,
    is_paused: bool,
}

impl LocalProxy {
    /// Returns the proxy whose descendants are exactly the processes `pids`, if there is one.
    pub(super) fn of(pids: &[u32], pause: bool) -> Result<Option<Self>, CaptureError> {
        let parent_of = |pid: &u32| {
            let stat = Stat::read(pid).unless_gone();
            let parent = stat.map(|stat| stat.and_then(|stat| stat.ppid()));
            parent.map_err(io("read the parent of a process"))
        };
        let parent = pids.first().map_or(Ok(None), parent_of)?;
        let is_proxy = parent.map_or(Ok(false), program::is_proxy);
        let is_proxy = is_proxy.map_err(io("read the parent of a process"))?;
        let Some(pid) = parent.filter(|_| is_proxy) else {
            return Ok(None);
        };
        let is_ours = |other: &u32| pids.contains(other) || *other == pid;
        let parents: Vec<_> = pids.iter().map(parent_of).collect::<Result<_, _>>()?;
        let children = tasks::children(pid, pid).map_err(io("list the children of a proxy"))?;
        if !children.iter().chain(parents.iter().flatten()).all(is_ours) {
            return Ok(None);
        }
        let ask = || {
            let (socket, theirs) = mailbox::pair()?;
            mailbox::send(
                mailbox::of(pid)?.as_fd(),
                &Order::Describe { pause },
                &[theirs.as_fd()],
            )?;
            drop(theirs);
            mailbox::await_answer(pid, socket.as_fd(), ANSWER_LIMIT)?;
            let (outline, _) = mailbox::receive(socket.as_fd())?;
            Ok(Some(Self {
                pid,
                socket,
                outline,
                is_paused: pause,
            }))
        };
        ask().map_err(io("ask the proxy for its channels"))
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    fn channels(&self) -> impl Iterator<Item = &ChannelSpec> {
        self.outline.state.channels.iter().map(|(spec, _)| spec)
    }

    /// Returns the IP sockets of `tree` that it relays.
    pub(super) fn connections(&self, tree: &Tree) -> Connections {
        let (uses, index) = (tree.uses(), self.index());
        let files = tree
            .inet_sockets
            .iter()
            .filter_map(|end| tree.file(end.id()));
        let endpoint = |of: &OpenFile| {
            Some((
                of.file.inode.get(),
                index.channel_of(tree, &uses, of)?.endpoint.clone(),
            ))
        };
        files.filter_map(endpoint).collect()
    }

    fn index(&self) -> ChannelIndex<'_> {
        let mut index = ChannelIndex::default();
        for spec in self.channels() {
            let kind = match spec.endpoint {
                Endpoint::Pipe { .. } => FileKind::Pipe,
                Endpoint::Terminal { .. } => FileKind::Terminal,
                _ => FileKind::Socket,
            };
            if let Some(identity) = self.outline.identities.get(&spec.id) {
                index
                    .by_identity
                    .entry((kind as u32, *identity))
                    .or_insert(spec);
            } else if let Endpoint::Tcp(ends) = spec.endpoint {
                index.by_addresses.entry(ends).or_insert(spec);
            }
        }
        index
    }

    /// Returns the image that continues this relay, or `None` if some of `ties` lead to this host and not to the proxy.
    pub(super) fn hand_over(
        &self,
        tree: &Tree,
        ties: &[Tie],
    ) -> Result<Option<TiesImage>, CaptureError> {
        let (uses, index) = (tree.uses(), self.index());
        let own = |of: &OpenFile| Some(relayed(of.id(), index.channel_of(tree, &uses, of)?.id));
        let files: Vec<_> = tree.files.iter().filter_map(own).collect();
        let ids: HashSet<u32> = files.iter().map(|one| one.file).collect();
        if !ties
            .iter()
            .flat_map(|tie| &tie.files)
            .all(|id| ids.contains(id))
        {
            return Ok(None);
        }
        let mut state = self.outline.state.clone();
        if self.is_paused {
            if tree
                .inet_sockets
                .iter()
                .any(|end| ids.contains(&end.socket.listener.get()))
            {
                return Err(CaptureError::Busy(
                    "a relayed connection has not been accepted yet".to_owned(),
                ));
            }
            let mut queued = tree.unix_messages.iter();
            if queued.any(|one| ids.contains(&one.message.file.get()) && !one.rights.is_empty()) {
                let text = "a file descriptor is being passed over a relayed socket";
                return Err(CaptureError::Busy(text.to_owned()));
            }
            let ends: BTreeMap<_, _> = files.iter().map(|one| (one.channel, one.file)).collect();
            let ask = || {
                let copies = ends.values().map(|id| find::copy(&uses, *id));
                let copies = copies.collect::<std::io::Result<Vec<_>>>()?;
                let copies: Vec<_> = copies.iter().map(AsFd::as_fd).collect();
                let step = Step::Snapshot(ends.keys().copied().collect());
                mailbox::send(self.socket.as_fd(), &step, &copies)?;
                mailbox::await_answer(self.pid, self.socket.as_fd(), ANSWER_LIMIT)?;
                mailbox::receive::<Result<RelayState, String>>(self.socket.as_fd())
            };
            state = ask()
                .map_err(io("ask the proxy for its state"))?
                .0
                .map_err(CaptureError::Busy)?;
        }
        if let Some(origin) = &mut state.origin {
            origin.epoch = origin.epoch.saturating_add(1);
        }
        let mut job = self.outline.job;
        if state.has_exited {
            job.pid = tree.pid();
        }
        Ok(Some(TiesImage {
            job,
            has_parent: !state.is_severed,
            leader: 0,
            files,
            state,
        }))
    }

    pub(super) fn stay_paused(&self) -> Result<(), CaptureError> {
        mailbox::send(self.socket.as_fd(), &Step::Stay, &[]).map_err(io("keep the proxy paused"))
    }
}

/// The channels of a relay, by what their ends are known by.
#[derive(Default)]
struct ChannelIndex<'a> {
    /// By [`FileKind`], and inode or device number.
    by_identity: HashMap<(u32, u64), &'a ChannelSpec>,
    by_addresses: HashMap<[SocketAddr; 2], &'a ChannelSpec>,
}

impl<'a> ChannelIndex<'a> {
    /// Returns the channel whose end is the open file `of`.
    fn channel_of(&self, tree: &Tree, uses: &Uses<'_>, of: &OpenFile) -> Option<&'a ChannelSpec> {
        let identity = match of.kind() {
            FileKind::Pipe | FileKind::Socket => of.file.inode.get(),
            FileKind::Terminal if find::outside_terminals(tree).any(|one| one.id() == of.id()) => {
                terminal::device(find::copy(uses, of.id()).ok()?.as_fd())
                    .ok()?
                    .into()
            }
            _ => return None,
        };
        let by_addresses = || {
            let end = tree.inet_socket(of.id())?;
            self.by_addresses.get(&[end.own(), end.peer()])
        };
        let known = self.by_identity.get(&(of.kind() as u32, identity));
        known.or_else(by_addresses).copied()
    }
}
