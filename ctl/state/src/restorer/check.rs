// SPDX-License-Identifier: GPL-2.0
//! Admission checks on the destination: finds the obstacles to restoring an image on this host.

use crate::filesync::directories;
use crate::filesync::plan;
use crate::image::capture_mode::CaptureMode;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::resources::aio;
use crate::resources::apparmor;
use crate::resources::bpf;
use crate::resources::cgroup;
use crate::resources::files::identity;
use crate::resources::files::identity::Difference;
use crate::resources::files::symlinks;
use crate::resources::fsnotify;
use crate::resources::ghost_files;
use crate::resources::hugetlb;
use crate::resources::inet;
use crate::resources::io_uring;
use crate::resources::kernel_files;
use crate::resources::landlock;
use crate::resources::membership::cgroup_v1;
use crate::resources::mempolicy;
use crate::resources::mounts;
use crate::resources::mqueue;
use crate::resources::netlink;
use crate::resources::packet;
use crate::resources::ptrace;
use crate::resources::syslog;
use crate::resources::sysv;
use crate::resources::threads;
use crate::resources::threads::cpu_settings;
use crate::resources::tty;
use crate::resources::tun;
use crate::resources::unix::abstract_names;
use crate::resources::unix::socket_paths;
use crate::restorer;
use crate::restorer::fdstore;
use crate::restorer::Finding;
use nix::sys::statfs::statfs;
use nix::sys::statfs::TMPFS_MAGIC;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::Obstacle;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::process;
use pmig_sys::procfs::system;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::collections::HashSet;
use std::ffi::CString;
use std::io;

/// Extra mappings of a vessel during restore, such as the stub's code, the control memory and a temporary one.
const OWN_MAPPINGS: usize = 4;
/// Memory that must remain available, in bytes.
const RESERVE: u64 = 32 << 20;

/// Collects findings.
pub(crate) struct Report(Vec<Finding>);

impl Report {
    pub(crate) fn add(&mut self, obstacle: &'static Obstacle, object: String) {
        let message = obstacle.message(&object).to_string();
        self.0.push(Finding {
            code: obstacle.code,
            object,
            message,
        });
    }
}

/// See [`crate::restorer::check_mounts`].
pub(crate) fn mounts(tree: &Tree) -> Vec<Finding> {
    let mut report = Report(Vec::new());
    mounts::restore::check(tree, &mut report);
    report.0
}

/// See [`crate::restorer::check`].
pub(crate) fn check(
    tree: &Tree,
    moment: CaptureMode,
    resident: u64,
    survey: Option<&Tree>,
) -> Vec<Finding> {
    let mut report = Report(Vec::new());
    host(tree, moment, resident, &mut report);
    // A limit that the survey passed needs another check only if the count has grown.
    let is_more = |count: fn(&Tree) -> u64| survey.is_none_or(|known| count(tree) > count(known));
    limits(tree, is_more, &mut report);
    numbers(tree, moment, is_more, &mut report);
    terminals(tree, moment, &mut report);
    deadlines(tree, &mut report);
    sandbox(tree, &mut report);
    cpu_settings::check(tree, &mut report);
    if let Some(text) = mempolicy::restore::missing_of_files(tree) {
        report.add(&destination::NUMA_NODE_MISSING, text);
    }
    for image in &tree.processes {
        cpus(image, &mut report);
        if let Some(text) = mempolicy::restore::missing(image) {
            report.add(&destination::NUMA_NODE_MISSING, text);
        }
        capabilities(image, &mut report);
    }
    let uses = tree.uses();
    let named = named(tree);
    fsnotify::restore::check(tree, &mut report);
    let mut plan = plan::check(tree, moment, &mut report);
    directories::restore::check(tree, &mut plan, &mut report);
    fsnotify::restore::check_copies(tree, &plan, &mut report);
    kernel_files::restore::check(tree, &mut report);
    inet::restore::check(tree, &mut report);
    netlink::restore::check(tree, &mut report);
    packet::restore::check(tree, &mut report);
    tun::restore::check(tree, &mut report);
    io_uring::restore::check(tree, &mut report);
    aio::restore::check(tree, &mut report);
    sysv::restore::check(tree, &mut report);
    mqueue::restore::check(tree, &mut report);
    bpf::restore::check(tree, &mut report);
    apparmor::restore::check(tree, &mut report);
    landlock::restore::check(tree, &plan, &mut report);
    cgroup_v1::check(tree, &mut report);
    abstract_names::check(tree, &mut report);
    let surveyed = || survey.into_iter().flat_map(|survey| &survey.files);
    let same: HashSet<_> = surveyed().filter_map(description).collect();
    let opened: HashSet<_> = surveyed().map(open_key).collect();
    for of in &tree.files {
        if description(of).is_some_and(|own| same.contains(&own)) {
            continue;
        }
        let is_known = opened.contains(&open_key(of));
        let is_made = of.kind() == FileKind::Directory && plan.directories.contains(&of.path);
        if is_needed(&named, &uses, of) && !plan.judged.contains(&of.id()) && !is_made {
            path(tree, &uses, of, (moment, is_known), &mut report);
        }
    }
    ghost_files::check::check(tree, &plan, &mut report);
    socket_paths::check(tree, &mut report);
    syslog::restore::check(tree, &mut report);
    report.0
}

fn host(tree: &Tree, moment: CaptureMode, resident: u64, report: &mut Report) {
    if let Some(available) = available_memory() {
        if resident.saturating_add(RESERVE) > available {
            let (need, have) = (resident >> 20, available >> 20);
            let text = format!("{need} MiB needed, {have} MiB available");
            report.add(&destination::NOT_ENOUGH_MEMORY, text);
        }
    }
    let needs_tracing =
        ptrace::restore::is_needed(tree) || kernel_files::restore::needs_tracing(tree);
    if needs_tracing
        && system::sysctl(ptrace::restore::SCOPE)
            .is_some_and(|scope| scope >= ptrace::restore::NOBODY)
    {
        report.add(
            &destination::TRACE_FORBIDDEN,
            "kernel.yama.ptrace_scope is 3".to_owned(),
        );
    }
    let mut threads = tree.processes.iter().flat_map(|image| &image.threads);
    if let Some(one) = threads.find(|one| one.dispatch.is_some()) {
        if system::sysctl("kernel/syscall_user_dispatch") == Some(0) {
            report.add(
                &destination::SYSCALL_DISPATCH,
                format!("thread {}", one.tid()),
            );
        }
    }
    if let Some(text) = hugetlb::check::missing(tree, moment) {
        report.add(&destination::HUGEPAGES_MISSING, text);
    }
}

/// Returns the largest number of mappings that one vessel needs.
fn mappings(tree: &Tree) -> u64 {
    let most = tree.processes.iter().map(|image| image.vmas.len()).max();
    (most.unwrap_or(0) + OWN_MAPPINGS) as u64
}

fn limits(tree: &Tree, is_more: impl Fn(fn(&Tree) -> u64) -> bool, report: &mut Report) {
    let limit =
        |name: &str, count: fn(&Tree) -> u64| is_more(count).then(|| system::sysctl(name))?;
    if let Some(most) = limit("vm/max_map_count", mappings) {
        let count = mappings(tree);
        if count > most {
            report.add(
                &destination::MAPPING_LIMIT,
                format!("{count}, the limit is {most}"),
            );
        }
    }
    if let Some(most) = limit("fs/nr_open", fdstore::limit) {
        // While file descriptors are installed, all files are also open at higher fds.
        if fdstore::limit(tree) > most {
            let tables = tree.processes.iter().flat_map(Image::tables);
            let last = tables.filter_map(|table| table.descriptors.last());
            let last = last.map(|one| one.fd.get()).max().unwrap_or(0);
            report.add(&destination::DESCRIPTOR_LIMIT, last.to_string());
        }
    }
    let threads = |tree: &Tree| tree.thread_count() as u64;
    if let Some(most) = limit("kernel/threads-max", threads) {
        let count = threads(tree);
        if count > most {
            report.add(
                &destination::TASK_LIMIT,
                format!("{count}, the limit is {most}"),
            );
        }
    }
}

/// Returns `MemAvailable` in bytes.
pub fn available_memory() -> Option<u64> {
    system::available_memory()
}

fn numbers(
    tree: &Tree,
    moment: CaptureMode,
    is_more: impl Fn(fn(&Tree) -> u64) -> bool,
    report: &mut Report,
) {
    let last = |tree: &Tree| {
        restorer::plan::numbers(tree)
            .last()
            .copied()
            .unwrap_or(0)
            .into()
    };
    if moment == CaptureMode::Frozen && !is_more(last) {
        return;
    }
    let numbers = restorer::plan::numbers(tree);
    let most = system::sysctl("kernel/pid_max").unwrap_or(u64::MAX);
    if let Some(large) = numbers.iter().find(|number| u64::from(**number) >= most) {
        report.add(&destination::PID_LIMIT, large.to_string());
    } else if let Some(taken) = numbers
        .iter()
        .find(|number| threads::restore::in_use(**number))
    {
        // After the freeze the PID namespace has already been chosen. A tree that includes PID 1 gets its own.
        if moment == CaptureMode::Running && !numbers.contains(&1) {
            report.add(&destination::PID_TAKEN, taken.to_string());
        }
    }
}

/// Checks that this host can admit the `SCHED_DEADLINE` threads. Bandwidth in use by other tasks shows only when the
/// policy is set.
fn deadlines(tree: &Tree, report: &mut Report) {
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
        let own = one
            .placement
            .as_ref()
            .map_or(&[][..], |own| own.cpus.as_slice());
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

/// Reports a pty index that is in use on this host.
fn terminals(tree: &Tree, moment: CaptureMode, report: &mut Report) {
    let taken = tty::restore::taken(tree).filter(|_| moment == CaptureMode::Running);
    if let Some(number) = taken {
        report.add(&destination::TERMINAL_TAKEN, number.to_string());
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
fn cpus(image: &Image, report: &mut Report) {
    let Ok(here) = process::cpus(0) else { return };
    let placed = image
        .threads
        .iter()
        .filter_map(|one| Some((one.tid(), one.placement.as_ref()?)))
        .filter(|(_, own)| !own.cpus.is_empty());
    for (tid, own) in placed {
        let all = || own.cpus.iter().enumerate();
        let of = |index: usize| here.get(index).copied().unwrap_or(0);
        let (any, every) = (
            all().any(|(index, byte)| byte & of(index) != 0),
            all().all(|(index, byte)| byte & !of(index) == 0),
        );
        let text = format!("thread {tid}, CPUs {}", list_of(&own.cpus));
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

/// Formats a bitmap as a list such as `0,2-5`.
pub(crate) fn list_of(set: &[u8]) -> String {
    let has = |cpu: usize| {
        set.get(cpu / 8)
            .is_some_and(|byte| byte >> (cpu % 8) & 1 != 0)
    };
    let mut parts = Vec::new();
    let mut cpu = 0;
    while cpu < set.len() * 8 {
        let start = cpu;
        while has(cpu) {
            cpu += 1;
        }
        match cpu - start {
            0 => cpu += 1,
            1 => parts.push(start.to_string()),
            _ => parts.push(format!("{start}-{}", cpu - 1)),
        }
    }
    parts.join(",")
}

/// Returns the IDs of files that are an executable, a working or root directory, or in flight in a unix socket.
fn named(tree: &Tree) -> HashSet<u32> {
    let executables = tree.processes.iter().map(|image| &image.process.executable);
    let directories = tree.processes.iter().flat_map(Image::directories);
    let directories = directories.flat_map(|own| [own.working, own.root]);
    let in_flight = tree.in_flight().into_iter().map(|one| one.file);
    let executables = executables.map(|id| id.get());
    executables.chain(directories).chain(in_flight).collect()
}

/// Returns whether a file must be opened by path: for a file descriptor, a mapping, or as an executable or directory.
fn is_needed(named: &HashSet<u32>, uses: &Uses<'_>, of: &OpenFile) -> bool {
    let opened = [
        FileKind::Regular,
        FileKind::Directory,
        FileKind::MemoryDevice,
        FileKind::Path,
    ]
    .contains(&of.kind());
    // The source reports files without a path.
    opened
        && !of.path.is_empty()
        && !of.has(open::UNLINKED)
        && (named.contains(&of.id()) || uses.any(of.id()) || of.has(open::FOLLOWS))
}

/// Path, kind and flags: what decides whether a file can be opened, regardless of its contents.
type OpenKey<'a> = (&'a [u8], u16, u32);

/// Returns the open key, size and mtime of a regular file or directory that is not open for writing.
fn description(of: &OpenFile) -> Option<(OpenKey<'_>, u64, (i64, u32))> {
    let file = &of.file;
    let time = (file.mtime_seconds.get(), file.mtime_nanoseconds.get());
    let is_plain = [FileKind::Regular, FileKind::Directory].contains(&of.kind());
    (is_plain && !of.is_writable()).then(|| (open_key(of), file.size.get(), time))
}

fn open_key(of: &OpenFile) -> OpenKey<'_> {
    (&of.path, of.file.kind.get(), of.file.flags.get())
}

/// Checks the file at the path of `of`. If the survey has checked opening it (`is_known`), only its identity is
/// checked.
fn path(
    tree: &Tree,
    uses: &Uses<'_>,
    of: &OpenFile,
    (moment, is_known): (CaptureMode, bool),
    report: &mut Report,
) {
    let object = of.display();
    let Ok(path) = CString::new(of.path.clone()) else {
        return report.add(&destination::FILE_MISSING, object);
    };
    let status = match file::status_of_path(&path, !of.has(open::NOFOLLOW)) {
        Ok(status) => status,
        Err(_) if cgroup::restore::is_in_own_cgroups(tree, &of.path) => return,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return report.add(&destination::FILE_MISSING, object);
        }
        // A file server may trust the user of the process more than root; the vessel tries as both.
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied
                && !tree.processes.iter().all(is_root) =>
        {
            return
        }
        Err(error) => {
            return report.add(&destination::FILE_PERMISSION, format!("{object} ({error})"));
        }
    };
    let look = || plan::look(&of.path);
    // No process has this file open: it is only carried along from an earlier migration.
    let moment = match of.has(open::FOLLOWS) {
        true => CaptureMode::Frozen,
        false => moment,
    };
    match identity::differs(of, tree.build(of.id()), &status, moment, look) {
        Some(Difference::Kind(text)) => {
            return report.add(
                &destination::FILE_KIND_DIFFERS,
                format!("{object} ({text})"),
            );
        }
        Some(Difference::Content(text)) => {
            return report.add(&destination::FILE_DIFFERS, format!("{object} ({text})"));
        }
        Some(Difference::Build(text)) => {
            return report.add(&destination::BUILD_DIFFERS, format!("{object} ({text})"));
        }
        None if of.kind() == FileKind::Regular
            && uses.is_mapped_for_writing(of.id())
            && is_tmpfs(&path) =>
        {
            let text = plan::UNTRACED;
            return report.add(&destination::FILE_DIFFERS, format!("{object} ({text})"));
        }
        None if is_known => return,
        None => {}
    }
    let is_followed = !of.has(open::NOFOLLOW);
    // Only root is restricted in the symlinks that it follows.
    if tree.processes.iter().all(is_root) && symlinks::is_foreign(&of.path, is_followed) {
        let text = format!("{object} ({})", symlinks::FOREIGN);
        return report.add(&destination::FILE_PERMISSION, text);
    }
    let is_others = |image: &Image| !may_open(image, of, &status);
    if tree.processes.iter().all(is_others) && !identity::has_same_owner(tree, of, &status) {
        let text = format!("{object} ({})", identity::OWNER_DIFFERS);
        return report.add(&destination::FILE_PERMISSION, text);
    }
    access(tree, uses, of, &path, report);
    let descriptors = || !uses.descriptors(of.id()).is_empty();
    if of.kind() == FileKind::Regular && status.inode != of.file.inode.get() && descriptors() {
        report.add(&destination::INODE_CHANGES, object);
    }
}

/// Returns whether the file is on tmpfs, and so cannot be shared with another host.
fn is_tmpfs(path: &CString) -> bool {
    let found = statfs(path.as_c_str());
    found.is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC)
}

/// Returns whether the fsuid of the process is 0.
fn is_root(image: &Image) -> bool {
    let leader = image
        .threads
        .first()
        .and_then(|one| one.credentials.as_ref());
    leader.is_none_or(|own| own.credentials.fsuid.get() == 0)
}

/// Returns whether the mode bits in `status` allow the process to open the file.
fn may_open(image: &Image, of: &OpenFile, status: &Status) -> bool {
    let (uid, gid) = image.file_user();
    let leader = image.threads.first();
    let own = leader.and_then(|one| one.credentials.as_ref());
    let has_group = status.gid == gid || own.is_some_and(|own| own.groups.contains(&status.gid));
    let rights = match () {
        () if uid == 0 => return true,
        () if status.uid == uid => status.mode >> 6,
        () if has_group => status.mode >> 3,
        () => status.mode,
    };
    let wanted = [(open::READ, 4), (open::WRITE, 2)];
    let wanted = wanted.iter().filter(|(flag, _)| of.has(*flag));
    wanted.map(|(_, bit)| bit).all(|bit| rights & bit != 0)
}

/// Reports access that the mount flags or `ETXTBSY` would prevent.
fn access(tree: &Tree, uses: &Uses<'_>, of: &OpenFile, path: &CString, report: &mut Report) {
    let runs = |image: &Image| image.process.executable.get() == of.id();
    let executable = tree.processes.iter().any(runs);
    let exec = |(_, one): &(usize, &Vma)| one.flags.get() & vma::EXEC != 0;
    let mapped = || uses.vmas(of.id()).iter().any(exec);
    let file_system = file::mount_flags(path).unwrap_or_default();
    let object = of.display();
    if of.is_writable() && of.kind() != FileKind::MemoryDevice && file_system.read_only {
        report.add(
            &destination::FILE_PERMISSION,
            format!("{object} (mounted read-only)"),
        );
    } else if (executable || mapped()) && file_system.no_exec {
        report.add(
            &destination::FILE_PERMISSION,
            format!("{object} (mounted noexec)"),
        );
    } else if of.is_writable() && of.kind() == FileKind::Regular && file::is_busy(path) {
        report.add(&destination::FILE_BUSY, object);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::thread::ThreadPlacement;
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
            super::cpus(&image, &mut report);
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
