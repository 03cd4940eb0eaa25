// SPDX-License-Identifier: GPL-2.0
//! Captures the data queued in pipes and FIFOs, without consuming it.

use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::pipe::FifoBytes;
use pmig_image::pipe::PipeBytes;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;

/// Bytes per record; stays below the payload limit.
const PIECE: usize = 32 * 1024;

/// Copies the data queued in the pipes of frozen processes into the tree, without consuming it.
pub fn contents(tree: &mut Tree) -> Result<(), CaptureError> {
    // One read end for each pipe. The data of a pipe without one can never be read, so it is dropped.
    let mut readers: BTreeMap<u64, (u32, u32)> = BTreeMap::new();
    let uses = LazyCell::new(|| tree.uses());
    for of in &tree.files {
        let is_reader = of.kind() == FileKind::Pipe && of.has(open::READ);
        if let Some(holder) = uses.descriptors(of.id()).first().filter(|_| is_reader) {
            readers.entry(of.file.inode.get()).or_insert(holder.name());
        }
    }
    let mut all = Vec::new();
    for (inode, name) in readers {
        let (_, fd) = name;
        let what = format!("duplicate file descriptor {fd}");
        let pipe = process::copy_descriptor(name).map_err(io(what))?;
        for bytes in copy(inode, pipe.as_fd())? {
            all.push(PipeBytes { inode, bytes });
        }
    }
    tree.pipe_data = all;
    named(tree)
}

/// Copies the data queued in FIFOs, including those without a reader, since one may open them later.
fn named(tree: &mut Tree) -> Result<(), CaptureError> {
    let mut all = Vec::new();
    {
        let uses = LazyCell::new(|| tree.uses());
        for group in tree.made() {
            let Some(first) = group.first().filter(|of| of.kind() == FileKind::Fifo) else {
                continue;
            };
            let what = || format!("reopen {}", first.display());
            let holders = group.iter().flat_map(|of| {
                let all = uses.descriptors(of.id()).iter();
                all.map(|holder| (of.has(open::READ), holder.name()))
            });
            // Prefer an existing reader: writers would notice a new one.
            let Some((is_reader, (tid, fd))) = holders.max_by_key(|(reader, _)| *reader) else {
                continue;
            };
            let pipe: OwnedFd = if is_reader {
                process::copy_descriptor((tid, fd)).map_err(io(what()))?
            } else {
                OpenOptions::new()
                    .read(true)
                    .custom_flags(libc::O_NONBLOCK)
                    .open(procfs::path::fd(tid, fd))
                    .map_err(io(what()))?
                    .into()
            };
            // All open files of a pipe have the same capacity.
            for bytes in copy(first.file.inode.get(), pipe.as_fd())? {
                let file = first.id();
                all.push(FifoBytes { file, bytes });
            }
        }
    }
    tree.fifo_data = all;
    Ok(())
}

/// Copies the data queued in one pipe; packet by packet in packet mode.
fn copy(inode: u64, pipe: BorrowedFd<'_>) -> Result<Vec<Vec<u8>>, CaptureError> {
    let mut all = Vec::new();
    let what = || format!("read the pipe {inode} without consuming it");
    let waiting = file::pipe_queued_bytes(pipe).map_err(io(what()))?;
    if waiting == 0 {
        return Ok(all);
    }
    let size = file::pipe_size(pipe).map_err(io(what()))?;
    let (reader, writer) = file::pipe().map_err(io(what()))?;
    // `tee` duplicates buffers, so the copy needs as many as the pipe has.
    file::set_pipe_size(writer.as_fd(), size).map_err(io(what()))?;
    let most = usize::try_from(waiting).unwrap_or(usize::MAX);
    let copied = file::tee(pipe, writer.as_fd(), most).map_err(io(what()))?;
    if copied != most {
        let text = format!("only {copied} of {most} bytes of the pipe {inode} could be read");
        return Err(CaptureError::Lost(text));
    }
    let mut left = copied;
    let mut buffer = vec![0; PIECE];
    while left > 0 {
        // In packet mode each read gives one packet, and a packet is no longer than a page.
        let count = file::read(reader.as_fd(), &mut buffer).map_err(io(what()))?;
        let bytes = buffer.get(..count).unwrap_or_default().to_vec();
        if bytes.is_empty() {
            break;
        }
        left = left.saturating_sub(count);
        all.push(bytes);
    }
    Ok(all)
}
