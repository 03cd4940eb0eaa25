// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for pipes and FIFOs.

use crate::engine::prelude::*;
use crate::pipe;
use crate::pipe::created_fifos::CreatedFifos;
use crate::pipe::fifo;
use pmig_image::limits::MAX_PIPE_BYTES;
use pmig_image::pipe::FifoBytes;
use pmig_image::pipe::PipeBytes;
use pmig_image::records::parse;
use pmig_wire::file::PipeData;
use pmig_wire::ghost_files::FifoData;
use std::collections::HashSet;
use zerocopy::little_endian::U64;

pub(crate) struct PipeResource;

impl Resource for PipeResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::PipeData, Kind::FifoData],
            decode,
            encode,
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        // `GhostFilesResource` checks the owner of a FIFO.
        let pipes = tree
            .files
            .iter()
            .filter(|of| matches!(of.kind(), FileKind::Pipe | FileKind::Fifo));
        found
            .quotas
            .sysctl("fs/pipe-max-size", pipes.map(|of| of.file.special.get()));
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Pipe]
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            OpenContents(fifo::make),
            OpenChannels(pipe::restore::make),
            UndoHandOver(|_, states, log| states.get_mut::<CreatedFifos>().hand_over(log)),
        ]
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    // Pipes and FIFOs share one limit.
    match kind {
        Kind::PipeData => {
            let (data, bytes) = parse::<PipeData>(record)?;
            let size = counts.of(Kind::PipeData);
            *size = size.saturating_add(bytes.len());
            if bytes.is_empty() || *size > MAX_PIPE_BYTES {
                return Err(ImageError::TooMany(kind));
            }
            tree.pipe_data.push(PipeBytes {
                inode: data.inode.get(),
                bytes: bytes.to_vec(),
            });
            Ok(())
        }
        Kind::FifoData => {
            let (data, bytes) = parse::<FifoData>(record)?;
            let size = counts.of(Kind::PipeData);
            *size = size.saturating_add(bytes.len());
            if bytes.is_empty() || *size > MAX_PIPE_BYTES {
                return Err(ImageError::TooMany(kind));
            }
            tree.fifo_data.push(FifoBytes {
                file: data.file.get(),
                bytes: bytes.to_vec(),
            });
            Ok(())
        }
        _ => Err(ImageError::Unconsumed(kind)),
    }
}

fn encode(tree: &Tree, out: &mut Buffer) {
    for data in &tree.pipe_data {
        out.record(
            &PipeData {
                inode: U64::new(data.inode),
            },
            &data.bytes,
        );
    }
    for data in &tree.fifo_data {
        let record = FifoData {
            file: data.file.into(),
            reserved: 0.into(),
        };
        out.record(&record, &data.bytes);
    }
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    let pipes: HashSet<u64> = tree
        .files
        .iter()
        .filter(|open| open.kind() == FileKind::Pipe)
        .map(|open| open.file.inode.get())
        .collect();
    for data in &tree.pipe_data {
        if !pipes.contains(&data.inode) {
            return Err(ImageError::Unresolved {
                kind: Kind::PipeData,
                object: data.inode,
                target: Kind::File,
                reference: data.inode,
            });
        }
    }
    Ok(())
}
