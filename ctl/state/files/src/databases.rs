// SPDX-License-Identifier: GPL-2.0
//! Keeps the open SQLite and TDB databases working that get another device or inode number.
//!
//! SQLite remembers the device and inode number that it saw at `open`. If the path has another number, it opens no rollback
//! journal, and fails with `SQLITE_READONLY_DBMOVED` (`databaseIsUnmoved()`, pager.c). With any journal, a later connection of
//! the same process would not see the locks of the earlier ones (`findInodeInfo()`, os_unix.c). A copy has another pair, and so
//! has the same file on another NFS client or in a visitor's view. So the source [finds](super::database_memory) that pair in
//! memory, and the destination overwrites it.
//!
//! TDB, Samba's database, opens no file that has the pair of an open one (`tdb_already_open()`, lib/tdb/common/open.c). Like hosts
//! hand out like numbers, so a stale pair is often that of another database, and then every login fails.
//!
//! Samba also makes the pair of each file that a client has open the key of its share modes, leases and byte-range locks
//! (`locking_key()`, source3/locking/share_mode_lock.c). The next client would look for another key, and see none of them. So an
//! open file whose pair begins a key must keep that pair.

use crate::database_memory::FileId;
use crate::database_memory::Library;
use crate::database_memory::Memory;
use crate::database_memory::Wanted;
use crate::held;
use crate::held::HeldFile;
use crate::identity;
use crate::manifest::is_elsewhere;
use crate::plan::Plan;
use crate::tdb;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::report::Report;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::filesync::StoredId;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Database;
use pmig_wire::record::Kind;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Mutex;

const MAGIC: &[u8] = b"SQLite format 3\0";
const TDB_MAGIC: &[u8] = b"TDB file\n\0";
/// The smallest page size.
const PAGE: usize = 512;
/// So many random bytes have 221 different values on average.
const RANDOM_VALUES: usize = 190;
const MAX_REMEMBERED: usize = 1 << 16;
/// Bytes of a program that are searched at once.
const CHUNK: u64 = 1 << 20;

/// Whether a program has SQLite linked in, by its inode and ctime. A freeze does not read it again.
static PROGRAMS: Mutex<BTreeMap<(FileId, i64), bool>> = Mutex::new(BTreeMap::new());

/// The files in which a survey has seen other data, with their paths. A freeze does not read them again.
static OTHER_FILES: Mutex<BTreeSet<(FileId, Vec<u8>)>> = Mutex::new(BTreeSet::new());

/// The files whose pair a survey has not found, with the host PID. Mostly another library reads them.
static SEARCHED_IN_VAIN: Mutex<BTreeSet<(u32, FileId)>> = Mutex::new(BTreeSet::new());

/// What the header of a file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Database(Library),
    /// An SQLite database has no header until its first commit, and an encrypted one consists of random pages.
    Undecided,
    Other,
}

fn id_of(file: &OpenFile) -> FileId {
    [file.file.device.get(), file.file.inode.get()]
}

fn format_of(file: &OpenFile, (tid, fd): (u32, u32), mode: CaptureMode) -> std::io::Result<Format> {
    let key = (id_of(file), file.path.clone());
    if mode == CaptureMode::Frozen && lock(&OTHER_FILES).contains(&key) {
        return Ok(Format::Other);
    }
    let (held, mut page) = (
        HeldFile::open(file, &procfs::path::fd(tid, fd))?,
        Vec::with_capacity(PAGE),
    );
    held.reopen()?.take(PAGE as u64).read_to_end(&mut page)?;
    let is_random = || {
        file.file.size.get().is_multiple_of(PAGE as u64)
            && HashSet::<_>::from_iter(&page).len() >= RANDOM_VALUES
    };
    let format = match () {
        () if page.starts_with(MAGIC) => Format::Database(Library::Sqlite),
        () if page.starts_with(TDB_MAGIC) => Format::Database(Library::Tdb),
        () if page.is_empty() || is_random() => Format::Undecided,
        () => Format::Other,
    };
    let mut others = lock(&OTHER_FILES);
    if others.len() >= MAX_REMEMBERED {
        others.clear();
    }
    match format {
        Format::Other => others.insert(key),
        _ => others.remove(&key),
    };
    Ok(format)
}

/// A file that one address space may use as a database.
struct Candidate<'a> {
    /// One of its open files; a writable one, if there is any.
    of: &'a OpenFile,
    format: Format,
    fds: Vec<u32>,
}

impl Candidate<'_> {
    /// Returns whether it is refused without its pair.
    fn is_at_risk(&self) -> bool {
        matches!(self.format, Format::Database(_)) && self.of.has(open::WRITE)
    }

    /// Returns whether it is worth a longer pause. An empty file of another name is mostly a lock file.
    fn is_searched_in_freeze(&self, pid: u32) -> bool {
        self.is_at_risk()
            || self.of.has(open::WRITE) && is_named_like_database(self.of)
            || (self.of.file.size.get() != 0 || is_named_like_database(self.of))
                && !lock(&SEARCHED_IN_VAIN).contains(&(pid, id_of(self.of)))
    }
}

fn maps_sqlite(tree: &Tree, image: &Image) -> bool {
    let mut mapped = image
        .vmas
        .iter()
        .filter_map(|vma| tree.file(vma.file.get()));
    let contains = |path, name: &str| memchr::memmem::find(path, name.as_bytes()).is_some();
    mapped.any(|file| contains(&file.path, "sqlite") || contains(&file.path, "sqlcipher"))
}

/// Returns whether the program of a process has SQLite linked in, which then contains the header that it writes.
fn embeds_sqlite(image: &Image) -> std::io::Result<bool> {
    let link = procfs::path::of(image.host_tid(), "exe");
    let status = fs::metadata(&link)?;
    let key = ([status.dev(), status.ino()], status.ctime());
    if let Some(known) = lock(&PROGRAMS).get(&key) {
        return Ok(*known);
    }
    let is_embedded = contains_magic(File::open(&link)?)?;
    let mut programs = lock(&PROGRAMS);
    if programs.len() >= MAX_REMEMBERED {
        programs.clear();
    }
    programs.insert(key, is_embedded);
    Ok(is_embedded)
}

fn contains_magic(mut file: impl Read) -> std::io::Result<bool> {
    let mut bytes = Vec::new();
    while file.by_ref().take(CHUNK).read_to_end(&mut bytes)? != 0 {
        if memchr::memmem::find(&bytes, MAGIC).is_some() {
            return Ok(true);
        }
        bytes.drain(..bytes.len().saturating_sub(MAGIC.len()));
    }
    Ok(false)
}

fn is_named_like_database(of: &OpenFile) -> bool {
    let extension = path_of(&of.path).extension().unwrap_or_default();
    ["db", "db3", "sqlite", "sqlite3", "tdb"]
        .iter()
        .any(|known| extension == *known)
}

/// Returns the files that may be databases, by the index of the process that records the address space.
fn candidates(
    tree: &Tree,
    mode: CaptureMode,
) -> Result<BTreeMap<usize, BTreeMap<FileId, Candidate<'_>>>, CaptureError> {
    let uses = LazyCell::new(|| tree.uses());
    let paths = tree.files.iter().map(|file| file.path.as_slice());
    let in_wal_mode: HashSet<_> = paths
        .filter_map(|path| path.strip_suffix(b"-wal"))
        .collect();
    // Opening the file would break its write lease.
    let is_readable = |file: &&OpenFile| {
        file.can_be_offered() && file.has(open::READ) && !file.has(open::WRITE_LEASE)
    };
    let mut all: BTreeMap<usize, BTreeMap<FileId, Candidate<'_>>> = BTreeMap::new();
    let (mut formats, mut has_library) = (HashMap::new(), HashMap::new());
    for of in tree.files.iter().filter(is_readable) {
        let id = id_of(of);
        for holder in uses.descriptors(of.id()) {
            let index = tree.memory_of(holder.place);
            let mut is_likely = || {
                let image = &tree.processes[index];
                // A program that cannot be read may have it.
                let has = || maps_sqlite(tree, image) || embeds_sqlite(image).unwrap_or(true);
                is_named_like_database(of) || *has_library.entry(index).or_insert_with(has)
            };
            if !of.has(open::WRITE) && !is_likely() {
                continue;
            }
            let format = match formats.get(&id) {
                Some(format) => Some(*format),
                None => format_of(of, holder.name(), mode)
                    .unless_unreadable()
                    .map_err(io(format!("read {}", of.display())))?,
            };
            let Some(format) = format else { continue };
            formats.insert(id, format);
            let format = match format {
                Format::Undecided if in_wal_mode.contains(of.path.as_slice()) => {
                    Format::Database(Library::Sqlite)
                }
                // An empty one is mostly a lock file. Random pages are rare, and the search decides about them.
                Format::Undecided if of.file.size.get() == 0 && !is_likely() => continue,
                Format::Other => continue,
                format => format,
            };
            let fds = Vec::new();
            let candidate = all.entry(index).or_default().entry(id);
            let candidate = candidate.or_insert(Candidate { of, format, fds });
            candidate.fds.push(holder.fd());
            if of.has(open::WRITE) {
                candidate.of = of;
            }
        }
    }
    Ok(all)
}

/// Returns the open files whose pair begins a key in one of the TDB databases among `candidates`.
fn keyed_files<'a>(
    tree: &Tree,
    candidates: impl Iterator<Item = &'a Candidate<'a>>,
    mode: CaptureMode,
) -> Result<Vec<Database>, CaptureError> {
    let tdbs = candidates.filter(|file| file.format == Format::Database(Library::Tdb));
    let (uses, mut keys) = (LazyCell::new(|| tree.uses()), HashSet::new());
    for of in BTreeMap::from_iter(tdbs.map(|file| (id_of(file.of), file.of))).into_values() {
        let Some((tid, fd)) = uses
            .descriptors(of.id())
            .first()
            .map(|holder| holder.name())
        else {
            continue;
        };
        let read = || tdb::keys(&HeldFile::open(of, &procfs::path::fd(tid, fd))?.reopen()?);
        let found =
            held::unless_closed(read(), mode).map_err(io(format!("read {}", of.display())))?;
        keys.extend(found.into_iter().flatten());
    }
    let named = tree
        .files
        .iter()
        .filter(|of| matches!(of.kind(), FileKind::Regular | FileKind::Directory));
    let keyed = named.filter(|of| keys.remove(&id_of(of)));
    Ok(keyed
        .map(|of| Database {
            file: of.id().into(),
        })
        .collect())
}

/// Finds where the processes remember their databases. Lists the writable ones for which that fails, and the files that are keys.
pub fn describe(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    let (all, mut stored) = (candidates(tree, mode)?, Vec::new());
    let mut unproven = keyed_files(tree, all.values().flat_map(BTreeMap::values), mode)?;
    for (index, files) in all {
        let image = &tree.processes[index];
        let fds = files.iter().flat_map(|(id, file)| {
            let wanted = Wanted {
                library: match file.format {
                    Format::Database(library) => library,
                    _ => Library::Sqlite,
                },
                id: *id,
                path: &file.of.path,
            };
            file.fds.iter().map(move |fd| (*fd, wanted))
        });
        let fds = BTreeMap::from_iter(fds);
        let search = || {
            let memory = Memory::open(image)?;
            let mut found = memory.known_ids(&fds)?;
            let is_missing = |(id, file): (&FileId, &Candidate<'_>)| {
                (mode == CaptureMode::Running || file.is_searched_in_freeze(image.host_pid()))
                    && !found.values().any(|known| known == id)
            };
            if files.iter().any(is_missing) {
                found.extend(memory.search_ids(&fds)?);
            }
            found.extend(memory.stat_buffers(&found.values().copied().collect())?);
            Ok(found)
        };
        let found = held::unless_closed(search(), mode);
        let Some(found) = found.map_err(io("search memory for open databases"))? else {
            continue;
        };
        stored.extend(found.iter().map(|(address, id)| StoredId {
            file: files[id].of.id(),
            pid: image.pid(),
            address: *address,
        }));
        let mut in_vain = lock(&SEARCHED_IN_VAIN);
        if in_vain.len() >= MAX_REMEMBERED {
            in_vain.clear();
        }
        for (id, file) in &files {
            if found.values().any(|known| known == id) {
                in_vain.remove(&(image.host_pid(), *id));
                continue;
            }
            // SQLite may be about to write the header of an empty one.
            if mode == CaptureMode::Running && file.of.file.size.get() != 0 {
                in_vain.insert((image.host_pid(), *id));
            }
            let record = Database {
                file: file.of.id().into(),
            };
            if file.is_at_risk() && !unproven.contains(&record) {
                unproven.push(record);
            }
        }
    }
    tree.databases = unproven;
    tree.stored_ids = stored;
    Ok(())
}

/// Refuses the files that would have another pair on this host, which their processes cannot be told.
pub fn check(tree: &Tree, plan: &Plan, is_checkpoint: bool, report: &mut Report) {
    let ids = tree.databases.iter().map(|database| database.file.get());
    for of in ids.filter_map(|id| tree.file(id)) {
        let path = CString::new(of.path.as_slice()).unwrap_or_default();
        let is_same_inode = |status: &Status| {
            let is_same = identity::compare(of, status, CaptureMode::Frozen).is_none();
            // If the source is the file server, the file may have changed since the survey.
            status.inode == of.file.inode.get() && (is_same || is_elsewhere(&path))
        };
        let is_replaced = plan.judged.contains(&of.id()) || tree.homefs.serves(&of.path);
        let obstacle = match file::status_of_path(&path, false) {
            Ok(status) if is_replaced || !is_same_inode(&status) => &destination::SQLITE_INODE,
            Ok(status) if status.device == of.file.device.get() => continue,
            // It is too late to close the database, and its connections go on working.
            Ok(_) if is_checkpoint => &destination::SQLITE_DEVICE,
            _ => &destination::SQLITE_INODE,
        };
        report.add_at(obstacle, &of.path, "");
    }
}

/// Gives the processes the numbers that their databases have here. `vessel` returns the one at a process index, with its
/// memory and file descriptors.
pub fn restore<'a>(
    tree: &Tree,
    vessel: impl Fn(usize) -> Result<&'a Vessel, VesselError>,
) -> Result<(), VesselError> {
    let uses = LazyCell::new(|| tree.uses());
    let invalid = || VesselError::Incomplete(Kind::Database);
    for stored in &tree.stored_ids {
        let holder = uses.descriptors(stored.file).first().ok_or_else(invalid)?;
        let table = vessel(holder.place)?.through(holder.tid)?;
        let status = process::pidfd_getfd(table.pidfd(), holder.fd())
            .and_then(|copy| file::status_of_cached(copy.as_fd()))
            .map_err(VesselError::agent("inspect a database"))?;
        let index = tree.place_of(stored.pid).ok_or_else(invalid)?;
        // Any other address might be the stub's, which still has root's privileges.
        let image = tree.processes.get(index);
        if !image.is_some_and(|image| Memory::may_hold_id(image, stored.address)) {
            return Err(invalid());
        }
        let (owner, mut list) = (vessel(index)?, List::new());
        let buffer = list.words(&[status.device, status.inode]);
        let size = size_of::<FileId>();
        let iovec = list.access_memory(libc::SYS_process_vm_writev, stored.address, size);
        list.set_word(iovec, 0, list.address_of(buffer, owner.list_address()));
        owner.run(&list)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
