// SPDX-License-Identifier: GPL-2.0
//! The target of a migration: which processes it moves.

use serde::Deserialize;
use serde::Serialize;
use std::fmt;
use std::str::FromStr;

/// Processes that migrate together. Their descendants are always included.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Target {
    /// A process of this host, by its PID.
    Process(u32),
    /// All processes of a session.
    Session(u32),
    /// All processes in or below a cgroup (v2), written as in `/proc/PID/cgroup`.
    Cgroup(String),
    /// All processes of a systemd unit. `user@UID/NAME` is a service of that user's manager.
    Unit(String),
    /// The processes of a container, by `NAME` or `ENGINE/NAME`.
    Container(String),
}

/// The text is not a valid target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is neither a PID nor session:SID, cgroup:PATH, unit:NAME, container:NAME or the name of a unit")]
pub struct ParseTargetError(String);

/// Suffixes of the unit types that have processes.
const UNITS: [&str; 3] = [".service", ".scope", ".slice"];

impl FromStr for Target {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, ParseTargetError> {
        let wrong = || ParseTargetError(text.to_owned());
        let number = |text: &str| match text.parse() {
            Ok(0) | Err(_) => Err(wrong()),
            Ok(number) => Ok(number),
        };
        let is_unit = |name: &str| name.matches('/').count() <= name.starts_with("user@").into();
        match text.split_once(':') {
            Some(("session", id)) => Ok(Self::Session(number(id)?)),
            Some(("cgroup", path)) if path.starts_with('/') => Ok(Self::Cgroup(path.to_owned())),
            Some(("unit", name)) if !name.is_empty() && is_unit(name) => {
                Ok(Self::Unit(name.to_owned()))
            }
            Some(("container", name)) if !name.is_empty() => Ok(Self::Container(name.to_owned())),
            None if UNITS.iter().any(|ending| text.ends_with(ending)) && is_unit(text) => {
                Ok(Self::Unit(text.to_owned()))
            }
            None => Ok(Self::Process(number(text)?)),
            _ => Err(wrong()),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(pid) => write!(f, "{pid}"),
            Self::Session(id) => write!(f, "session:{id}"),
            Self::Cgroup(path) => write!(f, "cgroup:{path}"),
            Self::Unit(name) => write!(f, "unit:{name}"),
            Self::Container(name) => write!(f, "container:{name}"),
        }
    }
}

impl Target {
    /// Returns the PID of a [`Target::Process`], otherwise 0.
    pub fn pid(&self) -> u32 {
        match self {
            Self::Process(pid) => *pid,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_what_they_say() {
        let good = [
            ("4711", Target::Process(4711)),
            ("session:12", Target::Session(12)),
            ("cgroup:/a/b", Target::Cgroup("/a/b".into())),
            ("unit:nginx.service", Target::Unit("nginx.service".into())),
            ("container:web", Target::Container("web".into())),
        ];
        for (text, target) in good {
            assert_eq!(text.parse(), Ok(target.clone()));
            assert_eq!(target.to_string(), text);
        }
        assert_eq!("a.scope".parse(), Ok(Target::Unit("a.scope".into())));
        for text in [
            "",
            "0",
            "-1",
            "x",
            "session:",
            "session:0",
            "cgroup:a",
            "unit:",
            "unit:/a.service",
            "user:1",
        ] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }
}
