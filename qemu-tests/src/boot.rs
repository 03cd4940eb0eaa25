// SPDX-License-Identifier: GPL-2.0
//! Which kernel a guest boots, and through which firmware.

use anyhow::ensure;
use anyhow::Result;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The name of the kernel that `scripts/setup` has chosen.
pub const NEWEST_KERNEL: &str = "newest";

/// Debian 13's own kernel, which guests boot unless a test or the run chooses another.
pub const STOCK_KERNEL: &str = "6.12-cloud";

/// How a guest boots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Boot {
    /// QEMU loads the rig's kernel.
    Newest,
    /// It loads the one of this name in `target/pmig/kernels`.
    Other(String),
    /// OVMF with Secure Boot, shim and GRUB load the rig's kernel.
    Secure,
}

impl Boot {
    /// Boots the kernel with this name.
    pub fn kernel(name: &str) -> Self {
        match name {
            NEWEST_KERNEL => Self::Newest,
            other => Self::Other(other.to_owned()),
        }
    }
}

/// Returns QEMU's arguments for Secure Boot. The directory `own` is copied from `firmware` once, and keeps the EFI variables.
pub(crate) fn secure_boot(
    firmware: &Path,
    own: &Path,
    [kernel, initrd]: [&Path; 2],
    line: &str,
) -> Result<Vec<String>> {
    if !own.exists() {
        ensure!(Command::new("cp")
            .arg("-a")
            .args([firmware, own])
            .status()?
            .success());
    }
    fs::copy(kernel, own.join("esp/vmlinuz"))?;
    fs::copy(initrd, own.join("esp/initrd"))?;
    fs::create_dir_all(own.join("esp/EFI/debian"))?;
    fs::write(
        own.join("esp/EFI/debian/grub.cfg"),
        format!("linux /vmlinuz {line}\ninitrd /initrd\nboot\n"),
    )?;
    let own = own.display();
    Ok([
        "-global",
        "driver=cfi.pflash01,property=secure,value=on",
        "-drive",
        &format!("if=pflash,format=raw,readonly=on,file={own}/OVMF_CODE_4M.secboot.fd"),
        "-drive",
        &format!("if=pflash,format=raw,file={own}/OVMF_VARS_4M.ms.fd"),
        "-drive",
        &format!("if=none,id=esp,format=raw,readonly=on,file=fat:{own}/esp"),
        "-device",
        "virtio-blk-pci,drive=esp,bootindex=0,addr=0x10",
    ]
    .map(str::to_owned)
    .into())
}
