// SPDX-License-Identifier: GPL-2.0
//! Finds the open files that tie a tree to this host, and describes them as channels.

use crate::inet::capture::stranded_sockets;
use pmig_core::obstacle::source;
use pmig_files::held;
use pmig_image::file::OpenFile;
use pmig_image::inet::InetSocketImage;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_image::unix::UnixSocketImage;
use pmig_relay::spec::Endpoint;
use pmig_sys::file;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::terminal;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::TCP;
use pmig_wire::process::facts;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::TERMINAL_MASTER;
use pmig_wire::unix;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::io::Read;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// The first major number of pty slaves, and how many there are (include/uapi/linux/major.h).
const PTY_MAJORS: std::ops::Range<u32> = 136..144;
/// Stands for the device number of a terminal that has hung up.
const HUNG_UP: u32 = u32::MAX;

/// The IP sockets that stay, by inode number.
pub(super) type Connections = BTreeMap<u64, Endpoint>;

/// A channel that is needed.
#[derive(Debug)]
pub(super) struct Tie {
    pub(super) endpoint: Endpoint,
    pub(super) is_shared: bool,
    /// The IDs of its open files.
    pub(super) files: Vec<u32>,
}

/// Duplicates a file descriptor of the open file `id`.
pub(super) fn copy(uses: &Uses<'_>, id: u32) -> io::Result<OwnedFd> {
    let holder = uses
        .descriptors(id)
        .first()
        .ok_or(io::ErrorKind::NotFound)?;
    process::copy_descriptor(holder.name())
}

/// Returns whether an open file can be replaced: a lock on it would not be relayed.
pub(super) fn is_plain(of: &OpenFile) -> bool {
    !of.has(open::NOT_A_DESCRIPTOR) && !of.has(open::LOCKED)
}

/// Finds the ends of the pipes and FIFOs that other processes have too.
pub(super) fn pipes(tree: &Tree, uses: &Uses<'_>) -> io::Result<Vec<Tie>> {
    let mut pipes: BTreeMap<_, Vec<&OpenFile>> = BTreeMap::new();
    for of in tree
        .files
        .iter()
        .filter(|of| matches!(of.kind(), FileKind::Pipe | FileKind::Fifo))
    {
        pipes.entry(of.object()).or_default().push(of);
    }
    let mut ties = Vec::new();
    for ends in pipes.into_values() {
        let outside = ends
            .iter()
            .map(|of| of.file.outside.get())
            .max()
            .unwrap_or(0);
        // One pipe cannot be read and written with different data, and packets would be merged.
        let is_odd = |of: &&OpenFile| {
            !is_plain(of) || of.has(open::READ | open::WRITE) || of.has(open::DIRECT)
        };
        if outside == 0 || ends.iter().any(is_odd) {
            continue;
        }
        let (readers, writers): (Vec<&OpenFile>, Vec<_>) =
            ends.iter().partition(|of| of.has(open::READ));
        let has_both_ends = !readers.is_empty() && !writers.is_empty();
        for (is_input, files) in [(true, readers), (false, writers)] {
            let Some(first) = files.first() else { continue };
            // A single other reference is the other end, unless nobody has that open.
            let is_shared = outside > 1
                || has_both_ends
                || is_input && file::has_hung_up(copy(uses, first.id())?.as_fd())?;
            ties.push(Tie {
                endpoint: Endpoint::Pipe {
                    is_input,
                    capacity: u32::try_from(first.file.special.get()).unwrap_or(u32::MAX),
                    has_both_ends,
                },
                is_shared,
                files: files.iter().map(|of| of.id()).collect(),
            });
        }
    }
    Ok(ties)
}

/// Finds the logs whose file position is shared with other processes: text files that are a standard output or error. The
/// process gets a pipe instead, which any such stream may be.
pub(super) fn logs(tree: &Tree, uses: &Uses<'_>) -> io::Result<Vec<Tie>> {
    const CAPACITY: u32 = 64 << 10;
    let is_shared = |of: &&OpenFile| {
        let is_output = || {
            uses.descriptors(of.id())
                .iter()
                .any(|one| matches!(one.fd(), 1 | 2))
        };
        let is_positioned = of.has(open::WRITE) && !of.has(open::READ) && !of.has(open::APPEND);
        of.kind() == FileKind::Regular
            && of.file.outside.get() != 0
            && is_positioned
            && is_plain(of)
            && is_output()
    };
    let mut ties = Vec::new();
    for of in tree.files.iter().filter(is_shared) {
        let (_user, mut head) = (tree.assume_user()?, Vec::new());
        let held = held::hold(tree, uses, &Default::default(), of)?;
        held.reopen()?.take(PAGE_SIZE).read_to_end(&mut head)?;
        // The writer of another format may seek.
        if !head.contains(&0) {
            let endpoint = Endpoint::Pipe {
                is_input: false,
                capacity: CAPACITY,
                has_both_ends: false,
            };
            ties.push(Tie {
                endpoint,
                is_shared: true,
                files: vec![of.id()],
            });
        }
    }
    Ok(ties)
}

/// Takes out the pty pairs whose master other processes have too, as after a parent has leaked it. Returns a tie for each
/// master. Their slaves are then terminals like any other, so a pair with one stays unless the ties are to last.
pub(super) fn shared_masters(tree: &mut Tree, ties_last: bool) -> Vec<Tie> {
    let is_shared = |end: &&TerminalFile| {
        let of = tree.file(end.file.get());
        let is_alone = || {
            tree.terminal_files
                .iter()
                .filter(|other| other.pair == end.pair)
                .count()
                == 1
        };
        (ties_last || is_alone())
            && end.flags.get() & TERMINAL_MASTER != 0
            && of.is_some_and(|of| of.file.outside.get() != 0 && is_plain(of))
    };
    let masters: Vec<TerminalFile> = tree
        .terminal_files
        .iter()
        .filter(is_shared)
        .copied()
        .collect();
    let moves = |pair| masters.iter().all(|end| end.pair != pair);
    tree.terminals.retain(|one| moves(one.pair));
    tree.terminal_files.retain(|one| moves(one.pair));
    tree.terminal_data.retain(|one| moves(one.data.pair));
    tree.controlling_terminals.retain(|one| moves(one.pair));
    let tie = |end: &TerminalFile| Tie {
        endpoint: Endpoint::Terminal {
            termios: terminal::Termios::default().raw(),
            window: Default::default(),
            is_controlling: false,
            is_output: false,
        },
        is_shared: true,
        files: vec![end.file.get()],
    };
    masters.iter().map(tie).collect()
}

/// Returns whether `fd` cannot be opened again: a regular file would lose its position, and a pty master would be another.
pub(super) fn is_irreplaceable(fd: BorrowedFd<'_>) -> io::Result<bool> {
    let status = file::status_of_cached(fd)?;
    Ok(status.kind() == libc::S_IFREG
        || status.kind() == libc::S_IFCHR && status.special == libc::makedev(5, 2))
}

/// Returns whether a process has a controlling terminal whose master is not in the tree.
pub(super) fn has_outside_terminal(tree: &Tree, image: &Image) -> bool {
    let mut inside = tree.controlling_terminals.iter();
    image.process.facts.get() & facts::TERMINAL != 0
        && !inside.any(|one| one.pid.get() == image.pid())
}

/// Returns the open terminals whose master is not in the tree.
pub(super) fn outside_terminals(tree: &Tree) -> impl Iterator<Item = &OpenFile> {
    let is_inside = |of: &OpenFile| {
        tree.terminal_files
            .iter()
            .any(|end| end.file.get() == of.id())
    };
    let all = tree
        .files
        .iter()
        .filter(|of| of.kind() == FileKind::Terminal);
    all.filter(move |of| is_plain(of) && !is_inside(of))
}

/// Finds the terminals. `root` is the process that gets the deputy.
pub(super) fn terminals(tree: &Tree, uses: &Uses<'_>, root: &Image) -> io::Result<Vec<Tie>> {
    let controlling = match has_outside_terminal(tree, root) {
        true => Stat::read(root.host_pid())?
            .terminal()
            .filter(|device| *device != 0),
        false => None,
    };
    let mut devices: BTreeMap<u32, Tie> = BTreeMap::new();
    let new = |is_controlling| Tie {
        endpoint: Endpoint::Terminal {
            termios: Default::default(),
            window: Default::default(),
            is_controlling,
            is_output: false,
        },
        is_shared: true,
        files: Vec::new(),
    };
    devices.extend(controlling.map(|device| (device, new(true))));
    for of in outside_terminals(tree) {
        let fd = copy(uses, of.id())?;
        // A master has the device number of its slave.
        if is_irreplaceable(fd.as_fd())? {
            continue;
        }
        let device = terminal::device(fd.as_fd()).unwrap_or(HUNG_UP);
        let numbers: Vec<u32> = uses
            .descriptors(of.id())
            .iter()
            .map(|one| one.fd())
            .collect();
        // Any other is a device, such as a modem. `/dev/tty` can be opened again only by its session.
        let is_of_user =
            PTY_MAJORS.contains(&(device >> 8 & 0xfff)) || numbers.iter().any(|fd| *fd <= 2);
        if Some(device) != controlling
            && device != HUNG_UP
            && (!is_of_user || of.path == b"/dev/tty")
        {
            continue;
        }
        let tie = devices.entry(device).or_insert_with(|| new(false));
        tie.files.push(of.id());
        if let Endpoint::Terminal {
            termios,
            window,
            is_output,
            ..
        } = &mut tie.endpoint
        {
            *termios = terminal::termios(fd.as_fd()).unwrap_or(*termios);
            *window = terminal::window(fd.as_fd()).unwrap_or(*window);
            *is_output |= numbers.contains(&1);
        }
    }
    Ok(devices.into_values().collect())
}

/// Finds the connected unix sockets whose peer stays, or that other processes have too.
pub(super) fn unix_sockets(tree: &Tree, uses: &Uses<'_>) -> io::Result<Vec<Tie>> {
    let is_shared = |id: u32| tree.file(id).is_some_and(|of| of.file.outside.get() != 0);
    let can_be_relayed = |end: &UnixSocketImage| {
        let mut queued = tree
            .unix_messages
            .iter()
            .filter(|one| one.message.file.get() == end.id());
        tree.file(end.id()).is_some_and(is_plain) && queued.all(|one| one.rights.is_empty())
    };
    let mut ties = Vec::new();
    for end in &tree.unix_sockets {
        let is_tie = match tree.unix_socket(end.peer()) {
            // Both ends stay if one does.
            Some(peer) => (is_shared(end.id()) || is_shared(peer.id())) && can_be_relayed(peer),
            None => {
                end.has(unix::property::PEER_OUTSIDE)
                    || end.has(unix::property::PEER_PENDING)
                    || end.has(unix::property::PEER_CLOSED) && is_shared(end.id())
            }
        };
        if !is_tie || !can_be_relayed(end) || tree.logs.iter().any(|log| log.file.get() == end.id())
        {
            continue;
        }
        let fd = copy(uses, end.id())?;
        let name = |of_peer| {
            let address = net::name(fd.as_fd(), of_peer).unwrap_or_default();
            let mut path = address
                .get(size_of::<libc::sa_family_t>()..)
                .unwrap_or_default()
                .to_vec();
            path.truncate(unix::MAX_NAME);
            path
        };
        let names = [name(false), name(true)];
        // Every frame of a Wayland client is in shared memory.
        let last = names[1].rsplit(|byte| *byte == b'/').next();
        if last.is_some_and(|last| last.starts_with(b"wayland-")) {
            continue;
        }
        ties.push(Tie {
            endpoint: Endpoint::Unix {
                kind: end.socket.kind.get() as i32,
                names,
                peer_ids: [end.socket.peer_uid.get(), end.socket.peer_gid.get()],
            },
            is_shared: is_shared(end.id()),
            files: vec![end.id()],
        });
    }
    Ok(ties)
}

/// Returns what an IP socket would be relayed as, if it can be.
pub(super) fn endpoint_of(end: &InetSocketImage) -> Option<Endpoint> {
    let addresses = [end.own(), end.peer()];
    // The scratch namespace has no other device for a scope to name.
    let is_scoped =
        |one: &SocketAddr| matches!(one, SocketAddr::V6(own) if own.ip().is_unicast_link_local());
    if end.has(property::RAW) || addresses.iter().any(is_scoped) || end.peer().ip().is_multicast() {
        return None;
    }
    match (end.socket.protocol.get(), end.socket.state.get()) {
        (TCP, state::LISTEN) => Some(Endpoint::Listener {
            address: end.own(),
            backlog: end.socket.backlog.get(),
        }),
        (TCP, now) if state::CONNECTED.contains(&now) => Some(Endpoint::Tcp(addresses)),
        (protocol, _) if protocol == libc::IPPROTO_UDP as u32 && end.peer().port() != 0 => {
            Some(Endpoint::Udp(addresses))
        }
        _ => None,
    }
}

/// Finds the IP sockets whose address or peer stays, or that other processes have too.
pub(super) fn connections(tree: &Tree) -> Connections {
    let stranded = stranded_sockets(tree).into_iter();
    let stranded = stranded
        .filter(|(_, why)| [&source::ADDRESS_STAYS, &source::CONNECTION_OUTSIDE].contains(why));
    let stranded: HashSet<u32> = stranded.map(|(id, _)| id).collect();
    let ends: HashMap<_, _> = tree
        .inet_sockets
        .iter()
        .map(|end| (end.tuple(), end.id()))
        .collect();
    let tie = |end: &InetSocketImage| {
        let of = tree.file(end.id()).filter(|of| is_plain(of))?;
        let is_shared = of.file.outside.get() != 0;
        // Another process would take its clients. The two ends of a connection stay together, if their address does.
        let [own, peer] = end.tuple();
        let is_odd = match (end.is_listening(), ends.get(&[peer, own])) {
            (true, _) => is_shared,
            (false, Some(peer)) => {
                *peer == end.id() || ![*peer, end.id()].iter().all(|id| stranded.contains(id))
            }
            (false, None) => false,
        };
        let is_tie = (is_shared || stranded.contains(&end.id())) && !is_odd;
        Some((of.file.inode.get(), endpoint_of(end).filter(|_| is_tie)?))
    };
    tree.inet_sockets.iter().filter_map(tie).collect()
}

/// Returns the open files of the IP sockets in `connections`.
pub(super) fn staying<'a>(
    tree: &'a Tree,
    connections: &'a Connections,
) -> impl Iterator<Item = (&'a OpenFile, &'a Endpoint)> {
    let files = tree
        .inet_sockets
        .iter()
        .filter_map(|end| tree.file(end.id()));
    files.filter_map(|of| Some((of, connections.get(&of.file.inode.get())?)))
}

/// Returns a tie for each IP socket in `connections`.
pub(super) fn socket_ties<'a>(
    tree: &'a Tree,
    connections: &'a Connections,
) -> impl Iterator<Item = Tie> + 'a {
    staying(tree, connections).map(|(of, endpoint)| Tie {
        endpoint: endpoint.clone(),
        is_shared: of.file.outside.get() != 0,
        files: vec![of.id()],
    })
}

/// Returns whether `peer` names a server for which the destination's would be no substitute. Each host has its own systemd,
/// D-Bus and name services.
pub(super) fn is_local_server(peer: &[u8]) -> bool {
    const OF_EVERY_HOST: [&str; 4] = ["/run/dbus/", "/run/nscd/", "/run/systemd/", "/lib/sss/"];
    let path = peer.strip_prefix(b"/var").unwrap_or(peer);
    !peer.is_empty()
        && !OF_EVERY_HOST
            .iter()
            .any(|top| path.starts_with(top.as_bytes()))
}
