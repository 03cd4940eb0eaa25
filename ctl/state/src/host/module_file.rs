// SPDX-License-Identifier: GPL-2.0
//! Finds out why `pmig.ko` is not loaded, without loading it.

use std::fs;
use std::process::Command;

/// Returns the cause and its remedy.
pub(super) fn why_not_loaded(release: &str) -> (String, &'static str) {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let lockdown = read("/sys/kernel/security/lockdown");
    let is_enforced = read("/sys/module/module/parameters/sig_enforce").trim() == "Y"
        || (!lockdown.is_empty() && !lockdown.contains("[none]"));
    let output = Command::new("/sbin/modinfo")
        .args(["-F", "signer", "pmig"])
        .output();
    let signer = output
        .ok()
        .filter(|own| own.status.success())
        .map(|own| String::from_utf8_lossy(&own.stdout).into_owned());
    explain(
        release,
        signer.as_deref().map(str::trim),
        is_enforced,
        &read("/proc/keys"),
    )
}

/// `signer` is `None` without a module, and empty for an unsigned one. `keys` is the text of `/proc/keys`.
fn explain(
    release: &str,
    signer: Option<&str>,
    is_enforced: bool,
    keys: &str,
) -> (String, &'static str) {
    match signer {
        None => (
            format!("none is installed for Linux {release}"),
            "install pmig-module for this kernel, or its headers and pmig-dkms (see dkms status); or insmod pmig.ko",
        ),
        Some("") if is_enforced => (
            "it is unsigned, and the kernel requires a signature (Secure Boot)".to_owned(),
            "install pmig-dkms instead, which signs it with this machine's key",
        ),
        Some(signer) if is_enforced && !keys.contains(signer) => (
            format!("the kernel rejects its signature, since the key \"{signer}\" is not enrolled (Secure Boot)"),
            "mokutil --import /var/lib/dkms/mok.pub, reboot, and choose Enroll MOK on the console",
        ),
        Some(_) => ("it is installed".to_owned(), "modprobe pmig; the kernel log says why it does not load"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_matters_only_where_it_is_enforced() {
        for (signer, is_enforced, cause) in [
            (None, true, "none is installed for Linux 7.3"),
            (Some(""), true, "it is unsigned"),
            (Some("other key"), true, "the kernel rejects"),
            (Some("other key"), false, "it is installed"),
            (Some("own key"), true, "it is installed"),
        ] {
            let found = explain("7.3", signer, is_enforced, "asymmetri own key: 1f").0;
            assert!(found.starts_with(cause), "{found}");
        }
    }
}
