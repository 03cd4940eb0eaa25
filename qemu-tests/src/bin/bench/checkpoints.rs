// SPDX-License-Identifier: GPL-2.0

//! Checkpoints of 256 MiB that do not compress, to tmpfs, beside CRIU's.

use std::path::Path;

use anyhow::Result;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;

use crate::comparison::Comparison;
use crate::rival;
use crate::rival::Criu;
use crate::statistics;

/// Starts the victim. `result` ends it, and prints a time that it has logged.
const START: &str = r#"set -e; log=/run/victim; rm -rf $log* /run/pmig-images; mkdir -p /run/pmig-images/last
    /pmig/workloads/bench_victim $log beat=0 pulse=0 size=256
    PID=$(sed -n 's/^READY //p' $log)
    result() { touch $log.finish; tail --pid $PID -s 0.2 -f /dev/null; grep -q ^OK $log && sed -n "s/^$1 //p" $log; }"#;
/// Prints the size of an increment after 4,096 scattered pages have changed, and that of one after none have.
const INCREMENT: &str = r#"save() { /pmig/pmigctl --json checkpoint $PID /run/pmig-images | sed -n 's/.*"bytes": \([0-9]*\).*/\1/p'; }
    save >/dev/null; description=$(save)
    python3 -c "
import os, random
ranges = [[int(end, 16) for end in line.split()[0].split('-')] for line in open('/proc/$PID/maps')]
memory = os.open('/proc/$PID/mem', os.O_WRONLY)
for address in random.sample(range(*max(ranges, key=lambda one: one[1] - one[0]), 4096), 4096):
    os.pwrite(memory, os.urandom(4096), address)"
    echo $(save) $((description + 4096 * 4096)); kill -9 $PID"#;

pub(crate) fn measure(rig: &Rig, criu: &Path, runs: u32) -> Result<Vec<Comparison>> {
    let cluster = Cluster::builder()
        .guests(2)
        .memory_mib(2048)
        .logs(rig.fresh_logs("bench-checkpoints")?)
        .boot()?;
    let _agents = cluster.with_agents()?;
    Criu::install(&cluster, criu)?;
    let numbers = |script: &str| -> Result<Vec<f64>> {
        let told = cluster
            .guest(0)
            .run_ok_within(300, &format!("{START}\n{script}"))?;
        told.split_whitespace()
            .map(|word| Ok(word.parse()?))
            .collect()
    };
    let cycle = |save: &str, restore: &str| {
        numbers(&format!(
            "cp -p $log $log.then; {save}; result GAP; cat /run/pmig-images/last/* | wc -c
             rm $log.finish; cp -p $log.then $log; begin=${{EPOCHREALTIME/./}}000; {restore}; echo $(($(result RESUMED) - begin))"
        ))
    };
    let own = || {
        cycle(
            "/pmig/pmigctl checkpoint $PID /run/pmig-images/last/file >&2",
            "/pmig/pmigctl restore -d /run/pmig-images/last/file >&2",
        )
    };
    let other = || {
        cycle(
            &rival::run("dump --leave-running -t $PID", "last"),
            &rival::run("restore --restore-detached", "last"),
        )
    };
    own().and(other())?;
    let pairs = statistics::in_turns(runs, own, other)?;
    let column = |index: usize| {
        pairs
            .iter()
            .map(|(own, other)| (own[index], other[index]))
            .collect::<Vec<_>>()
    };
    let (increment, mib) = (numbers(INCREMENT)?, 1.0 / f64::from(1 << 20));
    Ok(vec![
        Comparison::of(
            ("pause ÷ that of `criu dump --leave-running`", "ms", 1e-6),
            &column(0),
        )
        .at_most(0.1),
        Comparison::of(
            (
                "time to the first instruction ÷ that of `criu restore`",
                "ms",
                1e-6,
            ),
            &column(2),
        )
        .at_most(0.3),
        Comparison::of(("size ÷ that of CRIU's images", "MiB", mib), &column(1)).at_most(1.0),
        Comparison::of(
            (
                "one increment ÷ 16 MiB of scattered dirty pages and the description",
                "MiB",
                mib,
            ),
            &[(increment[0], increment[1])],
        )
        .at_most(1.1),
    ])
}
