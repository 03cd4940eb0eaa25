// SPDX-License-Identifier: GPL-2.0
//! The Slurm job that this process runs in, and what it asks of the controller.

use anyhow::ensure;
use anyhow::Context;
use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

/// One allocation of a job.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) id: String,
    /// What Slurm's commands call it. The ID of an array's last task also names the whole array.
    name: String,
    pub(super) cluster: String,
    pub(super) node: String,
    /// How often it has been requeued.
    pub(super) restart: u32,
    /// The step, under `srun`. Each allocation numbers them from 0 (`batch_requeue_fini()`).
    pub(super) step: Option<String>,
}

/// The pauses in seconds before a command is repeated that could not reach the controller.
const PAUSES: [u64; 6] = [1, 2, 5, 15, 30, 60];

/// How the names of the variables begin that filter or format the output of Slurm's commands, or aim them at another cluster.
/// A job inherits them from its submitter's shell.
const PREFERENCES: [&str; 7] = [
    "SQUEUE_",
    "SINFO_",
    "SCONTROL_",
    "SLURM_CLUSTERS",
    "SLURM_BITSTR_LEN",
    "SLURM_DEBUG_FLAGS",
    "SLURM_TIME_FORMAT",
];

/// Returns a command with this `environment`, but without the user's [`PREFERENCES`].
fn command(program: &str, environment: impl Iterator<Item = (OsString, OsString)>) -> Command {
    let is_preference = |name: &OsString| {
        let mut starts = PREFERENCES.iter();
        starts.any(|start| name.as_encoded_bytes().starts_with(start.as_bytes()))
    };
    let mut command = Command::new(program);
    command
        .env_clear()
        .envs(environment.filter(|(name, _)| !is_preference(name)));
    command
}

/// Runs a program of Slurm, and returns its output.
fn slurm(program: &str, words: &[&str]) -> anyhow::Result<String> {
    let mut pauses = PAUSES.into_iter();
    loop {
        let output = command(program, env::vars_os())
            .args(words)
            .output()
            .with_context(|| format!("cannot start {program}"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        // Texts of src/common/slurm_errno.c.
        let said = String::from_utf8_lossy(&output.stderr);
        let is_transient = [
            "Unable to contact",
            "timed out",
            "Zero Bytes",
            "temporarily",
        ]
        .iter()
        .any(|text| said.contains(text));
        let pause = pauses.next().filter(|_| is_transient);
        thread::sleep(Duration::from_secs(
            pause.with_context(|| format!("{program} says: {}", said.trim()))?,
        ));
    }
}

impl Job {
    pub(super) fn from_environment() -> anyhow::Result<Self> {
        let id = env::var("SLURM_JOB_ID").ok();
        let id = id.context(
            "this is no job of Slurm: put `exec pmigctl slurm PROGRAM` into an sbatch script",
        )?;
        let name = match ["SLURM_ARRAY_JOB_ID", "SLURM_ARRAY_TASK_ID"].map(env::var) {
            [Ok(array), Ok(index)] => format!("{array}_{index}"),
            _ => id.clone(),
        };
        // A job that a step has submitted inherits its variables.
        let step = env::var("SLURM_STEP_ID").ok().filter(|_| !is_batch_step());
        let has_one_task =
            step.is_none() || env::var("SLURM_STEP_NUM_TASKS").is_ok_and(|count| count == "1");
        ensure!(
            has_one_task,
            "a step of several tasks cannot be saved: use `srun --ntasks 1`"
        );
        let mut own = Self {
            id,
            name,
            cluster: env::var("SLURM_CLUSTER_NAME").unwrap_or_default(),
            node: env::var("SLURMD_NODENAME").unwrap_or_default(),
            restart: 0,
            step,
        };
        // Slurm sets it only if it is not 0, so it may be inherited from the job that has submitted this one.
        if env::var_os("SLURM_RESTART_COUNT").is_some() {
            let [count] = own.fields(["RestartCnt"])?;
            let counts =
                [count, env::var("SLURM_RESTART_COUNT")?].map(|count| count.parse::<u32>());
            let [known, told] = counts.map(|count| count.context("the restart count"));
            own.restart = known?.min(told?);
        }
        Ok(own)
    }

    fn fields<const N: usize>(&self, names: [&str; N]) -> anyhow::Result<[String; N]> {
        let format = format!(
            "--Format={}",
            names.map(|name| format!("{name}:|")).join(",")
        );
        let line = slurm(
            "squeue",
            &["--noheader", "--states=all", &format, "--jobs", &self.name],
        )?;
        let fields: Vec<_> = line
            .split_terminator('|')
            .map(|field| field.trim().to_owned())
            .collect();
        fields
            .try_into()
            .ok()
            .with_context(|| format!("cannot parse the output of squeue: {line:?}"))
    }

    /// Returns its state and the reason for that, unless it has been requeued since this allocation began.
    fn state(&self) -> anyhow::Result<Option<(String, String)>> {
        let [state, reason, restart] = self.fields(["State", "Reason", "RestartCnt"])?;
        Ok((restart.parse() == Ok(self.restart)).then_some((state, reason)))
    }

    /// Returns whether the controller still has this allocation for the job's.
    pub(super) fn is_current(&self) -> anyhow::Result<bool> {
        Ok(self.state()?.is_some())
    }

    /// Returns whether the time limit has ended it.
    pub(super) fn has_timed_out(&self) -> anyhow::Result<bool> {
        Ok(self
            .state()?
            .is_some_and(|(_, reason)| reason == "TimeLimit"))
    }

    /// Requeues it if it runs or has reached its time limit. Slurm requeues a preempted job itself, and a cancelled one
    /// stays so.
    pub(super) fn requeue(&self, holds: bool) -> anyhow::Result<()> {
        if self
            .state()?
            .is_some_and(|(state, reason)| state == "RUNNING" || reason == "TimeLimit")
        {
            slurm(
                "scontrol",
                &[if holds { "requeuehold" } else { "requeue" }, &self.name],
            )?;
        }
        Ok(())
    }

    /// Keeps the requeued job from this node, if it may run on another.
    pub(super) fn avoid_this_node(&self) -> anyhow::Result<()> {
        let node = env::var("SLURMD_NODENAME").context("SLURMD_NODENAME")?;
        let [partition, required, excluded] = self.fields(["Partition", "ReqNodes", "ExcNodes"])?;
        let excluded = [&excluded[..], &node]
            .join(",")
            .trim_start_matches(',')
            .to_owned();
        let names = slurm("scontrol", &["show", "hostnames", &excluded])?;
        let all = slurm(
            "sinfo",
            &[
                "--noheader",
                "--Node",
                "--format=%N",
                "--partition",
                &partition,
            ],
        )?;
        if required.is_empty() && all.lines().any(|one| names.lines().all(|name| name != one)) {
            slurm(
                "scontrol",
                &[
                    "update",
                    "job",
                    &self.name,
                    &format!("ExcNodeList={excluded}"),
                ],
            )?;
        }
        Ok(())
    }

    /// Returns whether a file has the job's ID in its name, as Slurm's output has by default.
    pub(super) fn names(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let has = |id: &String| {
            let is_digit = |one: char| one.is_ascii_digit();
            name.match_indices(id).any(|(start, _)| {
                !name[..start].ends_with(is_digit)
                    && !name[start + id.len()..].starts_with(is_digit)
            })
        };
        // The ID of an array's last task is in the names of all.
        has(&self.name) || has(&self.id) && !self.name.starts_with(&format!("{}_", self.id))
    }
}

/// Returns whether a requeued job may still run on `node`, or on any node if that is empty.
pub(super) fn may_linger_on(node: &str) -> anyhow::Result<bool> {
    let mut words = vec!["--oneliner", "--all", "show", "node"];
    words.extend(Some(node).filter(|name| !name.is_empty()));
    Ok(slurm("scontrol", &words)?.split('\n').any(is_unaccounted))
}

/// Takes a line of `scontrol show node`. Slurm starts a job again when its nodes have killed it, or are down.
fn is_unaccounted(line: &str) -> bool {
    let Some(state) = line.split(' ').find_map(|word| word.strip_prefix("State=")) else {
        return true;
    };
    let has = |flag| state.split('+').any(|word| word == flag);
    let is_silent = has("NOT_RESPONDING") || state.contains('*');
    let is_down = has("DOWN") && !line.contains("Node unexpectedly rebooted");
    !has("POWERED_DOWN") && (is_silent || is_down)
}

/// Returns whether the parent is the `slurmstepd` of a batch script, whose title is `slurmstepd: [JOB.batch]`.
fn is_batch_step() -> bool {
    let title = std::fs::read(pmig_sys::procfs::path::of(
        std::os::unix::process::parent_id(),
        "cmdline",
    ));
    title.is_ok_and(|title| String::from_utf8_lossy(&title).contains(".batch"))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::cmd::slurm) fn job(cluster: &str, id: &str, name: &str, restart: u32) -> Job {
        Job {
            id: id.into(),
            name: name.into(),
            cluster: cluster.into(),
            node: format!("node{restart}"),
            restart,
            step: None,
        }
    }

    #[test]
    fn commands_get_the_cluster_but_no_preferences() -> std::io::Result<()> {
        let names = "SQUEUE_PARTITION SINFO_PARTITION SCONTROL_FUTURE SLURM_CLUSTERS SLURM_CONF";
        let environment = names.split(' ').map(|name| (name.into(), "x".into()));
        let output = command("/usr/bin/env", environment).output()?;
        assert_eq!(output.stdout, b"SLURM_CONF=x\n");
        Ok(())
    }

    #[test]
    fn only_a_file_of_one_task_is_named_for_it() {
        for (id, name, file, is_own) in [
            ("12", "12", "slurm-12.out", true),
            ("12", "12", "slurm-112.out", false),
            ("12", "12", "results", false),
            ("13", "12_1", "slurm-12_1.out", true),
            ("13", "12_1", "job-13.log", true),
            ("12", "12_8", "slurm-12_8.out", true),
            ("12", "12_8", "array-12.out", false),
        ] {
            assert_eq!(
                job("a", id, name, 0).names(Path::new(file)),
                is_own,
                "{name} {file}"
            );
        }
    }

    #[test]
    fn a_node_that_is_down_may_still_run_its_jobs() {
        for (rest, expected) in [
            ("State=MIXED", false),
            ("State=IDLE+DRAIN Reason=Kill task failed", false),
            (
                "State=DOWN Reason=Node unexpectedly rebooted [slurm@2026-01-01]",
                false,
            ),
            ("State=DOWN+CLOUD+POWERED_DOWN+NOT_RESPONDING", false),
            ("State=DOWN+NOT_RESPONDING Reason=Not responding", true),
            ("State=DOWN+DRAIN NextState=RESUME Reason=cable", true),
            ("State=IDLE*", true),
            ("not found", true),
        ] {
            assert_eq!(
                is_unaccounted(&format!("NodeName=a {rest}")),
                expected,
                "{rest}"
            );
        }
    }
}
