// SPDX-License-Identifier: GPL-2.0

//! Namespaces that processes are in and their hosts are not.

use super::same;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::refusals::refuses;
use crate::cases::refusals::take_pid;
use crate::cases::workload::agents;
use crate::cases::workload::travel;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "mount_namespace_moves: what a service sees: private files, read-only and hidden directories, there and back",
            mounts,
        ).shares_agents(),
        Case::new(
            "uts_and_user_namespaces_move: a name for the host and a user namespace as services have them, there and back",
            |cluster| travel(cluster, "uts_and_userns", &[1, 0]),
        ).shares_agents(),
        Case::new(
            "children_keep_their_namespaces: children that see other mounts than their parent, and another name of the host, there and back",
            |cluster| travel(cluster, "child_namespaces.py", &[1, 0]),
        )
        .timeout(180).thorough(),
        Case::new(
            "nested_pid_namespaces_move: PID namespaces within each other, and who makes processes in another one than its own, there and back",
            |cluster| travel(cluster, "nested_pidns.py", &[1, 0]),
        )
        .timeout(180).shares_agents(),
        Case::new(
            "unshare_moves_with_its_pid_namespace: unshare, which waits for the first process of a PID namespace and sees its procfs, there and back",
            unshared,
        )
        .timeout(180).thorough(),
        Case::new(
            "ipc_namespace_moves: an IPC namespace of its own with all that is in it, there and back",
            own_ipc,
        )
        .timeout(180).thorough(),
        Case::new(
            "isolated_netns_moves: a network of its own that leads nowhere, with what is connected inside it, there and back",
            own_network,
        )
        .timeout(180).thorough(),
        Case::new(
            "isolated_netns_moves: routes and rules in such a network move along; what would be lost is named",
            altered_network,
        ).thorough(),
        Case::new(
            "pid_namespace_moves: the init of a PID namespace with all that is in it, there and back",
            own_pids,
        )
        .timeout(180).thorough(),
        Case::new(
            "mount_namespace_moves: a service whose PID is taken sees the same, and moves on",
            mounts_inside,
        )
        .timeout(120).thorough(),
    ]
}

/// The hosts have no other mounts for it than before.
fn mounts(cluster: &Cluster) -> Result<()> {
    let mounted = || -> Result<Vec<String>> {
        let mut guests = cluster.guests().iter();
        guests.try_fold(Vec::new(), |mut all, guest| {
            all.push(guest.run_ok("cut -d ' ' -f 4,5 /proc/1/mountinfo")?);
            Ok(all)
        })
    };
    let before = mounted()?;
    travel(cluster, "mount_namespace", &[1, 0])?;
    let after = mounted()?;
    ensure!(before == after, "{after:#?}");
    Ok(())
}

/// Both hosts have objects with the same identifiers and keys, which stay as they are.
fn own_ipc(cluster: &Cluster) -> Result<()> {
    const MAKE: &str = "ipcmk -M 4096 -S 3 -Q; mkdir -p /run/pmig-queues";
    const LIST: &str = "cat /proc/sysvipc/*";
    let guests = [cluster.guest(0), cluster.guest(1)];
    let make = |guest: &&Guest| {
        guest.run_ok(MAKE)?;
        guest.run_ok(LIST)
    };
    let before = guests.iter().map(make).collect::<Result<Vec<String>>>()?;
    travel(cluster, "ipc_namespace own_ipc=1", &[1, 0])?;
    for command in [
        "sysv_segments",
        "sysv_semaphores",
        "sysv_messages",
        "posix_mqueues",
    ] {
        travel(cluster, &format!("{command} own_ipc=1"), &[1, 0])?;
    }
    for (guest, before) in guests.iter().zip(before) {
        let after = guest.run_ok(LIST)?;
        same(&before, &after)?;
        guest.run_ok("ipcrm --all")?;
    }
    Ok(())
}

/// Both hosts have the same port and the same name in use.
fn own_network(cluster: &Cluster) -> Result<()> {
    const NAMED: &str = "python3 -c 'import socket, time
own = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
own.bind(\"\\0pmig-t19-network\")
time.sleep(600)'";
    let mut others = Vec::new();
    for guest in [cluster.guest(0), cluster.guest(1)] {
        others.push((guest, guest.start(NAMED, "/tmp/named.log")?));
    }
    // That of the agents.
    travel(cluster, "net_namespace port=7788", &[1, 0])?;
    travel(cluster, "net_namespace up=0", &[1, 0])?;
    for (guest, pid) in others {
        guest.run_ok(&format!("kill {pid}"))?;
    }
    Ok(())
}

/// Goes there and back as the init of a PID namespace.
fn travel_as_init(cluster: &Cluster, command: &str) -> Result<()> {
    let workload = Workload::start(cluster.guest(0), &format!("{command} own_pids=1"))?;
    there_and_back(cluster, workload)
}

/// `unshare` is what is named.
fn unshared(cluster: &Cluster) -> Result<()> {
    const COMMAND: &str = "unshare --pid --fork --mount-proc python3 /pmig/workloads/unshared_pidns.py LOG foreground=1";
    let node1 = cluster.guest(0);
    let mut workload = Workload::launch(node1, "unshared_pidns.py", COMMAND)?;
    // What it says is its PID inside.
    workload.pid = *workload.processes(node1)?.first().context("it is there")?;
    there_and_back(cluster, workload)
}

fn there_and_back(cluster: &Cluster, mut workload: Workload) -> Result<()> {
    let agents = agents(cluster)?;
    for (from, to) in [(0, 1), (1, 0)] {
        let report = agents
            .migrate(from, workload.pid, to)
            .with_context(|| workload.text(cluster.guest(from)).unwrap_or_default())?;
        let told: serde_json::Value = serde_json::from_str(&report).context("the report")?;
        workload.pid = serde_json::from_value(told["destination_pid"].clone())?;
        workload.ensure_only_in(cluster, to)?;
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(cluster.guest(0))?;
    Ok(())
}

/// It is not moved while somebody is in the namespace who is not below its init.
fn own_pids(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "pid_namespace own_pids=1")?;
    let enter = format!("nsenter --pid --target {} sleep 600", workload.pid);
    let guest = node1.start(&enter, "/tmp/inside.log")?;
    let inside = format!("/proc/{guest}/task/{guest}/children");
    node1.wait_until(10, &format!("grep -q . {inside}"))?;
    refuses(&agents, workload.pid, "pid-namespace")?;
    node1.run_ok(&format!("kill $(cat {inside})"))?;
    let explained = agents.pmigctl(0, &format!("explain --json --to node2 {}", workload.pid))?;
    ensure!(
        explained.success() && !explained.text().contains("pid-taken"),
        "{explained}"
    );
    agents.migrate(0, workload.pid, 1)?;
    workload.finish(cluster.guest(1))?;
    let trees = "generated first=1 count=10";
    for command in ["pid_namespace", "child_subreaper", trees] {
        travel_as_init(cluster, command).context(command)?;
    }
    Ok(())
}

fn altered_network(cluster: &Cluster) -> Result<()> {
    const CHANGES: [[&str; 3]; 3] = [
        [
            "tc qdisc add dev lo root pfifo",
            "tc qdisc del dev lo root",
            "differs in a qdisc",
        ],
        [
            "nft 'table inet own { chain in { jump { accept; }; }; }'",
            "nft delete table inet own",
            "an anonymous nftables chain",
        ],
        [
            "ip link add two type dummy",
            "ip link del two",
            "its device two is of the type dummy",
        ],
    ];
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    // It must send nothing: a device drops packets while it gets another qdisc (dev_deactivate(), net/sched/sch_generic.c).
    let workload = Workload::start(node1, "net_namespace up=0")?;
    let inside = |guest: &Guest, command: &str| {
        let inside = format!("nsenter --net --target {} {command}", workload.pid);
        guest.run_ok(&inside)
    };
    inside(node1, "ip link set lo up")?;
    for [change, back, cause] in CHANGES {
        inside(node1, change)?;
        refuses(&agents, workload.pid, "network-namespace").context(change)?;
        let told = agents.pmigctl(0, &format!("explain {}", workload.pid))?;
        ensure!(told.text().matches(cause).count() == 1, "{cause}: {told}");
        inside(node1, back)?;
    }
    inside(node1, "ip route add unreachable 192.0.2.0/24")?;
    inside(node1, "ip rule add from 192.0.2.0/24 table 7")?;
    let explained = agents.pmigctl(0, &format!("explain --to node2 {}", workload.pid))?;
    ensure!(explained.success(), "{explained}{}", workload.text(node1)?);
    const LOOK: &str = "bash -c 'ip route show table all; ip rule'";
    let before = inside(node1, LOOK)?;
    agents.migrate(0, workload.pid, 1)?;
    let after = inside(cluster.guest(1), LOOK)?;
    same(&before, &after)?;
    workload.finish(cluster.guest(1))?;
    Ok(())
}

fn mounts_inside(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "mount_namespace")?;
    take_pid(node2, workload.pid)?;
    agents.migrate(0, workload.pid, 1)?;
    workload.wait_for_beat(node2)?;
    let inside = workload.processes(node2)?;
    let first = inside.first().context("it is not in node2")?;
    agents.migrate(1, *first, 0)?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}
