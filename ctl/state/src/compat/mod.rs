// SPDX-License-Identifier: GPL-2.0
//! Whether processes of one host can run on another: kernel, CPU, vdso, limits and program builds.

pub mod compare;
pub mod cpu;
#[cfg(test)]
pub(crate) mod cpu_models;
pub mod cpu_use;
pub(crate) mod elf;
pub mod facts;
pub(crate) mod glibc;
mod instructions;
pub(crate) mod kernel_features;
pub mod limits;
pub mod read;
pub mod vdso;
pub(crate) mod vdso_code;
