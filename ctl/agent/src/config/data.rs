// SPDX-License-Identifier: GPL-2.0
//! The tables `[copy-dirs]` and `[leave-dirs]`.

use pmig_proto::Target;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Component;
use std::path::Path;
use std::path::PathBuf;

/// Paths by service or container.
#[derive(Debug, Default, Deserialize)]
pub(super) struct PathTable(BTreeMap<WorkloadName, Vec<DataPath>>);

impl PathTable {
    /// Returns the paths of the workload `name`. A key without an engine matches the containers of every engine.
    pub(super) fn of(&self, name: &str) -> Vec<PathBuf> {
        let short = name
            .rsplit_once('/')
            .map(|(_, container)| format!("container:{container}"));
        let entries = self
            .0
            .iter()
            .filter(|(key, _)| key.name() == name || Some(key.name()) == short.as_deref());
        entries
            .flat_map(|(_, paths)| paths)
            .map(|path| path.0.clone())
            .collect()
    }
}

/// A key as it is written, so that two spellings of a name do not replace each other.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
struct WorkloadName(String);

impl WorkloadName {
    fn name(&self) -> &str {
        self.0.strip_prefix("unit:").unwrap_or(&self.0)
    }
}

impl TryFrom<String> for WorkloadName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.parse() {
            _ if text.contains([' ', '*', ',']) => {
                Err("expected one name, without spaces or wildcards".to_owned())
            }
            Ok(Target::Unit(unit)) if unit.ends_with(".service") => Ok(Self(text)),
            Ok(Target::Container(_)) => Ok(Self(text)),
            _ => Err("expected NAME.service or container:NAME, in quotes".to_owned()),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct DataPath(PathBuf);

impl TryFrom<String> for DataPath {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let path = Path::new(&text);
        let mistake = if text.trim() != text {
            "begins or ends with a space"
        } else if !path.is_absolute() {
            "is not an absolute path"
        } else if path.components().any(|part| part == Component::ParentDir) {
            "contains `..`"
        } else if path.parent().is_none() {
            "is the whole host"
        } else if text.contains('*') {
            "has a wildcard, which is not expanded"
        } else {
            return Ok(Self(path.components().collect()));
        };
        Err(format!("{text:?} {mistake}"))
    }
}
