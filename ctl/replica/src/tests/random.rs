// SPDX-License-Identifier: GPL-2.0
//! A thread changes a tree at random during the rounds. `PROPTEST_CASES` sets the number of trees.

use super::fixture::*;
use pmig_sys::file_changes::AioContext;
use pmig_sys::memory::SharedMemory;
use proptest::prelude::*;
use rustix::fs::FallocateFlags;
use rustix::fs::RenameFlags;
use rustix::fs::XattrFlags;
use rustix::fs::CWD;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

struct Writer {
    state: u64,
    source: PathBuf,
    outside: PathBuf,
    open: Vec<(File, SharedMemory)>,
    /// These stay open, since the completion of direct AIO may release a file after its close.
    direct: Vec<File>,
    aio: AioContext,
}

impl Writer {
    fn below(&mut self, limit: u64) -> u64 {
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.state >> 33) % limit
    }

    /// Few names, so that operations collide.
    fn path(&mut self) -> PathBuf {
        let mut path = if self.below(10) == 0 {
            self.outside.clone()
        } else {
            self.source.clone()
        };
        loop {
            path.push(self.below(5).to_string());
            if !path.is_dir() || self.below(5) == 0 {
                return path;
            }
        }
    }

    /// Most failures are those of an operation that does not fit its paths.
    fn step(&mut self) -> io::Result<()> {
        let (path, other, value) = (self.path(), self.path(), self.below(1000));
        match self.below(30) {
            0..=2 => fs::create_dir(path),
            3..=5 => fs::rename(path, other),
            6 => Ok(rustix::fs::renameat_with(
                CWD,
                path,
                CWD,
                other,
                RenameFlags::EXCHANGE,
            )?),
            7 => fs::hard_link(path, other),
            8 if value < 200 => fs::remove_dir_all(path),
            8 | 9 => fs::remove_file(path),
            10 => std::os::unix::fs::symlink(format!("missing/{value}"), path),
            11 if value < 500 => std::os::unix::fs::lchown(path, Some(value as u32), None),
            11 => fs::set_permissions(path, fs::Permissions::from_mode(value as u32 * 4)),
            12 if value < 300 => Ok(rustix::fs::lremovexattr(path, "trusted.a")?),
            12 => Ok(rustix::fs::lsetxattr(
                path,
                "trusted.a",
                &noise(value, 9),
                XattrFlags::empty(),
            )?),
            13 => open(path)?.write_all_at(&noise(value, value * 20), value),
            14 => {
                let file = open(path)?;
                if value < 200 {
                    file.write_all_at(&noise(value, MIB / 2), 0)?;
                    if self.direct.len() < 8 {
                        self.direct.push(open_direct(&file)?);
                    }
                }
                self.open.push((
                    file.try_clone()?,
                    SharedMemory::of_file(file.into(), 0, MIB as usize)?,
                ));
                if self.open.len() > 8 {
                    self.open.swap_remove(value as usize % 8);
                }
                Ok(())
            }
            _ => self.write(),
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let (index, kind, seed, length) = (
            self.below(8) as usize,
            self.below(16),
            self.below(1 << 30),
            self.below(20_000) + 1,
        );
        let (file, mapping) = self.open.get(index).ok_or(io::ErrorKind::NotFound)?;
        let size = file.metadata()?.len().min(MIB);
        let offset = seed % (size + 1);
        let page = offset / 4096 * 4096;
        let allocate =
            |mode, offset, length| Ok(rustix::fs::fallocate(file, mode, offset, length)?);
        match kind {
            0 => file.set_len((size + seed % 20_000).saturating_sub(length)),
            1 => allocate(
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                length,
            ),
            2 if length < 1000 => allocate(FallocateFlags::COLLAPSE_RANGE, page, 4096),
            2 if length < 2000 => allocate(FallocateFlags::INSERT_RANGE, page, 4096),
            2 if length < 5000 => allocate(FallocateFlags::ZERO_RANGE, offset, length * 4),
            2 if length < 12_000 => allocate(FallocateFlags::empty(), offset, length * 8),
            3 => match rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(offset))? {
                hole if hole < MIB => file.write_all_at(&noise(seed, 4096), hole),
                _ => Ok(()),
            },
            2..=5 => file.write_all_at(&noise(seed, length), offset),
            6 | 7 => write_by_aio(&mut self.aio, file, seed, page),
            8 | 9 => write_by_aio(
                &mut self.aio,
                self.direct.get(index).unwrap_or(file),
                seed,
                page,
            ),
            _ => {
                assert!(mapping.write(offset as usize, &noise(seed, (size - offset).min(99))));
                Ok(())
            }
        }
    }
}

/// Replicates twice, so that the second time starts from an earlier copy.
fn replicate(seed: u64, rounds: [u8; 2]) -> TestResult {
    let mut fixture = Fixture::new()?;
    if !seed.is_multiple_of(3) {
        fixture.separate_replica()?;
    }
    let mut writer = Writer {
        state: seed,
        source: fixture.source.clone(),
        outside: fixture.outside.clone(),
        open: Vec::new(),
        direct: Vec::new(),
        aio: AioContext::new()?,
    };
    for rounds in rounds {
        assert!((0..500).filter(|_| writer.step().is_ok()).count() > 50);
        let (mut replication, is_frozen) = (fixture.start()?, AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                while !is_frozen.load(Relaxed) {
                    let _ = writer.step();
                    // At full speed, a later write would hide nearly each one that was missed.
                    thread::sleep(std::time::Duration::from_micros(seed % 4 * 100));
                }
            });
            let result = (0..rounds).try_for_each(|_| replication.sender.round(&[]).map(drop));
            is_frozen.store(true, Relaxed);
            result
        })?;
        let open_files: Vec<_> = writer
            .open
            .iter()
            .map(|(file, _)| file)
            .chain(&writer.direct)
            .map(path_of)
            .collect();
        let round = fixture.finish(replication, &open_files)?;
        assert!(
            !matches!(round.fallbacks.first(), Some(crate::Fallback::Rescan(..))),
            "{round:?}"
        );
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "needs root"]
    fn the_replica_equals_a_tree_that_changed_during_the_rounds(seed: u64, rounds in [1u8..6, 1u8..6]) {
        replicate(seed, rounds).map_err(|error| TestCaseError::fail(error.to_string()))?;
    }
}
