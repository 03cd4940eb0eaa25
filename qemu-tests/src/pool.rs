// SPDX-License-Identifier: GPL-2.0

//! Runs many tests on few clusters.
//!
//! Each worker owns a cluster and keeps it as long as the next test fits it. A cluster is thrown away when a test has
//! failed on it, when a kernel has complained, or when it cannot be made as good as new.

use std::collections::VecDeque;
use std::fs;
use std::io::Write;
use std::panic::catch_unwind;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use anyhow::anyhow;
use anyhow::Result;

use crate::case::Case;
use crate::case::Outcome;
use crate::case::Tier;
use crate::cluster::Builder;
use crate::cluster::Cluster;
use crate::cluster::Mode;
use crate::cluster::Shape;
use crate::guest::Guest;
use crate::kmemleak;
use crate::last_passed::LastPassed;
use crate::report;
use crate::report::Report;
use crate::rig::patience;
use crate::rig::Rig;
use crate::tidy;

/// How a pool works.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many clusters run at the same time.
    pub jobs: usize,
    /// End after the first failure.
    pub fail_fast: bool,
    /// A file for the result of each test.
    pub summary: Option<PathBuf>,
    /// Any test may be skipped, because the kernel is not the stock one and lacks what it needs.
    pub may_skip: bool,
    /// After this time no test begins.
    pub limit: Option<Duration>,
    /// Gets a row for each test that passes, if this run records them.
    pub table: Option<LastPassed>,
}

/// How long it may take to make a cluster ready for the next test.
const TIDYING: Duration = Duration::from_secs(60);

/// Limits the suspects of a kmemleak report.
const CASES_PER_SCAN: usize = 15;

/// What one cluster may come to need, bytes: the memory of its guests, and QEMU's own.
const CLUSTER_BYTES: u64 = 3 << 30;

/// How many clusters this machine can run at the same time.
pub fn fitting_jobs() -> usize {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let available: u64 = text
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"))
        .and_then(|rest| rest.split_whitespace().next()?.parse().ok())
        .unwrap_or(0);
    let fitting = usize::try_from(available * 1024 / CLUSTER_BYTES).unwrap_or(1);
    processors.min(fitting).max(1)
}

/// Runs all cases; true if none has failed. Progress goes to stdout.
pub fn run(cases: Vec<Case>, options: &Options) -> Result<bool> {
    let begin = Instant::now();
    let total = cases.len();
    let rig = Rig::find()?;
    let logs = rig.fresh_logs("cases")?;
    let accel = crate::accel::Accel::find(&rig);
    println!(
        "running {total} guest tests, {} at a time, with {accel:?}; logs in {}",
        options.jobs,
        logs.display()
    );
    let (mut queue, mut reports) = (VecDeque::new(), Vec::new());
    for case in cases {
        let Some(reason) = case.unsupported.clone() else {
            queue.push_back(case);
            continue;
        };
        let report = Report {
            name: case.name,
            outcome: Outcome::Skipped(reason),
            time: Duration::ZERO,
        };
        report.print(reports.len() + 1, total);
        reports.push(report);
    }
    let (queue, reports) = (Mutex::new(queue), Mutex::new(reports));
    // The shapes that any worker has begun with.
    let busy: Mutex<Vec<Shape>> = Mutex::default();
    let failed = |reports: &Vec<Report>| {
        reports
            .iter()
            .any(|report| matches!(report.outcome, Outcome::Failed(_)))
    };
    let is_over = || options.limit.is_some_and(|limit| begin.elapsed() > limit);
    thread::scope(|scope| {
        for number in 0..options.jobs.max(1) {
            let (queue, reports, logs, busy) = (&queue, &reports, &logs, &busy);
            scope.spawn(move || {
                let mut worker = Worker {
                    number,
                    booted: 0,
                    logs: logs.clone(),
                    cluster: None,
                    used: false,
                    ran: Vec::new(),
                    lost: Vec::new(),
                };
                // Not one of the tests that were asked for.
                let keep = |lost: &mut Vec<Report>| {
                    for report in lost.drain(..) {
                        report.print(total, total);
                        lock(reports).push(report);
                    }
                };
                loop {
                    if is_over() || options.fail_fast && failed(&lock(reports)) {
                        break;
                    }
                    let mut shapes = lock(busy);
                    let Some(case) = next(&mut lock(queue), worker.cluster.as_ref(), &shapes)
                    else {
                        break;
                    };
                    shapes.push(case.shape.clone());
                    drop(shapes);
                    let report = conclude(worker.run(&case), &case, options);
                    let mut reports = lock(reports);
                    report.print(reports.len() + 1, total);
                    reports.push(report);
                    drop(reports);
                    keep(&mut worker.lost);
                }
                worker.retire(|_| true);
                keep(&mut worker.lost);
            });
        }
    });
    let mut reports = reports.into_inner().unwrap_or_else(PoisonError::into_inner);
    reports.extend(lock(&queue).drain(..).map(|case| Report {
        name: case.name,
        outcome: match is_over() {
            true => Outcome::Skipped("the time is up".into()),
            false => Outcome::Failed("it did not run: an earlier test has failed".into()),
        },
        time: Duration::ZERO,
    }));
    report::finish(&reports, begin.elapsed(), options.summary.as_deref())
}

/// Records a pass, and fails a test that may not be skipped.
fn conclude(mut report: Report, case: &Case, options: &Options) -> Report {
    match (&report.outcome, &options.table) {
        (Outcome::Passed, Some(table)) => report.outcome = table.record(case, report.time).into(),
        (Outcome::Skipped(reason), _) if case.tier != Tier::Thorough && !options.may_skip => {
            report.outcome = Outcome::Failed(format!("it did not run: {reason}"));
        }
        _ => {}
    }
    report
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the next test for a worker: one that fits its cluster, else one of a shape that it has to boot.
///
/// Booting costs more than most tests. So a worker keeps to a shape until none of its tests is left, and shapes of
/// few tests go first: the usual shape has many short ones, which all workers share in the end. Among equals the
/// order of the queue decides.
fn next(queue: &mut VecDeque<Case>, cluster: Option<&Cluster>, busy: &[Shape]) -> Option<Case> {
    let has_agents = cluster.is_some_and(tidy::has_idle_agents);
    let rank = |case: &Case| {
        let fits = !case.fresh && cluster.is_some_and(|own| *own.shape() == case.shape);
        let is_usual = case.shape == Shape::default();
        (
            !fits,
            !fits && busy.contains(&case.shape),
            !fits && is_usual,
            !fits && case.shape.mode == Mode::Fast,
            !case.fresh,
            case.spoils,
            fits && case.shares_agents != has_agents,
        )
    };
    let all = queue.iter().enumerate();
    let (position, _) = all.min_by_key(|(_, case)| rank(case))?;
    queue.remove(position)
}

struct Worker {
    number: usize,
    booted: usize,
    logs: PathBuf,
    cluster: Option<Cluster>,
    used: bool,
    /// The tests that the cluster has run since its last kmemleak scan.
    ran: Vec<String>,
    /// The kmemleak reports of retired clusters.
    lost: Vec<Report>,
}

impl Worker {
    fn run(&mut self, case: &Case) -> Report {
        let report = |outcome, time| Report {
            name: case.name.clone(),
            outcome,
            time,
        };
        if let Err(error) = self.prepare(case) {
            self.cluster = None;
            return report(
                Outcome::Failed(format!("cannot boot: {error:#}")),
                Duration::ZERO,
            );
        }
        let Some(cluster) = &self.cluster else {
            return report(Outcome::Failed("no cluster".into()), Duration::ZERO);
        };
        self.used = true;
        self.ran.push(case.name.clone());
        let begin = Instant::now();
        cluster.set_limit(Some(begin + patience(case.timeout)));
        let body = || {
            tidy::share_agents(cluster, case.shares_agents)?;
            (case.body)(cluster)
        };
        let result = catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Err(anyhow!(
                "panic: {}",
                text.or(panic.downcast_ref::<&str>().copied())
                    .unwrap_or("?")
            ))
        });
        cluster.set_limit(Some(Instant::now() + patience(TIDYING)));
        let mut outcome = Outcome::from(result);
        if matches!(outcome, Outcome::Failed(_)) || case.spoils {
            if !case.unclean {
                outcome = tidy::with_log(outcome, cluster);
            }
        } else if let Err(error) = tidy::tidy(cluster) {
            outcome = Outcome::Failed(format!("{error:#}"));
        }
        let is_failed = matches!(outcome, Outcome::Failed(_));
        if is_failed {
            self.keep_logs(case, cluster);
        }
        cluster.set_limit(None);
        let report = report(outcome, begin.elapsed());
        if is_failed || case.spoils {
            // Such a case may switch guests off.
            self.retire(Guest::is_alive);
        }
        report
    }

    /// Sees to it that there is a cluster that fits.
    fn prepare(&mut self, case: &Case) -> Result<()> {
        // A reboot in this case would erase the leaks of the earlier ones.
        if case.spoils || self.ran.len() >= CASES_PER_SCAN {
            self.scan_for_leaks(|_| true);
        }
        if let Some(cluster) = &self.cluster
            && *cluster.shape() == case.shape
            && !(case.fresh && self.used)
        {
            return Ok(());
        }
        // First the old one, to have its memory.
        self.retire(|_| true);
        let logs = self
            .logs
            .join(format!("cluster-{}-{}", self.number, self.booted));
        self.booted += 1;
        fs::create_dir_all(&logs)?;
        let cluster = Builder::new(case.shape.clone()).logs(logs).boot()?;
        println!(
            "          booted {} guests, {:?}, in {:.1} s",
            cluster.guests().len(),
            case.shape.mode,
            cluster.boot_time().as_secs_f64()
        );
        // What stock kernels say while they boot is not our business.
        cluster.guests().iter().try_for_each(kmemleak::prepare)?;
        cluster.mark_logs()?;
        self.used = false;
        self.ran.clear();
        self.cluster = Some(cluster);
        Ok(())
    }

    /// Gives the cluster up, after a kmemleak scan of the guests that `is_scanned` selects.
    fn retire(&mut self, is_scanned: fn(&Guest) -> bool) {
        self.scan_for_leaks(is_scanned);
        self.cluster = None;
    }

    /// Gives the cluster up if kmemleak reports anything, because its kernel log is no longer clean.
    fn scan_for_leaks(&mut self, is_scanned: fn(&Guest) -> bool) {
        let ran = std::mem::take(&mut self.ran);
        let Some(cluster) = self.cluster.as_ref().filter(|_| !ran.is_empty()) else {
            return;
        };
        let mut clean = 0;
        let begin = Instant::now();
        let mut found = String::new();
        for guest in cluster.guests().iter().filter(|guest| is_scanned(guest)) {
            match kmemleak::leaks(guest) {
                Ok(None) => {}
                Ok(Some(leaks)) if leaks.is_empty() => clean += 1,
                Ok(Some(leaks)) => found += &format!("{}:\n{leaks}\n", guest.name()),
                Err(error) => found += &format!("{}: {error:#}\n", guest.name()),
            }
        }
        if !found.is_empty() {
            self.lost.push(Report {
                name: "kernels lose no memory".into(),
                outcome: Outcome::Failed(format!(
                    "lost in these tests: {}\n{found}",
                    ran.join("; ")
                )),
                time: begin.elapsed(),
            });
            self.cluster = None;
        } else if clean > 0 {
            println!(
                "          kmemleak: no leak in {clean} guests after {} tests, in {:.1} s",
                ran.len(),
                begin.elapsed().as_secs_f64()
            );
        }
    }

    /// Keeps what may explain a failure beside the consoles.
    fn keep_logs(&self, case: &Case, cluster: &Cluster) {
        let name: String = case
            .name
            .chars()
            .map(|letter| {
                if letter.is_ascii_alphanumeric() {
                    letter
                } else {
                    '-'
                }
            })
            .collect();
        for guest in cluster.guests() {
            let log = guest
                .dmesg_since_mark()
                .unwrap_or_else(|error| format!("{error:#}\n{}", guest.console()));
            // A log that cannot be kept must not hide the failure.
            let _ = fs::write(
                cluster
                    .logs()
                    .join(format!("{name}.{}.dmesg", guest.name())),
                log,
            );
        }
        let where_to = cluster.logs().join("CASES");
        if let Ok(mut file) = fs::File::options().create(true).append(true).open(where_to) {
            let _ = writeln!(file, "failed here: {}", case.name);
        }
    }
}
