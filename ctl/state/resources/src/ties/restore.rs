// SPDX-License-Identifier: GPL-2.0
//! Gives the processes their relayed files, and their proxy the other ends.

use crate::engine::fd_passing::give;
use crate::engine::fd_passing::make_mailbox;
use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use crate::engine::fdstore::ProxyChannels;
use crate::engine::needs::ProxyNeeds;
use crate::engine::proxy::open_master;
use crate::engine::proxy::ProxyTerminal;
use crate::engine::stage::Restore;
use crate::inet::conntrack::plain;
use crate::ties::endpoints;
use crate::ties::endpoints::Ends;
use crate::ties::options;
use crate::ties::options::OPTIONS;
use linux_raw_sys::ioctl::TIOCSCTTY;
use linux_raw_sys::ioctl::TIOCSPGRP;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::OFlag;
use pmig_host::error::VesselError;
use pmig_image::data;
use pmig_image::ties::DeputyPlace;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_relay::setup::ProxySetup;
use pmig_relay::setup::Setup;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_sys::net;
use pmig_sys::net::rights;
use pmig_sys::setns;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::record::Kind;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// Returns `None` if the tree has no proxy.
pub(crate) fn proxy_needs(tree: &Tree) -> Option<ProxyNeeds> {
    let image = tree.ties.of_job().filter(|_| tree.ties.place.is_none())?;
    let root = tree.place_of(image.job.pid).filter(|_| image.has_parent);
    Some(ProxyNeeds {
        pid: root.map_or(0, |index| tree.processes[index].process.parent_pid.get()),
        has_terminal: image.leader == 0
            && image.channels().any(|spec| spec.endpoint.is_controlling()),
    })
}

/// Returns the number of file descriptors that the restore helper needs for ties, besides one for each open file.
pub(crate) fn limit(tree: &Tree) -> usize {
    // A workload may be provided with sockets that its survey does not show.
    let spare = data::workload(tree).map_or(0, |_| rights::MAX_FILES + 8);
    tree.ties.of_job().map_or(spare, |image| {
        rights::MAX_FILES + 8 + 2 * image.state.channels.len()
    })
}

fn failed() -> impl FnOnce(io::Error) -> VesselError {
    VesselError::agent("create the relayed files")
}

/// Creates the relayed files in the fdstore, and the channels of the proxy.
pub(crate) fn make(restorer: &FileRestorer<'_>, image: &TiesImage) -> Result<(), VesselError> {
    let (own_end, mailbox) = make_mailbox(restorer)?;
    let (network, mut ends) = make_ends(restorer, image)?;
    let ends_of = |id| ends.get(&id).ok_or(io::ErrorKind::NotFound);
    let open_files = || {
        let (mut files, relayed) = (Vec::new(), image.files_by_channel());
        for spec in image.channels() {
            for one in relayed.of(spec.id) {
                let of = restorer
                    .tree
                    .file(one.file)
                    .ok_or(io::ErrorKind::NotFound)?;
                let file = ends_of(spec.id)?.open(&spec.endpoint, access(of))?;
                fcntl(
                    &file,
                    FcntlArg::F_SETFL(OFlag::from_bits_retain(status_flags(of))),
                )?;
                for (name, value) in &one.options {
                    options::restore(file.as_fd(), *name, value, restorer.tree.guest.is_none())?;
                }
                files.push((one.file, file));
            }
        }
        io::Result::Ok(files)
    };
    let files = open_files().map_err(failed())?;
    let controlling = image.channels().find(|spec| spec.endpoint.is_controlling());
    let controlling = controlling
        .filter(|_| image.leader != 0)
        .and_then(|spec| ends.get(&spec.id));
    let mut given: Vec<_> = files.iter().map(|(_, file)| file.as_fd()).collect();
    given.extend(controlling.map(|ends| ends.process.as_fd()));
    let mut numbers = give(restorer, (mailbox.as_fd(), own_end), &given)?.into_iter();
    for ((id, _), number) in files.iter().zip(&mut numbers) {
        restorer.keep(*id, number);
    }
    *restorer.states.get_mut() = LeadersTerminal(numbers.next());
    let (has_network, mut identities) = (network.is_some(), Vec::new());
    let mut files = Vec::from_iter(network);
    for spec in image.channels() {
        let ends = ends.remove(&spec.id);
        let ends = ends.ok_or(VesselError::Incomplete(Kind::Ties))?;
        identities.push(ends.identity(&spec.endpoint).map_err(failed())?);
        if let Some(own) = ends.proxy {
            files.push(own);
            files.extend(spec.is_on_demand().then_some(ends.process));
        }
    }
    let setup = Setup::Proxy(Box::new(ProxySetup {
        job: image.job,
        state: image.state.clone(),
        identities,
        has_network,
    }));
    restorer.proxy.replace(Some(ProxyChannels { setup, files }));
    Ok(())
}

/// Puts the files of a recalled deputy into the fdstore, with the flags and options that they have by now.
pub(crate) fn inherit(
    restorer: &FileRestorer<'_>,
    image: &TiesImage,
    place: &DeputyPlace,
) -> Result<(), VesselError> {
    let set_up = |(id, file): &(u32, OwnedFd)| {
        let of = restorer.tree.file(*id).ok_or(io::ErrorKind::NotFound)?;
        let flags = OFlag::from_bits_retain(status_flags(of));
        fcntl(file, FcntlArg::F_SETFL(flags))?;
        let own = image.files.iter().filter(|one| one.file == *id);
        // The image has no options of a listener that has moved.
        let listens = net::number_option(file.as_fd(), (libc::SOL_SOCKET, libc::SO_ACCEPTCONN));
        for name in OPTIONS.into_iter().filter(|_| matches!(listens, Ok(0))) {
            let Ok(now) = net::option(file.as_fd(), name, 16) else {
                continue;
            };
            let mut set = own.clone().flat_map(|one| &one.options);
            let wanted = set.find(|(other, _)| *other == name);
            let wanted = wanted.map_or_else(|| vec![0; now.len()], |(_, value)| value.clone());
            if wanted != now {
                options::restore(file.as_fd(), name, &wanted, restorer.tree.guest.is_none())?;
            }
        }
        io::Result::Ok(())
    };
    place.files.iter().try_for_each(set_up).map_err(failed())?;
    let (own_end, mailbox) = make_mailbox(restorer)?;
    let files: Vec<_> = place.files.iter().map(|(_, file)| file.as_fd()).collect();
    let numbers = give(restorer, (mailbox.as_fd(), own_end), &files)?;
    for ((id, _), number) in place.files.iter().zip(numbers) {
        restorer.keep(*id, number);
    }
    Ok(())
}

/// Creates both ends of each channel, and the scratch network namespace if one is needed.
fn make_ends(
    restorer: &FileRestorer<'_>,
    image: &TiesImage,
) -> Result<(Option<OwnedFd>, HashMap<ChannelId, Ends>), VesselError> {
    let tree = restorer.tree;
    let root = tree
        .place_of(image.job.pid)
        .and_then(|index| tree.processes.get(index));
    let (uid, gid) = root
        .ok_or(VesselError::Incomplete(Kind::Process))?
        .file_user();
    let (mut all, mut inet) = (HashMap::new(), Vec::new());
    for spec in image.channels() {
        let ends = match spec.endpoint {
            Endpoint::Pipe {
                is_input, capacity, ..
            } => endpoints::pipe(is_input, capacity, uid),
            Endpoint::Terminal {
                termios, window, ..
            } => {
                let opened = spec
                    .endpoint
                    .is_controlling()
                    .then(|| restorer.states.take::<ProxyTerminal>().0);
                let master = opened
                    .flatten()
                    .map_or_else(|| new_master(restorer.restore_helper), Ok)?;
                endpoints::pty(master, termios, window, uid)
            }
            // A socket with another user's credentials could be passed to a daemon that believes them.
            Endpoint::Unix {
                kind,
                ref names,
                peer_ids,
            } => endpoints::unix(
                kind,
                names,
                tree.guest.as_ref().map_or(peer_ids, |_| [uid, gid]),
            ),
            _ => {
                inet.push(spec);
                continue;
            }
        };
        all.insert(spec.id, ends.map_err(failed())?);
    }
    let network = make_inet_ends(inet, &mut all).map_err(failed())?;
    Ok((network, all))
}

/// Adds the ends of the IP sockets `inet` to `all`. Returns their scratch network namespace.
pub(super) fn make_inet_ends(
    mut inet: Vec<&ChannelSpec>,
    all: &mut HashMap<ChannelId, Ends>,
) -> io::Result<Option<OwnedFd>> {
    if inet.is_empty() {
        return Ok(None);
    }
    // A connection cannot be bound to the port of a listener.
    inet.sort_by_key(|spec| matches!(spec.endpoint, Endpoint::Listener { .. }));
    let mut network = None;
    for specs in by_network(inet).into_iter().rev() {
        network = Some(setns::aside(|| {
            let network = endpoints::enter_scratch_network()?;
            for spec in specs {
                all.insert(spec.id, endpoints::inet(&spec.endpoint)?);
            }
            Ok(network)
        })?);
    }
    Ok(network)
}

/// Distributes channels over scratch namespaces, each of which can have only one connection between two addresses. Both ends of
/// a connection may be channels, and two hosts may have used the same addresses. The first namespace has the listeners, and
/// is kept free for the connections that they will accept.
fn by_network(inet: Vec<&ChannelSpec>) -> Vec<Vec<&ChannelSpec>> {
    let port = |spec: &&ChannelSpec| match spec.endpoint {
        Endpoint::Listener { address, .. } => Some(address.port()),
        _ => None,
    };
    let ports: HashSet<u16> = inet.iter().filter_map(port).collect();
    let (mut networks, mut taken) = (vec![Vec::new()], HashSet::new());
    for spec in inet {
        let mut index = 0;
        if let Endpoint::Tcp(ends) | Endpoint::Udp(ends) = spec.endpoint {
            let [local, peer] = ends.map(plain);
            index = ports.contains(&peer.port()).into();
            while !taken.insert((index, local.min(peer), local.max(peer))) {
                index += 1;
            }
        }
        networks.resize(networks.len().max(index + 1), Vec::new());
        networks[index].push(spec);
    }
    networks
}

fn new_master(helper: &Vessel) -> Result<OwnedFd, VesselError> {
    let (fd, master) = open_master(helper)?;
    helper.call("close a terminal", libc::SYS_close, args![fd])?;
    Ok(master)
}

/// Returns the fd of the relayed controlling terminal, if the process `pid` leads its session.
fn terminal_of(tree: &Tree, pid: u32, store: &FdStore) -> Option<u32> {
    let image = tree.ties.image.as_ref()?;
    let terminal = store.states.get::<LeadersTerminal>().0;
    terminal.filter(|_| image.leader == pid)
}

/// Gives the new session leader `pid` the relayed controlling terminal, if that is its own.
pub(crate) fn control(
    leader: &Vessel,
    tree: &Tree,
    pid: u32,
    store: &FdStore,
) -> Result<(), VesselError> {
    let Some(slave) = terminal_of(tree, pid, store) else {
        return Ok(());
    };
    let what = "take the controlling terminal";
    leader
        .call(what, libc::SYS_ioctl, args![slave, TIOCSCTTY, 0])
        .map(drop)
}

/// Sets the foreground process group of a terminal whose session the proxy does not lead.
pub(crate) fn give_terminal(
    restore: &Restore<'_>,
    tree: &Tree,
    image: &TiesImage,
) -> Result<(), VesselError> {
    if let Some(place) = tree.ties.place.as_ref().filter(|own| own.sets_foreground) {
        let mut list = List::new();
        let (path, group) = (
            list.path(b"/dev/tty"),
            list.data(&image.job.foreground.to_le_bytes()),
        );
        let arguments = args![libc::AT_FDCWD, path, libc::O_RDWR | libc::O_NONBLOCK, 0];
        let terminal = list.attempt("open the terminal", libc::SYS_openat, arguments);
        let what = "set the foreground process group";
        list.attempt(what, libc::SYS_ioctl, args![terminal, TIOCSPGRP, group]);
        list.attempt("close the terminal", libc::SYS_close, args![terminal]);
        let index = tree.place_of(place.pid);
        let root = restore.vessel(index.ok_or(VesselError::Incomplete(Kind::Ties))?)?;
        return root.run(&list).map(drop);
    }
    let index = tree.place_of(image.leader);
    let Some((index, slave)) = index.zip(terminal_of(tree, image.leader, restore.store)) else {
        return Ok(());
    };
    let mut list = List::new();
    let group = list.data(&image.job.foreground.to_le_bytes());
    let what = "set the foreground process group";
    list.attempt(what, libc::SYS_ioctl, args![slave, TIOCSPGRP, group]);
    restore.vessel(index)?.run(&list).map(drop)
}

/// The restore helper's fd of the relayed controlling terminal, if one of the processes leads its session.
#[derive(Default)]
struct LeadersTerminal(Option<u32>);

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::io::Write;
    use std::net::TcpStream;

    #[test]
    #[ignore = "needs root"]
    fn connections_with_the_same_addresses_are_all_relayed() -> io::Result<()> {
        let client = ["127.0.0.1:4000", "127.0.0.1:9090"];
        let server = ["[::ffff:127.0.0.1]:9090", "[::ffff:127.0.0.1]:4000"];
        let specs =
            Vec::from_iter(
                (1..)
                    .zip([client, server, client])
                    .map(|(id, ends)| ChannelSpec {
                        id,
                        endpoint: Endpoint::Tcp(ends.map(|end| end.parse().expect("an address"))),
                        is_shared: false,
                    }),
            );
        let mut all = HashMap::new();
        make_inet_ends(specs.iter().collect(), &mut all)?;
        for spec in specs {
            let ends = all.remove(&spec.id).expect("its ends");
            let mut process = TcpStream::from(ends.process);
            assert_eq!(
                Endpoint::Tcp([process.local_addr()?, process.peer_addr()?]),
                spec.endpoint
            );
            TcpStream::from(ends.proxy.expect("a peer")).write_all(&[spec.id as u8])?;
            let mut received = Vec::new();
            process.read_to_end(&mut received)?;
            assert_eq!(received, [spec.id as u8]);
        }
        Ok(())
    }
}
