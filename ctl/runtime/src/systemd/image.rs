// SPDX-License-Identifier: GPL-2.0
//! Image records of the systemd service that a tree runs as.

use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A systemd service whose main process is in the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceImage {
    /// The name of its unit.
    pub name: String,
    /// PID of the main process.
    pub main: u32,
    /// The tree lacks some processes of the service, or contains others too.
    pub is_parted: bool,
    /// Its unit. Parts of services, and checkpoints of 0.17.0, have none.
    pub unit: Option<UnitImage>,
}

/// What a service's unit is like on the source. Checkpoints store it as JSON, so a new field needs a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitImage {
    pub(super) own: UnitFiles,
    /// Its slice, and the units that its hooks start.
    pub(super) related: Vec<UnitFiles>,
    pub(super) triggers: Vec<UnitFiles>,
    pub(super) conditions: Vec<Condition>,
    /// The names in its `$CREDENTIALS_DIRECTORY`.
    pub(super) credentials: Vec<String>,
    pub(super) watchdog_us: Option<u64>,
    #[serde(default)]
    pub(super) inputs: StartInputs,
}

/// What systemd takes from its host when it starts a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartInputs {
    /// Its credentials and environment files.
    pub(super) files: Vec<InputFile>,
    /// The manager's `Default…=` settings, without that prefix.
    pub(super) defaults: BTreeMap<String, String>,
    /// The variables that the manager passes on, with digests of their values.
    #[serde(default)]
    pub(super) environment: BTreeMap<String, String>,
}

/// A file or directory that systemd reads for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InputFile {
    pub(super) path: PathBuf,
    /// The path without symlinks, if it exists.
    pub(super) target: Option<PathBuf>,
    /// The digest of its contents, if it can be read.
    pub(super) digest: Option<String>,
}

impl UnitImage {
    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        &self.own.name
    }

    /// Returns the last value that its files give to `key`, with specifiers unexpanded.
    pub fn setting(&self, key: &str) -> Option<&str> {
        let lines = self.own.files.iter().flat_map(|file| file.text.lines());
        let mut settings = lines.filter_map(|line| line.split_once('='));
        Some(settings.rfind(|(name, _)| name.trim() == key)?.1.trim())
    }
}

/// The files that define a unit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnitFiles {
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    /// In the order in which systemd applies them.
    pub(super) files: Vec<UnitFile>,
}

/// A unit file or drop-in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnitFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// A condition or assertion, with its specifiers expanded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Condition {
    /// Such as `ConditionPathExists`.
    pub(super) setting: String,
    /// Whether one of those with this prefix, `|`, suffices.
    pub(super) is_triggering: bool,
    pub(super) is_negated: bool,
    pub(super) parameter: String,
}
