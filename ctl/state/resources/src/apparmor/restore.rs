// SPDX-License-Identifier: GPL-2.0
//! Restores AppArmor labels. Vessels and the restore helper run unconfined; at the end the module labels the threads,
//! and the open files that the agent passes to it.

use crate::apparmor::securityfs;
use crate::apparmor::source_text;
use crate::engine::fdstore::FdStore;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::apparmor::Compilation;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_vessels::vessel::Vessel;
use pmig_wire::apparmor::Mode;
use std::collections::HashMap;
use std::os::fd::OwnedFd;

/// Reports profiles that are missing on this host or differ from the source's.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    if let Some(label) = securityfs::own_label() {
        // Unconfined threads would inherit the agent's label.
        let object = format!("unconfined, because the agent there runs as {label}");
        report.add(&destination::APPARMOR_MISSING, object);
        return;
    }
    let wanted = securityfs::profiles_of(&tree.labels.names);
    let modes = securityfs::modes(&wanted);
    for name in wanted.iter().filter(|name| !modes.contains_key(*name)) {
        report.add(&destination::APPARMOR_MISSING, name.clone());
    }
    if tree.labels.profiles.is_empty() {
        return;
    }
    let hashes = securityfs::hashes(&wanted);
    for there in &tree.labels.profiles {
        let name = String::from_utf8_lossy(&there.name).into_owned();
        let Some(mode) = modes.get(&name) else {
            continue;
        };
        match Mode::from_wire(there.profile.mode.get()) {
            Some(wanted) if wanted != *mode => {
                let object = format!("{name} ({} instead of {})", mode.name(), wanted.name());
                report.add(&destination::APPARMOR_MODE, object);
            }
            _ if hashes.get(&name).copied().unwrap_or_default() != there.profile.hash => {
                let here = report.checked("the AppArmor profiles", source_text::compilation(&name));
                if here.is_some_and(|here| has_other_rules(&here, there.compilation.as_ref())) {
                    report.add(&destination::APPARMOR_DIFFERS, name);
                }
            }
            _ => {}
        }
    }
}

/// Judges two different compilations of a profile. Each kernel gets its own, so between two only the texts can tell.
fn has_other_rules(here: &Compilation, there: Option<&Compilation>) -> bool {
    there.is_none_or(|there| here.kernel == there.kernel || here.text != there.text)
}

/// Duplicates the labelled open files from the restore helper, keyed by ID.
pub(crate) fn reach(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &FdStore,
) -> Result<HashMap<u32, OwnedFd>, VesselError> {
    let mut all = HashMap::new();
    for one in &tree.labels.files {
        let number = store.fd_of(one.file.get())?;
        let file = process::pidfd_getfd(restore_helper.pidfd(), number);
        let file = file.map_err(VesselError::agent(
            "get a file descriptor of the restore helper",
        ))?;
        all.insert(one.file.get(), file);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn between_two_kernels_the_source_text_decides() {
        let compilation = |kernel, text| Compilation {
            kernel: [kernel; 32],
            text: [text; 32],
        };
        let others = [
            compilation(1, 1),
            compilation(2, 1),
            compilation(2, 2),
            compilation(2, 0),
        ];
        assert_eq!(
            others.map(|there| has_other_rules(&compilation(1, 1), Some(&there))),
            [true, false, true, true]
        );
    }
}
