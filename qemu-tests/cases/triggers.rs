// SPDX-License-Identifier: GPL-2.0
//! Units that systemd starts, or runs hooks for, because of other units; and what else belongs to a host and not to its work.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::boot::NEWEST_KERNEL;
use qemu_tests::extent::is_thorough;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use serde_json::Value;

use crate::cases::drain::install;
use crate::cases::refusals::exit;
use crate::cases::refusals::refuses_to;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "triggered_service_is_refused: a service that would be started again is refused, its hooks run once at its end, the host's daemons stay",
            triggers,
        )
        .systemd()
        .timeout(300).shares_agents(),
        Case::new(
            "service_hooks_run_once: hooks run once if a move fails, if the job ends during one, and if it fails after one",
            |cluster| hooks(cluster, true),
        )
        .thorough()
        .systemd()
        .timeout(600),
        Case::new(
            "exec_stop_post_runs_once: on the host where the service ends",
            |cluster| hooks(cluster, false),
        )
        .systemd()
        .timeout(600),
        Case::new(
            "restarting_user_service_is_refused: a service that a user's systemd would restart is refused where that does not run",
            user_service,
        )
        .thorough()
        .systemd()
        .timeout(300),
        Case::new(
            "packages_keep_enabled_units: a package that comes back has its units as they were",
            reinstalled,
        )
        .thorough()
        .systemd()
        .spoils()
        .timeout(600),
        Case::new(
            "podman_drains_at_shutdown: a container is drained when its host reboots, also if its name begins the ID of another",
            shutdown,
        )
        .thorough()
        .systemd()
        .spoils()
        .timeout(900),
        Case::new("leased_addresses_stay: only permanent addresses move by themselves", leases).shares_agents(),
        Case::new("tls_keys_are_renewed: TLS keys are renewed while memory is sent", rekey).kernels(&[NEWEST_KERNEL]).timeout(240).thorough(),
    ]
}

/// A job that succeeds at `SIGUSR1` and fails at `SIGUSR2`, with hooks that leave a line each, and units that start it.
const UNITS: &str = r#"cd /run/systemd/system; : >/run/hooks; mkdir -p /run/spool/work
cat >job.service <<'END'
[Unit]
OnSuccess=hook@success.service
OnFailure=hook@failure.service
[Service]
ExecStart=/bin/bash -c 'trap "exit 0" USR1; trap "exit 3" USR2; sleep infinity & wait'
ExecStopPost=/bin/sh -c 'echo post $$SERVICE_RESULT >>/run/hooks'
END
printf '[Service]\nType=oneshot\nExecStart=/bin/sh -c "echo %%i >>/run/hooks"\n' >hook@.service
printf '[Path]\nDirectoryNotEmpty=/run/spool\n' >job.path
printf '[Timer]\nOnUnitInactiveSec=1s\n' >job.timer
printf '[Unit]\nUpholds=job.service\n' >job.target
"#;
/// A generator that holds up the reloads of a pause: on the source the one that hides the hooks, and on the destination the one
/// that removes the placeholder's settings.
const HOLD_RELOADS: &str = r#"mkdir -p /run/systemd/system-generators; cd /run/systemd/system-generators; : >/run/reload-waits
cat >hold <<'END'
#!/bin/sh
own=/run/systemd/system/job.service.d/zz-pmig.conf
case $(cat $own 2>/dev/null) in
*placeholder*) exit ;;
*triggering*) ;;
'') [ $(hostname) = node2 ] && pgrep --cgroup /system.slice/job.service -x bash || exit 0 ;;
*) exit ;;
esac
: >/run/reload-is-held
while [ -e /run/reload-waits ]; do sleep 0.1; done
END
chmod +x hold"#;
const TRIGGERS: &str = "job.path job.timer job.target";
const MIGRATE: &str = "migrate --json job.service node2";

fn add_units(guest: &Guest, more: &str) -> Result<()> {
    let script = format!("{UNITS}{more}\nsystemctl daemon-reload");
    guest.run_ok_within(60, &script).map(drop)
}

/// systemd forgets idle units by itself.
fn remove_units(cluster: &Cluster) -> Result<()> {
    for guest in cluster.guests() {
        guest.run_ok("systemctl reset-failed; cd /run; rm -r hooks spool systemd/system/job.* systemd/system/hook@.service")?;
    }
    Ok(())
}

/// Starts these units, and waits until the job has set its traps.
fn start_job(guest: &Guest, units: &str) -> Result<()> {
    guest.run_ok_within(60, &format!("systemctl start {units}"))?;
    guest.wait_until(30, "pgrep --cgroup /system.slice/job.service -x sleep")
}

fn signal_job(guest: &Guest, signal: &str) -> Result<()> {
    let script = format!("systemctl kill --kill-whom main --signal {signal} job.service");
    guest.run_ok(&script).map(drop)
}

/// When the job is in this `state` with its own settings and no hook is queued, exactly these hooks have run.
fn ensure_hooks(guest: &Guest, state: &str, expected: &str) -> Result<()> {
    let settled = format!(
        "[ ! -e /run/systemd/system/job.service.d/zz-pmig.conf ] && [ $(systemctl is-active job.service) = {state} ] &&
        [ -z \"$(systemctl list-jobs --no-legend 'hook@*')\" ]"
    );
    let check = || {
        guest.wait_until(60, &settled)?;
        let found = guest.run_ok("cat /run/hooks")?;
        ensure!(found == expected, "hooks: {found:?}, not {expected:?}");
        Ok(())
    };
    check().with_context(|| {
        let log = guest.run("journalctl -b -u job.service | tail -30");
        format!(
            "{}: {}",
            guest.name(),
            log.map(|log| log.text()).unwrap_or_default()
        )
    })
}

fn triggers(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    add_units(node1, "sed -i '1a SuccessAction=poweroff' job.service")?;
    add_units(node2, "")?;
    start_job(node1, &format!("{TRIGGERS} dbus ssh systemd-logind"))?;

    let output = agents.pmigctl(0, "drain --json --system --dry-run --to node2")?;
    let plan: Value = serde_json::from_str(&output.text()).with_context(|| format!("{output}"))?;
    let services = "job systemd-journald systemd-logind dbus ssh";
    let mains = node1.run_ok(&format!(
        "systemctl show --value --property MainPID {services}"
    ))?;
    let item = |pid: &str| {
        let pid: u32 = pid.parse().ok()?;
        plan["processes"]
            .as_array()?
            .iter()
            .find(|item| item["pid"] == pid)
    };
    let items: Vec<&Value> = mains.split_whitespace().filter_map(item).collect();
    let outcomes: Vec<&str> = items
        .iter()
        .filter_map(|item| item["outcome"].as_str())
        .collect();
    ensure!(
        outcomes
            == [
                "refused",
                "left-alone",
                "left-alone",
                "left-alone",
                "left-alone"
            ],
        "{services}: {items:#?}"
    );
    let obstacles = items[0]["obstacles"].as_array().context("no obstacles")?;
    for unit in TRIGGERS.split(' ') {
        let names_it = |one: &Value| one["code"] == "service-triggered" && one["object"] == unit;
        // Timers and paths move with the service.
        ensure!(
            obstacles.iter().any(names_it) == (unit == "job.target"),
            "{unit}: {obstacles:#?}"
        );
    }
    refuses_to(&agents, MIGRATE, "service-triggered")?;

    node1.run_ok("systemctl stop --job-mode=ignore-requirements job.target ssh")?;
    let output = agents.pmigctl(0, MIGRATE)?;
    ensure!(output.success(), "{output}");
    ensure_hooks(node2, "active", "")?;
    node1.run_ok("! systemctl is-active job.path job.timer")?;
    node2.run_ok("systemctl is-active job.path && systemctl is-active job.timer && systemctl stop job.path job.timer")?;
    // The unit has come with its hooks.
    node2.run_ok("systemctl show -p SuccessAction job | grep poweroff && sed -i /SuccessAction/d /run/systemd/system/job.service && systemctl daemon-reload")?;
    signal_job(node2, "USR1")?;
    ensure_hooks(node2, "inactive", "post success\nsuccess")?;
    ensure_hooks(node1, "inactive", "")?;
    remove_units(cluster)
}

/// The service has `ExecStopPost=`, and `OnSuccess=` and `OnFailure=` if it `starts_units`.
fn hooks(cluster: &Cluster, starts_units: bool) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let restart = |index, options: &[&str]| {
        agents.stop(index)?;
        agents.start_with(index, options)
    };
    let ran = |result: &str, unit: &str| match starts_units {
        true => format!("post {result}\n{unit}"),
        false => format!("post {result}"),
    };
    for guest in [node1, node2] {
        add_units(
            guest,
            if starts_units {
                ""
            } else {
                "sed -i /^On/d job.service"
            },
        )?;
    }
    start_job(node1, "job.service")?;

    // The destination gives up, and ends the service that has waited there.
    restart(1, &["--fault", "destination:rebuild:end:error"])?;
    let output = agents.pmigctl(0, MIGRATE)?;
    ensure!(output.code == Some(exit::STILL_HERE), "{output}");
    ensure_hooks(node2, "inactive", "")?;
    ensure_hooks(node1, "active", "")?;

    // The job ends when the destination waits for it already.
    restart(0, &["--fault", "source:freeze:delay=15000"])?;
    let migration = agents.spawn(0, MIGRATE)?;
    node2.wait_until(60, "systemctl --quiet is-active job.service")?;
    signal_job(node1, "USR1")?;
    let output = migration.wait(Duration::from_secs(120))?;
    ensure!(!output.success(), "{output}");
    ensure_hooks(node1, "inactive", &ran("success", "success"))?;
    ensure_hooks(node2, "inactive", "")?;

    node1.run_ok(": >/run/hooks")?;
    start_job(node1, "job.service")?;
    cluster.in_each_guest(|_, guest| guest.run_ok(HOLD_RELOADS))?;
    let main = node1.run_ok("systemctl show -p MainPID --value job.service")?;
    let migration = agents.spawn(0, MIGRATE)?;
    // The job resumes, and fails, while systemd is still reloading.
    node2.wait_until(60, "test -e /run/reload-is-held")?;
    node2.run_ok(&format!("kill -USR2 {main}"))?;
    node2.wait_until(30, &format!("grep -q ^State:.Z /proc/{main}/status"))?;
    let release = "rm -r /run/systemd/system-generators/hold /run/reload-*";
    cluster.in_each_guest(|_, guest| guest.run_ok(release))?;
    let output = migration.wait(Duration::from_secs(120))?;
    ensure!(output.success(), "{output}");
    ensure_hooks(node2, "failed", &ran("exit-code", "failure"))?;
    ensure_hooks(node1, "inactive", "")?;

    // The unit is taken there.
    let output = agents.pmigctl(0, "set-aside --take-back job.service")?;
    ensure!(output.success(), "{output}");
    for guest in [node1, node2] {
        start_job(guest, "job.service")?;
    }
    refuses_to(&agents, MIGRATE, "service-unavailable")?;
    let last = if starts_units {
        "success"
    } else {
        "post success"
    };
    for guest in [node1, node2] {
        guest.run_ok("systemctl stop job.service")?;
        guest.wait_until(30, &format!("tail -n 1 /run/hooks | grep -qx '{last}'"))?;
    }
    remove_units(cluster)
}

fn user_service(cluster: &Cluster) -> Result<()> {
    const AS_USER: &str =
        "setpriv --reuid user --regid user --init-groups env XDG_RUNTIME_DIR=/run/user/1000";
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    node1.run_ok_within(120, "systemctl start user@1000.service")?;
    let start = |restart: &str| {
        node1.run_ok(&format!(
            "{AS_USER} systemd-run --user --quiet --unit {restart} --service-type exec --property Restart={restart} sleep infinity
            {AS_USER} systemctl --user show --value --property MainPID {restart}"
        ))
    };
    let output = agents.pmigctl(0, &format!("explain {}", start("no")?))?;
    ensure!(output.success(), "{output}");
    let migrate = format!("migrate --json {} node2", start("always")?);
    refuses_to(&agents, &migrate, "service-condition")?;
    node1.run_ok_within(120, "systemctl stop user@1000.service")?;
    Ok(())
}

fn reinstalled(cluster: &Cluster) -> Result<()> {
    const AGAIN: &str = "dpkg --remove pmig && ! pgrep pmigctl && dpkg --force-confold --install /pmig/packages/pmig_*.deb";
    const STATES: &str =
        "systemctl is-enabled pmig-agent pmig-drain; systemctl is-active pmig-agent";
    let node1 = cluster.guest(0);
    cluster.with_trust()?;
    install(node1, "")?;
    node1.run_ok_within(120, AGAIN)?;
    let states = node1.run(STATES)?.text();
    ensure!(states == "enabled\nenabled\nactive", "{states}");
    node1.run_ok_within(120, &format!("systemctl disable pmig-drain && {AGAIN}"))?;
    let states = node1.run(STATES)?.text();
    ensure!(states == "enabled\ndisabled\nactive", "{states}");
    Ok(())
}

fn shutdown(cluster: &Cluster) -> Result<()> {
    const PROGRAM: &str = "--network none localhost/sleeper /busybox sleep 1d";
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    cluster.with_trust()?;
    install(node1, "PMIG_DRAIN_TO=node2\n")?;
    install(node2, "")?;
    node1.run_ok_within(
        120,
        "tar -C /usr/bin -c busybox | podman import --quiet - localhost/sleeper && podman save --quiet --output /shared/sleeper.tar sleeper",
    )?;
    node2.run_ok_within(
        120,
        "podman load --quiet --input /shared/sleeper.tar && rm /shared/sleeper.tar",
    )?;
    let other = node2.run_ok_within(120, &format!("podman create {PROGRAM}"))?;
    let name = other.get(..2).context("no ID")?;
    // As from a login: below a service, such as the runner, podman gives its monitor no scope of its own.
    let run = format!(
        "env -u INVOCATION_ID podman run --detach --name {name} --restart always {PROGRAM}"
    );
    let id = node1.run_ok_within(120, &run)?;
    let ordered = node1.run_ok("systemctl show --value --property After pmig-drain.service")?;
    for unit in ["libpod-conmon", "libpod"] {
        ensure!(ordered.contains(&format!("{unit}-{id}.scope")), "{ordered}");
    }
    node1.reboot_wait()?;
    let running = node2.run_ok_within(60, "podman ps --no-trunc --format '{{.ID}} {{.Names}}'")?;
    ensure!(
        running == format!("{id} {name}"),
        "there runs `{running}`\n{}",
        node2.run("journalctl -u pmig-agent")?
    );
    let left = node1.run_ok_within(60, "podman ps --all --format '{{.Command}}'")?;
    ensure!(left == "/moved-by-pmig", "the first host still has {left}");
    Ok(())
}

fn leases(cluster: &Cluster) -> Result<()> {
    /// With a lifetime in seconds, as a DHCP client sets it, or without.
    const ADDRESSES: [(&str, &str, &str); 4] = [
        ("fd77::a", "128 nodad", "3600"),
        ("fd77::b", "128 nodad", "forever"),
        ("10.77.0.201", "24", "3600"),
        ("10.77.0.202", "24", "forever"),
    ];
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let mut program = String::from("import socket, signal; all = [");
    for (address, prefix, life) in ADDRESSES {
        node1.run_ok(&format!(
            "ip address add {address}/{prefix} dev eth0 valid_lft {life} preferred_lft {life}"
        ))?;
        let family = if address.contains(':') {
            "AF_INET6"
        } else {
            "AF_INET"
        };
        program += &format!("socket.create_server(('{address}', 7001), family=socket.{family}), ");
    }
    let pid = node1.start(
        &format!("python3 -c \"{program}]; signal.pause()\""),
        "/dev/null",
    )?;
    node1.wait_until(30, "[ $(ss -Htln sport = 7001 | wc -l) = 4 ]")?;
    let output = agents.pmigctl(0, &format!("explain --json {pid}"))?;
    node1.run_ok(&format!("kill {pid}"))?;
    for (address, prefix, _) in ADDRESSES {
        node1.run_ok(&format!("ip address del {address}/{prefix} dev eth0"))?;
    }
    let report: Value =
        serde_json::from_str(&output.text()).with_context(|| format!("{output}"))?;
    let obstacles = report["obstacles"].as_array().context("no obstacles")?;
    let moving = obstacles
        .iter()
        .filter(|one| one["code"] == "address-moves");
    let mut moving: Vec<&str> = moving.filter_map(|one| one["object"].as_str()).collect();
    moving.sort_unstable();
    ensure!(moving == ["10.77.0.202", "fd77::b"], "{output}");
    Ok(())
}

/// The module receives the pages of a frozen process, the agent those of a pre-copy. kTLS of 6.12 cannot rekey.
fn rekey(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let renewed = |index: usize, direction: &str| -> Result<u64> {
        let script = format!(
            "modprobe tls; awk '/^Tls{direction}RekeyOk/ {{ print $2 }}' /proc/net/tls_stat"
        );
        Ok(cluster.guest(index).run_ok(&script)?.parse()?)
    };
    let workload = Workload::start(cluster.guest(0), "anon_memory large=36")?;
    let moves = [(0, 1, "stop-and-copy"), (1, 0, "pre-copy")];
    let count: usize = if is_thorough() { 2 } else { 1 };
    for (from, to, strategy) in moves.into_iter().take(count) {
        let before = (renewed(from, "Tx")?, renewed(to, "Rx")?);
        let (pid, host) = (workload.pid, cluster.guest(to).name());
        let output = agents.pmigctl(
            from,
            &format!("migrate --streams 1 --strategy {strategy} {pid} {host}"),
        )?;
        ensure!(output.success(), "{output}");
        let count = (
            renewed(from, "Tx")? - before.0,
            renewed(to, "Rx")? - before.1,
        );
        ensure!(
            count.0 > 0 && count.0 == count.1,
            "{strategy}: {count:?} keys were renewed\n{output}"
        );
        workload.wait_for_beat(cluster.guest(to))?;
    }
    workload.finish(cluster.guest(count % 2)).map(drop)
}
