// SPDX-License-Identifier: GPL-2.0
//! Debian's programs with their default flags.

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::program_trees::launched;
use crate::cases::program_trees::there_and_back;
use crate::cases::program_trees::told;
use crate::cases::workload::agents;
use crate::cases::workload::PROGRAMS;

/// Where the programs' messages go.
const LOG: &str = "/shared/everyday.log";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("everyday: node with timers and children, there and back", |cluster| {
            let command = format!("node {PROGRAMS}/node_children.js LOG");
            launched(cluster, "node_children", &told(&command))
        })
        .timeout(300).shares_agents(),
        Case::new(
            "everyday: make -j4 and gcc: every job is done once, there and back",
            |cluster| there_and_back(cluster, "make_jobs.py"),
        )
        .timeout(300).shares_agents(),
        Case::new(
            "everyday: xz and zstd in a pipeline of a script with a file from mktemp, there and back",
            compressors,
        )
        .timeout(180).shares_agents(),
        Case::new("everyday: Xvfb keeps its picture and its clients, there and back", xvfb).timeout(300).shares_agents(),
        Case::new("everyday: caddy keeps its settings and serves, there and back", caddy).timeout(300).shares_agents(),
    ]
}

/// Moves a process to the second guest and back; `check` looks at the guest that has it after each move.
fn round_trip(
    cluster: &Cluster,
    agents: &Agents<'_>,
    pid: u32,
    check: impl Fn(&Guest) -> Result<()>,
) -> Result<()> {
    let log = || cluster.guest(0).get_text(LOG).unwrap_or_default();
    for (from, to) in [(0, 1), (1, 0)] {
        agents.migrate(from, pid, to).with_context(log)?;
        cluster.guest(from).wait_until(
            20,
            &format!("[ ! -d /proc/{pid} ] || readlink /proc/{pid}/exe | grep -q pmig-relay"),
        )?;
        check(cluster.guest(to)).with_context(log)?;
    }
    Ok(())
}

/// Starts a shell script in the first guest.
fn start_script(cluster: &Cluster, script: &str) -> Result<u32> {
    let node1 = cluster.guest(0);
    node1.put("/shared/everyday.sh", script.as_bytes(), 0o755)?;
    node1.start("sh /shared/everyday.sh", LOG)
}

fn compressors(cluster: &Cluster) -> Result<()> {
    const SCRIPT: &str = r#"cd /shared
        file=$(mktemp)
        echo kept >"$file"
        # As the assembler has gcc's file: open, but only for reading.
        input=$(mktemp)
        echo "$input" >input
        { until [ -e remove ]; do sleep 0.2; done; rm "$input"; } 5<"$input" &
        numbers() {
            n=0
            until [ -e finish ]; do
                seq $((n + 1)) $((n + 2000))
                n=$((n + 2000))
                echo $n >>counts
                sleep 0.2
            done
        }
        { numbers | tee /dev/fd/3 | xz >numbers.xz; } 3>&1 | zstd >numbers.zst
        mv "$file" result"#;
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let pid = start_script(cluster, SCRIPT)?;
    let goes_on = |guest: &Guest| {
        guest.wait_until(60, "pgrep -x xz && pgrep -x zstd && [ -s /shared/counts ]")?;
        let before = guest.run_ok("wc -l </shared/counts")?;
        guest.wait_until(
            60,
            &format!("[ $(wc -l </shared/counts) -gt $(({before} + 1)) ]"),
        )?;
        guest
            .run_ok("grep -qx kept /proc/$(pgrep -x xz)/root/tmp/tmp.*")
            .map(drop)
    };
    goes_on(node1)?;
    round_trip(cluster, &agents, pid, |guest| {
        guest.wait_until(60, "touch /shared/remove; [ ! -e $(cat /shared/input) ]")?;
        goes_on(guest)
    })?;
    node1.run_ok("touch /shared/finish")?;
    node1.wait_until(60, &format!("[ ! -d /proc/{pid} ]"))?;
    node1.run_ok(
        "set -eo pipefail; cd /shared; grep -qx kept result; seq $(tail -n 1 counts) >expected
        xz -dc numbers.xz | cmp - expected; zstd -dc numbers.zst | cmp - expected",
    )?;
    Ok(())
}

/// The clients move with their server: one has a window, and one reports changes of a property.
fn xvfb(cluster: &Cluster) -> Result<()> {
    const SCRIPT: &str = "export DISPLAY=:99
        Xvfb :99 &
        until [ -S /tmp/.X11-unix/X99 ]; do sleep 0.1; done
        xlogo &
        until xwininfo -name xlogo 2>/dev/null | grep -q IsViewable; do sleep 0.1; done
        xprop -root -f HOST 8s -set HOST none
        xprop -root -spy HOST >/shared/seen &
        wait";
    const PICTURE: &str = "set -o pipefail; xwd -display :99 -name xlogo -silent | md5sum";
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let pid = start_script(cluster, SCRIPT)?;
    node1.wait_until(120, "grep -q none /shared/seen")?;
    let before = node1.run_ok(PICTURE)?;
    round_trip(cluster, &agents, pid, |guest| {
        let name = guest.name();
        ensure!(
            guest.run_ok(PICTURE)? == before,
            "the window looks different"
        );
        guest.run_ok(&format!(
            "xprop -display :99 -root -f HOST 8s -set HOST {name}"
        ))?;
        guest.wait_until(20, &format!("tail -n 1 /shared/seen | grep -q {name}"))
    })?;
    // The clients end with their server, and the script with them.
    node1.run_ok(&format!("pkill -x -P {pid} Xvfb"))?;
    node1.wait_until(20, &format!("[ ! -d /proc/{pid} ]"))
}

fn caddy(cluster: &Cluster) -> Result<()> {
    const ROUTE: &str = "localhost:2019/config/apps/http/servers/srv0/routes/0";
    const ANSWER: &str = r#"{"match": [{"path": ["/host"]}], "handle": [{"handler": "static_response", "body": "moves"}]}"#;
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let pid = start_script(cluster, "exec caddy run --config /etc/caddy/Caddyfile")?;
    node1.wait_until(120, "curl -fs localhost")?;
    // Only this process knows the route.
    node1.run_ok(&format!("curl -fsS -X PUT --json '{ANSWER}' {ROUTE}"))?;
    let serves = |guest: &Guest| {
        let (name, client) = (
            guest.name(),
            if guest.name() == node1.name() {
                node2
            } else {
                node1
            },
        );
        let answer = client.run_ok(&format!(
            "curl -fsS {name} | cmp - /usr/share/caddy/index.html && curl -fsS {name}/host"
        ))?;
        ensure!(answer == "moves", "{name} answers {answer:?}");
        Ok(())
    };
    serves(node1)?;
    round_trip(cluster, &agents, pid, serves)?;
    node1.run_ok("curl -fsS -X POST localhost:2019/stop")?;
    node1.wait_until(20, &format!("[ ! -d /proc/{pid} ]"))?;
    node1.run_ok("rm -r ~/.config/caddy")?;
    Ok(())
}
