// SPDX-License-Identifier: GPL-2.0

//! CRIU in the guests.

use crate::shell::Shell;
use std::path::Path;

use anyhow::bail;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::tcp;

/// How its program is started. That of the guests comes with its own libraries.
const PROGRAM: &str =
    "${PMIG_CRIU:-env LD_LIBRARY_PATH=/run/criu/usr/lib/x86_64-linux-gnu /run/criu/usr/sbin/criu}";

/// The directory of its images.
pub(crate) const IMAGES: &str = "/run/pmig-images";

/// Where its server of pages listens.
const PORT: u16 = 27;

/// What the destination does not answer yet, as nft says it.
const HELD: &str = "table ip criu";

/// Unpacks it in a guest.
pub(crate) fn unpack(guest: &Guest, archive: &Path) -> Result<()> {
    guest.put_file(archive, "/run/criu.tar", 0o600)?;
    guest.run_ok("mkdir -p /run/criu && tar -C /run/criu -xf /run/criu.tar && rm /run/criu.tar")?;
    Ok(())
}

/// Empties the image directories.
const FRESH: &str = "rm -rf /run/pmig-images; mkdir -p /run/pmig-images/{first,second,last}";
/// The directory and the options of each pre-dump, and those of the dump after them.
const PRE_DUMPS: [(&str, &str); 2] = [("first", ""), ("second", "--prev-images-dir ../first")];
const AFTER_PRE_DUMPS: &str = "--track-mem --prev-images-dir ../second";

/// Returns the command for `action` in an image directory. Its log is elsewhere, and so is not copied.
pub(crate) fn run(action: &str, directory: &str) -> String {
    let log = format!(
        "/run/pmig-images/{}.log",
        action.split(' ').next().unwrap_or_default()
    );
    format!("{PROGRAM} {action} -D /run/pmig-images/{directory} -o {log} || {{ tail -n 20 {log} >&2; exit 1; }}")
}

/// Returns the command that dumps and restores a process in the same guest.
pub(crate) fn here(pre_dumps: bool) -> String {
    let mut all = vec![FRESH.to_owned()];
    if pre_dumps {
        all.extend(PRE_DUMPS.map(|(directory, parent)| {
            run(&format!("pre-dump -t $PID --track-mem {parent}"), directory)
        }));
    }
    let parent = if pre_dumps { AFTER_PRE_DUMPS } else { "" };
    all.push(run(&format!("dump -t $PID {parent}"), "last"));
    all.push(run("restore --restore-detached", "last"));
    all.join("\n")
}

/// How long the last dump took to freeze the process, seconds, as CRIU says itself.
pub(crate) fn freezing_time(guest: &Guest) -> Result<f64> {
    let bytes = guest.get("/run/pmig-images/last/stats-dump")?;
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

/// Has the destination drop the packets for `address`. Returns what precedes the dump, and what precedes and follows the restore.
pub(crate) fn prepare_address(destination: &dyn Shell, address: &str) -> Result<[String; 3]> {
    let hold = format!("{HELD} {{ chain held {{ type filter hook input priority 0; ip daddr {address} drop; }}; }}");
    destination.execute(&format!("nft '{hold}'"))?;
    Ok([
        format!("ip address del {address}/24 dev eth0; "),
        format!("ip address add {address}/24 dev eth0; "),
        // The ARP request updates the neighbour entry of the client.
        format!("; nft delete {HELD}; ip neighbour flush dev eth0; ping -c 1 -I {address} node3 >/dev/null"),
    ])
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
}

/// Moves a process from the first host to the second. Pages go through its page server, for `pre-copy` after two pre-dumps, or
/// for `post-copy` through `lazy-pages`. The other images are copied over TCP. All are on tmpfs.
///
/// The process may have connections of TCP at an address of its own. That moves by hand: it is gone before the dump, so that nobody is
/// told meanwhile that there are no such connections, and on the other side it is silent until they are there.
pub(crate) fn migrate(
    [node1, node2]: [&dyn Shell; 2],
    pid: u32,
    strategy: &str,
    served: Option<&str>,
) -> Result<()> {
    let (mut leave, mut arrive, mut answer) = <(String, String, String)>::default();
    let (mut dump, mut restore) = (
        format!("dump -t {pid}"),
        "restore --restore-detached".to_owned(),
    );
    if let Some(address) = served {
        [leave, arrive, answer] = prepare_address(node2, address)?;
        dump.push_str(" --tcp-established --network-lock skip");
        restore.push_str(" --tcp-established");
    }
    node1.execute(FRESH)?;
    node2.execute(FRESH)?;
    let copy = |before: &str, directory: &str, after: &str| {
        tcp::copy(
            (node1, before),
            &format!("/run/pmig-images/{directory}"),
            (node2, after),
        )
    };
    let server = |host: &dyn Shell| format!("--page-server --address {} --port {PORT}", host.ip());
    if strategy == "post-copy" {
        // Each says by a byte that it is ready, and goes on until all pages have arrived.
        let start = |action: String| {
            let command = run(&format!("{action} --status-fd 3"), "last");
            format!("cd /run/pmig-images/last; read -d '' < <(exec 3>&1 </dev/null &>../told; {command}) || {{ cat ../told >&2; exit 1; }}")
        };
        let dump = start(format!("{dump} --lazy-pages --port {PORT}"));
        let client = start(format!("lazy-pages {}", server(node1)));
        let restore = run(&format!("{restore} --lazy-pages"), "last");
        copy(
            &format!("{leave}{dump}"),
            "last",
            &format!("{client}; {arrive}{restore}{answer}"),
        )?;
        return node2.execute("pidwait -x criu || true").map(drop);
    }
    let serve = |directory: &str, parent: &str| {
        node2.execute(&run(
            &format!(
                "page-server --daemon --address {} --port {PORT} {parent}",
                node2.ip()
            ),
            directory,
        ))
    };
    let mut parent = "";
    if strategy == "pre-copy" {
        for (directory, parent) in PRE_DUMPS {
            serve(directory, parent)?;
            let pre_dump = format!("pre-dump -t {pid} --track-mem {parent} {}", server(node2));
            node1.execute(&run(&pre_dump, directory))?;
        }
        parent = AFTER_PRE_DUMPS;
    }
    serve("last", parent)?;
    let dump = run(&format!("{dump} {parent} {}", server(node2)), "last");
    copy(
        &format!("{leave}{dump}"),
        "last",
        &format!("{arrive}{}{answer}", run(&restore, "last")),
    )
}
