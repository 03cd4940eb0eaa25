// SPDX-License-Identifier: GPL-2.0
//! Finds the pages to drop in a real vessel.

use crate::restorer::testing::*;
use pmig_fixtures::*;
use pmig_memory::staging::stale::to_drop;
use pmig_sys::procfs;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::mm::vma;
use pmig_wire::PAGE_SIZE;
use std::fs::File;
use std::os::unix::fs::FileExt;

#[test]
#[ignore = "needs root"]
fn of_many_gaps_only_those_with_a_page_are_dropped() {
    require_root();
    let start = 0x1000_0000_0000;
    let gap = |page: u64| start + page * PAGE_SIZE..start + (page + 2) * PAGE_SIZE;
    let mut image = image(free_pid(1));
    let flags = vma::READ | vma::WRITE | vma::MAY_WRITE | vma::NOHUGEPAGE;
    add_vma(&mut image.processes[0], start, 2000, flags);
    let mut vessel = vessel(&image, &SpawnOptions::default());
    vessel.build(&image).expect("build");
    let path = procfs::path::of(vessel.pid(), "mem");
    let memory = File::options().read(true).write(true).open(path);
    let memory = memory.expect("mem");
    for page in (2..1000).step_by(4).chain([0, 401, 996]) {
        memory.write_all_at(b"x", gap(page).start).expect("write");
    }
    // This maps the zero page.
    let read = memory.read_exact_at(&mut [0], gap(800).start);
    read.expect("read");
    let gaps: Vec<_> = (0..1000).step_by(4).chain([1500]).map(gap).collect();
    let found = to_drop(vessel.pid(), &gaps).expect("scanned");
    assert_eq!(found, [0, 400, 800, 996, 1500].map(gap));
}
