// SPDX-License-Identifier: GPL-2.0
//! systemd services.

pub mod hooks;
pub mod image;
pub mod manager;
pub mod obstacles;
pub mod restore;
pub mod service;
