// SPDX-License-Identifier: GPL-2.0

//! Containers and sandboxes: trees with a root directory and namespaces of their own, as the tools of Debian make them.

use super::same;
use std::time::Duration;

use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::faults::attempt;
use crate::cases::faults::without_fault;
use crate::cases::networks::build_bridge;
use crate::cases::networks::remove_bridge;
use crate::cases::networks::BOX;
use crate::cases::refusals::refuses;
use crate::cases::servers::move_server;
use crate::cases::servers::moves;
use crate::cases::sockets::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "bwrap_sandbox_moves: what bwrap has put together, there and back",
            sandbox,
        )
        .timeout(180).thorough(),
        Case::new(
            "overlays_keep_their_changes: what has changed in overlays, as root directory and elsewhere, there and back",
            overlays,
        )
        .timeout(180).thorough(),
        Case::new(
            "crun_container_moves_or_is_refused: what crun has started in a directory that both hosts have, there and back",
            container,
        )
        .systemd()
        .timeout(180).thorough(),
        Case::new(
            "crun_container_moves_or_is_refused: what would have more power elsewhere, or less of its files, is refused by name",
            refused,
        ).thorough(),
        Case::new(
            "crun_container_moves_or_is_refused: whatever fails on the way, one copy runs",
            failures,
        )
        .timeout(300).thorough(),
        Case::new(
            "redis in a container with a network of its own: no answer is lost, doubled or out of order, there and back",
            server,
        )
        .guests(3)
        .timeout(300).thorough(),
    ]
}

/// What a process sees of its root directory. What a mount was called when it was made does not matter, nor does how large the host lets
/// its `/dev` become, which depends on what memory was free when it booted.
const LOOK: &str =
    "cut -d ' ' -f 5- mountinfo | sed -E 's/(shared|master):[0-9]+/\\1/g; s/ - ([^ ]+) [^ ]+/ \\1/; / devtmpfs /s/size=.*//' | sort; \
    cd root; stat -c '%N %A %u %g %t,%T' * dev/*";

fn look(guest: &Guest, pid: u32) -> Result<String> {
    guest.run_ok(&format!("cd /proc/{pid}; {LOOK}"))
}

/// What becomes the first process of a container.
const SCRIPT: &str = "/shared/inside.sh";

/// Starts a container with a program in it that checks itself: `start` starts [`SCRIPT`] in it. It is moved by its first process.
pub(crate) fn launch(node1: &Guest, start: &str) -> Result<Workload> {
    const PROGRAM: &str = "anon_memory";
    let inside = format!("{PROGRAMS}/{PROGRAM} LOG; exec sleep infinity");
    let start = format!("bash -c 'echo \"{inside}\" >{SCRIPT}; {start}'");
    let mut workload = Workload::launch(node1, PROGRAM, &start)?;
    let found = workload.processes(node1)?;
    let [program] = found.as_slice() else {
        bail!("one program was started, and there are {found:?}");
    };
    // It has left its starter, and so is a child of the first.
    let first = node1.run_ok(&format!(
        "awk '/^PPid/ {{ print $2 }}' /proc/{program}/status"
    ))?;
    workload.pid = first.trim().parse()?;
    Ok(workload)
}

fn end(workload: &Workload, guest: &Guest) -> Result<()> {
    workload.finish(guest)?;
    guest.run_ok(&format!("kill -KILL {}", workload.pid))?;
    Ok(())
}

/// Its PID changes for the host.
pub(crate) fn migrate(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &mut Workload,
    from: usize,
    to: usize,
) -> Result<()> {
    let guest = cluster.guest(to);
    let report = agents
        .migrate(from, workload.pid, to)
        .with_context(|| workload.text(guest).unwrap_or_default())?;
    let told: serde_json::Value = serde_json::from_str(&report).context("the report")?;
    workload.pid = serde_json::from_value(told["destination_pid"].clone())?;
    workload.wait_for_beat(guest)
}

/// Moves a container to and fro.
fn travel(cluster: &Cluster, start: &str) -> Result<()> {
    let agents = agents(cluster)?;
    let mut workload = launch(cluster.guest(0), start)?;
    let before = look(cluster.guest(0), workload.pid)?;
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &mut workload, from, to)?;
        let after = look(cluster.guest(to), workload.pid)?;
        same(&before, &after)?;
    }
    end(&workload, cluster.guest(0))
}

fn sandbox(cluster: &Cluster) -> Result<()> {
    travel(
        cluster,
        "exec bwrap --unshare-pid --unshare-ipc --unshare-net --unshare-uts --hostname box --as-pid-1 \
            --ro-bind /usr /usr --symlink usr/bin /bin --symlink usr/lib /lib --symlink usr/lib64 /lib64 \
            --proc /proc --dev /dev --tmpfs /tmp --bind /shared /shared --ro-bind /pmig /pmig bash /shared/inside.sh",
    )
}

/// Makes a directory that can be the root of a container.
fn make_root(guest: &Guest) -> Result<()> {
    guest.run_ok(
        "mkdir -p /srv/box/{usr,etc,proc,sys,dev,run,tmp,shared,pmig}; cd /srv/box
        ln -sf usr/bin usr/lib usr/lib64 .; cp /etc/passwd etc/",
    )?;
    Ok(())
}

fn overlays(cluster: &Cluster) -> Result<()> {
    const LAYER: &str = "mkdir -p /srv/layer/data/replaced; cd /srv/layer/data
        for name in kept changed removed replaced/old; do echo old >$name; touch -d 2026-01-01 $name; done";
    const MOUNT: &str = "mount -t overlay overlay -o lowerdir=/srv/layer:/srv/box,upperdir=/srv/parts/upper,workdir=/srv/parts/work /mnt";
    const CHANGE: &str = "echo new >>changed; rm removed; rm -r replaced; mkdir replaced; echo new >replaced/new; ln -s kept link";
    const CONTENTS: &str =
        "stat -f -c %T .; find . -printf '%p %M %u %l\n' | sort; grep -r . | sort";
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let agents = agents(cluster)?;
    cluster.guests().iter().try_for_each(make_root)?;
    node1.run_ok(LAYER)?;
    for (data, start) in [
        ("mnt/data", "unshare --pid --fork unshare --mount-proc"),
        (
            "data",
            "bwrap --unshare-pid --as-pid-1 --bind /mnt / --proc /proc --dev /dev --ro-bind /usr /usr --ro-bind /pmig /pmig --bind /shared /shared",
        ),
    ] {
        node1.run_ok("rm -rf /srv/parts; mkdir -p /srv/parts/{upper,work}")?;
        let inside = format!("exec 8</{data}/kept 9>>/{data}/open; exec bash {SCRIPT}");
        node1.put("/shared/first.sh", inside.as_bytes(), 0o644)?;
        let start = format!("unshare --mount bash -c \"{MOUNT}; exec {start} bash /shared/first.sh\"");
        let mut workload = launch(node1, &start)?;
        if data == "mnt/data" {
            refuses(&agents, workload.pid, "mount-missing")?;
            node2.run_ok(LAYER)?;
        }
        for (from, to, change) in [(0, 1, CHANGE), (1, 0, "echo more >>open; rm changed")] {
            let run = |index, pid, script: &str| {
                let script = format!("cd /proc/{pid}/root/{data} && {{ {script}; }}");
                cluster.guest(index).run_ok(&script)
            };
            let before = run(from, workload.pid, &format!("{change}; {CONTENTS}"))?;
            migrate(cluster, &agents, &mut workload, from, to)?;
            let pid = workload.pid;
            same(&before, &run(to, pid, CONTENTS)?)?;
            run(to, pid, &format!("[ open -ef /proc/{pid}/fd/9 ]"))?;
        }
        end(&workload, node1)?;
    }
    for guest in cluster.guests() {
        let lower = guest.run_ok("cat $(find /srv/layer -type f); rm -rf /srv/layer /srv/parts")?;
        ensure!(
            lower == ["old"; 4].join("\n"),
            "a lower layer has changed: {lower}"
        );
    }
    Ok(())
}

/// Describes a container in that directory for crun: what it runs, and the rest in Python.
fn describe(guest: &Guest, arguments: &str, rest: &str) -> Result<()> {
    guest.run_ok(&format!(
        r#"mkdir -p /run/box; cd /run/box; rm -f config.json; crun spec; python3 - <<'END'
import json
spec = json.load(open("config.json"))
spec["root"] = {{"path": "/srv/box", "readonly": True}}
spec["process"]["terminal"] = False
spec["process"]["args"] = "{arguments}".split(" ")
for path, flag in ("/usr", "ro"), ("/pmig", "ro"), ("/shared", "rw"):
    spec["mounts"].append({{"destination": path, "source": path, "type": "none", "options": ["bind", flag]}})
{rest}
json.dump(spec, open("config.json", "w"))
END"#
    ))?;
    Ok(())
}

/// Starts a described container.
const RUN: &str = "cd /run/box; exec crun run box";

fn container(cluster: &Cluster) -> Result<()> {
    cluster.guests().iter().try_for_each(make_root)?;
    describe(cluster.guest(0), &format!("bash {SCRIPT}"), "")?;
    travel(cluster, RUN)
}

fn failures(cluster: &Cluster) -> Result<()> {
    cluster.guests().iter().try_for_each(make_root)?;
    describe(cluster.guest(0), &format!("bash {SCRIPT}"), "")?;
    let agents = agents(cluster)?;
    let mut workload = launch(cluster.guest(0), RUN)?;
    for fault in [
        "destination:prepare:end:kill",
        "destination:rebuild:error",
        "destination:rebuild:end:kill",
        "source:capture:end:kill",
        "source:rebuild:end:error",
    ] {
        let command = format!("migrate --json --timeout 30 {} node2", workload.pid);
        let output = attempt(&agents, fault, &command)?;
        let here = workload.wait_for_one_copy(cluster);
        let here = here.with_context(|| format!("{fault}: {output}"))?;
        ensure!(here == 0, "{fault}: it is not where it was: {output}");
        without_fault(&agents, usize::from(fault.starts_with("destination")))?;
    }
    // Called off while much is under way.
    let moving = agents.spawn(0, &format!("migrate {} node2", workload.pid))?;
    agents.wait_for_log(1, "name=\"prepare\"", Duration::from_secs(30))?;
    moving.signal(libc::SIGINT)?;
    moving.wait(Duration::from_secs(60))?;
    workload.wait_for_one_copy(cluster)?;
    migrate(cluster, &agents, &mut workload, 0, 1)?;
    end(&workload, cluster.guest(1))
}

/// Both networks and mounts of its own, and clients that would notice.
fn server(cluster: &Cluster) -> Result<()> {
    let hosts = &cluster.guests()[..2];
    hosts.iter().try_for_each(build_bridge)?;
    hosts.iter().try_for_each(make_root)?;
    let node1 = cluster.guest(0);
    node1.run_ok(BOX)?;
    cluster.network().forget_neighbours()?;
    let arguments = format!(
        "redis-server --bind {SERVICE} --protected-mode no --appendonly yes --dir /shared/redis"
    );
    let network = r#"for one in spec["linux"]["namespaces"]:
    if one["type"] == "network":
        one["path"] = "/run/netns/box""#;
    describe(node1, &arguments, network)?;
    let start = format!(
        "mkdir -p /shared/redis; cd /run/box
        crun run --detach --pid-file pid box >/shared/redis/log 2>&1 </dev/null || {{ cat /shared/redis/log; exit 1; }}
        until redis-cli -h {SERVICE} ping >/dev/null 2>&1; do sleep 0.1; done; cat pid"
    );
    move_server(cluster, &start, "redis_clients.py", moves())?;
    hosts.iter().try_for_each(remove_bridge)
}

/// Starts a command that makes a container, whose first process is a child of it; gives that.
fn first(guest: &Guest, start: &str) -> Result<u32> {
    let parent = guest.start(start, "/tmp/container.log")?;
    let child = format!("pgrep -P {parent} -x sleep");
    guest.wait_until(30, &child)?;
    Ok(guest.run_ok(&child)?.trim().parse()?)
}

fn refused(cluster: &Cluster) -> Result<()> {
    cluster.guests().iter().try_for_each(make_root)?;
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let more = r#"for one in spec["process"]["capabilities"].values():
    one.append("CAP_MKNOD")"#;
    describe(node1, "sleep 600", more)?;
    node1.run_ok(
        "cp /bin/busybox /srv/box/tmp/sleep
        mkdir -p /run/parts/{upper,work} /run/merged
        cd /run/parts; mount -t overlay overlay -o lowerdir=/srv/box,upperdir=upper,workdir=work /run/merged",
    )?;
    let sandbox = |options: &str| {
        format!("bwrap --unshare-pid --as-pid-1 {options} --ro-bind /usr /usr sleep 600")
    };
    for (start, code) in [
        ("bash -c 'cd /run/box; exec crun run box'", "device-filter"),
        // Nobody knows any more what the paths of its layers were relative to.
        (&sandbox("--bind /run/merged / --proc /proc"), "mount-kind"),
        (
            "unshare --mount --fork sh -c 'mount -t tmpfs none /mnt; mount -t overlay -o lowerdir=/mnt:/srv none /opt; exec sleep 600'",
            "mount-kind",
        ),
        (&sandbox("--bind /srv/box /"), "mount-kind"),
        (
            "bwrap --unshare-pid --as-pid-1 --bind /srv/box / /tmp/sleep 600",
            "mount-kind",
        ),
    ] {
        let pid = first(node1, start)?;
        refuses(&agents, pid, code).context(start.to_owned())?;
        node1.run_ok(&format!("kill -KILL {pid}"))?;
    }
    node1.run_ok("umount /run/merged")?;
    Ok(())
}
