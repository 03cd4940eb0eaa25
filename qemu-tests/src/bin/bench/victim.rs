// SPDX-License-Identifier: GPL-2.0

//! The program that is moved, and for how long it did not run.

use std::fs;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;

use anyhow::anyhow;
use anyhow::bail;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::counted::FROM_A_SHELL;
use qemu_tests::rig::patience;
use qemu_tests::Cluster;

/// Between two looks at its pulse.
const PAUSE: Duration = Duration::from_micros(200);
/// How long it may take to check itself.
const PATIENCE: Duration = Duration::from_secs(120);

/// The longest gap in a victim's pulse.
#[derive(Default)]
pub(crate) struct Pause {
    pub(crate) seconds: f64,
    /// What the guests have sent meanwhile.
    pub(crate) bytes: u64,
}

/// A victim in the first guest, and who watches it from outside.
pub(crate) struct Victim {
    pub(crate) pid: u32,
    log: PathBuf,
    is_over: Arc<AtomicBool>,
    watcher: JoinHandle<Pause>,
}

impl Victim {
    pub(crate) fn start(cluster: &Cluster, options: &str) -> Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let name = format!("victim-{}.log", NUMBER.fetch_add(1, Ordering::Relaxed));
        let command = format!("/pmig/workloads/bench_victim /shared/{name} beat=0 {options}");
        let source = cluster.guest(0);
        if options.contains(FROM_A_SHELL) {
            source.start(&format!("bash -c 'cd; {command}; exit'"), "/dev/null")?;
            source.wait_until(120, &format!("grep -q ^READY /shared/{name}"))?;
        } else {
            source.run_ok_within(120, &command)?;
        }
        let log = cluster.shared().join(&name);
        let text = fs::read_to_string(&log)?;
        let pid = text.lines().find_map(|line| line.strip_prefix("READY "));
        let pid = pid.with_context(|| format!("the victim is not ready: {text}"))?;
        let is_over = Arc::new(AtomicBool::new(false));
        let pulse = cluster.shared().join(format!("{name}.pulse"));
        let devices = cluster
            .network()
            .inside(|| File::open("/proc/thread-self/net/dev"))??;
        let watcher = {
            let is_over = is_over.clone();
            thread::spawn(move || longest_gap(&pulse, &devices, &is_over))
        };
        Ok(Self {
            pid: pid.trim().parse()?,
            log,
            is_over,
            watcher,
        })
    }

    /// Lets it check itself and end.
    pub(crate) fn finish(self, cluster: &Cluster) -> Result<Pause> {
        self.is_over.store(true, Ordering::Relaxed);
        let gap = self.watcher.join();
        let gap = gap.map_err(|_| anyhow!("nobody has watched the victim"))?;
        File::create(self.log.with_extension("log.finish"))?;
        let end = Instant::now() + patience(PATIENCE);
        loop {
            let text = fs::read_to_string(&self.log)?;
            if text.contains("\nFAIL ") || Instant::now() > end {
                bail!("the victim is not as it was: {text}");
            }
            if text.contains("\nOK ") {
                break;
            }
            thread::sleep(Duration::from_millis(10));
        }
        // The next one gets what this one has.
        let is_over = "! pgrep '^(bench_victim|pmig-(proxy|deputy|export|homefs))'";
        cluster.in_each_guest(|_, guest| guest.wait_until(20, is_over))?;
        Ok(gap)
    }
}

/// The longest time for which a file did not change, until it has changed once more when all is over.
fn longest_gap(pulse: &PathBuf, devices: &File, is_over: &AtomicBool) -> Pause {
    let (mut last, mut since, mut longest) = (Vec::new(), Instant::now(), Pause::default());
    let mut sent = sent_bytes(devices);
    loop {
        // A victim that never comes back is found out by who waits for its checks.
        let is_last = is_over.load(Ordering::Relaxed);
        let now = fs::read(pulse).unwrap_or_default();
        let is_new = !now.is_empty() && now != last;
        if is_new {
            let (seconds, before) = (since.elapsed().as_secs_f64(), sent);
            sent = sent_bytes(devices);
            if seconds > longest.seconds {
                longest = Pause {
                    seconds,
                    bytes: sent - before,
                };
            }
            (last, since) = (now, Instant::now());
        }
        if is_last && (is_new || since.elapsed() > PATIENCE) {
            return longest;
        }
        thread::sleep(PAUSE);
    }
}

/// Returns what the tap devices in `/proc/net/dev` have received from their guests.
fn sent_bytes(devices: &File) -> u64 {
    let mut text = [0; 4096];
    let length = devices.read_at(&mut text, 0).unwrap_or(0);
    let received = |line: &str| {
        line.split_once(':')?
            .1
            .split_whitespace()
            .next()?
            .parse::<u64>()
            .ok()
    };
    String::from_utf8_lossy(&text[..length])
        .lines()
        .filter_map(received)
        .sum()
}
