// SPDX-License-Identifier: GPL-2.0
//! Makes the members of an ipset a part of each condition that names it, so that hosts are alike only if those are.

use crate::firewall::rules::Field;
use crate::firewall::rules::Ruleset;
use pmig_sys::rtnetlink;
use std::collections::BTreeSet;
use std::io;

/// The attributes of a member, from `linux/netfilter/ipset/ip_set.h`.
const IPSET_ATTR_TIMEOUT: u16 = 6;
const IPSET_ATTR_NAME: u16 = 18;
/// Its timeout, counters, comment and padding.
const WITHOUT_EFFECT: [u16; 5] = [IPSET_ATTR_TIMEOUT, 24, 25, 26, 30];

/// Returns the attributes of each member of the set with this name.
type List<'a> = &'a dyn Fn(&str) -> io::Result<Vec<Vec<u8>>>;

/// Each host bans its own attackers for a while: in the sets of fail2ban and sshguard, and by members that expire.
fn members(name: &str, list: List<'_>) -> io::Result<BTreeSet<Vec<u8>>> {
    let mut all = BTreeSet::new();
    if name.starts_with("f2b-") || name.starts_with("sshguard") {
        return Ok(all);
    }
    for member in list(name)? {
        let attributes = rtnetlink::attributes(&member);
        let find = |wanted| attributes.iter().find(|(kind, _)| *kind == wanted);
        if find(IPSET_ATTR_TIMEOUT).is_some_and(|(_, seconds)| *seconds != [0; 4]) {
            continue;
        }
        // The members of a `list:set` are sets of other types.
        if let Some((_, inner)) = find(IPSET_ATTR_NAME) {
            let inner = String::from_utf8_lossy(inner);
            all.extend(members(inner.trim_end_matches('\0'), list)?);
            continue;
        }
        let key = attributes
            .iter()
            .filter(|(kind, _)| !WITHOUT_EFFECT.contains(kind));
        all.insert(
            key.flat_map(|(kind, value)| rtnetlink::attribute(*kind, value))
                .collect(),
        );
    }
    Ok(all)
}

pub(super) fn add_members(ruleset: &mut Ruleset, list: List<'_>) -> io::Result<()> {
    let chains = ruleset.values_mut().flat_map(|chains| chains.values_mut());
    let rules = chains.flat_map(|chain| &mut chain.rules);
    for condition in rules.flat_map(|rule| &mut rule.conditions) {
        if matches!(&condition.field, Field::Other(option) if option == "--match-set") {
            let text = condition.values.join(",");
            let members = Vec::from_iter(members(text.split(' ').next().unwrap_or(&text), list)?);
            let (count, checksum) = (members.len(), crc32c::crc32c(&members.concat()));
            condition.values = vec![format!("{text} [{count} members, checksum {checksum:x}]")];
        }
    }
    Ok(())
}
