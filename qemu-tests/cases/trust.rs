// SPDX-License-Identifier: GPL-2.0

//! Who may move processes where.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::MODULE;
use qemu_tests::agents::PORT;
use qemu_tests::agents::TOOL;
use qemu_tests::agents::TRUST;
use qemu_tests::extent::is_thorough;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::workload::is_refused;
use crate::cases::workload::migrate;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "ktls_is_loaded_ahead: an agent has loaded kTLS and its cipher before the first connection",
            loaded_ahead,
        )
        .fresh(),
        Case::new(
            "handshake_obeys_peer_timeout: an agent waits that long for a caller's first byte",
            slow_caller,
        )
        .shares_agents(),
        Case::new(
            "trust_joins_and_encrypts: three hosts make a cluster with one command each, and everything between them is encrypted",
            encrypted,
        )
        .guests(3)
        .timeout(300).thorough(),
        Case::new(
            "trust_refuses_strangers: who is not, or no more, of the cluster is refused by name, and its processes stay",
            strangers,
        )
        .guests(3)
        .timeout(180).thorough(),
        Case::new("tampered_streams_thaw_nothing: a stream that is replayed, or has one wrong bit, thaws nothing", tampered).timeout(120 + 5 * flips()),
    ]
}

fn encrypted(cluster: &Cluster) -> Result<()> {
    let mut agents = cluster.with_agents()?;
    for strategy in ["stop-and-copy", "pre-copy", "post-copy"] {
        agents = agents.by(strategy);
        travel_with(cluster, &agents, "anon_memory large=32", &[1, 2, 0])?;
    }
    // A new key, while the agents run, and another invitation.
    let node2 = cluster.guest(1);
    let key = format!("sha256sum {TRUST}/node.key");
    let before = node2.run_ok(&key)?;
    node2.run_ok(&format!("cp -r {TRUST} /tmp/old; {TOOL} trust renew node1"))?;
    let old = agents.pmigctl(1, "--trust-dir /tmp/old nodes node1")?;
    ensure!(old.text().contains("certificate-revoked"), "{old}");
    ensure!(node2.run_ok(&key)? != before, "it has the same key");
    travel_with(cluster, &agents, "regular_files", &[1, 0])?;
    // While a connection is open its kernel says who encrypts.
    let workload = Workload::start(cluster.guest(0), "anon_memory large=32")?;
    cluster.limit_link(0, 50)?;
    let command = format!("migrate --strategy stop-and-copy {} node2", workload.pid);
    let moving = agents.spawn(0, &command)?;
    let looks =
        "ss --tcp --info state established dport = :7788 | grep -q 'tcp-ulp-tls version: 1.3'";
    cluster.guest(0).wait_until(60, looks)?;
    cluster.limit_link(0, 0)?;
    let moved = moving.wait(Duration::from_secs(60))?;
    ensure!(moved.success(), "{moved}");
    workload.finish(node2)?;
    Ok(())
}

fn loaded_ahead(cluster: &Cluster) -> Result<()> {
    let node1 = cluster.guest(0);
    node1.run_ok(&format!("insmod {MODULE} && {TOOL} trust init"))?;
    let mut agent = node1.spawn(&format!("exec {TOOL} agent 2>&1"))?;
    agent.wait_for_line("the agent is ready", Duration::from_secs(120))?;
    node1.run_ok("grep -qw tls /proc/sys/net/ipv4/tcp_available_ulp")?;
    node1.run_ok("grep -qF 'rfc7539(chacha20,poly1305)' /proc/crypto")?;
    Ok(())
}

fn slow_caller(cluster: &Cluster) -> Result<()> {
    let _agents = cluster.with_agents()?;
    // The silence is the input: longer than the least timeout of 10 s, and shorter than `--peer-timeout`.
    let script = format!("exec 3<>/dev/tcp/node2/{PORT}; read -t 11 -N 1 <&3; echo $?");
    let status = cluster.guest(0).run_ok(&script)?;
    // `read` ends as by `SIGALRM` at its own timeout, and with 1 at end of file.
    ensure!(status.trim() == "142", "the agent has hung up: {status}");
    Ok(())
}

fn strangers(cluster: &Cluster) -> Result<()> {
    let agents = cluster.with_agents()?;
    let (node1, node3) = (cluster.guest(0), cluster.guest(2));
    let workload = Workload::start(node3, "anon_memory large=4")?;
    let refuses = |host: &str, code: &str| -> Result<()> {
        is_refused(
            &agents,
            2,
            &format!("{} {host}", workload.pid),
            &[&format!("\"{code}\"")],
        )?;
        workload.ensure_only_in(cluster, 2)
    };
    // One that encrypts and shows no certificate.
    node3.run("openssl s_client -ign_eof -connect node2:7788")?;
    agents.wait_for_log(1, "certificate-missing", Duration::from_secs(30))?;
    // One that the authority trusts no more, where that was told.
    node1.run_ok(&format!("{TOOL} trust revoke node3 --tell node2"))?;
    refuses("node2", "certificate-revoked")?;
    refuses("node1", "certificate-revoked")?;
    // One of another cluster.
    agents.stop(2)?;
    let own = format!("rm -r {TRUST}; {TOOL} trust init");
    node3.run_ok(&own)?;
    agents.start(2)?;
    refuses("node2", "certificate-unknown")?;
    // One that does not encrypt.
    agents.stop(2)?;
    agents.start_with(2, &["--insecure"])?;
    refuses("node2", "not-encrypted")?;
    // And one that talks to such a one.
    let other = Workload::start(node1, "anon_memory large=4")?;
    let refused = agents.pmigctl(0, &format!("migrate --json {} node3", other.pid))?;
    ensure!(refused.text().contains("\"not-encrypted\""), "{refused}");
    other.finish(node1)?;
    // A guess is no invitation.
    let guess = format!("rm -r {TRUST}; {TOOL} trust join node1 {}", "0".repeat(40));
    let refused = node3.run(&guess)?.to_string();
    ensure!(refused.contains("the invitation is unknown"), "{refused}");
    // It may come back.
    let told = node1.run_ok(&format!("{TOOL} trust invite"))?;
    let invitation = told.split_ascii_whitespace().last().unwrap_or_default();
    node3.run_ok(&format!("{TOOL} trust join node1 {invitation}"))?;
    agents.stop(2)?;
    agents.start(2)?;
    migrate(cluster, &agents, &workload, 2, 1)?;
    workload.finish(cluster.guest(1))?;
    Ok(())
}

fn flips() -> u64 {
    if is_thorough() {
        1000
    } else {
        12
    }
}

fn tampered(cluster: &Cluster) -> Result<()> {
    const PATIENCE: Duration = Duration::from_secs(30);
    const VICTIM: &str = "bench_victim size=1 pulse=0 pause=100";
    let agents = cluster.with_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let mut meddler = node1
        .command(["python3", "/pmig/workloads/meddler.py"])
        .piped_input()
        .spawn()?;
    meddler.wait_for_line("ready", PATIENCE)?;
    let mut order = |what: &str| {
        meddler.write(format!("{what}\n").as_bytes())?;
        meddler.wait_for_line(&format!("<{what}>"), PATIENCE)
    };
    let send = |one: &Workload, by: &str| {
        agents.pmigctl(
            0,
            &format!("migrate --strategy {by} {} 127.0.0.1:7790", one.pid),
        )
    };

    let first = Workload::start(node1, VICTIM)?;
    let told = send(&first, "auto")?;
    ensure!(told.success(), "{told}");
    first.finish(node2)?;
    order("replay")?;
    agents.wait_for_log(1, "tampered", PATIENCE)?;

    let workload = Workload::start(node1, VICTIM)?;
    let mut codes = BTreeMap::<String, u64>::new();
    for number in 1..=flips() {
        // Every other one before the pages, which are most of it.
        let bits = if number % 2 == 0 { 8 << 20 } else { 8 << 14 };
        let bit = number * 2_654_435_761 % bits;
        order(&bit.to_string())?;
        let strategy = ["stop-and-copy", "pre-copy"][number as usize / 2 % 2];
        let told = send(&workload, strategy)?;
        ensure!(!told.success(), "bit {bit}: {told}");
        let errors = told.errors();
        let code = errors.split(['[', ']']).nth(1).unwrap_or(&errors);
        *codes.entry(code.to_owned()).or_default() += 1;
    }
    println!("          {codes:?}");
    // Not all: a first message with a wrong bit may make no sense, and a connection may be reset before the reason is read.
    ensure!(codes.get("tampered") > Some(&(flips() / 2)), "{codes:?}");
    let log = agents.log(1)?;
    ensure!(log.matches("\"thaw\"}").count() == 1, "{log}");
    workload.ensure_only_in(cluster, 0)?;
    // Memory that follows the process is asked for again.
    order(&(7 << 20).to_string())?;
    let told = send(&workload, "post-copy")?;
    ensure!(workload.wait_for_one_copy(cluster)? == 1, "{told}");
    workload.finish(node2)?;
    Ok(())
}
