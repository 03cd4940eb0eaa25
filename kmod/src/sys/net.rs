// SPDX-License-Identifier: GPL-2.0

//! Bindings of the network stack, most of whose types are opaque in `kernel::bindings`.
//!
//! Kbuild runs bindgen on `net.h` and keeps what `net_parameters` lists, inline functions included. The types are distinct from
//! their namesakes in `kernel::bindings`, so pointers are cast where the two meet.

#![allow(clashing_extern_declarations, clippy::pedantic)]

use kernel::ffi;

include!(env!("PMIG_NET"));
