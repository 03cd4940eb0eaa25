// SPDX-License-Identifier: GPL-2.0
//! The process image: owned values that are decoded from and encoded to a record stream.
//!
//! A [`tree::Tree`] holds what the module exported of the processes that migrate together. It is decoded and validated
//! once: every reference resolves, counts are bounded, mappings are sorted and disjoint. Later code relies on that and
//! never parses a peer's bytes again.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "public only between the layers of the state")]

// Each paragraph is a floor, which imports only from those before it.
pub mod parallel;
pub mod user;

// These import each other.
pub mod accounts;
pub mod aio;
pub mod apparmor;
pub mod bitmap;
pub mod bpf;
pub mod capture_mode;
pub mod cause;
pub mod cgroup;
pub(crate) mod container;
pub mod cow;
pub mod credentials;
pub mod data;
pub mod error;
pub mod fdtable;
pub mod file;
pub mod file_rules;
pub mod files;
pub mod filesync;
pub mod fsnotify;
pub mod homefs;
pub mod hugetlb;
pub mod inet;
pub mod io_uring;
pub mod kernel_files;
pub mod landlock;
pub mod limits;
pub mod membership;
pub mod mempolicy;
pub mod mounts;
pub mod mqueue;
pub mod namespaces;
pub mod nested_namespaces;
pub mod netlink;
pub mod netns;
pub mod packet;
pub mod pipe;
pub mod private_copies;
pub mod process;
mod queries;
pub mod ranges;
pub mod records;
pub mod references;
pub mod shares;
pub mod shmem;
pub mod siblings;
pub mod socket_states;
pub mod sockopt;
pub mod sysv;
pub mod thread;
pub mod ties;
pub mod tree;
pub mod trees;
pub mod tty;
pub mod tun;
pub mod unix;
pub mod vdso;

pub mod page_scan;
