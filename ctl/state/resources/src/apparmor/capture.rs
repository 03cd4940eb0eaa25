// SPDX-License-Identifier: GPL-2.0
//! Captures the AppArmor profiles that confine the processes.

use crate::apparmor::securityfs;
use crate::apparmor::source_text;
use pmig_image::apparmor::ProfileImage;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_wire::apparmor::Profile;
use std::io;
use zerocopy::little_endian::U32;

/// Records the profiles of all labels, so that the destination can compare them with its own. It does so before the
/// freeze, so only a survey needs them.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> io::Result<()> {
    if capture_mode == CaptureMode::Frozen {
        return Ok(());
    }
    let wanted = securityfs::profiles_of(&tree.labels.names);
    let hashes = securityfs::hashes(&wanted);
    let found = securityfs::modes(&wanted).into_iter();
    let found = found.map(|(name, mode)| {
        Ok(ProfileImage {
            profile: Profile {
                mode: U32::new(mode as u32),
                hash: hashes.get(&name).copied().unwrap_or_default(),
            },
            compilation: Some(source_text::compilation(&name)?),
            name: name.into_bytes(),
        })
    });
    tree.labels.profiles = found.collect::<io::Result<_>>()?;
    Ok(())
}
