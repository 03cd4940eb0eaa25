// SPDX-License-Identifier: GPL-2.0
//! What processes with namespaces of their own see, for threads of the agent that look at what they have.

use super::mountinfo;
use super::HostNamespaces;
use crate::image::is_below;
use crate::sys::mount;
use nix::mount::mount;
use nix::mount::MsFlags;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use std::ffi::CStr;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::marker::PhantomData;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::thread;

/// What the agent needs wherever it is: the host's own, not that of the processes.
const HOST: [&CStr; 2] = [c"/proc", c"/sys"];
/// The mounts that the calling thread sees.
const HERE: &str = "/proc/thread-self/ns/mnt";

/// Whether what is there is hidden in a [`View`] by what is the host's own.
pub fn is_covered(path: &[u8]) -> bool {
    HOST.iter().any(|own| is_below(path, own.to_bytes()))
}

/// Other kinds of namespaces than that of mounts.
const OTHERS: [CloneFlags; 2] = [CloneFlags::CLONE_NEWIPC, CloneFlags::CLONE_NEWNET];

/// How procfs calls a kind of namespace.
fn name_of(kind: CloneFlags) -> &'static str {
    match kind {
        CloneFlags::CLONE_NEWIPC => "ipc",
        CloneFlags::CLONE_NEWNET => "net",
        CloneFlags::CLONE_NEWPID => "pid",
        _ => "mnt",
    }
}

/// A file of the namespace of a kind that a thread is in: its number, `self` or `thread-self`.
pub fn file(thread: &str, kind: CloneFlags) -> io::Result<File> {
    File::open(format!("/proc/{thread}/ns/{}", name_of(kind)))
}

/// The same place for threads that see other mounts: of all, the first thread of the agent always sees those of the host.
pub fn on_host(path: &Path) -> PathBuf {
    let path = path.strip_prefix("/").unwrap_or(path);
    Path::new("/proc/self/root").join(path)
}

/// Whether a process sees other mounts than this host.
pub fn is_apart(tid: u32) -> bool {
    is_in_other(tid, CloneFlags::CLONE_NEWNS)
}

/// The time namespace of a thread, unless it is that of this host. What has come from another host has one, and so has all that it starts.
pub fn own_time(tid: u32) -> Option<u64> {
    let namespace = |who: &str| Some(fs::metadata(format!("/proc/{who}/ns/time")).ok()?.ino());
    namespace(&tid.to_string()).filter(|own| Some(*own) != namespace("self"))
}

/// Whether a process is in another namespace of this kind than this host.
fn is_in_other(tid: u32, kind: CloneFlags) -> bool {
    let own = HostNamespaces::own();
    let own = match kind {
        CloneFlags::CLONE_NEWIPC => own.ipc,
        CloneFlags::CLONE_NEWNET => own.net,
        CloneFlags::CLONE_NEWPID => own.pid,
        _ => own.mnt,
    };
    let theirs = fs::metadata(format!("/proc/{tid}/ns/{}", name_of(kind)));
    theirs.is_ok_and(|found| found.ino() != u64::from(own))
}

/// Does something in a thread of its own, which may see other mounts than the others.
pub fn aside<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let lost = |_| io::Error::other("a thread has come to no end");
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_FS)?;
            work()
        })?;
        thread.join().map_err(lost)?
    })
}

/// Does something in a thread that is in this network.
pub fn within<T: Send>(
    network: BorrowedFd<'_>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    aside(|| {
        setns(network, CloneFlags::CLONE_NEWNET)?;
        work()
    })
}

/// Does something in a thread that is in the namespaces of this host, wherever the calling one is.
pub fn outside<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    aside(|| {
        for kind in OTHERS.into_iter().chain([CloneFlags::CLONE_NEWNS]) {
            setns(file("self", kind)?, kind)?;
        }
        work()
    })
}

/// A namespace, and of which kind it is.
pub type Namespace = (CloneFlags, OwnedFd);

/// Namespaces of some processes: their mounts, with the host's procfs and sysfs, IPC, and the network.
#[derive(Debug)]
pub struct View(Vec<Namespace>);

impl View {
    /// That of the process to which the thread `tid` belongs, none if it has nothing of its own. Its mounts are only looked at if
    /// that is said.
    pub fn of(tid: u32, has_mounts: bool) -> io::Result<Option<Self>> {
        let mounts = has_mounts.then(|| file(&tid.to_string(), CloneFlags::CLONE_NEWNS));
        let mounts = mounts.transpose()?;
        let all = Self::new(
            mounts.as_ref().map(|own| (own, &[][..])),
            Self::others(tid)?,
        )?;
        Ok(Some(all).filter(|all| !all.0.is_empty()))
    }

    /// The same, to write to all that is in memory.
    pub fn to_write(tid: u32) -> io::Result<Option<Self>> {
        if !is_apart(tid) {
            return Self::of(tid, false);
        }
        let memory = mountinfo::of(&tid.to_string())?.into_iter();
        let memory = memory.filter(|one| one.kind == "tmpfs" || one.kind == "overlay");
        let memory = memory.map(|one| CString::new(one.point).unwrap_or_default());
        let memory: Vec<CString> = memory.collect();
        let mounts = file(&tid.to_string(), CloneFlags::CLONE_NEWNS)?;
        Self::new(Some((&mounts, &memory)), Self::others(tid)?).map(Some)
    }

    /// Namespaces of other kinds that are not those of this host.
    fn others(tid: u32) -> io::Result<Vec<Namespace>> {
        let apart = OTHERS.into_iter().filter(|kind| is_in_other(tid, *kind));
        let others = apart.map(|kind| Ok((kind, file(&tid.to_string(), kind)?.into())));
        others.collect()
    }

    /// That of such namespaces. Of the mounts, what is in these file systems can be written, even where the processes cannot.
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
            let copies = HOST.map(|path| mount::copy(path, true));
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            // What is mounted here is nobody else's business, and what the host unmounts shall not stay in use for it.
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
            for (copy, path) in copies.into_iter().zip(HOST) {
                match mount::attach(copy?.as_fd(), path) {
                    // A root directory of their own may have none.
                    Err(error) if error.kind() == ErrorKind::NotFound && path == c"/sys" => {}
                    attached => attached?,
                }
            }
            for path in writable.iter().filter(|path| !is_covered(path.to_bytes())) {
                mount::set_attributes(path, 0, libc::MOUNT_ATTR_RDONLY, 0)?;
            }
            Ok(File::open(HERE)?.into())
        })
    }

    /// From here on the calling thread sees them, until the guard is dropped.
    pub fn enter(&self) -> io::Result<ViewGuard> {
        let mut guard = ViewGuard {
            before: Vec::new(),
            thread: PhantomData,
        };
        // Threads have their root directory in common otherwise.
        unshare(CloneFlags::CLONE_FS)?;
        for (kind, own) in &self.0 {
            let before = file("thread-self", *kind)?;
            setns(own, *kind)?;
            guard.before.push((*kind, before));
        }
        Ok(guard)
    }
}

/// A thread that is in other namespaces than its host, as long as this value lives.
#[derive(Debug)]
pub struct ViewGuard {
    before: Vec<(CloneFlags, File)>,
    /// It is of no use to others.
    thread: PhantomData<*const ()>,
}

impl Drop for ViewGuard {
    fn drop(&mut self) {
        // A thread that was started meanwhile, and is just ending, has the root directory in common with this one.
        if let Err(error) = unshare(CloneFlags::CLONE_FS) {
            tracing::error!(%error, "a thread shares its root directory");
        }
        for (kind, before) in self.before.drain(..) {
            if let Err(error) = setns(&before, kind) {
                tracing::error!(%error, ?kind, "a thread does not come back into a namespace of its host");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::testing;
    use std::fs;
    use std::time::Duration;

    #[test]
    #[ignore = "needs root"]
    fn a_thread_sees_the_mounts_of_others_for_a_while() {
        testing::require_root();
        let directory = testing::directory();
        let place = directory.path().to_owned();
        let path = CString::new(place.as_os_str().as_encoded_bytes()).expect("a path");
        fs::write(place.join("here"), "").expect("written");
        let namespace = aside(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
            mount(Some("tmpfs"), &place, Some("tmpfs"), MsFlags::empty(), none)?;
            mount::set_attributes(&path, libc::MOUNT_ATTR_RDONLY, 0, 0)?;
            File::open(HERE)
        })
        .expect("a namespace");
        let mounts = Some((&namespace, &[path][..]));
        let view = View::new(mounts, Vec::new()).expect("a view");
        {
            let _guard = view.enter().expect("entered");
            assert!(!place.join("here").exists());
            assert!(on_host(&place.join("here")).exists());
            let own = format!("/proc/{}", std::process::id());
            assert!(Path::new(&own).exists());
            fs::write(place.join("there"), "").expect("written");
            // It is still there when this one goes back.
            thread::spawn(|| thread::sleep(Duration::from_millis(200)));
        }
        assert!(place.join("here").exists() && !place.join("there").exists());
    }
}
