// SPDX-License-Identifier: GPL-2.0
//! Admission checks for the files that the destination opens by path.

use crate::cgroup;
use crate::engine::stage::Check;
use nix::sys::statfs::statfs;
use nix::sys::statfs::TMPFS_MAGIC;
use pmig_core::obstacle::destination;
use pmig_files::digests;
use pmig_files::identity;
use pmig_files::identity::Difference;
use pmig_files::plan;
use pmig_host::paths::split;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_image::file_rules::Fingerprint;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::HashSet;
use std::ffi::CString;
use std::io;

/// Reports the files that are missing here, differ, or cannot be opened. Those unchanged since the survey are skipped.
pub(crate) fn check(tree: &Tree, check: &mut Check<'_>) {
    let (survey, capture_mode, plan) = (check.survey, check.mode, &check.plan);
    let uses = tree.uses();
    let named = named(tree);
    let surveyed = || survey.into_iter().flat_map(|survey| &survey.files);
    let same: HashSet<_> = surveyed()
        .filter_map(|of| description(survey?, of))
        .collect();
    let unread: HashSet<_> = surveyed()
        .filter(|of| {
            survey
                .and_then(|survey| file_rules::fingerprint(survey, of.id()))
                .is_some_and(|found| found.digest.is_none())
        })
        .map(|of| &of.path)
        .collect();
    let opened: HashSet<_> = surveyed().map(open_key).collect();
    let mut judged = HashSet::new();
    for of in &tree.files {
        // Data arrives after the survey.
        let is_data = data::is_replicated(tree, &of.path);
        // Nothing opens the closed files of a copied tree, and `filesync` has judged them.
        if tree.is_closed_in_copied_tree(of)
            || tree.homefs.serves(&of.path)
            || tree.installed.is_selected(of.id())
            || (is_data && capture_mode == CaptureMode::Running)
            || (!is_data && description(tree, of).is_some_and(|own| same.contains(&own)))
        {
            continue;
        }
        let is_known = !is_data && opened.contains(&open_key(of));
        let is_created = of.kind() == FileKind::Directory && plan.directories.contains(&of.path);
        if is_needed(&named, &uses, of) && !plan.judged.contains(&of.id()) && !is_created {
            // Workers open the same files. One verdict serves all that are neither mapped nor executed.
            let is_plain = uses.vmas(of.id()).is_empty() && !named.contains(&of.id());
            if !is_plain || judged.insert((open_key(of), of.object())) {
                path(
                    tree,
                    &uses,
                    of,
                    (capture_mode, is_known, unread.contains(&of.path)),
                    &mut check.report,
                );
            }
        }
    }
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

/// The open key, size, mtime and fingerprint of a file.
type Description<'a> = (OpenKey<'a>, u64, (i64, u32), Option<&'a Fingerprint>);

/// Describes a regular file or directory that is not open for writing.
fn description<'a>(tree: &'a Tree, of: &'a OpenFile) -> Option<Description<'a>> {
    let file = &of.file;
    let time = (file.mtime_seconds.get(), file.mtime_nanoseconds.get());
    let is_plain = [FileKind::Regular, FileKind::Directory].contains(&of.kind());
    (is_plain && !of.is_writable()).then(|| {
        (
            open_key(of),
            file.size.get(),
            time,
            file_rules::fingerprint(tree, of.id()),
        )
    })
}

fn open_key(of: &OpenFile) -> OpenKey<'_> {
    (&of.path, of.file.kind.get(), of.file.flags.get())
}

/// Checks the file at the path of `of`. If the survey has checked opening it (`is_known`), only its identity is
/// checked. If that had no digest either (`was_unread`), admission has decided about the risk.
fn path(
    tree: &Tree,
    uses: &Uses<'_>,
    of: &OpenFile,
    (capture_mode, is_known, was_unread): (CaptureMode, bool, bool),
    report: &mut Report,
) {
    let Ok(path) = CString::new(of.path.clone()) else {
        return report.add_at(&destination::FILE_MISSING, &of.path, "");
    };
    let is_among_logs = file_rules::is_among_logs(tree, of.id());
    let status = match file::status_of_path(&path, !of.has(open::NOFOLLOW)) {
        Ok(status) => status,
        Err(_) if cgroup::restore::is_in_own_cgroups(tree, &of.path) => return,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if is_among_logs {
                refuse_data_among_logs(of, report);
            } else if !file_rules::is_log(tree, of.id()) {
                report.add_at(&destination::FILE_MISSING, &of.path, "");
            }
            return;
        }
        // A file server may trust the user of the process more than root; the vessel tries as both.
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied
                && !tree.processes.iter().all(is_root) =>
        {
            return
        }
        Err(error) => {
            return report.add_at(&destination::FILE_PERMISSION, &of.path, error);
        }
    };
    let look = || plan::look(&of.path);
    let is_admitted = capture_mode == CaptureMode::Frozen;
    // No process has this file open: it is only carried along from an earlier migration.
    let capture_mode = match of.has(open::FOLLOWS) {
        true => CaptureMode::Frozen,
        false => capture_mode,
    };
    match identity::differs_in(tree, of, &status, capture_mode, look) {
        Some(_) if is_among_logs => return refuse_data_among_logs(of, report),
        Some(Difference::Kind(text)) => {
            return report.add_at(&destination::FILE_KIND_DIFFERS, &of.path, text);
        }
        Some(Difference::Content(text)) => {
            return report.add_at(&destination::FILE_DIFFERS, &of.path, text);
        }
        Some(Difference::Build(text)) => {
            return report.add_at(&destination::BUILD_DIFFERS, &of.path, text);
        }
        None if of.kind() == FileKind::Regular
            && of.file.mtime_seconds.get() != identity::ANY_MTIME
            && !tree.homefs.has_served(&of.path)
            && uses.is_mapped_for_writing(of.id())
            && !data::is_replicated(tree, &of.path)
            && is_tmpfs(&path) =>
        {
            return report.add_at(&destination::FILE_DIFFERS, &of.path, plan::UNTRACED);
        }
        None if !was_unread && identity::has_same_contents(tree, of, &status, look).is_none() => {
            match is_admitted {
                true => report.add_at(&destination::FILE_DIFFERS, &of.path, digests::UNVERIFIED),
                false => report.add_at(&destination::FILE_UNVERIFIED, &of.path, ""),
            }
        }
        None if is_known => return,
        None => {}
    }
    let is_followed = !of.has(open::NOFOLLOW);
    // Only root is restricted in the symlinks that it follows.
    if tree.processes.iter().all(is_root) && symlinks::is_foreign(&of.path, is_followed) {
        return report.add_at(&destination::FILE_PERMISSION, &of.path, symlinks::FOREIGN);
    }
    let is_others = |image: &Image| !may_open(image, of, &status);
    if tree.processes.iter().all(is_others) && !identity::has_same_owner(tree, of, &status) {
        return report.add_at(
            &destination::FILE_PERMISSION,
            &of.path,
            identity::OWNER_DIFFERS,
        );
    }
    access(tree, uses, of, &path, report);
}

/// Names the directory, since the closed files in it matter too.
fn refuse_data_among_logs(of: &OpenFile, report: &mut Report) {
    let (directory, name) = split(&of.path).unwrap_or_default();
    let detail = format!(
        "{} is used as data, not as a log",
        String::from_utf8_lossy(name)
    );
    report.add_at(&destination::DATA_IN_DOUBT, directory, detail);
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
    if of.is_writable() && of.kind() != FileKind::MemoryDevice && file_system.read_only {
        report.add_at(&destination::FILE_PERMISSION, &of.path, "mounted read-only");
    } else if (executable || mapped()) && file_system.no_exec {
        report.add_at(&destination::FILE_PERMISSION, &of.path, "mounted noexec");
    } else if of.is_writable()
        && of.kind() == FileKind::Regular
        // The probe of a checkpoint would break that lease.
        && !of.has(open::WRITE_LEASE)
        && file::is_busy(path)
    {
        report.add_at(&destination::FILE_BUSY, &of.path, "");
    }
}
