// SPDX-License-Identifier: GPL-2.0
//! Migration to a host with another vDSO.
//!
//! Programs keep the addresses of its functions, and the old code cannot read the new kernel's vvar pages. So the new vDSO
//! is mapped elsewhere, and the old one is *retired*: a memfd takes its place, with the old code in which each entry jumps
//! to the new function.
//!
//! The module lets threads leave the vDSO before it freezes them, but a stopped thread or a signal frame may still resume
//! in the old code. The memfd therefore begins with constant vvar pages from the source's module. They make such a call
//! fall back to the system call, and give the coarse clocks their values at the freeze. A pending call gets them even
//! on a host with the same code.
//!
//! A retired vDSO migrates like any mapped memfd. On a host with that code the real one takes its place again, unless a
//! call is pending in it, so that moves back and forth add no mappings.
//!
//! A backtrace from inside a redirected call ends there.

pub mod capture;
pub(crate) mod resource;
pub mod restore;
