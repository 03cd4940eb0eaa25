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
        let rig = Rig::find()?;
        for (from, to) in [
            (rig.kernel().to_owned(), "vmlinuz"),
            (rig.initramfs(), "initramfs.cpio"),
            (rig.products().join("pmig.ko"), "pmig.ko"),
        ] {
            fs::copy(from, cluster.shared().join(to))?;
        }
        play(cluster, &cluster.stock_servers()?, &script).map(drop)
    };
    let case = Case::new(name, body).stock();
    case.kernels(&[STOCK_KERNEL]).spoils().timeout(1200)
}

fn server(name: &str, scenario: &str) -> Case {
    let case = case(name, scenario).census_guest();
    case.memory_mib(2048).timeout(3600)
}

pub(super) fn cases() -> Vec<Case> {
    let keeps = |what: &str, scenario| case(&format!("reboot_keeps_{what}"), scenario);
    vec![
        keeps(
            "a_service: redis, with a client that stays connected",
            "one_service",
        ),
        keeps("jobs: from within tmux, by kexec, and by systemctl", "jobs"),
        keeps(
            "what_a_drain_saves: PMIG_DRAIN_CHECKPOINT, with connections",
            "drained",
        ),
        keeps(
            "a_compose_unit: it runs `docker compose up` in the foreground",
            "compose_unit",
        ),
        keeps("lxc: a container that starts at boot", "lxc"),
        keeps(
            "docker: Compose and a published port, also after a damaged checkpoint",
            "docker",
        )
        .timeout(2400),
        keeps(
            "podman: with its address and its files, also after a damaged checkpoint",
            "podman",
        )
        .timeout(2400),
        server(
            "reboot_keeps_a_server: from 6.12 to 7.3 by firmware, then without the module",
            "server",
        ),
        server(
            "reboot_keeps_a_server: from 6.12 to 7.3 by kexec",
            "server_by_kexec",
        ),
        case("reboot_tells_what_a_shutdown_has_not_kept", "shutdown"),
        case("reboot_falls_back: an address is gone", "changed_address"),
        case(
            "reboot_falls_back: resets, a full disk, damage and a missing module",
            "failures",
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
