// SPDX-License-Identifier: GPL-2.0
//! What an unprivileged user may migrate, and with which rights it is restored.

pub mod file_access;
pub mod privileges;
pub mod quotas;
pub mod selection;
pub mod unprivileged_user;
