// SPDX-License-Identifier: GPL-2.0

//! Connections to `user@host`: ssh runs `pmigctl relay` there, which relays them to that host's agent. Neither a
//! cluster nor an open port is needed. Sending a process amounts to running any program, so the user must be root or
//! use sudo.

use crate::transport::address::PeerAddress;
use crate::transport::unix::UnixConnection;
use crate::transport::Caller;
use crate::transport::ConnectError;
use crate::transport::Connection;
use crate::transport::Transport;
use crate::trust::join::JoinReply;
use crate::trust::join::JoinRequest;
use pmig_proto::printable;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::command;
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

/// The subcommand that runs at the remote end.
pub const RELAY_VERB: &str = "relay";

/// The byte that the relay sends once it has reached its agent.
pub const RELAYS: u8 = 1;

/// The time allowed for the login, on top of the connect timeout.
const LOGIN: Duration = Duration::from_secs(30);

/// How long to wait for ssh's error output, and how many bytes of it to read.
const STDERR_LIMIT: (Duration, u64) = (Duration::from_secs(5), 4096);

/// Runs the local ssh client.
#[derive(Clone, Debug)]
pub struct Ssh {
    /// The socket for connection sharing (`ControlPath` of ssh_config(5)).
    control: PathBuf,
}

impl Ssh {
    /// Keeps the control sockets beside the agent's `socket`.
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

    /// Returns a command that runs `pmigctl` as root on `host`. `arguments` must be shell-quoted.
    pub fn pmigctl(&self, options: &[&str], host: &str, arguments: &str) -> Command {
        let is_root = host.split_once('@').is_none_or(|(user, _)| user == "root");
        let sudo = if is_root { "" } else { "sudo -n " };
        let mut command = self.command(options, host);
        command.arg(format!("{sudo}pmigctl {arguments}"));
        command
    }

    /// If `peer` is reached over ssh, opens a master connection with the caller's keys and terminal, which the agent
    /// lacks. The agent can share it until it has been idle for a minute, and needs root's own key after that.
    pub fn log_in(&self, peer: &PeerAddress) -> Result<(), Failure> {
        // The agent refuses ssh for unprivileged users.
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
        let mut child = command::spawn(&mut command)?;
        drop(command);
        let (sender, receiver) = channel();
        thread::Builder::new().name("ssh".into()).spawn(move || {
            let mut text = String::new();
            if let Some(errors) = child.stderr.take() {
                // Only for the error message, which nobody waits for once the connection is established.
                let _ = errors.take(STDERR_LIMIT.1).read_to_string(&mut text);
                let _ = sender.send(text);
            }
            child.wait()
        })?;
        let mut word = [0];
        own.set_read_timeout(Some(limit))?;
        match own.read_exact(&mut word) {
            Ok(()) if word == [RELAYS] => Ok(own),
            Ok(()) => Err(io::Error::other("the remote shell prints output at login")),
            Err(_) => {
                let text = receiver.recv_timeout(STDERR_LIMIT.0);
                Err(io::Error::other(printable(
                    text.as_deref().unwrap_or("no answer").trim(),
                )))
            }
        }
    }
}

/// A transport that reaches `user@host` over ssh.
#[derive(Debug)]
pub struct SshTransport {
    /// The ssh client.
    pub ssh: Ssh,
    /// The transport for other hosts and for incoming connections.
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
