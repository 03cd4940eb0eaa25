// SPDX-License-Identifier: GPL-2.0

//! What a destination lacks or does not allow: it is named before the process is touched, which goes on, and is moved when the
//! destination has it.

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::refusals::refuses;
use crate::cases::refusals::refuses_to;
use crate::cases::workload::agents;
use crate::cases::workload::is_refused;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "what a destination lacks or does not allow is refused by name, and moves when it is there",
            lacks,
        )
        .timeout(300).thorough(),
        Case::new(
            "an agent that may not give a capability away refuses who has it",
            few_capabilities,
        ).thorough(),
        Case::new(
            "a file system without extended attributes is refused for files that have some",
            no_attributes,
        ).thorough(),
        Case::new(
            "a user gets no file of others by having one of the same name, and keeps what root has opened for him",
            others_files,
        ).thorough(),
        Case::new("a host is not its own destination", same_host).thorough(),
    ]
}

fn others_files(cluster: &Cluster) -> Result<()> {
    const USER: &str = "setpriv --reuid 1234 --regid 1234 --clear-groups";
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let make = |owner: u32, name: &str| {
        format!(
            "mkdir -p /opt/files && chmod 755 /opt/files && echo secret >/opt/files/{name} &&
            touch -d 2026-01-01 /opt/files/{name} && chown {owner} /opt/files/{name} && chmod 600 /opt/files/{name}"
        )
    };
    node1.run_ok(&make(1234, "own"))?;
    node2.run_ok(&make(0, "own"))?;
    let thief = node1.start(&format!("{USER} sleep 600 3</opt/files/own"), "/dev/null")?;
    node1.wait_until(10, &format!("grep -q sleep /proc/{thief}/comm"))?;
    let arguments = format!("--home=never {thief} node2");
    is_refused(&agents, 0, &arguments, &["\"file-permission\""])?;
    // By default it keeps its own file.
    agents.migrate(0, thief, 1)?;
    node2.run_ok(&format!(
        "[ $(stat -Lc %u /proc/{thief}/fd/3) = 1234 ] && kill {thief}"
    ))?;
    for node in [node1, node2] {
        node.run_ok(&make(0, "given"))?;
    }
    let heir = node1.start(&format!("{USER} sleep 600 3</opt/files/given"), "/dev/null")?;
    node1.wait_until(10, &format!("grep -q sleep /proc/{heir}/comm"))?;
    agents.migrate_with(0, &format!("--home=never {heir}"), 1)?;
    node2.run_ok(&format!(
        "[ /proc/{heir}/fd/3 -ef /opt/files/given ] && kill {heir}"
    ))?;
    for node in [node1, node2] {
        node.run_ok("rm -r /opt/files")?;
    }
    Ok(())
}

/// Something that a destination may be without.
struct Lack {
    /// How it is named.
    code: &'static str,
    /// What `needs` is told.
    need: &'static str,
    /// Makes ready on both hosts, before the program begins.
    both: &'static str,
    /// Takes it away from the destination, and gives it back.
    change: [&'static str; 2],
}

const fn limit(code: &'static str, need: &'static str, change: [&'static str; 2]) -> Lack {
    Lack {
        code,
        need,
        both: "true",
        change,
    }
}

/// A syslog daemon, as small as can be.
const LOG_DAEMON: &str = "rm -f /dev/log; python3 -c 'import socket; \
    s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); s.bind(\"/dev/log\"); all(s.recv(99) for _ in iter(int, 1))' \
    >/dev/null 2>&1 & echo $! >/tmp/holder; until [ -S /dev/log ]; do sleep 0.1; done";

/// Everything in `change` ends what it has begun: PIDs are in /tmp/holder.
const LACKS: &[Lack] = &[
    limit(
        "descriptor-limit",
        "high-descriptor",
        [
            "sysctl -q -w fs.nr_open=1024",
            "sysctl -q -w fs.nr_open=1048576",
        ],
    ),
    limit(
        "low-address",
        "low-memory",
        [
            "sysctl -q -w vm.mmap_min_addr=1048576",
            "sysctl -q -w vm.mmap_min_addr=65536",
        ],
    ),
    limit(
        "mapping-limit",
        "many-mappings",
        [
            "sysctl -q -w vm.max_map_count=500",
            "sysctl -q -w vm.max_map_count=65530",
        ],
    ),
    limit(
        "task-limit",
        "many-threads",
        [
            "sysctl -q -w kernel.threads-max=450",
            "sysctl -q -w kernel.threads-max=7000",
        ],
    ),
    limit(
        "pid-limit",
        "nothing",
        [
            "sysctl -q -w kernel.pid_max=500000",
            "sysctl -q -w kernel.pid_max=4194304",
        ],
    ),
    limit(
        "cpu-missing",
        "second-cpu",
        [
            // What the agent may not use is not there. Emulated machines hang at times when a processor is started.
            "taskset -a -c -p 0 $(pgrep -o -f '^[/]pmig/pmigctl agent') >/dev/null",
            "taskset -a -c -p 0-1 $(pgrep -o -f '^[/]pmig/pmigctl agent') >/dev/null",
        ],
    ),
    limit(
        "deadline-refused",
        "deadline",
        [
            "sysctl -q -w kernel.sched_deadline_period_max_us=50000",
            "sysctl -q -w kernel.sched_deadline_period_max_us=4194304",
        ],
    ),
    limit(
        "aio-limit",
        "aio-requests",
        [
            "sysctl -q -w fs.aio-max-nr=61",
            "sysctl -q -w fs.aio-max-nr=65536",
        ],
    ),
    limit(
        "not-enough-memory",
        "much-memory",
        [
            // Free pages on the lists of processors do not count as available, and are taken first: to fill once is not enough. What has
            // ended before may still give memory back, but not the 100 MiB that the program lacks.
            "mount -t tmpfs -o size=100% hog /mnt; \
             while free=$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo); [ $free -gt 55000 ]; do \
             head -c $((free - 50000))K /dev/zero >>/mnt/hog || exit; done",
            "umount /mnt",
        ],
    ),
    limit(
        "directory-missing",
        "deleted-file path=/root/needs/file",
        ["rmdir /root/needs", "mkdir /root/needs"],
    ),
    Lack {
        code: "file-kind-differs",
        need: "written-file path=/root/needs-it",
        both: "cp -p /bin/sleep /root/needs-it",
        change: [
            "rm /root/needs-it; mkdir /root/needs-it",
            "rmdir /root/needs-it; cp -p /bin/sleep /root/needs-it",
        ],
    },
    Lack {
        code: "file-busy",
        need: "written-file path=/root/needs-it",
        both: "true",
        change: [
            "/root/needs-it 1000 >/dev/null 2>&1 & echo $! >/tmp/holder; \
             until [ /proc/$!/exe -ef /root/needs-it ]; do sleep 0.1; done",
            "kill $(cat /tmp/holder); while [ -d /proc/$(cat /tmp/holder) ]; do sleep 0.1; done",
        ],
    },
    Lack {
        code: "fifo-busy",
        need: "named-pipe path=/root/needs-pipe",
        both: "rm -f /root/needs-pipe; mkfifo /root/needs-pipe",
        change: [
            "sleep 1000 <>/root/needs-pipe >/dev/null 2>&1 & echo $! >/tmp/holder; \
             until [ /proc/$!/fd/0 -ef /root/needs-pipe ]; do sleep 0.1; done",
            "kill $(cat /tmp/holder); while [ -d /proc/$(cat /tmp/holder) ]; do sleep 0.1; done",
        ],
    },
    Lack {
        code: "unix-path-busy",
        need: "named-socket path=/root/needs-socket",
        both: "true",
        change: [
            "python3 -c 'import socket, time; s = socket.socket(socket.AF_UNIX); s.bind(\"/root/needs-socket\"); \
             s.listen(); time.sleep(1000)' >/dev/null 2>&1 & echo $! >/tmp/holder; \
             until grep -q /root/needs-socket /proc/net/unix; do sleep 0.1; done",
            "kill $(cat /tmp/holder); while grep -q /root/needs-socket /proc/net/unix; do sleep 0.1; done",
        ],
    },
    Lack {
        code: "mount-missing",
        need: "mount path=/root/needs-place",
        both: "mkdir -p /root/needs-place",
        change: ["rmdir /root/needs-place", "mkdir /root/needs-place"],
    },
    Lack {
        code: "log-missing",
        need: "log",
        both: LOG_DAEMON,
        change: ["kill $(cat /tmp/holder); rm /dev/log", LOG_DAEMON],
    },
    Lack {
        code: "apparmor-missing",
        need: "nothing profile=pmig-test",
        both: "/pmig/workloads/apparmor_policy",
        change: [
            "/pmig/workloads/apparmor_policy remove",
            "/pmig/workloads/apparmor_policy",
        ],
    },
    Lack {
        code: "apparmor-mode",
        need: "nothing profile=pmig-test",
        both: "/pmig/workloads/apparmor_policy",
        change: [
            "/pmig/workloads/apparmor_policy complain",
            "/pmig/workloads/apparmor_policy",
        ],
    },
    Lack {
        code: "port-taken",
        need: "port port=7123",
        both: "true",
        change: [
            "python3 -c 'import socket, time; s = socket.socket(); s.bind((\"\", 7123)); s.listen(); time.sleep(1000)' \
             >/dev/null 2>&1 & echo $! >/tmp/holder; until grep -q :1BD3 /proc/net/tcp; do sleep 0.1; done",
            "kill $(cat /tmp/holder); while [ -d /proc/$(cat /tmp/holder) ]; do sleep 0.1; done",
        ],
    },
    Lack {
        code: "clock-skew",
        need: "nothing",
        both: "true",
        change: ["date -s '1 hour'", "date -s '1 hour ago'"],
    },
    Lack {
        code: "tun-taken",
        need: "tun",
        both: "modprobe tun",
        change: [
            "ip link add pmig-taken type dummy",
            "ip link del pmig-taken",
        ],
    },
    Lack {
        code: "ping-forbidden",
        need: "ping",
        both: "echo 0 100 >/proc/sys/net/ipv4/ping_group_range",
        change: [
            "echo 1 0 >/proc/sys/net/ipv4/ping_group_range",
            "echo 0 100 >/proc/sys/net/ipv4/ping_group_range",
        ],
    },
    Lack {
        code: "address-taken",
        need: "port port=7124 address=10.77.0.99",
        both: "if ip -o address show dev eth0 | grep -q 10.77.0.11/; then ip address add 10.77.0.99/24 dev eth0; fi",
        change: [
            "ip address add 10.77.0.99/24 dev eth0",
            "ip address del 10.77.0.99/24 dev eth0",
        ],
    },
    Lack {
        code: "address-homeless",
        need: "port port=7125 address=192.0.2.9",
        both: "if ip -o address show dev eth0 | grep -q 10.77.0.11/; \
               then ip address add 192.0.2.1/24 dev eth0; ip address add 192.0.2.9/24 dev eth0; \
               else ip address add 192.0.2.2/24 dev eth0; fi",
        change: [
            "ip address del 192.0.2.2/24 dev eth0",
            "ip address add 192.0.2.2/24 dev eth0",
        ],
    },
];

/// Addresses that are not the guests' own.
const FORGET_ADDRESSES: &str =
    "ip address flush dev eth0 to 192.0.2.0/24; ip address del 10.77.0.99/24 dev eth0 2>/dev/null || true";

fn lacks(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    for node in [node1, node2] {
        node.run_ok("mkdir -p /root/needs")?;
    }
    let mut failures = Vec::new();
    for one in LACKS {
        let attempt = || -> Result<()> {
            for node in [node1, node2] {
                node.run_ok(one.both)?;
            }
            let workload = Workload::start(node1, &format!("needs need={}", one.need))?;
            let [take, give] = one.change;
            node2.run_ok(take)?;
            let refused = refuses(&agents, workload.pid, one.code);
            node2.run_ok(give)?;
            refused?;
            workload.wait_for_beat(node1)?;
            migrate(cluster, &agents, &workload, 0, 1)?;
            workload.finish(node2)?;
            Ok(())
        };
        if let Err(error) = attempt() {
            failures.push(format!("{}: {error:#}", one.code));
        }
    }
    for node in [node1, node2] {
        node.run_ok("rm -rf /root/needs*; pkill -f 'bind[(].*dev/log'; rm -f /dev/log")?;
        node.run_ok(FORGET_ADDRESSES)?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

fn few_capabilities(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "needs")?;
    agents.stop(1)?;
    let agent = node2.start(
        "setpriv --bounding-set -mac_override /pmig/pmigctl agent",
        "/shared/agent.log",
    )?;
    node2.wait_until(30, "/pmig/pmigctl status")?;
    refuses(&agents, workload.pid, "capability-missing")?;
    node2.run_ok(&format!("kill {agent}"))?;
    node2.wait_until(30, &format!("! kill -0 {agent}"))?;
    workload.wait_for_beat(node1)?;
    agents.start(1)?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.finish(node2)?;
    Ok(())
}

fn no_attributes(cluster: &Cluster) -> Result<()> {
    const PLACE: &str = "/root/needs";
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(&format!(
        "mkdir -p {PLACE}; echo text >{PLACE}/file; \
         python3 -c 'import os; os.setxattr(\"{PLACE}/file\", \"user.note\", b\"value\")'"
    ))?;
    node2.run_ok(&format!("mkdir -p {PLACE}; mount -t ramfs ramfs {PLACE}"))?;
    let command = format!("needs need=written-file path={PLACE}/file");
    let workload = Workload::start(node1, &command)?;
    let command = format!("migrate --json --copy-files {} node2", workload.pid);
    refuses_to(&agents, &command, "attribute-unsupported")?;
    node2.run_ok(&format!("umount {PLACE}"))?;
    workload.wait_for_beat(node1)?;
    let output = agents.pmigctl(0, &command)?;
    ensure!(output.success(), "{output}");
    node2
        .run_ok(&format!("python3 -c 'import os; print(os.getxattr(\"{PLACE}/file\", \"user.note\"))' | grep value"))
        .context("the attribute is lost")?;
    workload.finish(node2)?;
    for node in [node1, node2] {
        node.run_ok(&format!("rm -r {PLACE}"))?;
    }
    Ok(())
}

fn same_host(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let workload = Workload::start(node1, "needs")?;
    let command = format!("migrate --json {} node1", workload.pid);
    refuses_to(&agents, &command, "same-host")?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}
