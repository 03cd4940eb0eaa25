// SPDX-License-Identifier: GPL-2.0

//! User namespaces.

mod restore;

pub(crate) use restore::restore_namespace;
