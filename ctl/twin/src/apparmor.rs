// SPDX-License-Identifier: GPL-2.0
//! Gives a twin an AppArmor policy namespace with the profiles that its server has loaded. The spare's do not apply in that.
//!
//! They travel as the server's kernel has got them, so the twin's boot compiles nothing.

use crate::store::Twin;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::stored;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Where securityfs is mounted.
pub(crate) const SECURITYFS: &str = "/sys/kernel/security";
/// The caller's namespace.
const POLICY: &str = "/sys/kernel/security/apparmor/policy";

/// The files that apparmor_parser has loaded, in their order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Policy(Vec<Vec<u8>>);

/// Returns whether this host has AppArmor.
pub fn is_enabled() -> io::Result<bool> {
    Path::new(POLICY).try_exists()
}

impl Policy {
    /// Reads this host's.
    pub fn of_host() -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for profile in stored::entries(&Path::new(POLICY).join("profiles"))? {
            // A link to `raw_data/REVISION/raw_data`, which several profiles may share.
            let target = fs::read_link(profile.join("raw_data")).unless_gone()?;
            let revision = target.and_then(|target| {
                let name = target.parent()?.file_name()?;
                name.to_str()?.parse::<u64>().ok()
            });
            if let Some(revision) = revision {
                files.insert(revision, profile.join("raw_data"));
            } else if profile.try_exists()? {
                let text = "this kernel does not export its AppArmor policy: reboot without --via";
                return Err(io::Error::other(text));
            }
        }
        let read = files.into_values().map(|path| fs::read(path).unless_gone());
        let read = read.filter_map(Result::transpose);
        read.collect::<io::Result<_>>().map(Self)
    }

    /// Returns whether it has no profile.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encodes it for [`Twin::set_policy`].
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        postcard::to_vec(&self.0).map_err(io::Error::other)
    }
}

impl Twin {
    fn policy_namespace(&self) -> String {
        format!("pmig-{}", self.name)
    }

    fn policy_directory(&self) -> PathBuf {
        Path::new(POLICY)
            .join("namespaces")
            .join(self.policy_namespace())
    }

    fn policy_file(&self) -> PathBuf {
        self.directory().join("apparmor-1")
    }

    /// Stores the server's policy, and fails if this kernel cannot load it. The twin must not run.
    pub fn set_policy(&self, bytes: &[u8]) -> io::Result<()> {
        atomic_file::replace(&self.policy_file(), bytes, 0o600, Durability::Full)?;
        self.load_policy().and_then(|_| self.unload_policy())
    }

    /// Makes the namespace anew. Returns whether this host has AppArmor.
    fn load_policy(&self) -> io::Result<bool> {
        let directory = self.policy_directory();
        let files: Vec<Vec<u8>> =
            postcard::from_bytes(&fs::read(self.policy_file())?).map_err(io::Error::other)?;
        match is_enabled()? {
            true => self.unload_policy()?,
            false if files.is_empty() => return Ok(false),
            false => {
                return Err(io::Error::other(
                    "the twin needs AppArmor: enable it on the spare",
                ))
            }
        }
        fs::create_dir(&directory)?;
        let load = |file| fs::write(directory.join(".replace"), file);
        files.iter().try_for_each(load).map(|()| true).or_else(|error| {
            self.unload_policy()?;
            Err(io::Error::other(format!(
                "the spare's kernel rejects the server's AppArmor policy ({error}): give it a kernel that is at least as new"
            )))
        })
    }

    /// Removes the namespace.
    pub fn unload_policy(&self) -> io::Result<()> {
        fs::remove_dir(self.policy_directory())
            .unless_gone()
            .map(drop)
    }

    /// Has the next program of the calling thread run in the namespace. Returns whether there is one.
    pub(crate) fn enter_policy_at_exec(&self) -> io::Result<bool> {
        let is_enabled = self.load_policy()?;
        if is_enabled {
            let path = procfs::path::of(procfs::path::THREAD_SELF, "attr/apparmor/exec");
            fs::write(
                path,
                format!("exec :{}:unconfined", self.policy_namespace()),
            )?;
        }
        Ok(is_enabled)
    }
}
