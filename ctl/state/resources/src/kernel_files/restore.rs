// SPDX-License-Identifier: GPL-2.0
//! Reopens procfs, sysfs and cgroupfs files. Some bind to a process's memory or directories at open, so the restore
//! helper opens them by path once those are restored. The module then gives them the credentials of their holder.

use crate::cgroup;
use crate::engine::fdstore::FdStore;
use nix::sys::statfs::fstatfs;
use nix::sys::statfs::CGROUP2_SUPER_MAGIC;
use nix::sys::statfs::PROC_SUPER_MAGIC;
use nix::sys::statfs::SYSFS_MAGIC;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::file::OpenFile;
use pmig_image::kernel_files::is_namespace;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::process;
use pmig_vessels::opener::access;
use pmig_vessels::opener::open_flags;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::open;
use pmig_wire::file::TRIGGER_FULL;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::kernel_file::KERNEL_FILE_AT_END;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::io::Write;

/// Upper bound on the size of such a file, in bytes.
const MAX_SIZE: u64 = 1 << 28;

/// Returns the pseudo files with their records.
fn all(tree: &Tree) -> impl Iterator<Item = (&OpenFile, &KernelFile)> {
    let all = tree.kernel_files.iter();
    all.filter_map(|one| Some((tree.file(one.file.get())?, one)))
}

/// Returns whether one of them is `/proc/PID/mem`, which needs ptrace access to open.
pub(crate) fn needs_tracing(tree: &Tree) -> bool {
    all(tree).any(|(of, _)| of.path.ends_with(b"/mem"))
}

/// Reports pseudo files that this host lacks.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for (of, one) in all(tree) {
        let path = CString::new(of.path.clone()).unwrap_or_default();
        let is_missing = || file::status_of_path(&path, !of.has(open::NOFOLLOW)).is_err();
        let is_expected = one.subject.get() == Subject::Host as u32
            && !cgroup::restore::is_in_own_cgroups(tree, &of.path);
        if is_expected && is_missing() {
            report.add_at(&destination::FILE_MISSING, &of.path, "");
        }
    }
}

/// Opens the pseudo files in the restore helper.
pub(crate) fn open(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &mut FdStore,
) -> Result<(), VesselError> {
    for (of, one) in all(tree) {
        // A task gets its LSM labels later, and then they have the length that they had.
        let is_label = one.subject.get() != Subject::Host as u32
            && of
                .path
                .split(|byte| *byte == b'/')
                .any(|name| name == b"attr");
        let is_at_end = one.flags.get() & KERNEL_FILE_AT_END != 0 && !is_label;
        let number = open_one(restore_helper, store.scratch, of, is_at_end)?;
        let copy = process::pidfd_getfd(restore_helper.pidfd(), number);
        let copy = File::from(copy.map_err(VesselError::agent(
            "get a file descriptor of the restore helper",
        ))?);
        let system = fstatfs(&copy).map(|found| found.filesystem_type());
        let expected = [PROC_SUPER_MAGIC, SYSFS_MAGIC, CGROUP2_SUPER_MAGIC];
        if !is_namespace(&of.path) && !system.is_ok_and(|system| expected.contains(&system)) {
            return Err(VesselError::FileDiffers {
                path: of.display(),
                difference: "it is not on procfs, sysfs or cgroupfs".to_owned(),
            });
        }
        if let Some(trigger) = trigger(of) {
            let position = SeekFrom::Start(of.file.position.get());
            let made = (&copy).write_all(trigger.as_bytes());
            let made = made.and_then(|()| (&copy).seek(position));
            made.map_err(VesselError::agent(format!(
                "set a PSI trigger on {}",
                of.display()
            )))?;
        }
        if is_at_end {
            // The end is at a different offset on this host.
            let read = io::copy(&mut (&copy).take(MAX_SIZE), &mut io::sink());
            read.map_err(VesselError::agent(format!("read {}", of.display())))?;
        }
        store.keep_late(of.id(), number);
    }
    Ok(())
}

/// Opens one file and returns its fd.
fn open_one(
    restore_helper: &Vessel,
    scratch: u32,
    of: &OpenFile,
    is_at_end: bool,
) -> Result<u32, VesselError> {
    let mut list = List::new();
    let path = list.path(&of.path);
    let how = access(of) | open_flags(of) | libc::O_NONBLOCK | libc::O_NOCTTY | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let what = format!("open {}", of.display());
    let fresh = list.call(what, libc::SYS_openat, arguments);
    let arguments = args![fresh, libc::F_DUPFD_CLOEXEC, scratch];
    let lifted = list.call("move a file descriptor", libc::SYS_fcntl, arguments);
    list.call("close a file descriptor", libc::SYS_close, args![fresh]);
    if !of.has(open::PATH) {
        let what = format!("set flags of {}", of.display());
        let arguments = args![lifted, libc::F_SETFL, status_flags(of)];
        list.call(what, libc::SYS_fcntl, arguments);
        let position = of.file.position.get();
        if position != 0 && !is_at_end {
            let what = format!("seek in {}", of.display());
            let arguments = args![lifted, position, libc::SEEK_SET];
            list.expect(what, libc::SYS_lseek, arguments, position);
        }
    }
    Ok(restore_helper.run(&list)?.of(lifted) as u32)
}

/// Returns the PSI trigger that was written to the file, if any (Documentation/accounting/psi.rst).
fn trigger(of: &OpenFile) -> Option<String> {
    let parts = of.file.special.get();
    let (window, threshold) = ((parts & !TRIGGER_FULL) >> 32, parts as u32);
    let who = if parts & TRIGGER_FULL == 0 {
        "some"
    } else {
        "full"
    };
    let tells = of.path.starts_with(b"/proc/pressure/") || of.path.ends_with(b".pressure");
    (parts != 0 && tells).then(|| format!("{who} {threshold} {window}\0"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    #[test]
    fn triggers_are_written_as_the_kernel_reads_them() {
        let mut of = OpenFile {
            file: FromZeros::new_zeroed(),
            path: b"/sys/fs/cgroup/a/memory.pressure".to_vec(),
        };
        assert_eq!(trigger(&of), None);
        of.file.special.set(2_000_000 << 32 | 150_000);
        assert_eq!(trigger(&of).as_deref(), Some("some 150000 2000000\0"));
        of.file.special.set(TRIGGER_FULL | 1_000_000 << 32 | 50_000);
        assert_eq!(trigger(&of).as_deref(), Some("full 50000 1000000\0"));
        of.path = b"/proc/sysrq-trigger".to_vec();
        assert_eq!(trigger(&of), None);
    }
}
