// SPDX-License-Identifier: GPL-2.0
//! Selects the directories whose trees are copied, and says why others are not.

use crate::manifest::is_elsewhere;
use crate::manifest::is_on_tmpfs;
use crate::manifest::PROTECTED;
use crate::stale_copies::restore::stale_copies_of;
use crate::temporary_directories;
use crate::trees::walk::walk_with_reserved;
use crate::trees::walk::Entry;
use crate::trees::walk::RESERVED;
use crate::xattrs::belongs_to_file;
use pmig_core::obstacle::data::COPY_INCOMPLETE;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_image::data::is_replicated;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::trees::Root;
use pmig_image::trees::MAX_ROOTS;
use pmig_proto::HomeMode;
use pmig_proto::SurveyOptions;
use pmig_sys::credentials;
use pmig_sys::procfs;
use pmig_sys::selinux;
use pmig_sys::xattr;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::REMNANT_ROOT;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// An amount of files and their data.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) entries: usize,
    bytes: u64,
}

/// The limit for all working directories together.
const WORKING_LIMIT: Size = Size {
    entries: 10_000,
    bytes: 1 << 30,
};
/// The limit for all named directories together. Each entry adds to the downtime, and takes file descriptors.
pub(crate) const NAMED_LIMIT: Size = Size {
    entries: 100_000,
    bytes: 100 << 30,
};
/// How many skipped entries of a tree get a note of their own.
const MAX_SKIPPED: usize = 10;

/// Nothing in these is ever copied, except below [`SCRATCH`].
const OF_THE_HOST: [&str; 6] = [
    "/dev",
    "/proc",
    "/sys",
    "/run/pmig",
    "/var/lib/pmig",
    "/etc/pmig",
];
/// These are never copied whole, and their subdirectories only if they are named.
const SYSTEM: [&str; 17] = [
    "/bin",
    "/boot",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/run",
    "/sbin",
    "/usr",
    "/var/cache",
    "/var/lib/apt",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/lib/dpkg",
    "/var/lib/systemd",
    "/var/log",
    "/var/spool",
];
/// These are never copied whole.
const OF_MANY: [&str; 4] = ["/", "/home", "/var", "/var/lib"];
/// These are copied whole only if they are named.
const OF_SEVERAL: [&str; 5] = ["/media", "/mnt", "/opt", "/srv", "/var/mail"];
const SCRATCH: &str = "/dev/shm";

/// Why a directory is a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// `--copy-dir`.
    Named,
    /// An earlier migration has copied it.
    Earlier,
    /// A working directory, under `--copy-files` or on tmpfs.
    Working,
    /// A temporary directory of a checkpoint's processes, which a reboot would take.
    Temporary,
}

/// Chooses the roots of `tree.copied`. Returns the notes and refusals. `copies_files` stands for `--copy-files`.
///
/// The calling thread must see the mounts of the processes.
pub fn select(tree: &mut Tree, copies_files: bool, options: &SurveyOptions) -> Vec<Found> {
    let mut selection = Selection {
        tree,
        is_possible: options.copies_directories(),
        roots: Vec::new(),
        covered: HashSet::new(),
        named: Size::default(),
        working: Size::default(),
        lost: Vec::new(),
        found: Vec::new(),
    };
    for path in &options.copy_dirs {
        match credentials::act(tree.owner_of_copies().as_ref(), || resolve(path)) {
            Ok(path) => selection.consider(&path, Origin::Named),
            Err(error) => {
                let text = format!("{} ({error})", path.display());
                let refusal = Found::new(&source::COPY_DIR_REFUSED, text);
                selection.found.push(refusal);
            }
        }
    }
    let earlier = stale_copies_of(tree.first().map_or(0, Image::host_pid));
    if let Err(error) = &earlier {
        let text = format!("a directory of an earlier migration ({error})");
        selection
            .found
            .push(Found::new(&source::COPY_DIR_REFUSED, text));
    }
    let earlier = earlier.into_iter().flatten();
    let earlier = earlier.filter(|one| one.size == REMNANT_ROOT && path_of(&one.path).is_dir());
    let earlier: BTreeSet<Vec<u8>> = earlier.map(|one| one.path).collect();
    for path in &earlier {
        selection.consider(path, Origin::Earlier);
    }
    for path in working_directories(tree) {
        if earlier.contains(path) {
            continue;
        }
        // Open files on tmpfs are copied in any case, and are no tie. So the closed ones beside them go along.
        let goes_along = || {
            options.requested_home != HomeMode::Never
                && selection.objection(path, Origin::Working).is_none()
                && is_on_tmpfs(path)
        };
        if copies_files || goes_along() {
            selection.consider(path, Origin::Working);
        }
    }
    if tree.copied.is_checkpoint {
        match temporary_directories::find(tree) {
            Ok(all) => all
                .iter()
                .for_each(|path| selection.consider(path, Origin::Temporary)),
            Err(error) => {
                let text = format!("a temporary directory ({error})");
                selection
                    .found
                    .push(Found::new(&source::COPY_DIR_REFUSED, text));
            }
        }
    }
    let risk = selection.risk();
    selection.found.extend(risk);
    let Selection { roots, found, .. } = selection;
    tree.copied.roots = roots;
    found
}

struct Selection<'a> {
    tree: &'a Tree,
    is_possible: bool,
    roots: Vec<Root>,
    /// The directories of the selected trees.
    covered: HashSet<Vec<u8>>,
    /// What counts against [`NAMED_LIMIT`] and [`WORKING_LIMIT`] so far.
    named: Size,
    working: Size,
    /// What their copies lack, with the path by which another tree could still have it.
    lost: Vec<(Option<Vec<u8>>, String)>,
    found: Vec<Found>,
}

impl Selection<'_> {
    /// Returns the risk if the processes would miss anything. A checkpoint leaves that in place.
    fn risk(&self) -> Option<Found> {
        let lost = self.lost.iter().filter(|_| !self.tree.copied.is_checkpoint);
        let mut lost =
            lost.filter(|(path, _)| path.as_ref().is_none_or(|path| self.is_left_behind(path)));
        let object = match (&lost.next()?.1, lost.count()) {
            (first, 0) => first.clone(),
            (first, others) => format!("{first} and {others} more"),
        };
        Some(Found::new(&COPY_INCOMPLETE, object))
    }

    /// Returns whether the processes would lose the files in the directory `path`.
    fn is_left_behind(&self, path: &[u8]) -> bool {
        let is_kept = self.tree.is_private(path)
            || self.tree.homefs.serves(path)
            || is_replicated(self.tree, path);
        !self.covered.contains(path) && !is_kept && !is_shared(path)
    }

    fn consider(&mut self, path: &[u8], origin: Origin) {
        let name = path_of(path).display();
        // A checkpoint keeps files from changing, and not only from being missed.
        let is_saved = self.tree.copied.is_checkpoint
            && origin != Origin::Temporary
            && !self.covered.contains(path)
            && is_shared(path);
        if !self.is_left_behind(path) && !is_saved {
            if origin == Origin::Named && is_shared(path) {
                self.found.push(Found::new(&source::DIRECTORY_SHARED, name));
            }
            return;
        }
        let outcome = match self.objection(path, origin) {
            Some(reason) => Err(reason.to_owned()),
            None => self.add(path, origin).map_err(|error| error.to_string()),
        };
        if let Err(reason) = outcome {
            let obstacle = match origin {
                Origin::Named => &source::COPY_DIR_REFUSED,
                _ => &source::DIRECTORY_NOT_COPIED,
            };
            let found = Found::new(obstacle, format!("{name} ({reason})"));
            self.found.push(found);
        }
    }

    /// Returns why a directory is not copied, whatever its size.
    fn objection(&self, path: &[u8], origin: Origin) -> Option<&'static str> {
        if is_system(path, origin) {
            Some("a system directory")
        } else if origin == Origin::Working && is_scratch(path) {
            Some("a scratch directory of all users")
        } else if origin == Origin::Working && is_home(self.tree, path) {
            Some("a whole home directory")
        } else if !self.is_possible {
            Some("that takes root")
        } else if self.tree.has_other_root() {
            Some("the processes have their own root file system")
        } else if self.roots.len() >= MAX_ROOTS {
            Some("too many directories")
        } else if watches_reads(self.tree) {
            Some("the processes watch files for reads, and would see the copying")
        } else {
            None
        }
    }

    /// Measures a tree, and selects it if it is within the limit.
    fn add(&mut self, root: &[u8], origin: Origin) -> io::Result<()> {
        let (total, limit) = match origin {
            Origin::Working | Origin::Temporary => (&mut self.working, WORKING_LIMIT),
            _ => (&mut self.named, NAMED_LIMIT),
        };
        let open = self.tree.files.iter().filter(|of| of.can_be_offered());
        let open: HashSet<&[u8]> = open.map(|of| of.path.as_slice()).collect();
        let recreated = self.tree.ghost_paths();
        let (mut counted, mut files, mut bytes) = (*total, 0usize, 0u64);
        let (mut skipped, mut lost) = (Vec::new(), Vec::new());
        let directories = walk_with_reserved(
            root,
            &self.covered,
            self.tree.owner_of_copies().as_ref(),
            |entry| {
                let path = entry.path.as_slice();
                counted.entries += 1;
                match entry.skipped {
                    Some(_) if recreated.contains(path) => {}
                    Some(reason) => {
                        let text = format!("{} ({reason})", path_of(path).display());
                        // The server of a socket file does not move, and makes it anew at its start.
                        if reason != RESERVED && entry.status.kind() != libc::S_IFSOCK {
                            lost.push((Some(path.to_vec()), text.clone()));
                        }
                        skipped.push(text);
                    }
                    None if self.tree.copied.omits(path, &entry.status) => {}
                    None if entry.status.kind() == libc::S_IFREG => {
                        // Holes are not sent.
                        let data = entry.status.size.min(entry.status.allocated);
                        files += 1;
                        bytes = bytes.saturating_add(data);
                        // Open files are copied in any case.
                        if !open.contains(path) {
                            counted.bytes = counted.bytes.saturating_add(data);
                        }
                    }
                    None => {
                        let attributes = lost_attributes(&entry)?;
                        lost.extend(attributes.iter().map(|text| (None, text.clone())));
                        skipped.extend(attributes);
                    }
                }
                match counted.entries > limit.entries || counted.bytes > limit.bytes {
                    true => Err(io::Error::other(format!(
                        "over the limit of {} entries or {} GiB",
                        limit.entries,
                        limit.bytes >> 30
                    ))),
                    false => Ok(()),
                }
            },
        )?;
        *total = counted;
        self.lost.extend(lost);
        self.covered.extend(directories);
        self.roots.push(Root {
            path: root.to_vec(),
            is_optional: origin != Origin::Named,
            is_shared: is_shared(root),
        });
        let plural = if files == 1 { "" } else { "s" };
        let name = path_of(root).display();
        let text = format!("{name} ({files} file{plural}, {})", in_units(bytes));
        self.found.push(Found::new(&source::DIRECTORY_COPIED, text));
        let note = |text| Found::new(&source::FILE_NOT_COPIED, text);
        self.found
            .extend(abridged(root, skipped).into_iter().map(note));
        Ok(())
    }
}

/// Counts what the tree `root` has `skipped` beyond [`MAX_SKIPPED`].
pub(super) fn abridged(root: &[u8], mut skipped: Vec<String>) -> Vec<String> {
    let name = path_of(root).display();
    if skipped.len() > MAX_SKIPPED {
        let others = skipped.split_off(MAX_SKIPPED).len();
        skipped.push(format!(
            "more of {name} ({others} further entries or attributes)"
        ));
    }
    skipped
}

/// Names what the copy of a directory lacks.
pub(super) fn lost_attributes(entry: &Entry) -> io::Result<Vec<String>> {
    let (path, mut lost) = (path_of(&entry.path).display(), Vec::new());
    if entry.status.attributes & PROTECTED != 0 {
        lost.push(format!("the chattr +i or +a of {path}"));
    }
    let link = CString::new(procfs::path::own_fd(entry.handle.as_raw_fd()))?;
    // A new directory inherits the SELinux context of its parent.
    let is_inherited = || -> io::Result<bool> {
        let parent = CString::new([link.as_bytes(), b"/.."].concat())?;
        Ok(selinux::of_file(&parent)? == selinux::of_file(&link)?)
    };
    for name in xattr::names(&link)?.split(|byte| *byte == 0) {
        if belongs_to_file(name) && !(name == selinux::XATTR.to_bytes() && is_inherited()?) {
            lost.push(format!("an ACL or extended attribute of {path}"));
            break;
        }
    }
    Ok(lost)
}

fn in_units(bytes: u64) -> String {
    let mut units = [("GiB", 30), ("MiB", 20), ("KiB", 10)].into_iter();
    match units.find(|(_, shift)| bytes >> shift != 0) {
        Some((unit, shift)) => format!("{:.1} {unit}", bytes as f64 / (1u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

/// Returns the canonical path of a directory that the user has named.
fn resolve(path: &Path) -> io::Result<Vec<u8>> {
    let path = fs::canonicalize(path)?;
    match path.is_dir() {
        true => Ok(path.into_os_string().into_vec()),
        false => Err(ErrorKind::NotADirectory.into()),
    }
}

pub fn working_directories(tree: &Tree) -> BTreeSet<&[u8]> {
    let contexts = tree.processes.iter().flat_map(Image::directories);
    let files = contexts.filter_map(|own| tree.file(own.working));
    let named = files.filter(|of| of.kind() == FileKind::Directory && !of.has(open::UNLINKED));
    let paths = named.map(|of| of.path.as_slice());
    paths
        .filter(|path| *path == b"/" || is_plain(path))
        .collect()
}

/// Returns whether all users keep files in a directory, as in `/tmp`.
pub fn is_scratch(path: &[u8]) -> bool {
    let for_all = libc::S_ISVTX | libc::S_IWOTH;
    fs::metadata(path_of(path)).is_ok_and(|found| found.mode() & for_all == for_all)
}

fn is_shared(path: &[u8]) -> bool {
    is_elsewhere(&CString::new(path).unwrap_or_default())
}

pub fn is_system(path: &[u8], origin: Origin) -> bool {
    let is_one_of = |all: &[&str]| all.iter().any(|one| path == one.as_bytes());
    let is_in = |all: &[&str]| all.iter().any(|one| is_below(path, one.as_bytes()));
    if is_in(&[SCRATCH]) {
        return false;
    }
    let is_never = is_in(&OF_THE_HOST) || is_one_of(&SYSTEM) || is_one_of(&OF_MANY);
    is_never || origin == Origin::Working && (is_in(&SYSTEM) || is_one_of(&OF_SEVERAL))
}

/// Returns whether `path` is a home directory, or contains that of the root process. NSS is not asked, because its
/// server may be among the frozen processes.
pub(super) fn is_home(tree: &Tree, path: &[u8]) -> bool {
    // The home of a system account holds the data of its service.
    if tree.is_plain_service() && !tree.copied.is_checkpoint && is_below(path, b"/var/lib") {
        return false;
    }
    let tid = tree.first().map_or(0, Image::host_tid);
    let environment = procfs::read(procfs::path::of(tid, "environ")).unwrap_or_default();
    let mut variables = environment.split(|byte| *byte == 0);
    let own = variables.find_map(|one| one.strip_prefix(b"HOME="));
    let own = own.and_then(|home| resolve(path_of(home)).ok());
    let users = fs::read("/etc/passwd").unwrap_or_default();
    let mut users = users.split(|byte| *byte == b'\n');
    split(path).is_some_and(|(parent, _)| parent == b"/home")
        || own.is_some_and(|own| is_below(&own, path))
        || users.any(|line| line.split(|byte| *byte == b':').nth(5) == Some(path))
}

/// Returns whether the processes have an inotify watch or fanotify mark that reading a file triggers. The events would
/// be unread at every freeze, which is an obstacle.
pub(crate) fn watches_reads(tree: &Tree) -> bool {
    // fanotify uses the same bits.
    const READS: u32 = libc::IN_ACCESS | libc::IN_OPEN | libc::IN_CLOSE_NOWRITE;
    let kinds = [FileKind::Inotify, FileKind::Fanotify];
    let uses = tree.uses();
    let groups = tree.files.iter().filter(|of| kinds.contains(&of.kind()));
    let mut holders = groups.filter_map(|of| uses.descriptors(of.id()).first());
    holders.any(|holder| {
        let (tid, fd) = holder.name();
        let text = procfs::read_to_string(procfs::path::fdinfo(tid, fd)).unwrap_or_default();
        let words = text.split_ascii_whitespace();
        let mut masks = words.filter_map(|word| word.strip_prefix("mask:"));
        masks.any(|mask| u32::from_str_radix(mask, 16).is_ok_and(|mask| mask & READS != 0))
    })
}
