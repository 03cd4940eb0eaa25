// SPDX-License-Identifier: GPL-2.0
//! The credentials with which a thread of the agent accesses files.
//!
//! A file server sees only the fsuid, the fsgid and the groups, and may squash root. A local file system also honours
//! capabilities.

use crate::id_ranges::IdRanges;
use crate::process::set_thread_groups;
use linux_raw_sys::general as uapi;
use nix::unistd;
use rustix::thread::CapabilitySet;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::marker::PhantomData;

/// Overrides the permissions of files.
pub const DAC_OVERRIDE: u64 = 1 << uapi::CAP_DAC_OVERRIDE;
/// Overrides those to read and to search.
pub const DAC_READ_SEARCH: u64 = 1 << uapi::CAP_DAC_READ_SEARCH;
/// Allows any UID.
pub const SETUID: u64 = 1 << uapi::CAP_SETUID;
/// Allows any GID and groups.
pub const SETGID: u64 = 1 << uapi::CAP_SETGID;
/// Allows privileged ports.
pub const NET_BIND_SERVICE: u64 = 1 << uapi::CAP_NET_BIND_SERVICE;
/// Overrides disk quotas.
const QUOTAS: u64 = 1 << uapi::CAP_SYS_RESOURCE;
/// `CAP_FS_SET` (include/linux/capability.h).
pub const PERMISSIONS: u64 = 1 << uapi::CAP_CHOWN
    | 1 << uapi::CAP_DAC_OVERRIDE
    | 1 << uapi::CAP_DAC_READ_SEARCH
    | 1 << uapi::CAP_FOWNER
    | 1 << uapi::CAP_FSETID
    | 1 << uapi::CAP_LINUX_IMMUTABLE
    | 1 << uapi::CAP_MKNOD
    | 1 << uapi::CAP_MAC_OVERRIDE;

/// What a thread keeps of root's capabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Privileges {
    /// All of them.
    #[default]
    All,
    /// All but that over disk quotas.
    WithinQuota,
    /// None over files.
    None,
}

/// The default is root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCredentials {
    /// The fsuid.
    pub uid: u32,
    /// The fsgid.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The capabilities.
    pub privileges: Privileges,
    /// For root in a user's user namespace: the IDs of the files that [`act`] has capabilities over, in place of `privileges`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ranges: Option<IdRanges>,
}

/// Gives the thread its former credentials back when it is dropped.
#[derive(Debug)]
pub struct CredentialsGuard {
    before: Option<(FileCredentials, u64)>,
    thread: PhantomData<*const ()>,
}

/// Returns the effective capabilities of the calling thread.
pub fn effective_capabilities() -> io::Result<u64> {
    Ok(rustix::thread::capabilities(None)?.effective.bits())
}

/// Sets the effective capabilities of the calling thread, as far as they are permitted.
pub fn set_effective_capabilities(effective: u64) -> io::Result<()> {
    let mut sets = rustix::thread::capabilities(None)?;
    sets.effective = CapabilitySet::from_bits_retain(effective) & sets.permitted;
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

impl FileCredentials {
    /// Returns the same IDs with other privileges.
    pub fn with(self, privileges: Privileges) -> Self {
        Self { privileges, ..self }
    }

    /// Those of the calling thread. An invalid ID changes nothing.
    fn current() -> io::Result<Self> {
        Ok(Self {
            uid: unistd::setfsuid(u32::MAX.into()).as_raw(),
            gid: unistd::setfsgid(u32::MAX.into()).as_raw(),
            groups: unistd::getgroups()?.into_iter().map(u32::from).collect(),
            ..Self::default()
        })
    }

    /// Sets the IDs, and then the `effective` set as far as it is permitted. Returns the former one.
    fn set(&self, effective: u64) -> io::Result<u64> {
        let before = effective_capabilities()?;
        set_thread_groups(&self.groups)?;
        unistd::setfsgid(self.gid.into());
        unistd::setfsuid(self.uid.into());
        // Neither reports an error.
        let now = (
            unistd::setfsuid(u32::MAX.into()),
            unistd::setfsgid(u32::MAX.into()),
        );
        if now != (self.uid.into(), self.gid.into()) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        set_effective_capabilities(effective).map(|()| before)
    }
}

/// Has the calling thread, and those that it spawns, access files as `user`. One that is not root's stays as it is.
pub fn assume(user: Option<&FileCredentials>) -> io::Result<CredentialsGuard> {
    let mut guard = CredentialsGuard {
        before: None,
        thread: PhantomData,
    };
    if let Some(user) = user.filter(|_| unistd::geteuid().is_root()) {
        let (_, effective) = guard.before.insert((FileCredentials::current()?, u64::MAX));
        *effective = user.set(match user.privileges {
            Privileges::All => u64::MAX,
            Privileges::WithinQuota => !QUOTAS,
            Privileges::None => !(QUOTAS | PERMISSIONS),
        })?;
    }
    Ok(guard)
}

/// Runs `work` as `user`, by [`or_as_root`].
pub fn act<T>(
    user: Option<&FileCredentials>,
    work: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    within(user, || or_as_root(work))
}

/// Runs `work` as `user`. With [`FileCredentials::ranges`] it has no other privilege, and must only access files.
pub fn within<T>(
    user: Option<&FileCredentials>,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let confined = user.and_then(|user| Some((user, user.ranges.as_ref()?)));
    if let Some((user, ranges)) = confined.filter(|_| unistd::geteuid().is_root()) {
        return ranges.run(user, work);
    }
    let _guard = assume(user)?;
    work()
}

/// Runs `work`. If a thread with a user's IDs and root's privileges is denied, root tries: a file server may trust only root.
pub fn or_as_root<T>(mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let has_privileges = || {
        let has_all = rustix::thread::capabilities(None).is_ok_and(|sets| {
            (sets.effective ^ sets.permitted).bits() & (DAC_OVERRIDE | QUOTAS) == 0
        });
        has_all && unistd::geteuid().is_root() && !unistd::setfsuid(u32::MAX.into()).is_root()
    };
    match work() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && has_privileges() => {
            let _guard = assume(Some(&FileCredentials::default()))?;
            work().map_err(|_| error)
        }
        result => result,
    }
}

impl Drop for CredentialsGuard {
    fn drop(&mut self) {
        if let Some(Err(error)) = self
            .before
            .as_ref()
            .map(|(own, effective)| own.set(*effective))
        {
            // It would go on with another's rights. The next agent recovers what this one leaves.
            eprintln!("a thread cannot get its credentials back: {error}");
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    #[test]
    #[ignore = "needs root"]
    fn privileges_hold_as_given_however_guards_are_nested() {
        let closed = tempfile::tempdir().expect("a directory");
        let owner_of_new = || {
            let file = tempfile::tempfile_in(&closed)?;
            file.metadata().map(|own| (own.uid(), own.gid()))
        };
        let user = FileCredentials {
            uid: 1500,
            gid: 1501,
            groups: vec![7],
            ..FileCredentials::default()
        };
        let before = FileCredentials::current().expect("read");
        let guard = assume(Some(&user)).expect("assumed");
        assert_eq!(owner_of_new().ok(), Some((1500, 1501)));
        assert!(act(Some(&user.clone().with(Privileges::None)), owner_of_new).is_err());
        assert_eq!(
            act(Some(&FileCredentials::default()), owner_of_new).ok(),
            Some((0, 0))
        );
        assert_eq!(FileCredentials::current().ok(), Some(user));
        assert!(fs::read_dir(&closed).is_ok());
        drop(guard);
        assert_eq!(FileCredentials::current().ok(), Some(before));
    }
}
