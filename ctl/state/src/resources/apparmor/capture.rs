// SPDX-License-Identifier: GPL-2.0
//! Captures the AppArmor profiles that confine the processes.

use crate::image::apparmor::ProfileImage;
use crate::image::capture_mode::CaptureMode;
use crate::image::tree::Tree;
use crate::resources::apparmor::securityfs;
use pmig_wire::apparmor::Profile;
use zerocopy::little_endian::U32;

/// Records the profiles of all labels, so that the destination can compare them with its own. It does so before the
/// freeze, so only a survey needs them.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) {
    if capture_mode == CaptureMode::Frozen {
        return;
    }
    let wanted = securityfs::profiles_of(&tree.labels.names);
    let hashes = securityfs::hashes(&wanted);
    let found = securityfs::modes(&wanted).into_iter();
    let found = found.map(|(name, mode)| ProfileImage {
        profile: Profile {
            mode: U32::new(mode as u32),
            hash: hashes.get(&name).copied().unwrap_or_default(),
        },
        name: name.into_bytes(),
    });
    tree.labels.profiles = found.collect();
}
