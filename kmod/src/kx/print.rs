// SPDX-License-Identifier: GPL-2.0
//! Formats the messages of `pr_err!` and its kin. They rely on `%pA`, which a kernel without Rust lacks, and which one
//! with another rustc would misread. So the build gives the `kernel` crate this function for `_printk`.

use crate::sys;
use core::fmt;
use core::fmt::Write;
use kernel::ffi::c_int;
use kernel::ffi::c_void;

/// A message that is cut where it does not fit.
struct Line {
    bytes: [u8; 256],
    length: usize,
}

impl Write for Line {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (to, from) in self.bytes.iter_mut().skip(self.length).zip(text.bytes()) {
            *to = from;
            self.length = self.length.saturating_add(1);
        }
        Ok(())
    }
}

/// # Safety
///
/// The arguments are those of `call_printk` or `call_printk_cont` (rust/kernel/print.rs): `KERN_SOH` and a level, and then
/// the module's name and the `fmt::Arguments`, or only the latter.
#[no_mangle]
unsafe extern "C" fn pmig_printk(
    format: *const [u8; 2],
    first: *const c_void,
    second: *const c_void,
) -> c_int {
    // SAFETY: By the safety requirement.
    let (level, arguments) = unsafe {
        let level = (*format)[1];
        (
            level,
            *if level == b'c' { first } else { second }.cast::<fmt::Arguments<'_>>(),
        )
    };
    let mut line = Line {
        bytes: [0; 256],
        length: 0,
    };
    let _ = line.write_fmt(arguments);
    let format = [
        1, level, b'p', b'm', b'i', b'g', b':', b' ', b'%', b'.', b'*', b's', 0,
    ];
    // SAFETY: The format is terminated, and takes a length and that many bytes.
    unsafe {
        sys::pmig_print(
            format.as_ptr().cast(),
            line.length as c_int,
            line.bytes.as_ptr().cast(),
        )
    }
}
