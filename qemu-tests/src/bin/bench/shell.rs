// SPDX-License-Identifier: GPL-2.0

//! Runs the benchmark's scripts on a guest or on a real host.

use std::process::Command;
use std::process::Stdio;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Guest;

/// How long a script in a guest may take, in seconds.
const PATIENCE: u64 = 600;

/// A host on which root runs bash scripts.
pub(crate) trait Shell: Sync {
    /// Returns the trimmed output, or fails with the errors.
    fn execute(&self, script: &str) -> Result<String>;
    /// Returns the address at which the other host reaches it.
    fn ip(&self) -> String;
}

impl Shell for Guest {
    fn execute(&self, script: &str) -> Result<String> {
        self.run_ok_within(PATIENCE, script)
    }

    fn ip(&self) -> String {
        self.address()
    }
}

/// Returns `text` as one word of a shell.
pub(crate) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Like [`Shell::execute`], on this machine.
pub(crate) fn local(script: &str) -> Result<String> {
    let mut bash = Command::new("bash");
    bash.args(["-o", "pipefail", "-ec", script])
        .stdin(Stdio::null());
    let output = bash.output().context("bash")?;
    let [text, errors] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(
        output.status.success(),
        "{script}\n{}: {} {}",
        output.status,
        errors.trim(),
        text.trim()
    );
    Ok(text.trim().to_owned())
}
