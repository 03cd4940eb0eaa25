// SPDX-License-Identifier: GPL-2.0
//! Two hosts in one process, with real forwarders. A new TCP client needs the module, and is left to the guests.

use crate::forwarding::inlet;
use crate::forwarding::outlet;
use crate::forwarding::outlet::Host;
use crate::forwarding::requests;
use crate::forwarding::standby;
use crate::forwarding::takeover;
use crate::forwarding::takeover::TakeoverGuard;
use crate::forwarding::transition;
use crate::forwarding_table::listener::Incoming;
use crate::forwarding_table::listener::Listener;
use crate::forwarding_table::standby::StandbyGuard;
use crate::forwarding_table::OutletRecord;
use crate::forwarding_table::WorkloadId;
use crate::table::TieTable;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_core::obstacle::destination::PORT_TAKEN;
use pmig_host::found::Found;
use pmig_host::stored_process::Process;
use pmig_host::workload::Trigger;
use pmig_host::workload::Workload;
use pmig_image::data;
use pmig_image::file::OpenFile;
use pmig_image::inet::to_wire;
use pmig_image::inet::InetSocketImage;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::unix::UnixConnection;
use pmig_net::transport::Connection;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_proto::RelayFailure;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_relay::spec::Forwarded;
use pmig_resources::inet::capture::stranded_sockets;
use pmig_resources::ties::forwarding::capture;
use pmig_resources::ties::forwarding::capture::Circumstances;
use pmig_resources::ties::forwarding::capture::ForwardingPlan;
use pmig_resources::ties::forwarding::flows;
use pmig_resources::ties::forwarding::flows::Datagram;
use pmig_resources::ties::forwarding::flows::Flows;
use pmig_resources::ties::forwarding::port::Port;
use pmig_resources::ties::forwarding::restore;
use pmig_switchover::Workloads;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use pmig_wire::file;
use pmig_wire::inet;
use serde_json::json;
use std::fs;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::TcpStream;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::RawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;
use zerocopy::FromZeros;

const LIMIT: Duration = Duration::from_secs(30);
/// `PID_MAX_LIMIT`, so that no process has it.
const OLD_PID: u32 = 1 << 22;

/// Tells each client its IDs, and then makes a new listener, as a restart would. Ends with its standard input.
const SERVER: &str = "
import os, select, socket, struct, sys
os.mkdir(os.path.dirname(sys.argv[1]), 0o700)
while True:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(sys.argv[1])
    listener.listen()
    if 0 in select.select([0, listener], [], [])[0]:
        break
    with listener.accept()[0] as client:
        listener.close()
        os.unlink(sys.argv[1])
        ids = struct.unpack('3i', client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]
        client.sendall(client.recv(9) + b' %d:%d' % ids)
";

fn until<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(begin.elapsed() < LIMIT, "timed out");
        thread::sleep(Duration::from_millis(10));
    }
}

fn new_host() -> PeerAddress {
    PeerAddress {
        host: "new".into(),
        port: 1,
    }
}

/// Returns what connects to the new host.
fn connector(
    root: &Path,
    table: &Arc<TieTable>,
    is_ended: &Arc<AtomicBool>,
) -> impl Fn() -> io::Result<Box<dyn Connection>> + use<> {
    let new = (
        table.clone(),
        Workloads::new(&root.join("new")),
        is_ended.clone(),
    );
    move || {
        let [own, other] = <[_; 2]>::from(UnixStream::pair()?).map(|stream| {
            Box::new(UnixConnection {
                stream,
                peer: "old".into(),
            })
        });
        let (table, workloads, is_ended) = new.clone();
        thread::spawn(move || {
            inlet::serve(&table, &workloads, other, || {
                !is_ended.load(Ordering::Relaxed)
            })
        });
        Ok(own as _)
    }
}

/// The agents of the old and the new host.
struct Agents {
    /// That of their next departure.
    migration: MigrationId,
    tables: [Arc<TieTable>; 2],
    is_ended: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Agents {
    fn start(root: &Path) -> io::Result<Self> {
        // Cargo puts the program into PROFILE, and the tests into PROFILE/build/PACKAGE/HASH/out.
        match std::os::unix::fs::symlink(
            "../../../../pmig-relay",
            std::env::current_exe()?.with_file_name("pmig-relay"),
        ) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
        let tables =
            ["old/ties", "new/ties"].map(|name| Arc::new(TieTable::load(&root.join(name))));
        tables
            .iter()
            .try_for_each(|table| transition::recover(table, &[], |_| true))?;
        let is_ended = Arc::new(AtomicBool::new(false));
        let (flag, connect) = (is_ended.clone(), connector(root, &tables[1], &is_ended));
        let host = Arc::new(Host {
            table: tables[0].clone(),
            workloads: Workloads::new(&root.join("old")),
            is_ended: Box::new(move || flag.load(Ordering::Relaxed)),
            connect: Box::new(move |_| connect()),
        });
        Ok(Self {
            migration: MigrationId::random().expect("an ID"),
            tables,
            is_ended,
            thread: Some(thread::spawn(move || outlet::serve_on(&host))),
        })
    }

    fn restart(mut self, root: &Path) -> io::Result<Self> {
        self.is_ended.store(true, Ordering::Relaxed);
        self.thread
            .take()
            .expect("a thread")
            .join()
            .expect("no panic");
        until(|| {
            self.tables
                .iter()
                .all(|table| Arc::strong_count(table) == 1)
                .then_some(())
        });
        drop(self);
        Self::start(root)
    }

    /// Commits the departure of the workload `name`.
    fn depart(&self, root: &Path, name: String, plan: ForwardingPlan) -> io::Result<OutletRecord> {
        let workload = Workload {
            name,
            lineage: "l".into(),
            ..Workload::default()
        };
        for (host, absence) in [
            ("old", json!({ "host": "new", "time": 1 })),
            ("new", json!(null)),
        ] {
            let record = json!({ "schema": 1, "workload": workload, "absence": absence, "brought": [], "left": [] });
            fs::create_dir_all(root.join(host).join("workloads"))?;
            fs::write(
                root.join(format!("{host}/workloads/{}.json", workload.name)),
                record.to_string(),
            )?;
        }
        let record = OutletRecord {
            id: self.migration,
            workload: (&workload).into(),
            pid: OLD_PID,
            destination: new_host(),
            ports: Vec::new(),
            plan: None,
            session: None,
        };
        transition::depart(&self.tables[0], record.clone(), plan, None)?;
        transition::before_kill(&self.tables[0], (record.id, Role::Source));
        Ok(record)
    }

    /// Relays a connection. Returns the client's end and the workload's new one.
    fn relay(&self, root: &Path) -> io::Result<(TcpStream, TcpStream)> {
        let ((mut client, old), (relayed, new)) = (tcp_pair()?, tcp_pair()?);
        client.write_all(b"unread ")?;
        let endpoint = Endpoint::Tcp([old.local_addr()?, old.peer_addr()?]);
        let connection = Forwarded::from_peer(ChannelSpec {
            id: 1,
            endpoint,
            is_shared: false,
        });
        let connections = vec![(
            connection.clone(),
            (std::process::id(), old.as_raw_fd() as u32),
        )];
        let record = self.depart(
            root,
            "db.service".into(),
            ForwardingPlan {
                connections,
                ..ForwardingPlan::default()
            },
        )?;
        inlet::start(
            &self.tables[1],
            record.id,
            record.workload,
            "old".into(),
            &[(connection, relayed.into())],
        )?;
        transition::after_thaw(&self.tables[1], (record.id, Role::Destination));
        pmig_sys::net::set_option(
            old.as_fd(),
            (libc::SOL_TCP, libc::TCP_REPAIR),
            &1i32.to_ne_bytes(),
        )?;
        transition::after_kill(&self.tables[0], (record.id, Role::Source));
        Ok((client, new))
    }

    /// Makes a standby. Returns its guard, and its forwarder on each host.
    fn stand_by(&self, root: &Path, migration: MigrationId) -> (StandbyGuard, [Process; 2]) {
        let connect = connector(root, &self.tables[1], &self.is_ended);
        let guard = standby::begin_with(&self.tables[0], migration, connect);
        let forwarders = self.tables.each_ref().map(|table| {
            let standby = || table.forwardings.standbys.of(migration);
            let pid = until(|| Some(lock(&standby()).forwarder.as_ref()?.pid));
            Process::of(pid).expect("a process")
        });
        (guard, forwarders)
    }

    /// Returns the forwarder of the only session on each host.
    fn forwarders(&self) -> [Option<Process>; 2] {
        let [old, new] = self.tables.each_ref().map(|table| &table.forwardings);
        let session = lock(&old.outlets()[0]).record.session.clone();
        [
            session.and_then(|session| session.forwarder),
            new.inlets().pop().map(|inlet| inlet.forwarder),
        ]
    }

    /// Returns the failures that the old host has reported.
    fn await_end(&self) -> Vec<RelayFailure> {
        until(|| {
            self.tables[0]
                .forwardings
                .outlets()
                .is_empty()
                .then_some(())
        });
        assert_eq!(self.tables[1].forwardings.inlets(), []);
        self.tables[0].failures.list()
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        if !self.is_ended.swap(true, Ordering::Relaxed) {
            let _ = requests::sever(&self.tables[0], OLD_PID);
            for inlet in self.tables[1].forwardings.inlets() {
                let _ = inlet::end(&self.tables[1], &inlet);
            }
        }
    }
}

fn tcp_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let ends = [
        TcpStream::connect(listener.local_addr()?)?,
        listener.accept()?.0,
    ];
    ends.iter()
        .try_for_each(|end| end.set_read_timeout(Some(LIMIT)))?;
    Ok(ends.into())
}

#[test]
#[ignore = "needs root"]
fn a_connection_outlives_both_agents_and_leaves_nothing_behind() -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let agents = Agents::start(root.path())?;
    let (mut client, mut workload) = agents.relay(root.path())?;
    workload.peek(&mut [0])?;
    let agents = agents.restart(root.path())?;
    for table in &agents.tables {
        assert_eq!(
            requests::list(table)[0].ties,
            ["db.service", "forwarded-connection"]
        );
    }
    client.write_all(b"request")?;
    client.shutdown(std::net::Shutdown::Write)?;
    assert_eq!(io::read_to_string(&workload)?, "unread request");
    let answer = || "0123456".repeat(1 << 20);
    let writer = thread::spawn(move || workload.write_all(answer().as_bytes()));
    assert!(io::read_to_string(client)? == answer());
    writer.join().expect("no panic")?;
    assert_eq!(agents.await_end(), []);
    Ok(())
}

fn await_exit(processes: &[Process]) {
    until(|| {
        processes
            .iter()
            .all(|process| matches!(process.has_ended(), Ok(true)))
            .then_some(())
    });
}

#[test]
#[ignore = "needs root"]
fn a_session_takes_the_standby_of_its_own_migration() -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let agents = Agents::start(root.path())?;
    let other = MigrationId::random().expect("an ID");
    let (other, _) = agents.stand_by(root.path(), other);
    let (guard, forwarders) = agents.stand_by(root.path(), agents.migration);
    let (mut client, mut workload) = agents.relay(root.path())?;
    workload.peek(&mut [0])?;
    assert_eq!(agents.forwarders(), forwarders.map(Some));
    let left = [&guard, &other].map(|standby| lock(standby).connections.len());
    assert_eq!(left, [1, 2]);

    drop(guard);
    client.write_all(b"request")?;
    drop(client);
    assert_eq!(io::read_to_string(&mut workload)?, "unread request");
    drop(workload);
    assert_eq!(agents.await_end(), []);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_killed_standby_costs_no_connection() -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let agents = Agents::start(root.path())?;
    let (guard, forwarders) = agents.stand_by(root.path(), agents.migration);
    lock(&guard).connections[1].shutdown();
    let whole = lock(&guard).take_connection();
    assert!(lock(&guard).connections.is_empty());
    lock(&guard).connections.extend(whole);
    assert_eq!(lock(&guard).connections.len(), 1);
    for forwarder in &forwarders {
        kill(Pid::from_raw(forwarder.pid as i32), Signal::SIGKILL)?;
    }
    await_exit(&forwarders);
    let (_, workload) = agents.relay(root.path())?;
    assert_eq!(io::read_to_string(workload)?, "unread ");
    assert_eq!(agents.await_end(), []);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn an_unused_standby_ends_on_both_hosts() -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let agents = Agents::start(root.path())?;
    let (guard, forwarders) = agents.stand_by(root.path(), agents.migration);
    drop(guard);
    await_exit(&forwarders);
    assert_eq!(agents.await_end(), []);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn sever_resets_both_ends() -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let agents = Agents::start(root.path())?;
    let (client, mut workload) = agents.relay(root.path())?;
    workload.read_exact(&mut [0; 7])?;
    assert!(requests::sever(&agents.tables[0], OLD_PID)?);
    for mut end in [client, workload] {
        assert_eq!(
            end.read(&mut [0]).map_err(|error| error.kind()),
            Err(io::ErrorKind::ConnectionReset)
        );
    }
    assert_eq!(agents.await_end(), []);
    Ok(())
}

#[test]
fn a_reused_pid_severs_no_forwarding() -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let table = TieTable::load(&root.path().join("ties"));
    let own = std::process::id();
    for (name, pid) in [("a", own), ("b", OLD_PID), ("c", OLD_PID)] {
        let record = OutletRecord {
            id: MigrationId::random().expect("an ID"),
            workload: WorkloadId {
                name: name.into(),
                lineage: "l".into(),
            },
            pid,
            destination: new_host(),
            ports: vec![Port::Tcp {
                address: ([127, 0, 0, 1], 0).into(),
                is_v6_only: false,
            }],
            plan: None,
            session: None,
        };
        table.forwardings.add_outlet(record.into());
    }
    assert!(!requests::sever(&table, own)? && !requests::sever(&table, OLD_PID)?);
    let mut listed = requests::list(&table);
    assert_eq!(listed.len(), 3);
    while let Some(last) = listed.pop() {
        assert!(last.pid > OLD_PID && requests::sever(&table, last.pid)?);
        assert_eq!(requests::list(&table), listed);
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_socket_file_passes_on_credentials_until_the_workload_is_taken_back() -> io::Result<()> {
    let (root, run) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (directory, path) = (run.path().join("db"), run.path().join("db/socket"));
    fs::create_dir(&directory)?;
    drop(UnixListener::bind(&path)?);
    std::os::unix::fs::chown(&path, Some(7), Some(4322))?;
    for (file, mode) in [(run.path(), 0o755), (&directory, 0o711), (&path, 0o660)] {
        fs::set_permissions(file, fs::Permissions::from_mode(mode))?;
    }
    let port = Port::of_file(&path, libc::SOCK_STREAM)?;
    let mut server = Command::new("unshare")
        .args([
            "-m",
            "sh",
            "-c",
            r#"mount -t tmpfs none "$1" && exec python3 -c "$0" "$2""#,
            SERVER,
        ])
        .args([run.path(), &path])
        .stdin(Stdio::piped())
        .spawn()?;
    let agents = Agents::start(root.path())?;
    let plan = ForwardingPlan {
        ports: vec![port.clone()],
        ..ForwardingPlan::default()
    };
    let (standby, forwarders) = agents.stand_by(root.path(), agents.migration);
    let record = agents.depart(root.path(), server.id().to_string(), plan)?;
    transition::after_kill(&agents.tables[0], (record.id, Role::Source));
    let ask = || {
        let connect = || {
            pmig_sys::process::set_thread_effective_ids(4321, 4322)
                .and_then(|()| UnixStream::connect(&path))
        };
        let mut client = until(|| setns::aside(connect).ok());
        client.set_read_timeout(Some(LIMIT))?;
        client.write_all(b"who")?;
        io::read_to_string(client)
    };
    assert_eq!(ask()?, "who 4321:4322");
    assert_eq!(agents.forwarders(), forwarders.map(Some));
    assert!(lock(&standby).connections.is_empty());

    // As systemd removes a runtime directory.
    fs::rename(&directory, run.path().join("removed"))?;
    assert_eq!(ask()?, "who 4321:4322");
    assert_eq!(Port::of_file(&path, libc::SOCK_STREAM)?, port);
    agents.tables[0].forwardings.note_shutdown()?;
    let agents = agents.restart(root.path())?;
    assert_eq!(ask()?, "who 4321:4322");
    assert_eq!(agents.tables[0].failures.list(), [], "a reboot is planned");
    let agents = agents.restart(root.path())?;
    assert_eq!(ask()?, "who 4321:4322");

    fs::remove_file(
        root.path()
            .join(format!("old/workloads/{}.json", server.id())),
    )?;
    let failures = agents.await_end();
    let expected = "refused while the agent was down";
    assert!(
        matches!(&failures[..], [only] if only.message.contains(expected)),
        "{failures:?}"
    );
    assert!(!path.exists() && server.wait()?.success());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_queued_connection_that_has_migrated_is_neither_forwarded_nor_closed() -> io::Result<()> {
    let mut listener = Listener::bind(&Port::Tcp {
        address: ([127, 0, 0, 1], 0).into(),
        is_v6_only: false,
    })?;
    let address = TcpListener::from(listener.socket.try_clone()?).local_addr()?;
    let (mut migrated, staying) = (TcpStream::connect(address)?, TcpStream::connect(address)?);
    listener
        .migrated
        .tcp
        .push([address, migrated.local_addr()?]);
    let Incoming::Connection(endpoint, _) = listener.accept()?.expect("a client").incoming else {
        panic!("no connection");
    };
    assert_eq!(endpoint, Endpoint::Tcp([address, staying.local_addr()?]));
    migrated.set_nonblocking(true)?;
    assert_eq!(
        migrated.read(&mut [0]).map_err(|error| error.kind()),
        Err(io::ErrorKind::WouldBlock)
    );
    Ok(())
}

/// Describes this process as a workload that has these sockets, each with its local and remote address.
fn tree_with(sockets: &[(RawFd, [SocketAddr; 2])]) -> Tree {
    let mut tree = Tree::from(Image::empty(std::process::id()));
    let workload = Workload {
        name: "db.service".into(),
        lineage: "l".into(),
        ..Workload::default()
    };
    tree.workload = Some(workload);
    for (id, (fd, [own, peer])) in (1u32..).zip(sockets) {
        let mut file = file::File::new_zeroed();
        file.id.set(id);
        file.kind.set(file::FileKind::Socket as u16);
        tree.files.push(OpenFile {
            file,
            path: Vec::new(),
        });
        tree.processes[0].descriptors.push(file::Descriptor {
            fd: (*fd as u32).into(),
            file: id.into(),
            flags: 0.into(),
        });
        let state = if peer.port() == 0 {
            inet::state::LISTEN
        } else {
            inet::state::ESTABLISHED
        };
        tree.inet_sockets
            .push(InetSocketImage::new(inet::InetSocket {
                socket: id.into(),
                family: to_wire(own.ip()).0.into(),
                protocol: inet::TCP.into(),
                state: state.into(),
                backlog: 8.into(),
                address: to_wire(own.ip()).1,
                peer: to_wire(peer.ip()).1,
                port: u32::from(own.port()).into(),
                peer_port: u32::from(peer.port()).into(),
                ..FromZeros::new_zeroed()
            }));
    }
    tree
}

/// Returns a workload that only listens on 127.0.0.1:80.
fn listening_tree() -> Tree {
    tree_with(&[(3, [([127, 0, 0, 1], 80).into(), ([0; 4], 0).into()])])
}

fn assert_not_forwarded(
    mut tree: Tree,
    circumstances: &Circumstances,
    cause: &str,
) -> io::Result<()> {
    let (plan, notes) = capture::lift(&mut tree, circumstances)?;
    assert_eq!(plan.ports, []);
    let notes: Vec<_> = notes
        .into_iter()
        .map(|note| (note.obstacle.code, note.message))
        .collect();
    let expected = format!("TCP 127.0.0.1:80 is not forwarded from this host: {cause}");
    assert_eq!(notes, [("listener-leaves", expected)]);
    Ok(())
}

#[test]
fn a_host_that_cannot_forward_says_why() -> io::Result<()> {
    let circumstances = Circumstances {
        mode: HomeMode::Never,
        unavailable: Some("no pmig-relay".into()),
        ..Circumstances::default()
    };
    assert_not_forwarded(listening_tree(), &circumstances, "no pmig-relay")
}

#[test]
fn a_unit_that_prevents_forwarding_is_named_as_the_cause() -> io::Result<()> {
    let circumstances = Circumstances {
        mode: HomeMode::Temporary,
        keeps_ports: true,
        is_filtered: true,
        ..Circumstances::default()
    };
    assert_not_forwarded(
        listening_tree(),
        &circumstances,
        "its unit has IPAddressDeny=",
    )
}

fn lift_for_maintenance(tree: &mut Tree) -> io::Result<(ForwardingPlan, Vec<Found>)> {
    let circumstances = Circumstances {
        mode: HomeMode::Temporary,
        keeps_ports: true,
        addresses: vec![[203, 0, 113, 1].into()],
        ..Circumstances::default()
    };
    capture::lift(tree, &circumstances)
}

#[test]
#[ignore = "needs root"]
fn the_port_of_a_socket_unit_is_forwarded_until_systemd_needs_it() -> io::Result<()> {
    let (root, listener) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
    let address = listener.local_addr()?;
    let mut tree = tree_with(&[(listener.as_raw_fd(), [address, ([0; 4], 0).into()])]);
    let mut workload = data::workload(&tree).expect("a workload").clone();
    workload.triggers.push(Trigger {
        name: "db.socket".into(),
        is_active: true,
        ..Trigger::default()
    });
    workload.activated_sockets = vec![tree.files[0].file.inode.get()];
    tree.workload = Some(workload);
    let agents = Agents::start(root.path())?;
    let table = &agents.tables[0];
    let (plan, _) = lift_for_maintenance(&mut tree)?;
    let record = agents.depart(root.path(), "db.service".into(), plan)?;
    drop(listener);
    transition::after_kill(table, (record.id, Role::Source));
    assert!(TcpListener::bind(address).is_err());

    let back = MigrationId::random().expect("an ID");
    let aborted = TakeoverGuard::begin(Some(table.clone()), back, &tree)?;
    until(|| TcpListener::bind(address).ok());
    drop(aborted);
    until(|| TcpListener::bind(address).err());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_port_stays_open_from_the_departure_to_the_return() -> io::Result<()> {
    let (root, listener) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
    let address = listener.local_addr()?;
    let (_client, (accepted, peer)) = (TcpStream::connect(address)?, listener.accept()?);
    let captured = tree_with(&[
        (listener.as_raw_fd(), [address, ([0; 4], 0).into()]),
        (accepted.as_raw_fd(), [address, peer]),
    ]);
    let lift = |mode| {
        let (mut tree, circumstances) = (
            captured.clone(),
            Circumstances {
                mode,
                keeps_ports: true,
                ..Circumstances::default()
            },
        );
        capture::lift(&mut tree, &circumstances).map(|(plan, notes)| (tree, plan, notes))
    };
    let (refused, only_ports, _) = lift(HomeMode::Drain)?;
    assert_eq!(stranded_sockets(&refused)[0].1.code, "connection-outside");
    let (mut tree, _, notes) = lift(HomeMode::Temporary)?;
    assert!(stranded_sockets(&tree).is_empty());
    let notes: Vec<_> = notes
        .into_iter()
        .map(|note| (note.obstacle.code, note.object))
        .collect();
    assert_eq!(
        notes,
        [
            ("tie-listener", format!("TCP {address}")),
            (
                "tie-connection",
                format!("the connection of {address} with {peer}")
            )
        ]
    );

    let agents = Agents::start(root.path())?;
    let table = &agents.tables[0];
    let record = agents.depart(root.path(), "db.service".into(), only_ports)?;
    drop(listener);
    transition::after_kill(table, (record.id, Role::Source));
    let subject = Some(pmig_proto::Subject::Tcp(address));
    let mut obstacles = vec![Found::new(&PORT_TAKEN, format!("TCP {address}")).about(subject)];
    takeover::excuse(Some(table), &Tree::default(), &mut obstacles);
    assert_eq!(requests::list(table)[0].pid, OLD_PID);
    let remedy = format!("`pmigctl sever {}`", record.workload.handle());
    assert!(obstacles[0].message.contains(&remedy));
    takeover::excuse(Some(table), &tree, &mut obstacles);
    assert!(obstacles.is_empty());

    let back = MigrationId::random().expect("an ID");
    let aborted = TakeoverGuard::begin(Some(table.clone()), back, &tree)?;
    aborted.provide(&mut tree.clone(), None)?;
    assert_eq!(
        inlet::connections_of(table, &record.workload)?,
        Some(vec![Endpoint::Tcp([address, peer])])
    );
    drop(aborted);
    assert_eq!(table.forwardings.inlets(), []);

    tree.ties.image = None;
    let guard = TakeoverGuard::begin(Some(table.clone()), back, &tree)?;
    guard.provide(&mut tree, None)?;
    guard.keep();
    transition::after_thaw(table, (back, Role::Destination));
    assert_eq!(agents.await_end(), []);
    TcpStream::connect(address)?;
    drop(tree);
    until(|| TcpListener::bind(address).ok());
    Ok(())
}

/// Returns a workload with a UDP server on `address`.
fn udp_tree(address: SocketAddr) -> Tree {
    let mut tree = tree_with(&[(3, [address, ([0; 4], 0).into()])]);
    let socket = &mut tree.inet_sockets[0].socket;
    socket.protocol.set(inet::UDP);
    socket.state.set(inet::state::CLOSE);
    socket
        .flags
        .set(inet::property::OWN_PORT | inet::property::OWN_ADDRESS);
    tree
}

#[test]
fn the_plan_says_what_a_udp_port_loses() -> io::Result<()> {
    let tree = |host: u8| udp_tree(([203, 0, 113, host], 137).into());
    for ((plan, notes), ports, text) in [
        (
            lift_for_maintenance(&mut tree(255))?,
            0,
            "no unicast address",
        ),
        (lift_for_maintenance(&mut tree(1))?, 1, "sends to others"),
    ] {
        assert_eq!(plan.ports.len(), ports);
        assert!(notes[0].message.contains(text), "{}", notes[0].message);
    }
    Ok(())
}

#[test]
fn a_wildcard_udp_port_is_forwarded_for_localhost_and_named_for_the_rest() -> io::Result<()> {
    let (plan, notes) = lift_for_maintenance(&mut udp_tree(([0; 4], 53).into()))?;
    let address = ([127, 0, 0, 1], 53).into();
    assert_eq!(plan.ports, [Port::Udp { address }]);
    let notes: Vec<_> = notes
        .iter()
        .map(|note| (note.obstacle.code, note.object.as_str()))
        .collect();
    assert_eq!(
        notes,
        [
            ("listener-leaves", "UDP 0.0.0.0:53"),
            ("tie-listener", "UDP 127.0.0.1:53")
        ]
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_udp_server_on_an_address_that_stays_reaches_its_clients_and_fails_for_others() -> io::Result<()>
{
    reaches_only_clients([1, 2].map(|host| ([203, 0, 113, host], 53).into()))?;
    reaches_only_clients([1, 2].map(|host| ([0x2001, 0xdb8, 0, 0, 0, 0, 0, host], 53).into()))
}

/// Takes the addresses of the server and of its client.
fn reaches_only_clients(addresses: [SocketAddr; 2]) -> io::Result<()> {
    let mut tree = udp_tree(addresses[0]);
    lift_for_maintenance(&mut tree)?;
    restore::connect(&mut tree)?;
    let server = pmig_relay::proxy::listeners::sockets_of(std::process::id())
        .filter_map(|holder| pmig_sys::process::copy_descriptor(holder).ok())
        .map(UdpSocket::from)
        .find(|socket| socket.local_addr().ok() == Some(addresses[0]))
        .expect("a restored socket");
    server.set_read_timeout(Some(LIMIT))?;
    let mut clients = Flows::new(Target::Process(std::process::id()));
    clients.deliver(&Datagram {
        addresses,
        payload: b"query".to_vec(),
    })?;
    assert_eq!(flows::receive(&server)?, (b"query".to_vec(), addresses[1]));
    server.send_to(b"reply", addresses[1])?;
    let (replies, _) = clients.wait(server.as_fd(), LIMIT)?;
    assert_eq!(replies[0].addresses, addresses);
    assert_eq!(replies[0].payload, b"reply");
    let send = |port| {
        server
            .send_to(b"notify", (addresses[1].ip(), port))
            .map_err(|error| error.kind())
    };
    assert_eq!(send(54), Err(io::ErrorKind::NetworkUnreachable));
    drop(clients);
    assert_eq!(send(53), Err(io::ErrorKind::NetworkUnreachable));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn datagrams_and_their_replies_pass_through_both_agents() -> io::Result<()> {
    let (root, server) = (tempfile::tempdir()?, UdpSocket::bind("127.0.0.1:0")?);
    let address = server.local_addr()?;
    let mut workload = Command::new("cat")
        .stdin(Stdio::piped())
        .stdout(std::os::fd::OwnedFd::from(server.try_clone()?))
        .spawn()?;
    let (plan, _) = lift_for_maintenance(&mut udp_tree(address))?;
    // The old host needs the same port.
    let (listener, client) = setns::aside(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        assert!(Command::new("ip")
            .args(["link", "set", "lo", "up"])
            .status()?
            .success());
        Ok((
            Listener::bind(&plan.ports[0])?,
            UdpSocket::bind("127.0.0.9:0")?,
        ))
    })?;
    let agents = Agents::start(root.path())?;
    let table = &agents.tables[0];
    let record = agents.depart(root.path(), workload.id().to_string(), plan)?;
    lock(&table.forwardings.outlets()[0])
        .listeners
        .push(listener);
    transition::after_kill(table, (record.id, Role::Source));
    server.set_read_timeout(Some(LIMIT))?;
    client.set_read_timeout(Some(LIMIT))?;
    for payload in [vec![7; 60_000], Vec::new(), b"query".to_vec()] {
        client.send_to(&payload, address)?;
        let (received, sender) = flows::receive(&server)?;
        assert_eq!(sender.ip(), client.local_addr()?.ip());
        server.send_to(&received, sender)?;
        assert!(flows::receive(&client)? == (payload, address));
    }
    let stranger = Datagram {
        addresses: [address, ([203, 0, 113, 2], 53).into()],
        payload: Vec::new(),
    };
    let refusal = Flows::new(Target::Process(workload.id()))
        .deliver(&stranger)
        .expect_err("it must not pass for localhost");
    assert_eq!(refusal.kind(), io::ErrorKind::PermissionDenied);
    assert!(requests::sever(table, OLD_PID)?);
    assert_eq!(agents.await_end(), []);
    workload.wait().map(drop)
}
