// SPDX-License-Identifier: GPL-2.0
//! One folder for each kind of kernel state that moves with a process, and the [`registry`] that lists them.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "public only between the layers of the state")]

// Each paragraph is a floor, which imports only from those before it.
pub mod engine;
pub mod sysctls;

// The resources. Some import each other, but never in a circle.
pub mod accounts;
pub mod aio;
pub(crate) mod apparmor;
pub(crate) mod bpf;
pub mod cgroup;
pub mod container;
pub mod cpu_origin;
pub mod data;
pub(crate) mod events;
pub mod fdtable;
pub mod file_rules;
pub mod files;
pub(crate) mod filesync;
pub(crate) mod fown;
pub(crate) mod fsnotify;
pub mod ghost_files;
pub mod homefs;
pub(crate) mod hugetlb;
pub mod inet;
pub(crate) mod io_uring;
pub(crate) mod kernel_files;
pub(crate) mod landlock;
pub mod locks;
pub mod membership;
pub mod mempolicy;
pub mod mm;
pub mod mounts;
pub(crate) mod mqueue;
pub mod name_services;
pub mod namespaces;
pub(crate) mod nested_namespaces;
pub(crate) mod netlink;
pub mod netns;
pub(crate) mod packet;
pub(crate) mod pidfd;
pub mod pidns;
pub mod pipe;
pub mod private_copies;
pub mod process;
pub(crate) mod ptrace;
pub(crate) mod selinux;
pub mod service;
pub(crate) mod shares;
pub mod siblings;
pub(crate) mod socket_states;
pub(crate) mod sockopt;
pub(crate) mod syslog;
pub mod sysv;
pub mod threads;
pub mod ties;
pub mod timers;
pub(crate) mod tty;
pub(crate) mod tun;
pub mod unix;
pub mod vdso;

pub mod prepared_namespaces;
pub mod registry;
pub(crate) mod shmem_writer;

pub mod codec;
pub mod host_check;
pub mod undo;
