// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the systemd service that a tree runs as.

use pmig_host::unit_name;
use pmig_image::error::ImageError;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::image::ServiceImage;
use pmig_runtime::systemd::image::UnitImage;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::service::Service;
use pmig_wire::service::PARTED;

/// Maximum number of services that may have processes in one tree.
const MAX_SERVICES: usize = 1 << 10;
/// Maximum length of a unit name (src/basic/unit-name.h of systemd).
const MAX_NAME: usize = 255;

/// Returns whether `name` is a valid service unit name.
fn is_name(name: &str) -> bool {
    let is_good = |letter: char| letter.is_ascii_alphanumeric() || r":-_.\@".contains(letter);
    let name = unit_name::local(name);
    let stem = name.strip_suffix(".service").unwrap_or_default();
    !stem.is_empty() && name.len() <= MAX_NAME && name.chars().all(is_good)
}

/// Decodes a `Service` record. A NUL and the unit, as JSON, may follow its name.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (own, tail) = record.parse::<Service>().map_err(ImageError::Decode)?;
    let mut parts = tail.splitn(2, |byte| *byte == 0);
    let name = parts.next().unwrap_or_default();
    let unit = parts
        .next()
        .map(serde_json::from_slice::<UnitImage>)
        .transpose();
    let unit = match unit {
        Ok(unit) => unit,
        Err(_) => return invalid(Kind::Service, own.main.get().into(), "invalid unit"),
    };
    tree.services.push(ServiceImage {
        name: String::from_utf8_lossy(name).into_owned(),
        main: own.main.get(),
        is_parted: own.flags.get() & PARTED != 0,
        unit,
    });
    match tree.services.len() > MAX_SERVICES {
        true => Err(ImageError::TooMany(record.kind)),
        false => Ok(()),
    }
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.services {
        let own = Service {
            main: one.main.into(),
            flags: if one.is_parted { PARTED } else { 0 }.into(),
        };
        let mut tail = one.name.clone().into_bytes();
        if let Some(unit) = &one.unit {
            tail.push(0);
            // A failure leaves JSON that is refused.
            let _ = serde_json::to_writer(&mut tail, unit);
        }
        buffer.record(&own, &tail);
    }
}

/// Checks that each service has a valid name and its main process, and that a complete service is the only one.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for one in &tree.services {
        let wrong = |reason| invalid(Kind::Service, one.main.into(), reason);
        if !is_name(&one.name) {
            return wrong("invalid service name");
        }
        if one
            .unit
            .as_ref()
            .is_some_and(|unit| unit.name() != one.name)
        {
            return wrong("it has the unit of another service");
        }
        if tree.place_of(one.main).is_none() {
            return wrong("its main process is missing");
        }
        if !one.is_parted && tree.services.len() > 1 {
            return wrong("a complete service must be the only one");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;

    #[test]
    fn only_service_unit_names_are_accepted() {
        for good in [
            "a.service",
            "user@7/a.service",
            "postgresql@17-main.service",
            r"a\x2db.service",
        ] {
            assert!(is_name(good), "{good}");
        }
        let long = format!("{}.service", "a".repeat(MAX_NAME));
        for bad in [
            "",
            ".service",
            "a.scope",
            "../a.service",
            "user@7/../a.service",
            "a b.service",
            &long,
        ] {
            assert!(!is_name(bad), "{bad}");
        }
    }

    #[test]
    fn processes_are_one_service_or_parts_of_several() {
        let service = |name: &str, main, is_parted| ServiceImage {
            name: name.to_owned(),
            main,
            is_parted,
            unit: None,
        };
        let tree = |services: &[ServiceImage]| Tree {
            services: services.to_vec(),
            ..Tree::from(Image::empty(7))
        };
        let whole = service("a.service", 7, false);
        let alone = tree(std::slice::from_ref(&whole));
        assert!(validate(&alone).is_ok());
        assert_eq!(alone.service(), Some(&whole));
        let parts = tree(&[service("a.service", 7, true), service("b.service", 7, true)]);
        assert!(validate(&parts).is_ok());
        assert_eq!(parts.service(), None);
        for bad in [
            &[whole.clone(), service("b.service", 7, true)][..],
            &[service("a", 7, false)],
            &[service("a.service", 8, false)],
        ] {
            assert!(validate(&tree(bad)).is_err(), "{bad:?}");
        }
    }
}
