// SPDX-License-Identifier: GPL-2.0
//! What the work of a visitor costs in requests.

use crate::Served;
use std::fs;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Write;

#[derive(Clone, Copy, Debug)]
struct Cost {
    /// The messages to the server, and those of them that it answers.
    messages: usize,
    round_trips: usize,
    /// The requests of the client's kernel, and the notifications to it.
    fuse_requests: usize,
    notifications: usize,
    /// The client's calls of `write` and its kin. Most wake another thread.
    writes: usize,
}

impl Served {
    fn cost_so_far(&self) -> Cost {
        let (mut fuse_requests, mut notifications, mut all_writes) = (0, 0, 0);
        let tasks = fs::read_dir(format!("/proc/{}/task", self.client.pid)).expect("listed");
        // The first thread reads the link. Of the others only one reads, and those that notify only write.
        for (index, task) in tasks.enumerate() {
            let text = fs::read_to_string(task.expect("a task").path().join("io")).expect("read");
            let [reads, writes] = ["syscr: ", "syscw: "].map(|key| {
                let count = text.lines().find_map(|line| line.strip_prefix(key));
                count.expect("a field").parse::<usize>().expect("a number")
            });
            all_writes += writes;
            fuse_requests += if index == 0 { 0 } else { reads };
            notifications += if reads == 0 { writes } else { 0 };
        }
        self.link.with(|link| Cost {
            messages: link.requests,
            round_trips: link.round_trips,
            fuse_requests,
            notifications,
            writes: all_writes,
        })
    }

    /// Runs Python's `setup`, and returns the cost of each of the `steps` after it.
    fn costs<const N: usize>(&self, setup: &str, steps: [&str; N]) -> [Cost; N] {
        let pause = "\nprint(flush=True); input()\n";
        let program = format!(
            "import os, shutil\n{setup}{pause}{}{pause}",
            steps.join(pause)
        );
        let mut child = self.spawn(&format!("exec python3 -Ic \"{program}\""));
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let mut input = child.stdin.take().expect("a pipe");
        let mut pause = || {
            lines.next().expect("no failure").expect("a line");
            let cost = self.cost_so_far();
            input.write_all(b"\n").expect("written");
            cost
        };
        let mut last = pause();
        let all = steps.map(|_| {
            let now = pause();
            let before = std::mem::replace(&mut last, now);
            Cost {
                messages: now.messages - before.messages,
                round_trips: now.round_trips - before.round_trips,
                fuse_requests: now.fuse_requests - before.fuse_requests,
                notifications: now.notifications - before.notifications,
                writes: now.writes - before.writes,
            }
        });
        assert!(child.wait().expect("a status").success());
        println!("{all:?}");
        all
    }
}

const TREE: &str = "mkdir -p $(yes deep | head -30 | tr '\\n' /)";
const WALK: &str = "
def walk():
    path = 'deep'
    while names := os.listdir(path): path += '/' + names[0]
    assert path.count('deep') == 30";

#[test]
#[ignore = "needs root"]
fn a_small_directory_comes_with_its_open() {
    let [cost] = Served::view_of(TREE).costs(WALK, ["walk()"]);
    // The other is the lookup.
    assert!(cost.round_trips < 30 * 2 + 10, "{cost:?}");
}

#[test]
#[ignore = "needs root"]
fn the_kernel_repeats_the_listing_of_a_leased_directory() {
    let view = Served::with(|setup| {
        setup.view = Some(TREE);
        setup.link.grant_leases();
    });
    let [_, cost] = view.costs(
        WALK,
        ["walk(); walk(); walk()", "for _ in range(200): walk()"],
    );
    // Those are `OPENDIR` and `RELEASEDIR`. The rest is for terms and attributes that end meanwhile.
    assert!(cost.fuse_requests < 6000 * 2 + 2000, "{cost:?}");
    assert!(cost.round_trips < 6000 / 10, "{cost:?}");
}

#[test]
#[ignore = "needs root"]
fn a_new_file_costs_three_round_trips_and_its_removal_one() {
    let create = "
for number in range(200):
    with open(f'new/{number}', 'wb') as file: file.write(bytes(4096))";
    let [made, removed] = Served::view().costs("os.mkdir('new')", [create, "shutil.rmtree('new')"]);
    assert!(made.fuse_requests < 200 * 7 + 20, "{made:?}");
    // The lookup, the open and the write. The close is not waited for.
    assert!(made.round_trips < 200 * 3 + 20, "{made:?}");
    assert!(made.messages < 200 * 4 + 20, "{made:?}");
    assert!(made.notifications < 20, "{made:?}");
    assert!(removed.fuse_requests < 200 * 2 + 20, "{removed:?}");
    assert!(removed.round_trips < 200 + 20, "{removed:?}");
    // The request, the invalidation of the file and the reply. The node goes back with the next request.
    assert!(removed.writes < 200 * 4 - 20, "{removed:?}");
}

#[test]
#[ignore = "needs root"]
fn a_small_file_costs_one_round_trip() {
    let view = Served::view_of(
        "mkdir small; for n in $(seq 200); do head -c 4096 /dev/zero >small/$n; done",
    );
    let read = "
for name in os.listdir('small'):
    os.stat('small/' + name)
    with open('small/' + name, 'rb') as file: assert len(file.read()) == 4096";
    let [cost] = view.costs("", [read]);
    assert!(cost.round_trips < 200 + 20, "{cost:?}");
}
