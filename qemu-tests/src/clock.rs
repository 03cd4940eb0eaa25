// SPDX-License-Identifier: GPL-2.0
//! Slows the clocks of emulated guests, by running QEMU under libfaketime.
//!
//! That makes their timer interrupts rarer. At the normal rate, five guests with the debug kernel make almost no progress on two cores.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;

use crate::accel::Accel;
use crate::cluster::Mode;

const VARIABLE: &str = "PMIG_CLOCK_SLOWDOWN";

const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// At the normal rate, timer ticks and idle daemons take a third of a stock server's CPU.
const STOCK_FACTOR: u32 = 5;

/// Applies the factor in `PMIG_CLOCK_SLOWDOWN`, or that of `mode`. With KVM or `-icount`, a guest's time is not that of QEMU's process.
pub(crate) fn slow_down(qemu: &mut Command, accel: Accel, mode: Mode) -> Result<()> {
    let factor: u32 = match std::env::var(VARIABLE) {
        Ok(factor) => factor
            .parse()
            .with_context(|| format!("{VARIABLE}={factor} is not a whole number"))?,
        Err(_) if mode == Mode::Stock => STOCK_FACTOR,
        Err(_) => 1,
    };
    if factor > 1 && matches!(accel, Accel::Tcg | Accel::RoundRobin) {
        ensure!(
            Path::new(LIBRARY).exists(),
            "{VARIABLE} needs the package libfaketime"
        );
        // A guest that starts later must be as far behind as the others, or pmig would refuse with `clock-skew`.
        static FIRST_START: OnceLock<Instant> = OnceLock::new();
        let elapsed = FIRST_START.get_or_init(Instant::now).elapsed();
        let lag = (elapsed - elapsed / factor).as_secs();
        qemu.env("LD_PRELOAD", LIBRARY)
            .env("FAKETIME", format!("-{lag} x{}", 1.0 / f64::from(factor)))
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
