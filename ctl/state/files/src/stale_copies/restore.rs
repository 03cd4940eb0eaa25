// SPDX-License-Identifier: GPL-2.0
//! Tracks stale copies: files that migrated processes left behind on this host during an earlier stay, or on other
//! hosts.

use crate::stale_copies::seal;
use crate::undo_log::files::Stamp;
use pmig_host::paths::is_below;
use pmig_host::process_tree::first_alive;
use pmig_host::view;
use pmig_image::filesync::StaleCopy;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::procfs::tasks;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Directory of the records. A reboot clears it along with the processes.
const RECORDS_DIRECTORY: &str = "/proc/self/root/run/pmig/remnants";

/// Returns the path of the record for a migrated process and its descendants. It is named after their time namespace,
/// which nothing else shares.
fn record_path(pid: u32) -> io::Result<Option<PathBuf>> {
    let namespace = view::own_time_namespace(first_alive(pid))?;
    Ok(namespace.map(|own| PathBuf::from(format!("{RECORDS_DIRECTORY}/{own}"))))
}

/// Returns the stale copies that the tree of the process with this host PID has left on other hosts.
pub fn stale_copies_of(pid: u32) -> io::Result<Vec<StaleCopy>> {
    let Some(record) = record_path(pid)? else {
        return Ok(Vec::new());
    };
    match read(&record) {
        // A record that is damaged or of a later release stays so, and must not pin the processes to this host.
        Err(error) if error.raw_os_error().is_none() => {
            tracing::warn!(%error, pid, "cannot read the record of stale copies; they will not be removed");
            Ok(Vec::new())
        }
        copies => copies,
    }
}

/// Records the stale copies of a process that is about to run here.
pub fn record_stale_copies(pid: u32, remnants: &[StaleCopy]) -> io::Result<()> {
    let Some(note) = record_path(pid)? else {
        return Ok(());
    };
    // Namespace inode numbers are reused.
    stored::remove(&note)?;
    if remnants.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(RECORDS_DIRECTORY)?;
    write(&note, remnants)
}

fn read(record: &Path) -> io::Result<Vec<StaleCopy>> {
    Ok(Vec::load(record)?.unwrap_or_default())
}

fn write(record: &Path, copies: &[StaleCopy]) -> io::Result<()> {
    // In place, since `remove_outdated` would remove a temporary name.
    fs::write(record, copies.to_vec().to_json()?)
}

/// Removes the records of processes that have exited.
pub fn clean_up() {
    remove_outdated(RECORDS_DIRECTORY);
}

/// Removes the files in `directory` that are not named after a time namespace in use.
pub fn remove_outdated(directory: &str) {
    let notes: Vec<fs::DirEntry> = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    if notes.is_empty() {
        return;
    }
    let alive = match time_namespaces() {
        Ok(alive) => alive,
        Err(error) => {
            return tracing::warn!(%error, directory, "cannot tell which records are outdated")
        }
    };
    for note in notes {
        let is_alive = note
            .file_name()
            .to_str()
            .is_some_and(|name| alive.contains(name));
        if !is_alive {
            let _ = fs::remove_file(note.path());
        }
    }
}

/// Returns the inode numbers of the time namespaces of all processes.
fn time_namespaces() -> io::Result<HashSet<String>> {
    let mut all = HashSet::new();
    for pid in tasks::processes()? {
        all.extend(view::namespace(pid?, "time")?.map(|own| own.to_string()));
    }
    Ok(all)
}

/// What happens to the stale copies of a tree on this host.
#[derive(Debug, Default)]
pub(crate) struct StaleCopies {
    /// Unchanged here, and since deleted where the processes ran.
    pub(crate) removed: Vec<(Vec<u8>, Stamp)>,
    /// Those of them that may have been edited all the same.
    pub(crate) touched: Vec<Vec<u8>>,
    /// On other hosts, as far as this one can tell.
    pub(crate) elsewhere: Vec<StaleCopy>,
}

/// Returns whether the file with `stamp` is `copy`. A home node restores /dev/shm after a reboot, with new inode numbers.
fn is_unchanged(tree: &Tree, stamp: &Stamp, copy: &StaleCopy) -> bool {
    // A visitor with locks keeps its view at home.
    let may_be_home = tree.homefs.is_back
        || tree
            .homefs
            .image
            .as_ref()
            .is_some_and(|image| image.has_locked && image.home.is_some());
    stamp.is_of(copy)
        || may_be_home && is_below(&copy.path, b"/dev/shm") && stamp.has_size_and_mtime_of(copy)
}

/// Returns whether the file with `stamp` is one that the processes have left at `path`.
pub(crate) fn is_stale(tree: &Tree, path: &[u8], stamp: &Stamp) -> bool {
    let mut copies = tree.remnants.iter();
    copies.any(|copy| copy.path == path && is_unchanged(tree, stamp, copy))
}

pub(super) fn ctime_at(path: &[u8]) -> Option<u64> {
    let status = file::status_of_path(&CString::new(path).ok()?, false).ok()?;
    Some(StaleCopy::ctime_of(&status))
}

/// An edit may keep the size and mtime, but not the ctime. That also changes with the mode or a link, so it decides only whether
/// the file is set aside.
fn is_untouched(stamp: &Stamp, copy: &StaleCopy) -> bool {
    let has_ctime = || copy.ctime_ns.is_some() && copy.ctime_ns == ctime_at(&copy.path);
    stamp.is_of(copy) && seal::is_intact(&copy.path).unwrap_or_else(has_ctime)
}

/// Returns whether the file with `stamp` is a stale copy that need not be set aside.
pub(crate) fn is_disposable(tree: &Tree, path: &[u8], stamp: &Stamp) -> bool {
    let mut copies = tree.remnants.iter();
    copies.any(|copy| copy.path == path && is_untouched(stamp, copy))
}

/// Classifies the stale copies. A file that migrates with the tree replaces its stale copy.
pub(crate) fn fate(tree: &Tree) -> StaleCopies {
    let coming = tree.files.iter().filter(|of| of.can_be_offered());
    let mut settled: HashSet<&[u8]> = coming.map(|of| of.path.as_slice()).collect();
    let mut fate = StaleCopies::default();
    // The copies of two hosts may have the same inode number, above all on tmpfs. A file here accounts for only one record.
    let mut accounted = HashSet::new();
    for one in &tree.remnants {
        let now = Stamp::of_path(&one.path).ok().flatten();
        if !(now.as_ref().is_some_and(|now| now.is_of(one)) && accounted.insert(&one.path)) {
            fate.elsewhere.push(one.clone());
        }
        if let Some(now) = now.filter(|now| is_unchanged(tree, now, one))
            && settled.insert(one.path.as_slice())
        {
            fate.removed.push((one.path.clone(), now));
            if !is_untouched(&now, one) {
                fate.touched.push(one.path.clone());
            }
        }
    }
    fate
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::golden;
    use std::os::fd::AsFd;

    const RELEASED: &str = "run/remnants/4026532001";

    #[test]
    fn the_released_record_is_read_and_keeps_its_keys() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, golden::bytes(RELEASED)).expect("written");
        let copies = [StaleCopy {
            path: b"/s/\xff".to_vec(),
            inode: 41,
            size: 42,
            mtime: (43, 44),
            ctime_ns: None,
        }];
        assert_eq!(read(file.path()).expect("read"), copies);
        write(file.path(), &copies).expect("written");
        let written = fs::read_to_string(&file).expect("read");
        assert_eq!(written, golden::with_schema(RELEASED, 1));
    }

    #[test]
    fn a_stale_copy_in_dev_shm_is_recognized_at_home_after_a_reboot() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new_in("/dev/shm")?;
        file.as_file().set_modified(std::time::UNIX_EPOCH)?;
        let mut tree = Tree::default();
        tree.remnants.push(StaleCopy {
            path: file.path().as_os_str().as_encoded_bytes().to_vec(),
            inode: 0,
            size: 0,
            mtime: (0, 0),
            ctime_ns: None,
        });
        assert!(fate(&tree).removed.is_empty());
        tree.homefs.is_back = true;
        assert_eq!(fate(&tree).removed[0].0, tree.remnants[0].path);
        assert_eq!(fate(&tree).touched, [tree.remnants[0].path.clone()]);
        fs::write(&file, "newer")?;
        assert!(fate(&tree).removed.is_empty());
        Ok(())
    }

    #[test]
    fn another_hosts_copy_with_the_same_inode_number_keeps_its_record() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let path = file.path().as_os_str().as_encoded_bytes();
        let copy = StaleCopy::of(path, &pmig_sys::file::status_of(file.as_fd())?);
        let mut tree = Tree::default();
        tree.remnants.extend([copy.clone(), copy.clone()]);
        assert_eq!(fate(&tree).elsewhere, [copy]);
        Ok(())
    }

    #[test]
    fn a_stale_copy_is_not_disposable_after_an_edit_that_keeps_its_mtime() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let path = file.path().as_os_str().as_encoded_bytes();
        let write = |text: &str| {
            fs::write(&file, text)?;
            file.as_file().set_modified(std::time::UNIX_EPOCH)?;
            pmig_sys::file::status_of(file.as_fd())
        };
        let (status, mut tree) = (write("ours")?, Tree::default());
        let (copy, stamp) = (StaleCopy::of(path, &status), Stamp::from(&status));
        assert_eq!(StaleCopy::split_tail(&copy.tail()), (path, copy.ctime_ns));
        assert_eq!(StaleCopy::split_tail(path), (path, None));
        seal::apply(&copy)?;
        tree.remnants.push(copy);
        assert!(is_disposable(&tree, path, &stamp) && fate(&tree).touched.is_empty());
        std::thread::sleep(std::time::Duration::from_millis(20));
        assert_eq!(Stamp::from(&write("mine")?), stamp);
        assert!(is_stale(&tree, path, &stamp) && !is_disposable(&tree, path, &stamp));
        assert_eq!(fate(&tree).touched, [path.to_vec()]);
        Ok(())
    }

    #[test]
    fn a_stale_copy_on_tmpfs_is_disposable_until_it_is_mapped() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new_in("/dev/shm")?;
        let path = file.path().as_os_str().as_encoded_bytes();
        fs::write(&file, "ours")?;
        file.as_file()
            .set_times(fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH))?;
        let (status, mut tree) = (pmig_sys::file::status_of(file.as_fd())?, Tree::default());
        let stamp = Stamp::from(&status);
        tree.remnants.push(StaleCopy::of(path, &status));
        seal::apply(&tree.remnants[0])?;
        let ctime = ctime_at(path);
        // A return compares it, and the next access must get a later time than the seal.
        assert_eq!(io::read_to_string(crate::plan::look(path)?)?, "ours");
        assert!(is_disposable(&tree, path, &stamp));
        let edit = "import mmap, os, sys, time
fd = os.open(sys.argv[1], os.O_RDWR)
while time.clock_gettime_ns(5) <= os.fstat(fd).st_ctime_ns: pass
pages = mmap.mmap(fd, 0)
pages[:] = pages[:].upper()";
        pmig_sys::command::run(&["python3", "-c", edit, &file.path().to_string_lossy()])
            .expect("edited");
        assert_eq!(io::read_to_string(crate::plan::look(path)?)?, "OURS");
        assert_eq!(ctime_at(path), ctime);
        assert!(is_stale(&tree, path, &stamp) && !is_disposable(&tree, path, &stamp));
        Ok(())
    }

    #[test]
    fn a_newer_schema_is_refused() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, golden::with_schema(RELEASED, 2)).expect("written");
        let error = read(file.path()).expect_err("refused");
        assert!(error.to_string().contains("schema 2"), "{error}");
    }
}
