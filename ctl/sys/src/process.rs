// SPDX-License-Identifier: GPL-2.0
//! System calls on processes and threads: pidfds, resource limits, scheduling and CPU state.

use crate::new_fd;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::ptr;
use std::sync::OnceLock;
use std::time::Duration;

use libc::PR_GET_SPECULATION_CTRL;
use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use pmig_core::validate::SCHED_DEADLINE;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::DEADLINE_OVERRUN;
use pmig_wire::thread::DEADLINE_RECLAIM;

use crate::check_errno;
use crate::gone::UnlessGone;
use crate::procfs;

/// Opens a pidfd for the process `pid`.
pub fn pidfd_open(pid: u32) -> io::Result<OwnedFd> {
    // SAFETY: no pointer is passed. It returns a new descriptor.
    unsafe { new_fd(libc::syscall(libc::SYS_pidfd_open, pid, 0)) }
}

/// Returns the number of possible CPUs, by which the kernel sizes per-CPU data. The sysfs list, such as `0-3`, has no
/// gaps.
pub fn possible_cpus() -> io::Result<u32> {
    static ALL: OnceLock<u32> = OnceLock::new();
    if let Some(all) = ALL.get() {
        return Ok(*all);
    }
    let list = procfs::read_to_string("/sys/devices/system/cpu/possible")?;
    let last = list.trim().rsplit(['-', ',']).next();
    let last: u32 = last
        .and_then(|last| last.parse().ok())
        .ok_or(io::ErrorKind::InvalidData)?;
    Ok(*ALL.get_or_init(|| last.saturating_add(1)))
}

/// Duplicates the descriptor `fd` of the thread `tid`.
pub fn copy_descriptor((tid, fd): (u32, u32)) -> io::Result<OwnedFd> {
    let thread = thread_open(tid)?;
    pidfd_getfd(thread.as_fd(), fd)
}

/// Opens a pidfd for the thread `tid`.
pub fn thread_open(tid: u32) -> io::Result<OwnedFd> {
    // `PIDFD_THREAD` of include/uapi/linux/pidfd.h.
    let how = libc::O_EXCL;
    // SAFETY: no pointer is passed. It returns a new descriptor.
    unsafe { new_fd(libc::syscall(libc::SYS_pidfd_open, tid, how)) }
}

/// Duplicates the descriptor `fd` of the process behind a pidfd.
pub fn pidfd_getfd(process: BorrowedFd<'_>, fd: u32) -> io::Result<OwnedFd> {
    // SAFETY: no pointer is passed. It returns a new descriptor.
    unsafe {
        new_fd(libc::syscall(
            libc::SYS_pidfd_getfd,
            process.as_raw_fd(),
            fd,
            0,
        ))
    }
}

/// The exit information of a pidfd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PidfdInfo {
    /// The exit status, if the process has been reaped.
    pub exit_status: Option<u32>,
    /// Whether it dumped core.
    pub core_dump: bool,
}

/// Returns the exit information of a pidfd.
pub fn pidfd_info(pidfd: BorrowedFd<'_>) -> io::Result<PidfdInfo> {
    /// `PIDFD_GET_INFO`, `PIDFD_INFO_EXIT`, `PIDFD_INFO_COREDUMP` and `PIDFD_COREDUMPED` of include/uapi/linux/pidfd.h.
    const PIDFD_GET_INFO: libc::c_ulong = 0xc058_ff0b;
    const PIDFD_INFO_EXIT: u64 = libc::PIDFD_INFO_EXIT as u64;
    const PIDFD_INFO_COREDUMP: u64 = 1 << 4;
    const PIDFD_COREDUMPED: u64 = 1;
    let mut info = [0u64; 11];
    info[0] = PIDFD_INFO_EXIT | PIDFD_INFO_COREDUMP;
    // SAFETY: `info` has the size that the request encodes, and outlives the call.
    let result = unsafe { libc::ioctl(pidfd.as_raw_fd(), PIDFD_GET_INFO, info.as_mut_ptr()) };
    check_errno(result.into())?;
    let has = |bit: u64| info[0] & bit != 0;
    Ok(PidfdInfo {
        exit_status: has(PIDFD_INFO_EXIT).then_some((info[7] >> 32) as u32),
        core_dump: has(PIDFD_INFO_COREDUMP) && info[8] & PIDFD_COREDUMPED != 0,
    })
}

/// Returns whether the kernel has `PIDFD_GET_INFO`. Linux 6.12 refuses any argument (`pidfd_ioctl()`).
pub fn has_pidfd_info(pidfd: BorrowedFd<'_>) -> bool {
    !pidfd_info(pidfd).is_err_and(|error| error.raw_os_error() == Some(libc::EINVAL))
}

/// Returns whether one of `pids` has the open file that a pair of TID and file descriptor leads to.
pub fn is_open_in(file: (u32, u32), pids: &[u32]) -> io::Result<bool> {
    for pid in pids.iter().filter(|pid| **pid != file.0) {
        let fds = crate::procfs::tasks::fds(*pid).unless_gone()?;
        if fds
            .into_iter()
            .flatten()
            .flatten()
            .any(|fd| is_same_file(file, (*pid, fd)))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether two processes have one address space (`CLONE_VM`).
pub fn shares_memory(first: u32, second: u32) -> io::Result<bool> {
    /// `KCMP_VM` of include/uapi/linux/kcmp.h.
    const KCMP_VM: u32 = 1;
    // SAFETY: This type takes no pointer.
    let order = unsafe { libc::syscall(libc::SYS_kcmp, first, second, KCMP_VM, 0, 0) };
    Ok(nix::errno::Errno::result(order)? == 0)
}

fn is_same_file(one: (u32, u32), other: (u32, u32)) -> bool {
    /// `KCMP_FILE` of include/uapi/linux/kcmp.h.
    const KCMP_FILE: u32 = 0;
    // SAFETY: no pointer is passed.
    unsafe {
        libc::syscall(
            libc::SYS_kcmp,
            one.0,
            other.0,
            KCMP_FILE,
            u64::from(one.1),
            u64::from(other.1),
        ) == 0
    }
}

/// Returns whether an epoll entry watches the open file `candidate`. The entry is the `index`th one added as `fd` to
/// the epoll instance `set`. Both `set` and `candidate` are pairs of PID and descriptor.
pub fn epoll_watches(
    set: (u32, u32),
    fd: u32,
    index: u32,
    candidate: (u32, u32),
) -> io::Result<bool> {
    /// `KCMP_EPOLL_TFD` and `struct kcmp_epoll_slot` of include/uapi/linux/kcmp.h.
    const KCMP_EPOLL_TFD: u32 = 7;
    let slot = [set.1, fd, index];
    // SAFETY: the slot outlives the call.
    let order = check_errno(unsafe {
        libc::syscall(
            libc::SYS_kcmp,
            candidate.0,
            set.0,
            KCMP_EPOLL_TFD,
            u64::from(candidate.1),
            slot.as_ptr(),
        )
    })?;
    Ok(order == 0)
}

/// Sends a signal to the process.
pub fn pidfd_send_signal(process: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    let none = ptr::null::<libc::siginfo_t>();
    // SAFETY: the kernel takes a null pointer as no siginfo.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            process.as_raw_fd(),
            signal,
            none,
            0,
        )
    })?;
    Ok(())
}

/// Waits up to `timeout` for the process to exit, and returns whether it has.
pub fn pidfd_wait(process: BorrowedFd<'_>, timeout: Duration) -> bool {
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    poll(&mut [PollFd::new(process, PollFlags::POLLIN)], timeout) == Ok(1)
}

/// Waits up to `timeout` until the process is reaped, and returns whether it is.
pub fn pidfd_wait_reaped(process: BorrowedFd<'_>, timeout: Duration) -> bool {
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    // Only `POLLHUP` needs no request (`pidfd_poll()`).
    poll(&mut [PollFd::new(process, PollFlags::empty())], timeout) == Ok(1)
}

/// Sets a resource limit of a process.
pub fn set_limit(pid: u32, resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit64 {
        rlim_cur: soft,
        rlim_max: hard,
    };
    // SAFETY: the limit outlives the call, and no old one is asked for.
    let result = unsafe { libc::prlimit64(pid as i32, resource, &limit, ptr::null_mut()) };
    check_errno(result.into()).map(drop)
}

/// Returns the soft and hard value of a resource limit of a process.
pub fn limit(pid: u32, resource: u32) -> io::Result<(u64, u64)> {
    let mut limit = libc::rlimit64 {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the limit outlives the call, and no new one is set.
    let result = unsafe { libc::prlimit64(pid as i32, resource, ptr::null(), &mut limit) };
    check_errno(result.into()).map(|_| (limit.rlim_cur, limit.rlim_max))
}

/// The scheduling parameters of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scheduling {
    /// `SCHED_*`
    pub policy: u32,
    /// New children get the default policy.
    pub reset_on_fork: bool,
    /// -20 to 19.
    pub nice: i32,
    /// 1 to 99 for the real-time policies, else 0.
    pub priority: u32,
    /// The parameters for `SCHED_DEADLINE`.
    pub deadline: Option<Deadline>,
}

/// Lets the calling thread overtake the jobs of an overloaded host. Its threads and children do not inherit that.
pub fn raise_priority() {
    let scheduling = Scheduling {
        policy: libc::SCHED_OTHER as u32,
        reset_on_fork: true,
        nice: -10,
        priority: 0,
        deadline: None,
    };
    // Without `CAP_SYS_NICE` it is only slower.
    let _ = set_scheduling(0, scheduling);
}

/// `struct sched_attr` of the kernel, first version.
#[repr(C)]
#[derive(Default)]
struct SchedulingAttributes {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// `SCHED_FLAG_RECLAIM` and `SCHED_FLAG_DL_OVERRUN` of include/uapi/linux/sched.h, each with its wire flag.
const DEADLINE_FLAGS: [(u64, u32); 2] = [(2, DEADLINE_RECLAIM), (4, DEADLINE_OVERRUN)];

/// Returns the `SCHED_DEADLINE` parameters of a thread, with `tid` 0, or `None` if it has another policy.
pub fn deadline(tid: u32) -> io::Result<Option<Deadline>> {
    let mut found = SchedulingAttributes::default();
    let size = size_of::<SchedulingAttributes>();
    let place = ptr::from_mut(&mut found);
    // SAFETY: the pointer and size are those of `found`, which outlives the call.
    check_errno(unsafe { libc::syscall(libc::SYS_sched_getattr, tid, place, size, 0) })?;
    let set = DEADLINE_FLAGS.iter();
    let set = set.filter(|(kernel, _)| found.flags & kernel != 0);
    let is_it = found.policy == SCHED_DEADLINE;
    Ok(is_it.then_some(Deadline {
        tid: 0.into(),
        flags: set.fold(0u32, |sum, (_, ours)| sum | ours).into(),
        runtime: found.runtime.into(),
        deadline: found.deadline.into(),
        period: found.period.into(),
    }))
}

/// Sets the scheduling parameters of a thread.
pub fn set_scheduling(tid: u32, scheduling: Scheduling) -> io::Result<()> {
    const SCHED_FLAG_RESET_ON_FORK: u64 = libc::SCHED_FLAG_RESET_ON_FORK as u64;
    let mut attributes = SchedulingAttributes {
        size: size_of::<SchedulingAttributes>() as u32,
        policy: scheduling.policy,
        flags: if scheduling.reset_on_fork {
            SCHED_FLAG_RESET_ON_FORK
        } else {
            0
        },
        nice: scheduling.nice,
        priority: scheduling.priority,
        ..SchedulingAttributes::default()
    };
    if let Some(own) = scheduling.deadline {
        let set = DEADLINE_FLAGS.iter();
        let set = set.filter(|(_, ours)| own.flags.get() & ours != 0);
        attributes.flags = set.fold(attributes.flags, |sum, (kernel, _)| sum | kernel);
        attributes.runtime = own.runtime.get();
        attributes.deadline = own.deadline.get();
        attributes.period = own.period.get();
    }
    // SAFETY: `attributes` holds its own size, and outlives the call.
    check_errno(unsafe {
        libc::syscall(libc::SYS_sched_setattr, tid, ptr::from_ref(&attributes), 0)
    })?;
    // Policies other than SCHED_OTHER and SCHED_BATCH have a nice value too, which `sched_setattr` leaves unchanged.
    // SAFETY: no pointer is passed.
    check_errno(i64::from(unsafe {
        libc::setpriority(libc::PRIO_PROCESS, tid, scheduling.nice)
    }))?;
    Ok(())
}

/// Returns the effective and the bounding capability set of this process, which never change.
pub fn own_capabilities() -> (u64, u64) {
    static OWN: OnceLock<(u64, u64)> = OnceLock::new();
    *OWN.get_or_init(|| {
        // Unlike a read of procfs, these calls cannot fail for want of a file descriptor.
        let effective = rustix::thread::capabilities(None).map_or(0, |sets| sets.effective.bits());
        // SAFETY: no pointer is passed.
        let is_bounding = |bit: &u64| unsafe { libc::prctl(libc::PR_CAPBSET_READ, *bit) } == 1;
        let bounding = (0..64).filter(is_bounding).map(|bit| 1u64 << bit).sum();
        (effective, bounding)
    })
}

/// Returns whether `number` is a TID, PGID or SID. `F_SETOWN` also finds one whose task is gone (`f_setown()`, fs/fcntl.c).
pub fn is_pid_allocated(number: u32) -> bool {
    let Ok(file) = EventFd::from_flags(EfdFlags::EFD_CLOEXEC) else {
        return false;
    };
    // SAFETY: the command takes an integer.
    number != 0 && unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETOWN, number) } == 0
}

/// Sets the supplementary groups of the calling thread only. The libc wrapper would set them for all threads.
pub fn set_thread_groups(groups: &[u32]) -> io::Result<()> {
    // SAFETY: the length is that of the list, which is only read.
    check_errno(unsafe { libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) })
        .map(drop)
}

/// Sets the effective UID and GID of the calling thread only, which loses its effective capabilities. Its real and
/// saved IDs stay, so the user cannot signal it.
pub fn set_thread_effective_ids(uid: u32, gid: u32) -> io::Result<()> {
    const UNCHANGED: u32 = u32::MAX;
    for (call, id) in [(libc::SYS_setresgid, gid), (libc::SYS_setresuid, uid)] {
        if id == UNCHANGED {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        // SAFETY: no pointer is passed.
        check_errno(unsafe { libc::syscall(call, UNCHANGED, id, UNCHANGED) })?;
    }
    Ok(())
}

/// Sets the real and the saved UID of the calling thread only.
pub fn set_thread_real_uid(uid: u32) -> io::Result<()> {
    // SAFETY: no pointer is passed.
    check_errno(unsafe { libc::syscall(libc::SYS_setresuid, uid, u32::MAX, uid) }).map(drop)
}

/// Returns XCR0: the XSAVE components that the kernel has enabled.
pub fn enabled_xsave_components() -> u64 {
    /// In ECX of CPUID leaf 1. `is_x86_feature_detected!("xsave")` would also ask for AVX.
    const OSXSAVE: u32 = 1 << 27;
    static IS_ALLOWED: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| std::arch::x86_64::__cpuid(1).ecx & OSXSAVE != 0);
    match *IS_ALLOWED {
        // SAFETY: the CPU has the instruction, and the kernel allows it.
        true => unsafe { std::arch::x86_64::_xgetbv(0) },
        false => 0,
    }
}

/// Returns the CPU affinity mask of a thread: CPU n is bit n % 8 of byte n / 8.
pub fn cpus(tid: u32) -> io::Result<Vec<u8>> {
    let mut set = vec![0u8; pmig_wire::thread::MAX_CPU_SET];
    // SAFETY: the pointer and length are those of `set`. The kernel returns how many bytes it wrote.
    let length = check_errno(unsafe {
        libc::syscall(
            libc::SYS_sched_getaffinity,
            tid,
            set.len(),
            set.as_mut_ptr(),
        )
    })?;
    set.truncate(length as usize);
    Ok(set)
}

/// Sets the CPU affinity mask of a thread.
pub fn set_cpus(tid: u32, set: &[u8]) -> io::Result<()> {
    // SAFETY: the length is that of the buffer.
    check_errno(unsafe {
        libc::syscall(libc::SYS_sched_setaffinity, tid, set.len(), set.as_ptr())
    })?;
    Ok(())
}

/// `IOPRIO_WHO_PROCESS` of include/uapi/linux/ioprio.h, which means a thread.
const IOPRIO_WHO_PROCESS: u32 = 1;

/// Returns the I/O priority of a thread (`ioprio_get(2)`), or 0 if none is set.
pub fn io_priority(tid: u32) -> io::Result<u32> {
    const CLASS_SHIFT: u32 = 13;
    // SAFETY: no pointer is passed.
    let priority =
        check_errno(unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, tid) })?;
    // Without a class it follows the nice value.
    let priority = priority as u32;
    Ok(if priority >> CLASS_SHIFT == 0 {
        0
    } else {
        priority
    })
}

/// Sets the I/O priority of a thread.
pub fn set_io_priority(tid: u32, priority: u32) -> io::Result<()> {
    // SAFETY: no pointer is passed.
    check_errno(unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, tid, priority) })?;
    Ok(())
}

/// Returns a speculation control of the calling thread (`PR_GET_SPECULATION_CTRL`).
pub fn speculation(control: u32) -> io::Result<u32> {
    // SAFETY: no pointer is passed.
    let state = unsafe {
        libc::prctl(
            PR_GET_SPECULATION_CTRL,
            u64::from(control),
            0u64,
            0u64,
            0u64,
        )
    };
    Ok(check_errno(state.into())? as u32)
}

/// Returns whether the CPU supports CPUID faulting (`ARCH_SET_CPUID`).
pub fn has_cpuid_faulting() -> bool {
    const ARCH_SET_CPUID: u32 = 0x1012;
    // SAFETY: no pointer is passed, and enabling CPUID, which is enabled already, changes nothing.
    check_errno(unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 1) }).is_ok()
}

/// Returns whether the kernel has `PR_TIMER_CREATE_RESTORE_IDS`.
pub fn has_timer_restore_ids() -> bool {
    use linux_raw_sys::prctl;
    let (option, get) = (
        prctl::PR_TIMER_CREATE_RESTORE_IDS,
        prctl::PR_TIMER_CREATE_RESTORE_IDS_GET,
    );
    // SAFETY: The call takes no pointer, and changes nothing.
    unsafe {
        libc::prctl(
            option as i32,
            libc::c_ulong::from(get),
            0usize,
            0usize,
            0usize,
        ) >= 0
    }
}

/// Returns whether the kernel has `fchroot(2)`.
pub fn has_fchroot() -> bool {
    const SYS_FCHROOT: libc::c_long = 472;
    // SAFETY: The call takes no pointer, and fails with these arguments.
    let result = check_errno(unsafe { libc::syscall(SYS_FCHROOT, -1, u32::MAX) });
    result.is_err_and(|error| error.raw_os_error() != Some(libc::ENOSYS))
}

/// Returns the AppArmor profile of a process with its mode, unless it is unconfined or has ended.
pub fn apparmor_label(pid: u32) -> io::Result<Option<String>> {
    let label = match procfs::read_to_string(procfs::path::of(pid, "attr/apparmor/current")) {
        // AppArmor is built in, but not enabled.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => None,
        label => label.unless_gone()?,
    };
    Ok(label
        .map(|label| label.trim_end().to_owned())
        .filter(|label| label != "unconfined"))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::procfs::status::Status;
    use std::os::fd::AsFd;
    use std::process::Command;

    #[test]
    fn a_zombie_has_exited_and_is_not_yet_reaped() -> io::Result<()> {
        let (mut child, long) = (Command::new("true").spawn()?, Duration::from_secs(60));
        let pidfd = pidfd_open(child.id())?;
        assert!(pidfd_wait(pidfd.as_fd(), long));
        assert!(!pidfd_wait_reaped(pidfd.as_fd(), Duration::ZERO));
        let parent = std::thread::spawn(move || child.wait());
        assert!(pidfd_wait_reaped(pidfd.as_fd(), long));
        assert!(parent.join().expect("no panic")?.success());
        Ok(())
    }

    #[test]
    fn capabilities_are_those_that_procfs_shows() {
        let status = Status::read(procfs::path::THREAD_SELF).expect("a status");
        let shown = ["CapEff:", "CapBnd:"].map(|key| status.capabilities(key).expect("a set"));
        assert_eq!(own_capabilities(), shown.into());
    }
}
