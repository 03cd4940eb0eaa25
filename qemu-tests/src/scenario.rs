// SPDX-License-Identifier: GPL-2.0

//! Scenarios: a script on the first guest is the user, and asks the harness for commands on any guest and for faults
//! (`workloads/home_harness.py`).

use std::time::Duration;

use anyhow::bail;
use anyhow::ensure;
use anyhow::Result;

use crate::agents::Agents;
use crate::agents::TOOL;
use crate::boot::Boot;
use crate::boot::NEWEST_KERNEL;
use crate::cluster::Cluster;
use crate::rig;

/// How long the script may take between two requests.
pub const PATIENCE: Duration = Duration::from_secs(900);

/// How long a failed script may take to end. A job that it has left behind keeps its output open.
const FAILURE_PATIENCE: Duration = Duration::from_secs(20);

/// What starts and stops the agents of a cluster: the harness, or systemd.
pub trait Supervisor: Sync {
    /// The path of `pmigctl` in the guests.
    fn tool(&self) -> &'static str;

    fn log(&self, index: usize) -> Result<String>;

    /// Carries out `kill`, `stop`, `start` or `await-death`. `booted` follows a crash or a reboot of the guest.
    fn control(&self, verb: &str, index: usize, options: &str) -> Result<()>;
}

impl Supervisor for Agents<'_> {
    fn tool(&self) -> &'static str {
        TOOL
    }

    fn log(&self, index: usize) -> Result<String> {
        Agents::log(self, index)
    }

    fn control(&self, verb: &str, index: usize, options: &str) -> Result<()> {
        match verb {
            "kill" => self.kill(index),
            "stop" => self.stop(index).map(drop),
            "start" => self.start_with(index, &options.split_whitespace().collect::<Vec<_>>()),
            "await-death" => self.wait_for_death(index, PATIENCE),
            "booted" => self.load(index).and_then(|()| self.start(index)),
            _ => bail!("an unknown request: {verb}"),
        }
    }
}

/// Runs a script of `workloads` and carries out its requests. Returns its output.
pub fn play(cluster: &Cluster, agents: &dyn Supervisor, script: &str) -> Result<String> {
    let script = format!("exec /pmig/workloads/{script} 2>&1");
    let command = cluster.guest(0).command(["/bin/bash", "-c", &script]);
    let command = command.env("PMIG_TIMEOUT_SCALE", &rig::scale().to_string());
    let command = command.env("PMIGCTL", agents.tool());
    let mut user = command.piped_input().spawn()?;
    let mut patience = PATIENCE;
    for number in 1.. {
        let mark = format!("REQUEST {number} ");
        let line = user.wait_for_line(&mark, PATIENCE)?;
        let request = line
            .split_once(&mark)
            .map_or("", |(_, rest)| rest.trim_end());
        if request == "fail" {
            patience = FAILURE_PATIENCE;
        }
        if matches!(request, "end" | "fail") {
            break;
        }
        let answer = serve(cluster, agents, request)?;
        user.write(format!("{}\n", answer.replace('\n', "\r")).as_bytes())?;
    }
    let output = user.wait(patience)?;
    let text = output.text();
    for result in text.lines().filter_map(|line| line.strip_prefix("RESULT ")) {
        println!("          {result}");
    }
    // Summaries are cut, so the exception comes first.
    ensure!(
        output.success(),
        "{}\n{output}\n{}",
        text.lines().last().unwrap_or_default(),
        (cluster.in_each_guest(|index, _| agents.log(index))?).join("\n--- next agent\n")
    );
    Ok(text)
}

/// Carries out `VERB GUEST REST`. Returns the exit code, a space and the output.
pub fn serve(cluster: &Cluster, agents: &dyn Supervisor, request: &str) -> Result<String> {
    let mut words = request.splitn(3, ' ');
    let (Some(verb), Some(index)) = (words.next(), words.next()) else {
        bail!("an incomplete request: {request}");
    };
    let (index, rest): (usize, &str) = (index.parse()?, words.next().unwrap_or_default());
    ensure!(index < cluster.guests().len(), "no such guest: {request}");
    let guest = cluster.guest(index);
    match verb {
        "run" => {
            let command = guest.command(["/bin/bash", "-c", rest]);
            let output = command.timeout(PATIENCE).output()?;
            let code = output.code.unwrap_or(-1);
            return Ok(format!("{code} {}{}", output.text(), output.errors()));
        }
        "log" => return Ok(format!("0 {}", agents.log(index)?)),
        "crash" => {
            guest.assert_clean_log()?;
            guest.kill_qemu();
            guest.power_on_again()?;
            agents.control("booted", index, "")?;
        }
        "reboot" => {
            match rest {
                NEWEST_KERNEL => guest.reboot_by("systemctl reboot", Some(Boot::Newest))?,
                _ => guest.reboot_wait()?,
            }
            agents.control("booted", index, "")?;
        }
        "reboot-by" => guest.reboot_by(rest, None)?,
        "upgrade-by" => guest.reboot_by(rest, Some(Boot::Newest))?,
        "show" if std::env::var_os("PMIG_SHOW").is_some() => println!("{rest}"),
        "show" => {}
        "cut" => cluster.cut_link(index)?,
        "restore" => cluster.restore_link(index)?,
        _ => agents.control(verb, index, rest)?,
    }
    Ok("0 ".to_owned())
}
