// SPDX-License-Identifier: GPL-2.0
//! Starts the proxy before the freeze, and gives it its channels once the processes are its children.

use crate::engine::fd_passing::give;
use crate::engine::fd_passing::make_mailbox;
use crate::engine::fd_passing::Recipient;
use crate::engine::fdstore::ProxyChannels;
use crate::engine::needs::Needs;
use linux_raw_sys::ioctl::TIOCSCTTY;
use pmig_host::error::VesselError;
use pmig_host::view;
use pmig_relay::mailbox;
use pmig_relay::poll;
use pmig_relay::program;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::terminal;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use pmig_wire::record::Kind;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

/// How long the proxy may take to start.
const START_LIMIT: Duration = Duration::from_secs(30);

/// The master of the proxy's controlling terminal, until it becomes a channel.
#[derive(Debug, Default)]
pub struct ProxyTerminal(pub(crate) Option<OwnedFd>);

impl ProxyTerminal {
    /// Gives the future proxy its controlling terminal, if the processes inherit one.
    pub fn open(first: &Vessel, needs: &Needs) -> Result<Self, VesselError> {
        if needs.proxy.is_none_or(|proxy| !proxy.has_terminal) {
            return Ok(Self(None));
        }
        // They stay open, so that the next one has another index.
        let mut needed = Vec::new();
        loop {
            let (fd, master) = open_master(first)?;
            let index = terminal::index(master.as_fd());
            let index = index.map_err(VesselError::agent("read the index of a terminal"))?;
            let is_free = !needs.ptys.contains(&index);
            let mut list = List::new();
            if is_free {
                let what = "take the controlling terminal";
                list.call(what, libc::SYS_ioctl, args![fd, TIOCSCTTY, 0]);
            }
            list.call("close a terminal", libc::SYS_close, args![fd]);
            first.run(&list)?;
            match is_free {
                true => return Ok(Self(Some(master))),
                false => needed.push(master),
            }
        }
    }
}

/// Opens a pty master in the devpts instance that the processes see. Returns the fd of `vessel`, and a copy.
pub(crate) fn open_master(vessel: &Vessel) -> Result<(u32, OwnedFd), VesselError> {
    const WHAT: &str = "open a pseudo terminal";
    let mut list = List::new();
    let path = list.path(b"/dev/ptmx");
    let how = libc::O_RDWR | libc::O_NOCTTY | libc::O_NONBLOCK;
    let opened = list.call(WHAT, libc::SYS_openat, args![libc::AT_FDCWD, path, how, 0]);
    let fd = vessel.run(&list)?.of(opened) as u32;
    let master = process::copy_descriptor((vessel.pid(), fd));
    Ok((fd, master.map_err(VesselError::agent(WHAT))?))
}

/// The parent of the restore helper, and after its exit of the processes.
#[derive(Debug)]
pub struct Proxy {
    /// It executes no lists any more.
    pub process: Vessel,
    /// The agent's end of its mailbox.
    pub mailbox: OwnedFd,
}

impl Proxy {
    /// Moves the `first` vessel to `cgroup`, and has it execute the proxy. That ends if this is dropped before [`Self::set_up`].
    pub fn execute(first: Vessel, cgroup: Option<&Path>) -> Result<Self, VesselError> {
        let pid = first.pid();
        if let Some(cgroup) = cgroup {
            let members = view::on_host(&cgroup.join("cgroup.procs"));
            fs::write(members, pid.to_string()).map_err(VesselError::agent("move the proxy"))?;
        }
        // It is small, and the processes would lose their ties with it.
        let score = fs::write(procfs::path::of(pid, "oom_score_adj"), "-1000");
        score.map_err(VesselError::agent("protect the proxy"))?;
        let what = "become a subreaper";
        first.call(
            what,
            libc::SYS_prctl,
            args![libc::PR_SET_CHILD_SUBREAPER, 1],
        )?;
        let recipient = Recipient {
            helper: &first,
            scratch: Needs::default().scratch(),
        };
        let (own_end, mailbox) = make_mailbox(recipient)?;
        let program = program::open().map_err(VesselError::agent("open pmig-relay"))?;
        let program = give(recipient, (mailbox.as_fd(), own_end), &[program])?.pop();
        let program = program.ok_or(VesselError::Incomplete(Kind::Ties))?;
        let mut list = List::new();
        let name = list.path(b"pmig-proxy");
        let variable = list.path(format!("{DEPUTY_VARIABLE}={own_end}").as_bytes());
        let (none, arguments, environment) =
            (list.path(b""), list.words(&[0, 0]), list.words(&[0, 0]));
        let what = "keep the mailbox";
        list.attempt(what, libc::SYS_fcntl, args![own_end, libc::F_SETFD, 0]);
        let call = args![program, none, arguments, environment, libc::AT_EMPTY_PATH];
        list.attempt("execute the proxy", libc::SYS_execveat, call);
        list.call("exit", libc::SYS_exit_group, args![1]);
        first.execute(|address| {
            for (vector, string) in [(arguments, name), (environment, variable)] {
                list.set_word(vector, 0, list.address_of(string, address));
            }
            list
        })?;
        Ok(Self {
            process: first,
            mailbox,
        })
    }

    /// Sends the proxy its channels. The process groups must exist.
    pub fn set_up(&self, channels: ProxyChannels, needs: &Needs) -> Result<(), VesselError> {
        self.process.relax_limits(needs.limit())?;
        let files = [&self.mailbox].into_iter().chain(&channels.files);
        let files = Vec::from_iter(files.map(AsFd::as_fd));
        mailbox::send(self.mailbox.as_fd(), &channels.setup, &files)
            .map_err(VesselError::agent("set up the proxy"))
    }

    /// Waits until the proxy has taken its channels.
    pub fn wait(&self) -> Result<(), VesselError> {
        let waited = poll::wait(&[self.mailbox.as_fd(), self.process.pidfd()], START_LIMIT);
        waited.map_err(VesselError::agent("wait for the proxy"))?;
        match mailbox::next_sign(self.mailbox.as_fd()) {
            Some(mailbox::STARTED) => Ok(()),
            _ => Err(VesselError::agent("start the proxy")(
                io::ErrorKind::UnexpectedEof.into(),
            )),
        }
    }
}
