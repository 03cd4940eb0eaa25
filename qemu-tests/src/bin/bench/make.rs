// SPDX-License-Identifier: GPL-2.0

//! A build with `CC='pmigctl run -- gcc'` on three hosts, beside the same on one.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::cluster::Builder;
use qemu_tests::cluster::Shape;
use qemu_tests::rig::Rig;

use crate::cap;
use crate::comparison::Comparison;
use crate::shell::Shell;
use crate::statistics::in_turns;

/// Writes twelve files of functions that take gcc some seconds to optimize, into a directory that only this host has.
const PROJECT: &str = r#"mkdir -p /srv/project; cd /srv/project
    for file in {1..12}; do
        for name in {1..20}; do
            echo "int f${file}_$name(int *a, int n) { int s = 0; for (int i = 0; i < n; i++) for (int j = 0; j < $name; j++)"
            echo "s += a[i] % ($file + j) ? a[j] * s : a[i + j] / $name; return s; }"
        done >f$file.c
    done
    printf '%s\n' 'CFLAGS = -O2 -g' 'all: $(patsubst %.c,%.o,$(wildcard *.c))' >Makefile"#;

pub(crate) fn measure(rig: &Rig, runs: u32) -> Result<Vec<Comparison>> {
    let shape = Shape {
        guests: 3,
        cpus: 1,
        most_cpus: vec![1],
        ..Shape::default()
    };
    let cluster = Builder::new(shape)
        .logs(rig.fresh_logs("bench-make")?)
        .boot()?;
    let _agents = cluster.with_agents()?;
    // TCG would translate the compiler anew for each address, which takes longer than the compilation.
    cluster.in_each_guest(|_, guest| guest.execute("sysctl kernel.randomize_va_space=0"))?;
    let node1 = cluster.guest(0);
    node1.wait_until(60, &format!("test $({TOOL} nodes | grep -c ready) = 3"))?;
    node1.execute(PROJECT)?;
    // Each guest reads the compiler and pmig from its disk, and TCG translates all that a compilation executes.
    node1.execute(&format!("cd /srv/project; set -- gcc -O2 -g -c f1.c -o
        for node in node{{2,3}}; do {TOOL} run --on $node -- $@ $node.out & done; $@ node1.out; wait"))?;
    let build = |compiler: &str| -> Result<(f64, String)> {
        let script = format!(
            "set -e; cd /srv/project; rm -f *.o; TIMEFORMAT=%R; {{ time make -s -j6 CC='{compiler}' >&3 2>&3; }} 3>&2 2>&1; cat *.o | cksum"
        );
        let told = cap::evenly(&cluster, || node1.execute(&script))?;
        let (seconds, sum) = told.split_once('\n').unwrap_or_default();
        eprintln!("{compiler}: {seconds} s");
        Ok((seconds.parse()?, sum.to_owned()))
    };
    let all = in_turns(
        runs,
        || build(&format!("{TOOL} run -- gcc")),
        || build("gcc"),
    )?;
    ensure!(
        all.iter().all(|(own, alone)| own.1 == alone.1),
        "the objects differ: {all:?}"
    );
    let pairs: Vec<_> = all.iter().map(|(own, alone)| (own.0, alone.0)).collect();
    Ok(vec![Comparison::of(
        ("`make -j6` with `run` on three guests ÷ on one", "s", 1.0),
        &pairs,
    )
    .at_most(1.0)])
}
