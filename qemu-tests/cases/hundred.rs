// SPDX-License-Identifier: GPL-2.0
//! A node with a hundred processes of ten kinds is drained to two others, while clients on a fourth use its services.

use crate::cases::drain::install;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;
use std::collections::HashSet;
use std::thread;

/// Programs that check themselves, and how many of each.
const WORK: [(&str, usize); 7] = [
    ("bench_victim size=1 pulse=0 processes=11", 7),
    ("anon_memory large=1", 3),
    ("private_mapping", 3),
    ("regular_files", 3),
    ("deleted_files", 4),
    ("shared_mapping", 4),
    ("memory_devices", 3),
];

/// Services of systemd: the name of the unit and of the program, its arguments, and its clients.
const SERVICES: [(&str, &str, &str); 3] = [
    (
        "redis-server",
        "--bind ADDRESS --protected-mode no --save '' --dir /shared",
        "redis_clients.py",
    ),
    (
        "memcached",
        "-u nobody -l ADDRESS -m 16 -t 2",
        "cache_clients.py",
    ),
    (
        "dnsmasq",
        "-k -C /dev/null -R -h -H /shared/hosts -u root -z -a ADDRESS --pid-file",
        "name_clients.py",
    ),
];

const OPTIONS: &str = "--json --service redis-server --service memcached --service dnsmasq";
const REPORT: &str = "/shared/report";

pub(crate) fn cases() -> Vec<Case> {
    let case = |(how, reboots)| {
        let name = format!("drain_a_hundred: {how}, a hundred processes go to two hosts: none is lost or doubled, and clients go on");
        Case::new(name, move |cluster| drain(cluster, reboots))
            .guests(4)
            .systemd()
            .spoils()
            .thorough()
            .timeout(1500)
    };
    [("by one command", false), ("by a reboot", true)]
        .map(case)
        .into()
}

fn address(service: usize) -> String {
    format!("10.77.0.{}", 100 + service)
}

fn set_up(cluster: &Cluster, index: usize) -> Result<()> {
    let guest = cluster.guest(index);
    for (number, (name, arguments, _)) in SERVICES.iter().enumerate() {
        let arguments = arguments.replace("ADDRESS", &address(number));
        let unit = format!("[Service]\nExecStart={name} {arguments}\nRestart=always\n");
        guest.run_ok(&format!(
            "rm -f /etc/systemd/system/{name}.service /etc/systemd/system/*.wants/{name}.service"
        ))?;
        guest.put(
            &format!("/etc/systemd/system/{name}.service"),
            unit.as_bytes(),
            0o644,
        )?;
    }
    guest.run_ok(&format!(
        "cd /etc/systemd/system && mkdir pmig-drain.service.d &&
        printf '[Service]\\nStandardOutput=append:{REPORT}\\nStandardError=journal\\n' >pmig-drain.service.d/report.conf"
    ))?;
    install(guest, &format!("PMIG_AGENT_OPTIONS='--peer-timeout 20'\nPMIG_DRAIN_TO=node2,node3\nPMIG_DRAIN_OPTIONS='{OPTIONS}'\n"))
}

fn drain(cluster: &Cluster, reboots: bool) -> Result<()> {
    let (node1, outside) = (cluster.guest(0), cluster.guest(3));
    cluster.with_trust()?;
    thread::scope(|scope| {
        let all = [0, 1, 2].map(|index| scope.spawn(move || set_up(cluster, index)));
        all.into_iter()
            .try_for_each(|one| one.join().ok().context("a thread has panicked")?)
    })?;
    let start = |command: &str| {
        let (program, arguments) = command.split_once(' ').unwrap_or((command, ""));
        Workload::launch(node1, program, &format!("systemd-run --quiet --scope {PROGRAMS}/{program} LOG {arguments} pause=5000 foreground=1"))
    };
    let work = WORK
        .iter()
        .flat_map(|(command, count)| (0..*count).map(|_| start(command)));
    let work: Vec<_> = work.collect::<Result<_>>()?;
    let stays = start("refused kind=packet-ring")?;
    node1.run_ok("for i in $(seq 0 999); do echo 10.1.$((i / 256)).$((i % 256)) host-$i.test; done >/tmp/hosts; cp /tmp/hosts /shared")?;
    let mut clients = Vec::new();
    for (number, (name, _, program)) in SERVICES.iter().enumerate() {
        let address = address(number);
        node1.run_ok(&format!(
            "ip address add {address}/24 dev eth0 && systemctl start {name}"
        ))?;
        node1.wait_until(60, &format!("ss -Htln | grep -q {address}:"))?;
        let pid: u32 = node1.run_ok(&format!("pgrep -x {name}"))?.trim().parse()?;
        clients.push((
            name,
            pid,
            Workload::start(outside, &format!("{program} host={address} rest=2000"))?,
        ));
    }
    let count = work.iter().map(|one| one.count).sum::<usize>() + SERVICES.len();
    ensure!(count >= 100, "they are only {count}");

    if reboots {
        let boots = node1.boots()?;
        node1.pass_log()?;
        node1.run_ok("systemctl --no-block reboot")?;
        outside.run_ok_within(
            600,
            &format!("until grep -q moved {REPORT}; do sleep 3; done"),
        )?;
        node1.wait_for_boots(boots + 1)?;
    } else {
        node1.run_ok_within(
            600,
            &format!("pmigctl drain --to node2,node3 {OPTIONS} >{REPORT}; [ $? = 12 ]"),
        )?;
        stays.finish(node1)?;
    }

    // When the unit starts, it says something there too.
    let text = outside.run_ok(&format!("sed -n '/^{{/,/^}}/p' {REPORT}"))?;
    let reports = serde_json::Deserializer::from_str(&text).into_iter();
    let reports: Vec<Value> = reports.collect::<Result<_, _>>()?;
    // Since one process stays, the unit drains again with `--sever`.
    let (report, later) = reports.split_first().context("no report")?;
    ensure!(
        later.len() == usize::from(reboots) && later.iter().all(|one| one["moved"] == 0),
        "{later:?}"
    );
    let items = report["processes"].as_array().context("no processes")?;
    let odd: Vec<_> = items
        .iter()
        .filter(|one| one["outcome"] != "moved" && one["outcome"] != "left-alone")
        .collect();
    ensure!(
        matches!(odd[..], [one] if one["pid"] == stays.pid && one["outcome"] == "refused"),
        "{}",
        serde_json::to_string(&odd)?
    );
    ensure!(report["moved"] == work.len() + SERVICES.len(), "{report}");
    let mut used = HashSet::new();
    let mut place = |pid: u32, count: usize| {
        let item = items
            .iter()
            .find(|one| one["pid"] == pid && one["processes"] == count);
        let item = item.with_context(|| format!("{pid} is not in {report}"))?;
        let index = 1 + usize::from(item["destination"] == "node3:7788");
        used.insert(index);
        anyhow::Ok(index)
    };
    for (name, pid, clients) in clients {
        let there = place(pid, 1)?;
        for index in 0..3 {
            let test = format!("[ $(systemctl show -P MainPID {name}) = {pid} ]");
            let test = if index == there {
                test
            } else {
                format!("! pgrep -x {name}")
            };
            cluster.guest(index).run_ok(&test)?;
        }
        clients.wait_for_beat(outside)?;
        clients.finish(outside)?;
    }
    for one in &work {
        one.ensure_only_in(cluster, place(one.pid, one.count)?)?;
        outside.put(&format!("{}.finish", one.log), b"", 0o644)?;
    }
    for one in &work {
        let there = place(one.pid, one.count)?;
        one.finish(cluster.guest(there))?;
    }
    ensure!(used.len() == 2, "one host has got all");
    println!(
        "          {count} processes in {} migrations",
        report["moved"]
    );
    Ok(())
}
