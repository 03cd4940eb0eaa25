// SPDX-License-Identifier: GPL-2.0
//! AppArmor labels of threads, open files and sockets.
//!
//! AppArmor records the label and the granted permissions of each open file with a path and of each socket. It asks the
//! profile only for further permissions, and `SO_PEERSEC` shows the label, so both are restored. An unaccepted
//! connection is not a file yet: after a migration, `SO_PEERSEC` reports its client as unconfined.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod securityfs;
mod source_text;
