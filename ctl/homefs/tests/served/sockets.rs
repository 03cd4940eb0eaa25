// SPDX-License-Identifier: GPL-2.0
//! Connections and signals of a view, which has another network namespace than its home node.

use crate::rig::order;
use crate::until;
use crate::Served;
use crate::NOBODY;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_sys::setns;
use std::fs;
use std::fs::File;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Read;
use std::io::Write;
use std::net::TcpListener;
use std::net::TcpStream;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::process::Command;
use std::thread;

fn read_all(mut from: impl Read) -> String {
    let mut text = String::new();
    from.read_to_string(&mut text).expect("read");
    text
}

/// Starts a program, and returns it with its first line.
fn start(view: &Served, program: &str) -> (Child, String) {
    let mut child = view.spawn(&format!(
        "exec python3 -Iuc \"import os, socket, struct, sys\n{program}\""
    ));
    let mut line = String::new();
    let mut output = BufReader::new(child.stdout.as_mut().expect("a pipe"));
    output.read_line(&mut line).expect("read");
    assert!(
        !line.is_empty(),
        "{}",
        read_all(child.stderr.as_mut().expect("a pipe"))
    );
    (child, line.trim().to_owned())
}

#[test]
#[ignore = "needs root"]
fn loopback_is_that_of_home_with_its_errors() {
    let view = Served::view();
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let port = listener.local_addr().expect("an address").port();
    let echo = thread::spawn(move || {
        for connection in listener.incoming().take(3) {
            let connection = connection.expect("accepted");
            std::io::copy(&mut &connection, &mut &connection).expect("echoed");
        }
    });
    let program = format!(
        "data = os.urandom(3 << 20)
for family, host, timeout in [(socket.AF_INET, '127.0.0.1', None), (socket.AF_INET, '0.0.0.0', 9), (socket.AF_INET6, '::ffff:127.0.0.1', 9)]:
    own = socket.socket(family); own.settimeout(timeout); own.connect((host, {port}))
    threading.Thread(target=lambda: (own.sendall(data), own.shutdown(socket.SHUT_WR))).start()
    print(own.makefile('rb').read() == data)
until(lambda: fails(lambda: socket.create_connection(('127.0.0.1', {port}))) == 'ECONNREFUSED')
print(fails(lambda: socket.create_connection(('192.0.2.1', 9))))"
    );
    assert_eq!(view.python(&program), "True\nTrue\nTrue\nENETUNREACH\n");
    echo.join().expect("echoed");
}

#[test]
#[ignore = "needs root"]
fn unix_sockets_of_home_see_the_user_and_check_his_rights() {
    let view = Served::view_of("mkdir -p run var; ln -s /run var/run");
    let name = format!("pmig-test-{}", std::process::id());
    let hidden = SocketAddr::from_abstract_name(&name).expect("a name");
    let listeners = [
        UnixListener::bind(view.home.join("run/open")),
        UnixListener::bind_addr(&hidden),
    ];
    let _closed = UnixListener::bind(view.home.join("run/closed")).expect("bound");
    drop(UnixListener::bind(view.home.join("run/stale")));
    view.at_home("chmod 777 run/open run/stale; chmod 700 run/closed");
    for listener in listeners {
        let answer = |connection: std::io::Result<UnixStream>| {
            let mut connection = connection.expect("accepted");
            let uid = getsockopt(&connection, PeerCredentials)
                .expect("known")
                .uid();
            write!(connection, "{uid}").expect("written");
        };
        thread::spawn(move || listener.expect("bound").incoming().for_each(answer));
    }
    let program = format!(
        "def ask(name):
    own = socket.socket(socket.AF_UNIX); own.connect(name)
    return own.recv(9).decode(), struct.unpack('3i', own.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1]
os.chdir('/var')
print(*{{ask(name) for name in ['/run/open', '/var/run/open', 'run/open', '../run/open', '\\0{name}']}})
print(*(fails(lambda: ask(name)) for name in ['/run/closed', '/run/stale', '/run/missing', '\\0{name}-not']))"
    );
    assert_eq!(
        view.python(&program),
        "('65534', 0)\nEACCES ECONNREFUSED ENOENT ECONNREFUSED\n"
    );
}

#[test]
#[ignore = "needs root"]
fn messages_have_the_credentials_of_their_senders() {
    const RECEIVE: &str = "
def sender(own):
    own.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1); own.send(b'.')
    return struct.unpack('3i', own.recvmsg(1, 64)[1][0][2])[1]";
    let view = Served::view();
    let program = format!("{RECEIVE}
own = socket.create_server('/job', family=socket.AF_UNIX); os.chmod('/job', 0o777); os.listdir('/'); print(1)
new = own.accept()[0]; new.recv(1); new.send(b'.'); new.recv(1); print(sender(new))");
    let (child, _) = start(&view, &program);
    let program = format!("import socket, struct{RECEIVE}
own = socket.socket(socket.AF_UNIX); own.connect('job'); print(sender(own)); own.send(b'.'); own.recv(1); own.send(b'.')");
    let mut client = Command::new("/usr/bin/python3");
    let output = client
        .args(["-c", &program])
        .current_dir(&view.home)
        .uid(7)
        .gid(7)
        .output();
    assert_eq!(output.expect("started").stdout, b"65534\n");
    assert_eq!(child.wait_with_output().expect("a status").stdout, b"7\n");
}

#[test]
#[ignore = "needs root"]
fn listeners_are_reached_from_home_until_they_are_closed() {
    let view = Served::view();
    let name = format!("pmig-job-{}", std::process::id());
    let program = format!(
        "all = [socket.socket(family) for family in (socket.AF_UNIX, socket.AF_UNIX, socket.AF_INET)]
for own, name in zip(all, ['/file', '\\0{name}', ('', 0)]):
    own.bind(name); own.listen()
print(all[2].getsockname()[1])
for own in all:
    with own.accept()[0] as new:
        new.send(b'%d' % struct.unpack('3i', new.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1])
sys.stdin.readline()
[own.close() for own in all]
sys.stdin.read()"
    );
    let (mut child, port) = start(&view, &program);
    let (address, file) = (format!("127.0.0.1:{port}"), view.home.join("file"));
    // Its answer follows the requests to listen.
    view.run("ls /");
    assert_eq!(
        read_all(UnixStream::connect(&file).expect("connected")),
        "0"
    );
    let hidden = SocketAddr::from_abstract_name(&name).expect("a name");
    assert_eq!(
        read_all(UnixStream::connect_addr(&hidden).expect("connected")),
        "0"
    );

    // A homecoming needs the address.
    let (lease, theirs) = mailbox::pair().expect("a pair");
    mailbox::send(
        view.server.mailbox.as_fd(),
        &Order::Yield,
        &[theirs.as_fd()],
    )
    .expect("sent");
    mailbox::receive::<()>(lease.as_fd()).expect("an answer");
    drop((TcpListener::bind(&address).expect("free"), lease, theirs));
    let mut connection = None;
    until(|| {
        connection = TcpStream::connect(&address).ok();
        connection.is_some()
    });
    assert_eq!(read_all(connection.expect("connected")), "-1");

    writeln!(child.stdin.as_ref().expect("a pipe")).expect("written");
    until(|| TcpListener::bind(&address).is_ok() && UnixStream::connect(&file).is_err());
    drop(child.stdin.take());
    assert!(child.wait().expect("a status").success());
}

#[test]
#[ignore = "needs root"]
fn the_job_reaches_its_own_listeners_without_a_detour() {
    let view = Served::view();
    let program = "for family, name in [(socket.AF_UNIX, '/file'), (socket.AF_UNIX, '\\0pmig-own'), (socket.AF_INET, ('', 0))]:
    listener = socket.socket(family); listener.bind(name); listener.listen()
    own = socket.socket(family); own.connect(listener.getsockname()); new = listener.accept()[0]
    peer = struct.unpack('3i', new.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
    print(peer == os.getpid() if family == socket.AF_UNIX else new.getpeername() == own.getsockname())";
    assert_eq!(view.python(program), "True\nTrue\nTrue\n");
}

#[test]
#[ignore = "needs root"]
fn a_connection_waits_for_home_and_is_reset_by_a_sever() {
    let view = Served::view();
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let port = listener.local_addr().expect("an address").port();
    let program = format!(
        "print(1); sys.stdin.readline(); socket.create_connection(('127.0.0.1', {port})).recv(1)"
    );
    let (child, _) = start(&view, &format!("import encodings.idna\n{program}"));
    view.link.cut();
    writeln!(child.stdin.as_ref().expect("a pipe")).expect("written");
    let waits_in = |call: i64| {
        let now = std::fs::read_to_string(format!("/proc/{}/syscall", child.id()));
        now.expect("alive").starts_with(&format!("{call} "))
    };
    until(|| waits_in(libc::SYS_connect));
    view.connect();
    let _connection = listener.accept().expect("accepted");
    until(|| waits_in(libc::SYS_recvfrom));
    order(&view.client, &Order::Sever);
    let errors = child.wait_with_output().expect("a status").stderr;
    assert!(String::from_utf8_lossy(&errors).contains("ConnectionResetError"));
}

#[test]
#[ignore = "needs root"]
fn signals_reach_the_processes_of_the_user_at_home() {
    let sleep = |uid| {
        Command::new("sleep")
            .arg("60")
            .uid(uid)
            .process_group(0)
            .spawn()
            .expect("started")
    };
    let [mut one, mut group, mut roots] = [NOBODY, NOBODY, 0].map(sleep);
    let pids = [one.id(), group.id(), roots.id()];
    let view = Served::with(|setup| (setup.view, setup.pids) = (Some(""), pids.to_vec()));
    let program = format!(
        "one, group, roots = {pids:?}
print(*(fails(lambda: os.kill(*call)) for call in [(one, 0), (roots, 9), (one, 15), (-group, 10)]))"
    );

    assert_eq!(view.python(&program), "None EPERM None None\n");
    let signals = [&mut one, &mut group].map(|child| child.wait().expect("a status").signal());
    assert_eq!(signals, [Some(libc::SIGTERM), Some(libc::SIGUSR1)]);
    order(&view.client, &Order::Sever);
    // Both hosts have one PID namespace here, where this would be `EPERM`.
    until(|| view.python(&format!("print(fails(lambda: os.kill({}, 0)))", pids[2])) == "ESRCH\n");
    roots.kill().and_then(|()| roots.wait()).expect("killed");
}

/// Returns the port of a UDP server at home that answers with the reverse of each datagram.
fn reversing_server() -> u16 {
    let server = UdpSocket::bind("127.0.0.1:0").expect("bound");
    let port = server.local_addr().expect("an address").port();
    let mut bytes = [0; 64];
    thread::spawn(move || loop {
        let (length, client) = server.recv_from(&mut bytes).expect("received");
        bytes[..length].reverse();
        server.send_to(&bytes[..length], client).expect("sent");
    });
    port
}

#[test]
#[ignore = "needs root"]
fn datagrams_to_loopback_reach_home_and_no_stranger() {
    let (view, port) = (Served::view(), reversing_server());
    let network = File::open(format!("/proc/{}/ns/net", view.client.pid)).expect("opened");
    let strangers = [port, 8125].map(|port| {
        setns::within(network.as_fd(), || UdpSocket::bind(("0.0.0.0", port))).expect("bound")
    });
    let program = format!(
        "import ctypes
def udp(family=socket.AF_INET):
    new = socket.socket(family, socket.SOCK_DGRAM); new.settimeout(8); return new
home, plain, dual, connected = ('127.0.0.1', {port}), udp(), udp(socket.AF_INET6), udp()
print(plain.sendto(b'one', home), plain.recv(9))
print(dual.sendmsg([b't', b'wo'], [], socket.MSG_NOSIGNAL, ('::ffff:127.0.0.1', {port})), dual.recv(9))
connected.connect(home); print(connected.send(b'three'), connected.recv(9))
name = ctypes.create_string_buffer(struct.pack('=H', socket.AF_INET) + struct.pack('!HI8x', {port}, 0x7f000001))
data = ctypes.create_string_buffer(b'four')
part = ctypes.create_string_buffer(struct.pack('PN', ctypes.addressof(data), 4))
headers = ctypes.create_string_buffer(2 * struct.pack('PIPN32x', ctypes.addressof(name), 16, ctypes.addressof(part), 1))
print(ctypes.CDLL(None).sendmmsg(plain.fileno(), headers, 2, int(socket.MSG_NOSIGNAL)), headers.raw[120], plain.recv(9), plain.recv(9))
print(plain.sendto(b'lost', ('127.0.0.1', 8125)), fails(lambda: udp().connect(('127.0.0.1', 8125))))
own = udp(); own.bind(('127.0.0.1', 8126)); plain.sendto(b'own', ('127.0.0.1', 8126))
print(own.recvfrom(9) == (b'own', ('127.0.0.1', plain.getsockname()[1])))
print(fails(lambda: socket.socket().sendto(b'fast', socket.MSG_FASTOPEN, home)) in ('ENOTSUP', 'EOPNOTSUPP'))
print(fails(lambda: plain.sendto(b'', ('192.0.2.1', 9))))"
    );
    assert_eq!(
        view.python(&program),
        "3 b'eno'\n3 b'owt'\n5 b'eerht'\n2 4 b'ruof' b'ruof'\n4 ECONNREFUSED\nTrue\nTrue\nENETUNREACH\n"
    );
    for stranger in &strangers {
        stranger.set_nonblocking(true).expect("set");
        let error = stranger.recv(&mut [0; 9]).expect_err("no datagram");
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
    }
    // The relays end at both ends, now that their sockets are closed.
    let table = |pid: u32| fs::read_to_string(format!("/proc/{pid}/net/udp")).expect("read");
    until(|| table(view.client.pid).lines().count() == 1 + strangers.len());
    until(|| {
        table(view.server.pid)
            .matches(&format!("0100007F:{port:04X} "))
            .count()
            == 1
    });
}

#[test]
#[ignore = "needs root"]
fn a_connected_udp_socket_reaches_a_later_receiver_at_home_and_leaves_a_stranger() {
    let view = Served::view();
    let free = UdpSocket::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
    let free = free.expect("an address");
    let program = format!(
        "import select, time
own = socket.socket(type=socket.SOCK_DGRAM); own.connect(('127.0.0.1', {0}))
def is_refused():
    own.send(b'lost'); select.select([own], [], [], 20)
    return own.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 111
def wait_for_another_peer(port):
    for _ in range(2000):
        if own.getpeername()[1] != port: return own.getpeername()[1]
        time.sleep(0.01)
print(is_refused())
port = wait_for_another_peer({0}); print(is_refused())
wait_for_another_peer(port); own.send(b'late'); sys.stdin.read()",
        free.port()
    );
    let (mut child, is_refused) = start(&view, &program);
    assert_eq!(is_refused, "True");
    let network = File::open(format!("/proc/{}/ns/net", view.client.pid)).expect("opened");
    let stranger = setns::within(network.as_fd(), || UdpSocket::bind(free)).expect("bound");
    let mut is_refused = [0; 5];
    let output = child.stdout.as_mut().expect("a pipe");
    output.read_exact(&mut is_refused).expect("read");
    assert_eq!(&is_refused, b"True\n");

    let receiver = UdpSocket::bind(free).expect("bound");
    let mut bytes = [0; 4];
    receiver.set_nonblocking(true).expect("set");
    until(|| receiver.recv(&mut bytes).is_ok());
    assert_eq!(&bytes, b"late");
    stranger.set_nonblocking(true).expect("set");
    stranger.recv(&mut bytes).expect_err("no datagram");
    assert!(child.wait().expect("a status").success());
}

/// Without the module, as here, a task that may be in a domain is denied everything.
#[test]
#[ignore = "needs root"]
fn a_landlock_domain_holds_at_home() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let port = listener.local_addr().expect("an address").port();
    let name = format!("pmig-confined-{}", std::process::id());
    let hidden = SocketAddr::from_abstract_name(&name).expect("a name");
    let _hidden = UnixListener::bind_addr(&hidden).expect("bound");
    let mut other = Command::new("sleep")
        .arg("60")
        .uid(NOBODY)
        .spawn()
        .expect("started");
    let program = format!(
        "import ctypes
calls = [lambda: socket.socket().connect(('127.0.0.1', {port})), lambda: socket.socket(socket.AF_UNIX).connect('\\0{name}'), lambda: os.kill({}, 0)]
libc = ctypes.CDLL(None)
assert os.geteuid() == 0 or libc.prctl(38, 1, 0, 0, 0) == 0
print(*map(fails, calls))
assert libc.syscall(446, libc.syscall(444, struct.pack('3Q', 0, 2, 3), 24, 0), 0) == 0
print(*map(fails, calls))",
        other.id()
    );
    // Root needs no `no_new_privs` for a domain.
    let outputs = [NOBODY, 0].map(|uid| {
        let pids = vec![other.id()];
        Served::with(|setup| (setup.view, setup.uid, setup.pids) = (Some(""), uid, pids))
            .python(&program)
    });
    other.kill().and_then(|()| other.wait()).expect("killed");
    assert_eq!(outputs, ["None None None\nEACCES EPERM EPERM\n"; 2]);
}

/// As during a post-copy: the page arrives when somebody waits for it.
#[test]
#[ignore = "needs root"]
fn an_address_in_a_missing_page_leads_home() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let port = listener.local_addr().expect("an address").port();
    // Only a userfaultfd of root serves the faults of the kernel.
    let view = Served::with(|setup| (setup.view, setup.uid) = (Some(""), 0));
    let program = format!(
        "import ctypes
libc, page = ctypes.CDLL(None), mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)
at, faults = ctypes.addressof(ctypes.c_char.from_buffer(page)), libc.syscall(323, 0)
control = lambda request, *words: fcntl.ioctl(faults, request, struct.pack(f'{{len(words)}}Q', *words))
control(0xc018aa3f, 0xaa, 0, 0); control(0xc020aa00, at, 4096, 1, 0)
name = ctypes.create_string_buffer(struct.pack('=H', socket.AF_INET) + struct.pack('!HI8x', {port}, 0x7f000001), 4096)
def supply():
    os.read(faults, 32); control(0xc028aa03, at, ctypes.addressof(name), 4096, 0, 0)
threading.Thread(target=supply, daemon=True).start()
client = socket.socket()
print(libc.connect(client.fileno(), ctypes.c_void_p(at), 16))"
    );
    assert_eq!(view.python(&program), "0\n");
}

#[test]
#[ignore = "needs root"]
fn abstract_datagrams_reach_the_job_and_no_stranger() {
    let view = Served::view();
    let network = File::open(format!("/proc/{}/ns/net", view.client.pid)).expect("opened");
    let name = SocketAddr::from_abstract_name("other").expect("a name");
    let _stranger =
        setns::within(network.as_fd(), || UnixDatagram::bind_addr(&name)).expect("bound");
    let program = "own, sender = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
own.bind('\\0own')
for name in ('\\0own', '\\0other'):
    print(*map(fails, [lambda: sender.sendto(b'.', name), lambda: sender.sendmsg([b'.'], [], 0, name), lambda: sender.connect(name)]))";
    assert_eq!(
        view.python(program),
        "None None None\nECONNREFUSED ECONNREFUSED ECONNREFUSED\n"
    );
    view.wait_for_report("@other");
}

#[test]
#[ignore = "needs root"]
fn a_visitor_gets_no_ring_with_which_to_reach_this_hosts_ports() {
    let program = "
import ctypes
libc = ctypes.CDLL(None, use_errno=True)
print(libc.syscall(425, 1, ctypes.create_string_buffer(120)), errno.errorcode.get(ctypes.get_errno()))";
    assert_eq!(Served::view().python(program), "-1 ENOSYS\n");
}
