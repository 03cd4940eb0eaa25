// SPDX-License-Identifier: GPL-2.0

//! How long the clients of redis in a container wait when pmig migrates it, and when its engine does with CRIU.

use std::path::Path;

use anyhow::Result;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;
use qemu_tests::Mode;

use crate::comparison::compare;
use crate::comparison::Comparison;
use crate::hosts;
use crate::rival;
use crate::stalls::longest_wait;
use crate::stalls::SERVICE;
use crate::tcp;

const CLIENTS: &str = "redis_clients.py values=4096";
const REDIS: &str =
    "box redis-server --protected-mode no --save '' --dir /data --rdbcompression no";
/// How long one step may take, seconds.
const PATIENCE: u64 = 600;
/// Makes the engines use the CRIU that [`rival::unpack`] has unpacked.
const INSTALL: &str = "cp -a /run/criu/usr/. /usr/ && ldconfig && mkdir -p /etc/criu /run/images && echo network-lock skip >/etc/criu/runc.conf";

pub(crate) fn measure(rig: &Rig, archive: &Path, runs: u32) -> Result<Vec<Comparison>> {
    let builder = Cluster::builder()
        .guests(3)
        .mode(Mode::Systemd)
        .memory_mib(2048);
    let cluster = builder.logs(rig.fresh_logs("bench-containers")?).boot()?;
    let _agents = cluster.with_insecure_agents()?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok("/pmig/workloads/make_root.sh /tmp/box redis-server && tar -C /tmp/box -c . | podman import --quiet - box")?;
    node1.run_ok("podman save --quiet box >/shared/box.tar")?;
    cluster.in_each_guest(|index, guest| {
        if index < 2 {
            rival::unpack(guest, archive)?;
            // pmig sends the image of Docker, before the measurements count.
            let load = ["docker load </shared/box.tar; docker tag localhost/box box", "podman load --quiet </shared/box.tar"][index];
            // A restore does not load podman's AppArmor profile.
            let script = format!("set -e; {INSTALL}; systemctl start docker; {load}; podman run --rm --network host box redis-server --version");
            guest.run_ok_within(PATIENCE, &script)?;
        }
        Ok(())
    })?;
    let measure = |engine: &str, network: &str, migrate: &dyn Fn() -> Result<()>| {
        let ready =
            format!("until redis-cli -h {SERVICE} ping 2>&1 | grep -q PONG; do sleep 0.1; done");
        let start = format!("{engine} run --detach --name server {network} {REDIS}");
        node1.run_ok_within(
            PATIENCE,
            &format!("ip address add {SERVICE}/24 dev eth0; {start} && {ready}"),
        )?;
        let wait = longest_wait(&cluster, CLIENTS, migrate)?;
        node2.run_ok_within(
            PATIENCE,
            &format!("{engine} rm --force server && ip address del {SERVICE}/24 dev eth0"),
        )?;
        node1.run_ok_within(
            PATIENCE,
            &format!("{engine} rm --force server 2>/dev/null; true"),
        )?;
        Ok(wait)
    };
    // The dump of redis would be in the writable layer, which both copy.
    let without_dump = |engine: &str| {
        node1.run_ok(&format!("rm $({engine} inspect --format '{{{{.GraphDriver.Data.MergedDir}}}}' server)/data/dump.rdb"))
    };
    let by_pmig = || {
        measure("docker", "--publish 6379:6379", &|| {
            without_dump("docker")?;
            hosts::migrate(&cluster, &format!("--address {SERVICE} container:server")).map(drop)
        })
    };
    // CRIU does not move the conntrack entries of a published port.
    let by_criu = || {
        measure("podman", "--network host", &|| {
            without_dump("podman")?;
            let [leave, arrive, answer] = rival::prepare_address(node2, SERVICE)?;
            let dump = format!("{leave}podman container checkpoint --tcp-established --compress none --export /run/images/all server >/dev/null");
            let restore = format!("{arrive}podman container restore --tcp-established --import /run/images/all >/dev/null{answer}");
            tcp::copy((node1, &dump), "/run/images", (node2, &restore))
        })
    };
    let metric = (
        "redis, 64 MiB, of `docker run` ÷ `podman container checkpoint` with CRIU",
        "ms",
        1e3,
    );
    Ok(vec![
        compare(metric, runs, [&by_pmig, &by_criu])?.at_most(0.2)
    ])
}
