// SPDX-License-Identifier: GPL-2.0

//! `pmigctl relay`, which another host starts over ssh.

use crate::cmd::context::Context;
use pmig_agent::client::Client;
use pmig_net::transport::ssh::RELAYS;
use pmig_proto::ExitStatus;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::thread;

/// Relays between stdin/stdout and the local agent until the agent closes the connection.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    // Unset under sudo.
    let client = std::env::var("SSH_CLIENT").unwrap_or_default();
    let from = client.split_whitespace().next().unwrap_or("ssh");
    let mut agent = Client::connect(&context.socket)?.relay(from)?;
    // Bypass the line buffering of stdout.
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    out.write_all(&[RELAYS])?;
    let mut inwards = agent.try_clone()?;
    thread::spawn(move || {
        pass(&mut io::stdin(), &mut inwards).and(inwards.shutdown(Shutdown::Both))
    });
    pass(&mut agent, &mut out)?;
    Ok(ExitStatus::Success)
}

/// Copies through trait objects, so that `io::copy` does not use `splice`, which would keep the pipe locked while it
/// blocks on the socket (fs/splice.c).
fn pass(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<()> {
    io::copy(from, to).map(drop)
}
