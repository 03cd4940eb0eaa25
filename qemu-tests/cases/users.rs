// SPDX-License-Identifier: GPL-2.0

//! Users who are not root have their own processes moved, and no others.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::config::configure;
use crate::cases::refusals::exit;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![Case::new(
        "users_move_only_their_own: users have their own processes moved, no others, and to no more than they may there",
        users,
    )
    .timeout(180)]
}

/// Gives a guest a user, who is in the group 2000 as well.
fn add_user(guest: &Guest, name: &str, uid: u32) -> Result<()> {
    guest.run_ok(&format!(
        "grep -q ^helpers: /etc/group || echo helpers:x:2000: >>/etc/group
        echo '{name}:*:{uid}:{uid}::/tmp:/bin/sh' >>/etc/passwd; echo '{name}:x:{uid}:' >>/etc/group
        sed -i 's/^\\(helpers:.*\\)/\\1,{name}/; s/:,/:/' /etc/group; id {name} | grep -q 2000"
    ))?;
    Ok(())
}

/// What a user hears who wants a process moved to the second guest.
fn ask(guest: &Guest, name: &str, arguments: &str) -> Result<(Option<i32>, String)> {
    let output = guest.run(&format!(
        "runuser -u {name} -- {TOOL} migrate --json {arguments} node2"
    ))?;
    Ok((output.code, format!("{}{}", output.text(), output.errors())))
}

fn refuses(guest: &Guest, name: &str, arguments: &str, (code, text): (i32, &str)) -> Result<()> {
    let (found, told) = ask(guest, name, arguments)?;
    ensure!(
        found == Some(code) && told.contains(text),
        "{name}, {arguments}: exit code {found:?}, not {code} with {text}:\n{told}"
    );
    Ok(())
}

fn users(cluster: &Cluster) -> Result<()> {
    const FILES: &str = "/etc/passwd /etc/group";
    let _agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    for guest in [node1, node2] {
        guest.run_ok(&format!("mkdir /tmp/before && cp -p {FILES} /tmp/before/"))?;
    }
    for guest in [node1, node2] {
        add_user(guest, "alice", 1500)?;
    }
    add_user(node1, "bob", 1501)?;
    node1.run_ok("chmod 1777 /shared")?;
    let start = |name: &str, more: &str| -> Result<Workload> {
        let program = "python3 /pmig/workloads/python_pure.py LOG";
        let mut workload = Workload::launch(
            node1,
            "python_pure",
            &format!("sh -c 'chmod 666 LOG; exec \"$@\"' sh runuser -u {name} -- {more} {program}"),
        )?;
        // The program detaches, but `runuser` exits only after it is ready, and would be counted as one of its processes.
        node1.wait_until(20, "! grep -qsx runuser /proc/[0-9]*/comm")?;
        workload.count = 1;
        Ok(workload)
    };

    // Her own, which checks itself there.
    let own = start("alice", "")?;
    let pid = own.pid.to_string();
    refuses(node1, "bob", &pid, (exit::PERMISSION, "is not yours"))?;
    refuses(
        node1,
        "alice",
        &format!("--copy-files {pid}"),
        (exit::PERMISSION, "only root"),
    )?;
    let directory = format!("--copy-dir /tmp {pid}");
    refuses(node1, "alice", &directory, (exit::PERMISSION, "only root"))?;
    refuses(node1, "alice", "1", (exit::PERMISSION, "is not yours"))?;
    configure(node1, "[users]\nalice = ['node3']\nbob = ['*']")?;
    refuses(node1, "alice", &pid, (exit::PERMISSION, "\"forbidden\""))?;
    configure(node1, "[users]\n'@helpers' = ['node2']")?;
    let (code, told) = ask(node1, "alice", &pid)?;
    ensure!(code == Some(0), "alice cannot move her own process: {told}");
    own.ensure_only_in(cluster, 1)?;
    own.wait_for_beat(node2)?;
    node2.run_ok(&format!(
        "grep -q '^Uid:.1500.1500.1500.1500$' /proc/{pid}/status"
    ))?;
    own.finish(node2)?;

    // Nobody knows him there.
    let strange = start("bob", "")?;
    refuses(
        node1,
        "bob",
        &strange.pid.to_string(),
        (exit::NOT_MOVABLE, "\"user-missing\""),
    )?;
    strange.finish(node1)?;

    // She is in no such group there any more, and a file of hers would have to be made where only root may.
    node2.run_ok("sed -i '/^helpers:/d' /etc/group")?;
    let grouped = start("alice", "")?;
    refuses(
        node1,
        "alice",
        &grouped.pid.to_string(),
        (exit::NOT_MOVABLE, "\"user-rights\""),
    )?;
    grouped.finish(node1)?;
    node2.run_ok("echo helpers:x:2000:alice >>/etc/group")?;
    node1.run_ok("install -d -o alice /run/alice")?;
    let placed = start("alice", "sh -c 'exec \"$@\" 9>/run/alice/file' sh")?;
    refuses(
        node1,
        "alice",
        &format!("--home=never {}", placed.pid),
        (exit::NOT_MOVABLE, "\"user-place\""),
    )?;
    placed.finish(node1)?;

    // What more than she has given it.
    let ranked = start("alice", "")?;
    node1.run_ok(&format!("renice -n -5 {}", ranked.pid))?;
    refuses(
        node1,
        "alice",
        &ranked.pid.to_string(),
        (exit::NOT_MOVABLE, "\"not-own\""),
    )?;
    ranked.finish(node1)?;

    // Other tests compare what programs have open.
    for guest in [node1, node2] {
        guest.run_ok(
            "cp -p /tmp/before/* /etc/ && rm -r /tmp/before /run/alice 2>/dev/null; true",
        )?;
    }
    Ok(())
}
