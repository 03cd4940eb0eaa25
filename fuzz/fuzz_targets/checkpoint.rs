// SPDX-License-Identifier: GPL-2.0
//! Checkpoint files. Their checksums are made right first, as a forger would do.
#![no_main]

use pmig_agent::checkpoint::saved::Saved;
use pmig_checkpoint::baseline::Baseline;
use pmig_checkpoint::reader::Checkpoint;
use pmig_state::checkpoint::feed::feed;
use std::io;
use std::io::Write;
use xxhash_rust::xxh64::xxh64;

/// As docs/dev/checkpoint-format.md gives them.
const FILE_HEADER: usize = 44;
const FRAME_HEADER: usize = 16;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(check(bytes.to_vec())));

fn mend_checksums(bytes: &mut [u8]) -> Option<()> {
    let mut position = FILE_HEADER;
    loop {
        let length = u32::from_le_bytes(*bytes.get(position + 4..)?.first_chunk()?) as usize;
        let body = position + FRAME_HEADER..position + FRAME_HEADER + length;
        let checksum = xxh64(
            bytes.get(body.clone())?,
            xxh64(&bytes[..FILE_HEADER], position as u64),
        );
        bytes[position + 8..body.start].copy_from_slice(&checksum.to_le_bytes());
        position = body.end;
    }
}

fn check(mut bytes: Vec<u8>) -> io::Result<()> {
    mend_checksums(&mut bytes);
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(&bytes).expect("written");
    Baseline::of(&Checkpoint::open(vec![file.try_clone()?])?)?;
    let saved = Saved::open(vec![file])?;
    feed(&saved.checkpoint, &saved.tree, &[], &mut io::sink())
}
