// SPDX-License-Identifier: GPL-2.0
//! Exit hooks of a service, such as `OnSuccess=` and `ExecStopPost=`. They must run when the service really exits, and
//! not when a migration kills its frozen copy.

use crate::systemd::drop_in::DropIn;
use crate::systemd::drop_in::DROP_IN;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Properties;
use std::io;

/// The properties that hold hooks. `ExecStop=` is not among them: it is there to end a job that still runs.
pub const HOOKS: &str = "OnSuccess,OnFailure,SuccessAction,FailureAction,ExecStopPost";

/// A drop-in that turns them off. Dependencies such as `OnSuccess=` cannot be reset by a drop-in, but systemd refuses to queue a start job
/// in the mode `triggering` (`manager_add_job()`, src/core/manager.c), and only logs that.
pub const NO_HOOKS: &str = "[Unit]
OnSuccessJobMode=triggering
OnFailureJobMode=triggering
SuccessAction=none
FailureAction=none
StartLimitAction=none
[Service]
ExecStopPost=
";

/// Returns the hooks that a unit has.
pub fn among(unit: &Properties) -> Vec<&'static str> {
    let is_set = |name: &&str| !["", "none"].contains(&word(unit, name));
    HOOKS.split(',').filter(is_set).collect()
}

/// Returns whether the service `name` has hooks.
pub fn has_hooks(name: &str) -> io::Result<bool> {
    Ok(!among(&properties(Some(name), HOOKS)?).is_empty())
}

/// Returns whether our drop-in turns off the hooks of the service. Does not query systemd.
pub fn hides_hooks(name: &str) -> bool {
    let text = DropIn::of(name).text();
    text.is_some_and(|text| text.contains(NO_HOOKS))
}

/// Fails if a hook is still in force, because a later drop-in sets it again.
pub fn ensure_hidden(name: &str) -> io::Result<()> {
    let wanted = format!("{HOOKS},OnSuccessJobMode,OnFailureJobMode");
    match in_force(&properties(Some(name), &wanted)?) {
        None => Ok(()),
        Some(hook) => Err(io::Error::other(format!(
            "{hook}= of {name} cannot be turned off: see `systemctl cat {name}` for a drop-in that sorts after {}",
            DROP_IN
        ))),
    }
}

fn in_force(unit: &Properties) -> Option<&'static str> {
    let is_queued = |hook: &&str| word(unit, &format!("{hook}JobMode")) != "triggering";
    among(unit).into_iter().find(is_queued)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::manager::parse;

    #[test]
    fn hooks_are_found_until_they_are_turned_off() {
        let plain = parse("OnSuccess=\nOnFailure=\nSuccessAction=none\nFailureAction=none");
        assert!(among(&plain).is_empty());
        let hooked = parse("OnSuccess=a.service\nOnSuccessJobMode=fail\nFailureAction=reboot");
        assert_eq!(among(&hooked), ["OnSuccess", "FailureAction"]);
        assert_eq!(in_force(&hooked), Some("OnSuccess"));
        let hidden = format!("OnSuccess=a.service\nOnFailure=b.service\n{NO_HOOKS}");
        assert_eq!(in_force(&parse(&hidden)), None);
        let overridden = parse(&format!("{hidden}SuccessAction=poweroff"));
        assert_eq!(in_force(&overridden), Some("SuccessAction"));
    }
}
