// SPDX-License-Identifier: GPL-2.0
//! A lossless mapping between the kernel's names, which are bytes, and `str`, like Python's `surrogateescape` (PEP 383).
//!
//! UTF-8 stays as it is. Every other byte becomes one of the last 128 code points, which are reserved for private use.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// An escaped byte is this code point plus its value, which is at least 0x80.
const BASE: u32 = 0x10_ff00;

/// Returns the byte that a character stands for, if it is an escape. Never ASCII, so a peer cannot hide `/` or `..` in
/// a name.
fn escaped_byte(character: char) -> Option<u8> {
    let byte = u8::try_from(u32::from(character).checked_sub(BASE)?).ok()?;
    (!byte.is_ascii()).then_some(byte)
}

/// Returns text from which [`unescape`] recovers exactly these bytes.
pub fn escape(bytes: &[u8]) -> String {
    let escape_byte = |byte: u8| char::from_u32(BASE + u32::from(byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        if chunk.valid().is_ascii() {
            text.push_str(chunk.valid());
        } else {
            for character in chunk.valid().chars() {
                match escaped_byte(character) {
                    // It would be mistaken for an escape.
                    Some(_) => text.extend(character.to_string().bytes().filter_map(escape_byte)),
                    None => text.push(character),
                }
            }
        }
        text.extend(chunk.invalid().iter().copied().filter_map(escape_byte));
    }
    text
}

/// Reverses [`escape`].
pub fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Reverses [`escape`] and returns the bytes as a path.
pub fn unescape_path(text: &str) -> PathBuf {
    OsString::from_vec(unescape(text)).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn utf8_is_unchanged() {
        assert_eq!(
            escape("/обработка données".as_bytes()),
            "/обработка données"
        );
    }

    #[test]
    fn cut_characters_latin1_and_literal_escapes_survive() {
        let cut = &"обработка".as_bytes()[..15];
        for name in [cut, b"caf\xe9", "\u{10ffe9}".as_bytes()] {
            assert_eq!(unescape(&escape(name)), name);
        }
    }

    #[test]
    fn no_escape_stands_for_a_slash() {
        assert!(!unescape("\u{10ff2f}").contains(&b'/'));
    }

    proptest! {
        #[test]
        fn any_bytes_survive(name: Vec<u8>) {
            prop_assert_eq!(unescape(&escape(&name)), name);
        }
    }
}
