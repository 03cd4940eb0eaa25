// SPDX-License-Identifier: GPL-2.0
//! What an unprivileged user may migrate, and with which rights it is restored.
//!
//! Root's migration of a user's process follows only symlinks that root owns. It opens a file that the user could not only
//! if owner and mode are the same on both hosts.

pub(crate) mod file_access;
pub mod login;
pub(crate) mod privileges;
pub(crate) mod quotas;
pub mod selection;
pub mod unprivileged_user;
