// SPDX-License-Identifier: GPL-2.0

//! One folder for each kind of process state.
//!
//! A folder's `capture.rs` writes records, and [`crate::capture`] calls it. Its `restore.rs` consumes records, and
//! [`crate::restore`] dispatches them by kind. A resource has only the side that needs the kernel's help: the agent and
//! the vessel's stub do the rest with system calls. [`records`] and [`vessel`] serve all resources.

#[cfg(CONFIG_AIO)]
pub(crate) mod aio;
#[cfg_attr(
    not(CONFIG_SECURITY_APPARMOR),
    path = "../kx/compat/without/apparmor.rs"
)]
pub(crate) mod apparmor;
pub(crate) mod audit;
pub(crate) mod bpf;
pub(crate) mod creds;
pub(crate) mod files;
pub(crate) mod hugetlb;
pub(crate) mod inet;
#[cfg(CONFIG_IO_URING)]
pub(crate) mod io_uring;
pub(crate) mod kernel_files;
#[cfg(CONFIG_SECURITY_LANDLOCK)]
pub(crate) mod landlock;
pub(crate) mod mempolicy;
pub(crate) mod mm;
pub(crate) mod mqueue;
pub(crate) mod pidfd;
pub(crate) mod pidns;
pub(crate) mod process;
pub(crate) mod ptrace;
pub(crate) mod records;
pub(crate) mod seccomp;
#[cfg(CONFIG_SECURITY_SELINUX)]
pub(crate) mod selinux;
pub(crate) mod sharing;
pub(crate) mod signals;
pub(crate) mod sysv;
pub(crate) mod threads;
pub(crate) mod timers;
pub(crate) mod tty;
pub(crate) mod unix;
pub(crate) mod usage;
pub(crate) mod user_namespace;
pub(crate) mod vessel;

/// How often to poll a request that may never complete.
const MAX_POLLS: u32 = 50;
