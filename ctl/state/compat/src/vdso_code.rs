// SPDX-License-Identifier: GPL-2.0
//! Parses a vDSO, and patches its entry points to jump to those of another vDSO.

use crate::arch::detour::Detour;
use crate::arch::detour::Planner;
use crate::arch::detour::TRAMPOLINE;
use crate::elf;
use object::read::elf::ElfFile64;
use object::LittleEndian;
use object::Object;
use object::ObjectSection;
use object::ObjectSymbol;
use object::SymbolKind;
use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_wire::vdso::VvarWord;
use pmig_wire::PAGE_SIZE;
use sha2::Digest;
use sha2::Sha256;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// The trampolines take this many bytes at the end of the last vvar page, of which the vDSO reads only the start.
const JUMP_TABLE: usize = 1024;
const MAX_VVAR: usize = 32 * PAGE_SIZE as usize;
/// Functions that depend on the kernel's configuration. They work on constant vvar pages if the new vDSO lacks them.
const OPTIONAL: [&str; 3] = ["getrandom", "sgx_enter_enclave", "futex_robust_"];

/// A vDSO whose entries can be overwritten.
#[derive(Debug, Clone)]
pub struct Code {
    pub vvar_length: usize,
    pub bytes: Vec<u8>,
    /// Equal for vDSOs that differ only in their notes.
    pub digest: String,
    /// Its functions by name without `__vdso_`. Offsets are from the first vvar page.
    entries: BTreeMap<String, Detour>,
}

impl Code {
    /// Returns this kernel's, unless it has none that can be redirected.
    pub fn own() -> io::Result<Option<&'static Self>> {
        static OWN: OnceLock<Option<Code>> = OnceLock::new();
        if let Some(known) = OWN.get() {
            return Ok(known.as_ref());
        }
        let code = Self::read_own()?;
        Ok(OWN.get_or_init(|| code).as_ref())
    }

    fn read_own() -> io::Result<Option<Self>> {
        let maps = procfs::maps::read(SELF)?;
        let find = |name| {
            procfs::maps::parse(&maps)
                .find(|vma| vma.name == name)
                .map(|vma| vma.range)
        };
        let Some((vvar, vdso)) = find("[vvar]").zip(find("[vdso]")) else {
            return Ok(None);
        };
        let mut bytes = vec![0; (vdso.end - vdso.start) as usize];
        File::open(procfs::path::mem(SELF))?.read_exact_at(&mut bytes, vdso.start)?;
        let vvar_length = vdso.start.checked_sub(vvar.start);
        Ok(vvar_length.and_then(|length| Self::parse(length as usize, &bytes)))
    }

    /// Returns `None` if it is malformed, or if a jump at an entry would overwrite other code.
    pub fn parse(vvar_length: usize, bytes: &[u8]) -> Option<Self> {
        let file = ElfFile64::<LittleEndian>::parse(bytes).ok()?;
        let text = file.section_by_name(".text")?;
        // The kernel maps the file as it is.
        let (start, _) = text
            .file_range()
            .filter(|(start, _)| *start == text.address())?;
        let functions = file
            .dynamic_symbols()
            .filter(|one| one.kind() == SymbolKind::Text);
        let offsets: BTreeMap<_, _> = functions
            .filter_map(|one| {
                Some((
                    vvar_length.checked_add(one.address() as usize)?,
                    one.name().ok()?.strip_prefix("__vdso_")?,
                ))
            })
            .collect();
        let mut planner = Planner::new(
            text.data().ok()?,
            vvar_length.checked_add(start as usize)?,
            offsets.keys().copied(),
        );
        let entries = offsets
            .into_iter()
            .map(|(offset, name)| Some((name.to_owned(), planner.plan(offset)?)))
            .collect::<Option<_>>()?;
        let digest = Sha256::digest(elf::without_notes(bytes)?);
        let code = Self {
            vvar_length,
            bytes: bytes.to_vec(),
            digest: digest[..8]
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
            entries,
        };
        let is_valid = (JUMP_TABLE..=MAX_VVAR).contains(&vvar_length)
            && code.entries.len() * TRAMPOLINE <= JUMP_TABLE;
        is_valid.then_some(code)
    }

    /// Returns the length with the vvar pages.
    pub fn length(&self) -> u64 {
        (self.vvar_length + self.bytes.len()) as u64
    }

    /// Returns whether an offset from the first vvar page will be in the middle of a jump.
    pub fn is_overwritten(&self, offset: u64) -> bool {
        self.entries
            .values()
            .any(|one| one.overwritten().contains(&(offset as usize)))
    }

    /// Returns a function that has to be redirected, and that `new` lacks.
    pub fn missing_in(&self, new: &Self) -> Option<&String> {
        let is_needed = |name: &&String| !OPTIONAL.iter().any(|prefix| name.starts_with(prefix));
        self.entries
            .keys()
            .filter(is_needed)
            .find(|name| !new.entries.contains_key(*name))
    }

    /// Returns `vvar` and this code, with jumps to the functions of `new`, whose vvar pages are at `address`.
    pub fn retire(&self, vvar: &[VvarWord], new: &Self, address: u64) -> Vec<u8> {
        let mut all = [&vec![0; self.vvar_length][..], &self.bytes].concat();

        let table = self.vvar_length - JUMP_TABLE;
        for word in vvar
            .iter()
            .filter(|word| word.offset.get() as usize + 8 <= table)
        {
            all[word.offset.get() as usize..][..8].copy_from_slice(&word.value.to_bytes());
        }
        for ((name, detour), slot) in self.entries.iter().zip((table..).step_by(TRAMPOLINE)) {
            if let Some(target) = new.entries.get(name) {
                detour.apply(&mut all, slot, address + target.entry as u64);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn each_entry_leads_to_the_new_function_or_keeps_its_code() {
        let old = Code::own().unwrap().unwrap();
        let mut new = old.clone();
        new.entries.values_mut().for_each(|one| one.entry += 0x40);
        new.entries.remove("getcpu");
        assert_eq!(old.missing_in(&new).unwrap(), "getcpu");
        let retired = old.retire(&[], &new, 1 << 40);
        for name in ["clock_gettime", "clock_getres", "gettimeofday", "time"] {
            let target = ((1 << 40) + new.entries[name].entry).to_le_bytes();
            assert!(
                retired[..old.vvar_length]
                    .windows(8)
                    .any(|word| word == target),
                "{name}"
            );
        }
        let kept = old.entries["getcpu"].entry;
        assert_eq!(
            retired[kept..][..8],
            old.bytes[kept - old.vvar_length..][..8]
        );
    }

    #[test]
    fn a_damaged_image_is_refused() {
        let own = Code::own().unwrap().unwrap();
        assert!(Code::parse(0, &own.bytes).is_none());
        assert!(Code::parse(own.vvar_length, &own.bytes[..1000]).is_none());
    }
}
