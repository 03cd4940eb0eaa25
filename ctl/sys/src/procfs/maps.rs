// SPDX-License-Identifier: GPL-2.0
//! Parses `/proc/PID/maps` (proc_pid_maps(5)).
//!
//! Some maps are read during the freeze, so lines are borrowed. The `procfs` crate allocates for each,
//! fails on a name that is not UTF-8, and panics on a file with a short name that starts with `/SYSV`.

use crate::procfs;
use crate::procfs::path;
use std::fmt::Display;
use std::io;
use std::ops::Range;

/// One VMA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping<'a> {
    /// Its addresses.
    pub range: Range<u64>,
    /// As for `mmap`.
    pub protection: i32,
    /// Whether it is `MAP_PRIVATE`.
    pub is_private: bool,
    /// Whether it has an inode.
    pub has_file: bool,
    /// A path, escaped by [`procfs::names::escape`], a name such as `[vdso]`, or empty.
    pub name: &'a str,
}

/// Reads the maps of a task, for [`parse`].
pub fn read(task: impl Display) -> io::Result<String> {
    procfs::read_to_string(path::of(task, "maps"))
}

/// Returns the bytes of all mappings of a task but `[vsyscall]`, without listing them.
pub fn total_size(task: impl Display) -> io::Result<u64> {
    let text = procfs::read_record_to_string(path::of(task, "statm"))?;
    let pages = procfs::first_number(&text).ok_or(io::ErrorKind::InvalidData)?;
    Ok(pages.saturating_mul(pmig_wire::PAGE_SIZE))
}

/// Returns the mappings, in ascending order.
pub fn parse(text: &str) -> impl Iterator<Item = Mapping<'_>> {
    text.lines().filter_map(line)
}

fn line(text: &str) -> Option<Mapping<'_>> {
    let mut words = text.splitn(6, ' ');
    let (start, end) = words.next()?.split_once('-')?;
    let address = |text| u64::from_str_radix(text, 16).ok();
    let permissions = words.next()?;
    let bits = [libc::PROT_READ, libc::PROT_WRITE, libc::PROT_EXEC];
    let set = permissions.bytes().zip(bits).filter(|one| one.0 != b'-');
    Some(Mapping {
        range: address(start)?..address(end)?,
        protection: set.map(|(_, bit)| bit).sum(),
        is_private: permissions.ends_with('p'),
        has_file: words.nth(2)? != "0",
        name: words.next().unwrap_or_default().trim_ascii_start(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::procfs::names;

    #[test]
    fn names_are_whole_and_bytes() {
        let text = names::escape(
            b"1000-2000 rw-s 0 08:01 7    /caf\xe9 [vdso]\n2000-3000 rw-p 0 00:00 0 \n",
        );
        let all: Vec<_> = parse(&text).collect();
        assert_eq!(names::unescape(all[0].name), b"/caf\xe9 [vdso]");
        assert!(all[0].has_file && !all[0].is_private);
        assert_eq!((&all[1].range, all[1].name), (&(0x2000..0x3000), ""));
        assert!(!all[1].has_file && all[1].is_private);
    }
}
