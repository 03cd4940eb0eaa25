// SPDX-License-Identifier: GPL-2.0
//! Tests a service's `Condition…=` and `Assert…=` on the destination. Its placeholder starts without them, but its next start does not.

use crate::container::account::Account;
use crate::systemd::fence::FENCES;
use crate::systemd::image::Condition;
use crate::systemd::manager::Manager;
use pmig_host::workload::DataItem;
use pmig_sys::command;
use std::io;
use std::path::Path;

/// Returns the conditions and assertions of the service `name`, without its fence.
pub(super) fn of(name: &str) -> io::Result<Vec<Condition>> {
    let mut all = Vec::new();
    for property in ["Conditions", "Asserts"] {
        let entries: Vec<(String, bool, bool, String, i32)> =
            Manager::of(name).value(name, "Unit", property)?;
        all.extend(entries.into_iter().map(
            |(setting, is_triggering, is_negated, parameter, _)| Condition {
                setting,
                is_triggering,
                is_negated,
                parameter,
            },
        ));
    }
    all.retain(|condition| !Path::new(&condition.parameter).starts_with(FENCES));
    Ok(all)
}

/// Returns, as lines of a unit file, the conditions that do not depend on the data that is yet to arrive.
fn testable(conditions: &[Condition], items: &[DataItem]) -> Vec<String> {
    let awaits_data = |condition: &Condition| {
        let path = Path::new(&condition.parameter);
        let is_literal = |part: &&Path| !part.to_string_lossy().contains(['*', '?', '[']);
        let literal = path
            .ancestors()
            .find(is_literal)
            .filter(|_| path.is_absolute());
        // A replica has the same files, but need not be on the same kind of mount.
        let is_of_mount = ["MountPoint", "ReadWrite", "Encrypted"]
            .iter()
            .any(|ending| condition.setting.ends_with(ending));
        !is_of_mount
            && literal.is_some_and(|path| {
                items
                    .iter()
                    .any(|item| item.covers(path) || item.path.starts_with(path))
            })
    };
    let is_assertion = |condition: &Condition| condition.setting.starts_with("Assert");
    let is_open = |condition: &&Condition| {
        let is_alternative = |other: &Condition| {
            condition.is_triggering
                && other.is_triggering
                && is_assertion(other) == is_assertion(condition)
        };
        awaits_data(condition)
            || conditions
                .iter()
                .any(|other| is_alternative(other) && awaits_data(other))
    };
    let line = |condition: &Condition| {
        let trigger = if condition.is_triggering { "|" } else { "" };
        let negation = if condition.is_negated { "!" } else { "" };
        format!(
            "{}={trigger}{negation}{}",
            condition.setting,
            condition.parameter.replace('%', "%%")
        )
    };
    conditions
        .iter()
        .filter(|condition| !is_open(condition))
        .map(line)
        .collect()
}

/// Returns those of `conditions` that keep the service from starting here, if any do.
pub(super) fn unmet(
    manager: Manager,
    conditions: &[Condition],
    items: &[DataItem],
) -> io::Result<Option<String>> {
    let lines = testable(conditions, items);
    if lines.is_empty() {
        return Ok(None);
    }
    let user = match manager {
        Manager::System => None,
        Manager::User(uid) => Some(Account::of(&uid.to_string())?.name),
    };
    let words = user
        .iter()
        .flat_map(|name| ["runuser", "-u", name, "--"])
        .chain(["systemd-analyze", "condition", "--"])
        .chain(lines.iter().map(String::as_str));
    let Err(error) = command::run(&Vec::from_iter(words)) else {
        return Ok(None);
    };
    let report = error.to_string();
    let failed = lines
        .iter()
        .filter(|line| report.contains(&format!("{} failed", line.replace("%%", "%"))));
    match Vec::from_iter(failed.map(String::as_str)).join(", ") {
        none if none.is_empty() => Err(error),
        failed => Ok(Some(failed)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tested(lines: &[&str]) -> Vec<String> {
        let parse = |line: &&str| {
            let (setting, value) = line.split_once('=').expect("a setting");
            Condition {
                setting: setting.into(),
                is_triggering: value.starts_with('|'),
                is_negated: value.contains('!'),
                parameter: value.trim_start_matches(['|', '!']).into(),
            }
        };
        let item = DataItem {
            path: "/etc/app/main".into(),
            ..DataItem::default()
        };
        testable(&Vec::from_iter(lines.iter().map(parse)), &[item])
    }

    #[test]
    fn what_the_data_decides_is_not_tested_before_it_arrives() {
        let of_host = [
            "ConditionHost=!a",
            "AssertPathExists=|/etc/other",
            "ConditionPathIsMountPoint=/etc/app/main",
        ];
        assert_eq!(tested(&of_host), of_host);
        let of_data = [
            "AssertPathExists=/etc/app/main/x",
            "ConditionDirectoryNotEmpty=/etc/app",
            "ConditionPathExistsGlob=/etc/app/*/x",
        ];
        assert_eq!(tested(&of_data), [""; 0]);
        let alternatives = [
            "ConditionPathExists=|/etc/app/main/x",
            "ConditionHost=|a",
            "AssertHost=|5%",
        ];
        assert_eq!(tested(&alternatives), ["AssertHost=|5%%"]);
    }
}
