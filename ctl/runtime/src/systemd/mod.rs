// SPDX-License-Identifier: GPL-2.0
//! systemd services.
//!
//! On the destination the service starts before the freeze, with a placeholder, so its directories and cgroup exist, and its limits
//! and memory accounting apply from the start. On the source, the death of the frozen copy must cause nothing. Both use
//! drop-ins below `/run/systemd/system`, which the next agent removes after a crash. The undo log records which service still
//! waits for its main process.
//!
//! **Processes that run have their unit's own settings.** The source's drop-in comes into force at the commit, and the
//! destination's is removed before the thaw. So systemd itself handles every crash, stop and restart.
//!
//! A drop-in of a loaded unit needs a reload of the manager, which no D-Bus call replaces: `Restart=` and `ExecStop=` can be
//! set only while a transient unit is created. The pause waits only until that reload has started. The members of a group share it,
//! so nothing may query systemd between their last barrier and their thaw.
//!
//! A service of a user's manager takes the same way: its [name](pmig_host::unit_name) says which manager has it. That manager is
//! not trusted. pmig keeps its records in root's directories, and uses the user's [`paths`] only with his rights.

pub mod accounting;
pub mod adapter;
pub mod boot;
mod conditions;
mod credentials;
mod dbus;
pub mod departure;
mod dependencies;
pub(crate) mod drop_in;
pub mod dynamic_user;
pub mod fence;
pub(crate) mod hooks;
pub mod image;
pub(crate) mod launcher;
pub mod login;
pub mod manager;
pub mod obstacles;
pub mod paths;
mod pid_namespace;
pub mod restore;
mod runtime_directory;
pub mod scope;
pub mod service;
mod start_inputs;
pub mod triggers;
mod unit_files;
mod volatile;
mod watchdog;
