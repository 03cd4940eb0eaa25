// SPDX-License-Identifier: GPL-2.0
//! Vessels: the processes that execute lists of system calls and become the restored ones, and the plan that forks them.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "public only between the layers of the state")]

// These import each other.
#[allow(
    dead_code,
    unreachable_pub,
    reason = "shared with the vessel, which uses the rest"
)]
#[path = "../program/abi.rs"]
pub mod abi;
pub mod advice;
pub mod batch;
pub mod cleanup_list;
pub mod clone;
pub mod clone_flags;
mod confine;
pub(crate) mod confinement;
pub mod control;
pub mod distant_pids;
pub mod fork_planner;
pub(crate) mod host_pids;
pub mod idle;
pub mod layout;
pub mod maps;
pub mod opener;
mod patience;
pub mod pid_cursor;
pub mod plan;
pub mod restore_plan;
pub mod spawn;
pub mod spawn_options;
pub mod syscall_list;
pub mod tids;
pub mod unix_address;
pub mod vessel;
