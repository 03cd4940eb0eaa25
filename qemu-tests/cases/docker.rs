// SPDX-License-Identifier: GPL-2.0

//! Containers that `docker run` has started. The scenarios of `workloads/engines.py` run with podman too.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::home::play;
use crate::cases::servers::move_server_with;
use crate::cases::servers::SERVICE;
use crate::cases::workload::PROGRAMS;

/// Each scenario, what it shows, and its time limit in seconds.
const SCENARIOS: [(&str, &str, u64); 16] = [
    (
        "docker_commands",
        "limits, files, ports and the log of a container, there and back",
        1200,
    ),
    ("docker_terminal", "`docker run -it` stays attached", 900),
    (
        "docker_pipes",
        "`docker run -i` keeps its streams apart, and gets the exit status",
        900,
    ),
    (
        "docker_detached_terminal",
        "`docker attach` finds a shell with job control",
        900,
    ),
    (
        "docker_one_copy",
        "whatever fails on the way, one copy runs, and only its host knows it",
        3600,
    ),
    (
        "docker_checkpoint",
        "a container is saved, restored and drained",
        1200,
    ),
    (
        "docker_refusals",
        "what Docker lacks there is refused by name, and so is a name that two engines have",
        900,
    ),
    ("podman_terminal", "`podman run -it` stays attached", 900),
    (
        "podman_pipes",
        "`podman run -i` keeps its streams apart, and gets the exit status",
        900,
    ),
    (
        "podman_detached_terminal",
        "`podman attach` finds a shell with job control",
        900,
    ),
    (
        "podman_quadlet",
        "a quadlet stays a service and a container, there and back",
        900,
    ),
    (
        "podman_userns",
        "root's container with a user namespace is refused by name",
        900,
    ),
    (
        "podman_pod",
        "a container takes its pod along, there and back",
        1200,
    ),
    (
        "podman_pod_together",
        "the containers of a pod keep the connection between them",
        1500,
    ),
    (
        "podman_pod_one_copy",
        "whatever fails on the way, the containers of a pod are on one host",
        2400,
    ),
    (
        "podman_checkpoint",
        "a container is saved, restored and drained",
        1200,
    ),
];

pub(crate) fn cases() -> Vec<Case> {
    let scenario = |(name, text, seconds): (&'static str, &str, u64)| {
        let case = Case::new(format!("{name}: {text}"), move |cluster: &Cluster| {
            play(cluster, &format!("engines.py {name}"))
        });
        case.timeout(seconds).thorough()
    };
    let servers = [
        Case::new("docker_redis: clients at a published port see no error, and the image is sent, there and back", redis),
        Case::new("docker_postgres: no transaction fails, with the data in a volume, there and back", postgres).thorough(),
    ];
    let servers = servers.map(|case| case.guests(3).timeout(900 + 200 * u64::from(moves())));
    let all = SCENARIOS.map(scenario).into_iter().chain(servers);
    all.map(|case| case.systemd().spoils()).collect()
}

fn moves() -> u32 {
    2 * rounds(5)
}

/// Moves the container `server`, which `run` starts from the files in `/tmp/box`. `make` makes those. Another container
/// on the second host has its address. That host lacks the image if it `is_sent`.
fn serve(
    cluster: &Cluster,
    [make, run, ready]: [&str; 3],
    clients: &str,
    is_sent: bool,
) -> Result<()> {
    let (node1, import) = (cluster.guest(0), "tar -C /tmp/box -c . | docker import -");
    let scripts = [
        format!("{make}\n{import} box; ip address add {SERVICE}/24 dev eth0"),
        format!("{PROGRAMS}/make_root.sh /tmp/box sleep; {import} other; docker run --detach other sleep infinity"),
    ];
    let prepare = |script| format!("set -e; systemctl start --no-block docker\n{script}");
    cluster.in_each_guest(|index, guest| {
        scripts
            .get(index)
            .map(|script| guest.run_ok_within(300, &prepare(script)))
            .transpose()
    })?;
    if !is_sent {
        node1.run_ok_within(300, "docker save box >/shared/box.tar")?;
        cluster
            .guest(1)
            .run_ok_within(300, "docker load </shared/box.tar")?;
    }
    let start = format!("docker run --detach --name server {run} >/dev/null && until {ready} >/dev/null 2>&1; do sleep 0.2; done &&
        docker inspect --format '{{{{.State.Pid}}}}' server"
    );
    move_server_with(
        cluster,
        &start,
        clients,
        moves(),
        &format!("--address {SERVICE}"),
    )?;
    let status = node1.run_ok("docker wait server")?;
    ensure!(status.trim() == "0", "it has ended with {status}");
    Ok(())
}

fn redis(cluster: &Cluster) -> Result<()> {
    let make = format!("{PROGRAMS}/make_root.sh /tmp/box redis-server");
    // The options of the official image.
    let run = "-p 6379:6379 --volume /data --workdir /data box redis-server --protected-mode no";
    serve(
        cluster,
        [&make, run, &format!("redis-cli -h {SERVICE} ping")],
        "redis_clients.py",
        true,
    )
}

fn postgres(cluster: &Cluster) -> Result<()> {
    let make = format!(
        "B=$(echo /usr/lib/postgresql/*/bin); {PROGRAMS}/make_root.sh /tmp/box $B/postgres $B/../lib/plpgsql.so; cd /tmp/box
        cp -a --parents /usr/share/postgresql /usr/share/zoneinfo/{{UTC,Etc}} .; ln -s $B/postgres usr/bin; chown postgres data
        install -d -o postgres run/postgresql; ln -s ../run var
        setpriv --reuid postgres --regid postgres --init-groups $B/initdb -D data -A trust --no-sync --no-locale >/dev/null
        echo 'host all all all trust' >>data/pg_hba.conf"
    );
    let run = format!(
        "-p {SERVICE}:5432:5432 --volume data:/data --log-driver local --user postgres box postgres -D /data -h '*'"
    );
    serve(
        cluster,
        [&make, &run, &format!("pg_isready -h {SERVICE}")],
        "sql_clients.py",
        false,
    )
}
