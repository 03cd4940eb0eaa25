// SPDX-License-Identifier: GPL-2.0

//! Loads the kernel that the next reboot starts without the firmware.

use nix::errno::Errno;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Loads `kernel`, whose signature the running one checks as Secure Boot requires.
pub fn load(kernel: &File, initrd: &File, command_line: &CStr) -> io::Result<()> {
    call([kernel, initrd].map(File::as_raw_fd), command_line, 0)
}

/// Undoes [`load`]. systemd would take that kernel for any reboot.
pub fn unload() -> io::Result<()> {
    call([-1, -1], c"", libc::KEXEC_FILE_UNLOAD)
}

fn call([kernel, initrd]: [i32; 2], line: &CStr, flags: i32) -> io::Result<()> {
    let (length, flags) = (line.count_bytes() + 1, libc::c_long::from(flags));
    // SAFETY: The only pointer is that of the command line, with its length.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_kexec_file_load,
            kernel,
            initrd,
            length,
            line.as_ptr(),
            flags,
        )
    })?;
    Ok(())
}
