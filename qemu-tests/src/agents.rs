// SPDX-License-Identifier: GPL-2.0

//! pmig itself in the guests of a cluster: the module loaded, an agent listening.

use std::fmt::Write;
use std::net::SocketAddr;
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::LazyLock;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use anyhow::bail;
use anyhow::Context;
use anyhow::Result;

use crate::cluster::Cluster;
use crate::command::Output;
use crate::command::Running;
use crate::guest::Guest;
use crate::rig::patience;

/// The module as guests see it.
pub const MODULE: &str = "/pmig/pmig.ko";

/// The tool as guests see it.
pub const TOOL: &str = "/pmig/pmigctl";

/// The default directory of a node's TLS certificates.
pub const TRUST: &str = "/etc/pmig/trust";

/// A copy of [`TRUST`] as it was after `trust join`, so that guests join once and each test may change its own.
const JOINED: &str = "/var/cache/pmig-joined";

/// The documented port of agents.
pub const PORT: u16 = 7788;

/// How long an agent hears nothing of its peer before it gives it up. That is longer than by default: where processors are
/// emulated or busy, threads may not run for seconds. Tests that are about it let more time pass.
const PEER_TIMEOUT: Duration = Duration::from_secs(20);

/// How long loading and starting may take.
const PATIENCE: Duration = Duration::from_secs(40);

/// The strategy of cases that choose none.
static STRATEGY: LazyLock<String> =
    LazyLock::new(|| std::env::var("PMIG_STRATEGY").unwrap_or("auto".to_owned()));

impl Cluster {
    fn agents(&self, security: &'static [&'static str]) -> Agents<'_> {
        Agents {
            cluster: self,
            running: self.guests().iter().map(|_| Mutex::new(None)).collect(),
            strategy: &STRATEGY,
            security,
            reusable: AtomicBool::new(false),
        }
    }

    /// Loads the module in every guest and starts an agent in each, with TLS. They are stopped when the result is dropped,
    /// unless the test [shares them](crate::Case::shares_agents).
    pub fn with_agents(&self) -> Result<Agents<'_>> {
        let agents = self.agents(&[]);
        let idle = self.idle_agents().as_mut().map(std::mem::take);
        match idle.filter(|idle| !idle.is_empty()) {
            Some(idle) => {
                for (index, agent) in idle.into_iter().enumerate() {
                    *agents.running(index) = Some(agent);
                }
            }
            None => agents.start_all()?,
        }
        agents.reusable.store(true, Ordering::Relaxed);
        Ok(agents)
    }

    /// Gives all guests their certificates, for tests that start agents in their own way.
    pub fn with_trust(&self) -> Result<()> {
        let agents = self.with_agents()?;
        self.in_each_guest(|index, _| {
            agents.stop(index)?;
            agents.unload(index)
        })
        .map(drop)
    }

    /// The same as [`Cluster::with_agents`] with `--insecure`, for tests that read or write the bytes between agents.
    pub fn with_insecure_agents(&self) -> Result<Agents<'_>> {
        let agents = self.agents(&["--insecure"]);
        self.in_each_guest(|index, _| {
            agents.load(index)?;
            agents.start(index)
        })?;
        Ok(agents)
    }
}

/// Unloads the module. A request that is just being answered, and a process that is just ending, hold it for a moment.
pub fn unload(guest: &Guest) -> Result<()> {
    guest
        .wait_until(20, "rmmod pmig")
        .context("something holds the module")
}

/// The agents of a cluster.
#[derive(Debug)]
pub struct Agents<'cluster> {
    cluster: &'cluster Cluster,
    running: Vec<Mutex<Option<Running>>>,
    /// How their migrations move memory.
    strategy: &'static str,
    /// Options that say whom they trust.
    security: &'static [&'static str],
    /// They use TLS and none was stopped or started again, so the next test may have them.
    reusable: AtomicBool,
}

impl Agents<'_> {
    fn guest(&self, index: usize) -> &Guest {
        self.cluster.guest(index)
    }

    fn running(&self, index: usize) -> MutexGuard<'_, Option<Running>> {
        self.running[index]
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts all with their certificates. Guests that have none yet make a cluster first, as the README says.
    fn start_all(&self) -> Result<()> {
        let cluster = self.cluster;
        let restore = format!(
            "[ -d {TRUST} ] || {{ mkdir -p /etc/pmig && cp -a {JOINED} {TRUST} && sync -f {TRUST}; }}"
        );
        let joined = cluster.in_each_guest(|index, guest| {
            self.load(index)?;
            Ok(guest.run(&restore)?.success())
        })?;
        if !joined.contains(&false) {
            return cluster
                .in_each_guest(|index, _| self.start(index))
                .map(drop);
        }
        let told = self.guest(0).run_ok(&format!("{TOOL} trust init"))?;
        let invitation = told.split_ascii_whitespace().last();
        let invitation = invitation.context("no invitation")?;
        for (index, guest) in cluster.guests().iter().enumerate() {
            if index != 0 {
                guest.run_ok(&format!("{TOOL} trust join node1 {invitation}"))?;
            }
            self.start(index)?;
        }
        let keep = format!("cp -a {TRUST} {JOINED} && sync -f {JOINED}");
        cluster
            .in_each_guest(|_, guest| guest.run_ok(&keep))
            .map(drop)
    }

    /// Loads the module in guest `index`, unless it is.
    pub fn load(&self, index: usize) -> Result<()> {
        self.guest(index)
            .run_ok(&format!("[ -d /sys/module/pmig ] || insmod {MODULE}"))
            .context("cannot load the module")?;
        Ok(())
    }

    /// Unloads the module in guest `index`.
    pub fn unload(&self, index: usize) -> Result<()> {
        unload(self.guest(index))
    }

    /// Starts the agent of guest `index` and waits until it answers.
    pub fn start(&self, index: usize) -> Result<()> {
        self.start_with(index, &[])
    }

    /// The same with more options, for instance to inject a fault.
    pub fn start_with(&self, index: usize, options: &[&str]) -> Result<()> {
        self.reusable.store(false, Ordering::Relaxed);
        let guest = self.guest(index);
        let timeout = PEER_TIMEOUT.as_secs().to_string();
        let mut words = vec![TOOL, "agent"];
        if !options.contains(&"--peer-timeout") {
            words.extend(["--peer-timeout", &timeout]);
        }
        let words = words.iter().chain(self.security).chain(options);
        let mut agent = guest
            .command(words.copied())
            .spawn()
            .context("cannot start the agent")?;
        let address: SocketAddr = format!("{}:{PORT}", guest.address()).parse()?;
        let deadline = Instant::now() + patience(PATIENCE);
        self.cluster.network().inside(|| loop {
            match TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
                Ok(_) => return Ok(()),
                Err(_) if agent.has_ended()? => {
                    bail!(
                        "the agent of {} has ended: {}",
                        guest.name(),
                        agent.so_far()?
                    )
                }
                Err(error) if Instant::now() > deadline => {
                    let log = agent.so_far()?;
                    bail!(
                        "the agent of {} does not answer at {address}: {error}\n{log}",
                        guest.name()
                    )
                }
                // Nothing tells when somebody begins to listen on another machine.
                Err(_) => thread::sleep(Duration::from_millis(50)),
            }
        })??;
        *self.running(index) = Some(agent);
        Ok(())
    }

    /// Kills the agent of guest `index`, which cannot do anything about it.
    pub fn kill(&self, index: usize) -> Result<()> {
        self.end(index, libc::SIGKILL).map(drop)
    }

    /// Asks the agent of guest `index` to end; gives how it has.
    pub fn stop(&self, index: usize) -> Result<Option<Output>> {
        self.end(index, libc::SIGTERM)
    }

    /// Waits until the agent of guest `index` has died by itself.
    pub fn wait_for_death(&self, index: usize, patience: Duration) -> Result<()> {
        let Some(agent) = self.running(index).take() else {
            bail!("no agent runs in {}", self.guest(index).name());
        };
        let output = agent.wait(patience).context("the agent has not died")?;
        self.keep_log(index, &output);
        Ok(())
    }

    fn end(&self, index: usize, signal: i32) -> Result<Option<Output>> {
        let Some(agent) = self.running(index).take() else {
            return Ok(None);
        };
        agent.signal(signal)?;
        let output = agent.wait(PATIENCE)?;
        self.keep_log(index, &output);
        Ok(Some(output))
    }

    /// What the agent of guest `index` has logged since it was started.
    pub fn log(&self, index: usize) -> Result<String> {
        match self.running(index).as_mut() {
            Some(agent) => Ok(agent.so_far()?.to_string()),
            None => Ok(String::new()),
        }
    }

    /// Waits until the agent of guest `index` has logged a line with this text.
    pub fn wait_for_log(&self, index: usize, text: &str, patience: Duration) -> Result<String> {
        match self.running(index).as_mut() {
            Some(agent) => agent.wait_for_line(text, patience),
            None => bail!("no agent runs in {}", self.guest(index).name()),
        }
    }

    /// Runs `pmigctl` in guest `index`.
    pub fn pmigctl(&self, index: usize, arguments: &str) -> Result<Output> {
        self.guest(index).run(&format!("{TOOL} {arguments}"))
    }

    /// Starts `pmigctl` in guest `index`.
    pub fn spawn(&self, index: usize, arguments: &str) -> Result<Running> {
        self.guest(index).spawn(&format!("exec {TOOL} {arguments}"))
    }

    /// The same agents, whose migrations have this strategy.
    pub fn by(mut self, strategy: &'static str) -> Self {
        self.strategy = strategy;
        self
    }

    /// Migrates a process from one guest to another; gives what `pmigctl migrate --json` prints.
    pub fn migrate(&self, from: usize, pid: u32, to: usize) -> Result<String> {
        self.migrate_with(from, &pid.to_string(), to)
    }

    /// The same for options and any target.
    pub fn migrate_with(&self, from: usize, arguments: &str, to: usize) -> Result<String> {
        let command = format!(
            "{TOOL} migrate --json --strategy {} {arguments} {}",
            self.strategy,
            self.guest(to).name()
        );
        // Container engines take a minute under TCG.
        let migrate = self.guest(from).command(["/bin/bash", "-c", &command]);
        let output = migrate.timeout(Duration::from_secs(240)).output()?;
        if !output.success() {
            let mut message = format!("{}: {command}\n{output}", self.guest(from).name());
            for index in [from, to] {
                write!(
                    message,
                    "\n--- agent of {}\n{}",
                    self.guest(index).name(),
                    self.log(index)?
                )?;
            }
            bail!("{message}");
        }
        Ok(output.text())
    }

    fn keep_log(&self, index: usize, output: &Output) {
        use std::io::Write;
        let path = self
            .cluster
            .logs()
            .join(format!("{}.agent", self.guest(index).name()));
        // A log that cannot be kept is not worth failing for.
        if let Ok(mut file) = std::fs::File::options()
            .create(true)
            .append(true)
            .open(path)
        {
            let _ = writeln!(file, "{output}\n");
        }
    }
}

impl Drop for Agents<'_> {
    fn drop(&mut self) {
        let all = 0..self.running.len();
        let all_run = all.clone().all(|index| self.running(index).is_some());
        if all_run
            && self.reusable.load(Ordering::Relaxed)
            && let Some(idle) = self.cluster.idle_agents().as_mut()
        {
            *idle = all.filter_map(|index| self.running(index).take()).collect();
            return;
        }
        for index in 0..self.running.len() {
            let agent = self.running(index).take();
            if let Some(mut agent) = agent
                && let Ok(output) = agent.so_far()
            {
                self.keep_log(index, &output.clone());
            }
        }
    }
}
