// SPDX-License-Identifier: GPL-2.0
//! Checks processes against the destination's system-wide limits.

use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_sys::procfs::system;
use pmig_wire::mm::vma;
use serde::Deserialize;
use serde::Serialize;
use std::path::Path;

/// Limits that apply to every process on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostLimits {
    /// Lowest address that a program may map.
    pub mmap_min_addr: u64,
    /// Whether the kernel has time namespaces.
    pub time_namespaces: bool,
}

impl Default for HostLimits {
    /// A host without limits.
    fn default() -> Self {
        Self {
            mmap_min_addr: 0,
            time_namespaces: true,
        }
    }
}

impl HostLimits {
    /// Reads the limits of this host. An unreadable limit counts as none; the restore fails if there is one.
    pub fn read() -> Self {
        Self {
            mmap_min_addr: system::sysctl("vm/mmap_min_addr").unwrap_or(0),
            time_namespaces: Path::new(&procfs::path::ns(SELF, "time")).exists(),
        }
    }
}

/// Returns the obstacles for `tree` on a host with these limits. Those that creating a vessel reveals are left to
/// the checks of the resources.
pub fn check(tree: &Tree, limits: &HostLimits) -> Vec<Found> {
    let mut found = Vec::new();
    if !limits.time_namespaces {
        found.push(Found::new(
            &destination::TIME_NAMESPACE_UNAVAILABLE,
            "the destination",
        ));
    }
    for mapping in tree.processes.iter().flat_map(|image| &image.vmas) {
        if mapping.start.get() < limits.mmap_min_addr && mapping.flags.get() & vma::SPECIAL == 0 {
            let name = format!("mapping {:x}-{:x}", mapping.start.get(), mapping.end.get());
            found.push(Found::new(&destination::LOW_ADDRESS, name));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    fn codes(limits: HostLimits) -> Vec<&'static str> {
        let mut image = Image::empty(1000);
        let mut mapping = Vma::new_zeroed();
        mapping.start.set(0x1000);
        mapping.end.set(0x2000);
        image.vmas.push(mapping);
        check(&image.into(), &limits)
            .iter()
            .map(|found| found.obstacle.code)
            .collect()
    }

    #[test]
    fn each_limit_has_its_obstacle() {
        let none = HostLimits::default();
        assert_eq!(codes(none), [""; 0]);
        assert_eq!(
            codes(HostLimits {
                mmap_min_addr: 65536,
                ..none
            }),
            ["low-address"]
        );
        assert_eq!(
            codes(HostLimits {
                time_namespaces: false,
                ..none
            }),
            ["time-namespace-unavailable"]
        );
    }
}
