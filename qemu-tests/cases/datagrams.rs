// SPDX-License-Identifier: GPL-2.0

//! Sockets of UDP, ping and netlink, and raw ones.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::net::UdpSocket;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::rig::patience;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::refusals::refuses;
use crate::cases::sockets::give_address;
use crate::cases::sockets::take_address;
use crate::cases::sockets::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

/// Lets everybody make sockets of ping, as systemd does.
const LET_PING: &str = "echo 0 2147483647 >/proc/sys/net/ipv4/ping_group_range";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "udp_keeps_queued_datagrams: datagrams that wait are read elsewhere, there and back",
            datagrams,
        ).shares_agents(),
        Case::new(
            "udp_loses_no_datagram: each datagram arrives that is sent once during the moves",
            numbers,
        ).thorough(),
        Case::new(
            "source_specific_multicast_is_refused: a socket that hears one sender of a group is refused by name",
            sender,
        ).thorough(),
        Case::new(
            "raw_sockets_move: ping, a raw socket and a client of UDP go on from the address of the other host, there and back",
            clients,
        ).shares_agents(),
        Case::new(
            "ping_and_ip_monitor_move: ping and ip monitor, there and back",
            programs,
        ).thorough(),
    ]
}

fn datagrams(cluster: &Cluster) -> Result<()> {
    const COUNT: usize = 50;
    give_address(cluster)?;
    let agents = agents(cluster)?;
    let network = cluster.network();
    let command = format!("udp_queues address={SERVICE} count={COUNT}");
    let workload = Workload::start(cluster.guest(0), &command)?;
    let socket = network.inside(|| -> Result<UdpSocket> {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect((SERVICE, 7010))?;
        socket.set_read_timeout(Some(patience(Duration::from_secs(20))))?;
        Ok(socket)
    })??;
    let send = |numbers: std::ops::Range<usize>| -> Result<()> {
        for number in numbers {
            socket.send(format!("datagram {number}").as_bytes())?;
        }
        Ok(())
    };
    send(0..COUNT / 2)?;
    // The first are there; the others come before all that belongs to the migration.
    cluster.guest(0).wait_until(
        20,
        "grep -q ':1B62 00000000:0000 07 00000000:0000[1-9A-F]' /proc/net/udp",
    )?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    send(COUNT / 2..COUNT)?;
    migrate(cluster, &agents, &workload, 1, 0)?;
    workload.finish(cluster.guest(0))?;
    for number in 0..COUNT {
        let mut text = [0; 64];
        let length = socket
            .recv(&mut text)
            .with_context(|| format!("answer {number}"))?;
        ensure!(
            text[..length] == *format!("datagram {number}").as_bytes(),
            "answer {number} is another"
        );
    }
    take_address(cluster, 0)
}

/// Nobody repeats these: what comes while nobody answers for the address has to be kept.
fn numbers(cluster: &Cluster) -> Result<()> {
    give_address(cluster)?;
    let agents = agents(cluster)?;
    let command = format!("udp_sequence.py address={SERVICE}");
    let workload = Workload::start(cluster.guest(0), &command)?;
    let socket = cluster
        .network()
        .inside(|| UdpSocket::bind("0.0.0.0:0"))??;
    let stop = AtomicBool::new(false);
    let send = || -> Result<u32> {
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            socket.send_to(number.to_string().as_bytes(), (SERVICE, 7011))?;
            number += 1;
            thread::sleep(Duration::from_millis(10));
        }
        Ok(number)
    };
    let sent = thread::scope(|scope| {
        let sender = scope.spawn(send);
        let moved = migrate(cluster, &agents, &workload, 0, 1)
            .and_then(|_| migrate(cluster, &agents, &workload, 1, 0));
        stop.store(true, Ordering::Relaxed);
        moved?;
        sender.join().map_err(|_| anyhow!("the sender has died"))?
    })?;
    let text = workload.finish(cluster.guest(0))?;
    ensure!(
        text.contains(&format!("iterations={sent}")),
        "{sent} were sent: {text}"
    );
    take_address(cluster, 0)
}

fn sender(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "needs need=sender")?;
    refuses(&agents, workload.pid, "socket-state")?;
    let explained = agents.pmigctl(0, &format!("explain {}", workload.pid))?;
    ensure!(
        explained
            .text()
            .contains("is a socket with a multicast source filter [socket-state]"),
        "{explained}"
    );
    workload.finish(node1)?;
    Ok(())
}

/// Sends back what comes until it is told to stop, and says where it came from.
fn echo_datagrams(socket: &UdpSocket, stop: &AtomicBool) -> Result<HashSet<IpAddr>> {
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    let mut senders = HashSet::new();
    let mut bytes = [0; 64];
    while !stop.load(Ordering::Relaxed) {
        match socket.recv_from(&mut bytes) {
            Ok((length, sender)) => {
                senders.insert(sender.ip());
                socket.send_to(&bytes[..length], sender)?;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(senders)
}

fn clients(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    for guest in cluster.guests() {
        guest.run_ok(LET_PING)?;
    }
    let network = cluster.network();
    let socket = network.inside(|| UdpSocket::bind("10.77.0.1:7020"))??;
    let stop = AtomicBool::new(false);
    let senders = thread::scope(|scope| {
        let server = scope.spawn(|| echo_datagrams(&socket, &stop));
        let work = || -> Result<()> {
            let node1 = cluster.guest(0);
            let workload = Workload::start(node1, "raw_sockets peer=10.77.0.1")?;
            let explained = agents.pmigctl(0, &format!("explain --json {}", workload.pid))?;
            ensure!(explained.text().contains("address-changes"), "{explained}");
            for (from, to) in [(0, 1), (1, 0)] {
                migrate(cluster, &agents, &workload, from, to)?;
                workload.wait_for_beat(cluster.guest(to))?;
            }
            workload.finish(node1)?;
            Ok(())
        };
        let worked = work();
        stop.store(true, Ordering::Relaxed);
        let senders = server
            .join()
            .map_err(|_| anyhow!("the server has panicked"))?;
        worked.and(senders)
    })?;
    ensure!(
        senders == HashSet::from([IpAddr::from([10, 77, 0, 11]), IpAddr::from([10, 77, 0, 12])]),
        "datagrams came from {senders:?}"
    );
    Ok(())
}

fn programs(cluster: &Cluster) -> Result<()> {
    const ADDRESS: &str = "10.77.9.9/32 dev lo";
    /// Waits for three more answers.
    const ANSWERS: &str = "last=$(wc -l </shared/ping); until [ $(wc -l </shared/ping) -ge $((last + 3)) ]; do sleep 0.1; done";
    let agents = agents(cluster)?;
    for guest in cluster.guests() {
        guest.run_ok(LET_PING)?;
    }
    let node1 = cluster.guest(0);
    let ping = node1.start("ping -n -i 0.2 10.77.0.1", "/shared/ping")?;
    let monitor = node1.start("ip monitor address", "/shared/monitor")?;
    for (from, to) in [(0, 1), (1, 0)] {
        cluster.guest(from).run_ok(ANSWERS)?;
        for pid in [ping, monitor] {
            agents.migrate(from, pid, to)?;
        }
        let there = cluster.guest(to);
        there.run_ok(ANSWERS)?;
        there.run_ok(&format!(
            ">/shared/monitor; ip address add {ADDRESS}; ip address del {ADDRESS}"
        ))?;
        there.wait_until(30, "grep -q 'Deleted.*10.77.9.9' /shared/monitor")?;
    }
    node1.run_ok(&format!(
        "kill -INT {ping} {monitor}; while [ -d /proc/{ping} ]; do sleep 0.1; done"
    ))?;
    let text = node1.run_ok("grep transmitted /shared/ping")?;
    let numbers = text.split(|letter: char| !letter.is_ascii_digit());
    let numbers: Vec<u32> = numbers.flat_map(str::parse).collect();
    let [sent, received, ..] = numbers[..] else {
        bail!("{text}");
    };
    // A packet may be lost at each move, as any may.
    ensure!(received > 10 && sent - received <= 4, "{text}");
    Ok(())
}
