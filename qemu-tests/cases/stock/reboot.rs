// SPDX-License-Identifier: GPL-2.0

//! `pmigctl reboot`.

use qemu_tests::boot::STOCK_KERNEL;
use qemu_tests::rig::Rig;
use qemu_tests::scenario::play;
use qemu_tests::Case;
use qemu_tests::Cluster;
use std::fs;

fn case(name: &str, arguments: &str) -> Case {
    let script = format!("stock_reboot.py {arguments}");
    let body = move |cluster: &Cluster| {
        // What `--kexec` loads.
        let boot = Rig::find()?
            .products()
            .join("kernels")
            .join(STOCK_KERNEL)
            .join("boot");
        for (from, to) in [
            ("image/vmlinuz", "vmlinuz"),
            ("initramfs.cpio", "initramfs.cpio"),
        ] {
            fs::copy(boot.join(from), cluster.shared().join(to))?;
        }
        play(cluster, &cluster.stock_servers()?, &script).map(drop)
    };
    let case = Case::new(name, body).stock();
    case.kernels(&[STOCK_KERNEL]).spoils().timeout(1200)
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        case(
            "reboot_keeps_a_service: redis, with a client that stays connected",
            "one_service",
        ),
        case(
            "reboot_keeps_jobs: from within tmux, by kexec, and by systemctl",
            "jobs",
        ),
        case("reboot_keeps_what_a_drain_saves: PMIG_DRAIN_CHECKPOINT, with connections", "drained"),
case(
            "reboot_falls_back: resets, a full disk, damage and a missing module",
            "failures",
        )
        .timeout(2400),
        case(
            "reboot_keeps_a_server: a site, PostgreSQL, Postfix, supervisor, Compose, Incus, cron and tmux",
            "server",
        )
        .census_guest()
        .memory_mib(2048)
        .timeout(3600),
        case("reboot_keeps_docker: Compose and a published port, also after a damaged checkpoint", "docker").timeout(2400),
case(
            "reboot_keeps_podman: with its address and its files, also after a damaged checkpoint",
            "podman",
        )
        .timeout(2400),
        case(
            "reboot_waits: the longest wait of a client, beside that of systemctl reboot",
            "waits 30 300",
        )
        .memory_mib(2048)
        .timeout(3600)
        .thorough(),
    ]
}
