// SPDX-License-Identifier: GPL-2.0
//! Slows the clocks of emulated guests, by running QEMU under libfaketime.
//!
//! That makes their timer interrupts rarer. At the normal rate, five guests with the debug kernel make almost no progress on two cores.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;

use crate::accel::Accel;

const VARIABLE: &str = "PMIG_CLOCK_SLOWDOWN";

const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// Applies the factor in `PMIG_CLOCK_SLOWDOWN`. With KVM or `-icount`, a guest's time is not that of QEMU's process.
pub(crate) fn slow_down(qemu: &mut Command, accel: Accel) -> Result<()> {
    let Ok(factor) = std::env::var(VARIABLE) else {
        return Ok(());
    };
    let factor: u32 = factor
        .parse()
        .with_context(|| format!("{VARIABLE}={factor} is not a whole number"))?;
    if factor > 1 && matches!(accel, Accel::Tcg | Accel::RoundRobin) {
        ensure!(
            Path::new(LIBRARY).exists(),
            "{VARIABLE} needs the package libfaketime"
        );
        qemu.env("LD_PRELOAD", LIBRARY)
            .env("FAKETIME", format!("+0 x{}", 1.0 / f64::from(factor)))
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "0");
    }
    Ok(())
}

/// Removes the files that libfaketime would leave when this QEMU is killed, if it has any.
pub(crate) fn clean_up(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
    }
}
