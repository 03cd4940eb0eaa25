// SPDX-License-Identifier: GPL-2.0
//! Checks that the tree's abstract unix socket names are free.

use crate::service::activation;
use pmig_core::obstacle::destination;
use pmig_host::report::Report;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use std::collections::HashSet;

/// Formats a name as `/proc/thread-self/net/unix` does: each NUL is an `@` (`unix_seq_show()`, net/unix/af_unix.c).
fn shown(name: &[u8]) -> Vec<u8> {
    let show = |byte: &u8| if *byte == 0 { b'@' } else { *byte };
    name.iter().map(show).collect()
}

/// Parses the abstract names from the text of `/proc/thread-self/net/unix`.
fn in_use(text: &[u8]) -> HashSet<Vec<u8>> {
    let name = |line: &[u8]| {
        let at = line.windows(2).position(|two| two == b" @")?;
        Some(line.get(at + 1..)?.to_vec())
    };
    text.split(|byte| *byte == b'\n').filter_map(name).collect()
}

/// Reports abstract names that are in use on this host.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let own = tree.unix_sockets.iter().map(|end| end.name.as_slice());
    let own: HashSet<Vec<u8>> = own
        .filter(|name| name.first() == Some(&0) && !activation::binds(tree, name))
        .map(shown)
        .collect();
    if own.is_empty() {
        return;
    }
    let taken = in_use(&procfs::read(procfs::path::net("unix")).unwrap_or_default());
    let mut both: Vec<&Vec<u8>> = own.intersection(&taken).collect();
    both.sort();
    for name in both {
        let text = String::from_utf8_lossy(name).into_owned();
        report.add(&destination::UNIX_NAME_TAKEN, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_as_they_are_shown() {
        let text = b"Num       RefCount Protocol Flags    Type St Inode Path\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 17463 /run/x @y\n\
            0000000000000000: 00000002 00000000 00000000 0002 01 17464 @a name@b\n\
            0000000000000000: 00000003 00000000 00000000 0001 03 17465\n";
        let names = in_use(text);
        assert!(names.contains(&shown(b"\0a name\0b")), "{names:?}");
        assert!(!names.contains(&shown(b"\0a")));
    }
}
