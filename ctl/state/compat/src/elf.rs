// SPDX-License-Identifier: GPL-2.0
//! Reads the build ID and the ISA level of an executable or library from its ELF notes.
//!
//! The files come from users, so only the headers and note segments of a bounded size are read.

use object::elf;
use object::pod;
use object::read::elf::FileHeader;
use object::read::elf::NoteIterator;
use object::read::elf::ProgramHeader;
use object::LittleEndian;
use pmig_sys::file::Status;
use pmig_sys::sync::lock;
use pmig_wire::filesync::DIGEST;
use pmig_wire::filesync::MAX_BUILD_ID;
use sha2::Digest;
use sha2::Sha256;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

type Header = elf::FileHeader64<LittleEndian>;
type Segment = elf::ProgramHeader64<LittleEndian>;

const HEADER: usize = size_of::<Header>();
const SEGMENT: usize = size_of::<Segment>();
/// Maximum size of a note segment that is read.
const MAX_NOTES_SIZE: u64 = 1 << 20;

/// Identifies a build of an ELF file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The GNU build ID.
    pub id: Vec<u8>,
    /// Digest of the program headers.
    pub segments: [u8; DIGEST],
}

/// Reads `length` bytes at the offset `at`. Returns `None` if the file is too short.
fn read(file: &File, at: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; length];
    match file.read_exact_at(&mut bytes, at) {
        Ok(()) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// Cache key: device, inode, size, mtime and ctime. Any change to the file changes one of them.
type CacheKey = (u64, u64, u64, (i64, u32), (i64, u32));

/// Maximum number of cached identities.
const CACHE_CAPACITY: usize = 4096;

static CACHE: Mutex<BTreeMap<CacheKey, Option<Identity>>> = Mutex::new(BTreeMap::new());

/// Returns the identity of the file with this `status`, calling `file` to open it on a cache miss. Most files are
/// queried several times in a migration, also while the processes are frozen.
pub fn identity_of(
    status: &Status,
    file: impl FnOnce() -> io::Result<File>,
) -> io::Result<Option<Identity>> {
    let cache = || lock(&CACHE);
    let key = (
        status.device,
        status.inode,
        status.size,
        (status.mtime_seconds, status.mtime_nanoseconds),
        (status.ctime_seconds, status.ctime_nanoseconds),
    );
    if let Some(found) = cache().get(&key) {
        return Ok(found.clone());
    }
    let found = identity(&file()?)?;
    let mut cache = cache();
    if cache.len() >= CACHE_CAPACITY {
        cache.clear();
    }
    cache.insert(key, found.clone());
    Ok(found)
}

/// Returns the identity of a file, or `None` if it is not ELF or has no build ID.
pub fn identity(file: &File) -> io::Result<Option<Identity>> {
    let Some((offset, length)) = read(file, 0, HEADER)?.and_then(|header| table(&header)) else {
        return Ok(None);
    };
    let Some(table) = read(file, offset, length)? else {
        return Ok(None);
    };
    for (at, size, align) in note_segments(&table) {
        let Some(notes) = read(file, at, size)? else {
            continue;
        };
        if let Some(id) = build_id(&notes, align) {
            return Ok(Some(Identity {
                id,
                segments: Sha256::digest(&table).into(),
            }));
        }
    }
    Ok(None)
}

/// Returns the offset and length in bytes of the program header table, given the ELF header.
fn table(header: &[u8]) -> Option<(u64, usize)> {
    // `FileHeader::parse` would also check `EI_VERSION`, which the kernel's loader ignores.
    let (header, _) = pod::from_bytes::<Header>(header).ok()?;
    let count = usize::from(header.e_phnum(LittleEndian));
    let is_supported = header.e_ident.magic == elf::ELFMAG
        && header.is_class_64()
        && header.is_little_endian()
        && usize::from(header.e_phentsize(LittleEndian)) == SEGMENT;
    (is_supported && count != 0).then_some((header.e_phoff(LittleEndian), SEGMENT * count))
}

/// Returns the offset, length and alignment in bytes of each `PT_NOTE` segment in a program header table.
fn note_segments(table: &[u8]) -> impl Iterator<Item = (u64, usize, u64)> + '_ {
    let segments = pod::slice_from_all_bytes::<Segment>(table).unwrap_or_default();
    segments.iter().filter_map(|segment| {
        let (offset, size) = segment.file_range(LittleEndian);
        let is_wanted = segment.p_type(LittleEndian) == elf::PT_NOTE && size <= MAX_NOTES_SIZE;
        is_wanted.then_some((offset, size as usize, segment.p_align(LittleEndian)))
    })
}

/// Returns a copy of an ELF file with its notes zeroed, or `None` if it is not ELF.
pub(crate) fn without_notes(bytes: &[u8]) -> Option<Vec<u8>> {
    let (offset, length) = table(bytes)?;
    let table = bytes.get(offset as usize..)?.get(..length)?;
    let mut bare = bytes.to_vec();
    for (at, size, _) in note_segments(table) {
        bare.get_mut(at as usize..)?.get_mut(..size)?.fill(0);
    }
    Some(bare)
}

/// Returns `GNU_PROPERTY_X86_ISA_1_NEEDED` from the first bytes of an ELF file. Bit 0 is the baseline, bit 3 x86-64-v4.
pub(super) fn isa_needed(head: &[u8]) -> Option<u32> {
    /// Its type and size. Properties are aligned to 8 bytes.
    const PROPERTY: &[u8] = b"\x02\x80\x00\xc0\x04\0\0\0";
    let (offset, length) = table(head)?;
    let table = head.get(offset as usize..)?.get(..length)?;
    note_segments(table).find_map(|(at, size, align)| {
        let notes = head.get(at as usize..)?.get(..size)?;
        let notes = NoteIterator::<Header>::new(LittleEndian, align, notes).ok()?;
        let note = notes.map_while(Result::ok).find(|note| {
            note.n_type(LittleEndian) == elf::NT_GNU_PROPERTY_TYPE_0
                && note.name_bytes() == b"GNU\0"
        })?;
        let mut properties = note.desc().windows(12).step_by(8);
        let value = properties.find_map(|one| one.strip_prefix(PROPERTY)?.first_chunk())?;
        Some(u32::from_le_bytes(*value))
    })
}

/// Finds the build ID in a sequence of notes. Any alignment but 8 counts as 4.
pub(crate) fn build_id(notes: &[u8], align: u64) -> Option<Vec<u8>> {
    let align = if align == 8 { 8 } else { 4 };
    let notes = NoteIterator::<Header>::new(LittleEndian, align, notes).ok()?;
    let id = notes.map_while(Result::ok).find(|note| {
        note.n_type(LittleEndian) == elf::NT_GNU_BUILD_ID
            && note.name_bytes() == b"GNU\0"
            && (1..=MAX_BUILD_ID).contains(&note.desc().len())
    })?;
    Some(id.desc().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    /// The first bytes of a 64-bit little-endian ELF file.
    const MAGIC: [u8; 6] = [0x7f, b'E', b'L', b'F', 2, 1];
    const PT_NOTE: u32 = 4;

    fn file(bytes: &[u8]) -> File {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(bytes).expect("written");
        file
    }

    fn note(name: &[u8], kind: u32, value: &[u8]) -> Vec<u8> {
        let lengths = [name.len() as u32, value.len() as u32, kind];
        let mut bytes: Vec<u8> = lengths.iter().flat_map(|word| word.to_le_bytes()).collect();
        for part in [name, value] {
            bytes.extend(part);
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
        bytes
    }

    fn program(notes: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; HEADER + SEGMENT];
        bytes[..6].copy_from_slice(&MAGIC);
        bytes[32..40].copy_from_slice(&64u64.to_le_bytes());
        bytes[54] = SEGMENT as u8;
        bytes[56] = 1;
        bytes[64] = PT_NOTE as u8;
        bytes[72..80].copy_from_slice(&120u64.to_le_bytes());
        bytes[96..104].copy_from_slice(&(notes.len() as u64).to_le_bytes());
        bytes.extend(notes);
        bytes
    }

    #[test]
    fn the_build_id_is_found_after_other_notes() {
        let notes = [
            note(b"stapsdt\0", 3, &[9; 5]),
            note(b"GNU\0", 1, &[0; 16]),
            note(b"GNU\0", 3, &[7; 20]),
        ];
        let found = identity(&file(&program(&notes.concat()))).expect("read");
        assert_eq!(found.map(|one| one.id), Some(vec![7; 20]));
    }

    #[test]
    fn invalid_elf_has_no_build_id() {
        let whole = program(&note(b"GNU\0", 3, &[7; 20]));
        for length in 0..whole.len() {
            assert_eq!(identity(&file(&whole[..length])).expect("read"), None);
        }
        assert_eq!(identity(&file(b"#!/bin/sh\n")).expect("read"), None);
        let long = program(&note(b"GNU\0", 3, &[7; 65]));
        assert_eq!(identity(&file(&long)).expect("read"), None);
        let mut far = whole;
        far[32..40].copy_from_slice(&u64::MAX.to_le_bytes());
        assert!(!matches!(identity(&file(&far)), Ok(Some(_))));
        assert_eq!(build_id(&[0xff; 32], 4), None);
    }

    #[test]
    fn without_notes_only_code_tells_builds_apart() {
        let bare = |id: u8, code: u8| {
            let bytes = [program(&note(b"GNU\0", 3, &[id; 20])), vec![code]].concat();
            without_notes(&bytes).expect("a program")
        };
        assert_eq!(bare(1, 9), bare(2, 9));
        assert_ne!(bare(1, 9), bare(1, 8));
        assert_eq!(without_notes(b"#!/bin/sh\n"), None);
    }

    #[test]
    fn this_program_is_itself() {
        let open = || File::open("/proc/self/exe").expect("this program");
        let first = identity(&open()).expect("read");
        assert_eq!(first, identity(&open()).expect("read"));
    }
}
