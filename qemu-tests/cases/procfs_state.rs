// SPDX-License-Identifier: GPL-2.0
//! All that `/proc/PID` shows is carried, refused or noted.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::probe::fits;
use crate::cases::probe::listed;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

/// Where the named hierarchy is mounted.
const CGROUPS: &str = "/run/pmigtest";

/// Keys that differ here besides those that the page on state coverage lists.
const DIFFERENT: [&str; 3] = [
    // The start time, which the reader sees by the clock of its own host.
    "stat:22",
    // The workload has a namespace of its own, which is created anew.
    "ns:cgroup",
    // See `sessions`.
    "sessionid",
];

/// Keys that may only grow: faults, CPU time, context switches.
const COUNTERS: [&str; 6] = [
    "stat:10",
    "stat:12",
    "stat:14",
    "stat:15",
    "status:voluntary_ctxt_switches",
    "status:nonvoluntary_ctxt_switches",
];

/// The flag of a task that has used a capability, as each does while it is restored. Only process accounting reads it.
const PF_SUPERPRIV: u64 = 0x100;

/// Values by directory and key.
type Walk = BTreeMap<String, BTreeMap<String, String>>;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "procfs_reads_the_same: all below /proc/PID is as it was, with login UIDs and a named cgroup hierarchy",
            |cluster| with_hierarchy(cluster, everything),
        ).one_kernel().shares_agents(),
        Case::new(
            "users_gain_no_loginuid_or_cgroup: a user gets no other's login UID or cgroup, and what stays behind is named",
            |cluster| with_hierarchy(cluster, notes),
        ).shares_agents(),
    ]
}

fn mount() -> String {
    format!("mkdir -p {CGROUPS} && mount -t cgroup -o none,name=pmigtest pmigtest {CGROUPS}")
}

/// Runs `test` while all guests have the named hierarchy.
fn with_hierarchy(cluster: &Cluster, test: fn(&Cluster) -> Result<()>) -> Result<()> {
    for guest in cluster.guests() {
        guest.run_ok(&mount())?;
    }
    test(cluster)?;
    for guest in cluster.guests() {
        guest.run_ok(&format!(
            "find {CGROUPS} -mindepth 1 -type d -delete && umount {CGROUPS}"
        ))?;
    }
    // A hierarchy only ends if it is unmounted when its removed cgroups have been freed.
    for guest in cluster.guests() {
        let again = format!("{} && umount {CGROUPS} && rmdir {CGROUPS}", mount());
        guest.wait_until(
            20,
            &format!("! grep -q pmigtest /proc/self/cgroup || {{ {again}; false; }}"),
        )?;
        guest.run_ok(&format!("rm -rf {CGROUPS}"))?;
    }
    Ok(())
}

fn walk(guest: &Guest, pid: u32) -> Result<Walk> {
    let all = format!("/proc/{pid}/task/*/wchan $(sed 's|[0-9]\\+|/proc/&/wchan|g' /proc/{pid}/task/{pid}/children)");
    guest.wait_until(
        20,
        &format!("[ -z \"$(grep -L -e futex -e sigtimedwait {all})\" ]"),
    )?;
    Ok(serde_json::from_str(&guest.run_ok(&format!(
        "python3 {PROGRAMS}/procfs_walk.py {pid}"
    ))?)?)
}

/// Which directories show the same audit session.
fn sessions(walk: &Walk) -> BTreeSet<Vec<&String>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (directory, values) in walk {
        all.entry(values.get("sessionid"))
            .or_default()
            .push(directory);
    }
    all.into_values().collect()
}

fn compare(before: &Walk, after: &Walk) -> Result<()> {
    ensure!(
        before.keys().eq(after.keys()),
        "other tasks: {:?}",
        after.keys()
    );
    let mut listed = listed()?;
    listed.extend(DIFFERENT);
    let mut differences = Vec::new();
    for ((directory, old), new) in before.iter().zip(after.values()) {
        for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let (old, new) = (old.get(key), new.get(key));
            let number = |value: Option<&String>| value.and_then(|value| value.parse::<u64>().ok());
            let has_grown = COUNTERS.contains(&key.as_str()) && number(new) > number(old);
            let flags = |value: Option<&String>| number(value).map(|all| all | PF_SUPERPRIV);
            let is_same = old == new || (key == "stat:9" && flags(old) == flags(new));
            if !is_same && !has_grown && !listed.iter().any(|name| fits(name, key)) {
                differences.push(format!("{directory} {key}: {old:?} | {new:?}"));
            }
        }
    }
    ensure!(
        differences.is_empty(),
        "not carried:\n{}",
        differences.join("\n")
    );
    let (old, new) = (sessions(before), sessions(after));
    ensure!(
        old.len() == 2 && old == new,
        "audit sessions: {old:?} | {new:?}"
    );
    Ok(())
}

fn everything(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (source, destination) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(source, &format!("procfs_settings.py cgroups={CGROUPS}"))?;
    let pid = workload.pid;
    let before = walk(source, pid)?;
    let own = before.get(&format!("/proc/{pid}")).context("no process")?;
    // The rt flavour has none.
    let autogroup = source
        .run("test -e /proc/self/autogroup")?
        .success()
        .then_some(("nice of autogroup", "7"));
    for (key, value) in [
        ("loginuid", "1000"),
        ("cgroup of name=pmigtest", "/job/main"),
    ]
    .into_iter()
    .chain(autogroup)
    {
        ensure!(
            own.get(key).is_some_and(|own| own == value),
            "{key} is not set: {own:?}"
        );
    }
    // A login on the destination, whose session must stay its own.
    let login = destination.run_ok("echo 1000 >/proc/self/loginuid; cat /proc/self/sessionid")?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    let after = walk(destination, pid)?;
    compare(&before, &after)?;
    let mut ids = after.values().filter_map(|values| values.get("sessionid"));
    ensure!(
        ids.all(|id| id != login.trim()),
        "session {login} is shared"
    );
    destination.run_ok(&format!("kill -USR1 {pid}"))?;
    workload.finish(destination).map(drop)
}

fn notes(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (source, destination) = (cluster.guest(0), cluster.guest(1));
    let start = |prefix: &str| -> Result<u32> {
        let pid = source.start(&format!("{prefix} sleep 1000"), "/dev/null")?;
        source.wait_until(20, &format!("grep -q nanosleep /proc/{pid}/wchan"))?;
        Ok(pid)
    };
    let contains = |told: &str, texts: &[&str]| {
        ensure!(
            texts.iter().all(|text| told.contains(text)),
            "not {texts:?}: {told}"
        );
        Ok(())
    };
    let end = |guest: &Guest, pid: &dyn std::fmt::Display| {
        guest.run_ok(&format!("kill {pid}"))?;
        guest.wait_until(20, &format!("[ ! -e /proc/{pid} ]"))
    };

    // The process of a user, with the login UID of root, in a cgroup that only root may join.
    for guest in [source, destination] {
        guest.run_ok(&format!("mkdir {CGROUPS}/admin"))?;
    }
    let pid = start("sh -c 'echo 0 >/proc/self/loginuid; exec \"$@\"' sh setpriv --reuid=user --regid=user --init-groups")?;
    source.run_ok(&format!("echo {pid} >{CGROUPS}/admin/tasks"))?;
    let told = source.run_ok(&format!(
        "runuser -u user -- {TOOL} migrate --json {pid} node2"
    ))?;
    contains(
        &told,
        &[
            "the login UID 0 becomes 1000",
            "name=pmigtest:/admin (Permission denied",
        ],
    )?;
    let there = &serde_json::from_str::<serde_json::Value>(&told)?["destination_pid"];
    destination.run_ok(&format!(
        "grep -qx 1000 /proc/{there}/loginuid && grep -q 'name=pmigtest:/$' /proc/{there}/cgroup"
    ))?;
    end(destination, there)?;

    let pid = start("unshare --user --map-root-user")?;
    source.run_ok(&format!(
        "echo {pid} >{CGROUPS}/admin/tasks && echo '0 5 1' >/proc/{pid}/projid_map"
    ))?;
    destination.run_ok(&format!("umount {CGROUPS}"))?;
    let told = agents.pmigctl(0, &format!("migrate --json --dry-run {pid} node2"))?;
    destination.run_ok(&mount())?;
    let texts = [
        "cgroup-v1-differs",
        "name=pmigtest:/admin (the hierarchy is not mounted)",
        "setting-stays",
        "projid_map",
    ];
    contains(&told.text(), &texts)?;
    end(source, &pid)?;

    // `ADDR_NO_RANDOMIZE`, in one thread only.
    let program = "import ctypes, signal, threading; \
        threading.Thread(target=lambda: (ctypes.CDLL(None).personality(0x40000), signal.pause())).start()";
    let pid = source.run_ok(&format!(
        "setsid python3 -c '{program}' </dev/null >/dev/null 2>&1 & echo $!"
    ))?;
    source.wait_until(
        30,
        &format!("grep -qx 00040000 /proc/{pid}/task/*/personality"),
    )?;
    let told = agents.pmigctl(0, &format!("migrate --json --dry-run {pid} node2"))?;
    contains(
        &told.text(),
        &["setting-stays", "the personality of thread"],
    )?;
    end(source, &pid)
}
