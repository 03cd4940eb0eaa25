// SPDX-License-Identifier: GPL-2.0
//! Threads: credentials, scheduling, signals and CPU settings.

pub mod capture;
pub mod cpu_settings;
pub mod credentials;
pub mod restore;
pub mod validate;
