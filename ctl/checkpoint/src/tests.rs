// SPDX-License-Identifier: GPL-2.0
//! What is written is read back, and nothing else is.

use crate::baseline::Baseline;
use crate::encryption;
use crate::error::ReadError;
use crate::format::Description;
use crate::format::Extents;
use crate::format::Object;
use crate::format::DATA_HEADER;
use crate::format::PAGE;
use crate::format::WINDOW;
use crate::index;
use crate::reader::Checkpoint;
use crate::series;
use crate::series::Member;
use crate::writer::Writer;
use age::secrecy::ExposeSecret;
use pmig_proto::MigrationId;
use proptest::collection::vec;
use proptest::prelude::*;
use std::fs;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;

const PAGES: u64 = 150;

fn object() -> Object {
    Object::memory(7)
}

/// Writes a checkpoint of `pages` valid pages. Each of `rounds` fills a page with one byte.
fn write(
    baseline: Baseline,
    capacity: u64,
    pages: u64,
    rounds: &[(u64, u8)],
) -> (Vec<u8>, Baseline) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let (to, id) = (
        file.reopen().expect("opened"),
        MigrationId::random().expect("an ID"),
    );
    let mut writer = Writer::new(Box::new(to), id, Some(baseline), capacity).expect("begun");
    for (index, (page, byte)) in rounds.iter().enumerate() {
        if index + 9 == rounds.len() {
            writer.hurry();
        }
        writer
            .put(object(), page * PAGE, &[*byte; PAGE as usize])
            .expect("put");
    }
    let extents = Extents::from([(object(), Vec::from_iter(Some(0..pages * PAGE)))]);
    let description = Description {
        records: b"records".to_vec(),
        extents,
        ..Description::default()
    };
    let (size, baseline) = writer.finish(&description).expect("finished");
    let bytes = fs::read(file).expect("read");
    assert_eq!(bytes.len() as u64, size);
    (bytes, baseline)
}

fn open(chain: &[impl AsRef<[u8]>]) -> Result<Checkpoint, ReadError> {
    let file = |bytes: &[u8]| -> File {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(bytes).expect("written");
        file
    };
    Checkpoint::open(chain.iter().map(|bytes| file(bytes.as_ref())).collect())
}

fn small() -> (Vec<u8>, Baseline) {
    write(Baseline::default(), 0, 3, &[(0, 1), (1, 0), (2, 3)])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn a_chain_has_the_last_version_of_each_page(
        generations in vec((vec((0..PAGES, 0u8..3), 0..200), any::<bool>()), 1..4),
        capacity in 0..6 * WINDOW,
        start in 0..PAGES * PAGE,
    ) {
        let (mut model, mut chain, mut baseline) = (vec![1; PAGES as usize], Vec::new(), Baseline::default());
        for (writes, restarts) in generations {
            let rounds: Vec<_> = (0..).zip(model.clone()).chain(writes).collect();
            rounds.iter().for_each(|(page, byte)| model[*page as usize] = *byte);
            let (bytes, next) = write(baseline, capacity, PAGES, &rounds);
            chain.push(bytes);
            let checkpoint = open(&chain)?;
            let wanted = model.iter().map(|byte| vec![*byte; PAGE as usize]).collect::<Vec<_>>().concat();
            prop_assert!(checkpoint.read(object(), &(start..PAGES * PAGE))? == wanted[start as usize..]);
            baseline = if restarts { Baseline::of(&checkpoint)? } else { next };
        }
    }
}

#[test]
fn an_increment_has_only_what_has_changed_and_needs_its_parent() {
    let (full, baseline) = small();
    let (increment, _) = write(baseline, 0, 3, &[(0, 1), (1, 0), (2, 4)]);
    assert_eq!(open(&[&full, &increment]).expect("opened").frames, 3 + 1);
    assert!(matches!(open(&[&increment]), Err(ReadError::Parent)));
    assert!(matches!(
        open(&[small().0, increment]),
        Err(ReadError::Parent)
    ));
}

#[test]
fn every_truncation_and_every_flipped_bit_is_refused() {
    let (bytes, _) = small();
    assert_eq!(
        open(&[&bytes]).expect("opened").description.records,
        b"records"
    );
    for length in 0..bytes.len() {
        assert!(
            matches!(open(&[&bytes[..length]]), Err(ReadError::Truncated)),
            "{length}"
        );
    }
    for bit in 0..bytes.len() * 8 {
        let mut other = bytes.clone();
        other[bit / 8] ^= 1 << (bit % 8);
        assert!(
            matches!(
                open(&[other]),
                Err(ReadError::Magic
                    | ReadError::Version(_)
                    | ReadError::Parent
                    | ReadError::Truncated
                    | ReadError::Damaged(_))
            ),
            "{bit}"
        );
    }
    assert!(matches!(
        open(&[[&bytes[..], b"\n"].concat()]),
        Err(ReadError::Damaged(_) | ReadError::Truncated)
    ));
}

/// Returns a file with an index, and its memory, which does not compress. Its last frame replaces the first page.
fn indexed() -> (File, Vec<u8>) {
    let mut memory = vec![0; (index::MIN_DATA + WINDOW) as usize];
    blake3::Hasher::new().finalize_xof().fill(&mut memory);
    let (file, id) = (
        tempfile::tempfile().expect("a file"),
        MigrationId::random().expect("an ID"),
    );
    let to = Box::new(file.try_clone().expect("a copy"));
    let mut writer = Writer::new(to, id, None, 0).expect("begun");
    writer.put(object(), 0, &memory).expect("put");
    memory[..PAGE as usize].fill(9);
    writer
        .put(object(), 0, &memory[..PAGE as usize])
        .expect("put");
    let description = Description {
        extents: extents(0..memory.len() as u64),
        ..Description::default()
    };
    writer.finish(&description).expect("finished");
    (file, memory)
}

fn extents(range: Range<u64>) -> Extents {
    Extents::from([(object(), Vec::from_iter(Some(range)))])
}

/// Calls `check` with a copy of the file descriptor, while a bit of the file is flipped.
fn flipped(file: &File, position: u64, check: impl FnOnce(Vec<File>)) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).expect("read");
    file.write_all_at(&[byte[0] ^ 1 << (position % 8)], position)
        .expect("written");
    check(vec![file.try_clone().expect("a copy")]);
    file.write_all_at(&byte, position).expect("written");
}

#[test]
fn a_lazy_reader_finds_damage_when_it_reads_the_frame() {
    let (file, memory) = indexed();
    let (all, second) = (0..memory.len() as u64, WINDOW..2 * WINDOW);
    // As the releases without an index read it.
    let whole = Checkpoint::open(vec![file.try_clone().expect("a copy")]).expect("opened");
    assert!(whole.read(object(), &all).expect("read") == memory);
    flipped(&file, WINDOW + WINDOW / 2, |chain| {
        let lazy = Checkpoint::open_lazily(chain).expect("opened");
        assert_eq!(lazy.description, whole.description);
        assert!(matches!(
            lazy.read(object(), &second),
            Err(ReadError::Damaged(_))
        ));
        let rest = lazy.read(object(), &(second.end..all.end)).expect("read");
        assert!(rest == memory[second.end as usize..]);
    });
}

#[test]
fn a_lazy_reader_never_returns_a_replaced_page() {
    let (file, memory) = indexed();
    let size = file.metadata().expect("a size").len();
    let mut refusals = [0; 2];
    // The last data frame, the description and the index.
    for position in size - 70 * index::ENTRY as u64 - 300..size {
        flipped(&file, position, |chain| {
            match Checkpoint::open_lazily(chain).map(|own| own.read(object(), &(0..PAGE))) {
                Ok(Ok(page)) => assert!(page == memory[..PAGE as usize], "{position}"),
                Ok(Err(_)) => refusals[0] += 1,
                Err(_) => refusals[1] += 1,
            }
        });
    }
    assert!(
        refusals[0] >= DATA_HEADER && refusals[1] > 66 * index::ENTRY,
        "{refusals:?}"
    );
}

#[test]
fn a_missing_page_is_refused() {
    let (bytes, _) = write(Baseline::default(), 0, 3, &[(0, 1), (2, 3)]);
    assert!(open(&[bytes])
        .expect_err("refused")
        .to_string()
        .ends_with("pages are missing"));
}

#[test]
fn only_the_recipient_decrypts_and_only_the_whole_file() {
    #[expect(deprecated)]
    let (classic, hybrid) = (
        age::x25519::Identity::generate(),
        age::pq::Identity::generate(),
    );
    let keys = [classic.to_string(), hybrid.to_string()];
    let recipients = [
        classic.to_public().to_string(),
        hybrid.to_public().to_string(),
    ];
    let plain = small().0;
    let decrypt = |key: usize, bytes: &[u8]| {
        let (file, mut found) = (tempfile::NamedTempFile::new()?, Vec::new());
        fs::write(&file, keys[key].expose_secret())?;
        encryption::decrypt(bytes, &mut found, &[file.path().to_owned()]).map(|()| found)
    };
    let mixed = encryption::check(&recipients).expect_err("refused");
    assert!(mixed.to_string().ends_with("give keys of one kind"));
    for (own, other) in [(0, 1), (1, 0)] {
        let mut sealed = Vec::new();
        encryption::encrypt(&mut plain.as_slice(), &mut sealed, &recipients[own..=own])
            .expect("encrypted");
        assert_eq!(decrypt(own, &sealed).expect("decrypted"), plain);
        assert!(matches!(decrypt(other, &sealed), Err(ReadError::Encrypted)));
        assert!(matches!(
            decrypt(own, &sealed[..sealed.len() - 1]),
            Err(ReadError::Damaged(_))
        ));
    }
}

#[test]
fn pruning_keeps_what_the_kept_ones_need() {
    let directory = tempfile::tempdir().expect("a directory");
    let names = (1..=6).map(|number| {
        Member {
            number,
            is_increment: number % 3 != 1,
        }
        .name()
    });
    for name in names.chain(["1.full.pmig".to_owned()]) {
        fs::write(directory.path().join(name), "").expect("written");
    }
    for (keep, left) in [(9, 6), (4, 6), (3, 3), (1, 3), (0, 0)] {
        series::prune(directory.path(), keep).expect("pruned");
        assert_eq!(series::list(directory.path()).expect("listed").len(), left);
    }
    assert!(directory.path().join("1.full.pmig").exists());
}

#[test]
fn the_index_of_release_0_4_0_is_read() -> Result<(), ReadError> {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../tests/checkpoints/0.4.0/indexed.pmig.zst"
    );
    let file = tempfile::tempfile()?;
    zstd::stream::copy_decode(File::open(path)?, &file)?;
    let indexed = Checkpoint::open_lazily(vec![file.try_clone()?])?;
    let mut total = 0;
    Checkpoint::open(vec![file.try_clone()?])?.for_each(|object, start, bytes| {
        let found = indexed.read(object, &(start..start + bytes.len() as u64));
        assert!(found.expect("read") == bytes);
        total += bytes.len() as u64;
    })?;
    assert!(total > index::MIN_DATA);
    // Only a reader that uses the index gets past this.
    file.write_all_at(b"damage", index::MIN_DATA / 2)?;
    let damaged = Checkpoint::open_lazily(vec![file])?;
    assert!(matches!(
        damaged.for_each(|_, _, _| {}),
        Err(ReadError::Damaged(_))
    ));
    Ok(())
}
