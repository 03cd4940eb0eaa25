// SPDX-License-Identifier: GPL-2.0
//! inotify and fanotify.

pub mod capture;
pub mod fanotify;
pub mod inotify;
pub mod resource;
pub mod restore;
pub mod validate;
mod walk;
