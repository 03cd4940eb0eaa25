// SPDX-License-Identifier: GPL-2.0
//! Reads the loaded AppArmor profiles from securityfs.

use pmig_sys::procfs;
use pmig_wire::apparmor::Mode;
use pmig_wire::apparmor::STACKED;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// One line per profile: its name, and its mode in parentheses.
const LIST: &str = "/sys/kernel/security/apparmor/profiles";
/// One directory per profile.
const POLICY: &str = "/sys/kernel/security/apparmor/policy/profiles";
/// The label of the calling thread.
const OWN: &str = "/proc/thread-self/attr/apparmor/current";

/// Returns the names of the profiles stacked in `labels`.
pub(crate) fn profiles_of(labels: &[Vec<u8>]) -> BTreeSet<String> {
    let names = labels.iter().map(|name| String::from_utf8_lossy(name));
    let parts = |name: &str| name.split(STACKED).map(str::to_owned).collect::<Vec<_>>();
    let mut all: BTreeSet<String> = names.flat_map(|name| parts(&name)).collect();
    // Each policy namespace has its own, `:NAME:unconfined`.
    all.retain(|name| {
        name != "unconfined" && !(name.starts_with(':') && name.ends_with(":unconfined"))
    });
    all
}

/// Parses a line of [`LIST`].
fn parse_line(text: &str) -> Option<(&str, Mode)> {
    let (name, mode) = text.strip_suffix(')')?.rsplit_once(" (")?;
    Some((name, Mode::from_name(mode)?))
}

fn hash(text: &str) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    for (index, byte) in hash.iter_mut().enumerate() {
        let digits = text.get(2 * index..2 * index + 2)?;
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some(hash)
}

/// Collects the hashes of the profiles below a securityfs directory. `above` is the prefix of their names.
fn find_hashes(
    directory: &Path,
    above: &str,
    wanted: &BTreeSet<String>,
    all: &mut BTreeMap<String, [u8; 32]>,
) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()) {
        let read = |name: &str| procfs::read_to_string(path.join(name)).unwrap_or_default();
        let own = read("name");
        let name = format!("{above}{}", own.trim_end_matches('\n'));
        let below = format!("{name}//");
        if wanted.iter().any(|one| one.starts_with(&below)) {
            find_hashes(&path.join("profiles"), &below, wanted, all);
        }
        if wanted.contains(&name) {
            all.extend(hash(&read("sha256")).map(|hash| (name, hash)));
        }
    }
}

/// Returns the SHA-256 of each wanted profile's compiled policy, where the kernel reports one.
pub(crate) fn hashes(wanted: &BTreeSet<String>) -> BTreeMap<String, [u8; 32]> {
    let mut all = BTreeMap::new();
    if !wanted.is_empty() {
        find_hashes(Path::new(POLICY), "", wanted, &mut all);
    }
    all
}

/// Returns the mode of each wanted profile that is loaded.
pub(crate) fn modes(wanted: &BTreeSet<String>) -> BTreeMap<String, Mode> {
    if wanted.is_empty() {
        return BTreeMap::new();
    }
    let list = procfs::read_to_string(LIST).unwrap_or_default();
    let all = list.lines().filter_map(parse_line);
    let found = all.filter(|(name, _)| wanted.contains(*name));
    found.map(|(name, mode)| (name.to_owned(), mode)).collect()
}

/// Returns the label of the calling thread, or `None` if it is unconfined.
pub(crate) fn own_label() -> Option<String> {
    let text = procfs::read_to_string(OWN).ok()?;
    let label = text.trim_end();
    (label != "unconfined").then(|| label.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_consists_of_profiles() {
        let labels = [
            b"a//hat//&b".to_vec(),
            b"unconfined".to_vec(),
            b"b//&:inner:unconfined".to_vec(),
        ];
        let parts: Vec<String> = profiles_of(&labels).into_iter().collect();
        assert_eq!(parts, ["a//hat", "b"]);
    }

    #[test]
    fn profile_modes_and_hashes_are_parsed() {
        assert_eq!(
            parse_line("/usr/bin/man (enforce)"),
            Some(("/usr/bin/man", Mode::Enforce))
        );
        assert_eq!(
            parse_line("a (b) (unconfined)"),
            Some(("a (b)", Mode::Unconfined))
        );
        assert_eq!(parse_line("a (unheard-of)"), None);
        assert_eq!(hash("0g"), None);
        assert_eq!(hash(&"0a".repeat(32)), Some([10; 32]));
    }
}
