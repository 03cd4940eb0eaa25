// SPDX-License-Identifier: GPL-2.0

//! Lets the programs of a server reach its work in the twin. They share its addresses, so no packet of theirs can get there.
//!
//! The server's agent listens on the TCP ports and at the stream sockets in `/run` that have gone with the work. It passes each client
//! to the spare's agent, which connects in the twin.

use crate::agent::Agent;
use crate::peer;
use crate::reboot::calls;
use crate::reboot::calls::failed;
use crate::reboot::calls::Call;
use crate::reboot::calls::LocalClient;
use ::procfs::net::TcpNetEntry;
use ::procfs::net::TcpState;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::setfsuid;
use pmig_host::symlinks::Parent;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_net::transport::Transport;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_resources::ties::forwarding::delivery::connect_as;
use pmig_resources::ties::forwarding::port::is_stale;
use pmig_resources::ties::forwarding::port::Port;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use pmig_twin::store::Twin;
use socket2::Socket;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::net::SocketAddr;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;

/// Further clients wait in the kernel's queue, so that they do not take all connections of the spare's agent.
const MAX_CLIENTS: usize = 32;
/// The owner of a client that has already closed its socket.
const NOBODY: u32 = 65_534;
const CHUNK_BYTES: usize = 64 << 10;
/// The flags and the type of a listening stream socket in `/proc/net/unix`.
const LISTENING_STREAM: [&str; 2] = ["00010000", "0001"];

/// A listener, with its thread.
type Listener = (Port, Arc<Socket>, JoinHandle<()>);

static LISTENERS: Mutex<Vec<Listener>> = Mutex::new(Vec::new());
static CLIENTS: Mutex<Vec<Weak<Socket>>> = Mutex::new(Vec::new());

fn tcp_sockets() -> io::Result<Vec<TcpNetEntry>> {
    let mut all = Vec::new();
    for table in [::procfs::net::tcp(), ::procfs::net::tcp6()] {
        match table {
            Err(::procfs::ProcError::NotFound(_)) => {}
            table => all.extend(table.map_err(io::Error::other)?),
        }
    }
    Ok(all)
}

/// Lists this host's listeners of those kinds.
pub(super) fn listeners() -> io::Result<Vec<Port>> {
    let mut sockets = tcp_sockets()?;
    sockets.retain(|socket| socket.state == TcpState::Listen);
    let bound = BTreeSet::from_iter(sockets.iter().map(|socket| socket.local_address));
    let tcp = |address: &SocketAddr| Port::Tcp {
        address: *address,
        is_v6_only: bound
            .iter()
            .any(|other| other.is_ipv4() && other.port() == address.port()),
    };
    let mut all = Vec::from_iter(bound.iter().map(tcp));
    for line in String::from_utf8_lossy(&procfs::read(procfs::path::net("unix"))?).lines() {
        if let [_, _, _, flags, kind, _, _, name] = Vec::from_iter(line.split_ascii_whitespace())[..]
            && [flags, kind] == LISTENING_STREAM
            && name.starts_with('/')
            // It may be a name of another mount namespace.
            && let Ok(path) = fs::canonicalize(name)
            && path.starts_with("/run")
            && !path.starts_with("/run/user")
            && fs::symlink_metadata(&path).is_ok_and(|file| file.file_type().is_socket())
        {
            // A socket keeps the name of a file that another has now.
            let port = Port::of_file(&path, libc::SOCK_STREAM).unless_gone()?;
            all.extend(port.filter(|port| !all.contains(port)));
        }
    }
    Ok(all)
}

/// Ends a connection, so that its peer does not take that for the end of the data if TCP can say so.
fn abort(socket: &Socket) {
    if net::disconnect(socket.as_fd()).is_err() {
        let _ = socket.shutdown(Shutdown::Both);
    }
}

/// Copies both directions until they have ended. An empty message stands for the end of one.
fn carry(outgoing: &mut dyn Connection, socket: &Socket) -> Result<(), Failure> {
    let mut incoming = outgoing.try_clone().map_err(failed)?;
    let download = |from: &mut dyn Connection| loop {
        match &calls::receive::<Vec<u8>>(from)?[..] {
            [] => return socket.shutdown(Shutdown::Write).map_err(failed),
            bytes => (&mut &*socket).write_all(bytes).map_err(failed)?,
        }
    };
    let upload = |to: &mut dyn Connection| {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = (&mut &*socket).read(&mut buffer).map_err(failed)?;
            calls::send(to, buffer[..length].to_vec())?;
            if length == 0 {
                return Ok(());
            }
        }
    };
    let end = |connection: &dyn Connection| {
        abort(socket);
        connection.shutdown();
    };
    thread::scope(|scope| {
        let spawned = thread::Builder::new().spawn_scoped(scope, || {
            download(incoming.as_mut()).inspect_err(|_| end(incoming.as_ref()))
        });
        spawned.map_err(failed)?;
        upload(outgoing).inspect_err(|_| end(outgoing))
    })
}

/// On the spare: connects `client` in the twin.
pub(super) fn deliver(
    twin: &Twin,
    client: &LocalClient,
    connection: &mut dyn Connection,
) -> Result<(), Failure> {
    let connect = || {
        let socket = match client {
            LocalClient::Tcp(address, uid) => {
                // An ident daemon and the firewall go by the owner of the socket.
                let stream = twin.in_network(|| {
                    setfsuid((*uid).into());
                    TcpStream::connect(address)
                })?;
                stream.set_nodelay(true).map(|()| Socket::from(stream))?
            }
            LocalClient::Unix(path, access, ids) => {
                let file = File::from(twin.reach(path)?);
                let now = file.metadata()?;
                // The server has admitted the client by these.
                if (now.uid(), now.gid(), now.mode() & 0o7777)
                    != (access.uid, access.gid, access.mode)
                {
                    return Err(io::Error::other(
                        "its socket file has another owner or mode now",
                    ));
                }
                connect_as(*ids, &file, libc::SOCK_STREAM)?.into()
            }
        };
        socket.set_nonblocking(false).map(|()| socket)
    };
    carry(connection, &connect().map_err(failed)?)
}

/// Where the clients go.
#[derive(Clone)]
struct Spare {
    transport: Arc<dyn Transport>,
    address: PeerAddress,
    trip: MigrationId,
}

impl Spare {
    fn serve(&self, port: &Port, socket: &Socket) -> Result<(), Failure> {
        let describe = || {
            if let Port::Unix { path, access, .. } = port {
                let peer = getsockopt(socket, PeerCredentials)?;
                let access = *access.first().ok_or(io::ErrorKind::InvalidData)?;
                return Ok(LocalClient::Unix(
                    path.clone(),
                    access,
                    [peer.uid(), peer.gid()],
                ));
            }
            let stream = TcpStream::from(socket.try_clone()?);
            stream.set_nodelay(true)?;
            let plain = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());
            let (own, peer) = (plain(stream.local_addr()?), plain(stream.peer_addr()?));
            // Other hosts would bypass the twin's firewall, and look local to the work.
            if !peer.ip().is_loopback() && peer.ip() != own.ip() {
                return Err(io::Error::other(format!("{peer} is not this host")));
            }
            let is_client = |end: &TcpNetEntry| {
                end.inode != 0 && [end.local_address, end.remote_address].map(plain) == [peer, own]
            };
            let client = tcp_sockets()?.into_iter().find(is_client);
            Ok(LocalClient::Tcp(own, client.map_or(NOBODY, |end| end.uid)))
        };
        let call = Call::Connect(self.trip, describe().map_err(failed)?);
        let mut connection = peer::call(self.transport.as_ref(), &self.address, Purpose::Twin)?;
        connection.wait_for_ever().map_err(failed)?;
        calls::send(connection.as_mut(), call)?;
        carry(connection.as_mut(), socket)
    }

    /// Serves the clients of `listener` until that is shut down.
    fn accept(&self, port: &Port, listener: &Socket) -> io::Result<()> {
        loop {
            let socket = match listener.accept() {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                accepted => Arc::new(accepted?.0),
            };
            loop {
                let mut clients = lock(&CLIENTS);
                clients.retain(|client| client.strong_count() > 0);
                // `close` has taken its listener.
                if lock(&LISTENERS).is_empty() {
                    abort(&socket);
                    return Ok(());
                }
                if clients.len() < MAX_CLIENTS {
                    clients.push(Arc::downgrade(&socket));
                    break;
                }
                drop(clients);
                thread::sleep(Duration::from_millis(50));
            }
            let (spare, port) = (self.clone(), port.clone());
            thread::Builder::new().spawn(move || {
                if let Err(failure) = spare.serve(&port, &socket) {
                    tracing::info!(%port, %failure, "a local client of the twin is cut off");
                    abort(&socket);
                }
            })?;
        }
    }
}

/// On the server: listens at `ports` for the twin of `trip`, whose spare has this `address`. Returns a sentence for each at which it
/// cannot.
pub(super) fn open(
    agent: &Agent,
    address: PeerAddress,
    trip: MigrationId,
    ports: &[Port],
) -> Vec<String> {
    let spare = Spare {
        transport: agent.transport.clone(),
        address,
        trip,
    };
    let (mut all, mut faults) = (lock(&LISTENERS), Vec::new());
    let missing = ports
        .iter()
        .filter(|port| all.iter().all(|(own, ..)| own != *port));
    for port in Vec::from_iter(missing) {
        let listen = || {
            let listener = Arc::new(Socket::from(port.listen()?));
            listener.set_nonblocking(false)?;
            let (spare, own) = (spare.clone(), (port.clone(), listener.clone()));
            let thread = thread::Builder::new().name("twin".into()).spawn(move || {
                if let Err(error) = spare.accept(&own.0, &own.1) {
                    tracing::error!(port = %own.0, %error, "local clients no longer reach the twin");
                    let _ = own.1.shutdown(Shutdown::Both);
                }
            });
            io::Result::Ok((port.clone(), listener, thread?))
        };
        match listen() {
            Ok(listener) => all.push(listener),
            Err(error) => faults.push(format!(
                "This host's programs do not reach the work at {port}: {error}"
            )),
        }
    }
    faults
}

/// Frees the ports for the work, and cuts the clients off.
pub(super) fn close() -> io::Result<()> {
    let (all, mut bound) = (std::mem::take(&mut *lock(&LISTENERS)), Vec::new());
    for (port, listener, thread) in all {
        // That ends `accept`.
        if listener.shutdown(Shutdown::Both).is_ok() || thread.is_finished() {
            let _ = thread.join();
        }
        drop(listener);
        if let Port::Tcp { address, .. } = &port {
            bound.push(match address.ip().is_unspecified() {
                true => format!("sport = :{}", address.port()),
                false => format!("src {address}"),
            });
        }
        let remove = |path: &Path| {
            let name = path.as_os_str().as_encoded_bytes();
            let parent = Parent::of(name)?;
            match is_stale(&parent.reach(name))? {
                true => fs::remove_file(parent.reach(name)),
                false => Ok(()),
            }
        };
        if let Port::Unix { path, .. } = &port
            && let Err(error) = remove(path).unless_gone()
        {
            tracing::warn!(%port, %error, "a socket file stays");
        }
    }
    let clients = std::mem::take(&mut *lock(&CLIENTS));
    for client in clients.iter().filter_map(Weak::upgrade) {
        abort(&client);
    }
    // A connection in TIME_WAIT would keep the work from binding its port.
    if !bound.is_empty() {
        let filter = format!("state connected exclude established {}", bound.join(" or "));
        let ss = ["ss", "--kill", "--tcp", "--numeric"].into_iter();
        command::run(&Vec::from_iter(ss.chain(filter.split(' '))))?;
    }
    Ok(())
}
