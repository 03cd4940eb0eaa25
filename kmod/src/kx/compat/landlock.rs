// SPDX-License-Identifier: GPL-2.0
//! The structure of a Landlock domain. Until 7.2 it is a ruleset.

use crate::sys::btf;

#[cfg(HAS_LANDLOCK_DOMAIN)]
pub(in crate::kx) type Domain = btf::landlock_domain;
#[cfg(not(HAS_LANDLOCK_DOMAIN))]
pub(in crate::kx) type Domain = btf::landlock_ruleset;

/// Returns the structure with the trees of rules.
#[cfg(HAS_LANDLOCK_DOMAIN)]
pub(in crate::kx) fn rules(domain: *mut Domain) -> *const btf::landlock_rules {
    domain
        .wrapping_byte_add(core::mem::offset_of!(Domain, rules))
        .cast()
}

#[cfg(not(HAS_LANDLOCK_DOMAIN))]
pub(in crate::kx) fn rules(domain: *mut Domain) -> *const Domain {
    domain
}

/// Returns the layers of a domain as their masks. 7.3.4 has just those, and 7.3.8 wraps each in a `layer_config`.
pub(in crate::kx) fn handled_masks<Config>(layers: *mut [Config; 0]) -> *const btf::access_masks {
    // Any further member would restrict the process, and has to be migrated too.
    const { assert!(size_of::<Config>() == size_of::<btf::access_masks>()) };
    layers.cast()
}
