// SPDX-License-Identifier: GPL-2.0

//! Servers that move while clients on another host use them.

use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::net::SocketAddr;
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::case::skip;
use qemu_tests::extent::some_of;
use qemu_tests::rig::patience;
use qemu_tests::wire;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::faults::attempt;
use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::refusals::refuses;
use crate::cases::refusals::refuses_to;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::travel;
use crate::cases::workload::Workload;

/// The address that moves with the servers; each guest has another one in the same network.
pub(crate) const SERVICE: &str = "10.77.0.100";
/// The same for IPv6.
const NEW_SERVICE: &str = "fd77::100";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "tcp_connections_move: a server moves to and fro while its clients send and receive",
            echo,
        )
        .timeout(300).thorough(),
        Case::new("tcp_connections_move_over_ipv6: the same over IPv6", new_echo)
            .timeout(300)
            .thorough(),
        Case::new(
            "tcp_survives_an_abort: clients hear nothing of migrations that fail when their connections are there",
            aborted,
        )
        .timeout(300).thorough(),
        Case::new(
            "accept_queue_moves: connections that wait to be accepted do so elsewhere",
            queue,
        ).shares_agents(),
        Case::new(
            "connection_storm_is_served: clients that come and go all the time are all served while the server moves",
            storm,
        )
        .timeout(300).thorough(),
        Case::new(
            "server_without_its_address_is_refused: a server whose address the destination does not get stays where it is",
            homeless,
        )
        .timeout(180).thorough(),
        Case::new(
            "announced_address_comes_back: an address comes back from a destination that has told everybody that it has it",
            returned,
        )
        .timeout(300).thorough(),
        Case::new(
            "freeze_needs_no_retransmission: a request that is sent during the freeze is answered without a retransmission",
            forwarded,
        ),
        Case::new(
            "closed_connection_delivers_its_data: what a program has sent and closed reaches its client after the address has moved",
            answer,
        ).thorough(),
        Case::new(
            "close_wait_connections_move: connections inside a host move whose peers have closed them, there and back",
            |cluster| travel(cluster, "tcp_close_wait", &[1, 0]),
        ).shares_agents(),
        Case::new(
            "half_closed_local_connection_is_refused: one whose peer still reads does not, also if the host translates its port",
            translated,
        ).thorough(),
        Case::new(
            "agent_address_stays: the address over which the agents talk does not move along",
            address_of_agents,
        ).thorough(),
    ]
}

/// The client calls another port than the server has, and neither socket has the other one's ends.
fn translated(cluster: &Cluster) -> Result<()> {
    const RULE: &str = "nft 'table ip f9 { chain out { type nat hook output priority -100; tcp dport 7301 redirect to :7302; }; }'";
    const SERVER: &str = "python3 -c 'import socket, time
one, _ = socket.create_server((\"127.0.0.1\", 7302)).accept()
one.shutdown(socket.SHUT_WR)
time.sleep(600)'";
    const CLIENT: &str =
        "bash -c 'exec 3<>/dev/tcp/127.0.0.1/7301; cat <&3; echo READY $$; exec -a LOG sleep 600'";
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    if !node1.run("modprobe nft_redir")?.success() {
        return skip("this kernel was built without CONFIG_NFT_REDIR");
    }
    node1.run_ok(RULE)?;
    let server = node1.start(SERVER, "/tmp/server.log")?;
    node1.wait_until(60, "ss -Htl sport 7302 | grep -q .")?;
    let client = Workload::launch(node1, "client", CLIENT)?;
    refuses(&agents, client.pid, "connection-outside")?;
    node1.run_ok(&format!("kill {server}"))?;
    node1.wait_until(60, &format!("[ ! -e /proc/{server}/fd/0 ]"))?;
    agents.migrate(0, client.pid, 1)?;
    let state = "ss -Ht state close-wait dport 7301 | grep -q .";
    let end = format!("{state} && kill {}", client.pid);
    cluster.guest(1).run_ok(&end)?;
    node1.run_ok("nft delete table ip f9").map(drop)
}

/// What [`check_word`] of the workloads gives.
fn word(seed: u64, place: u64) -> u64 {
    let mut x = seed
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .wrapping_add(place.wrapping_mul(0xbf58_476d_1ce4_e5b9))
        .wrapping_add(0x94d0_49bb_1331_11eb);
    x ^= x >> 30;
    x = x.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x ^ x >> 27
}

/// Connects to a server. Whatever takes longer than a migration fails.
pub(crate) fn connect(server: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(server).context("connect")?;
    let limit = Some(patience(Duration::from_secs(30)));
    stream.set_read_timeout(limit)?;
    stream.set_write_timeout(limit)?;
    Ok(stream)
}

/// Sends words until it is told to stop, checks that the same come back, and says how long it has waited for some at most.
fn talk(server: SocketAddr, seed: u64, window: u64, stop: &AtomicBool) -> Result<(u64, Duration)> {
    let stream = connect(server)?;
    stream.set_nodelay(true)?;
    let received = AtomicU64::new(0);
    let sent = AtomicU64::new(0);
    thread::scope(|scope| {
        let reader = scope.spawn(|| -> Result<Duration> {
            let mut longest = Duration::ZERO;
            let mut last = Instant::now();
            let mut buffer = vec![0u8; 32 * 1024];
            let mut part = 0;
            loop {
                let got = (&stream).read(&mut buffer[part..]).context("receive")?;
                longest = longest.max(last.elapsed());
                last = Instant::now();
                if got == 0 {
                    ensure!(part == 0, "half a word came back");
                    return Ok(longest);
                }
                let (whole, rest) = buffer[..part + got].as_chunks::<8>();
                for one in whole {
                    let place = received.load(Ordering::Relaxed);
                    let (found, expected) = (u64::from_le_bytes(*one), word(seed, place));
                    ensure!(
                        found == expected,
                        "word {place}: {expected:x} became {found:x}"
                    );
                    received.store(place + 1, Ordering::Relaxed);
                }
                let rest = rest.to_vec();
                part = rest.len();
                buffer[..part].copy_from_slice(&rest);
            }
        });
        let write = || -> Result<()> {
            (&stream).write_all(&seed.to_le_bytes())?;
            while !stop.load(Ordering::Relaxed) {
                let place = sent.load(Ordering::Relaxed);
                if place - received.load(Ordering::Relaxed) >= window {
                    ensure!(
                        !reader.is_finished(),
                        "the server has closed the connection"
                    );
                    thread::sleep(Duration::from_millis(1));
                    continue;
                }
                let words = (place..place + 64).flat_map(|place| word(seed, place).to_le_bytes());
                (&stream)
                    .write_all(&words.collect::<Vec<u8>>())
                    .context("send")?;
                sent.store(place + 64, Ordering::Relaxed);
            }
            Ok(stream.shutdown(Shutdown::Write)?)
        };
        let written = write();
        if written.is_err() {
            let _ = stream.shutdown(Shutdown::Both);
        }
        let longest = reader
            .join()
            .map_err(|_| anyhow::anyhow!("a client has panicked"))?;
        let longest = longest?;
        written?;
        let of = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let (sent, received) = (of(&sent), of(&received));
        ensure!(
            sent == received,
            "{sent} words were sent, {received} came back"
        );
        Ok((received, longest))
    })
}

/// Gives the first guest the address of the service.
pub(crate) fn give_address(cluster: &Cluster) -> Result<()> {
    let node = cluster.guest(0);
    node.run_ok(&format!("ip address add {SERVICE}/24 dev eth0"))?;
    cluster.network().forget_neighbours()
}

/// The same for IPv6, in a network in which all guests are.
fn give_new_address(cluster: &Cluster) -> Result<()> {
    for (index, guest) in cluster.guests().iter().enumerate() {
        let address = format!("ip address add fd77::1{index}/64 dev eth0 nodad");
        guest.run_ok(&address)?;
    }
    let node = cluster.guest(0);
    node.run_ok(&format!("ip address add {NEW_SERVICE}/128 dev eth0 nodad"))?;
    cluster.network().forget_neighbours()
}

/// Takes the address of the service away from a guest. What is left of connections over it would keep the next server from coming here.
pub(crate) fn take_address(cluster: &Cluster, index: usize) -> Result<()> {
    for guest in cluster.guests() {
        guest.run_ok(&format!("ss --kill --tcp --all src {SERVICE}"))?;
    }
    let guest = cluster.guest(index);
    guest.run_ok(&format!("ip address del {SERVICE}/24 dev eth0"))?;
    Ok(())
}

fn forwarded(cluster: &Cluster) -> Result<()> {
    const SEED: u64 = 7;
    give_address(cluster)?;
    let (agents, network) = (agents(cluster)?, cluster.network());
    with_fault(&agents, 0, "source:transfer:delay=3000")?;
    let workload = Workload::start(cluster.guest(0), &format!("tcp_echo address={SERVICE}"))?;
    let server: SocketAddr = format!("{SERVICE}:7000").parse()?;
    let mut stream = network.inside(|| connect(server))??;
    let blackhole = |verb: &str| {
        let mut ip = Command::new("ip");
        let status =
            network.inside(|| ip.args(["route", verb, "blackhole", SERVICE]).status())??;
        ensure!(status.success(), "ip route {verb}: {status}");
        Ok(())
    };
    let words = [0, 1].map(|index| word(SEED, index).to_le_bytes());
    let mut echoed = [[0; 8]; 2];
    stream.write_all(&[SEED.to_le_bytes(), words[0]].concat())?;
    stream.read_exact(&mut echoed[0])?;
    let migration = agents.spawn(0, &format!("migrate {} node2", workload.pid))?;
    agents.wait_for_log(0, "a fault was asked for here", Duration::from_secs(60))?;
    stream.set_nodelay(true)?;
    stream.write_all(&words[1])?;
    blackhole("add")?;
    let answered = stream.read_exact(&mut echoed[1]);
    blackhole("del")?;
    answered.context("the request has not reached the destination")?;
    ensure!(echoed == words, "{echoed:?} came back");
    let output = migration.wait(Duration::from_secs(60))?;
    ensure!(output.success(), "{output}");
    stream.shutdown(Shutdown::Write)?;
    ensure!(stream.read(&mut [0])? == 0, "it has come back twice");
    workload.finish(cluster.guest(1))?;
    without_fault(&agents, 0)?;
    take_address(cluster, 1)
}

fn answer(cluster: &Cluster) -> Result<()> {
    give_address(cluster)?;
    let agents = agents(cluster)?;
    let network = cluster.network();
    let server: SocketAddr = format!("{SERVICE}:7131").parse()?;
    let (read, may_read) = mpsc::channel::<()>();
    // Connects as soon as somebody listens, and reads when it is told to, or when the test has failed.
    let client = move || -> Result<u64> {
        let deadline = Instant::now() + patience(Duration::from_secs(60));
        let mut stream = loop {
            match connect(server) {
                Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(20)),
                stream => break stream?,
            }
        };
        let _ = may_read.recv();
        Ok(io::copy(&mut stream, &mut io::sink())?)
    };
    thread::scope(|scope| -> Result<()> {
        let client = scope.spawn(move || network.inside(client));
        let need = format!("needs need=answer port=7131 address={SERVICE}");
        let workload = Workload::start(cluster.guest(0), &need)?;
        migrate(cluster, &agents, &workload, 0, 1)?;
        drop(read);
        let received = client
            .join()
            .map_err(|_| anyhow::anyhow!("the client has panicked"))???;
        ensure!(
            received == 1 << 20,
            "the client has received {received} bytes"
        );
        workload.finish(cluster.guest(1))?;
        Ok(())
    })?;
    let left = "grep -E ':1BDB [0-9A-F:]+ (01|04|05|09|0B) ' /proc/net/tcp";
    let left = cluster.guest(0).run(left)?;
    ensure!(left.text().is_empty(), "node1 still has {left}");
    take_address(cluster, 1)
}

/// Lets something happen when the process is the destination's, and just before it runs there. It has to come back for that.
pub(crate) fn fail_at_the_thaw(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &Workload,
    event: impl FnOnce() -> Result<String>,
) -> Result<()> {
    let node1 = cluster.guest(0);
    with_fault(agents, 1, "destination:thaw:delay=10000")?;
    let attempt = format!("exec {TOOL} migrate --json {} node2", workload.pid);
    let attempt = node1.spawn(&attempt)?;
    agents.wait_for_log(1, "a fault was asked for here", Duration::from_secs(30))?;
    event()?;
    let output = attempt.wait(Duration::from_secs(60))?;
    ensure!(!output.success(), "it has moved all the same: {output}");
    workload.wait_for_beat(node1)?;
    workload.ensure_only_in(cluster, 0)?;
    without_fault(agents, 1)
}

fn homeless(cluster: &Cluster) -> Result<()> {
    give_new_address(cluster)?;
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, &format!("tcp_echo address={NEW_SERVICE}"))?;
    fail_at_the_thaw(cluster, &agents, &workload, || {
        // Nobody can be given an address then.
        node2.run_ok("echo 1 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6")
    })?;
    let own = format!("ip address show dev eth0 | grep -qF {NEW_SERVICE}");
    node1.run_ok(&own)?;
    node2.run_ok("echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6; ip address add fd77::11/64 dev eth0 nodad")?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    node2.run_ok(&own)?;
    workload.finish(node2)?;
    for guest in cluster.guests() {
        guest.run_ok("ip -6 address flush dev eth0 scope global")?;
    }
    Ok(())
}

/// Words of a seed, as bytes.
pub(crate) fn words(seed: u64, places: std::ops::Range<u64>) -> Vec<u8> {
    places
        .flat_map(|place| word(seed, place).to_le_bytes())
        .collect()
}

fn queue(cluster: &Cluster) -> Result<()> {
    const CLIENTS: u64 = 20;
    /// Of which so many come after the first move.
    const LATER: u64 = 5;
    const WORDS: u64 = 1000;
    give_address(cluster)?;
    let agents = agents(cluster)?;
    let network = cluster.network();
    let server: SocketAddr = format!("{SERVICE}:7000").parse()?;
    let command = format!("tcp_echo address={SERVICE} late={CLIENTS}");
    let workload = Workload::start(cluster.guest(0), &command)?;
    // Each sends a part of its words, and every second one ends its stream.
    let connect = |seeds: std::ops::Range<u64>| -> Result<Vec<TcpStream>> {
        let client = |seed: u64| -> Result<TcpStream> {
            let mut stream = connect(server)?;
            stream.write_all(&seed.to_le_bytes())?;
            stream.write_all(&words(seed, 0..WORDS / 2))?;
            if seed.is_multiple_of(2) {
                stream.write_all(&words(seed, WORDS / 2..WORDS))?;
                stream.shutdown(Shutdown::Write)?;
            }
            Ok(stream)
        };
        seeds.map(client).collect()
    };
    let mut streams = network.inside(|| connect(1..CLIENTS - LATER + 1))??;
    migrate(cluster, &agents, &workload, 0, 1)?;
    streams.extend(network.inside(|| connect(CLIENTS - LATER + 1..CLIENTS + 1))??);
    migrate(cluster, &agents, &workload, 1, 0)?;
    for (seed, stream) in (1..).zip(&mut streams).filter(|(seed, _)| seed % 2 != 0) {
        stream.write_all(&words(seed, WORDS / 2..WORDS))?;
        stream.shutdown(Shutdown::Write)?;
    }
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(cluster.guest(1))?;
    for (seed, stream) in (1..).zip(&mut streams) {
        let mut echo = Vec::new();
        stream.read_to_end(&mut echo)?;
        ensure!(
            echo == words(seed, 0..WORDS),
            "{} bytes came back to client {seed}",
            echo.len()
        );
    }
    take_address(cluster, 1)
}

/// Asks a server something again and again, with a connection each time. Returns how often, and how long it took at most.
fn ask(server: SocketAddr, first: u64, stop: &AtomicBool) -> Result<(u64, Duration)> {
    const WORDS: u64 = 50;
    let mut longest = Duration::ZERO;
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        let seed = first + count;
        let begin = Instant::now();
        let mut stream = connect(server).with_context(|| format!("question {seed}"))?;
        stream.write_all(&seed.to_le_bytes())?;
        stream.write_all(&words(seed, 0..WORDS))?;
        stream.shutdown(Shutdown::Write)?;
        let mut echo = Vec::new();
        let read = stream.read_to_end(&mut echo);
        read.with_context(|| format!("read the answer to {seed}"))?;
        ensure!(echo == words(seed, 0..WORDS), "{seed}: another answer");
        longest = longest.max(begin.elapsed());
        count += 1;
        // The server makes a thread for each: at times it has none.
        thread::sleep(Duration::from_millis(10));
    }
    Ok((count, longest))
}

fn storm(cluster: &Cluster) -> Result<()> {
    const CLIENTS: u64 = 4;
    give_address(cluster)?;
    let agents = agents(cluster)?;
    let network = cluster.network();
    let workload = Workload::start(cluster.guest(0), &format!("tcp_echo address={SERVICE}"))?;
    let server: SocketAddr = format!("{SERVICE}:7000").parse()?;
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| -> Result<()> {
        let client = |number: u64| {
            let first = number << 32 | 1;
            scope.spawn(move || network.inside(|| ask(server, first, stop)))
        };
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        let journey = || -> Result<()> {
            for turn in 0..6 {
                thread::sleep(Duration::from_millis(500));
                migrate(cluster, &agents, &workload, turn % 2, (turn + 1) % 2)?;
            }
            Ok(())
        };
        let moved = journey();
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            let end = client
                .join()
                .map_err(|_| anyhow::anyhow!("a client has panicked"))??;
            let (count, longest) = match (end, &moved) {
                (Err(error), Err(why)) => bail!("{error:?}, and the server: {why:?}"),
                (end, _) => end?,
            };
            println!(
                "          {count} questions, longest wait {} ms",
                longest.as_millis()
            );
            ensure!(count > 0, "a client was not served");
        }
        moved
    })?;
    workload.finish(cluster.guest(0))?;
    take_address(cluster, 0)
}

fn address_of_agents(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let address =
        node1.run_ok("ip -4 -o address show dev eth0 | sed -E 's/.*inet ([^/]*).*/\\1/'")?;
    let address = address.trim();
    let need = format!("needs need=port port=7130 address={address}");
    let workload = Workload::start(node1, &need)?;
    let command = format!("migrate --json --address {address} {} node2", workload.pid);
    refuses_to(&agents, &command, "address-of-agents")?;
    workload.finish(node1)?;
    Ok(())
}

/// Where the server ends up.
pub(crate) type Journey<'a> = &'a (dyn Fn(&Agents<'_>, &Workload) -> Result<usize> + Sync);

/// Lets clients use a server while it makes a journey, or tries to.
fn serve(cluster: &Cluster, address: &str, journey: Journey<'_>) -> Result<()> {
    serve_with(cluster, address, "", journey)
}

/// The same of a server with more options.
pub(crate) fn serve_with(
    cluster: &Cluster,
    address: &str,
    options: &str,
    journey: Journey<'_>,
) -> Result<()> {
    let agents = agents(cluster)?;
    let command = format!("tcp_echo address={address} {options}");
    let workload = Workload::start(cluster.guest(0), command.trim_end())?;
    let server = SocketAddr::new(address.parse()?, 7000);
    let stop = AtomicBool::new(false);
    // One that waits for each answer, and some with much under way.
    let windows = [64, 4096, 65536];
    let talks = || -> Vec<Result<(u64, Duration)>> {
        thread::scope(|scope| {
            let stop = &stop;
            let each = (1..).zip(windows);
            let all =
                each.map(|(seed, window)| scope.spawn(move || talk(server, seed, window, stop)));
            let all: Vec<_> = all.collect();
            let ended = all.into_iter().map(|one| one.join());
            ended
                .map(|end| end.unwrap_or_else(|_| Err(anyhow::anyhow!("a client has panicked"))))
                .collect()
        })
    };
    let network = cluster.network();
    let (moved, ends) = thread::scope(|scope| -> Result<_> {
        let watcher = scope.spawn(|| network.inside(|| wire::watch(server.port(), &stop)));
        let clients = scope.spawn(|| network.inside(talks));
        let moved = journey(&agents, &workload);
        thread::sleep(Duration::from_millis(500));
        stop.store(true, Ordering::Relaxed);
        let ends = clients
            .join()
            .map_err(|_| anyhow::anyhow!("the clients have panicked"))??;
        let watched = watcher
            .join()
            .map_err(|_| anyhow::anyhow!("who listens has panicked"))??;
        let count = watched.context("on the wire")?;
        ensure!(
            count > 0 || server.is_ipv6(),
            "nothing was seen on the wire"
        );
        Ok((moved, ends))
    })?;
    let end = moved.with_context(|| {
        let clients: Vec<String> = ends.iter().map(|end| format!("{end:?}")).collect();
        format!("the clients say {clients:?}")
    })?;
    for (end, window) in ends.into_iter().zip(windows) {
        let (words, longest) =
            end.with_context(|| format!("the client with {window} words under way"))?;
        println!(
            "          {words} words of {window} at a time, longest wait {} ms",
            longest.as_millis()
        );
        ensure!(words > 0, "a client has heard nothing");
    }
    let guest = cluster.guest(end);
    workload.finish(guest)?;
    Ok(())
}

fn echo(cluster: &Cluster) -> Result<()> {
    give_address(cluster)?;
    serve(cluster, SERVICE, &to_and_fro(cluster))?;
    take_address(cluster, 1)
}

fn new_echo(cluster: &Cluster) -> Result<()> {
    if let Err(error) = cluster.network().add_ipv6() {
        return skip(format!("no IPv6 on this machine: {error}"));
    }
    give_new_address(cluster)?;
    serve(cluster, NEW_SERVICE, &to_and_fro(cluster))?;
    for guest in cluster.guests() {
        guest.run_ok("ip -6 address flush dev eth0 scope global")?;
    }
    Ok(())
}

/// Moves a server three times.
pub(crate) fn to_and_fro(
    cluster: &Cluster,
) -> impl Fn(&Agents<'_>, &Workload) -> Result<usize> + Sync + '_ {
    |agents, workload| {
        for (from, to) in [(0, 1), (1, 0), (0, 1)] {
            thread::sleep(Duration::from_millis(500));
            migrate(cluster, agents, workload, from, to)?;
            workload.wait_for_beat(cluster.guest(to))?;
        }
        Ok(1)
    }
}

fn aborted(cluster: &Cluster) -> Result<()> {
    give_address(cluster)?;
    serve(cluster, SERVICE, &with_failures(cluster))?;
    take_address(cluster, 1)
}

/// Moves a server at last, after attempts that fail.
pub(crate) fn with_failures(
    cluster: &Cluster,
) -> impl Fn(&Agents<'_>, &Workload) -> Result<usize> + Sync + '_ {
    |agents, workload| {
        let command = format!("migrate {} node2", workload.pid);
        attempt(agents, "destination:rebuild:end:kill", &command)?;
        workload.wait_for_beat(cluster.guest(0))?;
        // Each happens once, and so each attempt comes a little further.
        let with_faults = |index: usize, points: &[&str]| -> Result<()> {
            let side = ["source", "destination"][index];
            let faults = points.iter().map(|point| format!("{side}:{point}"));
            let options = faults.flat_map(|fault| ["--fault".to_owned(), fault]);
            let options: Vec<String> = options.collect();
            agents.stop(index)?;
            agents.start_with(
                index,
                &options.iter().map(String::as_str).collect::<Vec<_>>(),
            )
        };
        let here = some_of(&[
            "negotiate:error",
            "admit:error",
            "prepare:error",
            "freeze:error",
            "freeze:end:error",
            "capture:end:error",
            "transfer:end:error",
            "rebuild:end:error",
            "commit:error",
        ]);
        let there = some_of(&[
            "prepare:end:error",
            "capture:error",
            "transfer:error",
            "rebuild:error",
            "rebuild:end:error",
            "commit:disconnect",
        ]);
        with_faults(0, &here)?;
        with_faults(1, &there)?;
        // Both sides may have one in the same attempt.
        let mut failed = 0;
        while !agents.pmigctl(0, &command)?.success() {
            failed += 1;
            ensure!(
                failed <= here.len() + there.len(),
                "it fails without a fault"
            );
            workload.wait_for_beat(cluster.guest(0))?;
        }
        ensure!(failed >= here.len(), "only {failed} attempts have failed");
        workload.wait_for_beat(cluster.guest(1))?;
        without_fault(agents, 0)?;
        without_fault(agents, 1)?;
        Ok(1)
    }
}

fn returned(cluster: &Cluster) -> Result<()> {
    give_address(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let own = node1.run_ok("cat /sys/class/net/eth0/address")?;
    serve(cluster, SERVICE, &|agents, workload| {
        // The destination takes the address first, and finds then that there is nobody whom it could let run.
        let kill = format!("kill -KILL {}", workload.pid);
        fail_at_the_thaw(cluster, agents, workload, || node2.run_ok(&kill))?;
        let found = cluster.network().neighbour(SERVICE)?;
        ensure!(
            found.as_deref() == Some(own.trim()),
            "packets to {SERVICE} go to {found:?}, not to {own}"
        );
        node2.run_ok(&format!("! ip address show dev eth0 | grep -qF {SERVICE}"))?;
        migrate(cluster, agents, workload, 0, 1)?;
        workload.wait_for_beat(node2)?;
        Ok(1)
    })?;
    take_address(cluster, 1)
}
