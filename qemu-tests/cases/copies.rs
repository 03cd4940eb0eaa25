// SPDX-License-Identifier: GPL-2.0

//! Files that the other host lacks, has in an older version or in a newer one; programs of another build.

use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::agents::TOOL;
use qemu_tests::extent::some_of;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::faults::attempt;
use crate::cases::faults::strike;
use crate::cases::faults::with_fault;
use crate::cases::faults::without_fault;
use crate::cases::memory::set_huge_pages;
use crate::cases::refusals::exit;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

/// Where the programs keep their files.
const PLACE: &str = "/root/f2";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "missing_files_are_copied: files, their directories, owners, holes and mappings come along and back",
            missing,
        )
        .timeout(240).shares_agents(),
        Case::new(
            "older_files_get_a_delta: of a file that is there in an older version only the difference is sent",
            older,
        )
        .timeout(240).thorough(),
        Case::new(
            "newer_files_need_consent: a newer file is overwritten only if that was said",
            newer,
        )
        .timeout(180).thorough(),
        Case::new(
            "copied_files_keep_xattrs: extended attributes and access lists of files of every kind",
            attributes,
        )
        .timeout(180).thorough(),
        Case::new(
            "executables_match_by_build_id: a program is known by its build-id, and another build is neither run nor replaced",
            build,
        )
        .timeout(180).thorough(),
        Case::new(
            "hugetlbfs_files_are_copied: a file of huge pages that has a name comes along as others do, and back",
            huge_pages,
        )
        .timeout(180).thorough(),
        Case::new("small_disk_is_refused: a disk that is too small is refused", space).timeout(120).thorough(),
        Case::new(
            "closed_files_come_back_current: files that were closed or deleted elsewhere are so where the program comes back to",
            returns,
        )
        .timeout(180).thorough(),
        Case::new(
            "file_removal_survives_an_agent_crash: an agent dies between the removal of a file that was deleted elsewhere and the thaw",
            returns_to_dying_agent,
        )
        .timeout(240).thorough(),
        Case::new(
            "sqlite_wal_is_copied_in_a_transaction: a database with a write-ahead log on a disk of the source, in a transaction",
            |cluster| sqlite(cluster, "wal"),
        )
        .timeout(240).thorough(),
        Case::new(
            "aborted_copy_changes_no_file: whatever fails, the destination's files are as they were",
            |cluster| aborted(cluster, ABORTS),
        )
        .timeout(900).thorough(),
        Case::new(
            "copied_files_survive_agent_crashes: whichever agent dies, the files are whole on the host that has the process",
            |cluster| aborted(cluster, KILLS),
        )
        .timeout(900).thorough(),
        Case::new(
            "unix_socket_paths_survive_an_abort: the path of a unix socket leads to where the process is, whatever fails",
            socket_paths,
        )
        .timeout(180).thorough(),
    ]
}

fn json(guest: &Guest, agents: &Agents<'_>, arguments: &str) -> Result<(Option<i32>, String)> {
    let index = usize::from(guest.name() != "node1");
    let output = agents.pmigctl(index, arguments)?;
    Ok((output.code, format!("{}{}", output.text(), output.errors())))
}

/// Moves a program with its files; gives what is reported.
pub(crate) fn copy(
    cluster: &Cluster,
    agents: &Agents<'_>,
    workload: &Workload,
    (from, to): (usize, usize),
    option: &str,
) -> Result<String> {
    let name = cluster.guest(to).name();
    let command = format!("migrate --json {option} {} {name}", workload.pid);
    let (code, text) = json(cluster.guest(from), agents, &command)?;
    ensure!(
        code == Some(0),
        "{command}: {text}\n{}\n--- source\n{}\n--- destination\n{}",
        workload.text(cluster.guest(from))?,
        agents.log(from)?,
        agents.log(to)?
    );
    workload.ensure_only_in(cluster, to)?;
    workload.wait_for_beat(cluster.guest(to))?;
    let left = leftovers(cluster.guest(to))?;
    ensure!(left.is_empty(), "left over: {left}");
    Ok(text)
}

/// Matches temporary files, but not what is set aside, nor the markers that stay beside the checkpoints of earlier cases.
const TEMPORARY: &str =
    "-name '.pmig-*' ! -name '.pmig-claim-*' ! -name .pmig-job ! -name .pmig-set-aside";

/// Temporary files and notes of copies.
pub(crate) fn leftovers(guest: &Guest) -> Result<String> {
    Ok(guest
        .run(&format!(
            "find /root /dev/shm /tmp {TEMPORARY}; ls -A /var/lib/pmig/copies 2>/dev/null"
        ))?
        .text())
}

/// Everything about the files of a directory.
fn listing(guest: &Guest, place: &str) -> Result<String> {
    guest.run_ok(&format!(
        "[ -e {place} ] || exit 0; cd {place}; find . -printf '%p %y %m %U %G %s %T@\\n' | sort; \
         find . -type f -print0 | sort -z | xargs -0r sha256sum"
    ))
}

pub(crate) fn number(report: &str, name: &str) -> Result<u64> {
    let field = format!("\"{name}\":");
    let rest = report.split(&field).nth(1).context(field)?;
    let digits: String = rest
        .trim_start()
        .chars()
        .take_while(char::is_ascii_digit)
        .collect();
    Ok(digits.parse()?)
}

pub(crate) fn is_named(text: &str, code: &str) -> Result<()> {
    ensure!(
        text.contains(&format!("\"{code}\"")),
        "{code} is not named:\n{text}"
    );
    Ok(())
}

/// Lets both hosts forget the files of earlier programs.
fn clear(cluster: &Cluster) -> Result<()> {
    for guest in cluster.guests() {
        guest.run_ok(&format!("rm -rf {PLACE} /dev/shm/f2-*"))?;
    }
    Ok(())
}

fn missing(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    clear(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, &format!("local_files dir={PLACE}"))?;
    let pid = workload.pid;
    let (code, text) = json(
        node1,
        &agents,
        &format!("migrate --json --home=never {pid} node2"),
    )?;
    ensure!(
        code == Some(exit::NOT_MOVABLE),
        "without the option: {text}"
    );
    is_named(&text, "file-missing")?;
    for command in [
        format!("migrate --json --dry-run --copy-files {pid} node2"),
        format!("explain --json --to node2 --copy-files {pid}"),
    ] {
        let (code, text) = json(node1, &agents, &command)?;
        ensure!(code == Some(0), "{command}: {text}");
        is_named(&text, "file-copied")?;
        is_named(&text, "directory-made")?;
        ensure!(
            text.contains(&format!("{PLACE}/deep/er/inside")),
            "{command} does not name the file:\n{text}"
        );
    }
    ensure!(
        listing(node2, PLACE)?.is_empty(),
        "a dry run made something"
    );
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    // Back home there are older versions.
    let report = copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    is_named(&report, "file-replaced")?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    workload.finish(node2)?;
    clear(cluster)
}

/// It takes 5 pages, and 4 stay behind with the file that its copy will replace, one of them set aside for a hole.
fn huge_pages(cluster: &Cluster) -> Result<()> {
    const PAGES: u32 = 9;
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    for node in [node1, node2] {
        set_huge_pages(node, 2048, PAGES)?;
    }
    let workload = Workload::start(node1, "hugetlbfs_file")?;
    let command = format!("migrate --json {} node2", workload.pid);
    let (code, text) = json(node1, &agents, &command)?;
    ensure!(
        code == Some(exit::NOT_MOVABLE),
        "without the option: {text}"
    );
    is_named(&text, "hugetlb")?;
    // There may be a directory of the name that is none of huge pages.
    node2.run_ok("umount /dev/hugepages")?;
    let (code, text) = json(node1, &agents, &format!("{command} --copy-files"))?;
    node2.run_ok("mount -t hugetlbfs hugetlbfs /dev/hugepages")?;
    ensure!(
        code == Some(exit::NOT_MOVABLE),
        "without huge pages: {text}"
    );
    is_named(&text, "directory-missing")?;
    let report = copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    is_named(&report, "file-copied")?;
    let report = copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    is_named(&report, "file-replaced")?;
    workload.finish(node1)?;
    for node in [node1, node2] {
        node.run_ok("rm -f /dev/hugepages/m7-named-*")?;
        set_huge_pages(node, 2048, 0)?;
    }
    Ok(())
}

fn older(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    clear(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    // Pauses, so that little changes on the way.
    let command = format!("local_files dir={PLACE} big=64 pause=100");
    let workload = Workload::start(node1, &command)?;
    let whole = copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    // Two blocks of what is there are another; the last byte is missing.
    node1.run_ok(&format!(
        "printf x | dd of={PLACE}/big bs=1 seek=100 conv=notrunc; printf x | dd of={PLACE}/big bs=1M seek=40 conv=notrunc; \
         truncate -s -1 {PLACE}/big; touch -d '2001-01-01' {PLACE}/big"
    ))?;
    let part = copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    is_named(&part, "file-replaced")?;
    let (whole, part) = (number(&whole, "bytes")?, number(&part, "bytes")?);
    println!(
        "          {} KiB at first, {} KiB back",
        whole >> 10,
        part >> 10
    );
    ensure!(whole > 64 << 20, "only {whole} bytes were sent at first");
    ensure!(part < 24 << 20, "{part} bytes were sent back");
    let sums = [node1, node2].map(|node| node.run_ok(&format!("sha256sum <{PLACE}/big")));
    let [here, there] = sums;
    ensure!(here? == there?, "the two copies differ");
    workload.finish(node1)?;
    clear(cluster)
}

fn newer(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    clear(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, &format!("local_files dir={PLACE}"))?;
    let pid = workload.pid;
    node2.run_ok(&format!(
        "mkdir {PLACE}; echo theirs >{PLACE}/still; touch -d '2100-01-01' {PLACE}/still"
    ))?;
    let before = listing(node2, PLACE)?;
    for command in [
        format!("explain --json --to node2 --copy-files=update {pid}"),
        format!("migrate --json --copy-files {pid} node2"),
    ] {
        let (code, text) = json(node1, &agents, &command)?;
        ensure!(code == Some(exit::NOT_MOVABLE), "{command}: {text}");
        is_named(&text, "file-newer")?;
    }
    ensure!(listing(node2, PLACE)? == before, "a refusal changed files");
    workload.wait_for_beat(node1)?;
    let report = copy(cluster, &agents, &workload, (0, 1), "--copy-files=replace")?;
    is_named(&report, "file-replaced")?;
    let (_, listed) = json(node2, &agents, "set-aside --json")?;
    let mut paths = listed.split('"').filter(|word| word.contains("set-aside/"));
    let has_theirs = |path| {
        node2
            .run_ok(&format!("grep -qx theirs {path}{PLACE}/still"))
            .is_ok()
    };
    ensure!(paths.any(has_theirs), "it is not set aside: {listed}");
    workload.finish(node2)?;
    clear(cluster)
}

fn attributes(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, "file_xattrs dir=/root")?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files=update")?;
    workload.finish(node2)?;
    let workload = Workload::start(node1, "file_xattrs dir=/root long=1")?;
    for command in ["explain --json", "migrate --json --copy-files"] {
        let host = if command.starts_with("migrate") {
            " node2"
        } else {
            ""
        };
        let command = format!("{command} {}{host}", workload.pid);
        let (code, text) = json(node1, &agents, &command)?;
        ensure!(code == Some(exit::NOT_MOVABLE), "{command}: {text}");
        is_named(&text, "attribute-too-long")?;
    }
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    Ok(())
}

fn build(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let program = "/root/bin/program";
    let install = |from: &str, day: &str| {
        format!("rm -rf /root/bin; mkdir -p /root/bin; cp {PROGRAMS}/{from} {program}; touch -d {day} {program}")
    };
    node1.run_ok(&install("worker_threads", "2026-02-01"))?;
    let command = format!("{program} LOG foreground=1");
    let workload = Workload::launch(node1, "program", &command)?;
    // The same build with another time, and another inode.
    node2.run_ok(&install("worker_threads", "2026-03-01"))?;
    migrate(cluster, &agents, &workload, 0, 1)?;
    workload.wait_for_beat(node2)?;
    // Another build, older and newer, and no program at all.
    for (other, day, option) in [
        ("rseq_counters", "2025-01-01", "--copy-files"),
        ("rseq_counters", "2030-01-01", "--copy-files=replace"),
        ("check.py", "2025-01-01", ""),
    ] {
        node1.run_ok(&install(other, day))?;
        let before = listing(node1, "/root/bin")?;
        let another = Workload::launch(node2, "program", &command)?;
        let told = agents.pmigctl(1, &format!("migrate --json {option} {} node1", another.pid))?;
        ensure!(
            told.success() && told.text().contains("private-copy"),
            "{told}"
        );
        node1.run_ok(&format!(
            "cmp /proc/{}/exe {PROGRAMS}/worker_threads",
            another.pid
        ))?;
        ensure!(
            listing(node1, "/root/bin")? == before,
            "the destination's program has changed"
        );
        migrate(cluster, &agents, &another, 0, 1)?;
        another.finish(node2)?;
    }
    workload.wait_for_beat(node2)?;
    // A checkpoint does not contain the program.
    let saved = agents.pmigctl(1, &format!("checkpoint {} /shared/job.pmig", workload.pid))?;
    ensure!(saved.success(), "{saved}");
    let (code, text) = json(
        node1,
        &agents,
        "restore --json --detach --clone /shared/job.pmig",
    )?;
    ensure!(code == Some(exit::NOT_MOVABLE), "{text}");
    is_named(&text, "build-id-differs")?;
    // A program that the host lacks comes along like any file.
    node1.run_ok("rm -rf /root/bin")?;
    copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    workload.finish(node1)?;
    Ok(())
}

fn space(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    clear(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, &format!("local_files dir={PLACE} big=16"))?;
    node2.run_ok(&format!(
        "mkdir {PLACE}; mount -t tmpfs -o size=8m none {PLACE}"
    ))?;
    let command = format!("migrate --json --copy-files {} node2", workload.pid);
    let (code, text) = json(node1, &agents, &command)?;
    ensure!(code == Some(exit::NOT_MOVABLE), "{command}: {text}");
    is_named(&text, "not-enough-disk")?;
    node2.run_ok(&format!("mount -o remount,ro {PLACE}"))?;
    let (code, text) = json(node1, &agents, &command)?;
    ensure!(code == Some(exit::NOT_MOVABLE), "{command}: {text}");
    is_named(&text, "file-permission")?;
    node2.run_ok(&format!("umount {PLACE}"))?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    clear(cluster)
}

/// A program on the second host that has left files on the first: one that it has deleted since, and an older one.
fn away(cluster: &Cluster, agents: &Agents<'_>) -> Result<Workload> {
    clear(cluster)?;
    let node2 = cluster.guest(1);
    let workload = Workload::start(cluster.guest(0), &format!("closed_files.py dir={PLACE}"))?;
    copy(cluster, agents, &workload, (0, 1), "--copy-files")?;
    node2.run_ok(&format!("touch {}.away", workload.log))?;
    node2.wait_until(20, &format!("grep -q AWAY {}", workload.log))?;
    Ok(workload)
}

fn returns(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = away(cluster, &agents)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    // It has none of them open, and still they are not the ones that are there. Nobody has to ask for them again.
    node1.run_ok(&format!("test -s {PLACE}/doomed"))?;
    let report = copy(cluster, &agents, &workload, (1, 0), "")?;
    is_named(&report, "file-removed")?;
    is_named(&report, "file-replaced")?;
    node1.run_ok(&format!("test ! -e {PLACE}/doomed"))?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    workload.finish(node2)?;
    clear(cluster)
}

fn returns_to_dying_agent(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = away(cluster, &agents)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    with_fault(&agents, 0, "destination:thaw:delay=10000")?;
    let pid = workload.pid;
    let moving = node2.spawn(&format!(
        "exec {TOOL} migrate --json --copy-files {pid} node1"
    ))?;
    node1.wait_until(60, &format!("{TOOL} status | grep -q 'phase thaw'"))?;
    // What follows is: the decision is noted, copies get their names, files that were deleted elsewhere become backups,
    // those are hidden in new directories, the processes are thawed.
    let _strace = strike(node1, "mkdir", "signal=KILL")?;
    agents.wait_for_death(0, Duration::from_secs(40))?;
    let copies = format!("find {PLACE} -name '.pmig-*' | grep -q .");
    node1.run_ok(&format!("test ! -e {PLACE}/doomed && {copies}"))?;
    agents.start(0)?;
    let here = workload.wait_for_one_copy(cluster)?;
    let output = moving.wait(Duration::from_secs(60))?;
    ensure!(here == 0, "it does not run where it was decided: {output}");
    node1
        .wait_until(20, &format!("! {copies}"))
        .with_context(|| leftovers(node1).unwrap_or_default())?;
    node1.run_ok(&format!("test ! -e {PLACE}/doomed"))?;
    // What it has left behind elsewhere is still known.
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    workload.finish(node2)?;
    clear(cluster)
}

fn sqlite(cluster: &Cluster, journal: &str) -> Result<()> {
    let agents = agents(cluster)?;
    clear(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let command = format!("local_sqlite.py dir={PLACE} journal={journal}");
    let workload = Workload::start(node1, &command)?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    workload.finish(node2)?;
    clear(cluster)
}

/// Points at which something fails and the process stays.
const ABORTS: &[&str] = &[
    "source:prepare:end:error",
    "destination:prepare:end:error",
    "source:freeze:error",
    "source:transfer:end:error",
    "destination:capture:end:error",
    "destination:transfer:disconnect",
    "destination:rebuild:error",
    "destination:rebuild:end:error",
    "source:commit:error",
];

/// Points at which an agent dies.
const KILLS: &[&str] = &[
    "destination:prepare:end:kill",
    "source:transfer:kill",
    "destination:transfer:end:kill",
    "destination:rebuild:end:kill",
    "source:commit:kill",
    "destination:thaw:kill",
    "destination:thaw:end:kill",
    "source:thaw:kill",
];

fn aborted(cluster: &Cluster, faults: &[&str]) -> Result<()> {
    let agents = agents(cluster)?;
    let mut failures = Vec::new();
    for fault in some_of(faults) {
        if let Err(error) = one_fault(cluster, &agents, fault) {
            failures.push(format!("{fault}: {error:#}"));
            for (index, guest) in cluster.guests().iter().enumerate() {
                let _ = agents.kill(index);
                guest.run("pkill -KILL -f '^[/]pmig/workloads'; rm -rf /var/lib/pmig /run/pmig")?;
                agents.start(index)?;
            }
        }
    }
    ensure!(
        failures.is_empty(),
        "{} of {}:\n{}",
        failures.len(),
        faults.len(),
        failures.join("\n\n")
    );
    Ok(())
}

/// Both hosts see the files of the sockets.
fn socket_paths(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    for fault in [
        "destination:rebuild:end:error",
        "source:commit:error",
        "destination:rebuild:end:kill",
        "destination:thaw:kill",
    ] {
        let workload = Workload::start(cluster.guest(0), "unix_paths")?;
        let index = usize::from(fault.starts_with("destination"));
        let command = format!("migrate --json --timeout 30 {} node2", workload.pid);
        let text = attempt(&agents, fault, &command)?.to_string();
        let here = workload
            .wait_for_one_copy(cluster)
            .with_context(|| format!("{fault}: {text}"))?;
        if !fault.ends_with(":kill") {
            without_fault(&agents, index)?;
        }
        workload
            .finish(cluster.guest(here))
            .with_context(|| format!("{fault}, in guest {here}: {text}"))?;
    }
    Ok(())
}

fn one_fault(cluster: &Cluster, agents: &Agents<'_>, fault: &str) -> Result<()> {
    clear(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, &format!("local_files dir={PLACE} sparse=64"))?;
    // One file in an older version, all others missing.
    node2.run_ok(&format!(
        "mkdir {PLACE}; echo older >{PLACE}/data; touch -d 2001-01-01 {PLACE}/data {PLACE}"
    ))?;
    let before = listing(node2, PLACE)?;
    let index = usize::from(fault.starts_with("destination"));
    let command = format!(
        "migrate --json --timeout 30 --copy-files {} node2",
        workload.pid
    );
    let text = attempt(agents, fault, &command)?.to_string();
    let here = workload
        .wait_for_one_copy(cluster)
        .with_context(|| text.clone())?;
    if !fault.ends_with(":kill") {
        without_fault(agents, index)?;
    }
    ensure!(
        here == 1
            || fault.ends_with(":kill")
            || text.contains("\"fault-injected\"")
            || text.contains("link-lost"),
        "nothing has failed: {text}"
    );
    // What is left may take a moment to be noticed.
    node2.wait_until(
        60,
        &format!("[ -z \"$(find /root /dev/shm {TEMPORARY})$(ls -A /var/lib/pmig/copies 2>/dev/null)\" ]"),
    )
    .with_context(|| leftovers(node2).unwrap_or_default())?;
    if here == 0 {
        let mut now = listing(node2, PLACE)?;
        // That something was made in the directory and removed again shows in its time.
        let of_directory = |line: &&str| !line.starts_with(". ");
        now = now
            .lines()
            .filter(of_directory)
            .collect::<Vec<_>>()
            .join("\n");
        let before: Vec<&str> = before.lines().filter(of_directory).collect();
        ensure!(
            now == before.join("\n"),
            "before:\n{before:?}\nnow:\n{now}\n{text}"
        );
        copy(cluster, agents, &workload, (0, 1), "--copy-files").context("the second attempt")?;
    }
    workload.finish(node2)?;
    clear(cluster)
}
