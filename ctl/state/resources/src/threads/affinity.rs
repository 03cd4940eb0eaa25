// SPDX-License-Identifier: GPL-2.0
//! The affinity that a thread gets on this host.

use pmig_host::view::on_host;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::procfs;
use std::io;
use std::path::Path;
use std::sync::OnceLock;

/// Returns one more than the highest CPU number that this host can have.
pub(crate) fn possible() -> io::Result<u32> {
    static KNOWN: OnceLock<u32> = OnceLock::new();
    if let Some(known) = KNOWN.get() {
        return Ok(*known);
    }
    let list = procfs::read_to_string(on_host(Path::new("/sys/devices/system/cpu/possible")))?;
    let last = list.trim().rsplit([',', '-']).next().unwrap_or_default();
    let last: u32 = last.parse().map_err(io::Error::other)?;
    Ok(*KNOWN.get_or_init(|| last + 1))
}

/// Returns what [`possible`] was on the host that has started the processes.
pub(crate) fn origin(tree: &Tree) -> Option<u32> {
    Some(tree.cpu_origin?.cpus.get())
}

/// Returns that number if this host exceeds it.
pub fn limit(tree: &Tree) -> io::Result<Option<u32>> {
    match origin(tree) {
        Some(origin) => Ok((origin < possible()?).then_some(origin)),
        None => Ok(None),
    }
}

/// Returns the mask that a thread has set; empty if it has none.
pub(crate) fn requested(thread: &ThreadImage) -> &[u8] {
    thread.placement.as_ref().map_or(&[], |own| &own.cpus)
}

/// Returns the part of a [`requested`] mask below `limit`.
pub(crate) fn granted(requested: &[u8], limit: Option<u32>) -> Vec<u8> {
    let Some(limit) = limit.map(|limit| limit as usize) else {
        return requested.to_vec();
    };
    let byte = |index: usize| {
        let own = if requested.is_empty() {
            Some(&u8::MAX)
        } else {
            requested.get(index)
        };
        own.unwrap_or(&0) & u8::MAX >> (8 * (index + 1)).saturating_sub(limit)
    };
    (0..limit.div_ceil(8)).map(byte).collect()
}

/// Returns the mask to set for a thread; empty to keep the agent's, which spares isolated CPUs.
pub fn effective(thread: &ThreadImage, limit: Option<u32>) -> io::Result<Vec<u8>> {
    Ok(match requested(thread) {
        [] if limit.is_some() => granted(&process::cpus(0)?, limit),
        own => granted(own, limit),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_gets_no_cpu_number_that_its_first_host_lacked() {
        assert_eq!(granted(&[], None), [0u8; 0]);
        assert_eq!(granted(&[0xff; 16], None), [0xff; 16]);
        assert_eq!(granted(&[], Some(16)), [0xff; 2]);
        assert_eq!(granted(&[], Some(10)), [0xff, 0b11]);
        assert_eq!(granted(&[0b1010], Some(2)), [0b10]);
        assert_eq!(granted(&[1], Some(9)), [1, 0]);
    }
}
