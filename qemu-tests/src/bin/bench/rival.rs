// SPDX-License-Identifier: GPL-2.0

//! CRIU in the guests.

use std::path::Path;
use std::time::Duration;
use std::time::Instant;

use anyhow::bail;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Cluster;
use qemu_tests::Guest;

/// How its program is started: it comes with its own libraries.
const PROGRAM: &str = "LD_LIBRARY_PATH=/run/criu/usr/lib/x86_64-linux-gnu /run/criu/usr/sbin/criu";

/// How long one step may take, seconds.
const PATIENCE: u64 = 600;

/// Where its server of pages listens.
const PORT: u16 = 27;

/// What the destination does not answer yet, as nft says it.
const HELD: &str = "table ip criu";

fn address(guest: &Guest) -> String {
    guest.address().to_string()
}

/// Unpacks it in a guest.
pub(crate) fn unpack(guest: &Guest, archive: &Path) -> Result<()> {
    guest.put_file(archive, "/run/criu.tar", 0o600)?;
    guest.run_ok("mkdir -p /run/criu && tar -C /run/criu -xf /run/criu.tar && rm /run/criu.tar")?;
    Ok(())
}

/// The command that dumps and restores a process in the same guest, with its memory dumped before if it is done `twice`.
pub(crate) fn here(twice: bool) -> String {
    let run = |action: &str, place: &str, log: &str| {
        format!("{PROGRAM} {action} -D images/{place} -o {log} || {{ tail -n 20 images/{place}/{log} >&2; exit 1; }}")
    };
    let (first, more) = match twice {
        true => (
            run("pre-dump -t $PID --track-mem", "first", "log"),
            " --track-mem --prev-images-dir ../first",
        ),
        false => (String::new(), ""),
    };
    let dump = run(&format!("dump -t $PID{more}"), "last", "log");
    let restore = run("restore --restore-detached", "last", "restored");
    format!("rm -rf images; mkdir -p images/first images/last\n{first}\n{dump}\n{restore}")
}

/// How long the last dump took to freeze the process, seconds, as CRIU says itself.
pub(crate) fn freezing_time(guest: &Guest) -> Result<f64> {
    let bytes = guest.get("/run/images/last/stats-dump")?;
    // Two magic numbers and a length; then, by protobuf, field 1 holds the numbers of a dump, of which the first is that time.
    let [0x0a, _, 0x08, rest @ ..] = bytes.get(12..).context("no statistics")? else {
        bail!("the statistics of CRIU are not understood");
    };
    let mut time = 0u64;
    for (place, byte) in rest.iter().enumerate().take(9) {
        time |= u64::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            break;
        }
    }
    Ok(time as f64 / 1e6)
}

pub(crate) struct Criu;

impl Criu {
    /// Unpacks it in all guests.
    pub(crate) fn install(cluster: &Cluster, archive: &Path) -> Result<Self> {
        for guest in cluster.guests() {
            unpack(guest, archive)?;
        }
        Ok(Self)
    }

    pub(crate) fn version(&self, cluster: &Cluster) -> Result<String> {
        let told = cluster.guest(0).run_ok(&format!("{PROGRAM} --version"))?;
        let version = told.lines().find_map(|line| line.strip_prefix("Version: "));
        Ok(version
            .context("CRIU does not tell its version")?
            .to_owned())
    }

    /// Moves a process from the first guest to the second: by `pre-copy` after a dump of its memory while it runs, by `post-copy` without
    /// its memory, which comes when it is needed. Gives the time that it took to bring the images there, seconds, which does not count:
    /// they are in memory on both sides.
    ///
    /// The process may have connections of TCP at an address of its own. That moves by hand: it is gone before the dump, so that nobody is
    /// told meanwhile that there are no such connections, and on the other side it is silent until they are there.
    pub(crate) fn migrate(
        &self,
        cluster: &Cluster,
        pid: u32,
        strategy: &str,
        served: Option<&str>,
    ) -> Result<f64> {
        let (node1, node2) = (cluster.guest(0), cluster.guest(1));
        let (mut leave, mut arrive, mut answer) = <(String, String, String)>::default();
        let (mut dump, mut restore) = (
            format!("dump -t {pid}"),
            "restore --restore-detached".to_owned(),
        );
        if let Some(address) = served {
            let hold = format!("{HELD} {{ chain held {{ type filter hook input priority 0; ip daddr {address} drop; }}; }}");
            node2.run_ok(&format!("nft '{hold}'"))?;
            leave = format!("ip address del {address}/24 dev eth0; ");
            arrive = format!("ip address add {address}/24 dev eth0; ");
            // Whoever is asked for an address learns that of the one who asks.
            answer = format!("; nft delete {HELD}; ip neighbour flush dev eth0; ping -c 1 -I {address} node3 >/dev/null");
            dump.push_str(" --tcp-established --network-lock skip");
            restore.push_str(" --tcp-established");
        }
        let run = |action: &str, place: &str| {
            format!(
                "{PROGRAM} {action} -D /run/images/{place} -o log || {{ tail -n 20 /run/images/{place}/log >&2; exit 1; }}"
            )
        };
        let fresh = "rm -rf /run/images; mkdir -p /run/images/first /run/images/last";
        node1.run_ok(fresh)?;
        if strategy == "pre-copy" {
            let first = format!("pre-dump -t {pid} --track-mem");
            node1.run_ok_within(PATIENCE, &run(&first, "first"))?;
            dump.push_str(" --track-mem --prev-images-dir ../first");
        }
        // What the harness itself takes for a command is nobody's downtime.
        let begin = Instant::now();
        node1.run_ok("true")?;
        let overhead = begin.elapsed();
        let copy = || -> Result<Duration> {
            let begin = Instant::now();
            node1.run_ok_within(PATIENCE, "tar -C /run/images -cf /shared/images.tar .")?;
            let take = "tar -C /run/images -xf /shared/images.tar; rm /shared/images.tar";
            node2.run_ok_within(PATIENCE, &format!("{fresh}; {take}"))?;
            Ok(begin.elapsed())
        };
        if strategy == "post-copy" {
            // It says by a byte that only memory is missing, and serves that until all is there.
            let server = format!("{dump} --lazy-pages --port {PORT} --status-fd 3");
            let server = run(&server, "last");
            node1.run_ok_within(
                PATIENCE,
                &format!(
                    "{leave}({server}) 3>/run/images/ready </dev/null >/run/images/told 2>&1 &
                    until [ -s /run/images/ready ]; do sleep 0.001; done"
                ),
            )?;
            let spared = copy()? + overhead;
            let client = format!(
                "lazy-pages --page-server --address {} --port {PORT}",
                address(node1)
            );
            let client = run(&client, "last").replace("-o log", "-o lazy.log");
            let restore = run(&format!("{restore} --lazy-pages"), "last");
            node2.run_ok_within(
                PATIENCE,
                &format!(
                    "cd /run/images/last; ({client}) </dev/null >/run/images/told 2>&1 &
                    cd /run/images/last; until [ -S lazy-pages.socket ]; do sleep 0.001; done; {arrive}{restore}{answer}"
                ),
            )?;
            // What is measured is for how long the victim stands still, however long this takes.
            node2.wait_until(PATIENCE, "! pgrep -f '[l]azy-pages --page-server'")?;
            return Ok(spared.as_secs_f64());
        }
        node1.run_ok_within(PATIENCE, &format!("{leave}{}", run(&dump, "last")))?;
        let spared = copy()? + overhead;
        let restore = run(&restore, "last");
        node2.run_ok_within(PATIENCE, &format!("{arrive}{restore}{answer}"))?;
        Ok(spared.as_secs_f64())
    }
}
