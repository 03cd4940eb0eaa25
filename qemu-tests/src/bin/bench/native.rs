// SPDX-License-Identifier: GPL-2.0

//! What needs no module, on this machine itself: emulation makes wake-ups and ciphers many times dearer than they are.
//!
//! The caller must be root, and PID 1 in mount and network namespaces of its own. So nothing is left behind.

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use anyhow::Result;

use crate::comparison::compare;
use crate::comparison::Comparison;
use crate::files;
use crate::shell::local;
use crate::shell::quote;

/// The other host as `pmig-native` takes it, and the address of this one.
const HOSTS: &str = "/run/netns/remote 10.0.0.1";

/// Makes the other host, and starts sshd on both.
const SETUP: &str = r#"mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /srv; mkdir /run/sshd /srv/away; cd /run
    ip link set lo up; ip netns add remote; ip link add home type veth peer name remote netns remote
    ip address add 10.0.0.1/24 dev home; ip link set home up
    ip -n remote address add 10.0.0.2/24 dev remote; ip -n remote link set remote up; ip -n remote link set lo up
    ssh-keygen -q -t ed25519 -N '' -f key
    printf '%s\n' 'HostKey /run/key' 'AuthorizedKeysFile /run/key.pub' 'StrictModes no' 'Subsystem sftp internal-sftp' >sshd_config
    printf '%s\n' 'IdentityFile /run/key' 'BatchMode yes' 'StrictHostKeyChecking no' 'UserKnownHostsFile /run/known_hosts' >ssh_config
    for host in '' 'ip netns exec remote'; do
        $host /usr/sbin/sshd -f /run/sshd_config -E /run/sshd.log
        $host timeout 10 sh -c 'until ss -Htln sport = :22 | grep -q .; do sleep 0.1; done'
    done"#;

/// The paths of the programs, as words of a shell.
struct Programs {
    native: String,
    workloads: String,
}

/// `products` has `pmig-native`, `pmig-relay` and the workloads.
pub(crate) fn measure(products: &Path, count: u32) -> Result<Vec<Comparison>> {
    ensure!(
        std::process::id() == 1,
        "run this by scripts/bench --native"
    );
    let products = products.canonicalize()?;
    let [native, workloads] =
        ["pmig-native", "workloads"].map(|name| quote(&products.join(name).to_string_lossy()));
    let programs = Programs { native, workloads };
    local(SETUP)?;
    let mut rows = relays(&programs, count)?;
    rows.extend(served_files(&programs, count)?);
    rows.extend(checkpoints(&programs, count)?);
    Ok(rows)
}

fn relays(Programs { native, workloads }: &Programs, count: u32) -> Result<Vec<Comparison>> {
    let meter = format!("{workloads}/bench_relay.py");
    local(&format!(
        "exec >/run/relays.log 2>&1
        ip netns exec remote {meter} serve &
        {native} relay {HOSTS} 127.0.0.2:7001 'exec cat' &
        {native} relay {HOSTS} 127.0.0.2:7002 'read line; echo; exec wc -c' &
        ssh -F /run/ssh_config -fN -L 7001:localhost:7001 -L 7002:localhost:7002 10.0.0.2
        timeout 10 sh -c 'until [ $({{ ss -Htln src 127.0.0.2; ss -N remote -Htln sport = :7002; }} | wc -l) = 3 ]; do sleep 0.1; done'"
    ))?;
    let measure = |what: &str| Ok(local(&format!("{meter} {what}"))?.parse()?);
    let round_trip = || measure("round_trip_to 127.0.0.2");
    Ok(vec![
        compare(
            ("round trip over a relay ÷ that of TCP", "µs", 1e6),
            count,
            [&round_trip, &|| measure("round_trip_to 10.0.0.2")],
        )?,
        compare(
            ("round trip over a relay ÷ that over `ssh -L`", "µs", 1e6),
            count,
            [&round_trip, &|| measure("round_trip_to 127.0.0.1")],
        )?
        .at_most(1.0),
        compare(
            (
                "throughput of a relayed connection ÷ that of `ssh -L`",
                "MB/s",
                1e-6,
            ),
            count,
            [&|| measure("throughput_to 127.0.0.2 128"), &|| {
                measure("throughput_to 127.0.0.1 128")
            }],
        )?,
    ])
}

fn served_files(Programs { native, workloads }: &Programs, count: u32) -> Result<Vec<Comparison>> {
    let meter = format!("{workloads}/bench_files.py");
    local(&format!("{meter} files"))?;
    let measure = |is_pmig| {
        let mount = match is_pmig {
            true => format!("{native} mount {HOSTS} /srv/bench-files /srv/away"),
            false => "nsenter --net=/run/netns/remote sshfs -F /run/ssh_config -o allow_other 10.0.0.1:/srv/bench-files /srv/away".to_owned(),
        };
        // sshfs has created the log as root.
        let script = format!(
            "rm -f /srv/bench-files/log; {mount} >/run/mount.log 2>&1 || {{ cat /run/mount.log >&2; exit 1; }}
            {meter} work /srv/away; umount /srv/away"
        );
        Ok(serde_json::from_str(&local(&script)?)?)
    };
    let named = |row: Comparison| Comparison {
        metric: format!("{} ÷ sshfs", row.metric),
        ..row
    };
    // The others do not touch the mount.
    Ok(files::compare(&files::WORK[..6], count, measure)?
        .into_iter()
        .map(named)
        .collect())
}

fn checkpoints(Programs { native, .. }: &Programs, count: u32) -> Result<Vec<Comparison>> {
    // Libraries compress about as well as a heap.
    let recipient = local(&format!(
        "cd /run; head -c 128M <(tar -c /usr/lib 2>/dev/null) >data; truncate -s 128M data
        {native} write <data >data.pmig; {native} read data.pmig | cmp - data; zstd -q -1 data
        age-keygen -o identity 2>/dev/null; age-keygen -y identity"
    ))?;
    let seconds = |script: &str| {
        let begin = Instant::now();
        local(&format!("cd /run; {script} >/dev/null")).map(|_| begin.elapsed().as_secs_f64())
    };
    let row = |metric, own: String, other: String| {
        compare(
            (metric, "ms", 1e3),
            count,
            [&|| seconds(&own), &|| seconds(&other)],
        )
    };
    let size = |name| Ok::<_, anyhow::Error>(Path::new("/run").join(name).metadata()?.len() as f64);
    let (write, zstd) = (format!("{native} write <data"), "zstd -1 <data".to_owned());
    Ok(vec![
        row(
            "write a checkpoint of 128 MiB ÷ `zstd -1`",
            write.clone(),
            zstd.clone(),
        )?,
        row(
            "the same, encrypted ÷ `zstd -1` and `age`",
            format!("{write} | {native} encrypt {recipient}"),
            format!("{zstd} | age -r {recipient}"),
        )?,
        row(
            "read and verify it ÷ `zstd -d`",
            format!("{native} read data.pmig"),
            "zstd -d <data.zst".to_owned(),
        )?,
        Comparison::of(
            ("its size ÷ that of `zstd -1`", "MiB", 1.0 / 1048576.0),
            &[(size("data.pmig")?, size("data.zst")?)],
        ),
    ])
}
