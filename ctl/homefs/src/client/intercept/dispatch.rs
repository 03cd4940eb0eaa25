// SPDX-License-Identifier: GPL-2.0
//! Receives the intercepted system calls, and passes each to its handler.

use crate::client::intercept::datagrams;
use crate::client::intercept::job;
use crate::client::intercept::landlock::Access;
use crate::client::intercept::spawn;
use crate::client::intercept::Interceptor;
use crate::protocol::SocketRequest;
use pmig_sys::seccomp::Listener;
use pmig_sys::seccomp::Notification;
use pmig_sys::seccomp::Verdict;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::sync::Arc;

impl Interceptor {
    /// Serves the listener of a filter. A restore that starts over has a new one.
    pub(in crate::client) fn listen(self: &Arc<Self>, listener: OwnedFd) {
        let own = self.clone();
        let serve = move || {
            let listener = Arc::new(Listener::new(listener)?);
            // A signal interrupts a call until it is received, so this thread does nothing else.
            let ((sender, calls), shared) = (mpsc::channel(), listener.clone());
            spawn(move || {
                for call in calls {
                    // These are frequent, and a thread would cost more than they do.
                    if datagrams::is_local_send(&call) {
                        drop(shared.answer(&call, Verdict::Continue));
                        continue;
                    }
                    let (own, listener) = (own.clone(), shared.clone());
                    // The answer fails only if the task has been killed.
                    spawn(move || drop(listener.answer(&call, own.judge(&listener, &call))));
                }
            });
            while let Some(call) = listener.receive()? {
                sender.send(call).map_err(io::Error::other)?;
            }
            Ok(())
        };
        let own = self.clone();
        spawn(move || own.report("connect() and listen() fail", serve()));
    }

    fn judge(&self, listener: &Listener, call: &Notification) -> Verdict {
        let judge = || {
            // The order of the commit may be unread. Before it, the calls are those of the restore.
            let is_committed = self.is_committed.load(Ordering::Acquire)
                || self.ask(|client, sender| sender.send(client.origin.is_some()).unwrap_or(()))?;
            match call.call {
                libc::SYS_flock => self.flock(listener, call),
                libc::SYS_landlock_restrict_self => {
                    self.note_domain(call.tid);
                    Ok(Verdict::Continue)
                }
                _ if !is_committed => Ok(Verdict::Continue),
                libc::SYS_connect => self.connect(listener, call),
                libc::SYS_sendto | libc::SYS_sendmsg | libc::SYS_sendmmsg => self.send(call),
                libc::SYS_listen => self.note_listen(call).map(|()| Verdict::Continue),
                // Its requests would pass by the filter. Programs expect this of older kernels and of containers.
                libc::SYS_io_uring_setup => Ok(Verdict::Failed(libc::ENOSYS)),
                libc::SYS_inotify_add_watch => self.add_watch(call),
                libc::SYS_fanotify_init => Ok(self.deny_watch("fanotify_init", libc::ENOSYS)),
                libc::SYS_syncfs => self.syncfs(call),
                libc::SYS_sync => self.sync(call),
                _ => self.kill(call),
            }
        };
        judge().unwrap_or_else(|error| match error.raw_os_error() {
            Some(number) => Verdict::Failed(number),
            // As with `kernel.yama.ptrace_scope=3`. Failing would also end the connections to other hosts.
            None => {
                self.report(
                    "connections to this host and locks on directories may not reach the home node",
                    Err(error),
                );
                Verdict::Continue
            }
        })
    }

    fn kill(&self, call: &Notification) -> io::Result<Verdict> {
        let (pid, signal) = (call.arguments[0] as i32, call.arguments[1] as i32);
        if self.job.is_local_signal(call.tid, pid)? {
            return Ok(Verdict::Continue);
        }
        self.ensure_allowed(call.tid, Access::Signal)?;
        let user = job::user_of(call.tid)?;
        Ok(
            match self.call(call.tid, SocketRequest::Kill { pid, signal, user })? {
                Some(_) => Verdict::Done,
                // A process of this host that has the PID is a stranger.
                None => Verdict::Failed(libc::ESRCH),
            },
        )
    }
}
