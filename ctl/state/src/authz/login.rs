// SPDX-License-Identifier: GPL-2.0
//! Decides whether a user may run anything on this host, as sshd does for a command with a key: PAM's `account` stack must
//! admit the user, and the login shell must run commands. The password does not count, unless it has expired.

use nix::unistd::User;
use pmig_core::obstacle::surroundings::USER_LOCKED;
use pmig_host::found::Found;
use pmig_sys::command;
use pmig_sys::pam;
use std::io;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::process::Stdio;

/// The hidden subcommand of pmigctl that prints the result of [`denial`] as a line of JSON.
pub const VERB: &str = "check-login";
/// Neither `nologin` nor `false` nor `true` exits with it.
const PROOF: i32 = 73;

/// Returns the obstacle for the user `name`, who comes from `remote_host` or is on this host already.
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

/// Returns why this host would not run a command for the user `name`.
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
    if let Some(cause) = pam::account_denial(service, name, remote_host)? {
        return Ok(Some(cause));
    }
    shell_denial(&User::from_name(name)?.ok_or(ErrorKind::NotFound)?)
}

fn shell_denial(user: &User) -> io::Result<Option<String>> {
    let shell = match user.shell.as_os_str().is_empty() {
        true => Path::new("/bin/sh"),
        false => &user.shell,
    };
    let status = Command::new(shell)
        .args(["-c", &format!("exit {PROOF}")])
        .env_clear()
        .current_dir("/")
        .uid(user.uid.as_raw())
        .gid(user.gid.as_raw())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    let runs_commands = match status {
        Err(error)
            if [ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind()) =>
        {
            false
        }
        status => status?.code() == Some(PROOF),
    };
    Ok((!runs_commands).then(|| format!("its login shell is {}", shell.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn only_a_shell_that_runs_commands_admits_its_user() -> io::Result<()> {
        let mut user = User::from_name("nobody")?.expect("an account");
        for shell in ["/bin/sh", "/bin/bash", ""] {
            user.shell = shell.into();
            assert_eq!(shell_denial(&user)?, None);
        }
        for shell in [
            "/usr/sbin/nologin",
            "/bin/false",
            "/bin/true",
            "/missing",
            "/etc/passwd",
        ] {
            user.shell = shell.into();
            assert_eq!(
                shell_denial(&user)?,
                Some(format!("its login shell is {shell}"))
            );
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
