// SPDX-License-Identifier: GPL-2.0
//! Opens read-only files before the freeze, and finds them again in the frozen tree, whose file IDs differ.

use pmig_files::staging::StagedFiles;
use pmig_host::error::VesselError;
use pmig_image::data::is_replicated;
use pmig_image::file::OpenFile;
use pmig_image::parallel;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_resources::engine::fdstore::FileRestorer;
use pmig_resources::engine::needs::Needs;
use pmig_resources::files;
use pmig_sys::file::Status;
use pmig_sys::file::STATX_MASK;
use pmig_sys::file::STATX_SIZE;
use pmig_sys::procfs;
use pmig_vessels::batch::BATCH;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::sync::Arc;

/// Files with one of these flags wait for the freeze. An early `open` for writing would reach the running process:
/// its `execve` of that file would fail with `ETXTBSY`.
const NOT_AHEAD: u32 =
    open::WRITE | open::UNLINKED | open::TMPFILE | open::WRITE_LEASE | open::LOCKED;

/// The list for so many files leaves the other workers their areas of the stub.
const SHARED_BATCH: usize = 32;

/// The bytes that are prefetched for a tree. More could take a slow link so long that the restore helper times out.
const PREFETCHED_BYTES: u64 = 8 << 20;

/// Where the first process that has an open file has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum FirstUse {
    Descriptor { pid: u32, fd: u32 },
    Mapping { pid: u32, address: u64 },
}

/// Size, link count, ctime and path: another program that changes, renames or removes a file, or renames a directory
/// above it, changes one of them.
type Stamp = (u64, u32, i64, u32, Vec<u8>);

#[derive(Debug)]
struct PreopenedFile {
    surveyed: OpenFile,
    /// The fsuid and fsgid that opened it.
    user: (u32, u32),
    fd: u32,
    stamp: Stamp,
}

impl PreopenedFile {
    /// Returns whether the source describes `of` as it has described this file, but for its position.
    fn is(&self, of: &OpenFile, user: (u32, u32)) -> bool {
        let File {
            id,
            outside,
            position,
            ..
        } = of.file;
        let file = File {
            id,
            outside,
            position,
            ..self.surveyed.file
        };
        self.user == user && self.surveyed.path == of.path && of.file == file
    }
}

/// The files that the restore helper has open.
#[derive(Debug, Default)]
pub(crate) struct PreopenedFiles(HashMap<FirstUse, PreopenedFile>);

/// Returns the files that may be opened ahead, each with its first use and that one's user.
fn candidates<'a>(
    restorer: &'a FileRestorer<'_>,
) -> impl Iterator<Item = (&'a OpenFile, FirstUse, (u32, u32))> {
    let FileRestorer { tree, uses, .. } = restorer;
    // Such a file is about to change. If it were then unlinked, a file server that has it open would count as a sharer.
    let writable = tree.files.iter().filter(|of| of.has(open::WRITE));
    let written: HashSet<_> = writable.map(OpenFile::object).collect();
    let is_plain = move |of: &&&OpenFile| {
        of.kind() == FileKind::Regular
            && !written.contains(&of.object())
            && of.file.flags.get() & NOT_AHEAD == 0
            && !of.path.is_empty()
            && !tree.homefs.serves_from_network(&of.path)
            && !is_replicated(tree, &of.path)
            && restorer.copies.copy_of(of.id()).is_none()
            && !tree.installed.is_selected(of.id())
            && !tree.former_names.contains_key(&of.id())
    };
    restorer.needed.iter().filter(is_plain).filter_map(|of| {
        let image = tree.processes.get(restorer.place_of(of.id()))?;
        let pid = image.pid();
        let first = match uses.descriptors(of.id()).first() {
            Some(holder) => FirstUse::Descriptor {
                pid,
                fd: holder.fd(),
            },
            None => FirstUse::Mapping {
                pid,
                address: uses.vmas(of.id()).first()?.1.start.get(),
            },
        };
        Some((*of, first, image.file_user()))
    })
}

/// Returns the stamps of the helper's `fds` as this host's kernel knows them. No file server is asked. A file without
/// a stamp is opened again in the freeze.
fn stamps(helper: &Vessel, fds: &[u32]) -> Result<Vec<Option<Stamp>>, VesselError> {
    const FLAGS: i32 = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;
    let mut all = Vec::with_capacity(fds.len());
    for some in fds.chunks(BATCH) {
        let mut list = List::new();
        let nothing = list.path(b"");
        let stat = |fd: &u32| {
            let room = list.room(STATX_SIZE);
            let arguments = args![*fd, nothing, FLAGS, STATX_MASK, room];
            (
                list.attempt("stat a file", libc::SYS_statx, arguments),
                room,
            )
        };
        let calls: Vec<_> = some.iter().map(stat).collect();
        let answers = helper.run(&list)?;
        all.extend(calls.into_iter().zip(some).map(|((call, room), fd)| {
            let link = fs::read_link(procfs::path::fd(helper.pid(), *fd)).ok()?;
            let path = link.as_os_str().as_encoded_bytes();
            let own = Status::from_bytes(answers.bytes(room, STATX_SIZE))?;
            let stamp = (
                own.size,
                own.links,
                own.ctime_seconds,
                own.ctime_nanoseconds,
                // A dentry that FUSE has merely invalidated has this suffix too (`d_unlinked()`).
                path.strip_suffix(b" (deleted)").unwrap_or(path).to_vec(),
            );
            (answers.of(call) == 0).then_some(stamp)
        }));
    }
    Ok(all)
}

fn close(helper: &Vessel, fds: impl IntoIterator<Item = u32>) -> Result<(), VesselError> {
    let mut list = List::new();
    for fd in fds {
        list.call("close a file descriptor", libc::SYS_close, args![fd]);
    }
    helper.run_long(list)
}

/// Starts to read what the restore and the first instructions would wait for: the executables, and the private mappings that
/// have been writable. Each dirty page of those is first read from its file, from a disk or the home node, with all around it.
/// The smallest come first, since a large one is data of which few pages may be needed.
fn prefetch(restorer: &FileRestorer<'_>, fds: &HashMap<u32, u32>) -> Result<(), VesselError> {
    let mut parts = BTreeSet::new();
    for image in &restorer.tree.processes {
        let object = |id| restorer.tree.file(id).map(OpenFile::object);
        let executable = object(image.process.executable.get());
        for mapping in &image.vmas {
            let (id, range) = (mapping.file.get(), Image::range(mapping));
            let size = range.end - range.start;
            if let Some(fd) = fds.get(&id)
                && (mapping.flags.get() & vma::ACCOUNT != 0 || object(id) == executable)
            {
                parts.insert((size, *fd, mapping.offset.get()));
            }
        }
    }
    let (mut list, mut total) = (List::new(), 0);
    for (size, fd, offset) in parts {
        total += size;
        if total > PREFETCHED_BYTES {
            break;
        }
        let arguments = args![fd, offset, size, libc::POSIX_FADV_WILLNEED];
        list.attempt("prefetch a file", libc::SYS_fadvise64, arguments);
    }
    restorer.restore_helper.run_long(list)
}

impl PreopenedFiles {
    /// Has the restore helper open those files of `survey` that this host has unchanged. Its `threads` take a share each.
    pub(crate) fn open(
        (helper, threads): (&Vessel, &[Vessel]),
        survey: &Tree,
        needs: &Needs,
    ) -> Result<Self, VesselError> {
        // What is copied or missing differs here, and so is skipped.
        let copies = StagedFiles::default();
        let restorer = FileRestorer::new(helper, survey, &copies, needs, Arc::default());
        let wanted: Vec<_> = candidates(&restorer).map(|(of, ..)| of).collect();
        let openers = Vec::from_iter(std::iter::once(helper).chain(threads));
        let shares = wanted.chunks(wanted.len().div_ceil(openers.len()).max(1));
        let batch = if threads.is_empty() {
            usize::MAX
        } else {
            SHARED_BATCH
        };
        let open = |(opener, share): &(&Vessel, &[&OpenFile])| {
            let own = FileRestorer::new(opener, survey, &copies, needs, Arc::default());
            let mut batches = share.chunks(batch);
            batches.try_for_each(|some| files::restore::open_unchanged(&own, some))?;
            let kept = share
                .iter()
                .filter_map(|of| Some((of.id(), own.kept(of.id())?)));
            Ok::<_, VesselError>(Vec::from_iter(kept))
        };
        for kept in parallel::map_each(&Vec::from_iter(openers.into_iter().zip(shares)), open) {
            kept?.into_iter().for_each(|(id, fd)| restorer.keep(id, fd));
        }
        let opened =
            candidates(&restorer).filter_map(|one| Some((restorer.kept(one.0.id())?, one)));
        let (fds, opened): (Vec<_>, Vec<_>) = opened.unzip();
        let (mut files, mut spare) = (HashMap::new(), Vec::new());
        for ((fd, stamp), (of, first, user)) in fds.iter().zip(stamps(helper, &fds)?).zip(opened) {
            let Some(stamp) = stamp else {
                spare.push(*fd);
                continue;
            };
            let file = PreopenedFile {
                surveyed: of.clone(),
                user,
                fd: *fd,
                stamp,
            };
            // Threads with fd tables of their own may use one number for several files.
            spare.extend(files.insert(first, file).map(|other| other.fd));
        }
        close(helper, spare)?;
        let files = Self(files);
        prefetch(&restorer, &files.fds()).map(|()| files)
    }

    /// Returns the restore helper's fds by the file IDs of the survey.
    pub(crate) fn fds(&self) -> HashMap<u32, u32> {
        self.0
            .values()
            .map(|file| (file.surveyed.id(), file.fd))
            .collect()
    }

    /// Moves the files that neither host has seen change into the fdstore of the frozen tree, and closes the others. Returns
    /// the new file IDs by those of the survey.
    pub(crate) fn claim(
        mut self,
        restorer: &FileRestorer<'_>,
    ) -> Result<HashMap<u32, u32>, VesselError> {
        let (helper, mut ids) = (restorer.restore_helper, HashMap::new());
        if self.0.is_empty() {
            return Ok(ids);
        }
        let found = candidates(restorer).filter_map(|(of, first, user)| {
            let is_same = self.0.get(&first)?.is(of, user);
            is_same.then(|| self.0.remove(&first).map(|old| (of, old)))?
        });
        let found: Vec<_> = found.collect();
        let mut stale: Vec<u32> = self.0.values().map(|old| old.fd).collect();
        let fds: Vec<u32> = found.iter().map(|(_, old)| old.fd).collect();
        let mut kept = Vec::with_capacity(found.len());
        for ((of, old), stamp) in found.into_iter().zip(stamps(helper, &fds)?) {
            match stamp.as_ref() == Some(&old.stamp) {
                true => kept.push((of, old)),
                false => stale.push(old.fd),
            }
        }
        tracing::info!(
            stale = stale.len(),
            kept = kept.len(),
            "files from before the freeze"
        );
        // First, since `RLIMIT_NOFILE` has room only for the files of the frozen tree.
        close(helper, stale)?;
        for (of, old) in kept {
            ids.insert(old.surveyed.id(), of.id());
            let position = of.file.position.get();
            if position != old.surveyed.file.position.get() {
                restorer.add_some(|list, _| {
                    let arguments = args![old.fd, position, libc::SEEK_SET];
                    let what = format!("seek in {}", of.display());
                    list.expect(what, libc::SYS_lseek, arguments, position);
                })?;
            }
            match old.fd < restorer.scratch {
                true => restorer.add(of.id(), |list| restorer.lift(list, old.fd))?,
                false => restorer.keep(of.id(), old.fd),
            }
        }
        restorer.flush().map(|()| ids)
    }
}
