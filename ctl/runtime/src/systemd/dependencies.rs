// SPDX-License-Identifier: GPL-2.0
//! Starts a member of a group without starting fresh instances of the other members.

use crate::systemd::manager::is_inactive;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use pmig_host::unit_name;
use pmig_host::workload::Workload;
use pmig_sys::deadline::Deadline;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// The units that a start job involves, even that of an active unit.
const NEEDS: [&str; 4] = ["Requires", "Requisite", "BindsTo", "Wants"];
/// Nearly all units need these, and they need too many to query. An ordinary service is ordered after them.
const EARLY_BOOT: [&str; 4] = ["sysinit.target", "basic.target", "system.slice", "-.mount"];
/// How long a member waits for the standby of another.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the [`NEEDS`] of a unit.
type Query<'a> = &'a dyn Fn(&str) -> io::Result<Properties>;

#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// Starts it with all that it needs.
    Start,
    StartAlone,
    /// systemd stops a unit whose `BindsTo=` is inactive.
    Await,
}

#[derive(Debug)]
struct Step {
    unit: String,
    action: Action,
    is_required: bool,
}

fn needs(unit: &Properties) -> impl Iterator<Item = &str> {
    unit.values().flat_map(|list| list.split_whitespace())
}

/// Returns the steps that start `name`, and none of `others`.
fn plan(name: &str, others: &[&str], query: Query<'_>) -> io::Result<Vec<Step>> {
    let (mut units, mut rest) = (BTreeMap::new(), vec![name.to_owned()]);
    while let Some(unit) = rest.pop().filter(|_| !others.is_empty()) {
        if !(units.contains_key(&unit) || others.contains(&&*unit) || EARLY_BOOT.contains(&&*unit))
        {
            let found = query(&unit)?;
            rest.extend(needs(&found).map(str::to_owned));
            units.insert(unit, found);
        }
    }
    let mut dependents = BTreeMap::new();
    while let Some((unit, found)) = units.iter().find(|(unit, found)| {
        !dependents.contains_key(unit.as_str())
            && needs(found)
                .any(|needed| others.contains(&needed) || dependents.contains_key(needed))
    }) {
        dependents.insert(unit.as_str(), found);
    }
    let mut planner = Planner {
        others,
        dependents,
        seen: BTreeSet::new(),
        steps: Vec::new(),
    };
    planner.visit(name, true)?;
    Ok(planner.steps)
}

struct Planner<'a> {
    others: &'a [&'a str],
    /// The units that would pull in one of the others.
    dependents: BTreeMap<&'a str, &'a Properties>,
    seen: BTreeSet<String>,
    steps: Vec<Step>,
}

impl Planner<'_> {
    fn visit(&mut self, name: &str, is_required: bool) -> io::Result<()> {
        if !self.seen.insert(name.to_owned()) {
            return Ok(());
        }
        let step = |unit: &str, action| Step {
            unit: unit.to_owned(),
            action,
            is_required,
        };
        let Some(unit) = self.dependents.get(name).copied() else {
            self.steps.push(step(name, Action::Start));
            return Ok(());
        };
        for setting in ["Requires", "BindsTo", "Wants"] {
            for needed in word(unit, setting).split_whitespace() {
                if !self.others.contains(&needed) {
                    self.visit(needed, is_required && setting != "Wants")?;
                } else if setting == "BindsTo" {
                    self.steps.push(step(needed, Action::Await));
                }
            }
        }
        self.steps.push(step(name, Action::StartAlone));
        Ok(())
    }
}

/// Starts the unit `name` of `workload`, and what it needs outside its group.
pub(super) fn start(name: &str, workload: &Workload) -> io::Result<()> {
    let members = workload.group.iter().map(|member| member.name.as_str());
    let others: Vec<_> = members
        .filter(|member| {
            *member != workload.name
                && member.ends_with(".service")
                && !unit_name::local(member).contains('/')
        })
        .collect();
    let query = |unit: &str| properties(Some(unit), &NEEDS.join(","));
    for Step {
        unit,
        action,
        is_required,
    } in plan(name, &others, &query)?
    {
        let started = match action {
            Action::Start => Manager::of(&unit).start(&unit),
            Action::StartAlone => Manager::of(&unit).start_alone(&unit),
            Action::Await => await_member(&unit),
        };
        match started {
            Err(error) if !is_required => {
                tracing::warn!(%error, unit, "cannot start a wanted unit")
            }
            started => started?,
        }
    }
    Ok(())
}

fn await_member(name: &str) -> io::Result<()> {
    let deadline = Deadline::after(MEMBER_TIMEOUT);
    while is_inactive(name)? {
        if !deadline.pause(Duration::from_millis(200)) {
            return Err(io::Error::other(format!(
                "it has BindsTo={name}, which has not arrived in time"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::manager::parse;

    fn steps(others: &[&str]) -> Vec<String> {
        let query = |unit: &str| {
            Ok(parse(match unit {
                "app" => "Requires=mount umbrella\nBindsTo=cache\nWants=online",
                "umbrella" => "Wants=db app",
                _ => "",
            }))
        };
        let steps = plan("app", others, &query).expect("a plan");
        steps
            .iter()
            .map(|step| format!("{:?} {} {}", step.action, step.unit, step.is_required))
            .collect()
    }

    #[test]
    fn no_start_pulls_in_another_member() {
        assert_eq!(steps(&["unrelated"]), ["Start app true"]);
        assert_eq!(
            steps(&["db", "cache"]),
            [
                "Start mount true",
                "StartAlone umbrella true",
                "Await cache true",
                "Start online false",
                "StartAlone app true"
            ]
        );
    }
}
