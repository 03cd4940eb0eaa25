// SPDX-License-Identifier: GPL-2.0

//! Containers that `podman run` has started: they are podman's wherever they are.

use crate::cases::workload::PROGRAMS;
use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::extent::rounds;
use qemu_tests::extent::some_of;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use super::same;
use crate::cases::containers::launch;
use crate::cases::containers::migrate;
use crate::cases::faults::attempt;
use crate::cases::faults::without_fault;
use crate::cases::refusals::refuses;
use crate::cases::refusals::refuses_to;
use crate::cases::servers::serve_often;
use crate::cases::servers::site;
use crate::cases::servers::READERS;
use crate::cases::servers::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "podman_container_moves: a container of podman moves, counts on, and is podman's there",
            counts_on,
        )
        .systemd()
        .shares_agents()
        .timeout(300),
        Case::new(
            "podman_commands_work: a container is listed, logged, entered and stopped wherever it is",
            |cluster| container(cluster, "crun"),
        )
        .systemd()
        .timeout(900).thorough(),
        Case::new("podman_with_runc: the same with the runtime runc", |cluster| {
            container(cluster, "runc")
        })
        .thorough()
        .systemd()
        .timeout(900),
        Case::new(
            "podman_with_systemd: a container with its own systemd, its services and its log, there and back",
            system,
        )
        .systemd()
        .timeout(900).thorough(),
        Case::new(
            "podman_refusals: what podman lacks there, or cannot make again, is refused by name",
            refused,
        )
        .thorough()
        .systemd()
        .timeout(900),
        Case::new(
            "podman_one_copy: whatever fails on the way, one copy of a container runs, and only its host knows it",
            failures,
        )
        .thorough()
        .systemd()
        .timeout(900),
        Case::new(
            "podman_redis: clients of redis at a port that podman publishes, with its files in a volume, there and back",
            redis,
        )
        .systemd()
        .guests(3)
        .timeout(time()).thorough(),
        Case::new(
            "podman_nginx: clients of nginx in a container of podman, there and back",
            nginx,
        )
        .thorough()
        .systemd()
        .guests(3)
        .timeout(time()),
    ]
}

/// How often a server moves: podman takes its time in emulated guests.
fn moves() -> u32 {
    2 * rounds(10)
}

fn time() -> u64 {
    400 + 60 * u64::from(moves())
}

/// Starts a container with a volume, whose first process holds a deleted file.
fn start(guest: &Guest, runtime: &str) -> Result<Workload> {
    guest.run_ok(
        "echo 'exec 9<>/tmp/gone; rm /tmp/gone; echo kept >&9; exec bash /shared/inside.sh' >/shared/first.sh",
    )?;
    launch(
        guest,
        &format!("podman --runtime {runtime} run --detach --name box --restart always --log-driver k8s-file --volume data:/data \
            --health-cmd true --health-interval 1h \
            --volume /pmig:/pmig:ro --volume /shared:/shared localhost/box bash /shared/first.sh"),
    )
}

/// Makes an image with some programs and what they need, and gives it to all hosts. `more` is done in its root directory.
fn give_image(cluster: &Cluster, name: &str, programs: &str, more: &str) -> Result<()> {
    let image = format!("localhost/{name}");
    let has_image = |guest: &Guest| guest.run(&format!("podman image exists {image}"));
    let all = cluster.guests().iter().map(has_image);
    let all = all.collect::<Result<Vec<_>>>()?;
    if all.iter().all(|output| output.code == Some(0)) {
        return Ok(());
    }
    cluster.guest(0).run_ok_within(
        300,
        &format!(
            r#"root=/tmp/{name}; {PROGRAMS}/make_root.sh $root {programs}; cd $root
            {more}
            tar -C $root -c . | podman import --quiet - {image}
            podman save --quiet --output /shared/{name}.tar {image}; rm -rf $root"#
        ),
    )?;
    for guest in cluster.guests().iter().skip(1) {
        let load = format!("podman load --quiet --input /shared/{name}.tar");
        guest.run_ok_within(300, &load)?;
    }
    Ok(())
}

fn make_image(cluster: &Cluster) -> Result<()> {
    give_image(
        cluster,
        "box",
        "bash cat chmod chown ln ls mkdir mv rm seq sleep stat redis-server redis-cli nginx",
        "ln -s old etc/link; echo old >etc/owned; echo old >etc/changed; echo old >etc/removed
        mkdir etc/replaced; echo old >etc/replaced/old",
    )
}

/// An image with systemd and its log, a service that runs [`SCRIPT`], and a timer.
fn make_system(cluster: &Cluster) -> Result<()> {
    const MORE: &str = r#"units=$root/usr/lib/systemd/system; mkdir -p $units etc/systemd/system/{multi-user,sockets,timers}.target.wants
        : >etc/machine-id; cd etc/systemd/system
        (cd /usr/lib/systemd/system; cp --target-directory=$units \
            {basic,sysinit,multi-user,local-fs,swap,slices,sockets,timers,paths,shutdown,umount,final,halt}.target \
            systemd-halt.service systemd-journald.{service,socket} systemd-journald-dev-log.socket)
        ln -s /usr/lib/systemd/system/multi-user.target default.target
        ln -s ../work.service multi-user.target.wants; ln -s ../tick.timer timers.target.wants
        ln -s /usr/lib/systemd/system/systemd-journald{,-dev-log}.socket sockets.target.wants
        printf '[Service]\nExecStart=/usr/bin/bash /shared/inside.sh\nMemoryMax=200M\nTasksMax=50\nRestart=always\n' >work.service
        printf '[Timer]\nOnActiveSec=5\nOnUnitActiveSec=20\nAccuracySec=100ms\n' >tick.timer
        printf '[Service]\nType=oneshot\nExecStart=/usr/bin/bash -c "echo tick >>/var/log/ticks"\n' >tick.service"#;
    give_image(
        cluster,
        "system",
        "bash cat grep sleep systemctl journalctl /usr/lib/systemd/systemd{,-executor,-journald,-shutdown}",
        MORE,
    )
}

/// What systemd in the container says of its service, and what the kernel does with it.
fn look_at_service(guest: &Guest) -> Result<String> {
    guest.run_ok_within(
        120,
        "podman exec box sh -c 'systemctl show work.service --property MainPID,ActiveState,MemoryMax,TasksMax,InvocationID
            cd /sys/fs/cgroup/system.slice/work.service; cat memory.max pids.max cgroup.procs ../cgroup.subtree_control'",
    )
}

fn system(cluster: &Cluster) -> Result<()> {
    make_system(cluster)?;
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let mut workload = launch(
        node1,
        "podman run --detach --name box --volume /pmig:/pmig:ro --volume /shared:/shared localhost/system \
            /usr/lib/systemd/systemd",
    )?;
    let before = look_at_service(node1)?;
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &mut workload, from, to)?;
        let guest = cluster.guest(to);
        let after = look_at_service(guest)?;
        same(&before, &after)?;
        // Its timer starts another service, whose end it hears of, and its log hears of both.
        let ticks =
            "podman exec box sh -c 'journalctl --boot --no-pager | grep -c \"Finished tick\"'";
        let count: u32 = guest.run_ok_within(60, ticks)?.trim().parse()?;
        guest.wait_until(120, &format!("[ $({ticks}) -gt {count} ]"))?;
    }
    let log = node1.run_ok_within(
        60,
        "podman exec box journalctl --boot --no-pager --priority warning",
    )?;
    ensure!(log.contains("No entries"), "systemd complains: {log}");
    workload.finish(node1)?;
    // It starts its service again, and ends when it is told to.
    node1.run_ok_within(
        120,
        "podman exec box systemctl kill --signal KILL work.service
        until podman exec box systemctl show work.service --property NRestarts | grep 1; do sleep 0.5; done",
    )?;
    let status = node1.run_ok_within(
        120,
        "podman stop --time 60 box >/dev/null; podman wait box; podman rm box",
    )?;
    ensure!(status.starts_with("0\n"), "it ended with {status}");
    cluster.guest(1).run_ok_within(60, "podman rm box")?;
    Ok(())
}

/// What podman says of the container, and what a new program in it finds.
fn look(guest: &Guest) -> Result<String> {
    guest.run_ok_within(
        120,
        r#"podman container inspect box --format '{{.Id}} {{.Name}} {{.OCIRuntime}} {{.State.Status}} {{.HostConfig.RestartPolicy.Name}} {{range .Mounts}}{{.Destination}} {{end}}'
        podman exec box sh -c 'cat /etc/changed /etc/new /data/file /dev/shm/file /proc/1/fd/9; stat -c "%N %a %u" /etc/link /etc/owned; ls /etc /etc/replaced /data /dev; cat /proc/1/comm'"#,
    )
}

/// Lets the container print something.
fn say(guest: &Guest) -> Result<String> {
    let text = guest.run_ok("date +%s.%N")?.trim().to_owned();
    guest.run_ok(&format!(
        "podman exec box sh -c 'echo {text} >/proc/1/fd/1'"
    ))?;
    Ok(text)
}

fn counts_on(cluster: &Cluster) -> Result<()> {
    const COUNT: &str = "n=0; while [ ! -e /shared/finish ]; do n=$((n + 1)); echo $n >>/counted; /busybox sleep 0.5; done; /busybox cat /counted; exit 42";
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let import = "tar -C /usr/bin -c busybox | podman import --quiet - localhost/counter && podman save --quiet --output /shared/counter.tar counter";
    node1.run_ok_within(120, import)?;
    let run = format!(
        "podman run --detach --name counter --network none --volume /shared:/shared localhost/counter /busybox sh -c '{COUNT}'"
    );
    let steps = [
        run.as_str(),
        "podman load --quiet --input /shared/counter.tar",
    ];
    cluster.in_each_guest(|index, guest| guest.run_ok_within(120, steps[index]))?;
    let told = agents.pmigctl(0, "migrate container:counter node2")?;
    ensure!(told.success(), "{told}");
    let left = node1.run_ok_within(
        60,
        "podman ps --all --format '{{.Names}} {{.Command}}'; podman rm counter >/dev/null",
    )?;
    ensure!(left == "counter /moved-by-pmig", "podman still has {left}");
    let told = node2.run_ok_within(120, "touch /shared/finish; podman wait counter; podman logs counter; podman rm counter >/dev/null")?;
    let numbers: Vec<usize> = told.lines().map(str::parse).collect::<Result<_, _>>()?;
    let is_whole = numbers.iter().skip(1).copied().eq(1..numbers.len());
    ensure!(
        numbers.first() == Some(&42) && numbers.len() > 2 && is_whole,
        "{told}"
    );
    Ok(())
}

fn container(cluster: &Cluster, runtime: &str) -> Result<()> {
    make_image(cluster)?;
    let agents = agents(cluster)?;
    let node1 = cluster.guest(0);
    let mut workload = start(node1, runtime)?;
    node1.run_ok_within(
        60,
        "podman exec box sh -c 'echo new >/etc/changed; echo new >/etc/new; rm /etc/removed; echo a >/data/file
            rm -r /etc/replaced; mkdir /etc/replaced; echo new >/etc/replaced/new; echo b >/dev/shm/file
            ln -sfn new /etc/link; chown 7 /etc/owned; chmod 640 /etc/owned'",
    )?;
    let before = look(node1)?;
    let mut said = vec![say(node1)?];
    for (from, to) in [(0, 1), (1, 0)] {
        migrate(cluster, &agents, &mut workload, from, to)?;
        let after = look(cluster.guest(to))?;
        same(&before, &after)?;
        let left = cluster
            .guest(from)
            .run_ok("podman ps --all --format '{{.Command}}'; podman volume ls --quiet")?;
        ensure!(left.trim() == "/moved-by-pmig", "podman still has {left}");
        // It asks now and then whether the container is healthy.
        cluster.guest(to).run_ok(
            "systemctl list-units --all --type timer | grep -q $(podman inspect --format '{{.Id}}' box)",
        )?;
        said.push(say(cluster.guest(to))?);
    }
    workload.finish(node1)?;
    let logs = node1.run_ok("podman logs box 2>&1")?;
    let logged: Vec<&str> = logs.lines().collect();
    ensure!(
        logged == said,
        "{said:?} was said, and {logged:?} is in its logs"
    );
    let status = node1.run_ok_within(60, "podman stop --time 1 box >/dev/null; podman wait box")?;
    ensure!(status.trim() == "137", "it ended with {status}");
    node1.run_ok("podman rm box; podman volume rm data")?;
    cluster.guest(1).run_ok_within(60, "podman rm box")?;
    Ok(())
}

fn refused(cluster: &Cluster) -> Result<()> {
    make_image(cluster)?;
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let run = |options: &str| -> Result<u32> {
        node1.run_ok_within(
            60,
            &format!("podman run --detach --name some {options} sleep 600"),
        )?;
        let pid = node1.run_ok("podman inspect --format '{{.State.Pid}}' some")?;
        Ok(pid.trim().parse()?)
    };
    let remove = || node1.run_ok_within(60, "podman rm --force --time 0 some");
    let pid = run("--health-cmd true --health-on-failure kill localhost/box")?;
    refuses(&agents, pid, "container-kind")?;
    refuses_to(&agents, "explain --json container:some", "container-kind")?;
    refuses_to(
        &agents,
        "migrate --json container:some node2",
        "container-kind",
    )?;
    remove()?;
    node1.run_ok("podman container create --name other localhost/box; podman commit --quiet other localhost/only")?;
    let pid = run("localhost/only")?;
    refuses(&agents, pid, "image-missing")?;
    remove()?;
    // Two networks of one name that lead out another way.
    for (guest, gateway) in [(node1, 1), (node2, 9)] {
        let network = "podman network create --subnet 10.90.0.0/24";
        guest.run_ok(&format!("{network} --gateway 10.90.0.{gateway} lan"))?;
    }
    let pid = run("--network lan localhost/box")?;
    let command = format!("migrate --json {pid} node2");
    refuses_to(&agents, &command, "container-network")?;
    node2.run_ok("podman container create --name some localhost/box")?;
    refuses(&agents, pid, "container-taken")?;
    node2.run_ok("podman rm some; mv /usr/bin/podman /usr/bin/podman.away")?;
    refuses(&agents, pid, "container-tool")?;
    node2.run_ok("mv /usr/bin/podman.away /usr/bin/podman")?;
    // It has gone on all the time.
    node1.run_ok(&format!("podman exec some true; [ -d /proc/{pid} ]"))?;
    remove()?;
    node1.run_ok("podman rm other; podman rmi localhost/only")?;
    for guest in [node1, node2] {
        guest.run_ok("podman network rm lan")?;
    }
    let left = node2.run_ok("podman ps --all --quiet")?;
    ensure!(left.trim().is_empty(), "podman still has {left}");
    Ok(())
}

fn failures(cluster: &Cluster) -> Result<()> {
    make_image(cluster)?;
    let agents = agents(cluster)?;
    let mut workload = start(cluster.guest(0), "crun")?;
    for fault in some_of(&[
        "destination:prepare:end:kill",
        "source:prepare:end:kill",
        "destination:rebuild:error",
        "destination:rebuild:end:kill",
        "source:capture:end:kill",
        "source:rebuild:end:error",
    ]) {
        let command = format!("migrate --json {} node2", workload.pid);
        let output = attempt(&agents, fault, &command)?;
        let here = workload.wait_for_one_copy(cluster);
        let here = here.with_context(|| format!("{fault}: {output}"))?;
        ensure!(here == 0, "{fault}: it is not where it was: {output}");
        without_fault(&agents, usize::from(fault.starts_with("destination")))?;
        let known =
            |guest: &Guest| guest.run_ok("podman ps --all --format '{{.Names}} {{.State}}'");
        let found = known(cluster.guest(0))?;
        ensure!(found.trim() == "box running", "{fault}: podman has {found}");
        let gone = "[ -z \"$(podman ps --all --quiet; podman volume ls --quiet)\" ]";
        cluster.guest(1).wait_until(60, gone).with_context(|| {
            format!(
                "{fault}: podman there still has {:?}",
                known(cluster.guest(1))
            )
        })?;
    }
    migrate(cluster, &agents, &mut workload, 0, 1)?;
    let node2 = cluster.guest(1);
    workload.finish(node2)?;
    node2.run_ok_within(60, "podman rm --force --time 0 box; podman volume rm data")?;
    cluster.guest(0).run_ok_within(60, "podman rm box")?;
    Ok(())
}

/// Moves a server that `start` has started in the container `server`.
fn serve(cluster: &Cluster, start: &str, clients: &str) -> Result<()> {
    make_image(cluster)?;
    let server = format!("{start} && podman inspect --format '{{{{.State.Pid}}}}' server");
    serve_often(cluster, &server, clients, moves())?;
    let node1 = cluster.guest(0);
    let status = node1.run_ok_within(60, "podman wait server; podman rm server >/dev/null")?;
    ensure!(status.trim() == "0", "it has ended with {status}");
    cluster.guest(1).run_ok_within(60, "podman rm server")?;
    Ok(())
}

fn redis(cluster: &Cluster) -> Result<()> {
    let start = format!(
        "podman run --detach --name server --publish {SERVICE}:6379:6379 --volume data:/data localhost/box redis-server \
            --protected-mode no --appendonly yes --save '' --dir /data >/dev/null &&
         until redis-cli -h {SERVICE} ping >/dev/null 2>&1; do sleep 0.1; done"
    );
    serve(cluster, &start, "redis_clients.py")?;
    cluster.guest(0).run_ok("podman volume rm data")?;
    Ok(())
}

fn nginx(cluster: &Cluster) -> Result<()> {
    let start =
        "podman run --detach --name server --network host --volume /shared:/shared localhost/box \
                     nginx -c /shared/nginx/settings >/dev/null";
    let more = "daemon off; error_log /dev/stderr info;";
    serve(cluster, &site(more, start), READERS)
}
