// SPDX-License-Identifier: GPL-2.0

//! A server that moves while its connections begin and end.

use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::net::SocketAddr;
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::wire;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::sockets::connect;
use crate::cases::sockets::give_address;
use crate::cases::sockets::take_address;
use crate::cases::sockets::words;
use crate::cases::sockets::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![Case::new(
        "tcp_moves_in_every_state: connections in every state go on, and no peer notices",
        states,
    )
    .timeout(180)
    .thorough()]
}

/// When the server ends its stream, when the client does, and the state of `/proc/net/tcp` in which the server then is.
const STATES: [(u64, u64, &str); 6] = [
    // ESTABLISHED, FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT, LAST_ACK, CLOSING
    (3, 3, "01"),
    (2, 3, "04"),
    (1, 3, "05"),
    (3, 1, "08"),
    (2, 1, "09"),
    (2, 2, "0B"),
];

/// From the second phase on nothing of what the server sends arrives, until it is elsewhere.
fn states(cluster: &Cluster) -> Result<()> {
    const WORDS: u64 = 400;
    const HANDSHAKE: &str = "03";
    give_address(cluster)?;
    let agents = agents(cluster)?;
    let (network, node1) = (cluster.network(), cluster.guest(0));
    let server: SocketAddr = format!("{SERVICE}:7000").parse()?;
    let clients = STATES.len() + 1;
    let command = format!("tcp_states address={SERVICE} clients={clients}");
    let workload = Workload::start(node1, &command)?;
    let seed = |place: usize, phase: u64| (place as u64 + 1) * 4 + phase;
    let begin = |seed: u64| -> Result<TcpStream> {
        let mut stream = connect(server)?;
        stream.write_all(&seed.to_le_bytes())?;
        stream.write_all(&words(seed, 0..WORDS / 2))?;
        Ok(stream)
    };
    let end = |seed: u64, mut stream: &TcpStream| -> Result<()> {
        stream.write_all(&words(seed, WORDS / 2..WORDS))?;
        Ok(stream.shutdown(Shutdown::Write)?)
    };
    let places = || STATES.iter().enumerate();
    let seeds: Vec<u64> = places().map(|(at, one)| seed(at, one.0)).collect();
    let late = seed(STATES.len(), 3);
    let begin_all = || -> Result<Vec<TcpStream>> { seeds.iter().copied().map(begin).collect() };
    let streams = network.inside(begin_all)??;
    let end_all = |phase: u64| -> Result<()> {
        let mut all = STATES.iter().zip(&seeds).zip(&streams);
        all.try_for_each(|((one, seed), stream)| match one.1 == phase {
            true => end(*seed, stream),
            false => Ok(()),
        })
    };
    let are_in = |states: &[&str]| -> Result<()> {
        let one = |state: &&str| format!("grep -q ':1B58 [0-9A-F:]* {state} ' /proc/net/tcp");
        let all: Vec<String> = states.iter().map(one).collect();
        node1.wait_until(20, &all.join(" && "))?;
        Ok(())
    };
    let go_on = format!("kill -USR1 {}", workload.pid);
    let watched = AtomicBool::new(false);
    thread::scope(|scope| -> Result<()> {
        let watcher = scope.spawn(|| network.inside(|| wire::watch(server.port(), &watched)));
        let work = || -> Result<TcpStream> {
            node1.run_ok(&go_on)?;
            end_all(1)?;
            are_in(&["05", "08"])?;
            cluster.silence_port(0, server.port())?;
            node1.run_ok(&go_on)?;
            are_in(&["04", "09"])?;
            end_all(2)?;
            let last = scope.spawn(|| network.inside(|| begin(late)));
            let states = STATES.map(|one| one.2);
            are_in(&states)?;
            are_in(&[HANDSHAKE])?;
            migrate(cluster, &agents, &workload, 0, 1)?;
            last.join()
                .map_err(|_| anyhow::anyhow!("the last client has panicked"))??
        };
        let last = work();
        if last.is_ok() {
            thread::sleep(Duration::from_millis(500));
        }
        watched.store(true, Ordering::Relaxed);
        let found = watcher
            .join()
            .map_err(|_| anyhow::anyhow!("who listens has panicked"))??;
        let last = last?;
        found.context("on the wire")?;
        end_all(3)?;
        end(late, &last)?;
        // It ends the rest of the streams when it is told to end.
        let finish = scope.spawn(|| workload.finish(cluster.guest(1)));
        let all = streams.iter().chain([&last]);
        for (mut stream, seed) in all.zip(seeds.iter().chain([&late])) {
            let mut answer = Vec::new();
            stream
                .read_to_end(&mut answer)
                .with_context(|| format!("connection {seed}"))?;
            ensure!(
                answer == words(!seed, 0..WORDS),
                "{} bytes came on connection {seed}",
                answer.len()
            );
        }
        finish
            .join()
            .map_err(|_| anyhow::anyhow!("who waits for the end has panicked"))??;
        Ok(())
    })?;
    node1.run_ok("tc qdisc del dev eth0 root")?;
    take_address(cluster, 1)
}
