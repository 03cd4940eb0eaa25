// SPDX-License-Identifier: GPL-2.0

//! Servers of Debian that move to and fro while clients on a third host use them. The clients check each answer.

use anyhow::Context;
use anyhow::Result;
use qemu_tests::extent::is_thorough;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::workload::agents;
use crate::cases::workload::Workload;

/// The address that moves with the servers.
pub(crate) const SERVICE: &str = "10.77.0.100";

/// How often a server moves: an even number.
pub(crate) fn moves() -> u32 {
    2 * if is_thorough() { rounds(50) } else { 1 }
}

/// How long a test may take whose server needs so many seconds to start.
fn time(start: u64) -> u64 {
    start + 15 * u64::from(moves())
}

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "redis: no answer is lost, doubled or out of order, there and back again and again",
            redis,
        )
        .guests(3)
        .timeout(time(240)).shares_agents(),
        Case::new(
            "nginx with two workers: connections and downloads go on, there and back again and again",
            nginx,
        )
        .guests(3)
        .timeout(time(240)).shares_agents(),
        Case::new(
            "postgres under pgbench: no transaction fails, and the books balance, there and back again and again",
            postgres,
        )
        .guests(3)
        .timeout(time(360)).shares_agents(),
        Case::new(
            "memcached: what is stored is found, and each count is the next one, there and back again and again",
            memcached,
        )
        .guests(3)
        .timeout(time(240)).thorough(),
        Case::new(
            "dnsmasq: names are known over UDP and TCP, there and back again and again",
            dnsmasq,
        )
        .guests(3)
        .timeout(time(240)).thorough(),
        Case::new(
            "websockets at a port of MPTCP, as servers in Go have: each message comes back, in order, there and back again and again",
            websockets,
        )
        .guests(3)
        .timeout(time(240)).thorough(),
        Case::new(
            "sshd with its sessions: shells go on in the middle of their output, there and back again and again",
            sshd,
        )
        .guests(3)
        .timeout(time(240)).thorough(),
        Case::new(
            "iperf3: streams in both directions, there and back again and again",
            iperf3,
        )
        .guests(3)
        .timeout(time(240)).thorough(),
    ]
}

/// Gives the first guest an address for a server, and starts and moves that.
fn serve(cluster: &Cluster, server: &str, clients: &str) -> Result<()> {
    serve_often(cluster, server, clients, moves())
}

/// The same with another even number of moves.
pub(crate) fn serve_often(
    cluster: &Cluster,
    server: &str,
    clients: &str,
    moves: u32,
) -> Result<()> {
    let node1 = cluster.guest(0);
    node1.run_ok(&format!("ip address add {SERVICE}/24 dev eth0"))?;
    move_server(cluster, server, clients, moves)?;
    node1.run_ok(&format!("ip address del {SERVICE}/24 dev eth0"))?;
    Ok(())
}

/// Starts a server in the first guest with a script that prints its PID, and clients in the third, and moves the server.
pub(crate) fn move_server(
    cluster: &Cluster,
    server: &str,
    clients: &str,
    moves: u32,
) -> Result<()> {
    move_server_with(cluster, server, clients, moves, "")
}

/// The same with more options of `pmigctl migrate`.
pub(crate) fn move_server_with(
    cluster: &Cluster,
    server: &str,
    clients: &str,
    moves: u32,
    options: &str,
) -> Result<()> {
    let node1 = cluster.guest(0);
    let agents = agents(cluster)?;
    let pid = node1.run_ok_within(120, server)?;
    let mut pid: u32 = pid.trim().parse().with_context(|| pid.clone())?;
    let host = cluster.guest(2);
    let clients = Workload::start(host, &format!("{clients} host={SERVICE}"))?;
    for turn in 0..moves as usize {
        let (from, to) = (turn % 2, (turn + 1) % 2);
        let report = agents
            .migrate_with(from, &format!("{options} {pid}"), to)
            .with_context(|| clients.text(host).unwrap_or_default())?;
        let report: serde_json::Value = serde_json::from_str(&report).context("the report")?;
        pid = serde_json::from_value(report["destination_pid"].clone())?;
        clients.wait_for_beat(host)?;
    }
    let text = clients.finish(host)?;
    for line in text.lines().filter(|line| line.contains("longest")) {
        println!("          {line}");
    }
    node1.run_ok(&format!(
        "kill {pid}; while [ -d /proc/{pid} ]; do sleep 0.1; done"
    ))?;
    Ok(())
}

fn redis(cluster: &Cluster) -> Result<()> {
    let server = format!(
        "mkdir -p /shared/redis && cd /shared/redis &&
         redis-server --bind {SERVICE} --protected-mode no --appendonly yes --save '' --daemonize yes --dir /shared/redis \
             --pidfile /shared/redis/pid --logfile /shared/redis/log >/dev/null &&
         until redis-cli -h {SERVICE} ping >/dev/null 2>&1; do sleep 0.1; done && cat pid"
    );
    serve(cluster, &server, "redis_clients.py")
}

/// How nginx is told what to serve; the log comes from who starts it.
const SITE: &str = "worker_processes 2; pid /shared/nginx/pid;
        events { worker_connections 100; }
        http { access_log off; keepalive_requests 1000000; sendfile on; client_body_temp_path /shared/nginx/1;
               proxy_temp_path /shared/nginx/2; fastcgi_temp_path /shared/nginx/3; uwsgi_temp_path /shared/nginx/4;
               scgi_temp_path /shared/nginx/5; server { listen ADDRESS:8080; root /shared/nginx/www; } }";
/// Its clients.
pub(crate) const READERS: &str = "http_clients.py digests=/shared/nginx/digests";

/// Makes a site for nginx with these settings more, and starts that.
pub(crate) fn site(more: &str, start: &str) -> String {
    let settings = SITE.replace("ADDRESS", SERVICE);
    let megabytes = if is_thorough() { 200 } else { 30 };
    format!(
        "mkdir -p /shared/nginx/www && cd /shared/nginx && echo '{more} {settings}' >settings &&
         head -c 20000 /dev/urandom >www/small.bin && head -c {megabytes}M /dev/urandom >www/large.bin &&
         chmod -R a+rX . && sha256sum www/* >digests && {start} &&
         until [ -s pid ]; do sleep 0.1; done"
    )
}

fn nginx(cluster: &Cluster) -> Result<()> {
    let start = "nginx -c /shared/nginx/settings";
    let server = site("error_log /shared/nginx/log;", start);
    serve(cluster, &format!("{server} && cat pid"), READERS)
}

fn postgres(cluster: &Cluster) -> Result<()> {
    serve(cluster, &start_postgres(), "sql_clients.py")
}

/// Returns a script that starts PostgreSQL at [`SERVICE`] and prints its PID.
pub(crate) fn start_postgres() -> String {
    format!(
        "B=$(ls -d /usr/lib/postgresql/*/bin); D=/shared/postgres; cd /tmp &&
         run() {{ setpriv --reuid postgres --regid postgres --init-groups \"$@\"; }};
         run $B/initdb -D /tmp/postgres -A trust --no-sync -N >/dev/null && mv /tmp/postgres $D && cd $D &&
         echo 'host all all 10.77.0.0/24 trust' >>$D/pg_hba.conf &&
         run $B/pg_ctl -D $D -l $D/log -w -t 2000 -o '-h {SERVICE} -k {PLACE} -F -B 16MB -N 20' start >/dev/null &&
         head -1 $D/postmaster.pid",
        PLACE = "/shared/postgres"
    )
}

fn memcached(cluster: &Cluster) -> Result<()> {
    let server = format!(
        "mkdir -p /shared/cache && memcached -u root -l {SERVICE} -m 16 -t 2 -d -P /shared/cache/pid &&
         until [ -s /shared/cache/pid ]; do sleep 0.1; done && cat /shared/cache/pid"
    );
    serve(cluster, &server, "cache_clients.py")
}

fn dnsmasq(cluster: &Cluster) -> Result<()> {
    let server = format!(
        "mkdir -p /shared/names && cd /shared/names &&
         for i in $(seq 0 999); do echo 10.1.$((i / 256)).$((i % 256)) host-$i.test; done >hosts &&
         dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --addn-hosts=/shared/names/hosts --user=root \
             --bind-interfaces --listen-address={SERVICE} --pid-file=/shared/names/pid && cat pid"
    );
    serve(cluster, &server, "name_clients.py")
}

fn websockets(cluster: &Cluster) -> Result<()> {
    // It waits for connections as servers in Go do.
    const ECHO: &str = "import socket
from websockets.sync.server import serve
port = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_MPTCP)
port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
port.bind((\"ADDRESS\", 8765))
port.listen(100)
def echo(socket):
    for message in socket:
        socket.send(message)
serve(echo, sock=port, ping_timeout=120).serve_forever()";
    let program = ECHO.replace("ADDRESS", SERVICE);
    let server = format!(
        "echo '{program}' >/shared/echo.py
         setsid python3 /shared/echo.py </dev/null >/shared/echo.log 2>&1 & pid=$!
         until [ -n \"$(ss -Hltn sport = 8765)\" ]; do sleep 0.1; done; echo $pid"
    );
    serve(cluster, &server, "websocket_clients.py")
}

fn sshd(cluster: &Cluster) -> Result<()> {
    for guest in cluster.guests() {
        // As its service makes it.
        guest.run_ok("mkdir -p -m 755 /run/sshd")?;
    }
    let server = format!(
        "mkdir -p /shared/ssh && cd /shared/ssh && ssh-keygen -q -t ed25519 -N '' -f user &&
         /usr/sbin/sshd -p 2222 -o ListenAddress={SERVICE} -o PidFile=/shared/ssh/pid -o StrictModes=no \
             -o AuthorizedKeysFile=/shared/ssh/user.pub &&
         until [ -s pid ]; do sleep 0.1; done && cat pid"
    );
    serve(
        cluster,
        &server,
        "shell_clients.py port=2222 key=/shared/ssh/user",
    )
}

fn iperf3(cluster: &Cluster) -> Result<()> {
    let server = format!(
        "mkdir -p /shared/streams &&
         iperf3 -s -B {SERVICE} -D -I /shared/streams/pid --logfile /shared/streams/log --forceflush &&
         until [ -s /shared/streams/pid ]; do sleep 0.1; done && tr -d '\\0' </shared/streams/pid"
    );
    serve(
        cluster,
        &server,
        "stream_clients.py log=/shared/streams/log",
    )
}
