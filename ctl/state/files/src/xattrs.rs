// SPDX-License-Identifier: GPL-2.0
//! Which extended attributes move with a file.

use pmig_sys::selinux;

/// Returns whether an extended attribute belongs to the file, rather than being assigned by each host's LSMs.
pub fn belongs_to_file(name: &[u8]) -> bool {
    if name == selinux::XATTR.to_bytes() {
        return selinux::is_enabled();
    }
    const LSM_ATTRIBUTES: [&[u8]; 4] = [
        b"security.SMACK64",
        b"security.apparmor",
        b"security.ima",
        b"security.evm",
    ];
    !name.is_empty() && !LSM_ATTRIBUTES.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lsm_attributes_are_skipped() {
        assert!(!belongs_to_file(b""));
        assert!(!belongs_to_file(b"security.ima"));
        assert!(belongs_to_file(b"security.capability"));
        assert!(belongs_to_file(b"system.posix_acl_access"));
        assert!(belongs_to_file(b"user.note"));
    }
}
