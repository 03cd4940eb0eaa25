// SPDX-License-Identifier: GPL-2.0
//! Other builds of pmig than the usual one, which scripts/lib/releases.sh makes.

use crate::cases::home::play;
use crate::cases::upgrades::OLDEST;
use crate::cases::workload::agents;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS as WORKLOADS;
use anyhow::anyhow;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::boot::Boot;
use qemu_tests::boot::NEWEST_KERNEL;
use qemu_tests::case::skip;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use qemu_tests::Need;
use std::thread;
use std::time::Duration;
use std::time::Instant;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        with_previous(
            "upgrade_keeps_ties_home_first: a job that is away goes on while both hosts are upgraded, and comes home",
            |cluster| play(cluster, "home_upgrade.py away 0"),
        ),
        with_previous(
            "upgrade_keeps_ties_home_last: a job that is away goes on if its home node is upgraded last",
            |cluster| play(cluster, "home_upgrade.py away 1"),
        ),
        with_previous(
            "upgrade_keeps_checkpoints: the series of the previous release are restored, and its schedules go on",
            |cluster| play(cluster, "home_upgrade.py checkpoints"),
        ),
        with_previous(
            "oldest_series_restores_checkpoints: what the previous release has saved on 7.3 goes on with 6.12",
            restore_on_the_first,
        )
        .kernels(&[OLDEST, NEWEST_KERNEL]),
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

/// A case that begins with the programs and the module of the previous release on all guests.
fn with_previous(name: &str, body: fn(&Cluster) -> Result<()>) -> Case {
    Case::new(name, move |cluster: &Cluster| {
        if cluster.guest(0).has_debug_kernel()? {
            return skip("the module of the previous release is built for the stock kernel");
        }
        let run = |script: &str| cluster.in_each_guest(|_, guest| guest.run_ok(script));
        run(&format!("{WORKLOADS}/install_release.sh /pmig/previous"))?;
        body(cluster)?;
        run(&format!("umount --lazy {TOOL}")).map(drop)
    })
    .needs(Need::PreviousRelease)
    .timeout(300)
}

fn restore_on_the_first(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (to, from) = (cluster.guest(0), cluster.guest(1));
    agents.stop(0)?;
    to.run_ok(&format!("{WORKLOADS}/install_release.sh /pmig"))?;
    agents.start(0)?;
    let version = format!("{TOOL} --version");
    ensure!(from.run_ok(&version)? != to.run_ok(&version)?);
    for program in [
        "cpu_registers",
        "process_tree",
        "interval_timers",
        "event_fds",
    ] {
        let workload = Workload::start(from, program)?;
        let file = format!("/shared/{program}.pmig");
        from.run_ok(&format!("{TOOL} checkpoint --stop {} {file}", workload.pid))?;
        to.run_ok(&format!("{TOOL} restore --detach {file}"))?;
        workload.wait_for_beat(to)?;
        workload.finish(to)?;
    }
    Ok(())
}

fn dkms(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    if !node2.run("test -d /pmig/dkms")?.success() {
        return skip("DKMS has not built it");
    }
    node2.run_ok("insmod /pmig/dkms/pmig.ko*")?;
    travel_with(cluster, &agents(cluster)?, "process_tree", &[1, 0])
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
    travel_with(cluster, &agents(cluster)?, "process_tree", &[1, 0])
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
