// SPDX-License-Identifier: GPL-2.0
//! A process that only waits, and lends the module its credentials or its mm.

use crate::abi::NO_CONTAINER;
use crate::spawn;
use pmig_sys::setns;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use std::io;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;

/// It runs the vessel program as the init of a deputy container does. Only root can read that, so the owner of a user namespace
/// that it has entered cannot ptrace it (`would_dump()`, fs/exec.c). It is killed on drop, and exits with the agent.
#[derive(Debug)]
pub struct IdleProcess {
    child: Child,
    _socket: UnixStream,
}

impl IdleProcess {
    /// Starts it, after `configure` has seen the command.
    pub fn start(configure: impl FnOnce(&mut Command)) -> io::Result<Self> {
        let (mut socket, other) = UnixStream::pair()?;
        socket.write_all(&[NO_CONTAINER])?;
        let mut command = spawn::command(spawn::program()?);
        command
            .env(DEPUTY_VARIABLE, "0")
            .stdin(OwnedFd::from(other));
        configure(command.stdout(Stdio::null()).stderr(Stdio::null()));
        let child = setns::outside(|| spawn::unless_busy(|| command.spawn()))?;
        Ok(Self {
            child,
            _socket: socket,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for IdleProcess {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            tracing::warn!(%error, "cannot reap an idle process");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn it_exits_when_the_agent_dies() -> io::Result<()> {
        let mut idle = IdleProcess::start(|_| ())?;
        idle._socket.shutdown(std::net::Shutdown::Both)?;
        assert_eq!(idle.child.wait()?.code(), Some(255));
        Ok(())
    }
}
