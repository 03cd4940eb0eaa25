// SPDX-License-Identifier: GPL-2.0
//! Finds Landlock state that cannot be migrated.

use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_image::landlock::RuleImage;
use pmig_wire::landlock::file;
use pmig_wire::landlock::rule;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::record::Reader;

/// Returns the Landlock obstacles in a record stream. `name` maps a file ID to its display name.
pub(crate) fn obstacles(records: &[u8], name: impl Fn(u32) -> String) -> Vec<Found> {
    let mut found = Vec::new();
    for record in Reader::new(records).map_while(Result::ok) {
        if let Some(one) = RuleImage::parse(&record)
            .ok()
            .filter(|one| one.has(rule::UNREACHABLE))
        {
            let (inode, device) = (one.rule.object, one.rule.device.get());
            let object = format!(
                "inode {inode} of device {}:{}",
                libc::major(device),
                libc::minor(device)
            );
            found.push(Found::new(&source::LANDLOCK_RULE, object));
        }
        match record.parse::<LandlockFile>() {
            Ok((one, _)) if one.flags.get() & file::SCOPED_OWNER != 0 => {
                found.push(Found::new(&source::LANDLOCK_SIGIO, name(one.file.get())));
            }
            _ => {}
        }
    }
    found
}
