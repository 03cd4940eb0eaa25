// SPDX-License-Identifier: GPL-2.0
//! Opens files that exist on this host by their paths.

use crate::engine::fdstore::FileRestorer;
use crate::file_rules::listing;
use pmig_files::identity;
use pmig_files::plan;
use pmig_host::error::VesselError;
use pmig_host::paths::split;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_sys::file::Status;
use pmig_sys::file::STATX_FLAGS;
use pmig_sys::file::STATX_MASK;
use pmig_sys::file::STATX_SIZE;
use pmig_vessels::batch::BATCH;
use pmig_vessels::opener;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::CallResults;
use pmig_vessels::syscall_list::Data;
use pmig_vessels::syscall_list::List;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::borrow::Cow;

/// What becomes of a file that cannot be opened, or is not the source's.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnMismatch {
    Fail,
    Skip,
}

/// Opens files and verifies their identity.
pub(crate) fn open(restorer: &FileRestorer<'_>, files: &[&OpenFile]) -> Result<(), VesselError> {
    open_all(restorer, files, OnMismatch::Fail)
}

/// Like [`open`] for a survey, whose files may have changed since. Those are left for the freeze.
pub fn open_unchanged(restorer: &FileRestorer<'_>, files: &[&OpenFile]) -> Result<(), VesselError> {
    open_all(restorer, files, OnMismatch::Skip)
}

fn open_all(
    restorer: &FileRestorer<'_>,
    files: &[&OpenFile],
    on_mismatch: OnMismatch,
) -> Result<(), VesselError> {
    let is_elsewhere =
        |of: &&&OpenFile| of.path.is_empty() || of.has(open::TMPFILE) || of.has(open::UNLINKED);
    if let Some(of) = files.iter().find(is_elsewhere) {
        return Err(VesselError::Unsupported {
            object: of.display(),
        });
    }
    // The restore helper has one set of supplementary groups at a time, and looks up each directory once for all its files.
    let credentials = |of: &OpenFile| restorer.credentials_of(of.id());
    let mut files = files.to_vec();
    files.sort_by_cached_key(|&of| {
        (
            credentials(of),
            split(&of.path).map(|(directory, _)| directory),
        )
    });
    let same = |one: &&OpenFile, other: &&OpenFile| credentials(one) == credentials(other);
    for some in files.chunk_by(same).flat_map(|all| all.chunks(BATCH)) {
        let mut wanted = Vec::with_capacity(some.len());
        for of in some {
            wanted.push((
                *of,
                owner_of_copy(restorer, of).map_or_else(|| restorer.opener_of(of.id()), Ok)?,
            ));
        }
        let mut is_first = true;
        while !wanted.is_empty() {
            wanted = attempt(restorer, wanted, std::mem::take(&mut is_first), on_mismatch)?;
        }
    }
    Ok(())
}

/// Returns the owner of a staged copy in a rootless container, whose vessels have no `CAP_DAC_OVERRIDE`.
fn owner_of_copy(restorer: &FileRestorer<'_>, of: &OpenFile) -> Option<Opener> {
    let (uid, gid) = restorer.copies.copy_of(of.id())?.owner?;
    Some(Opener::User { uid, gid })
}

/// Opens files with one list. Returns those to retry, each with the next identity to use.
///
/// The first attempt looks up the directory of neighbouring files once, since on a network file system each path component
/// may be a round trip. What fails that way is retried by its whole path.
fn attempt<'a>(
    restorer: &FileRestorer<'_>,
    wanted: Vec<(&'a OpenFile, Opener)>,
    is_first: bool,
    on_mismatch: OnMismatch,
) -> Result<Vec<(&'a OpenFile, Opener)>, VesselError> {
    let mut list = List::new();
    let mut requests = Vec::with_capacity(wanted.len());
    let directory_of = |(of, opener): &(&'a OpenFile, Opener)| {
        let is_plain = is_first
            && of.kind() == FileKind::Regular
            && restorer.copies.copy_of(of.id()).is_none();
        split(&of.path)
            .filter(|_| is_plain)
            .map(|(directory, _)| (directory, *opener))
    };
    for run in wanted.chunk_by(|one, next| directory_of(one) == directory_of(next)) {
        let directory = directory_of(&run[0])
            .filter(|_| run.len() > 2)
            .map(|(path, opener)| {
                let (number, arguments) = opener.open(
                    &mut list,
                    path,
                    libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC,
                );
                opener.begin(&mut list);
                let opened = list.attempt("open a directory", number, &arguments);
                opener.end(&mut list);
                opened
            });
        for (of, opener) in run {
            requests.push(Request::add(restorer, &mut list, of, *opener, directory));
        }
        if let Some(directory) = directory {
            list.attempt("close a directory", libc::SYS_close, args![directory]);
        }
    }
    let answers = restorer.restore_helper.run(&list)?;
    let (mut refused, mut skipped) = (Vec::new(), List::new());
    for ((of, opener), request) in wanted.into_iter().zip(requests) {
        let result = answers.of(request.opened);
        let is_retried = request
            .directory
            .is_some_and(|directory| answers.of(directory).min(result) < 0);
        match is_retried
            .then_some(opener)
            .or(opener.next(restorer.tree, result))
        {
            Some(next) => refused.push((of, next)),
            None => {
                let fd = answers.of(request.lifted);
                let checked = request
                    .check(restorer, &list, of, &answers)
                    .and_then(|()| request.check_owner(restorer, (of, opener), &answers))
                    .and_then(|()| listing::restore(restorer, of, fd as u32));
                match checked {
                    Ok(()) => restorer.keep(of.id(), fd as u32),
                    Err(error) if on_mismatch == OnMismatch::Fail => return Err(error),
                    Err(error) => {
                        tracing::debug!(%error, "a file waits for the freeze");
                        if fd >= 0 {
                            skipped.call("close a file descriptor", libc::SYS_close, args![fd]);
                        }
                    }
                }
            }
        }
    }
    restorer.restore_helper.run(&skipped)?;
    Ok(refused)
}

/// The calls that open a file, stat it and restore its flags and position. A failure does not stop the list, which also
/// opens other files.
struct Request {
    /// The directory that it is opened relative to.
    directory: Option<Call>,
    opened: Call,
    lifted: Call,
    room: Data,
    /// All calls, each with its required result if success is not enough.
    calls: Vec<(Call, Option<i64>)>,
}

impl Request {
    fn add(
        restorer: &FileRestorer<'_>,
        list: &mut List,
        of: &OpenFile,
        opener: Opener,
        directory: Option<Call>,
    ) -> Self {
        let mut calls = Vec::new();
        let mut add = |list: &mut List,
                       what: Cow<'static, str>,
                       number: libc::c_long,
                       arguments: &[Argument],
                       expected: Option<i64>| {
            let call = list.attempt(what, number, arguments);
            calls.push((call, expected));
            call
        };
        let copy = restorer.copies.copy_of(of.id());
        let path = copy.map_or(&of.path, |copy| &copy.temporary);
        let room = list.room(STATX_SIZE);
        let nothing = list.path(b"");
        // Without `O_NONBLOCK`, a FIFO in the file's place would block the restore helper.
        let how = access(of)
            | opener::open_flags(of)
            | status_flags(of)
            | libc::O_NOCTTY
            | libc::O_NONBLOCK
            | libc::O_CLOEXEC;
        let (number, arguments) = match directory.zip(split(path)) {
            Some((directory, (_, name))) => opener::open_at(list, directory.into(), name, how),
            None => opener.open(list, path, how),
        };
        opener.begin(list);
        let what = format!("open {}", of.display());
        let opened = add(list, what.into(), number, &arguments, None);
        let arguments = args![opened, libc::F_DUPFD_CLOEXEC, restorer.scratch];
        let what = "move a file descriptor";
        let lifted = add(list, what.into(), libc::SYS_fcntl, arguments, None);
        let what = "close a file descriptor";
        add(list, what.into(), libc::SYS_close, args![opened], None);
        let what = format!("stat {}", of.display());
        let arguments = args![lifted, nothing, STATX_FLAGS, STATX_MASK, room];
        add(list, what.into(), libc::SYS_statx, arguments, None);
        // A file server that squashes root may deny it even the attributes.
        opener.end(list);
        if !of.has(open::PATH) {
            let what = format!("set flags of {}", of.display());
            // Others may write this host's log too.
            let append = if file_rules::is_log(restorer.tree, of.id()) {
                libc::O_APPEND
            } else {
                0
            };
            let arguments = args![lifted, libc::F_SETFL, status_flags(of) | append];
            add(list, what.into(), libc::SYS_fcntl, arguments, None);
            let position = match file_rules::rule(restorer.tree, of.id()) {
                Some(rule) if listing::is_position(rule) => 0,
                _ => of.file.position.get(),
            };
            if file_rules::is_log(restorer.tree, of.id()) {
                let what = format!("seek in {}", of.display());
                let arguments = args![lifted, 0, libc::SEEK_END];
                add(list, what.into(), libc::SYS_lseek, arguments, None);
            } else if of.kind() != FileKind::MemoryDevice && position != 0 {
                let what = format!("seek in {}", of.display());
                let arguments = args![lifted, position, libc::SEEK_SET];
                let expected = Some(position as i64);
                add(list, what.into(), libc::SYS_lseek, arguments, expected);
            }
        }
        Self {
            directory,
            opened,
            lifted,
            room,
            calls,
        }
    }

    /// Checks that root may open the file for a user who cannot. Owner and mode must match the source's, so that the
    /// user cannot have forged the file there.
    fn check_owner(
        &self,
        restorer: &FileRestorer<'_>,
        (of, opener): (&OpenFile, Opener),
        answers: &CallResults,
    ) -> Result<(), VesselError> {
        let is_for_user = opener == Opener::Root
            && !restorer.is_of_root(of.id())
            && restorer.tree.container_user().is_none();
        let status = Status::from_bytes(answers.bytes(self.room, STATX_SIZE));
        let is_copy = restorer.copies.copy_of(of.id()).is_some();
        if !is_for_user
            || is_copy
            || status.is_some_and(|status| identity::has_same_owner(restorer.tree, of, &status))
        {
            return Ok(());
        }
        Err(VesselError::FileDiffers {
            path: of.display(),
            difference: identity::OWNER_DIFFERS.to_owned(),
        })
    }

    /// Checks that this is the right file and that all calls succeeded.
    fn check(
        &self,
        restorer: &FileRestorer<'_>,
        list: &List,
        of: &OpenFile,
        answers: &CallResults,
    ) -> Result<(), VesselError> {
        // Identity comes first: a different file explains every failure except that of the open.
        if answers.of(self.opened) >= 0
            && let Some(status) = Status::from_bytes(answers.bytes(self.room, STATX_SIZE))
            && let Some(difference) = difference(restorer, of, &status)
        {
            return Err(VesselError::FileDiffers {
                path: of.display(),
                difference,
            });
        }
        for (call, expected) in &self.calls {
            let result = answers.of(*call);
            if result < 0 || expected.is_some_and(|expected| result != expected) {
                return Err(VesselError::call(list.what(call.index()), result));
            }
        }
        Ok(())
    }
}

fn difference(restorer: &FileRestorer<'_>, of: &OpenFile, status: &Status) -> Option<String> {
    match restorer.copies.copy_of(of.id()) {
        Some(copy) if copy.inode == (status.device, status.inode) => None,
        Some(_) => Some("it was replaced while it was being copied".to_owned()),
        None => {
            // Root would otherwise compare a file that the user may only write.
            let look = || match of.has(open::READ) {
                true => plan::look(&of.path),
                false => Err(std::io::ErrorKind::PermissionDenied.into()),
            };
            let differs =
                identity::differs_in(restorer.tree, of, status, CaptureMode::Frozen, look);
            differs.map(|difference| difference.text().to_owned())
        }
    }
}
