// SPDX-License-Identifier: GPL-2.0

//! Runs kmemleak's scan in the guests that have it.

use std::time::Duration;

use anyhow::Result;

use crate::guest::Guest;

const CONTROL: &str = "/sys/kernel/debug/kmemleak";

/// A scan of all memory is slow under TCG.
const PATIENCE: Duration = Duration::from_secs(120);

/// Does not test for [`CONTROL`]: a debug kernel without that file must fail, not pass unscanned.
fn is_enabled(guest: &Guest) -> Result<bool> {
    Ok(guest.has_debug_kernel()? && !guest.run_ok("cat /proc/cmdline")?.contains("kmemleak=off"))
}

/// Stops the periodic scan, which would fall into some test.
pub fn prepare(guest: &Guest) -> Result<()> {
    if is_enabled(guest)? {
        guest.run_ok(&format!("echo scan=off >{CONTROL}"))?;
    }
    Ok(())
}

/// Returns the unreferenced objects with their backtraces, or `None` without kmemleak.
pub fn leaks(guest: &Guest) -> Result<Option<String>> {
    if !is_enabled(guest)? {
        return Ok(None);
    }
    // An object is reported once it is five seconds old, and two scans have found the same checksum.
    let script = format!("sleep 5; echo scan >{CONTROL}; echo scan >{CONTROL}; cat {CONTROL}");
    guest
        .command(["/bin/bash", "-ec", &script])
        .timeout(PATIENCE)
        .output_ok()
        .map(Some)
}
