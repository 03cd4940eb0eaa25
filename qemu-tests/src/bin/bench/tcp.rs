// SPDX-License-Identifier: GPL-2.0

//! Raw TCP streams: the floor for a migration, and the carrier of CRIU's images.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::command::Running;
use qemu_tests::Guest;

const PROGRAM: &str = "/pmig/workloads/bench_stream.py";
/// The port of that program.
const PORT: u16 = 28;
const PATIENCE: Duration = Duration::from_secs(600);

fn listen(guest: &Guest, arguments: &[&str]) -> Result<Running> {
    let mut running = guest.command([&[PROGRAM], arguments].concat()).spawn()?;
    running.wait_for_line("listening", PATIENCE)?;
    Ok(running)
}

/// Returns the seconds that `mib` MiB take from a buffer to a buffer.
pub(crate) fn time(from: &Guest, to: &Guest, mib: u32) -> Result<f64> {
    let _receiver = listen(to, &["discard"])?;
    let send = format!("{PROGRAM} send {} {mib}", to.address());
    Ok(from.run_ok_within(PATIENCE.as_secs(), &send)?.parse()?)
}

/// Runs `before`, copies `directory`, and runs `after` on the other guest. The harness takes no part in between.
pub(crate) fn copy(
    (from, before): (&Guest, &str),
    directory: &str,
    (to, after): (&Guest, &str),
) -> Result<()> {
    let receive = format!("tar -C {directory} -xm || exit; exec </dev/null; {after}");
    let receiver = listen(to, &["receive", &receive])?;
    let socket = format!("/dev/tcp/{}/{PORT}", to.address());
    let send = format!("exec 9>{socket}; {{ {before}; }} 9>&-; tar -C {directory} -c . >&9");
    from.run_ok_within(PATIENCE.as_secs(), &send)?;
    let received = receiver.wait(PATIENCE)?;
    ensure!(received.success(), "{received}");
    Ok(())
}
