// SPDX-License-Identifier: GPL-2.0
//! Gives the processes their relayed files, and turns the restore helper into their proxy.

use crate::engine::fd_passing::give;
use crate::engine::fd_passing::make_mailbox;
use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use crate::engine::proxy::PendingProxy;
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
use pmig_relay::mailbox;
use pmig_relay::program;
use pmig_relay::setup::ProxySetup;
use pmig_relay::setup::Setup;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_sys::net;
use pmig_sys::net::rights;
use pmig_sys::process;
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

/// Returns the PID that the restore helper should have, so that `getppid()` does not change; 0 for any.
pub(crate) fn proxy_pid(tree: &Tree) -> u32 {
    let image = tree.ties.image.as_ref();
    let image = image.filter(|image| image.has_parent && tree.ties.place.is_none());
    let root = image.and_then(|image| tree.processes.get(tree.place_of(image.job.pid)?));
    root.map_or(0, |root| root.process.parent_pid.get())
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

/// Creates the relayed files in the fdstore, and puts all that the proxy needs into its mailbox.
pub(crate) fn make(restorer: &FileRestorer<'_>, image: &TiesImage) -> Result<(), VesselError> {
    let (own_end, mailbox) = make_mailbox(restorer)?;
    let (network, ends) = make_ends(restorer, image)?;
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
        io::Result::Ok((program::open()?, files))
    };
    let (program, files) = open_files().map_err(failed())?;
    let controlling = image.channels().find(|spec| spec.endpoint.is_controlling());
    let controlling = controlling.and_then(|spec| ends.get(&spec.id));
    let mut given: Vec<_> = files.iter().map(|(_, file)| file.as_fd()).collect();
    given.extend(controlling.map(|ends| ends.process.as_fd()));
    given.push(program);
    let mut numbers = give(restorer, (mailbox.as_fd(), own_end), &given)?.into_iter();
    for ((id, _), number) in files.iter().zip(&mut numbers) {
        restorer.keep(*id, number);
    }
    let terminal = controlling.and_then(|_| numbers.next());
    let program = numbers.next().ok_or(VesselError::Incomplete(Kind::Ties))?;
    let mut list = List::new();
    // Processes that a temporary helper forks must become its children too.
    list.call(
        "become a subreaper",
        libc::SYS_prctl,
        args![libc::PR_SET_CHILD_SUBREAPER, 1],
    );
    if let Some(slave) = terminal.filter(|_| image.leader == 0) {
        list.call(
            "take the controlling terminal",
            libc::SYS_ioctl,
            args![slave, TIOCSCTTY, 0],
        );
    }
    restorer.restore_helper.run(&list)?;
    let send_setup = || {
        let mut files = vec![mailbox.as_fd()];
        files.extend(network.as_ref().map(AsFd::as_fd));
        let mut identities = Vec::new();
        for spec in image.channels() {
            let ends = ends_of(spec.id)?;
            identities.push(ends.identity(&spec.endpoint)?);
            if let Some(own) = &ends.proxy {
                files.push(own.as_fd());
                files.extend(spec.is_on_demand().then(|| ends.process.as_fd()));
            }
        }
        let setup = ProxySetup {
            job: image.job,
            state: image.state.clone(),
            identities,
            has_network: network.is_some(),
        };
        mailbox::send(mailbox.as_fd(), &Setup::Proxy(Box::new(setup)), &files)
    };
    send_setup().map_err(failed())?;
    restorer.proxy.replace(Some(PendingProxy {
        mailbox,
        own_end,
        program,
        terminal,
    }));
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
                    .map_or_else(|| open_master(restorer.restore_helper, false), Ok)?;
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

/// Returns whether the processes inherit their controlling terminal from the proxy.
pub(crate) fn has_proxy_terminal(tree: &Tree) -> bool {
    let image = tree.ties.image.as_ref().filter(|image| image.leader == 0);
    image.is_some_and(|image| image.channels().any(|spec| spec.endpoint.is_controlling()))
}

/// Gives the restore helper that terminal before the freeze, if `survey` has one.
pub(crate) fn open_proxy_terminal(restore: &Restore<'_>, survey: &Tree) -> Result<(), VesselError> {
    let master = has_proxy_terminal(survey).then(|| open_master(restore.helper, true));
    restore.store.states.get_mut::<ProxyTerminal>().0 = master.transpose()?;
    Ok(())
}

/// Opens a pty master in the devpts instance that the processes see.
fn open_master(helper: &Vessel, is_controlling: bool) -> Result<OwnedFd, VesselError> {
    let mut list = List::new();
    let path = list.path(b"/dev/ptmx");
    let how = libc::O_RDWR | libc::O_NOCTTY | libc::O_NONBLOCK;
    let opened = list.call(
        "open a pseudo terminal",
        libc::SYS_openat,
        args![libc::AT_FDCWD, path, how, 0],
    );
    if is_controlling {
        list.call(
            "take the controlling terminal",
            libc::SYS_ioctl,
            args![opened, TIOCSCTTY, 0],
        );
    }
    let number = helper.run(&list)?.of(opened) as u32;
    let master = process::copy_descriptor((helper.pid(), number)).map_err(failed())?;
    helper.call("close a terminal", libc::SYS_close, args![number])?;
    Ok(master)
}

/// Returns the fd of the relayed controlling terminal, if the process `pid` leads its session.
fn terminal_of(tree: &Tree, pid: u32, store: &FdStore) -> Option<u32> {
    let image = tree.ties.image.as_ref()?;
    store
        .proxy
        .as_ref()?
        .terminal
        .filter(|_| image.leader == pid)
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

/// The master of the controlling terminal that the restore helper has got before the freeze.
#[derive(Default)]
pub(crate) struct ProxyTerminal(Option<OwnedFd>);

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
