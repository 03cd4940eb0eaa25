// SPDX-License-Identifier: GPL-2.0
//! The output of a program under `srun`. That is a pair of pipes, and Slurm truncates their files at a requeue. So the
//! program writes to files beside its checkpoints, and each allocation passes them on from their beginning.

use pmig_sys::gone::UnlessGone;
use std::fs::File;
use std::io;
use std::io::Seek;
use std::io::SeekFrom;
use std::io::Write;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

#[derive(Debug)]
pub(super) struct Spool {
    /// The files for standard output and error, and how much of each has been passed on.
    files: [(PathBuf, u64); 2],
}

impl Spool {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            files: [".pmig-stdout", ".pmig-stderr"].map(|name| (directory.join(name), 0)),
        }
    }

    /// Begins the files for a new program.
    pub(super) fn give(&self, command: &mut Command) -> io::Result<()> {
        let [(output, _), (errors, _)] = &self.files;
        command
            .stdout(File::create(output)?)
            .stderr(File::create(errors)?);
        Ok(())
    }

    /// Passes on what is new.
    pub(super) fn forward(&mut self) -> io::Result<()> {
        let streams: [&mut dyn Write; 2] = [&mut io::stdout(), &mut io::stderr()];
        for ((path, offset), to) in self.files.iter_mut().zip(streams) {
            if let Some(mut file) = File::open(path).unless_gone()? {
                file.seek(SeekFrom::Start(*offset))?;
                *offset += io::copy(&mut file, to)?;
                to.flush()?;
            }
        }
        Ok(())
    }
}
