// SPDX-License-Identifier: GPL-2.0
//! The structure of a Landlock domain. Until 7.2 it is a ruleset.
//!
//! 6.12 logs no denials, and quiet rules came with 7.2. What a kernel lacks reads as the default. Neither affects what is denied.

use crate::kx::live::Live;
use crate::sys::btf;
use pmig_wire::landlock as wire;
use zerocopy::FromZeros;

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

/// Returns which denials of a layer are logged, as bits of [`wire::domain`].
///
/// # Safety
///
/// The node is valid.
pub(in crate::kx) unsafe fn log_flags(_node: *const btf::landlock_hierarchy) -> u32 {
    #[cfg(HAS_LANDLOCK_LOG)]
    // SAFETY: By the safety requirement. Only `log_status` changes, and never from or to `LOG_DISABLED`.
    unsafe {
        let is_logged =
            (&raw const (*_node).log_status).read_volatile() != btf::LANDLOCK_LOG_DISABLED;
        let flag = |bit: u32, flag: u32| if is_logged && bit != 0 { flag } else { 0 };
        flag(
            btf::landlock_hierarchy::log_same_exec(_node),
            wire::domain::LOG_SAME_EXEC,
        ) | flag(
            btf::landlock_hierarchy::log_new_exec(_node),
            wire::domain::LOG_NEW_EXEC,
        )
    }
    #[cfg(not(HAS_LANDLOCK_LOG))]
    wire::domain::LOG_SAME_EXEC
}

/// # Safety
///
/// The node is valid during `'a`.
pub(in crate::kx) unsafe fn quiet_masks<'a>(
    _node: *const btf::landlock_hierarchy,
) -> Option<&'a btf::access_masks> {
    #[cfg(HAS_LANDLOCK_QUIET)]
    // SAFETY: By the safety requirement. The masks do not change.
    return Some(unsafe { &(*_node).quiet_masks });
    #[cfg(not(HAS_LANDLOCK_QUIET))]
    None
}

pub(in crate::kx) fn is_quiet(_layer: &btf::landlock_layer) -> bool {
    #[cfg(HAS_LANDLOCK_QUIET)]
    // SAFETY: The reference is valid for reads.
    return unsafe { btf::landlock_layer_flags::quiet(&_layer.flags) } != 0;
    #[cfg(not(HAS_LANDLOCK_QUIET))]
    false
}

/// Returns the logging state of credentials; the domain is left 0.
pub(in crate::kx) fn log_state(_cred: &btf::landlock_cred_security) -> wire::Subject {
    wire::Subject {
        #[cfg(HAS_LANDLOCK_LOG)]
        same_exec: { _cred.domain_exec }.into(),
        #[cfg(HAS_LANDLOCK_LOG)]
        // SAFETY: The reference is valid for reads.
        flags: match unsafe { btf::landlock_cred_security::log_subdomains_off(_cred) } {
            0 => 0.into(),
            _ => wire::LOG_SUBDOMAINS_OFF.into(),
        },
        ..wire::Subject::new_zeroed()
    }
}

pub(in crate::kx) fn set_log_state(
    _cred: &mut btf::landlock_cred_security,
    _subject: &wire::Subject,
) {
    #[cfg(HAS_LANDLOCK_LOG)]
    {
        let is_off = _subject.flags.get() & wire::LOG_SUBDOMAINS_OFF != 0;
        _cred.domain_exec = _subject.same_exec.get();
        // SAFETY: The reference is valid for writes.
        unsafe { btf::landlock_cred_security::set_log_subdomains_off(_cred, is_off.into()) };
    }
}

/// How the denials of an open file are logged.
#[derive(Default)]
pub(in crate::kx) struct FileLog {
    pub(in crate::kx) deny_masks: u8,
    pub(in crate::kx) quiet: u8,
}

impl FileLog {
    #[allow(clippy::needless_update)]
    pub(in crate::kx) fn of(_file: Live<'_, btf::landlock_file_security>) -> Self {
        Self {
            #[cfg(HAS_LANDLOCK_LOG)]
            deny_masks: crate::kx::live::read_once!(_file, deny_masks),
            #[cfg(HAS_LANDLOCK_QUIET)]
            quiet: crate::kx::live::read_once!(_file, quiet_optional_accesses),
            ..Self::default()
        }
    }

    /// # Safety
    ///
    /// The file is valid, and no system call uses it.
    pub(in crate::kx) unsafe fn set(self, _file: *mut btf::landlock_file_security) {
        #[cfg(HAS_LANDLOCK_LOG)]
        // SAFETY: By the safety requirement.
        unsafe {
            (*_file).deny_masks = self.deny_masks;
            #[cfg(HAS_LANDLOCK_QUIET)]
            (&raw mut (*_file).quiet_optional_accesses).write(self.quiet);
        }
    }
}
