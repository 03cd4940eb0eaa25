// SPDX-License-Identifier: GPL-2.0
//! Drops the dentries of a view's /usr and /etc. overlayfs does not notice that a file of this host has been replaced, as
//! resolv.conf and shadow are.

use crate::client::intercept::job::Job;
use pmig_relay::view::FILLED_IN;
use pmig_sys::gone::UnlessGone;
use pmig_sys::mount::FileSystem;
use pmig_sys::procfs;
use std::ffi::CString;
use std::fs;
use std::io;
use std::time::Duration;
use std::time::Instant;
use std::time::SystemTime;

/// For changes that /etc itself does not show. An upgrade of a library does, by ld.so.cache.
const INTERVAL: Duration = Duration::from_secs(60);

/// When they were last dropped, and the mtime that /etc had.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overlays(Option<(Instant, SystemTime)>);

impl Overlays {
    /// Before they are mounted. So the first refresh, which is in the pause, need not search the host for the processes.
    pub(super) fn new() -> Self {
        // After an error it does, and reports that.
        let mtime = fs::metadata("/etc").and_then(|own| own.modified());
        Self(mtime.ok().map(|mtime| (Instant::now(), mtime)))
    }

    pub(super) fn refresh(&mut self, job: &Job) -> io::Result<()> {
        let now = (Instant::now(), fs::metadata("/etc")?.modified()?);
        if self
            .0
            .is_some_and(|last| last.1 == now.1 && last.0.elapsed() < INTERVAL)
        {
            return Ok(());
        }
        for task in job.members()? {
            let each =
                |path| FileSystem::drop_dentries(&CString::new(procfs::path::root(task) + path)?);
            match FILLED_IN.into_iter().try_for_each(each).unless_gone() {
                Ok(Some(())) => break,
                // It has ended, or has another root directory.
                Ok(None) => {}
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
                Err(error) => return Err(error),
            }
        }
        self.0 = Some(now);
        Ok(())
    }
}
