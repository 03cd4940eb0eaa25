// SPDX-License-Identifier: GPL-2.0
//! Sets `PMIG_VERSION` to what `scripts/version` prints.

use std::error::Error;
use std::path::Path;
use std::process::Command;

const ROOT: &str = "../..";

fn output(command: &mut Command) -> Result<String, Box<dyn Error>> {
    let output = command.output()?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?}: {errors}").into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn main() -> Result<(), Box<dyn Error>> {
    let script = Path::new(ROOT).join("scripts/version");
    println!("cargo::rerun-if-changed={}", script.display());
    println!("cargo::rerun-if-env-changed=GIT_DIR");
    if Path::new(ROOT).join(".git").exists() {
        // A checkout changes HEAD, and a commit a branch.
        for name in ["HEAD", "refs/heads", "reftable"] {
            let words = ["-c", "safe.directory=*", "rev-parse", "--git-path", name];
            let path = output(Command::new("git").args(words))?;
            // Cargo would take a missing file for changed in every build.
            if Path::new(&path).exists() {
                println!("cargo::rerun-if-changed={path}");
            }
        }
    }
    let version = output(&mut Command::new(script))?;
    println!("cargo::rustc-env=PMIG_VERSION={version}");
    Ok(())
}
