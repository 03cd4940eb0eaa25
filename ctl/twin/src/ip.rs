// SPDX-License-Identifier: GPL-2.0
//! Runs ip(8) in the calling thread's network namespace.

use pmig_sys::command;
use serde::de::DeserializeOwned;
use std::io;
use std::process::Command;

/// Runs it with `arguments`, which spaces separate, and returns its output.
pub(crate) fn run(arguments: &str) -> io::Result<String> {
    let output = Command::new("ip").args(arguments.split(' ')).output();
    let output = output.map_err(|error| io::Error::other(format!("ip of iproute2: {error}")))?;
    command::printed(&output, &format!("ip {arguments}"))
}

/// Returns the objects that it lists.
pub(crate) fn list<T: DeserializeOwned>(arguments: &str) -> io::Result<Vec<T>> {
    Ok(serde_json::from_str(&run(&format!("-json {arguments}"))?)?)
}
