// SPDX-License-Identifier: GPL-2.0
//! Reads kernel keys with the rights of the caller's fsuid. Root has no privilege over those of others.

use crate::check_errno;
use std::io;

fn fetch(operation: u32, serial: i32) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::<u8>::new();
    loop {
        // SAFETY: the kernel writes at most `bytes.len()` bytes (keyctl(2)).
        let result = unsafe {
            libc::syscall(
                libc::SYS_keyctl,
                operation,
                serial,
                bytes.as_mut_ptr(),
                bytes.len(),
            )
        };
        let length = check_errno(result)? as usize;
        let fits = length <= bytes.len();
        bytes.resize(length, 0);
        if fits {
            return Ok(bytes);
        }
    }
}

/// Returns the payload of a key.
pub fn read(serial: i32) -> io::Result<Vec<u8>> {
    fetch(libc::KEYCTL_READ, serial)
}

/// Returns the serial numbers of the keys in a keyring.
pub fn links(keyring: i32) -> io::Result<Vec<i32>> {
    let bytes = read(keyring)?;
    let serials = bytes.as_chunks().0.iter().copied();
    Ok(serials.map(i32::from_ne_bytes).collect())
}

/// Returns the description of a key, which is its name.
pub fn name(serial: i32) -> io::Result<String> {
    let bytes = fetch(libc::KEYCTL_DESCRIBE, serial)?;
    let text = String::from_utf8_lossy(&bytes);
    let name = text.trim_end_matches('\0').splitn(5, ';').nth(4);
    Ok(name.unwrap_or_default().to_owned())
}
