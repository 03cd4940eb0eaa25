// SPDX-License-Identifier: GPL-2.0
//! Exit hooks of a service, such as `OnSuccess=` and `ExecStopPost=`. They must run when the service really exits, and
//! not when a migration kills its frozen copy or its placeholder.

use crate::systemd::manager::word;
use crate::systemd::manager::Properties;

/// The properties that hold hooks. `ExecStop=` is not among them: it is there to end a job that still runs.
pub(crate) const HOOKS: &str = "OnSuccess,OnFailure,SuccessAction,FailureAction,ExecStopPost";

/// A drop-in after which the death of a service's processes is no failure, and causes nothing.
///
/// Dependencies such as `OnSuccess=` cannot be reset by a drop-in, but systemd refuses to queue a start job
/// in the mode `triggering` (`manager_add_job()`, src/core/manager.c), and only logs that.
pub(super) const INERT: &str = "[Unit]
OnSuccessJobMode=triggering
OnFailureJobMode=triggering
SuccessAction=none
FailureAction=none
StartLimitAction=none
[Service]
Restart=no
RestartForceExitStatus=
SuccessExitStatus=SIGKILL
ExecReload=
ExecStop=
ExecStopPost=
";

/// Returns the hooks that a unit has.
pub(crate) fn among(unit: &Properties) -> Vec<&'static str> {
    let is_set = |name: &&str| !["", "none"].contains(&word(unit, name));
    HOOKS.split(',').filter(is_set).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::manager::parse;

    #[test]
    fn hooks_are_found_by_their_properties() {
        let plain = parse("OnSuccess=\nOnFailure=\nSuccessAction=none\nFailureAction=none");
        assert!(among(&plain).is_empty());
        let hooked = parse("OnSuccess=a.service\nOnSuccessJobMode=fail\nFailureAction=reboot");
        assert_eq!(among(&hooked), ["OnSuccess", "FailureAction"]);
    }
}
