// SPDX-License-Identifier: GPL-2.0

//! A node gives its work away: when it is told to, and before it reboots.

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::PORT;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use serde_json::Value;

use crate::cases::refusals::exit;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

/// What scripts/package makes.
const PACKAGES: &str = "/pmig/packages/*.deb";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "drain_empties_a_host: what can be moved moves, what stays is named",
            selected,
        )
        .timeout(240),
        Case::new(
            "drain_empties_a_host: two hosts share the work of a third, and one takes what the other does not",
            shared_out,
        )
        .guests(3)
        .timeout(240).thorough(),
        Case::new(
            "drain_empties_a_host: a node that is told to reboot moves its work away first",
            reboot,
        )
        .systemd()
        .spoils()
        .timeout(300).thorough(),
        Case::new(
            "packages_install_and_upgrade: from nothing to the first migration with a few commands; upgraded and removed, and programs run on",
            installed,
        )
        .systemd()
        .fresh()
        .spoils()
        .timeout(300).thorough(),
    ]
}

/// What became of a process, as the report says.
fn outcome(report: &Value, pid: u32) -> Option<&str> {
    report["processes"]
        .as_array()?
        .iter()
        .find(|item| item["pid"] == pid)?["outcome"]
        .as_str()
}

fn selected(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let movable = [
        Workload::start(node1, "anon_memory large=8")?,
        Workload::start(node1, "pipe_buffers")?,
    ];
    let socket = Workload::start(node1, "refused kind=packet-ring")?;
    let other = Workload::start(node1, "worker_threads")?;
    // Only the destination knows that it has no such file.
    node1.run_ok("touch /opt/only-here")?;
    let lacking = node1.start("sleep 600", "/opt/only-here")?;
    let drain = |options: &str| -> Result<(Option<i32>, Value)> {
        let selected = movable.iter().chain([&socket]).map(|workload| workload.pid);
        let selected = selected.chain([lacking]);
        let selection: String = selected.map(|pid| format!(" --pid {pid}")).collect();
        let output = agents.pmigctl(0, &format!("drain --json --to node2 {options}{selection}"))?;
        let report = serde_json::from_str(&output.text()).with_context(|| format!("{output}"))?;
        Ok((output.code, report))
    };

    let (code, plan) = drain("--dry-run")?;
    ensure!(code == Some(exit::STAYED), "{plan:#}");
    for workload in &movable {
        ensure!(
            outcome(&plan, workload.pid) == Some("would-move"),
            "{plan:#}"
        );
        workload.ensure_only_in(cluster, 0)?;
    }
    for pid in [socket.pid, lacking] {
        ensure!(outcome(&plan, pid) == Some("refused"), "{plan:#}");
    }

    let (code, spared) = drain("--except-user root")?;
    ensure!(code == Some(0) && spared["moved"] == 0, "{spared:#}");

    let (code, report) = drain("")?;
    ensure!(code == Some(exit::STAYED), "{report:#}");
    for workload in &movable {
        ensure!(
            outcome(&report, workload.pid) == Some("moved"),
            "{report:#}"
        );
        workload.ensure_only_in(cluster, 1)?;
        workload.finish(node2)?;
    }
    ensure!(
        outcome(&report, socket.pid) == Some("refused"),
        "{report:#}"
    );
    for stayed in [&socket, &other] {
        stayed.ensure_only_in(cluster, 0)?;
        stayed.wait_for_beat(node1)?;
        stayed.finish(node1)?;
    }
    node1.run_ok(&format!("kill {lacking}; rm /opt/only-here"))?;
    // Nothing that was asked for is left.
    let last = Workload::start(node1, "worker_threads")?;
    let output = agents.pmigctl(0, &format!("drain --to node2 --pid {}", last.pid))?;
    ensure!(
        output.success() && output.text().contains("to node2:7788, downtime about"),
        "{output}"
    );
    last.finish(node2)?;
    // Without a choice, the system itself is left alone.
    let output = agents.pmigctl(0, "drain --to node2 --dry-run --json")?;
    let plan: Value = serde_json::from_str(&output.text()).with_context(|| format!("{output}"))?;
    ensure!(
        outcome(&plan, 1).is_none_or(|outcome| outcome == "left-alone"),
        "init would be moved: {plan:#}"
    );
    Ok(())
}

fn shared_out(cluster: &Cluster) -> Result<()> {
    const PROGRAMS: [&str; 8] = [
        "anon_memory large=8",
        "worker_threads",
        "signal_state",
        "steady_clocks",
        "regular_files",
        "pipe_buffers",
        "private_mapping",
        "interval_timers",
    ];
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let start = |program: &&str| Workload::start(node1, program);
    let workloads: Vec<Workload> = PROGRAMS.iter().map(start).collect::<Result<_>>()?;
    // Only the third host has it.
    let make = "echo text >/opt/file && touch -d 2026-01-01 /opt/file";
    for index in [0, 2] {
        cluster.guest(index).run_ok(make)?;
    }
    let picky = node1.start("sleep 600 3</opt/file", "/dev/null")?;
    let pids = workloads.iter().map(|workload| workload.pid);
    let selection: String = pids
        .chain([picky])
        .map(|pid| format!(" --pid {pid}"))
        .collect();
    let output = agents.pmigctl(0, &format!("drain --json --to node2,node3{selection}"))?;
    ensure!(output.success(), "{output}");
    let report: Value = serde_json::from_str(&output.text())?;
    let mut used = [false; 3];
    for workload in &workloads {
        let place = workload.wait_for_one_copy(cluster)?;
        ensure!(place != 0, "{report:#}");
        used[place] = true;
        workload.finish(cluster.guest(place))?;
    }
    ensure!(used == [false, true, true], "one did it all: {report:#}");
    let node3 = cluster.guest(2);
    node3.run_ok(&format!(
        "[ /proc/{picky}/fd/3 -ef /opt/file ] && kill {picky}"
    ))?;
    for index in [0, 2] {
        cluster.guest(index).run_ok("rm /opt/file")?;
    }
    Ok(())
}

/// Emulated processors take a minute to list all modules of the kernel.
fn hide_drivers(guest: &Guest) -> Result<()> {
    // The debug kernel has no modules.
    let hide =
        "d=/usr/lib/modules/$(uname -r)/kernel/drivers; [ ! -d $d ] || mount -t tmpfs none $d";
    guest.run_ok(hide).map(drop)
}

/// Installs the packages, with these settings. Its case [spoils](Case::spoils) the guests, which cannot load a driver afterwards.
pub(crate) fn install(guest: &Guest, defaults: &str) -> Result<()> {
    hide_drivers(guest)?;
    guest.put("/etc/default/pmig", defaults.as_bytes(), 0o644)?;
    let install = format!(
        "dpkg --force-confold --install {PACKAGES} && systemctl enable --now pmig-agent pmig-drain"
    );
    guest.run_ok_within(90, &install)?;
    guest
        .wait_until(60, &format!("ss -Htln | grep -q ':{PORT} '"))
        .with_context(|| {
            guest
                .run("systemctl status pmig-agent; journalctl -u pmig-agent")
                .map(|output| output.to_string())
                .unwrap_or_default()
        })
}

fn installed(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let on = |guest: &Guest, command: &str| guest.run_ok_within(90, command);
    let workload = Workload::start(node1, "worker_threads")?;
    for guest in [node1, node2] {
        hide_drivers(guest)?;
        on(guest, &format!("dpkg --install {PACKAGES}"))?;
        let state = guest.run("systemctl is-failed pmig-agent")?;
        ensure!(!state.success(), "the agent has failed: {state}");
    }
    let told = on(node1, "pmigctl trust init")?;
    let join = told.lines().last().context("no invitation")?.trim();
    let listens = format!("ss -Htln | grep -q ':{PORT} '");
    node1.wait_until(30, &listens)?;
    on(node2, join)?;
    node2.wait_until(30, &listens)?;
    on(node1, &format!("pmigctl migrate {} node2", workload.pid))?;
    workload.wait_for_beat(node2)?;
    // Who stops it means that.
    on(
        node1,
        "systemctl stop pmig-agent && sleep 1 && ! systemctl --quiet is-active pmig-agent",
    )?;
    on(node1, "systemctl start pmig-agent")?;
    // Another version of the tool. The process lives in the agent's control group, and stays.
    let upgrade = "dpkg-deb --raw-extract /pmig/packages/pmig_*.deb /tmp/new
        sed -i 's/^Version: .*/&+1/' /tmp/new/DEBIAN/control
        dpkg-deb --root-owner-group -Znone --build /tmp/new /tmp/new.deb && dpkg --install /tmp/new.deb";
    let agent = "systemctl show --property MainPID --value pmig-agent";
    let before = on(node2, agent)?;
    on(node2, upgrade)?;
    node2.wait_until(30, "systemctl --quiet is-active pmig-agent")?;
    ensure!(on(node2, agent)? != before, "the old agent runs");
    workload.wait_for_beat(node2)?;
    on(node2, &format!("pmigctl migrate {} node1", workload.pid))?;
    on(
        node1,
        "dpkg --remove pmig $(dpkg-query --show --showformat '${Package} ' 'pmig-module-*')",
    )?;
    node1
        .run_ok("! pgrep pmigctl && ! grep -w pmig /proc/modules && ! systemctl cat pmig-agent")?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}

/// Counts, and says each number to the journal in all the ways there are. It counts on files that nobody else sees.
const TALKER: &str = "
import os, socket, syslog, time
journal = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
journal.connect('/run/systemd/journal/socket')
number = 0
count = open('/tmp/count', 'w+')
open('/tmp/closed', 'w').write('closed')
while True:
    assert open('/tmp/closed').read() == 'closed' and os.path.exists('/dev/null')
    assert not os.access('/usr', os.W_OK), open('/proc/self/mountinfo').read()
    assert not os.listdir('/home'), os.listdir('/home')
    assert os.listdir('/sys/class/net') == ['lo'], os.listdir('/sys/class/net')
    number += 1
    count.write(f'{number}\\n')
    count.flush()
    assert len(open('/tmp/count').readlines()) == number
    print('line', number, flush=True)
    syslog.syslog(f'entry {number}')
    journal.send(f'MESSAGE=native {number}\\nSYSLOG_IDENTIFIER=python3\\n'.encode())
    time.sleep(0.1)
";

/// What the journal of a guest has of the talker: each way goes on where it was elsewhere, without a gap.
fn hears(guest: &Guest) -> Result<()> {
    for word in ["line", "entry", "native"] {
        guest.wait_until(
            30,
            &format!(
                "journalctl -q -b -o cat -t python3 -t talker.py | grep -c '^{word} ' | grep -qv '^[0-9]$'"
            ),
        )?;
        let text = guest.run_ok(&format!(
            "journalctl -q -b -o cat -t python3 -t talker.py | sed -n 's/^{word} //p'"
        ))?;
        let numbers: Vec<u32> = text.lines().flat_map(str::parse).collect();
        let follows = |two: &[u32]| two[1] == two[0] + 1;
        ensure!(
            numbers[0] > 1 && numbers.windows(2).all(follows),
            "{word}: {numbers:?}"
        );
    }
    Ok(())
}

fn reboot(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    cluster.with_trust()?;
    install(node1, "PMIG_DRAIN_TO=node2\n")?;
    install(node2, "")?;
    let workload = Workload::launch(
        node1,
        "worker_threads",
        &format!(
            "systemd-run --quiet --property StandardOutput=append:LOG --property StandardError=append:LOG \\
            {PROGRAMS}/worker_threads LOG foreground=1"
        ),
    )?;
    node1.put("/srv/talker.py", TALKER.as_bytes(), 0o644)?;
    node1.run_ok(
        "systemd-run --quiet --unit run-talker --property PrivateTmp=yes --property ProtectSystem=strict \
        --property ProtectHome=yes --property PrivateDevices=yes --property ProtectKernelTunables=yes \
        --property PrivateNetwork=yes --property PrivateIPC=yes --property PrivatePIDs=yes \
        --property ProtectControlGroupsEx=private \
        python3 /srv/talker.py",
    )?;
    node1.wait_until(30, "journalctl -q -t python3 | grep -q 'native 5'")?;
    let logs = |node: &Guest| {
        let output = node
            .run("journalctl -u pmig-agent | head -50; journalctl -t python3 -t talker.py | tail");
        output.map(|output| output.to_string()).unwrap_or_default()
    };
    node1
        .run_ok("pmigctl explain --to node2 $(pgrep -f '[t]alker.py')")
        .with_context(|| logs(node2))?;
    workload.wait_for_beat(node1)?;
    node1.reboot_wait()?;
    // Who has started it may have been counted as well, so it is looked for by its number.
    ensure!(
        workload.processes(node1)?.is_empty() && workload.processes(node2)? == [workload.pid],
        "it is not in node2 alone\n{}",
        node2.run("journalctl -u pmig-agent")?
    );
    workload.wait_for_beat(node2)?;
    workload.finish(node2)?;
    hears(node2).with_context(|| logs(node2))?;
    node2.run_ok("pkill -f '[t]alker.py'")?;
    Ok(())
}
