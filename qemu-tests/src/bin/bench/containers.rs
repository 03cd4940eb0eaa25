// SPDX-License-Identifier: GPL-2.0

//! How long the clients of redis in a container wait when pmig migrates it, and when Docker does with CRIU.

use std::path::Path;

use anyhow::Result;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;
use qemu_tests::Mode;

use crate::comparison::Comparison;
use crate::hosts;
use crate::rival;
use crate::stalls::longest_wait;
use crate::stalls::SERVICE;
use crate::statistics;
use crate::tcp;

const CLIENTS: &str = "redis_clients.py values=1024";
const REDIS: &str =
    "box redis-server --protected-mode no --save '' --dir /data --rdbcompression no";
/// How long one step may take, seconds.
const PATIENCE: u64 = 600;
/// Makes Docker use the CRIU that [`rival::unpack`] has unpacked, for established connections too.
const INSTALL: &str = r#"cp -a /run/criu/usr/. /usr/; ldconfig; mkdir -p /etc/criu /etc/docker /run/pmig-images
    printf 'network-lock skip\ntcp-established\n' >/etc/criu/runc.conf
    echo '{"experimental": true}' >/etc/docker/daemon.json; systemctl restart docker"#;

pub(crate) fn measure(rig: &Rig, archive: &Path, runs: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder()
        .guests(3)
        .mode(Mode::Systemd)
        .memory_mib(2048);
    let cluster = builder.logs(rig.fresh_logs("bench-containers")?).boot()?;
    let _agents = cluster.with_insecure_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok("/pmig/workloads/make_root.sh /tmp/box redis-server && tar -C /tmp/box -cf /shared/box.tar .")?;
    cluster.in_each_guest(|index, guest| {
        if index < 2 {
            rival::unpack(guest, archive)?;
            guest.run_ok_within(PATIENCE, &format!("set -e; {INSTALL}"))?;
        }
        Ok(())
    })?;
    node1.run_ok_within(
        PATIENCE,
        "docker import /shared/box.tar box && docker save box >/shared/box.tar",
    )?;
    node2.run_ok_within(PATIENCE, "docker load </shared/box.tar")?;
    let measure = |network: &str, migrate: &dyn Fn() -> Result<()>| {
        let ready =
            format!("until redis-cli -h {SERVICE} ping 2>&1 | grep -q PONG; do sleep 0.1; done");
        let start = format!("docker run --detach --name server {network} {REDIS}");
        node1.run_ok_within(
            PATIENCE,
            &format!("ip address add {SERVICE}/24 dev eth0; {start} && {ready}"),
        )?;
        let wait = longest_wait(&cluster, CLIENTS, || {
            // The dump of redis is in the writable layer, which only pmig would copy.
            node1.run_ok("rm $(docker inspect --format '{{.GraphDriver.Data.MergedDir}}' server)/data/dump.rdb")?;
            migrate()
        })?;
        eprintln!("{network}: {wait:.3} s");
        node2.run_ok_within(PATIENCE, &format!("docker rm --force server && ip address del {SERVICE}/24 dev eth0 && rm -rf /run/pmig-images/*"),
        )?;
        node1.run_ok_within(
            PATIENCE,
            "docker rm --force server && rm -rf /run/pmig-images/*",
        )?;
        Ok(wait)
    };
    let by_pmig = || {
        measure("--publish 6379:6379", &|| {
            hosts::migrate(&cluster, &format!("--address {SERVICE} container:server")).map(drop)
        })
    };
    // CRIU does not move the conntrack entries of a published port.
    let by_criu = || {
        measure("--network host", &|| {
            // `docker start` takes no --checkpoint-dir.
            let create = format!("set -e; C=/var/lib/docker/containers/$(docker create --name server --network host {REDIS})/checkpoints
                rm -rf $C; ln -s /run/pmig-images $C");
            node2.run_ok_within(PATIENCE, &create)?;
            let [leave, arrive, answer] = rival::prepare_address(node2, SERVICE)?;
            let dump = format!("{leave}docker checkpoint create --checkpoint-dir /run/pmig-images server all >/dev/null || exit");
            let restore =
                format!("{arrive}docker start --checkpoint all server >/dev/null || exit{answer}");
            tcp::copy((node1, &dump), "/run/pmig-images", (node2, &restore))
        })
    };
    let metric = (
        "redis, 16 MiB, of `docker run` ÷ `docker checkpoint` with CRIU",
        "ms",
        1e3,
    );
    // No pair warms the caches: they are filled by the start of the container, and a pair takes minutes.
    let pairs = statistics::in_turns(runs, by_pmig, by_criu)?;
    Ok(vec![Comparison::of(metric, &pairs).at_most(0.2)])
}
