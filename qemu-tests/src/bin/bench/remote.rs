// SPDX-License-Identifier: GPL-2.0

//! The main comparison between two real hosts, which root reaches by ssh. Their agents must run.

use std::path::Path;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;

use crate::comparison::Comparison;
use crate::hosts::Hosts;
use crate::hosts::Times;
use crate::pause;
use crate::rival;
use crate::shell::local;
use crate::shell::quote;
use crate::shell::Shell;
use crate::tcp;

/// Has the programs and the victim's log on both hosts. Only root can write to its parent.
const DIRECTORY: &str = "/var/lib/pmig-bench";
/// Fails with what a host lacks.
const REQUIREMENTS: &str = r#"[ $UID = 0 ] || { echo "ssh must log in as root" >&2; exit 1; }
    for program in pmigctl criu python3 ip ss tar; do
        type $program >/dev/null 2>&1 || { echo "$program is not installed" >&2; exit 1; }
    done
    pmigctl status >/dev/null"#;

struct Host {
    /// As ssh takes it.
    name: String,
    ip: String,
    /// The address of the other host, which alone may connect.
    peer: String,
}

impl Host {
    /// Returns the command of this machine that runs `script` there.
    fn ssh(&self, script: &str) -> String {
        let script = format!(
            "export PMIG_WORKLOADS={DIRECTORY} PMIG_CRIU=criu PMIG_PEER={}; cd /; {script}",
            quote(&self.peer)
        );
        let command = format!("bash -c {}", quote(&script));
        format!(
            "ssh -o BatchMode=yes -- {} {}",
            quote(&self.name),
            quote(&command)
        )
    }
}

impl Shell for Host {
    fn execute(&self, script: &str) -> Result<String> {
        local(&self.ssh(script))
    }

    fn ip(&self) -> String {
        self.ip.clone()
    }
}

/// The source and the destination. Dropping removes what the benchmark has put there.
struct Pair([Host; 2]);

impl Pair {
    fn new(names: [&String; 2], workloads: &Path) -> Result<Self> {
        let mut hosts = names.map(|name| Host {
            name: name.clone(),
            ip: String::new(),
            peer: String::new(),
        });
        for host in &hosts {
            host.execute(REQUIREMENTS)
                .map_err(|error| last_line(&host.name, &error))?;
        }
        let [source, destination] = hosts
            .each_ref()
            .map(|host| host.execute("cat /proc/sys/kernel/random/boot_id"));
        ensure!(
            source? != destination?,
            "{} and {} are one host",
            names[0],
            names[1]
        );
        let name = local(&format!(
            "ssh -G -- {} | sed -n 's/^hostname //p'",
            quote(names[1])
        ))?;
        let found = hosts[0]
            .execute(&format!("getent ahostsv4 {}", quote(&name)))
            .unwrap_or_default();
        let ip = found.split_whitespace().next();
        hosts[1].ip = ip
            .with_context(|| format!("{} has no IPv4 address for {name}", names[0]))?
            .to_owned();
        hosts[1].peer = hosts[0].execute(&format!(
            r"ip -o route get {} | sed 's/.* src \([^ ]*\).*/\1/'",
            hosts[1].ip
        ))?;
        let pair = Self(hosts);
        let pack = format!(
            "tar -C {} -c bench_victim bench_stream.py",
            quote(&workloads.to_string_lossy())
        );
        for host in &pair.0 {
            let unpack = format!("mkdir -p {DIRECTORY} && tar -C {DIRECTORY} -x --no-same-owner");
            local(&format!("{pack} | {}", host.ssh(&unpack)))?;
        }
        Ok(pair)
    }

    /// Starts a victim and has it moved. Returns its pause, and the result of `migrate`.
    fn gap<T>(&self, victim: &str, migrate: impl FnOnce(u32) -> Result<T>) -> Result<(f64, T)> {
        let [source, destination] = &self.0;
        // After a failure it ends by itself.
        let pid = source.execute(&format!(
            "rm -f {DIRECTORY}/log*; {DIRECTORY}/bench_victim {DIRECTORY}/log beat=0 pulse=0 duration=900000 {victim} &&
            sed -n 's/^READY //p' {DIRECTORY}/log"
        ))?;
        // Both tools reopen the log, and compare it with the source's.
        let pack = source.ssh(&format!("tar -C {DIRECTORY} --format=posix -c log"));
        let unpack = destination.ssh(&format!("rm -f {DIRECTORY}/log*; tar -C {DIRECTORY} -x"));
        local(&format!("{pack} | {unpack}"))?;
        let offset = tcp::clock_offset(source, destination)?;
        let result = migrate(pid.parse()?)?;
        let log = destination.execute(&format!(
            "cd {DIRECTORY}; touch log.finish; while pgrep -f '^{DIRECTORY}/bench_victim' >/dev/null; do sleep 0.1; done; cat log"
        ))?;
        ensure!(log.contains("\nOK "), "the victim is not as it was: {log}");
        let gap = log.lines().find_map(|line| line.strip_prefix("GAP "));
        let gap: f64 = gap.context("the victim has measured nothing")?.parse()?;
        Ok((gap / 1e9 - offset, result))
    }
}

/// Keeps what the host or ssh has said, without the script.
fn last_line(name: &str, error: &anyhow::Error) -> anyhow::Error {
    let text = error.to_string();
    let said = text
        .rsplit_once("exit status: ")
        .and_then(|(_, rest)| rest.split_once(": "));
    anyhow::anyhow!("{name}: {}", said.map_or(&*text, |(_, said)| said))
}

impl Drop for Pair {
    fn drop(&mut self) {
        for host in &self.0 {
            let remove = format!(
                "pkill -f '^{DIRECTORY}/bench_victim|^criu .* -D {0}/'; rm -rf {DIRECTORY} {0}",
                rival::IMAGES
            );
            if let Err(error) = host.execute(&remove) {
                eprintln!("{DIRECTORY} is left on {}", last_line(&host.name, &error));
            }
        }
    }
}

impl Hosts for Pair {
    fn by_pmig(&self, victim: &str, strategy: &str) -> Result<Times> {
        let [source, destination] = &self.0;
        let migrate = |pid| {
            source.execute(&format!(
                "pmigctl migrate --json --home=never --strategy {strategy} {pid} {}",
                destination.ip
            ))
        };
        let (pause, report) = self.gap(victim, migrate)?;
        Times::of(pause, &serde_json::from_str(&report)?)
    }

    fn by_criu(&self, victim: &str, strategy: &str) -> Result<f64> {
        let [source, destination] = &self.0;
        Ok(self
            .gap(victim, |pid| {
                rival::migrate([source, destination], pid, strategy, None)
            })?
            .0)
    }

    fn by_tcp(&self, mib: u32) -> Result<f64> {
        tcp::time(&self.0[0], &self.0[1], mib)
    }
}

/// `workloads` is the directory with the victim.
pub(crate) fn measure(names: [&String; 2], workloads: &Path, runs: u32) -> Result<Vec<Comparison>> {
    pause::main_comparison(&Pair::new(names, workloads)?, runs)
}
