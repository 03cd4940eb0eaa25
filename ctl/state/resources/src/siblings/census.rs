// SPDX-License-Identifier: GPL-2.0
//! Finds which sockets and network namespaces the members of a group have.

use crate::engine::rendezvous::Registry;
use nix::sched::CloneFlags;
use pmig_host::process;
use pmig_host::process_tree::first_alive;
use pmig_host::workload::Member;
use pmig_image::file_rules::runtime_files;
use pmig_image::file_rules::RuntimeKind;
use pmig_image::siblings;
use pmig_image::tree::Tree;
use pmig_proto::Target;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use pmig_wire::file::open;
use pmig_wire::inet::TcpConnection;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::Mutex;

/// A network namespace, with its inode number.
#[derive(Clone, Debug)]
pub(super) struct Network(pub(super) u64, Arc<File>);

impl Network {
    fn of(task: &str) -> io::Result<Self> {
        let file = setns::file(task, CloneFlags::CLONE_NEWNET)?;
        Ok(Self(file.metadata()?.ino(), Arc::new(file)))
    }

    pub(super) fn host() -> io::Result<Self> {
        Self::of("self")
    }

    pub(super) fn run<T: Send>(&self, work: fn() -> io::Result<T>) -> io::Result<T> {
        setns::within(self.1.as_fd(), work)
    }
}

/// What the members have.
#[derive(Clone, Debug, Default)]
pub(super) struct Census {
    /// The inode numbers of their sockets, by member index.
    sockets: BTreeMap<usize, HashSet<u64>>,
    pub(super) networks: BTreeMap<usize, Network>,
}

impl Census {
    /// Inspects running members.
    pub(super) fn take(group: &[Member]) -> io::Result<Self> {
        let mut census = Self::default();
        for (index, member) in group.iter().enumerate() {
            census.add(
                index,
                &process::selected(&Target::Cgroup(member.cgroup.clone()))?,
            )?;
        }
        Ok(census)
    }

    fn add(&mut self, index: usize, pids: &[u32]) -> io::Result<()> {
        let (mut sockets, mut network) = (HashSet::new(), None);
        for tid in pids.iter().copied().map(first_alive) {
            sockets.extend(sockets_of(tid).unless_unreadable()?.into_iter().flatten());
            if network.is_none() {
                network = Network::of(&tid.to_string()).unless_unreadable()?;
            }
        }
        self.sockets.insert(index, sockets);
        self.networks
            .extend(network.map(|network| (index, network)));
        Ok(())
    }

    /// Returns the index of the first member that has a socket.
    pub(super) fn owner(&self, inode: u64) -> Option<usize> {
        self.sockets
            .iter()
            .find_map(|(index, sockets)| sockets.contains(&inode).then_some(*index))
    }

    pub(super) fn has(&self, inode: u64) -> bool {
        self.owner(inode).is_some()
    }

    /// Runs `list` once in each of their network namespaces and in the host's.
    pub(super) fn list<T: Send>(&self, list: fn() -> io::Result<Vec<T>>) -> io::Result<Vec<T>> {
        let (mut seen, mut all) = (HashSet::new(), Vec::new());
        for network in self.networks.values().chain([&Network::host()?]) {
            if seen.insert(network.0) {
                all.extend(network.run(list)?);
            }
        }
        Ok(all)
    }
}

fn sockets_of(tid: u32) -> io::Result<Vec<u64>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(procfs::path::fds(tid))? {
        let name = fs::read_link(entry?.path()).unless_gone()?;
        all.extend(name.and_then(procfs::socket_inode));
    }
    Ok(all)
}

/// What the members of a frozen group tell each other on the source.
#[derive(Debug, Default)]
pub struct FrozenGroup {
    pub(super) census: Mutex<Census>,
    /// The host's addresses that each member expects to move.
    pub(super) addresses: Mutex<BTreeMap<usize, HashSet<IpAddr>>>,
    /// The captured ends of their connections, by network namespace, local and remote address.
    pub(super) connections: Mutex<HashMap<(u64, SocketAddr, SocketAddr), TcpConnection>>,
    /// The member that brings each surveyed file in `/run`, after whether it has that open. The greatest wins.
    carriers: Mutex<HashMap<Vec<u8>, (bool, usize)>>,
    /// The member that has captured each file in `/run`.
    captured_files: Mutex<HashMap<Vec<u8>, usize>>,
}

impl FrozenGroup {
    pub(crate) fn of(tree: &Tree) -> Arc<Self> {
        static ALL: Registry<Vec<Member>, FrozenGroup> = Registry::new();
        ALL.get(siblings::group(tree).to_vec())
    }

    /// Enters the frozen processes `pids` of a surveyed member, for as long as a member keeps the result.
    ///
    /// All do so before any is captured: reading a link in `/proc/PID/fd` takes a reference to the file, which the module
    /// would count as an outsider's.
    pub fn join(survey: &Tree, pids: &[u32]) -> io::Result<Option<Arc<Self>>> {
        let Some(index) = siblings::index(survey) else {
            return Ok(None);
        };
        let group = Self::of(survey);
        lock(&group.census).add(index, pids)?;
        lock(&group.addresses).insert(index, siblings::host_addresses(survey).collect());
        lock(&group.connections).clear();
        lock(&group.captured_files).clear();
        for path in offered_runtime_files(survey) {
            let is_open = survey
                .files
                .iter()
                .any(|of| of.path == *path && !of.has(open::FOLLOWS));
            let mut carriers = lock(&group.carriers);
            let carrier = carriers.entry(path.clone()).or_default();
            *carrier = (is_open, index).max(*carrier);
        }
        Ok(Some(group))
    }

    /// Returns the files in `/run` that the siblings of a frozen tree bring. They may share a `RuntimeDirectory=` or an account.
    pub(crate) fn files_of_siblings(tree: &Tree) -> HashSet<Vec<u8>> {
        let Some(index) = siblings::index(tree) else {
            return HashSet::new();
        };
        let mut carriers = lock(&Self::of(tree).carriers).clone();
        carriers.retain(|_, (_, carrier)| *carrier != index);
        carriers.into_keys().collect()
    }

    /// Returns a file in `/run` that another member has captured too. Each would get a copy of its own.
    pub(super) fn doubled_file(&self, tree: &Tree) -> Option<Vec<u8>> {
        let (index, mut captured) = (siblings::index(tree)?, lock(&self.captured_files));
        offered_runtime_files(tree)
            .find(|path| *captured.entry(path.to_vec()).or_insert(index) != index)
            .cloned()
    }
}

fn offered_runtime_files(tree: &Tree) -> impl Iterator<Item = &Vec<u8>> {
    runtime_files(tree)
        .iter()
        .filter(|file| file.kind == RuntimeKind::Offered)
        .map(|file| &file.path)
}

/// A listing of sockets, and who has them.
pub(super) struct Snapshot<T> {
    pub(super) census: Census,
    pub(super) sockets: Vec<T>,
    /// If the members run: the sockets that have outlasted the census.
    lasting: Option<HashSet<u64>>,
}

impl<T> Snapshot<T> {
    /// Lists the sockets of a group, which runs unless it is `frozen`.
    pub(super) fn take(
        group: &[Member],
        frozen: Option<&FrozenGroup>,
        list: impl Fn(&Census) -> io::Result<Vec<T>>,
        inode: fn(&T) -> u64,
    ) -> io::Result<Self> {
        if let Some(frozen) = frozen {
            let census = lock(&frozen.census).clone();
            return Ok(Self {
                sockets: list(&census)?,
                census,
                lasting: None,
            });
        }
        let sockets = list(&Census::take(group)?)?;
        let census = Census::take(group)?;
        let lasting = Some(list(&census)?.iter().map(inode).collect());
        Ok(Self {
            census,
            sockets,
            lasting,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        self.lasting.is_some()
    }

    /// Returns whether a listed socket is a member's, or may have been before it was closed.
    pub(super) fn is_inside(&self, inode: u64) -> bool {
        self.census.has(inode)
            || self
                .lasting
                .as_ref()
                .is_some_and(|lasting| !lasting.contains(&inode))
    }
}
