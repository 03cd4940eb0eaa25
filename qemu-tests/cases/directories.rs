// SPDX-License-Identifier: GPL-2.0

//! Directory trees that are copied with a program: its working directory, and those of `--copy-dir`.

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::copies::copy;
use crate::cases::copies::is_named;
use crate::cases::copies::leftovers;
use crate::cases::copies::number;
use crate::cases::faults::attempt;
use crate::cases::faults::without_fault;
use crate::cases::refusals::exit;
use crate::cases::same;
use crate::cases::workload::agents;
use crate::cases::workload::Workload;

/// Holds the working directory and what else a case needs.
const PLACE: &str = "/root/f2-trees";
const JOB: &str = "/root/f2-trees/job";
const INPUTS: &str = "for n in 0 1 2 3 4 5 6 7; do echo $n >in$n; done";
/// An entry of each type, with several owners and modes.
const VARIED: &str = "mkdir -p sub/deep empty; echo data >sub/deep/file; ln sub/deep/file twin; ln -s /etc outside; \
    ln -s nowhere dangling; chown -h 7:8 sub twin dangling; chmod 2750 sub; chmod 400 twin";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "copied_directory_has_later_inputs: a job finds the inputs that it opens later, and its tree comes back as it has become",
            inputs,
        )
        .timeout(180)
        .shares_agents(),
        Case::new(
            "copied_directory_keeps_results_whole: results that are appended and closed are one whole file, and renamed files leave no trace",
            results,
        )
        .timeout(180)
        .shares_agents(),
        Case::new(
            "copied_directory_keeps_sqlite_writing: a sqlite writer whose file is copied writes on, or is refused",
            sqlite,
        )
        .timeout(180)
        .shares_agents(),
        Case::new(
            "tmpfs_working_directory_is_copied: a working directory on tmpfs goes along without an option",
            on_tmpfs,
        )
        .shares_agents(),
        Case::new(
            "directories_are_not_copied_by_accident: a system, scratch, home or huge directory is not copied by accident",
            limits,
        )
        .timeout(180)
        .shares_agents(),
        Case::new(
            "aborted_copy_changes_no_directory: a failed migration leaves the destination's tree as it was",
            aborted,
        )
        .timeout(240)
        .thorough(),
        Case::new(
            "copied_directory_takes_many_files: a tree of 1,500 files goes there and back",
            many,
        )
        .timeout(300)
        .shares_agents()
        .thorough(),
    ]
}

fn clear(cluster: &Cluster) -> Result<()> {
    let remove = format!("rm -rf {PLACE}");
    cluster.in_each_guest(|_, guest| guest.run_ok(&remove))?;
    Ok(())
}

fn in_job(guest: &Guest, script: &str) -> Result<String> {
    guest.run_ok(&format!("set -e; mkdir -p {JOB}; cd {JOB}; {script}"))
}

/// Starts a job on the first host, in a directory that `script` fills.
fn start(cluster: &Cluster, script: &str, options: &str) -> Result<Workload> {
    clear(cluster)?;
    in_job(cluster.guest(0), script)?;
    let command = format!("local_directory.py dir={JOB} {options}");
    Workload::start(cluster.guest(0), &command)
}

/// Everything that a copy keeps.
fn listing(guest: &Guest) -> Result<String> {
    guest.run_ok(&format!(
        "cd {PLACE} && find . -type d -printf '%p %m %U %G\\n' -o -printf '%p %y %m %U %G %n %l %T@\\n' | sort && \
         find . -type f | sort | xargs -r cksum"
    ))
}

/// Runs pmigctl on the first host, and checks its exit code and that it names `code`.
fn told(agents: &Agents<'_>, command: &str, status: i32, code: &str) -> Result<String> {
    let output = agents.pmigctl(0, &format!("--json {command}"))?;
    ensure!(output.code == Some(status), "{command}: {output}");
    let text = output.text() + &output.errors();
    is_named(&text, code)?;
    Ok(text)
}

fn inputs(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let script = format!("{INPUTS}; {VARIED}; mkdir ../more; echo more >../more/file");
    let workload = start(cluster, &script, "job=reads")?;
    let (pid, more) = (workload.pid, format!("--copy-dir {PLACE}/more"));
    told(
        &agents,
        &format!("explain --home=never {pid}"),
        exit::NOT_MOVABLE,
        "directory-lost",
    )?;
    let command = format!("migrate --dry-run --copy-files {pid} node2");
    let text = told(&agents, &command, 0, "directory-copied")?;
    ensure!(text.contains(&format!("{JOB} (10 files, 26 B)")), "{text}");
    node2.run_ok(&format!("test ! -e {PLACE}"))?;
    copy(cluster, &agents, &workload, (0, 1), &more)?;
    same(&listing(node1)?, &listing(node2)?)?;

    // The trees follow it without the options.
    in_job(
        node2,
        "mv sub moved; rmdir empty; ln -sfn /usr outside; rm dangling; echo new >../more/new; chmod 711 .",
    )?;
    let report = copy(cluster, &agents, &workload, (1, 0), "")?;
    is_named(&report, "file-removed")?;
    same(&listing(node2)?, &listing(node1)?)?;

    // Which name of a file travels as the hard link depends on the order of readdir.
    for (route, script) in [
        ((0, 1), "mv moved/deep/file moved/deep/renamed"),
        ((1, 0), "mv twin moved/twin"),
    ] {
        in_job(cluster.guest(route.0), script)?;
        copy(cluster, &agents, &workload, route, "")?;
        same(&listing(node1)?, &listing(node2)?)?;
    }

    // For a hard link, the destination has other data with the same size and mtime.
    in_job(node1, "echo ours >one; ln one two; touch -d 2020-01-01 one")?;
    in_job(
        node2,
        "echo mine >one; echo more >two; touch -d 2020-01-01 one two",
    )?;

    // The destination has a file of its own, a newer one, an older one that is in use, and a symlink for a directory.
    in_job(
        node1,
        "echo ours | tee newer busy; mkdir trap mount; echo ours >trap/file; mount -t tmpfs none mount; touch mount/file",
    )?;
    in_job(
        node2,
        "echo theirs | tee own newer busy; touch -d 2100-01-01 newer; touch -d 2001-01-01 busy; mkdir ../target; \
         ln -s ../target trap",
    )?;
    let writer = node2.spawn(&format!("exec sleep 600 3>>{JOB}/busy"))?;
    node2.wait_until(20, "ls -l /proc/[0-9]*/fd/3 2>/dev/null | grep -q job/busy")?;
    let before = listing(node2)?;
    let command = format!("explain --to node2 --copy-dir {JOB} {pid}");
    let text = told(&agents, &command, exit::NOT_MOVABLE, "file-newer")?;
    is_named(&text, "file-busy")?;
    is_named(&text, "file-kind-differs")?;
    let command = format!("migrate --copy-files {pid} node2");
    told(&agents, &command, exit::NOT_MOVABLE, "file-kept")?;
    let options = "--copy-files --accept file-kept --accept copy-incomplete";
    let report = copy(cluster, &agents, &workload, (0, 1), options);
    in_job(node1, "umount mount")?;
    drop(writer);
    let report = report?;
    is_named(&report, "file-kept")?;
    is_named(&report, "file-not-copied")?;
    same(&before, &listing(node2)?)?;

    // What was not copied is neither replaced nor taken for deleted on the way back.
    let options = "--copy-files --accept file-kept";
    copy(cluster, &agents, &workload, (1, 0), options)?;
    let kept = in_job(node1, "cat newer busy trap/file one two")?;
    ensure!(kept.split_whitespace().eq(["ours"; 5]), "{kept}");
    workload.finish(node1)?;
    clear(cluster)
}

fn results(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = start(cluster, "true", "job=appends pause=20")?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    copy(cluster, &agents, &workload, (1, 0), "--copy-files")?;
    copy(cluster, &agents, &workload, (0, 1), "")?;
    workload.finish(cluster.guest(1))?;
    clear(cluster)
}

fn on_tmpfs(cluster: &Cluster) -> Result<()> {
    const JOB: &str = "/dev/shm/f2-job";
    let agents = agents(cluster)?;
    cluster.guest(0).run_ok(&format!("mkdir {JOB}"))?;
    let command = format!("local_directory.py dir={JOB} job=appends pause=20");
    let workload = Workload::start(cluster.guest(0), &command)?;
    is_named(
        &copy(cluster, &agents, &workload, (0, 1), "")?,
        "directory-copied",
    )?;
    copy(cluster, &agents, &workload, (1, 0), "")?;
    workload.finish(cluster.guest(0))?;
    cluster.in_each_guest(|_, guest| guest.run_ok(&format!("rm -r {JOB}")))?;
    Ok(())
}

fn sqlite(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node2 = cluster.guest(1);
    for journal in ["delete", "wal", "memory"] {
        let workload = start(cluster, "true", &format!("job=sqlite journal={journal}"))?;
        copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
        workload.finish(node2)?;
    }
    clear(cluster)
}

/// Starts a process that does nothing in `directory`.
fn idle(guest: &Guest, directory: &str) -> Result<Workload> {
    let script = "echo READY $$ >>$0; exec -a $0 sleep 600";
    let command = format!("env -C {directory} bash -c '{script}' LOG");
    Workload::launch(guest, "idle", &command)
}

fn limits(cluster: &Cluster) -> Result<()> {
    const HUGE: &str = "/dev/shm/f2-huge";
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(&format!("mkdir {HUGE}; cd {HUGE}; seq 10000 | xargs touch"))?;
    node2.run_ok(&format!("mkdir {HUGE}"))?;
    for (directory, reason, status) in [
        ("/", "a system directory", 0),
        ("/tmp", "a scratch directory", exit::NOT_MOVABLE),
        ("/root", "a whole home directory", exit::NOT_MOVABLE),
        (HUGE, "over the limit", 0),
    ] {
        let pid = idle(node1, directory)?.pid;
        let command = format!("migrate --dry-run --copy-files {pid} node2");
        let text = told(&agents, &command, status, "directory-not-copied")?;
        ensure!(text.contains(&format!("{directory} ({reason}")), "{text}");
        node1.run_ok(&format!("kill {pid}"))?;
    }
    let pid = idle(node1, "/shared")?.pid;
    let wrong = "--copy-dir / --copy-dir /nowhere --copy-dir /etc/passwd";
    let command = format!("migrate {wrong} --copy-dir /shared {pid} node2");
    let text = told(&agents, &command, exit::NOT_MOVABLE, "copy-dir-refused")?;
    is_named(&text, "directory-shared")?;
    ensure!(text.matches("\"copy-dir-refused\"").count() == 3, "{text}");
    node1.run_ok(&format!("kill {pid}"))?;
    cluster.in_each_guest(|_, guest| guest.run_ok(&format!("rm -r {HUGE}")))?;
    Ok(())
}

fn aborted(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = start(cluster, &format!("{INPUTS}; {VARIED}"), "job=reads")?;
    in_job(
        node2,
        "echo older >in0; ln -s older outside; touch -h -d 2001-01-01 in0 outside",
    )?;
    let before = listing(node2)?;
    let command = format!("migrate --copy-files {} node2", workload.pid);
    for fault in [
        "destination:transfer:end:kill",
        "destination:rebuild:end:error",
    ] {
        let output = attempt(&agents, fault, &command)?;
        ensure!(
            workload.wait_for_one_copy(cluster)? == 0,
            "{fault}: {output}"
        );
        node2.wait_until(60, "[ -z \"$(ls -A /var/lib/pmig/copies)\" ]")?;
        same(&before, &listing(node2)?)?;
        same("", &leftovers(node2)?)?;
    }
    without_fault(&agents, 1)?;
    copy(cluster, &agents, &workload, (0, 1), "--copy-files")?;
    same(&listing(node1)?, &listing(node2)?)?;
    workload.finish(node2)?;
    clear(cluster)
}

fn many(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let script = format!("{INPUTS}; for n in $(seq 1492); do echo $n >file$n; done");
    let workload = start(cluster, &script, "job=reads")?;
    for route in [(0, 1), (1, 0)] {
        let report = copy(cluster, &agents, &workload, route, "--copy-files")?;
        let downtime = number(&report, "downtime_us")?;
        println!("          downtime {} ms", downtime / 1000);
        same(&listing(node1)?, &listing(node2)?)?;
    }
    workload.finish(node1)?;
    clear(cluster)
}
