// SPDX-License-Identifier: GPL-2.0

//! Identifies the running kernel and this module.

use super::file::FileRef;
use crate::kx::base::string::from_char_ptr;
use crate::kx::prelude::*;
use crate::sys;
use kernel::bindings;

/// Returns the kernel release, as `uname -r` does.
pub(crate) fn release() -> &'static [u8] {
    // SAFETY: The release of the initial UTS namespace is written only at boot and ends with a zero.
    unsafe { from_char_ptr(sys::pmig_release()) }.to_bytes()
}

/// Returns the module's version, as `modinfo` does.
pub(crate) fn module_version() -> &'static CStr {
    // SAFETY: `pmig_version` of sys/version.c returns a string literal.
    unsafe { from_char_ptr(sys::pmig_version()) }
}

/// Returns the CRC-32 of the BTF of the kernel that the module was built for.
pub(crate) fn btf_checksum_of_build() -> u32 {
    // Not folded into the comparison: a test patches these four bytes in pmig.ko.
    // SAFETY: The pointer is that of an immutable static.
    unsafe { (&raw const sys::btf::CHECKSUM).read_volatile() }
}

/// Returns the CRC-32 of the running kernel's BTF.
pub(crate) fn btf_checksum() -> Result<u32> {
    let file = FileRef::open(c"/sys/kernel/btf/vmlinux", bindings::O_RDONLY)?;
    let mut buffer = KVec::from_elem(0u8, 1 << 16, GFP_KERNEL)?;
    let mut position = 0;
    let mut checksum = !0;
    loop {
        // SAFETY: The file is open; the buffer has the given length.
        let read = unsafe {
            bindings::kernel_read(
                file.as_ptr(),
                buffer.as_mut_ptr().cast(),
                buffer.len(),
                &mut position,
            )
        };
        let length = usize::try_from(read).map_err(|_| Error::from_errno(read as i32))?;
        let Some(bytes) = buffer.get(..length).filter(|bytes| !bytes.is_empty()) else {
            return Ok(!checksum);
        };
        // SAFETY: The bytes are valid.
        checksum = unsafe { sys::crc32_le(checksum, bytes.as_ptr().cast(), length) };
    }
}
