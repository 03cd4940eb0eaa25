// SPDX-License-Identifier: GPL-2.0

//! `pmigctl relay`, which another host starts by ssh.

use super::Context;
use crate::agent::Client;
use crate::cli::ExitStatus;
use crate::transport::RELAYS;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::thread;

/// Passes all between its standard streams and the agent, until that ends the connection.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    // sudo does not pass it on.
    let client = std::env::var("SSH_CLIENT").unwrap_or_default();
    let from = client.split_whitespace().next().unwrap_or("ssh");
    let mut agent = Client::connect(&context.socket)?.relay(from)?;
    // Without the buffer, which waits for ends of lines.
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    out.write_all(&[RELAYS])?;
    let mut inwards = agent.try_clone()?;
    thread::spawn(move || {
        pass(&mut io::stdin(), &mut inwards).and(inwards.shutdown(Shutdown::Both))
    });
    pass(&mut agent, &mut out)?;
    Ok(ExitStatus::Success)
}

/// With their types hidden `io::copy` does not splice, which would keep a pipe locked while it waits for a socket (fs/splice.c).
fn pass(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<()> {
    io::copy(from, to).map(drop)
}
