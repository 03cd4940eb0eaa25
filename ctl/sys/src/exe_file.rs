// SPDX-License-Identifier: GPL-2.0
//! Replaces the executable of this process, `/proc/self/exe`, without running the new one (`replace_mm_exe_file()`,
//! kernel/fork.c).

use crate::check_errno;
use crate::job::Forker;
use crate::procfs::maps;
use crate::procfs::path::SELF;
use std::ffi::CStr;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::ptr;

/// `struct prctl_mm_map`
#[repr(C)]
struct MmMap {
    /// The start and the end of the code, the data and the heap.
    ranges: [[u64; 2]; 3],
    start_stack: u64,
    arguments: [u64; 2],
    environment: [u64; 2],
    auxv: u64,
    auxv_size: u32,
    exe_fd: i32,
}

/// Turns the mappings of the executable into anonymous copies, since a mapped one cannot be [replaced](replace).
pub fn unmap(_: &Forker) -> io::Result<()> {
    let text = maps::read(SELF)?;
    let here = unmap as *const () as u64;
    let own = maps::parse(&text).find(|one| one.range.contains(&here));
    let name = own.ok_or(io::ErrorKind::NotFound)?.name;
    for mapping in maps::parse(&text).filter(|one| one.name == name) {
        let old = mapping.range.start as *mut libc::c_void;
        let length = (mapping.range.end - mapping.range.start) as usize;
        let writable = libc::PROT_READ | libc::PROT_WRITE;
        let private = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let fixed = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        // The kernel reads all 64 bits. glibc's `mprotect` passes on the upper half of its `int`, which is undefined.
        let protection = libc::c_long::from(mapping.protection);
        // SAFETY: the copy takes the place of the mapping with the same bytes and protection. There is no other thread that
        // could write to it meanwhile, and this one writes no static.
        unsafe {
            let new = libc::mmap(ptr::null_mut(), length, writable, private, -1, 0);
            check_errno(new as libc::c_long)?;
            if mapping.protection != libc::PROT_NONE {
                libc::memcpy(new, old, length);
            }
            check_errno(libc::syscall(libc::SYS_mprotect, new, length, protection))?;
            check_errno(libc::mremap(new, length, length, fixed, old) as libc::c_long)?;
        }
    }
    Ok(())
}

/// Makes `program` the executable, and `name` the command line. Fails with `EACCES` if `program` is open for writing, or
/// may not be executed. Needs `CAP_CHECKPOINT_RESTORE`.
pub fn replace(_: &Forker, program: BorrowedFd<'_>, name: &'static CStr) -> io::Result<()> {
    // The call sets all boundaries. Only those of the heap have an effect, beyond what procfs shows.
    let start = name.as_ptr() as u64;
    let name = [start, start + name.to_bytes_with_nul().len() as u64];
    // SAFETY: it only reads the break, which no other thread can move.
    let heap = [unsafe { libc::sbrk(0) } as u64; 2];
    let map = MmMap {
        ranges: [name, name, heap],
        start_stack: start,
        arguments: name,
        environment: [name[1]; 2],
        auxv: 0,
        auxv_size: 0,
        exe_fd: program.as_raw_fd(),
    };
    let (option, size) = (libc::PR_SET_MM_MAP as u64, size_of::<MmMap>());
    // SAFETY: the size is that of `map`, which outlives the call. The break stays where it is.
    let result = unsafe { libc::prctl(libc::PR_SET_MM, option, &raw const map, size, 0u64) };
    check_errno(result.into()).map(drop)
}
