// SPDX-License-Identifier: GPL-2.0
//! Runs `ExecStop=` and `ExecReload=` in the PID namespace of a service that has a PID file among its data.
//!
//! Unlike one in `/run`, that file cannot get the host's PID: PostgreSQL shuts down if `postmaster.pid` has another than its
//! own. The drop-in stays valid after a restart, since it enters whichever namespaces the main process has.

use crate::systemd::drop_in::DropIn;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::ExecCommand;
use crate::systemd::manager::Manager;
use pmig_host::process::own_pid_of;
use pmig_host::view;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::path::PathBuf;

const NSENTER: &str = "/usr/bin/nsenter";

/// It sorts before the drop-in that clears `ExecStop=`.
fn drop_in(name: &str) -> DropIn {
    DropIn::named(name, "zz-pmig-pidns.conf")
}

/// Returns whether a data directory has a PID file at its top.
fn has_pid_file(workload: &Workload) -> io::Result<bool> {
    for item in workload
        .items
        .iter()
        .filter(|item| item.treatment == Treatment::Moved && !item.is_file)
    {
        for entry in fs::read_dir(view::on_host(&item.path))
            .unless_gone()?
            .into_iter()
            .flatten()
        {
            if PathBuf::from(entry?.file_name())
                .extension()
                .is_some_and(|extension| extension == "pid")
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the drop-in that the service would need. It must still have its own settings.
pub(super) fn settings(name: &str, workload: &Workload) -> io::Result<Option<String>> {
    if !has_pid_file(workload)? {
        return Ok(None);
    }
    let (unit, mut text) = (
        properties(Some(name), "User,Group")?,
        "[Service]\n".to_owned(),
    );
    for setting in ["ExecStop", "ExecReload"] {
        let commands = Manager::of(name).commands(name, setting)?;
        // `$MAINPID` is the host's PID.
        if commands
            .iter()
            .flat_map(|command| &command.arguments)
            .any(|argument| argument.contains("MAINPID"))
        {
            continue;
        }
        text.extend([setting, "=\n"]);
        for command in &commands {
            // A stop ends the namespace with the command in it, or finds it gone.
            let may_fail = setting == "ExecStop" || command.has("ignore-failure");
            text.extend([
                setting,
                if may_fail { "=-" } else { "=" },
                &wrap(command, word(&unit, "User"), word(&unit, "Group")),
                "\n",
            ]);
        }
    }
    Ok(Some(text))
}

fn wrap(command: &ExecCommand, user: &str, group: &str) -> String {
    let mut words = Vec::new();
    if !(user.is_empty() || command.has("privileged") || command.has("no-setuid")) {
        words.extend(["/usr/sbin/runuser", "-u", user]);
        words.extend(["-g", group].into_iter().filter(|_| !group.is_empty()));
        words.push("--");
    }
    let words = command.quoted_after(&words);
    format!("+{NSENTER} --target=${{MAINPID}} --pid --mount --wd --{words}")
}

/// Writes these [`settings`] if `main` has another PID than it thinks. They apply from the next reload.
pub(super) fn install(name: &str, main: u32, settings: &str) -> io::Result<()> {
    match own_pid_of(main)? == main {
        true => Ok(()),
        // A user cannot enter that namespace.
        false if Manager::of(name) != Manager::System => Err(io::Error::other(format!(
            "the PID in the PID file of {name} is taken on the destination: restart the service, and try again"
        ))),
        false => drop_in(name).store(settings),
    }
}

/// Removes them, without a reload. Returns whether there were any.
pub(super) fn remove(name: &str) -> io::Result<bool> {
    let is_present = !drop_in(name).is_absent();
    if is_present {
        drop_in(name).unlink()?;
    }
    Ok(is_present)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_user_and_arguments() {
        let command = ExecCommand {
            program: "/bin/ctl".into(),
            arguments: vec!["5% \"a\"".into(), "$DIR".into()],
            ..ExecCommand::default()
        };
        let entered = "+/usr/bin/nsenter --target=${MAINPID} --pid --mount --wd --";
        let words = r#""/bin/ctl" "5%% \"a\"" "$DIR""#;
        assert_eq!(wrap(&command, "", ""), format!("{entered} {words}"));
        assert_eq!(
            wrap(&command, "db", ""),
            format!(r#"{entered} "/usr/sbin/runuser" "-u" "db" "--" {words}"#)
        );
    }
}
