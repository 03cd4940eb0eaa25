// SPDX-License-Identifier: GPL-2.0

//! A few guests on a network of their own.

use crate::boot::Boot;
use crate::boot::STOCK_KERNEL;
use std::fs;
use std::fs::File;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use anyhow::anyhow;
use anyhow::bail;
use anyhow::Context;
use anyhow::Result;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;

use crate::accel::Accel;
use crate::children;
use crate::command::Running;
use crate::guest::Guest;
use crate::network::Network;
use crate::qemu::Spec;
use crate::rig::Rig;

/// What the names of temporary directories begin with.
const PREFIX: &str = "pmig-guests-";

/// QEMU's `-cpu` unless a test asks for another. Without AES, agents choose ChaCha20, which is faster to emulate.
const DEFAULT_CPU: &str = "max,-aes,-vaes";

/// What runs in a guest besides what a test starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mode {
    /// The runner is init. Ready in seconds.
    #[default]
    Fast,
    /// The distribution's own init, with its services, shutdown and reboot.
    Systemd,
    /// The same without /shared, for [stock servers](crate::stock).
    Stock,
}

/// What a cluster is to be like. Two clusters with equal shapes are as good as each other.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shape {
    pub guests: usize,
    pub mode: Mode,
    /// The directory in the cache that has the root file system, if it is not the usual one.
    pub guest_files: Option<&'static str>,
    /// QEMU's `-cpu`, one for each guest; the last one stands for the rest.
    pub cpu: Vec<String>,
    pub cpus: u32,
    /// CPUs that each guest has or could switch on; the last number stands for the rest.
    pub most_cpus: Vec<u32>,
    pub memory_mib: u32,
    /// Memory nodes (NUMA), one number for each guest; the last one stands for the rest.
    pub nodes: Vec<u32>,
    /// The name of each guest's kernel in `target/pmig/kernels`, or `newest`; the last one stands for the rest.
    pub kernels: Vec<String>,
    /// More words for the kernel's command line.
    pub append: String,
    /// Its time is that of the instructions it has executed ([`Accel::Counting`](crate::accel::Accel::Counting)). Such a guest has one CPU.
    pub counts: bool,
}

impl Shape {
    /// [Stock servers](crate::stock). With one CPU they take a third less time to emulate.
    pub fn stock(self) -> Self {
        Self {
            mode: Mode::Stock,
            cpus: 1,
            most_cpus: vec![1],
            ..self
        }
    }

    /// One guest whose time is that of the instructions it has executed.
    pub fn counting(self) -> Self {
        Self {
            guests: 1,
            cpus: 1,
            most_cpus: vec![1],
            counts: true,
            // There an AES instruction costs as little as any other.
            cpu: vec!["max".into()],
            ..self
        }
    }
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            guests: 2,
            mode: Mode::Fast,
            guest_files: None,
            cpu: vec![DEFAULT_CPU.into()],
            cpus: 2,
            most_cpus: vec![2],
            memory_mib: 1024,
            nodes: vec![1],
            kernels: std::env::var("PMIG_KERNELS")
                .unwrap_or(STOCK_KERNEL.to_owned())
                .split(',')
                .map(str::to_owned)
                .collect(),
            append: String::new(),
            counts: false,
        }
    }
}

/// Makes a cluster.
#[derive(Clone, Debug)]
pub struct Builder {
    shape: Shape,
    logs: Option<PathBuf>,
    outlive: bool,
}

impl Builder {
    pub fn new(shape: Shape) -> Self {
        Self {
            shape,
            logs: None,
            outlive: false,
        }
    }

    pub fn guests(mut self, guests: usize) -> Self {
        self.shape.guests = guests;
        self
    }

    pub fn mode(mut self, mode: Mode) -> Self {
        self.shape.mode = mode;
        self
    }

    /// QEMU's `-cpu` for each guest.
    pub fn cpu<S: Into<String>>(mut self, models: impl IntoIterator<Item = S>) -> Self {
        self.shape.cpu = models.into_iter().map(Into::into).collect();
        self
    }

    pub fn memory_mib(mut self, memory: u32) -> Self {
        self.shape.memory_mib = memory;
        self
    }

    /// See [`Shape::counting`].
    pub fn counting(mut self) -> Self {
        self.shape = self.shape.counting();
        self
    }

    /// Where console output and other logs go; otherwise `target/pmig/logs/cluster`.
    pub fn logs(mut self, directory: PathBuf) -> Self {
        self.logs = Some(directory);
        self
    }

    /// The guests can be left running with [`Cluster::leave_running`].
    pub fn may_outlive(mut self) -> Self {
        self.outlive = true;
        self
    }

    /// Boots all guests at once and waits until they are ready.
    pub fn boot(self) -> Result<Cluster> {
        if !(1..=4).contains(&self.shape.guests) {
            bail!("a cluster has one to four guests");
        }
        let begin = Instant::now();
        let mut rig = Rig::find()?;
        if let Some(name) = self.shape.guest_files {
            rig = rig.with_guest_files(name)?;
        }
        let logs = match self.logs {
            Some(logs) => logs,
            None => rig.fresh_logs("cluster")?,
        };
        let directory = tempfile::Builder::new().prefix(PREFIX).tempdir()?;
        children::remove_on_signals(directory.path());
        let owner = claim(directory.path())?;
        remove_orphans(directory.path());
        let shared = directory.path().join("shared");
        fs::create_dir(&shared)?;
        let network = Network::new(self.shape.guests)?;
        let limit = Arc::new(Mutex::new(None));
        let mut guests = Vec::new();
        for index in 0..self.shape.guests {
            let cpu = self
                .shape
                .cpu
                .get(index)
                .or(self.shape.cpu.last())
                .map_or("max", String::as_str);
            let nodes = self.shape.nodes.get(index).or(self.shape.nodes.last());
            // `slab_debug=FZPU kfence.sample_interval=10`, say, finds most of those that use memory which is not theirs.
            let more = std::env::var("PMIG_GUEST_ARGUMENTS").unwrap_or_default();
            let most_cpus = self.shape.most_cpus.get(index);
            let most_cpus = *most_cpus
                .or(self.shape.most_cpus.last())
                .unwrap_or(&self.shape.cpus);
            let spec = Spec {
                rig: rig.clone(),
                index,
                mode: self.shape.mode,
                cpu: cpu.to_owned(),
                cpus: self.shape.cpus.min(most_cpus),
                most_cpus,
                memory_mib: self.shape.memory_mib,
                nodes: nodes.copied().unwrap_or(1),
                append: format!("{} {more}", self.shape.append),
                accel: match self.shape.counts {
                    true => Accel::Counting,
                    false => Accel::find(&rig),
                },
                directory: directory.path().to_owned(),
                shared: shared.clone(),
                logs: logs.clone(),
                namespace: network.namespace().clone(),
                outlive: self.outlive,
            };
            spec.make_disk()?;
            let kernel = self.shape.kernels.get(index).or(self.shape.kernels.last());
            let guest = Guest::new(
                spec,
                kernel.map_or(Boot::Newest, |name| Boot::kernel(name)),
                limit.clone(),
            );
            guest
                .power_on()
                .with_context(|| format!("cannot start node{}", index + 1))?;
            guests.push(guest);
        }
        for guest in &guests {
            guest.wait_ready()?;
            // Many cases act as `nobody`, and agents refuse a user who cannot log in. Others need the same mtime in all guests.
            guest.run_ok(
                "cd /etc; sed -i '/^nobody:/s,[^:]*$,/bin/sh,' passwd && touch -r group passwd",
            )?;
        }
        Ok(Cluster {
            idle_agents: Mutex::default(),
            guests,
            network,
            shape: self.shape,
            limit,
            logs,
            boot_time: begin.elapsed(),
            directory,
            owner,
        })
    }
}

/// The file that tells who looks after a directory.
const OWNER: &str = "owner";

fn claim(directory: &Path) -> Result<Flock<File>> {
    // Under another name until it is locked: a file that nobody holds tells others to remove the directory.
    let new = directory.join("owner.new");
    let file = Flock::lock(File::create(&new)?, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, error)| error)
        .context("cannot lock the cluster's directory")?;
    fs::rename(&new, directory.join(OWNER))?;
    Ok(file)
}

/// Removes what harnesses that were killed have left beside this directory.
fn remove_orphans(directory: &Path) {
    let Some(Ok(entries)) = directory.parent().map(fs::read_dir) else {
        return;
    };
    for entry in entries.flatten() {
        let path = entry.path();
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if !is_ours || path == directory {
            continue;
        }
        // None: left running on purpose, or not made by a harness.
        if let Ok(file) = File::open(path.join(OWNER))
            && Flock::lock(file, FlockArg::LockExclusiveNonblock).is_ok()
        {
            let _ = fs::remove_dir_all(&path);
        }
    }
}

/// Guests, their network and their shared directory. All of it ends when this is dropped.
#[derive(Debug)]
pub struct Cluster {
    // In the order in which they have to go.
    idle_agents: Mutex<Option<Vec<Running>>>,
    guests: Vec<Guest>,
    network: Network,
    shape: Shape,
    limit: Arc<Mutex<Option<Instant>>>,
    logs: PathBuf,
    boot_time: Duration,
    directory: tempfile::TempDir,
    /// Locked while somebody looks after the directory.
    owner: Flock<File>,
}

impl Cluster {
    pub fn builder() -> Builder {
        Builder::new(Shape::default())
    }

    /// Guest `index`, from 0.
    ///
    /// # Panics
    ///
    /// If the cluster has fewer.
    pub fn guest(&self, index: usize) -> &Guest {
        &self.guests[index]
    }

    pub fn guests(&self) -> &[Guest] {
        &self.guests
    }

    /// Does something in all guests at the same time.
    pub fn in_each_guest<T: Send>(
        &self,
        work: impl Fn(usize, &Guest) -> Result<T> + Sync,
    ) -> Result<Vec<T>> {
        let work = &work;
        thread::scope(|scope| {
            let all = self.guests.iter().enumerate();
            let all: Vec<_> = all
                .map(|(index, guest)| scope.spawn(move || work(index, guest)))
                .collect();
            all.into_iter()
                .map(|thread| {
                    thread
                        .join()
                        .map_err(|_| anyhow!("panic in a guest's thread"))?
                })
                .collect()
        })
    }

    /// The agents that the last test has left running, one for each guest or none. `None` while agents are not shared.
    pub(crate) fn idle_agents(&self) -> MutexGuard<'_, Option<Vec<Running>>> {
        self.idle_agents
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// How long it took until all were ready.
    pub fn boot_time(&self) -> Duration {
        self.boot_time
    }

    /// The directory that guests see as /shared.
    pub fn shared(&self) -> PathBuf {
        self.directory.path().join("shared")
    }

    /// Where sockets and disks are.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Where the console output and other logs are.
    pub fn logs(&self) -> &Path {
        &self.logs
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    /// No operation in any guest lasts beyond this point of time.
    pub fn set_limit(&self, limit: Option<Instant>) {
        *self.limit.lock().unwrap_or_else(PoisonError::into_inner) = limit;
    }

    // ---- the network's faults

    /// Nothing passes from or to guest `index` any more; nobody is told.
    pub fn cut_link(&self, index: usize) -> Result<()> {
        self.network.cut(index)
    }

    pub fn restore_link(&self, index: usize) -> Result<()> {
        self.network.restore(index)
    }

    /// What guest `index` sends takes that much longer, and a share of it is lost. Both 0: as before.
    ///
    /// The queue is in the guest itself: its kernel has netem, this machine's may not.
    pub fn delay_link(&self, index: usize, milliseconds: u32, loss_percent: u32) -> Result<()> {
        let guest = self.guest(index);
        if milliseconds == 0 && loss_percent == 0 {
            guest.run("tc qdisc del dev eth0 root")?;
        } else {
            guest.run_ok(&format!(
                "tc qdisc replace dev eth0 root netem limit 10000 delay {milliseconds}ms loss {loss_percent}%"
            ))?;
        }
        Ok(())
    }

    /// What guest `index` sends is limited to that many Mbit/s; 0: not.
    pub fn limit_link(&self, index: usize, megabits: u32) -> Result<()> {
        let guest = self.guest(index);
        if megabits == 0 {
            guest.run("tc qdisc del dev eth0 root")?;
        } else {
            guest.run_ok(&format!(
                "tc qdisc replace dev eth0 root netem limit 10000 rate {megabits}mbit"
            ))?;
        }
        Ok(())
    }

    /// Nothing comes out of guest `index` any more that it sends from this port of TCP.
    pub fn silence_port(&self, index: usize, port: u16) -> Result<()> {
        // Ordinary packets go to the first three classes.
        let rules = format!(
            "tc qdisc replace dev eth0 root handle 1: prio bands 4
tc qdisc add dev eth0 parent 1:4 netem loss 100%
tc filter add dev eth0 parent 1: protocol ip u32 match ip protocol 6 0xff match ip sport {port} 0xffff flowid 1:4"
        );
        self.guest(index).run_ok(&format!("set -e; {rules}"))?;
        Ok(())
    }

    // ---- kernel logs

    pub fn mark_logs(&self) -> Result<()> {
        self.guests.iter().try_for_each(Guest::mark_log)
    }

    /// Fails if any kernel has complained since the last mark.
    pub fn assert_clean_logs(&self) -> Result<()> {
        self.guests.iter().try_for_each(Guest::assert_clean_log)
    }

    // ---- the end

    /// Lets the guests run on when this process ends; gives the directory with their sockets and disks, and the
    /// processes that somebody must end some day.
    pub fn leave_running(self) -> (PathBuf, Vec<u32>) {
        let Self {
            guests,
            directory,
            owner,
            ..
        } = self;
        // Without its file nobody takes the directory for an orphan.
        drop(owner);
        let _ = fs::remove_file(directory.path().join(OWNER));
        children::forget_directory(directory.path());
        let processes = guests.iter().flat_map(Guest::host_processes).collect();
        guests.iter().for_each(Guest::release);
        (directory.keep(), processes)
    }
}
