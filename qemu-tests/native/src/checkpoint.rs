// SPDX-License-Identifier: GPL-2.0
//! Codes data as the memory of a checkpoint.

use anyhow::Result;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::format::Extents;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::WINDOW;
use pmig_checkpoint::reader::Checkpoint;
use pmig_checkpoint::writer::Writer;
use pmig_proto::MigrationId;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;

/// As large as the agent's smallest.
const CACHE_BYTES: u64 = 4 << 20;

/// Returns standard output without its line buffer.
pub(crate) fn output() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// Writes a checkpoint of standard input.
pub(crate) fn write() -> Result<()> {
    let mut writer = Writer::new(Box::new(output()?), MigrationId::HIDDEN, None, CACHE_BYTES)?;
    let (mut window, mut end) = (Vec::new(), 0);
    while io::stdin().take(WINDOW).read_to_end(&mut window)? != 0 {
        writer.put(Object::memory(1), end, &window)?;
        end += window.len() as u64;
        window.clear();
    }
    let description = Description {
        extents: Extents::from([(Object::memory(1), Vec::from_iter(Some(0..end)))]),
        ..Description::default()
    };
    Ok(writer.finish(&description).map(drop)?)
}

/// Prints what [`write`] has read, in the steps of a restore.
pub(crate) fn read(path: &str) -> Result<()> {
    let (checkpoint, mut output) = (Checkpoint::open(vec![File::open(path)?])?, output()?);
    for extent in checkpoint.extents(Object::memory(1)) {
        for start in extent.clone().step_by(WINDOW as usize) {
            output.write_all(
                &checkpoint.read(Object::memory(1), &(start..extent.end.min(start + WINDOW)))?,
            )?;
        }
    }
    Ok(())
}
