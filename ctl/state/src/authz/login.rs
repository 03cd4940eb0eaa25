// SPDX-License-Identifier: GPL-2.0
//! Decides whether a user may run anything on this host, as sshd does for a command with a key: PAM's `account` stack must
//! admit the user, and the login shell must run commands. The password does not count, unless it has expired.

use nix::unistd::User;
use pmig_core::obstacle::surroundings::USER_LOCKED;
use pmig_host::found::Found;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::pam;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// The hidden subcommand of pmigctl that prints the result of [`denial`] as a line of JSON.
pub const VERB: &str = "check-login";

/// Returns PAM's obstacle for the user `name`, who comes from `remote_host` or is on this host already.
///
/// A new process asks, since a PAM module may change its caller: pam_slurm_adopt moves it into a job.
pub fn check(name: &str, remote_host: Option<&str>) -> io::Result<Option<Found>> {
    let mut asker = Command::new("/proc/self/exe");
    asker.args([VERB, "--", name]).args(remote_host);
    let printed = command::run_within(&mut asker, VERB, command::TIMEOUT)?;
    // A module may have printed something too.
    let cause: Option<String> = serde_json::from_str(printed.lines().last().unwrap_or_default())?;
    Ok(cause.map(|cause| {
        let object = format!("{name} ({})", pmig_proto::printable(&cause));
        Found::new(&USER_LOCKED, object)
    }))
}

/// Returns why PAM would not admit the user `name`.
pub fn denial(name: &str, remote_host: Option<&str>) -> io::Result<Option<String>> {
    let mut has_sshd = false;
    for path in ["/etc/pam.d/sshd", "/usr/lib/pam.d/sshd"] {
        has_sshd |= Path::new(path).try_exists()?;
    }
    // The rules for remote logins do not bind a local user, such as one in a Slurm job or one restored during the boot.
    let service = match has_sshd && remote_host.is_some() {
        true => c"sshd",
        false => c"su",
    };
    pam::account_denial(service, name, remote_host)
}

/// Returns the obstacle for the user `name` if the login shell runs no commands. It is not tried, since it would run the user's
/// startup files as a child of the agent.
pub fn check_shell(name: &str) -> io::Result<Option<Found>> {
    let user = User::from_name(name)?.ok_or(ErrorKind::NotFound)?;
    let object = format!("{name} (its login shell is {})", user.shell.display());
    Ok((!runs_commands(&user.shell)?).then(|| Found::new(&USER_LOCKED, object)))
}

fn runs_commands(shell: &Path) -> io::Result<bool> {
    // That stands for /bin/sh.
    if shell.as_os_str().is_empty() {
        return Ok(true);
    }
    let Some(status) = fs::metadata(shell).unless_gone()? else {
        return Ok(false);
    };
    let is_stub = ["nologin", "false", "true"]
        .iter()
        .any(|name| shell.ends_with(name));
    Ok(status.is_file() && status.mode() & 0o111 != 0 && !is_stub)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shell_that_runs_commands_admits_its_user() -> io::Result<()> {
        for shell in ["/bin/sh", "/bin/bash", ""] {
            assert!(runs_commands(Path::new(shell))?, "{shell}");
        }
        for shell in ["/usr/sbin/nologin", "/bin/false", "/missing", "/etc/passwd"] {
            assert!(!runs_commands(Path::new(shell))?, "{shell}");
        }
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn pam_admits_root_and_no_unknown_user() -> io::Result<()> {
        assert_eq!(denial("root", None)?, None);
        assert!(denial("no-such-user", None)?.is_some());
        Ok(())
    }
}
