// SPDX-License-Identifier: GPL-2.0
//! The names of AppArmor's labels. The LSM interface gives them as the root policy namespace sees them, while a lookup starts in
//! that of the caller (`aa_label_snxprint()`, security/apparmor/label.c).

use pmig_wire::apparmor::STACKED;

/// Returns the policy namespace of a label that has no profile in the root namespace.
fn namespace_of(label: &[u8]) -> Option<&[u8]> {
    label.strip_prefix(b":")?.split(|byte| *byte == b':').next()
}

/// Writes the name of `label` as a task with the label `viewer` sees it, and returns its length if it fits.
pub fn relative(label: &[u8], viewer: &[u8], buffer: &mut [u8]) -> Option<usize> {
    let (own, mut length) = (namespace_of(viewer), 0usize);
    let mut write = |part: &[u8]| {
        let end = length.checked_add(part.len())?;
        buffer.get_mut(length..end)?.copy_from_slice(part);
        length = end;
        Some(())
    };
    let mut rest = label;
    while !rest.is_empty() {
        let mut windows = rest.windows(STACKED.len());
        let next = windows.position(|text| text == STACKED.as_bytes());
        let end = next.map_or(rest.len(), |at| at.saturating_add(STACKED.len()));
        let profile;
        (profile, rest) = rest.split_at_checked(end)?;
        match own.and_then(|own| profile.strip_prefix(b":")?.strip_prefix(own)) {
            Some([b':', name @ ..]) => write(name)?,
            Some([b'/', b'/', inner @ ..]) => write(b":").and_then(|()| write(inner))?,
            _ => write(profile)?,
        }
    }
    Some(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_relative_to_the_namespace_of_the_viewer() {
        for (label, viewer, seen) in [
            ("a//&:box:unconfined", "unconfined", "a//&:box:unconfined"),
            (":twin:unconfined", "unconfined", ":twin:unconfined"),
            (":twin:unconfined", ":twin:unconfined", "unconfined"),
            (":twin:a//hat//&b", ":twin:unconfined", "a//hat//&b"),
            (":twin:a//&:twin//box:b", ":twin:unconfined", "a//&:box:b"),
            (":twin2:a", ":twin:unconfined", ":twin2:a"),
        ] {
            let (label, viewer, mut buffer) = (label.as_bytes(), viewer.as_bytes(), [0; 32]);
            let length = relative(label, viewer, &mut buffer);
            assert_eq!(
                length.and_then(|end| buffer.get(..end)),
                Some(seen.as_bytes())
            );
            assert_eq!(relative(label, viewer, &mut [0; 3]), None);
        }
    }
}
