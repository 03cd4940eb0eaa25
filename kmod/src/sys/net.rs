// SPDX-License-Identifier: GPL-2.0

//! Bindings of the network stack, which `kernel::bindings` knows mostly by name.
//!
//! Kbuild runs bindgen on `net.h` and keeps what `net_parameters` lists, inline functions included. The types are distinct from
//! their namesakes in `kernel::bindings`, so pointers are cast where the two meet.

#![allow(clashing_extern_declarations, clippy::pedantic)]

use kernel::ffi;

include!(env!("PMIG_NET"));
