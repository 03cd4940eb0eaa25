// SPDX-License-Identifier: GPL-2.0
//! Whether processes of one host can run on another: kernel, CPU, vdso, limits and program builds.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "public only between the layers of the state")]

// Each paragraph is a floor, which imports only from those before it.
pub mod arch;

// These import each other.
pub mod compare;
pub mod cpu;
#[cfg(test)]
pub(crate) mod cpu_models;
pub mod cpu_use;
pub mod elf;
pub mod facts;
pub mod glibc;
mod instructions;
pub mod kernel_features;
pub mod limits;
pub mod read;
pub mod vdso;
pub mod vdso_code;
