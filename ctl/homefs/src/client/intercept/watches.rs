// SPDX-License-Identifier: GPL-2.0
//! Fails new watches of served files. FUSE has no notification that raises an fsnotify event, so they would miss what changes
//! at home.

use crate::client::intercept::connect;
use crate::client::intercept::job;
use crate::client::intercept::Interceptor;
use pmig_sys::gone::is_shortage;
use pmig_sys::seccomp::Notification;
use pmig_sys::seccomp::Verdict;
use pmig_wire::PAGE_SIZE;
use std::io;

/// Reads a path up to its NUL. The page after that may be unmapped.
fn read_path(tid: u32, address: u64) -> io::Result<Vec<u8>> {
    let mut path = Vec::new();
    while !path.contains(&0) && path.len() < libc::PATH_MAX as usize {
        let next = address.wrapping_add(path.len() as u64);
        path.extend(job::read_memory(tid, next, PAGE_SIZE - next % PAGE_SIZE)?);
    }
    Ok(path.into_iter().take_while(|byte| *byte != 0).collect())
}

impl Interceptor {
    pub(super) fn add_watch(&self, call: &Notification) -> io::Result<Verdict> {
        let path = read_path(call.tid, call.arguments[1])?;
        let is_served = match connect::resolve(call.tid, &path) {
            Ok(file) => self.job.serves(&file)?,
            Err(error) if is_shortage(&error) => return Err(error),
            // The kernel has the right error for it.
            Err(_) => false,
        };
        // An instance that has such a watch has come with it, and its user has accepted `inotify-leaves`.
        let instance = (call.tid, call.arguments[0] as u32);
        Ok(match is_served && !self.job.is_watched_by(instance)? {
            true => self.deny_watch("inotify_add_watch", libc::EOPNOTSUPP),
            false => Verdict::Continue,
        })
    }

    pub(super) fn deny_watch(&self, call: &str, number: i32) -> Verdict {
        let text = format!("{call}() has failed; have the program poll, or bring the job home");
        self.report(
            "a watch would miss what changes at home",
            Err(io::Error::other(text)),
        );
        Verdict::Failed(number)
    }
}
