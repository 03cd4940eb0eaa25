// SPDX-License-Identifier: GPL-2.0
//! Lets agent threads enter the mount, IPC and network namespaces of other processes, to inspect their resources.

use crate::namespaces::HostNamespaces;
use crate::paths::is_below;
use crate::view;
use nix::mount::mount;
use nix::mount::MsFlags;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::path::SELF;
use pmig_sys::procfs::tasks;
use pmig_sys::setns::aside;
use pmig_sys::setns::file;
use pmig_sys::setns::name_of;
use pmig_sys::setns::OTHERS;
use std::ffi::CStr;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::marker::PhantomData;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// Mounts that always come from the host, because the agent needs them in every namespace.
const HOST: [&CStr; 2] = [c"/proc", c"/sys"];
/// The mount namespace of the calling thread.
const HERE: &str = "/proc/thread-self/ns/mnt";

/// Returns whether `path` is hidden in a [`NamespaceView`] by the host's `/proc` or `/sys`.
pub fn is_covered(path: &[u8]) -> bool {
    HOST.iter().any(|own| is_below(path, own.to_bytes()))
}

/// Returns whether a directory of `PATH` has `program` on the host.
pub fn has_program(program: &str) -> io::Result<bool> {
    let path = std::env::var_os("PATH").unwrap_or("/bin:/usr/bin".into());
    for directory in std::env::split_paths(&path) {
        match on_host(&directory.join(program)).try_exists() {
            Ok(false) => {}
            // execvp(3) skips these too.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::NotADirectory
                ) => {}
            found => return found,
        }
    }
    Ok(false)
}

/// Returns a path that resolves to the host's `path` from any mount namespace. The agent's main thread always stays in
/// the host's.
pub fn on_host(path: &Path) -> PathBuf {
    let path = path.strip_prefix("/").unwrap_or(path);
    Path::new(&procfs::path::root(SELF)).join(path)
}

/// Returns whether a thread is, or may be, in another mount namespace than the host.
pub fn has_own_mount_namespace(tid: u32) -> bool {
    is_in_other(tid, CloneFlags::CLONE_NEWNS).unwrap_or(true)
}

/// Returns the inode of a thread's time namespace, unless it is the host's. Migrated processes and their descendants
/// have their own.
pub fn own_time_namespace(tid: u32) -> io::Result<Option<u64>> {
    let host = namespace_of(SELF, "time")?;
    Ok(namespace_of(tid, "time")?.filter(|own| Some(*own) != host))
}

/// Returns the inode of a task's namespace of this type, or `None` if the task is gone or hidden.
pub fn namespace_of(task: impl std::fmt::Display, kind: &str) -> io::Result<Option<u64>> {
    let found = fs::metadata(procfs::path::ns(task, kind)).unless_unreadable()?;
    Ok(found.map(|found| found.ino()))
}

/// Returns whether a thread is in another namespace of this type than the host.
fn is_in_other(tid: u32, kind: CloneFlags) -> io::Result<bool> {
    let own = HostNamespaces::own();
    let own = match kind {
        CloneFlags::CLONE_NEWIPC => own.ipc,
        CloneFlags::CLONE_NEWNET => own.net,
        CloneFlags::CLONE_NEWPID => own.pid,
        _ => own.mnt,
    };
    Ok(namespace_of(tid, name_of(kind))?.is_some_and(|theirs| theirs != u64::from(own)))
}

/// A namespace type and a file descriptor of the namespace.
pub type Namespace = (CloneFlags, OwnedFd);

/// The namespaces of some processes: IPC, network, and a copy of their mount namespace with the host's procfs and
/// sysfs.
#[derive(Debug)]
pub struct NamespaceView(Vec<Namespace>);

impl NamespaceView {
    /// Returns the view of the thread `tid`, or `None` if it is in the host's namespaces. Its mount namespace is
    /// included only if `has_mounts`.
    pub fn of(tid: u32, has_mounts: bool) -> io::Result<Option<Self>> {
        let mounts = has_mounts.then(|| file(&tid.to_string(), CloneFlags::CLONE_NEWNS));
        let mounts = mounts.transpose()?;
        let all = Self::new(
            mounts.as_ref().map(|own| (own, &[][..])),
            Self::others(tid)?,
        )?;
        Ok(Some(all).filter(|all| !all.0.is_empty()))
    }

    /// Like [`NamespaceView::of`], with all tmpfs and overlay mounts writable.
    pub fn to_write(tid: u32) -> io::Result<Option<Self>> {
        if !has_own_mount_namespace(tid) {
            return Self::of(tid, false);
        }
        let memory = mountinfo::of(&tid.to_string())?.into_iter();
        let memory = memory.filter(|one| one.kind == "tmpfs" || one.kind == "overlay");
        let memory = memory.map(|one| CString::new(one.point).unwrap_or_default());
        let memory: Vec<CString> = memory.collect();
        let mounts = file(&tid.to_string(), CloneFlags::CLONE_NEWNS)?;
        Self::new(Some((&mounts, &memory)), Self::others(tid)?).map(Some)
    }

    /// Opens the thread's IPC and network namespaces, where they differ from the host's.
    fn others(tid: u32) -> io::Result<Vec<Namespace>> {
        let mut others = Vec::new();
        for kind in OTHERS {
            if is_in_other(tid, kind)? {
                others.push((kind, file(&tid.to_string(), kind)?.into()));
            }
        }
        Ok(others)
    }

    /// Creates a view of these namespaces. The listed mount points are writable in it, even if they are read-only for
    /// the processes.
    pub fn new(
        mounts: Option<(&impl AsFd, &[CString])>,
        mut others: Vec<Namespace>,
    ) -> io::Result<Self> {
        let mounts = mounts.map(|(own, writable)| Self::mounts(own, writable));
        let mounts = mounts.transpose()?;
        others.extend(mounts.map(|own| (CloneFlags::CLONE_NEWNS, own)));
        Ok(Self(others))
    }

    fn mounts(namespace: &impl AsFd, writable: &[CString]) -> io::Result<OwnedFd> {
        let namespace = namespace.as_fd();
        aside(|| {
            let copies = HOST.map(|path| pmig_sys::mount::copy(path, true));
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            // If another user namespace owns it, `unshare` locks the read-only flag (`lock_mnt_tree()`, fs/namespace.c).
            let mut unlocked = Vec::new();
            for path in writable.iter().filter(|path| !is_covered(path.to_bytes())) {
                if pmig_sys::file::mount_flags(path).is_ok_and(|flags| flags.read_only) {
                    unlocked.push((path, pmig_sys::mount::copy(path, true)?));
                }
            }
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            // Mounts made here must not propagate, and this copy must not pin what the host unmounts.
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
            for (copy, path) in copies.into_iter().zip(HOST) {
                match pmig_sys::mount::attach(copy?.as_fd(), path) {
                    // A private root directory may have no `/sys`.
                    Err(error) if error.kind() == ErrorKind::NotFound && path == c"/sys" => {}
                    attached => attached?,
                }
            }
            for (path, copy) in unlocked {
                match pmig_sys::mount::set_attributes(path, 0, libc::MOUNT_ATTR_RDONLY, 0) {
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        pmig_sys::mount::set_detached_attributes(
                            copy.as_fd(),
                            0,
                            libc::MOUNT_ATTR_RDONLY,
                        )?;
                        pmig_sys::mount::attach(copy.as_fd(), path)?;
                    }
                    cleared => cleared?,
                }
            }
            Ok(File::open(HERE)?.into())
        })
    }

    /// Moves the calling thread into these namespaces until the guard is dropped.
    pub fn enter(&self) -> io::Result<NamespaceViewGuard> {
        let mut guard = NamespaceViewGuard {
            before: Vec::new(),
            thread: PhantomData,
        };
        // Threads share their root directory otherwise.
        unshare(CloneFlags::CLONE_FS)?;
        for (kind, own) in &self.0 {
            let before = file("thread-self", *kind)?;
            setns(own, *kind)?;
            guard.before.push((*kind, before));
        }
        Ok(guard)
    }
}

/// Returns the thread to its previous namespaces when dropped.
#[derive(Debug)]
pub struct NamespaceViewGuard {
    before: Vec<(CloneFlags, File)>,
    /// Makes the guard `!Send`.
    thread: PhantomData<*const ()>,
}

impl Drop for NamespaceViewGuard {
    fn drop(&mut self) {
        // A thread that was spawned meanwhile and is still exiting shares this thread's `fs_struct`.
        if let Err(error) = unshare(CloneFlags::CLONE_FS) {
            tracing::error!(%error, "a thread shares its root directory");
        }
        for (kind, before) in self.before.drain(..) {
            if let Err(error) = setns(&before, kind) {
                tracing::error!(%error, ?kind, "a thread cannot return to its previous namespace");
            }
        }
    }
}

/// Returns the inode of a namespace of a process, or `None` if that is gone or hidden.
pub fn namespace(pid: u32, kind: &str) -> io::Result<Option<u64>> {
    if let Some(found) = view::namespace_of(pid, kind)? {
        return Ok(Some(found));
    }
    // A leader that has exited has no namespaces.
    let threads = tasks::threads_unless_gone(pid)
        .unless_unreadable()?
        .unwrap_or_default();
    let found = threads.into_iter().map(|tid| view::namespace_of(tid, kind));
    found.filter_map(Result::transpose).next().transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::thread;
    use std::time::Duration;

    #[test]
    #[ignore = "needs root"]
    fn a_thread_enters_a_mount_namespace_and_returns() {
        let directory = tempfile::tempdir().expect("a directory");
        let place = directory.path().to_owned();
        let path = CString::new(place.as_os_str().as_encoded_bytes()).expect("a path");
        fs::write(place.join("here"), "").expect("written");
        let namespace = aside(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
            mount(Some("tmpfs"), &place, Some("tmpfs"), MsFlags::empty(), none)?;
            pmig_sys::mount::set_attributes(&path, libc::MOUNT_ATTR_RDONLY, 0, 0)?;
            File::open(HERE)
        })
        .expect("a namespace");
        let paths = [path];
        let mounts = Some((&namespace, &paths[..]));
        let view = NamespaceView::new(mounts, Vec::new()).expect("a view");
        {
            let _guard = view.enter().expect("entered");
            assert!(!place.join("here").exists());
            assert!(on_host(&place.join("here")).exists());
            let own = format!("/proc/{}", std::process::id());
            assert!(Path::new(&own).exists());
            fs::write(place.join("there"), "").expect("written");
            // This thread is still alive when the guard is dropped.
            thread::spawn(|| thread::sleep(Duration::from_millis(200)));
        }
        assert!(place.join("here").exists() && !place.join("there").exists());
    }
}
