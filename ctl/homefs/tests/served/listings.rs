// SPDX-License-Identifier: GPL-2.0
//! The listings that the kernel repeats are as fresh and as whole as any.

use crate::Served;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Write;
use std::thread;
use std::time::Duration;

/// `lease()` has the kernel cache `d`. `change()` keeps the mtime, which the kernel would compare.
const PRELUDE: &str = "
import os, random, time
H = os.environ['H']
def ask(what): print(what, flush=True); input()
def fill(count):
    os.mkdir(H + '/d')
    for number in range(count): change(H + '/d', f'{number:040}')
def change(top, name):
    if name in model: os.unlink(f'{top}/{name}'); model.remove(name)
    else: open(f'{top}/{name}', 'w').close(); model.add(name)
    os.utime(H + '/d', (1, 1))
def check(what): assert sorted(os.listdir(what)) == sorted(model)
def lease():
    ask('grant')
    for _ in range(4): check('d')
model = set()";

/// Runs a program that asks for the grants and recalls of a server with the module.
fn run(program: &str) {
    let rig = Served::with(|setup| {
        setup.link.grant_leases();
        // A listing then overtakes the invalidation.
        setup
            .link
            .with(|link| link.latency = Duration::from_millis(3));
    });
    let mut child = rig.spawn(&format!("exec python3 -Ic \"{PRELUDE}\n{program}\""));
    let mut input = child.stdin.take().expect("a pipe");
    for line in BufReader::new(child.stdout.take().expect("a pipe")).lines() {
        match line.expect("a line").as_str() {
            "grant" => rig.link.grant_leases(),
            "stall" => {
                let client = Pid::from_raw(rig.client.pid as i32);
                kill(client, Signal::SIGSTOP).expect("stopped");
                input.write_all(b"\n").expect("written");
                thread::sleep(Duration::from_secs(3));
                kill(client, Signal::SIGCONT).expect("continued");
                continue;
            }
            _ => crate::until(rig.link.recall_leases()),
        }
        input.write_all(b"\n").expect("written");
    }
    let output = child.wait_with_output().expect("a status");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
#[ignore = "needs root"]
fn an_open_and_each_rewind_have_the_changes_after_a_lease() {
    run("
fill(3)
for end in (lambda: ask('recall'), lambda: time.sleep(2)):
    lease(); held = os.open('d', os.O_RDONLY); check(held); end()
    for name in 'abc': change(H + '/d', name); check(held)
    os.close(held); ask('recall'); change(H + '/d', 'e'); check('d')");
}

#[test]
#[ignore = "needs root"]
fn a_rewind_after_the_term_waits_for_a_client_that_has_stalled() {
    run("
fill(3); lease(); held = os.open('d', os.O_RDONLY); check(held); check(held)
ask('stall'); time.sleep(2); change(H + '/d', 'a'); check(held)");
}

#[test]
#[ignore = "needs root"]
fn a_directory_that_stays_open_after_its_lease_has_its_new_mode() {
    run("
fill(3); lease(); held = os.open('d', os.O_RDONLY); check(held); ask('recall')
os.chmod(H + '/d', 0o700); os.statvfs('.'); check(held); time.sleep(0.1)
assert [os.stat(held).st_mode & 0o777 for _ in range(2)] == [0o700] * 2");
}

#[test]
#[ignore = "needs root"]
fn a_lease_does_not_cover_the_new_path_of_a_directory() {
    run("
fill(0); os.makedirs(H + '/a/b'); os.mkdir(H + '/c'); ask('grant')
for _ in range(4): os.listdir('a/b')
# The lease outlasts this rename, and has neither the new entry nor the one above it.
os.rename('a/b', 'c/b'); os.rename(H + '/c', H + '/old'); os.makedirs(H + '/c/b/new')
assert os.listdir('c/b') == ['new']");
}

/// Each pass takes several reads, and goes on while others fill the kernel's cache.
#[test]
#[ignore = "needs root"]
fn passes_that_overlap_changes_have_each_other_name_once() {
    run("
random.seed(1); fill(1200); passes = []
for step in range(150):
    kind = random.choice('cllbbee')
    if kind == 'c':
        name = f'{random.randrange(1300):040}'
        ask('recall'); change(random.choice(['d', H + '/d']), name)
        for _, _, changed in passes: changed.add(name)
        check('d'); ask('grant'); check('d')
    elif kind == 'l':
        check('d')
    elif kind == 'b' and len(passes) < 2:
        entries = os.scandir('d')
        passes.append((entries, [next(entries).name for _ in range(random.choice([0, 1, 700]))], set()))
    elif passes:
        entries, names, changed = passes.pop(random.randrange(len(passes)))
        names += [entry.name for entry in entries]
        assert sorted(name for name in names if name not in changed) == sorted(model - changed), step");
}

#[test]
#[ignore = "needs root"]
fn a_pass_from_before_a_change_adds_nothing_to_later_listings() {
    run("
def take(entries, count): [next(entries) for _ in range(count)]
fill(1400); lease(); old = os.scandir('d'); take(old, 1)
ask('recall'); change(H + '/d', os.listdir(H + '/d')[-2]); ask('grant'); check('d'); check('d')
# The old one overtakes the new one, and stops short of its end.
new = os.scandir('d'); take(new, 600); take(old, 1398); list(new); check('d')");
}
