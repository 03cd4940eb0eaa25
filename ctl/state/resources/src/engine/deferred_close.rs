// SPDX-License-Identifier: GPL-2.0
//! Keeps the restore helper's fds of served files open until after the thaw, since each close is a `FUSE_FLUSH`.

use crate::engine::fd_passing::make_mailbox;
use crate::engine::fd_passing::Recipient;
use crate::engine::fdstore::FdStore;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_vessels::clone::share;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::clone_flags::HELPER_CLONE_FLAGS;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Fewer closes cost less than a process.
const MIN_FDS: usize = 16;
/// How long the rest of an arrival or a rollback waits for the closes.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

/// A process that shares the restore helper's fd table. It exits when this is dropped, or when the agent dies.
#[derive(Debug)]
pub struct DeferredClose {
    process: Vessel,
    socket: Option<OwnedFd>,
}

impl DeferredClose {
    /// Has `helper`, which is about to exit, close all other fds and leave these to a new process.
    pub fn of(helper: &Vessel, tree: &Tree, store: &FdStore) -> Result<Option<Self>, VesselError> {
        let mut kept = store.served_read_only(tree);
        if kept.len() < MIN_FDS {
            return Ok(None);
        }
        let params = CloneParams {
            shares: HELPER_CLONE_FLAGS | share::MEMORY,
            exit_signal: libc::SIGCHLD as u32,
            ..CloneParams::default()
        };
        let process = match helper.spawn(params) {
            Err(error) if error.errno() == Some(libc::EAGAIN) => {
                tracing::warn!("pids.max has no room for the process that defers closes");
                return Ok(None);
            }
            process => process?,
        };
        let scratch = store.scratch;
        let (own_end, socket) = make_mailbox(Recipient { helper, scratch })?;
        kept.push(own_end);
        kept.sort_unstable();
        let (mut list, mut next) = (List::new(), 0);
        for fd in kept.into_iter().chain([u32::MAX]) {
            if next < fd {
                list.call("close fds", libc::SYS_close_range, args![next, fd - 1, 0]);
            }
            next = fd.saturating_add(1);
        }
        Vessel::add_clear_pdeathsig(&mut list);
        process.run_long(list)?;
        process.execute(|_| {
            let mut list = List::new();
            let byte = list.room(1);
            list.attempt("wait", libc::SYS_read, args![own_end, byte, 1]);
            list.call("exit", libc::SYS_exit_group, args![0]);
            list
        })?;
        let socket = Some(socket);
        Ok(Some(Self { process, socket }))
    }
}

impl Drop for DeferredClose {
    fn drop(&mut self) {
        self.socket = None;
        // A further migration would take it for a child of the proxy that stays.
        if !process::pidfd_wait(self.process.pidfd(), EXIT_LIMIT) {
            let pid = self.process.pid();
            tracing::warn!(pid, "the homefs client is slow to close files");
        }
    }
}
