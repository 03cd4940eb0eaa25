// SPDX-License-Identifier: GPL-2.0
//! Makes systemd allot a service with `DynamicUser=yes` the UID that its processes have.
//!
//! systemd first tries the owners of the unit's directories (`pick_uid()`, src/core/dynamic-user.c). An ID-mapped
//! `StateDirectory=` belongs to nobody, so the placeholder gets a runtime directory with the right owner.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::chown;
use std::path::Path;
use std::path::PathBuf;

/// The UIDs and GIDs that systemd allots.
pub(crate) const IDS: RangeInclusive<u32> = 61184..=65519;

/// Returns the name of the dynamic user or group `id`. NSS knows it only with libnss-systemd.
pub fn name_of(id: u32) -> io::Result<Option<String>> {
    if !IDS.contains(&id) {
        return Ok(None);
    }
    let lock = view::on_host(Path::new(&format!("/run/systemd/dynamic-uid/{id}")));
    Ok(fs::read_to_string(lock)
        .unless_unreadable()?
        .map(|name| name.trim().to_owned()))
}

/// That directory. It is removed on drop.
pub(super) struct UidHint(u32);

impl UidHint {
    /// Creates it, if `uid` is a dynamic one of the service `name`.
    pub(super) fn create(name: &str, uid: Option<u32>) -> io::Result<Option<Self>> {
        let Some(uid) = uid.filter(|uid| IDS.contains(uid)) else {
            return Ok(None);
        };
        if word(&properties(Some(name), "DynamicUser")?, "DynamicUser") != "yes" {
            return Ok(None);
        }
        let hint = Self(uid);
        fs::create_dir_all(hint.path())?;
        chown(hint.path(), Some(uid), Some(uid))?;
        Ok(Some(hint))
    }

    fn name(&self) -> String {
        format!("pmig-uid-{}", self.0)
    }

    fn path(&self) -> PathBuf {
        view::on_host(&Path::new("/run").join(self.name()))
    }

    /// Returns the line for the placeholder's drop-in.
    pub(super) fn setting(&self) -> String {
        format!("RuntimeDirectory={}\n", self.name())
    }

    /// Fails unless the started service has got the UID.
    pub(super) fn verify(&self, name: &str) -> io::Result<()> {
        match word(&properties(Some(name), "UID")?, "UID") {
            uid if uid.parse() == Ok(self.0) => Ok(()),
            uid => Err(io::Error::other(format!(
                "its dynamic UID {} is taken, and systemd has allotted {uid}",
                self.0
            ))),
        }
    }
}

impl Drop for UidHint {
    fn drop(&mut self) {
        // It is empty, and gone after a reboot.
        let _ = fs::remove_dir(self.path());
    }
}
