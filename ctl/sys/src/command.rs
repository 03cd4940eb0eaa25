// SPDX-License-Identifier: GPL-2.0
//! Runs external programs, such as systemctl and podman, in the host's namespaces.

use crate::setns;
use std::io;
use std::process::Command;
use std::process::Output;
use std::process::Stdio;

/// Timeout of one command, in seconds.
const TIMEOUT_SECONDS: &str = "60";
/// systemd's notification socket (`sd_notify(3)`).
const NOTIFY: &str = "/run/systemd/notify";

/// Runs a command with a timeout and returns its stdout.
pub fn run(words: &[&str]) -> io::Result<String> {
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT_SECONDS).args(words);
    if words.first() == Some(&"systemd-notify") {
        command.env("NOTIFY_SOCKET", NOTIFY);
    }
    let output = setns::outside(|| command.stdin(Stdio::null()).output())?;
    printed(&output, &words.join(" "))
}

/// Returns the stdout of the finished command `name`, or an error with its stderr if it failed.
pub fn printed(output: &Output, name: &str) -> io::Result<String> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => {
            let errors = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!("{name}: {}", errors.trim())))
        }
    }
}
