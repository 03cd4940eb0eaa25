// SPDX-License-Identifier: GPL-2.0
//! Linux AIO contexts (io_setup(2)).
//!
//! A program names a context by the address of its ring. The kernel sizes a ring by the number of possible CPUs, so the
//! vessel asks for one that is large enough, and the module gives it the original size. File I/O completes without the
//! process, so the module waits for it during the freeze.

pub(crate) mod codec;
pub(crate) mod resource;
pub mod restore;
