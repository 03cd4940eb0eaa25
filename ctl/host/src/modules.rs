// SPDX-License-Identifier: GPL-2.0
//! Kernel modules of this host.

use std::path::Path;

/// Returns whether a kernel module is loaded. A netlink request to it would autoload it.
pub fn is_loaded(module: &str) -> bool {
    Path::new("/sys/module").join(module).exists()
}
