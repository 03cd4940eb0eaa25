// SPDX-License-Identifier: GPL-2.0

//! Raw TCP streams: the floor for a migration, and the carrier of CRIU's images.

use std::thread;

use anyhow::anyhow;
use anyhow::Result;

use crate::shell::quote;
use crate::shell::Shell;

const PROGRAM: &str = "${PMIG_WORKLOADS:-/pmig/workloads}/bench_stream.py";
/// The port of that program.
const PORT: u16 = 28;

/// Runs the program with `arguments` on `to`, and then `client` on `from`. Returns the client's output once both have ended.
fn exchange(
    (from, client): (&dyn Shell, &str),
    (to, arguments): (&dyn Shell, &str),
) -> Result<String> {
    thread::scope(|scope| {
        let server = scope.spawn(|| to.execute(&format!("{PROGRAM} {arguments}")));
        let listens = format!(
            "timeout 60 sh -c 'until ss -Htln sport = :{PORT} | grep -q .; do sleep 0.05; done'"
        );
        let told = to.execute(&listens).and_then(|_| from.execute(client));
        let served = server
            .join()
            .map_err(|_| anyhow!("a thread has panicked"))?;
        told.and_then(|told| served.map(|_| told))
    })
}

/// Returns the seconds that `mib` MiB take from a buffer to a buffer.
pub(crate) fn time(from: &dyn Shell, to: &dyn Shell, mib: u32) -> Result<f64> {
    let send = format!("{PROGRAM} send {} {mib}", to.ip());
    Ok(exchange((from, &send), (to, "discard"))?.parse()?)
}

/// Returns by how many seconds the clock of `to` is ahead.
pub(crate) fn clock_offset(from: &dyn Shell, to: &dyn Shell) -> Result<f64> {
    let ask = format!("{PROGRAM} offset {}", to.ip());
    Ok(exchange((from, &ask), (to, "clock"))?.parse()?)
}

/// Runs `before`, copies `directory`, and runs `after` on the other host. The harness takes no part in between.
pub(crate) fn copy(
    (from, before): (&dyn Shell, &str),
    directory: &str,
    (to, after): (&dyn Shell, &str),
) -> Result<()> {
    let receive = format!("tar -C {directory} -xm || exit; exec </dev/null; {after}");
    let socket = format!("/dev/tcp/{}/{PORT}", to.ip());
    let send = format!("exec 9>{socket}; {{ {before}; }} 9>&-; tar -C {directory} -c . >&9");
    exchange((from, &send), (to, &format!("receive {}", quote(&receive)))).map(drop)
}
