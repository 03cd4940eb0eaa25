// SPDX-License-Identifier: GPL-2.0
//! Other builds of pmig than the usual one, which scripts/lib/releases.sh makes.

use crate::cases::strategies::STRATEGIES;
use crate::cases::workload::agents;
use crate::cases::workload::travel_with;
use anyhow::anyhow;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::boot::Boot;
use qemu_tests::boot::DEFAULT_KERNEL;
use qemu_tests::case::skip;
use qemu_tests::extent::some_of;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use qemu_tests::Need;
use std::thread;
use std::time::Duration;
use std::time::Instant;

const PROGRAMS: [&str; 4] = ["t9_registers", "t2_tree", "f6_unix", "f13_events"];

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "o16_previous: processes go to a host with the previous release, and come back",
            previous,
        )
        .kernels(&[DEFAULT_KERNEL])
        .needs(Need::PreviousRelease)
        .timeout(300),
        Case::new(
            "o19_dkms: the module that DKMS has built loads, and moves processes",
            dkms,
        )
        .kernels(&[DEFAULT_KERNEL])
        .needs(Need::Dkms)
        .thorough(),
        Case::new(
            "o19_dkms_secure_boot: doctor names a rejected key, and after its enrolment processes move",
            secure_boot,
        )
        .kernels(&[DEFAULT_KERNEL])
        .needs(Need::Dkms)
        .thorough()
        .spoils()
        .timeout(900),
    ]
}

/// Gives a guest the `pmigctl` and the module of the previous release.
pub(crate) fn install_previous(guest: &Guest) -> Result<()> {
    if guest.has_debug_kernel()? {
        return skip("the previous release's module is built for the stock kernel");
    }
    guest.run_ok(
        "mount --bind /pmig/previous/pmigctl /pmig/pmigctl && insmod /pmig/previous/pmig.ko",
    )?;
    Ok(())
}

fn previous(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    let version = format!("{TOOL} --version");
    install_previous(node2)?;
    ensure!(node2.run_ok(&version)? != cluster.guest(0).run_ok(&version)?);
    let mut agents = agents(cluster)?;
    let told = agents.pmigctl(0, "doctor --peer node2")?;
    ensure!(
        told.text().contains("different versions of pmig.ko"),
        "{told}"
    );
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
    node1.run_ok("cp /usr/bin/sleep /opt/replaced")?;
    let replaced = node1.start("/opt/replaced 600", "/dev/null")?;
    node1.wait_until(
        30,
        &format!("[ /proc/{replaced}/exe -ef /opt/replaced ] && rm /opt/replaced"),
    )?;
    agents.migrate(0, replaced, 1)?;
    node2.run_ok(&format!(
        "cmp /proc/{replaced}/exe /usr/bin/sleep && kill {replaced}"
    ))?;
    for program in some_of(&PROGRAMS) {
        travel_with(cluster, &agents, program, &[1, 0])?;
    }
    for strategy in some_of(&STRATEGIES[1..]).into_iter().chain([STRATEGIES[0]]) {
        agents = agents.by(strategy);
        travel_with(cluster, &agents, "m1_anonymous_memory large=4", &[1, 0])?;
    }
    agents.stop(1)?;
    node2.run_ok("umount --lazy /pmig/pmigctl").map(drop)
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
