// SPDX-License-Identifier: GPL-2.0
//! Between different CPUs it counts what a process uses.

use crate::cases::program_trees::told;
use crate::cases::workload::agents;
use crate::cases::workload::is_refused;
use crate::cases::workload::migrate;
use crate::cases::workload::travel_with;
use crate::cases::workload::Workload;
use anyhow::ensure;
use anyhow::Result;
use qemu_tests::case::skip;
use qemu_tests::Case;
use qemu_tests::Cluster;

const WITHOUT_AVX: &str = "max,-aes,-vaes,-avx,-avx2,-fma,-f16c,-mpx,-pku";
/// Two models with the features that both have, as docs/cpus.md advises. AMD's keeps the flags on which no program depends.
pub(crate) const VENDORS: [&str; 2] = [
    "Haswell-noTSX",
    "EPYC,-adx,-rdseed,-sha-ni,-sse4a,-clflushopt,-3dnowprefetch,-mmxext,-xgetbv1,+erms",
];

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new("cpu_features_count_by_use: what needs nothing that a CPU lacks goes there and back; the rest is refused by name", by_use)
            .cpu(["max", "max,-pku,-aes"]).timeout(180),
        Case::new("a_visit_to_a_larger_cpu: the loader gets room for its registers, and a job returns unless it may have chosen newer code", visit)
            .cpu([WITHOUT_AVX, "max,-aes,-vaes"]).timeout(300),
        Case::new("cpu_numbers_stay_within_the_first_hosts: and an affinity outlasts a smaller host", counts)
            .most_cpus([1, 2]).timeout(600).thorough(),
        Case::new("vendors_differ: numpy and a JVM go from one CPU of Intel to two of AMD and back", vendors)
            .cpu(VENDORS).most_cpus([1, 2]).timeout(1500).thorough(),
    ]
}

fn counts(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let visits = |job: &Workload, to: usize, cpus: &str| {
        let report = migrate(cluster, &agents, job, 1 - to, to)?;
        let found = cluster
            .guest(to)
            .run_ok(&format!("taskset -c -p {}", job.pid))?;
        ensure!(
            found.trim().ends_with(&format!(": {cpus}")),
            "{found} and not {cpus}"
        );
        Ok(report)
    };
    let (small, large) = (cluster.guest(0), cluster.guest(1));
    let job = Workload::start(large, "anon_memory")?;
    large.run_ok(&format!("taskset -a -c -p 0,1 {}", job.pid))?;
    ensure!(visits(&job, 0, "0")?.contains("cpu-fewer"));
    visits(&job, 1, "0,1")?;
    job.finish(large)?;

    let job = Workload::start(small, "anon_memory")?;
    for _ in 0..2 {
        ensure!(visits(&job, 1, "0")?.contains("cpu-limited"));
        visits(&job, 0, "0")?;
    }
    visits(&job, 1, "0")?;
    large.run_ok(&format!("taskset -a -c -p 0,1 {}", job.pid))?;
    visits(&job, 0, "0")?;
    visits(&job, 1, "0,1")?;
    job.finish(large)?;

    let job = Workload::start(small, "anon_memory")?;
    small.run_ok("mkdir -p /etc/pmig && echo 'all-cpus = true' >/etc/pmig/pmig.toml")?;
    let visited = visits(&job, 1, "0,1");
    small.run_ok("rm /etc/pmig/pmig.toml")?;
    visited?;
    job.finish(large).map(drop)
}

fn vendors(cluster: &Cluster) -> Result<()> {
    let (agents, intel) = (agents(cluster)?, cluster.guest(0));
    intel.run_ok("grep -q GenuineIntel /proc/cpuinfo")?;
    cluster
        .guest(1)
        .run_ok("grep -q AuthenticAMD /proc/cpuinfo")?;
    travel_with(cluster, &agents, "python_numpy.py", &[1, 0])?;
    let java = told("java -cp /usr/lib/pmig-tests JavaThreads LOG");
    let java = Workload::launch(intel, "java_threads", &java)?;
    intel.wait_until(300, &format!("grep -qs '[1-9]' {}.beat", java.log))?;
    for to in [1, 0] {
        migrate(cluster, &agents, &java, 1 - to, to)?;
        java.wait_for_beat(cluster.guest(to))?;
    }
    java.finish(intel).map(drop)
}

fn by_use(cluster: &Cluster) -> Result<()> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    if !node1
        .run("grep -w pku /proc/cpuinfo | grep -qw aes")?
        .success()
    {
        return skip("this machine gives its guests no protection keys or no AES");
    }
    let agents = agents(cluster)?;
    travel_with(cluster, &agents, "perl_hashes.pl", &[1, 0])?;
    for (program, texts) in [
        ("cpu_registers", ["cpu-features", "pku in /pmig"]),
        ("protection_keys", ["cpu-features", "protection keys"]),
        (
            "cpu_feature_use library=/usr/lib/x86_64-linux-gnu/libcrypto.so.3",
            ["cpu-features", "aes in /usr/lib"],
        ),
        (
            "cpu_feature_use generates=1",
            ["cpu-features", "code generated at run time"],
        ),
        ("cpu_feature_use handler=1", ["cpu-state", "signal handler"]),
    ] {
        let workload = Workload::start(node1, program)?;
        is_refused(&agents, 0, &format!("{} node2", workload.pid), &texts)?;
        workload.finish(node1)?;
    }
    // The smaller frame is understood where there are more registers.
    for program in ["cpu_feature_use generates=1 handler=1", "cpu_registers"] {
        let workload = Workload::start(node2, program)?;
        migrate(cluster, &agents, &workload, 1, 0)?;
        workload.finish(node1)?;
    }
    Ok(())
}

fn visit(cluster: &Cluster) -> Result<()> {
    let (small, large) = (cluster.guest(0), cluster.guest(1));
    if !large.run("grep -qw avx2 /proc/cpuinfo")?.success() {
        return skip("this machine gives its guests no AVX2");
    }
    let agents = agents(cluster)?;
    let has_bound = |job: &Workload| large.wait_until(60, &format!("grep -q ^BOUND {}", job.log));
    let doctor = agents.pmigctl(0, "doctor --peer node2")?;
    ensure!(doctor.text().contains("GLIBC_TUNABLES="), "{doctor}");

    let job = Workload::start(small, "xsave_loader")?;
    let mappings = format!("grep ld-linux /proc/{}/maps | cut -d' ' -f1-3", job.pid);
    let before = small.run_ok(&mappings)?;
    migrate(cluster, &agents, &job, 0, 1)?;
    has_bound(&job)?;
    let after = large.run_ok(&mappings)?;
    ensure!(
        before.contains("r--p") && before == after,
        "{before}\nbecame\n{after}"
    );
    migrate(cluster, &agents, &job, 1, 0)?;
    job.wait_for_beat(small)?;
    job.finish(small)?;

    let checkpoint = |index, job: &Workload, name: &str| {
        let command = format!("checkpoint --stop {} /shared/{name}.pmig", job.pid);
        let saved = agents.pmigctl(index, &command)?;
        ensure!(saved.success(), "{saved}");
        agents.pmigctl(
            1 - index,
            &format!("restore --json --detach /shared/{name}.pmig"),
        )
    };
    // This library chooses between SSE and AVX by itself, and is small enough to decode under TCG.
    let job = Workload::start(small, "xsave_loader library=libxxhash.so.0")?;
    let restored = checkpoint(0, &job, "small")?;
    ensure!(restored.success(), "{restored}");
    has_bound(&job)?;
    let texts = ["cpu-features", "avx2", "libxxhash"];
    is_refused(&agents, 1, &format!("{} node1", job.pid), &texts)?;
    job.finish(large)?;

    let job = Workload::start(large, "xsave_loader")?;
    let refused = checkpoint(1, &job, "large")?;
    let is_named = ["cpu-features", "avx2", "libc.so.6"].map(|text| refused.text().contains(text));
    ensure!(!refused.success() && is_named == [true; 3], "{refused}");
    let restored = agents.pmigctl(1, "restore --detach /shared/large.pmig")?;
    ensure!(restored.success(), "{restored}");
    job.finish(large)?;

    let job = Workload::start(small, "cpu_feature_use generates=1")?;
    let texts = ["cpu-state", "code generated at run time"];
    is_refused(&agents, 0, &format!("{} node2", job.pid), &texts)?;
    job.finish(small)?;

    let job = Workload::start(small, "xsave_static")?;
    migrate(cluster, &agents.by("post-copy"), &job, 0, 1)?;
    large.wait_until(60, &format!("grep -q ^RAISED {}", job.log))?;
    job.finish(large).map(drop)
}
