// SPDX-License-Identifier: GPL-2.0
//! Runs a closure with the rights of root in a user's user namespace, and with the host's IDs.
//!
//! File capabilities count only for inodes whose owner and group the caller's user namespace maps
//! (`capable_wrt_inode_uidgid()`). So the closure runs in a namespace that maps the user's ranges to themselves. Root owns
//! that, and the user has no rights in it. No thread can enter one, but a child with `CLONE_VM` can.

use crate::credentials;
use crate::credentials::FileCredentials;
use crate::namespace;
use crate::process;
use crate::procfs;
use crate::setns;
use crate::sync::lock;
use nix::sched::CloneFlags;
use nix::sys::mman;
use nix::sys::mman::MapFlags;
use nix::sys::mman::ProtFlags;
use nix::sys::signal::SigSet;
use nix::sys::signal::SigmaskHow;
use nix::sys::wait::waitpid;
use nix::sys::wait::WaitPidFlag;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::fs;
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::panic;
use std::panic::AssertUnwindSafe;
use std::process::Command;
use std::process::Stdio;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::Mutex;

/// How many namespaces are kept for reuse.
const MAX_CACHED: usize = 64;
const STACK_SIZE: usize = 2 << 20;
const GUARD_SIZE: usize = 64 << 10;

/// The host IDs that a user namespace maps, each range as its first ID and its length.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdRanges {
    /// UIDs.
    pub users: Vec<(u32, u32)>,
    /// GIDs.
    pub groups: Vec<(u32, u32)>,
}

fn contains(ranges: &[(u32, u32)], id: u32) -> bool {
    ranges
        .iter()
        .any(|(first, count)| id.checked_sub(*first).is_some_and(|offset| offset < *count))
}

impl IdRanges {
    /// Reads the IDs that the user namespace of a process maps.
    pub fn of_process(pid: u32) -> io::Result<Self> {
        let read = |name| {
            let range = |line: &str| {
                let mut words = line.split_whitespace().skip(1).map(str::parse);
                Some((words.next()?.ok()?, words.next()?.ok()?))
            };
            let text = procfs::read_to_string(procfs::path::of(pid, name))?;
            let ranges: Option<_> = text.lines().map(range).collect();
            ranges.ok_or_else(|| io::Error::other(format!("cannot parse {name}")))
        };
        Ok(Self {
            users: read("uid_map")?,
            groups: read("gid_map")?,
        })
    }

    /// Returns whether this UID is among them.
    pub fn has_user(&self, uid: u32) -> bool {
        contains(&self.users, uid)
    }

    /// Returns whether this GID is among them.
    pub fn has_group(&self, gid: u32) -> bool {
        contains(&self.groups, gid)
    }

    fn namespace(&self) -> io::Result<Arc<File>> {
        static CACHE: Mutex<BTreeMap<IdRanges, Arc<File>>> = Mutex::new(BTreeMap::new());
        let mut cache = lock(&CACHE);
        if let Some(known) = cache.get(self) {
            return Ok(known.clone());
        }
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        let new = Arc::new(setns::outside(|| self.create_namespace())?);
        cache.insert(self.clone(), new.clone());
        Ok(new)
    }

    fn create_namespace(&self) -> io::Result<File> {
        let _root = credentials::assume(Some(&FileCredentials::default()))?;
        let mut command = Command::new("cat");
        namespace::unshare_user(command.stdin(Stdio::piped()));
        let mut member = command.spawn()?;
        let map = |name: &str, ranges: &[(u32, u32)]| {
            let lines = ranges
                .iter()
                .map(|(first, count)| format!("{first} {first} {count}\n"));
            fs::write(
                procfs::path::of(member.id(), name),
                lines.collect::<String>(),
            )
        };
        let made = map("uid_map", &self.users)
            .and_then(|()| map("gid_map", &self.groups))
            .and_then(|()| File::open(procfs::path::ns(member.id(), "user")));
        member.wait().and(made)
    }

    /// Runs `work` with the IDs of `user`, and with capabilities only over files in these ranges. The calling thread is
    /// suspended meanwhile. `work` shares its memory and file descriptors, and must start no thread. `/proc/self` is the child.
    pub(crate) fn run<T>(
        &self,
        user: &FileCredentials,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let (namespace, stack) = (self.namespace()?, Stack::new()?);
        let (mut work, mut result) = (Some(work), None);
        let enter = || {
            process::set_thread_groups(&user.groups)?;
            nix::sched::setns(&*namespace, CloneFlags::CLONE_NEWUSER)?;
            // The real and the saved UID stay root's, so the user cannot kill it while it holds a lock of this process.
            process::set_thread_effective_ids(user.uid, user.gid)
        };
        let child = || {
            let run =
                |work| panic::catch_unwind(AssertUnwindSafe(|| enter().and_then(|()| call(work))));
            result = work.take().map(run);
            0
        };
        let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK | CloneFlags::CLONE_FILES;
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        // SAFETY: the child has its own stack. It uses the thread-local storage of this thread, which is suspended until the
        // child has exited. No signal handler runs in it, and no panic leaves it.
        let cloned = unsafe {
            let memory = std::slice::from_raw_parts_mut(
                stack.0.as_ptr().cast::<u8>().add(GUARD_SIZE),
                STACK_SIZE,
            );
            nix::sched::clone(Box::new(child), memory, flags, None)
        };
        let ended = cloned.and_then(|child| waitpid(child, Some(WaitPidFlag::__WALL)));
        mask.thread_set_mask()?;
        ended?;
        let result =
            result.ok_or_else(|| io::Error::other("the helper that acts for a user was killed"))?;
        result.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }
}

fn call<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// A mapping with a guard at its low end.
struct Stack(NonNull<c_void>);

impl Stack {
    fn new() -> io::Result<Self> {
        let size = NonZeroUsize::MIN.saturating_add(GUARD_SIZE + STACK_SIZE - 1);
        let (access, flags) = (
            ProtFlags::PROT_READ | ProtFlags::PROT_WRITE,
            MapFlags::MAP_PRIVATE | MapFlags::MAP_STACK,
        );
        // SAFETY: a new mapping, which nothing else uses.
        unsafe {
            let stack = Self(mman::mmap_anonymous(None, size, access, flags)?);
            mman::mprotect(stack.0, GUARD_SIZE, ProtFlags::PROT_NONE)?;
            Ok(stack)
        }
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: the child that has used it has exited.
        let _ = unsafe { mman::munmap(self.0, GUARD_SIZE + STACK_SIZE) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::chown;
    use std::os::unix::fs::MetadataExt;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_process_has_its_own_ids_and_not_the_invalid_one() {
        let ids = IdRanges::of_process(std::process::id()).expect("its maps");
        assert!(ids.has_user(nix::unistd::getuid().as_raw()) && !ids.has_user(u32::MAX));
    }

    #[test]
    #[ignore = "needs root"]
    fn capabilities_count_only_for_files_in_the_ranges() -> io::Result<()> {
        let top = tempfile::tempdir_in("/tmp")?;
        fs::set_permissions(&top, PermissionsExt::from_mode(0o755))?;
        let at = |name: &str| top.path().join(name);
        for (name, id) in [("subordinate", 100_998), ("root", 0), ("other", 165_536)] {
            fs::create_dir(at(name))?;
            fs::set_permissions(at(name), PermissionsExt::from_mode(0o700))?;
            chown(at(name), Some(id), Some(id))?;
        }
        let ranges = vec![(1500, 1), (100_000, 65_536)];
        let user = FileCredentials {
            uid: 1500,
            gid: 1500,
            ranges: Some(IdRanges {
                users: ranges.clone(),
                groups: ranges,
            }),
            ..FileCredentials::default()
        };
        let may = |work: &dyn Fn() -> io::Result<()>| credentials::act(Some(&user), work).is_ok();
        let writes = ["subordinate", "root", "other"]
            .map(|name| may(&|| fs::write(at(name).join("file"), name)));
        assert_eq!(writes, [true, false, false]);
        let file = at("subordinate/file");
        assert_eq!(
            [0, 165_536, 100_007].map(|uid| may(&|| chown(&file, Some(uid), None))),
            [false, false, true]
        );
        assert_eq!(
            (file.metadata()?.uid(), file.metadata()?.gid()),
            (100_007, 1500)
        );
        // Sysctls go by the effective UID.
        let sysctl = procfs::path::sysctl("kernel/core_pattern");
        assert!(!may(&|| File::options()
            .write(true)
            .open(&sysctl)
            .map(drop)));
        fs::write(at("root/file"), "")
    }
}
