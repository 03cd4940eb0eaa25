// SPDX-License-Identifier: GPL-2.0
//! Admission checks for threads: their number, scheduling, capabilities and CPU affinity.

use crate::engine::stage::Check;
use crate::threads::affinity;
use crate::threads::cpu_settings;
use pmig_core::obstacle::destination;
use pmig_host::report::Report;
use pmig_image::bitmap::list_of;
use pmig_image::process::Image;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::procfs::system;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::NO_NEW_PRIVS;

/// Reports what this host cannot give the threads.
pub(crate) fn check(tree: &Tree, check: &mut Check<'_>) {
    let count = |tree: &Tree| tree.thread_count() as u64;
    let limit = check.limit(tree, "kernel/threads-max", count);
    let report = &mut check.report;
    let mut threads = tree.processes.iter().flat_map(|image| &image.threads);
    if let Some(one) = threads.find(|one| one.dispatch.is_some())
        && system::sysctl("kernel/syscall_user_dispatch") == Some(0)
    {
        report.add(
            &destination::SYSCALL_DISPATCH,
            format!("thread {}", one.tid()),
        );
    }
    if let Some(limit) = limit.filter(|limit| count(tree) > *limit) {
        let text = format!("{}, the limit is {limit}", count(tree));
        report.add(&destination::TASK_LIMIT, text);
    }
    let cpu_limit = report.checked("the CPUs", affinity::limit(tree)).flatten();
    let here = process::cpus(0).unwrap_or_default();
    // CPUs that are merely possible take nothing from it.
    let is_felt = |limit: &u32| {
        here.iter().map(|byte| byte.count_ones()).sum::<u32>()
            > affinity::granted(&here, Some(*limit))
                .iter()
                .map(|byte| byte.count_ones())
                .sum()
    };
    if let Some(limit) = cpu_limit.filter(is_felt) {
        report.add(&destination::CPU_LIMITED, limit.to_string());
    }
    deadlines(tree, cpu_limit, report);
    sandbox(tree, report);
    cpu_settings::check(tree, report);
    for image in &tree.processes {
        cpus(image, cpu_limit, report);
        capabilities(image, report);
    }
}

/// Checks that this host can admit the `SCHED_DEADLINE` threads. Bandwidth in use by other tasks shows only when the
/// policy is set.
fn deadlines(tree: &Tree, cpu_limit: Option<u32>, report: &mut Report) {
    let threads = || tree.processes.iter().flat_map(|image| &image.threads);
    let all: Vec<&Deadline> = threads().filter_map(|one| one.deadline.as_ref()).collect();
    if all.is_empty() {
        return;
    }
    let span = |name: &str| system::sysctl(&format!("kernel/{name}"));
    let longest = span("sched_deadline_period_max_us").unwrap_or(u64::MAX);
    let period_of = |one: &Deadline| one.period.get().max(one.deadline.get());
    if let Some(one) = all.iter().find(|one| period_of(one) / 1000 > longest) {
        let (tid, period) = (one.tid.get(), period_of(one) / 1000);
        let text = format!("thread {tid} has a period of {period} µs");
        report.add(&destination::DEADLINE_TIME, text);
    }
    let here = process::cpus(0).unwrap_or_default();
    // The kernel refuses `SCHED_DEADLINE` to a thread whose affinity excludes a CPU (`__sched_setscheduler()`,
    // kernel/sched/syscalls.c).
    let is_pinned = |one: &&ThreadImage| {
        let own = affinity::granted(affinity::requested(one), cpu_limit);
        let has = |(index, byte): (usize, &u8)| byte & !own.get(index).unwrap_or(&0) == 0;
        one.deadline.is_some() && !own.is_empty() && !here.iter().enumerate().all(has)
    };
    if let Some(one) = threads().find(is_pinned) {
        let text = format!("thread {} may not run on all CPUs", one.tid());
        report.add(&destination::DEADLINE_TIME, text);
    }
    // -1 means no limit: the kernel admits any bandwidth.
    let limit = span("sched_rt_runtime_us").zip(span("sched_rt_period_us"));
    let Some((runtime, period)) = limit.filter(|(_, period)| *period != 0) else {
        return;
    };
    let cpus: u32 = here.iter().map(|byte| byte.count_ones()).sum();
    let most = f64::from(cpus) * runtime as f64 / period as f64;
    let share = |one: &&Deadline| one.runtime.get() as f64 / period_of(one) as f64;
    let wanted: f64 = all.iter().map(share).sum();
    if wanted > most {
        let text = format!("{wanted:.2} CPUs needed, at most {most:.2} can be reserved");
        report.add(&destination::DEADLINE_TIME, text);
    }
}

fn capabilities(image: &Image, report: &mut Report) {
    let (_, bounding) = process::own_capabilities();
    for one in &image.threads {
        let Some(own) = &one.credentials else {
            continue;
        };
        let missing = own.credentials.permitted.get() & !bounding;
        if missing != 0 {
            report.add(
                &destination::CAPABILITY_MISSING,
                format!("capabilities {missing:#x}"),
            );
            return;
        }
    }
}

/// Reports irreversible restrictions that the processes would inherit from the agent.
fn sandbox(tree: &Tree, report: &mut Report) {
    let threads = || tree.processes.iter().flat_map(|image| &image.threads);
    let wanted = threads()
        .flat_map(|one| &one.credentials)
        .fold(0, |all, own| all | own.credentials.bounding.get());
    let lost = wanted & !process::own_capabilities().1;
    if lost != 0 {
        report.add(
            &destination::AGENT_CONFINED,
            format!("its bounding set lacks the capabilities {lost:#x}"),
        );
    }
    if nix::sys::prctl::get_no_new_privs() == Ok(true)
        && threads().any(|one| one.thread.flags.get() & NO_NEW_PRIVS == 0)
    {
        report.add(
            &destination::AGENT_CONFINED,
            "no_new_privs is set".to_owned(),
        );
    }
}

/// Checks that the CPUs in each thread's affinity mask are available.
fn cpus(image: &Image, limit: Option<u32>, report: &mut Report) {
    let Ok(here) = process::cpus(0) else { return };
    for thread in &image.threads {
        let own = report.checked("the CPUs", affinity::effective(thread, limit));
        let Some(own) = own.filter(|own| !own.is_empty()) else {
            continue;
        };
        let tid = thread.tid();
        let all = || own.iter().enumerate();
        let of = |index: usize| here.get(index).copied().unwrap_or(0);
        let (any, every) = (
            all().any(|(index, byte)| byte & of(index) != 0),
            all().all(|(index, byte)| byte & !of(index) == 0),
        );
        let text = format!("thread {tid}, CPUs {}", list_of(&own));
        if !any {
            report.add(&destination::CPU_MISSING, text);
            return;
        }
        if !every {
            report.add(&destination::CPU_FEWER, text);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::thread::ThreadPlacement;
    use pmig_wire::thread::Placement;
    use pmig_wire::thread::MAX_CPU_SET;
    use zerocopy::FromZeros;

    #[test]
    fn threads_need_a_cpu_that_they_may_run_on() {
        let found = |cpus: &[u8]| {
            let mut image = Image::empty(5);
            image.threads[0].placement = Some(ThreadPlacement {
                placement: Placement::new_zeroed(),
                cpus: cpus.to_vec(),
            });
            let mut report = Report(Vec::new());
            super::cpus(&image, None, &mut report);
            report.0.first().map(|finding| finding.code)
        };
        let here = process::cpus(0).expect("own");
        let mut some = here.clone();
        some.resize(MAX_CPU_SET, 0);
        assert_eq!(found(&[]), None);
        assert_eq!(found(&some), None);
        some[MAX_CPU_SET - 1] |= 0x80;
        assert_eq!(found(&some), Some("cpu-fewer"));
        some[..here.len()].fill(0);
        assert_eq!(found(&some), Some("cpu-missing"));
    }

    #[test]
    fn cpu_sets_are_formatted_as_lists() {
        assert_eq!(list_of(&[0b0011_1101, 0b1000_0000]), "0,2-5,15");
        assert_eq!(list_of(&[]), "");
    }
}
