// SPDX-License-Identifier: GPL-2.0
//! Streams an image or a root file system from a command on the source to a command on the destination.

use crate::container::baseline::Baseline;
use crate::container::baseline::PendingBaseline;
use pmig_sys::command::Helper;
use std::io;
use std::io::Read;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

/// Bytes per reply.
pub(crate) const CHUNK: u64 = 4 << 20;

/// Returns the next bytes that the source sends; none at their end.
pub type Stream<'a> = &'a mut dyn FnMut() -> io::Result<Vec<u8>>;

/// What the destination creates a container from.
pub struct Parts<'a> {
    /// [`Departure::archive`](crate::runtime::Departure::archive) of the source.
    pub archive: &'a [u8],
    /// Its log, if the archive says so, and then its image or root file system.
    pub stream: Option<Stream<'a>>,
    /// The role and the staging directory of each managed item. The adapter renames it into place.
    pub staged: &'a [(String, PathBuf)],
}

impl std::fmt::Debug for Parts<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Parts").finish_non_exhaustive()
    }
}

impl Parts<'_> {
    pub(crate) fn reborrow(&mut self) -> Parts<'_> {
        let stream = self.stream.as_mut().map(|own| &mut **own as Stream<'_>);
        Parts {
            archive: self.archive,
            staged: self.staged,
            stream,
        }
    }
}

/// The command on the source.
#[derive(Debug)]
pub(crate) struct Sender {
    command: Helper,
    /// Set if it is tar(1) with a root file system.
    pub(crate) baseline: Option<PendingBaseline>,
}

impl Sender {
    pub(crate) fn start(command: &mut Command, name: &'static str) -> io::Result<Self> {
        let command = Helper::start(command.stdin(Stdio::null()).stdout(Stdio::piped()), name)?;
        Ok(Self {
            command,
            baseline: None,
        })
    }

    /// Returns its next bytes; none at their end.
    pub(crate) fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(output) = &mut self.command.child.stdout {
            output.take(CHUNK).read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    }

    /// Fails unless all was sent. Returns what that was, for a root file system.
    pub(crate) fn finish(mut self) -> io::Result<Option<Baseline>> {
        // tar exits with 1 if files have changed meanwhile.
        self.command.finish(self.baseline.is_some().into())?;
        self.baseline.map(PendingBaseline::complete).transpose()
    }
}

/// Writes all of `stream` to the stdin of `command`. Returns its warnings.
pub(crate) fn receive(
    command: &mut Command,
    name: &'static str,
    stream: Stream<'_>,
) -> io::Result<String> {
    let mut command = Helper::start(command.stdin(Stdio::piped()).stdout(Stdio::null()), name)?;
    let mut input = command
        .child
        .stdin
        .take()
        .ok_or(io::ErrorKind::BrokenPipe)?;
    let mut written = Ok(());
    while written.is_ok() {
        let bytes = stream()?;
        if bytes.is_empty() {
            break;
        }
        written = input.write_all(&bytes);
    }
    drop(input);
    command
        .finish(0)
        .and_then(|warnings| written.map(|()| warnings))
}
