// SPDX-License-Identifier: GPL-2.0

//! Safe wrappers of what the `kernel` crate lacks. Together with [`crate::sys`] the only place with `unsafe`.
//!
//! Lock order, outermost first: session, session table, claims of one session, request of one park, mmap lock of one process,
//! lock of one POSIX timer, siglock of one task; or the lock of the counters of one process.

#[cfg_attr(not(CONFIG_AIO), path = "compat/without/aio.rs")]
pub(crate) mod aio;
pub(crate) mod arch;
pub(crate) mod audit;
pub(crate) mod base;
pub(crate) mod bpf;
mod call;
mod compat;
mod cred;
mod deadline;
mod deferred;
pub(crate) mod demand;
pub(crate) mod deputy;
mod description;
pub(crate) mod dispatch;
mod facts;
pub(crate) mod fault;
pub(crate) mod file;
pub(crate) mod host;
pub(crate) mod hugetlb;
pub(crate) mod identity;
pub(crate) mod inet;
pub(crate) mod io_context;
pub(crate) mod isolation;
#[cfg_attr(not(CONFIG_SECURITY_APPARMOR), path = "compat/without/label.rs")]
pub(crate) mod label;
#[cfg_attr(not(CONFIG_SECURITY_LANDLOCK), path = "compat/without/landlock.rs")]
pub(crate) mod landlock;
mod list;
mod live;
pub(crate) mod lock;
mod lsm;
pub(crate) mod mm;
pub(crate) mod module;
pub(crate) mod mqueue;
mod namespace;
mod net;
pub(crate) mod netlink;
pub(crate) mod pages;
pub(crate) mod park;
mod percpu;
pub(crate) mod policy;
pub(crate) mod prelude;
mod print;
pub(crate) mod regset;
pub(crate) mod relations;
pub(crate) mod requeue;
pub(crate) mod restart;
#[cfg_attr(not(CONFIG_IO_URING), path = "compat/without/ring.rs")]
pub(crate) mod ring;
pub(crate) mod rseq;
pub(crate) mod seccomp;
pub(crate) mod segment;
#[cfg(CONFIG_SECURITY_SELINUX)]
pub(crate) mod selinux;
pub(crate) mod seq_file;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod signal;
pub(crate) mod socket;
pub(crate) mod stop;
pub(crate) mod subject;
mod sync;
pub(crate) mod sysv;
pub(crate) mod table;
pub(crate) mod task;
pub(crate) mod terminal;
pub(crate) mod time;
pub(crate) mod timer;
pub(crate) mod trace;
pub(crate) mod unix;
pub(crate) mod usage;
pub(crate) mod user;
pub(crate) mod vdso;
pub(crate) mod watch;
mod xarray;
