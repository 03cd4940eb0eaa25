// SPDX-License-Identifier: GPL-2.0
//! Other builds of pmig than the usual one, which scripts/lib/releases.sh makes.

use crate::cases::home::play;
use crate::cases::strategies::STRATEGIES;
use crate::cases::triggers::rekey;
use crate::cases::upgrades::OLDEST;
use crate::cases::workload::agents;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS as WORKLOADS;
use anyhow::anyhow;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::boot::Boot;
use qemu_tests::boot::NEWEST_KERNEL;
use qemu_tests::case::skip;
use qemu_tests::extent::some_of;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use qemu_tests::Need;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// Where guests see the programs and the modules of earlier releases.
const PREVIOUS_RELEASE: &str = "/pmig/previous";
const FIRST_RELEASE: &str = "/pmig/0.2.0";

const PROGRAMS: [&str; 4] = ["t9_registers", "t2_tree", "f6_unix", "f13_events"];

pub(crate) fn cases() -> Vec<Case> {
    vec![
        with_previous(
            "previous_release_takes_processes: processes go to a host with the previous release, and come back",
            &[1],
            previous,
        ),
        with_previous(
            "previous_release_renews_keys: TLS keys are renewed while memory is sent to the previous release",
            &[1],
            rekey,
        )
        .kernels(&[NEWEST_KERNEL]),
        with_previous(
            "previous_release_takes_ties: a job with ties goes to a host with the previous release, and comes home",
            &[1],
            |cluster| play(cluster, "home_upgrade.py mixed"),
        ),
        with_previous(
            "previous_release_is_a_home_node: a job with ties leaves a host with the previous release, and comes home",
            &[0],
            |cluster| play(cluster, "home_upgrade.py mixed"),
        ),
        with_previous(
            "upgrade_keeps_ties_home_first: a job that is away goes on while both hosts are upgraded, and comes home",
            &[0, 1],
            |cluster| play(cluster, "home_upgrade.py away 0"),
        ),
        with_previous(
            "upgrade_keeps_ties_home_last: a job that is away goes on if its home node is upgraded last",
            &[0, 1],
            |cluster| play(cluster, "home_upgrade.py away 1"),
        ),
        with_previous(
            "upgrade_keeps_checkpoints: the series of the previous release are restored, and its schedules go on",
            &[0, 1],
            |cluster| play(cluster, "home_upgrade.py checkpoints"),
        ),
        with_previous(
            "oldest_series_restores_checkpoints: what the previous release has saved on 7.3 goes on with 6.12",
            &[1],
            restore_on_the_first,
        )
        .kernels(&[OLDEST, NEWEST_KERNEL]),
        with_first(
            "first_release_takes_processes: processes without ties go to a host with release 0.2.0, and come back",
            first,
        ),
        Case::new(
            "dkms_module_loads: the module that DKMS has built loads, and moves processes",
            dkms,
        )
        .kernels(&[NEWEST_KERNEL])
        .needs(Need::Packages)
        .needs(Need::Dkms)
        .thorough(),
        Case::new(
            "dkms_secure_boot: doctor names a rejected key, and after its enrolment processes move",
            secure_boot,
        )
        .kernels(&[NEWEST_KERNEL])
        .needs(Need::Packages)
        .needs(Need::Dkms)
        .thorough()
        .spoils()
        .timeout(900),
    ]
}

/// Runs `body` while the guests `hosts` have the programs and the module of `release`.
fn with_release(
    cluster: &Cluster,
    release: &str,
    hosts: &[usize],
    body: impl FnOnce(&Cluster) -> Result<()>,
) -> Result<()> {
    if cluster.guest(0).has_debug_kernel()? {
        return skip("the modules of earlier releases are built for the stock kernel");
    }
    let run = |script: &str| {
        cluster.in_each_guest(|index, guest| match hosts.contains(&index) {
            true => guest.run_ok(script).map(drop),
            false => Ok(()),
        })
    };
    run(&format!("{WORKLOADS}/install_release.sh {release}"))?;
    body(cluster)?;
    run(&format!("umount --lazy {TOOL}")).map(drop)
}

/// A case that begins with the previous release on the guests `hosts`.
pub(crate) fn with_previous(
    name: &str,
    hosts: &'static [usize],
    body: impl Fn(&Cluster) -> Result<()> + Send + Sync + 'static,
) -> Case {
    Case::new(name, move |cluster: &Cluster| {
        with_release(cluster, PREVIOUS_RELEASE, hosts, &body)
    })
    .needs(Need::PreviousRelease)
    .timeout(300)
}

/// A case in which the second guest has release 0.2.0.
pub(crate) fn with_first(name: &str, body: fn(&Cluster) -> Result<()>) -> Case {
    Case::new(name, move |cluster: &Cluster| {
        with_release(cluster, FIRST_RELEASE, &[1], body)
    })
    .needs(Need::FirstRelease)
    .kernels(&[NEWEST_KERNEL])
    .timeout(300)
}

/// Starts the agents, and checks that the two guests have different releases.
fn different_agents(cluster: &Cluster) -> Result<Agents<'_>> {
    let version = format!("{TOOL} --version");
    ensure!(cluster.guest(1).run_ok(&version)? != cluster.guest(0).run_ok(&version)?);
    let agents = agents(cluster)?;
    let told = agents.pmigctl(0, "doctor --peer node2")?;
    ensure!(
        told.text().contains("different versions of pmig.ko"),
        "{told}"
    );
    Ok(agents)
}

/// Migrates a program whose file an upgrade has replaced. Returns the report.
fn move_replaced_program(
    cluster: &Cluster,
    agents: &Agents<'_>,
    from: usize,
    to: usize,
) -> Result<String> {
    let source = cluster.guest(from);
    source.run_ok("cp /usr/bin/sleep /opt/replaced")?;
    let replaced = source.start("/opt/replaced 600", "/dev/null")?;
    source.wait_until(
        30,
        &format!("[ /proc/{replaced}/exe -ef /opt/replaced ] && rm /opt/replaced"),
    )?;
    let report = agents.migrate(from, replaced, to)?;
    cluster.guest(to).run_ok(&format!(
        "cmp /proc/{replaced}/exe /usr/bin/sleep && kill {replaced}"
    ))?;
    Ok(report)
}

/// Migrates several programs, and by each strategy, to the second guest and back.
fn round_trips(cluster: &Cluster, mut agents: Agents<'_>) -> Result<()> {
    for program in some_of(&PROGRAMS) {
        travel_with(cluster, &agents, program, &[1, 0])?;
    }
    for strategy in some_of(&STRATEGIES[1..]).into_iter().chain([STRATEGIES[0]]) {
        agents = agents.by(strategy);
        travel_with(cluster, &agents, "m1_anonymous_memory large=4", &[1, 0])?;
    }
    Ok(())
}

fn previous(cluster: &Cluster) -> Result<()> {
    let agents = different_agents(cluster)?;
    for (from, to) in [(0, 1), (1, 0)] {
        let report = move_replaced_program(cluster, &agents, from, to)?;
        ensure!(report.contains("\"private-copy\""), "{report}");
    }
    round_trips(cluster, agents)
}

fn restore_on_the_first(cluster: &Cluster) -> Result<()> {
    let _agents = different_agents(cluster)?;
    let (to, from) = (cluster.guest(0), cluster.guest(1));
    for program in ["t9_registers", "t2_tree", "t6_timers", "f13_events"] {
        let workload = Workload::start(from, program)?;
        let file = format!("/shared/{program}.pmig");
        from.run_ok(&format!("{TOOL} checkpoint --stop {} {file}", workload.pid))?;
        to.run_ok(&format!("{TOOL} restore --detach {file}"))?;
        workload.wait_for_beat(to)?;
        workload.finish(to)?;
    }
    Ok(())
}

fn first(cluster: &Cluster) -> Result<()> {
    let agents = different_agents(cluster)?;
    // It relays no ties.
    let node1 = cluster.guest(0);
    node1.start("sh -c 'sleep 7001 | sleep 7002'", "/dev/null")?;
    node1.wait_until(30, "[ $(pgrep -cfx 'sleep 700[12]') = 2 ]")?;
    let writer = node1.run_ok("pgrep -fx 'sleep 7001'")?;
    for verb in ["explain --to node2 PID", "migrate PID node2"] {
        let told = agents.pmigctl(0, &format!("--json {}", verb.replace("PID", &writer)))?;
        let is_refused = told.text().contains("\"pipe-outside\"") && !told.text().contains("tie-");
        ensure!(!told.success() && is_refused, "{told}");
    }
    node1.run_ok("pkill -fx 'sleep 700[12]'")?;
    // It takes no private copies, so a program that an upgrade has replaced is a ghost file.
    move_replaced_program(cluster, &agents, 0, 1)?;
    round_trips(cluster, agents)
}

fn dkms(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    if !node2.run("test -d /pmig/dkms")?.success() {
        return skip("DKMS has not built it");
    }
    node2.run_ok("insmod /pmig/dkms/pmig.ko*")?;
    travel_with(cluster, &agents(cluster)?, "t2_tree", &[1, 0])
}

/// Follows docs/kernels.md.
fn secure_boot(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    node2.reboot_into(Boot::Secure)?;
    node2.run_ok("mount -t efivarfs none /sys/firmware/efi/efivars && mount -t securityfs none /sys/kernel/security; dpkg -i /pmig/dkms/*.deb")?;
    ensure!(node2
        .run_ok("mokutil --sb-state")?
        .contains("SecureBoot enabled"));
    for (module, cause) in [
        ("", "none is installed"),
        ("/pmig/pmig.ko", "it is unsigned"),
        ("/pmig/dkms/pmig.ko*", "is not enrolled"),
    ] {
        if !module.is_empty() {
            node2.run_ok(&format!("to=/usr/lib/modules/$(uname -r)/updates; rm -rf $to && install -Dt $to {module} && depmod"))?;
        }
        let told = node2.run(&format!("! modprobe pmig && {TOOL} doctor"))?;
        ensure!(told.text().contains(cause), "{told}");
    }
    node2.run_ok("printf 'once\\nonce\\n' | mokutil --import /pmig/dkms/mok.pub")?;
    thread::scope(|scope| {
        let user = scope.spawn(|| enrol(node2));
        node2.reboot_into(Boot::Secure).and(
            user.join()
                .map_err(|_| anyhow!("the console's thread has panicked"))?,
        )
    })?;
    node2.run_ok("modprobe pmig && dmesg | grep -q 'Secure boot enabled'")?;
    travel_with(cluster, &agents(cluster)?, "t2_tree", &[1, 0])
}

/// Answers MokManager.
fn enrol(guest: &Guest) -> Result<()> {
    const SECOND: &str = "\x1b[B\r";
    let (mut seen, end) = (0, Instant::now() + Duration::from_secs(180));
    for (prompt, keys) in [
        ("Press any key", " "),
        ("Enroll hash from disk", SECOND),
        ("View key 0", SECOND),
        ("Yes", SECOND),
        ("Password", "once\r"),
        ("Reboot", "\r"),
    ] {
        seen += loop {
            if let Some(offset) = guest.console()[seen..].find(prompt) {
                break offset;
            }
            ensure!(Instant::now() < end, "the console does not say {prompt}");
            thread::sleep(Duration::from_millis(100));
        };
        guest.type_on_console(keys)?;
    }
    Ok(())
}
