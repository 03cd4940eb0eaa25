// SPDX-License-Identifier: GPL-2.0
//! Captures pidfds from `/proc/PID/fdinfo` (`pidfd_show_fdinfo()`, fs/pidfs.c) and `PIDFD_GET_INFO`.

use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::process::PidfdInfo;
use pmig_sys::procfs;
use pmig_wire::file::FileKind;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_AUTOKILL;
use pmig_wire::pidfd::PIDFD_CORE_DUMP;
use pmig_wire::pidfd::PIDFD_NO_STATUS;
use pmig_wire::pidfd::PIDFD_THREAD;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::os::fd::AsFd;

/// Captures the pidfds.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let own = numbers(tree);
    let uses = LazyCell::new(|| tree.uses());
    let mut all = Vec::new();
    for of in &tree.files {
        let holder = uses.descriptors(of.id()).first();
        let Some(holder) = holder.filter(|_| of.kind() == FileKind::Pidfd) else {
            continue;
        };
        match inspect(of, holder.name(), &own, capture_mode) {
            Ok(mut one) => {
                one.file.set(of.id());
                all.push(one);
            }
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    tree.pidfds = all;
    Ok(())
}

/// Maps the host TID of each thread and zombie to its TID in the image.
pub(crate) fn numbers(tree: &Tree) -> HashMap<u32, u32> {
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    let threads = threads.map(|one| (one.thread.host_tid.get(), one.tid()));
    let ended = tree.zombies.iter();
    let ended = ended.map(|zombie| (zombie.host_pid.get(), zombie.pid.get()));
    threads.chain(ended).collect()
}

fn inspect(
    of: &OpenFile,
    (tid, fd): (u32, u32),
    own: &HashMap<u32, u32>,
    capture_mode: CaptureMode,
) -> Result<Pidfd, CaptureError> {
    let what = format!("duplicate file descriptor {fd}");
    let copy = held::duplicate(of, (tid, fd), capture_mode).map_err(io(what))?;
    // Query first: a task that fdinfo shows as alive afterwards was alive at this point.
    let info = process::pidfd_info(copy.as_fd());
    let text = held::fdinfo(copy.as_fd())
        .map_err(io(format!("read the fdinfo of file descriptor {fd}")))?;
    let info = match info {
        // It may have exited between the two reads.
        Ok(info) if info.exit_status.is_none() => process::pidfd_info(copy.as_fd()).unwrap_or(info),
        Ok(info) => info,
        // The target is in a PID namespace that is not a descendant of this one.
        Err(error) if error.raw_os_error() == Some(libc::EREMOTE) => PidfdInfo::default(),
        // Linux 6.12 keeps no status.
        Err(_) if !process::has_pidfd_info(copy.as_fd()) => PidfdInfo::default(),
        Err(error) => return Err(io(format!("inspect pidfd {fd}"))(error)),
    };
    pidfd(&text, info, own).ok_or_else(|| {
        let text = format!("cannot parse the fdinfo of file descriptor {fd}: {text:?}");
        CaptureError::Lost(text)
    })
}

fn pidfd(text: &str, info: PidfdInfo, own: &HashMap<u32, u32>) -> Option<Pidfd> {
    let field = |name| procfs::field(text, name);
    // As `PIDFD_THREAD` and `PIDFD_AUTOKILL` are defined (include/uapi/linux/pidfd.h).
    let known = [
        (libc::O_EXCL, PIDFD_THREAD),
        (libc::O_TRUNC, PIDFD_AUTOKILL),
    ];
    let shown = i32::from_str_radix(field("flags:")?, 8).ok()?;
    let set = known.iter().filter(|(kernel, _)| shown & kernel != 0);
    let mut flags = set.fold(0, |sum, (_, ours)| sum | ours);
    if info.core_dump || info.exit_status.is_some_and(|status| status & 0x80 != 0) {
        flags |= PIDFD_CORE_DUMP;
    }
    let (target, number) = match (field("Pid:")?.parse::<i32>().ok()?, info.exit_status) {
        (-1, Some(status)) => (Target::Gone, status),
        (-1, None) => {
            flags |= PIDFD_NO_STATUS;
            (Target::Gone, 0)
        }
        (number, _) => match own.get(&number.try_into().ok()?) {
            Some(number) => (Target::Task, *number),
            None => (Target::Outside, 0),
        },
    };
    Some(Pidfd {
        file: 0.into(),
        flags: flags.into(),
        target: (target as u32).into(),
        number: number.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pidfds_are_read() {
        let own = HashMap::from([(4711, 12)]);
        let found = |flags: &str, pid: &str, exit_status, core_dump| {
            let text = format!("pos:\t0\nflags:\t{flags}\nino:\t5\nPid:\t{pid}\nNSpid:\t{pid}\n");
            let info = PidfdInfo {
                exit_status,
                core_dump,
            };
            let one = pidfd(&text, info, &own)?;
            Some((one.flags.get(), one.target.get(), one.number.get()))
        };
        let task = Target::Task as u32;
        let gone = Target::Gone as u32;
        let outside = Target::Outside as u32;
        assert_eq!(found("02000002", "4711", None, false), Some((0, task, 12)));
        let thread = Some((PIDFD_THREAD, task, 12));
        assert_eq!(found("02004202", "4711", None, false), thread);
        let kills = Some((PIDFD_AUTOKILL | PIDFD_CORE_DUMP, outside, 0));
        assert_eq!(found("02001002", "4712", None, true), kills);
        assert_eq!(found("02", "0", None, false), Some((0, outside, 0)));
        assert_eq!(
            found("02", "-1", Some(0x700), false),
            Some((0, gone, 0x700))
        );
        let dumped = Some((PIDFD_CORE_DUMP, gone, 0x8b));
        assert_eq!(found("02", "-1", Some(0x8b), false), dumped);
        let unknown = Some((PIDFD_NO_STATUS, gone, 0));
        assert_eq!(found("02", "-1", None, false), unknown);
        assert_eq!(found("0x", "1", None, false), None);
        assert_eq!(found("02", "", None, false), None);
    }
}
