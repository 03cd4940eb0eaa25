// SPDX-License-Identifier: GPL-2.0
//! Vessels: the processes that execute lists of system calls and become the restored ones, and the plan that forks them.

#[allow(
    dead_code,
    unreachable_pub,
    reason = "shared with the vessel, which uses the rest"
)]
#[path = "../../vessel/abi.rs"]
pub(crate) mod abi;
pub(crate) mod advice;
pub(crate) mod batch;
pub(crate) mod cleanup_list;
pub(crate) mod clone;
pub(crate) mod clone_flags;
mod confine;
pub(crate) mod confinement;
pub(crate) mod control;
pub(crate) mod distant_pids;
pub(crate) mod fork_planner;
pub(crate) mod host_pids;
pub(crate) mod idle;
pub(crate) mod layout;
pub(crate) mod maps;
pub(crate) mod opener;
mod patience;
pub mod pid_cursor;
pub(crate) mod plan;
pub mod restore_plan;
pub(crate) mod spawn;
pub mod spawn_options;
pub(crate) mod syscall_list;
pub(crate) mod tids;
pub(crate) mod unix_address;
pub(crate) mod vessel;
