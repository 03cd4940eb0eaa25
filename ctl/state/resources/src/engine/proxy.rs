// SPDX-License-Identifier: GPL-2.0
//! Has the restore helper execute the proxy instead of exiting.

use pmig_host::error::VesselError;
use pmig_host::view;
use pmig_relay::mailbox;
use pmig_relay::poll;
use pmig_relay::program::LAST_FD_VARIABLE;
use pmig_sys::procfs;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

/// How long the proxy may take to start.
const START_LIMIT: Duration = Duration::from_secs(30);

/// What the restore helper has for its life as the proxy.
#[derive(Debug)]
pub struct PendingProxy {
    /// The agent's end of the mailbox.
    pub(crate) mailbox: OwnedFd,
    /// The restore helper's fds of its own end, of the program, and of the controlling terminal.
    pub(crate) own_end: u32,
    pub(crate) program: u32,
    pub(crate) terminal: Option<u32>,
}

/// A proxy that runs.
#[derive(Debug)]
pub struct StartedProxy {
    /// Its PID on this host.
    pub pid: u32,
    /// The agent's end of its mailbox.
    pub mailbox: OwnedFd,
}

impl PendingProxy {
    /// Has the restore helper execute the proxy, after it has moved to `cgroup`. It closes the fds `deferred` after the thaw.
    pub fn start(
        &self,
        helper: &Vessel,
        cgroup: Option<&Path>,
        deferred: &[u32],
    ) -> Result<(), VesselError> {
        let pid = helper.pid();
        if let Some(cgroup) = cgroup {
            let members = view::on_host(&cgroup.join("cgroup.procs"));
            fs::write(members, pid.to_string()).map_err(VesselError::agent("move the proxy"))?;
        }
        // It is small, and the processes would lose their ties with it.
        let score = fs::write(procfs::path::of(pid, "oom_score_adj"), "-1000");
        score.map_err(VesselError::agent("protect the proxy"))?;
        let mut list = List::new();
        let arguments = args![0, u32::MAX, libc::CLOSE_RANGE_CLOEXEC];
        list.call("set FD_CLOEXEC", libc::SYS_close_range, arguments);
        for fd in deferred {
            list.call(
                "clear FD_CLOEXEC",
                libc::SYS_fcntl,
                args![*fd, libc::F_SETFD, 0],
            );
        }
        helper.run_long(list)?;
        let mut list = List::new();
        let last = deferred.iter().max().unwrap_or(&0);
        let last = list.path(format!("{LAST_FD_VARIABLE}={last}").as_bytes());
        let name = list.path(b"pmig-proxy");
        let variable = list.path(format!("{DEPUTY_VARIABLE}={}", self.own_end).as_bytes());
        let (none, arguments, environment) =
            (list.path(b""), list.words(&[0, 0]), list.words(&[0, 0, 0]));
        list.attempt(
            "keep the mailbox",
            libc::SYS_fcntl,
            args![self.own_end, libc::F_SETFD, 0],
        );
        let call = args![
            self.program,
            none,
            arguments,
            environment,
            libc::AT_EMPTY_PATH
        ];
        list.attempt("execute the proxy", libc::SYS_execveat, call);
        list.call("exit", libc::SYS_exit_group, args![1]);
        helper.execute(|address| {
            for (vector, offset, string) in [
                (arguments, 0, name),
                (environment, 0, variable),
                (environment, 8, last),
            ] {
                list.set_word(vector, offset, list.address_of(string, address));
            }
            list
        })
    }

    /// Waits until the proxy has started, and has closed the files of the processes that are not deferred.
    pub fn wait(&self, helper: &Vessel) -> Result<(), VesselError> {
        let waited = poll::wait(&[self.mailbox.as_fd(), helper.pidfd()], START_LIMIT);
        waited.map_err(VesselError::agent("wait for the proxy"))?;
        match mailbox::next_sign(self.mailbox.as_fd()) {
            Some(mailbox::STARTED) => Ok(()),
            _ => Err(VesselError::agent("start the proxy")(
                io::ErrorKind::UnexpectedEof.into(),
            )),
        }
    }

    /// Returns the proxy that [`Self::start`] has made of `helper`.
    pub fn started(self, helper: &Vessel) -> StartedProxy {
        StartedProxy {
            pid: helper.pid(),
            mailbox: self.mailbox,
        }
    }
}
