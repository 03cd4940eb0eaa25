// SPDX-License-Identifier: GPL-2.0
//! Keeps a `RuntimeDirectory=` that another service uses. systemd removes it when any of them stops.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use std::io;
use std::path::Path;

const PROPERTY: &str = "RuntimeDirectory";

/// Returns the lines of a drop-in for the service `name`, which pmig may stop.
pub(super) fn settings(name: &str) -> io::Result<&'static str> {
    let unit = properties(Some(name), PROPERTY)?;
    let own = word(&unit, PROPERTY);
    if !own.is_empty() {
        for other in Manager::System.services(&["active", "activating", "reloading"])? {
            if other != name
                && contains_any(own, word(&properties(Some(&other), PROPERTY)?, PROPERTY))
            {
                return Ok("[Service]\nRuntimeDirectoryPreserve=yes\n");
            }
        }
    }
    Ok("")
}

/// Returns whether removing the directories `own` would remove one of `others`.
fn contains_any(own: &str, others: &str) -> bool {
    others.split_whitespace().any(|other| {
        own.split_whitespace()
            .any(|removed| Path::new(other).starts_with(removed))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_shared_with_the_services_in_or_below_it() {
        for (others, is_shared) in [
            ("x php", true),
            ("php/pool", true),
            ("php8 a", false),
            ("", false),
        ] {
            assert_eq!(contains_any("a/b php", others), is_shared, "{others}");
        }
    }
}
