// SPDX-License-Identifier: GPL-2.0

//! Keeps two stock servers running, and carries out the requests of `scripts/servers`.

use std::fs;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::thread;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use nix::sys::signal::raise;
use nix::sys::signal::Signal;
use qemu_tests::boot::NEWEST_KERNEL;
use qemu_tests::children;
use qemu_tests::cluster::Shape;
use qemu_tests::rig::Rig;
use qemu_tests::scenario;
use qemu_tests::scenario::Supervisor;
use qemu_tests::stock::Servers;
use qemu_tests::Builder;
use qemu_tests::Cluster;
use qemu_tests::Guest;

fn main() -> Result<ExitCode> {
    let request = Vec::from_iter(std::env::args().skip(1)).join(" ");
    let rig = Rig::find()?;
    let socket = rig.products().join("servers.socket");
    if request == "up" {
        return listen(&rig, &socket).map(|()| ExitCode::SUCCESS);
    }
    let mut stream = UnixStream::connect(socket).context("no servers are up")?;
    stream.write_all(request.as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let answer = io::read_to_string(stream)?;
    let (code, output) = answer.split_once(' ').context("the servers have ended")?;
    print!("{output}");
    Ok(code.parse::<u8>().map_or(ExitCode::FAILURE, ExitCode::from))
}

fn listen(rig: &Rig, socket: &Path) -> Result<()> {
    ensure!(UnixStream::connect(socket).is_err(), "they are up already");
    children::end_on_signals()?;
    let shape = match std::env::var_os("PMIG_COUNT") {
        Some(_) => Shape::default().counting(),
        None => Shape::default(),
    };
    let builder = Builder::new(shape.stock())
        .guests(std::env::var("PMIG_SERVERS").map_or(Ok(2), |count| count.parse())?)
        .memory_mib(std::env::var("PMIG_MIB").map_or(Ok(1024), |size| size.parse())?);
    let cluster = &builder.logs(rig.fresh_logs("servers")?).boot()?;
    cluster.mark_logs()?;
    let nested = std::env::var("PMIG_NESTED").unwrap_or_default();
    for index in nested.split_terminator(',') {
        cluster.guest(index.parse()?).boot_container()?;
    }
    let servers = &cluster.stock_servers()?;
    if socket.exists() {
        fs::remove_file(socket)?;
    }
    let listener = UnixListener::bind(socket)?;
    // An idle guest costs a tenth of a core, so they and their clocks stand still between requests.
    let requests = Mutex::new(0);
    let count = &|change: i32| {
        let mut requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
        *requests += change;
        let command = if *requests == 0 { "stop" } else { "cont" };
        cluster.in_each_guest(|_, guest| monitor(guest, command))
    };
    count(0)?;
    println!("the servers are up");
    thread::scope(|scope| loop {
        let (mut stream, _) = listener.accept()?;
        scope.spawn(move || {
            let request = io::read_to_string(&stream)?;
            if request == "down" {
                stream.write_all(b"0 ")?;
                return Ok(raise(Signal::SIGTERM)?);
            }
            let answer = count(1).and_then(|_| serve(rig, cluster, servers, &request));
            let answer = count(-1).and(answer);
            let answer = answer.unwrap_or_else(|error| format!("1 {error:#}\n"));
            stream.write_all(answer.as_bytes())
        });
    })
}

fn serve(rig: &Rig, cluster: &Cluster, servers: &Servers<'_>, request: &str) -> Result<String> {
    if let Some(script) = request.strip_prefix("play ") {
        export(cluster, &rig.products().join("workloads"), "workloads")?;
        let unlock = "mountpoint -q /pmig/workloads || \
            { cp -au /pmig/workloads /var/tmp/ && mount --bind /var/tmp/workloads /pmig/workloads; }";
        cluster.in_each_guest(|_, guest| guest.run_ok(unlock))?;
        cluster.in_each_guest(|_, guest| import(guest, "cp -au workloads /pmig/"))?;
        let output = scenario::play(cluster, servers, script)?;
        cluster.in_each_guest(|_, guest| guest.pass_log())?;
        return Ok(format!("0 {output}"));
    }
    if request != "update" {
        return scenario::serve(cluster, servers, request);
    }
    for name in ["pmigctl", "pmig-relay"] {
        export(cluster, &rig.products().join(name), name)?;
    }
    let kernels = &cluster.shape().kernels;
    cluster.in_each_guest(|index, guest| {
        let module = match kernels[index.min(kernels.len() - 1)].as_str() {
            NEWEST_KERNEL => "pmig.ko".to_owned(),
            other => format!("kernels/{other}/pmig.ko"),
        };
        export(cluster, &rig.products().join(module), &guest.name())?;
        servers.control("stop", index, "")?;
        let replace = "install pmigctl /usr/sbin/ && install pmig-relay /usr/libexec/pmig/ && \
            cp $HOSTNAME /var/tmp/pmig.ko && { rmmod pmig; insmod /var/tmp/pmig.ko; }";
        import(guest, replace)?;
        servers.control("start", index, "")
    })?;
    Ok("0 ".to_owned())
}

/// Gives QEMU a command, and waits for the next prompt.
fn monitor(guest: &Guest, command: &str) -> Result<()> {
    let mut stream = UnixStream::connect(guest.spec().monitor_socket())?;
    writeln!(stream, "{command}")?;
    let pieces = BufReader::new(stream).split(b')').map_while(Result::ok);
    let mut prompts = pieces.filter(|text| text.ends_with(b"(qemu"));
    prompts.nth(1).map(drop).context("QEMU has ended")
}

/// Copies a file or directory to where [`import`] finds it.
fn export(cluster: &Cluster, path: &Path, name: &str) -> Result<()> {
    let mut cp = Command::new("cp");
    cp.arg("-auT").arg(path).arg(cluster.shared().join(name));
    ensure!(cp.status()?.success(), "{cp:?} has failed");
    Ok(())
}

/// Runs a script among the exported files, which nothing else in the guest sees.
fn import(guest: &Guest, script: &str) -> Result<String> {
    let script = format!("mount -t virtiofs shared /shared && cd /shared && {script}");
    let command = guest.command(["unshare", "--mount", "bash", "-c", &script]);
    command.output_ok()
}
