// SPDX-License-Identifier: GPL-2.0
//! inotify and fanotify.

pub(crate) mod capture;
pub(crate) mod fanotify;
pub(crate) mod inotify;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod validate;
mod walk;
