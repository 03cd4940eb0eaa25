// SPDX-License-Identifier: GPL-2.0

//! Connections to `user@host`: ssh starts `pmigctl relay` there, which passes them on to that host's agent. Neither a cluster nor an open
//! port is needed. Whoever may send processes may start any program, so the user is root, or becomes it by sudo.

use super::Caller;
use super::ConnectError;
use super::Connection;
use super::PeerAddress;
use super::Transport;
use super::UnixConnection;
use crate::host::view;
use crate::proto::printable;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::trust::JoinReply;
use crate::trust::JoinRequest;
use std::io;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::sync::mpsc::channel;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// The verb of `pmigctl` at the other end.
pub(crate) const RELAY_VERB: &str = "relay";

/// What that says when it has reached its agent.
pub(crate) const RELAYS: u8 = 1;

/// How much longer a login may take than a connection.
const LOGIN: Duration = Duration::from_secs(30);

/// How long ssh may take to say why it has failed, and how much of that is heard, bytes.
const LAST_WORDS: (Duration, u64) = (Duration::from_secs(5), 4096);

/// The ssh of this host.
#[derive(Clone, Debug)]
pub struct Ssh {
    /// Where logins are shared (`ControlPath` of ssh_config(5)).
    control: PathBuf,
}

impl Ssh {
    /// That of the agent at `socket`.
    pub fn of(socket: &Path) -> Self {
        Self {
            control: socket.with_file_name("ssh-%C"),
        }
    }

    fn command(&self, options: &[&str], host: &str) -> Command {
        let mut command = Command::new("ssh");
        command.arg("-S").arg(&self.control);
        command.args(["-T", "-oConnectTimeout=15", "-oServerAliveInterval=5"]);
        command.args(options).args(["--", host]);
        command
    }

    /// What runs `pmigctl` as root on `host`. `arguments` are quoted for a shell.
    pub fn pmigctl(&self, options: &[&str], host: &str, arguments: &str) -> Command {
        let is_root = host.split_once('@').is_none_or(|(user, _)| user == "root");
        let sudo = if is_root { "" } else { "sudo -n " };
        let mut command = self.command(options, host);
        command.arg(format!("{sudo}pmigctl {arguments}"));
        command
    }

    /// Logs in, if `peer` is reached by ssh, with the caller's keys and terminal: the agent has neither. It can use this login until that
    /// has been idle for a minute, and needs a key of root's afterwards.
    pub fn log_in(&self, peer: &PeerAddress) -> Result<(), Failure> {
        // The agent refuses others.
        if !peer.is_by_ssh() || !nix::unistd::geteuid().is_root() {
            return Ok(());
        }
        let mut command = self.command(
            &["-n", "-oControlMaster=auto", "-oControlPersist=60"],
            &peer.host,
        );
        let text = match command.arg("true").stdout(Stdio::null()).status() {
            Ok(status) if status.success() => return Ok(()),
            Ok(_) => format!("ssh cannot log in as {peer}"),
            Err(error) => format!("ssh cannot be started: {error}"),
        };
        Err(Failure::new(FailureCode::CannotConnect, text))
    }

    fn connect(&self, host: &str, limit: Duration) -> io::Result<UnixStream> {
        let (mut own, theirs) = UnixStream::pair()?;
        let mut command =
            self.pmigctl(&["-oBatchMode=yes", "-oControlMaster=no"], host, RELAY_VERB);
        command.stdin(OwnedFd::from(theirs.try_clone()?));
        command.stdout(OwnedFd::from(theirs)).stderr(Stdio::piped());
        let mut child = view::outside(move || command.spawn())?;
        let (teller, told) = channel();
        thread::Builder::new().name("ssh".into()).spawn(move || {
            let mut text = String::new();
            if let Some(errors) = child.stderr.take() {
                // Only for a message, which nobody waits for if the connection came about.
                let _ = errors.take(LAST_WORDS.1).read_to_string(&mut text);
                let _ = teller.send(text);
            }
            child.wait()
        })?;
        let mut word = [0];
        own.set_read_timeout(Some(limit))?;
        match own.read_exact(&mut word) {
            Ok(()) if word == [RELAYS] => Ok(own),
            Ok(()) => Err(io::Error::other(
                "the shell there prints something at login",
            )),
            Err(_) => {
                let text = told.recv_timeout(LAST_WORDS.0);
                Err(io::Error::other(printable(
                    text.as_deref().unwrap_or("no answer").trim(),
                )))
            }
        }
    }
}

/// Reaches `user@host` by ssh.
#[derive(Debug)]
pub struct SshTransport {
    /// By this one.
    pub ssh: Ssh,
    /// How other hosts are reached, and callers are known.
    pub others: Arc<dyn Transport>,
}

impl Transport for SshTransport {
    fn connect(
        &self,
        peer: &PeerAddress,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, ConnectError> {
        if !peer.is_by_ssh() {
            return self.others.connect(peer, timeout);
        }
        match self.ssh.connect(&peer.host, timeout + LOGIN) {
            Ok(stream) => Ok(Box::new(UnixConnection {
                stream,
                peer: peer.host.clone(),
            })),
            Err(source) => Err(ConnectError::Unreachable {
                peer: peer.clone(),
                source,
            }),
        }
    }

    fn receive(&self, connection: &mut dyn Connection) -> Result<Caller, Failure> {
        self.others.receive(connection)
    }

    fn accept(&self, connection: &mut Box<dyn Connection>) -> Result<Caller, Failure> {
        self.others.accept(connection)
    }

    fn admit(&self, wanted: &JoinRequest, caller: &Caller) -> Result<JoinReply, Failure> {
        self.others.admit(wanted, caller)
    }

    fn revoked(&self) -> Vec<u8> {
        self.others.revoked()
    }

    fn learn(&self, revoked: &[u8]) {
        self.others.learn(revoked);
    }
}
