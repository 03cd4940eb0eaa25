// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of TUN/TAP devices.

use crate::netns;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::netns::SETUP_OF_DEVICE;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_image::tun::TunImage;
use pmig_wire::file::FileKind;
use pmig_wire::namespace::DEVICE_UP;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::tun::Tun;
use std::collections::HashSet;

/// Decodes a `Tun` record, or the device or configuration of the preceding one.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    if kind == Kind::Tun {
        let (tun, settings) = record.parse::<Tun>().map_err(ImageError::Decode)?;
        let damaged = || ImageError::Decode(DecodeError::Size(kind as u16));
        if tree.tuns.len() >= MAX_FILES {
            return Err(ImageError::TooMany(kind));
        }
        tree.tuns.push(TunImage {
            tun: *tun,
            device: None,
            settings: pmig_image::namespaces::settings_of(settings).ok_or_else(damaged)?,
            setup: Vec::new(),
        });
        return Ok(());
    }
    let last = tree.tuns.last_mut().ok_or(ImageError::Missing(Kind::Tun))?;
    if kind == Kind::NetworkSetup {
        return netns::codec::take_setup(&mut last.setup, record);
    }
    let (device, _) = record.parse().map_err(ImageError::Decode)?;
    match last.device.replace(*device) {
        None => Ok(()),
        Some(_) => Err(ImageError::Duplicate(kind, last.id().into())),
    }
}

/// Appends the records of all TUN/TAP devices.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.tuns {
        buffer.record(
            &one.tun,
            pmig_image::namespaces::lines(&one.settings).as_bytes(),
        );
        if let Some(device) = &one.device {
            buffer.record(device, &[]);
        }
        netns::codec::encode_setup(&one.setup, buffer);
    }
}

/// Checks that each record belongs to a TUN file and has only per-device sysctls and messages: the agent applies them
/// with its own privileges.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.tuns {
        let id = one.id();
        let wrong = |reason| invalid(Kind::Tun, id.into(), reason);
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::Tun, id.into()));
        }
        if resolve(tree, Kind::Tun, id.into(), id)?.kind() != FileKind::Tun {
            return wrong("the file is not /dev/net/tun");
        }
        if u16::try_from(one.tun.mode.get()).is_err() {
            return wrong("invalid network device");
        }
        let of_device = one.device.as_ref().map(|device| {
            let name = pmig_image::netns::device_name(&device.name);
            pmig_image::namespaces::device_sysctls(name)
        });
        let of_device = of_device.as_ref().map_or(&[][..], |own| own);
        if !one
            .settings
            .iter()
            .all(|(name, _)| pmig_image::namespaces::is_in(name, of_device))
        {
            return wrong("unsupported setting");
        }
        if let Some(device) = &one.device {
            let is_good = device.flags.get() & !DEVICE_UP == 0 && device.index.get() > 1;
            if !is_good || !pmig_image::netns::is_name(&device.name) {
                return wrong("invalid network device");
            }
        }
        netns::codec::validate_setup(&one.setup, &SETUP_OF_DEVICE)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::netns::Lifetime;
    use pmig_image::netns::NetlinkConfigImage;
    use pmig_image::process::Image;
    use pmig_wire::namespace::NetworkDevice;
    use zerocopy::FromZeros;

    #[test]
    fn devices_are_read_as_they_were_written() {
        let mut tree = Tree::from(Image::empty(5));
        tree.files.push(file(3, FileKind::Tun, "/dev/net/tun"));
        let mut tun = Tun::new_zeroed();
        tun.file.set(3);
        tun.mode.set(1);
        let mut device = NetworkDevice::new_zeroed();
        device.index.set(7);
        device.name[..4].copy_from_slice(b"tun0");
        let route = NetlinkConfigImage {
            message: libc::RTM_NEWROUTE,
            content: vec![2; 12],
            lifetime: Lifetime::EVER,
        };
        tree.tuns.push(TunImage {
            tun,
            device: Some(device),
            settings: vec![("net/ipv4/conf/tun0/rp_filter".to_owned(), "2".to_owned())],
            setup: vec![route],
        });
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
        let refused = |change: fn(&mut TunImage)| {
            let mut tree = tree.clone();
            change(&mut tree.tuns[0]);
            assert!(Tree::from_records(&tree.to_records()).is_err());
        };
        refused(|one| one.tun.file.set(4));
        refused(|one| one.tun.mode.set(1 << 16));
        refused(|one| one.device.as_mut().expect("a device").index.set(1));
        refused(|one| one.device.as_mut().expect("a device").name = [b'/'; 16]);
        refused(|one| one.settings[0].0 = "net/ipv4/conf/all/rp_filter".to_owned());
        refused(|one| one.setup[0].message = libc::RTM_NEWRULE);
    }
}
