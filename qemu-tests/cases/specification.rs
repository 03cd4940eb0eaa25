// SPDX-License-Identifier: GPL-2.0

//! The kernel source's own netlink tool drives the module from `kmod/pmig.yaml`.

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::MODULE;
use qemu_tests::case::skip;
use qemu_tests::command::Output;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;
use serde_json::Value;

/// Where guests see the tool and the specification.
const TOOL: &str = "/pmig/ynl/cli.py";
const SPECIFICATION: &str = "/pmig/pmig.yaml";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("the kernel's netlink tool asks the module who it is", hello),
        Case::new(
            "the kernel's netlink tool makes a session and sees it in the list",
            sessions,
        )
        .thorough(),
        Case::new(
            "the kernel's netlink tool hears what becomes of a session",
            events,
        )
        .thorough(),
        Case::new(
            "the kernel's netlink tool describes a process without touching it",
            survey,
        )
        .thorough(),
        Case::new(
            "the kernel's netlink tool prints the text of a refusal",
            refusal,
        )
        .thorough(),
        Case::new(
            "sessions_belong_to_their_container: with its PIDs, hidden from the host, and until it ends",
            contained,
        ),
    ]
}

/// Loads the module; the guest to use it in, or a reason to skip if there is nothing to test yet.
pub(crate) fn prepared(cluster: &Cluster) -> Result<&Guest> {
    let guest = cluster.guest(0);
    let there = guest.run(&format!("[ -f {MODULE} ] && [ -f {TOOL} ]"))?;
    if !there.success() {
        skip("pmig.ko or the kernel source's netlink tool is not there")?;
    }
    guest.run_ok(&format!("insmod {MODULE}"))?;
    Ok(guest)
}

fn ynl(guest: &Guest, arguments: &str) -> Result<Output> {
    // -B: the tool is on a read-only file system. The schema is checked where the specification is built.
    guest.run(&format!(
        "python3 -B {TOOL} --spec {SPECIFICATION} --no-schema --output-json {arguments}"
    ))
}

fn ynl_ok(guest: &Guest, arguments: &str) -> Result<Value> {
    let output = ynl(guest, arguments)?;
    ensure!(output.success(), "{arguments}: {output}");
    serde_json::from_str(&output.text()).with_context(|| format!("{arguments}: {output}"))
}

/// Runs a Python program that uses the tool's library. That keeps a socket open over several requests.
pub(crate) fn run_script(guest: &Guest, script: &str) -> Result<()> {
    let script = format!(
        "import sys
sys.dont_write_bytecode = True
sys.path.insert(0, '/pmig/ynl')
from lib import NlError, YnlFamily
specification = '{SPECIFICATION}'
{script}
print('well')"
    );
    let output = guest.command(["python3", "-c", &script]).output()?;
    ensure!(output.success() && output.text() == "well", "{output}");
    Ok(())
}

fn hello(cluster: &Cluster) -> Result<()> {
    let guest = prepared(cluster)?;
    let reply = ynl_ok(guest, "--do hello")?;
    ensure!(reply["abi"] == 1, "{reply}");
    ensure!(
        reply["release"] == guest.run_ok("uname -r")?.as_str(),
        "{reply}"
    );
    let version = reply["module-version"].as_str().unwrap_or_default();
    let built = guest.run_ok(&format!("modinfo --field version {MODULE}"))?;
    let tool = guest.run_ok("/pmig/pmigctl --version")?;
    ensure!(
        version == built && tool == format!("pmigctl {version}"),
        "{reply}, {built}, {tool}"
    );
    ensure!(reply["harvested"].is_array(), "{reply}");
    Ok(())
}

fn sessions(cluster: &Cluster) -> Result<()> {
    const MIGRATION: &str = "00112233445566778899aabbccddeeff";
    let guest = prepared(cluster)?;
    let request = format!(
        "--do session-new --json '{{\"role\": \"source\", \"migration\": \"{MIGRATION}\"}}'"
    );
    let reply = ynl_ok(guest, &request)?;
    ensure!(reply["session"].as_u64() > Some(0), "{reply}");
    // The socket is closed, so its session is over.
    let all = ynl_ok(guest, "--dump status")?;
    ensure!(all.as_array().is_some_and(Vec::is_empty), "{all}");

    let script = format!(
        "family = YnlFamily(specification, schema='')
migration = '{MIGRATION}'
made = family.do('session-new', {{'role': 'destination', 'migration': migration}})
listed = family.dump('status', {{}})
assert len(listed) == 1, listed
(one,) = listed
assert one['session'] == made['session'], (one, made)
assert one['role'] == 'destination' and one['state'] == 'open', one
assert one['migration'].replace(' ', '') == migration, one
assert one['owned'] == 1 and one['threads'] == 0, one
try:
    YnlFamily(specification, schema='').do('session-end', made)
    assert False, 'it is not the owner'
except NlError as error:
    assert 'another socket owns the session' in str(error), error
family.do('session-end', made)
assert family.dump('status', {{}}) == []"
    );
    run_script(guest, &script)
}

fn contained(cluster: &Cluster) -> Result<()> {
    let guest = prepared(cluster)?;
    let script = "import os, signal, socket, subprocess
host = YnlFamily(specification, schema='')
def is_refused(family, command, request, text):
    try:
        family.do(command, request)
    except NlError as error:
        return text in str(error)
own = host.do('session-new', {'role': 'source', 'migration': 'aa' * 16})
channel, other = socket.socketpair()
os.unshare(os.CLONE_NEWPID)
init = os.fork()
if init == 0:
    os.unshare(os.CLONE_NEWNET)
    family, job = YnlFamily(specification, schema=''), subprocess.Popen(['sleep', '600'])
    assert family.dump('status', {}) == []
    assert is_refused(family, 'adopt', own, 'there is no session')
    assert is_refused(family, 'guard', {}, 'a container cannot')
    made = family.do('session-new', {'role': 'source', 'migration': 'bb' * 16})
    family.do('freeze', dict(made, **{'pids': [job.pid], 'deadline-ms': 5000}))
    other.send(b'%d' % family.sock.getsockname()[0])
    other.recv(1)
    family.do('commit', made)
    (listed,) = family.dump('status', {})
    assert (listed['pid'], listed['state'], listed['owned']) == (2, 'committed', 1), listed
    other.send(b'%d' % made['session'])
    signal.pause()
other.close()
# The same port ID in another network namespace is another socket.
with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16) as namesake:
    namesake.bind((int(channel.recv(99)), 0))
channel.send(b'.')
assert is_refused(host, 'adopt', {'session': int(channel.recv(99))}, 'there is no session')
assert [listed['session'] for listed in host.dump('status', {})] == [own['session']]
os.kill(init, signal.SIGKILL)
os.wait()";
    run_script(guest, script)?;
    // A session that is left would pin the module.
    guest.run_ok("rmmod pmig").map(drop)
}

fn events(cluster: &Cluster) -> Result<()> {
    let guest = prepared(cluster)?;
    let pid = guest.start("sleep 600", "/tmp/sleep.log")?;
    let script = format!(
        "migration = '00112233445566778899aabbccddeeff'
ear = YnlFamily(specification, schema='')
ear.ntf_subscribe('events')
mouth = YnlFamily(specification, schema='')
made = mouth.do('session-new', {{'role': 'source', 'migration': migration}})
mouth.do('freeze', dict(made, **{{'pids': [{pid}], 'deadline-ms': 5000}}))
mouth.do('thaw', made)
heard = ear.poll_ntf(duration=20)
for state in 'frozen', 'ended':
    event = next(heard)
    assert event['name'] == 'event', event
    message = event['msg']
    assert message['session'] == made['session'] and message['pid'] == {pid}, message
    assert message['migration'].replace(' ', '') == migration, message
    assert message['state'] == state, message"
    );
    run_script(guest, &script)
}

fn survey(cluster: &Cluster) -> Result<()> {
    let guest = prepared(cluster)?;
    let pid = guest.start("sleep 600", "/tmp/sleep.log")?;
    let parts = ynl_ok(
        guest,
        &format!("--dump survey --json '{{\"pids\": [{pid}]}}'"),
    )?;
    let mut records = String::new();
    for part in parts.as_array().context("not a list")? {
        records.push_str(part["records"].as_str().context("no records")?);
    }
    let name: String = b"sleep"
        .iter()
        .map(|letter| format!("{letter:02x}"))
        .collect();
    ensure!(
        records.contains(&name),
        "its name is not in its records: {records}"
    );
    let state = guest.run_ok(&format!(
        "sed -n 's/^State:\\t\\(.\\).*/\\1/p' /proc/{pid}/status"
    ))?;
    ensure!(state == "S", "its state is {state}");
    Ok(())
}

fn refusal(cluster: &Cluster) -> Result<()> {
    let guest = prepared(cluster)?;
    let request = "--do freeze --json '{\"session\": 4711, \"pids\": [1], \"deadline-ms\": 10}'";
    let output = ynl(guest, request)?;
    ensure!(
        output.code == Some(1)
            && output
                .text()
                .contains("Netlink error: there is no session 4711"),
        "{output}"
    );
    // Without CAP_SYS_ADMIN nothing is told.
    let arguments = [
        "python3",
        "-B",
        TOOL,
        "--spec",
        SPECIFICATION,
        "--no-schema",
        "--do",
        "hello",
    ];
    let output = guest.command(arguments).user(1000).output()?;
    ensure!(
        output.code == Some(1) && output.text().contains("Operation not permitted"),
        "{output}"
    );
    Ok(())
}
