// SPDX-License-Identifier: GPL-2.0
//! The settings for placement and load balancing.

use std::time::Duration;

use serde::de::Error;
use serde::Deserialize;
use serde::Deserializer;

/// All labels of a host travel in each gossip packet.
const MAX_LABEL_BYTES: usize = 160;

/// Parses the label of a host.
pub fn parse_label(text: &str) -> Result<String, String> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-=/:".contains(letter);
    match (1..MAX_LABEL_BYTES).contains(&text.len()) && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("a label consists of letters, digits and . _ - = / :".to_owned()),
    }
}

pub(super) fn labels<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let all = Vec::<String>::deserialize(from)?;
    if all.join(" ").len() > MAX_LABEL_BYTES {
        return Err(Error::custom(format!(
            "the labels are longer than {MAX_LABEL_BYTES} characters in all"
        )));
    }
    all.iter()
        .map(|one| parse_label(one).map_err(Error::custom))
        .collect()
}

fn percent<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    Some(u64::deserialize(from)?)
        .filter(|share| *share <= 50)
        .ok_or_else(|| Error::custom("more than 50"))
}

fn positive<'de, D: Deserializer<'de>>(from: D) -> Result<f32, D::Error> {
    Some(f32::deserialize(from)?)
        .filter(|load| *load > 0.0)
        .ok_or_else(|| Error::custom("not above zero"))
}

pub(super) fn time<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    humantime::parse_duration(&String::deserialize(from)?).map_err(Error::custom)
}

/// `[balance]`: the processes that this host moves by itself.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Balance {
    pub(crate) users: Vec<String>,
    pub(crate) cgroups: Vec<String>,
    pub(crate) units: Vec<String>,
    #[serde(rename = "where", deserialize_with = "labels")]
    pub(crate) labels: Vec<String>,
    #[serde(deserialize_with = "percent")]
    pub(crate) min_available_percent: u64,
    pub(crate) max_per_minute: usize,
}

impl Default for Balance {
    fn default() -> Self {
        Self {
            users: Vec::new(),
            cgroups: Vec::new(),
            units: Vec::new(),
            labels: Vec::new(),
            min_available_percent: 10,
            max_per_minute: 20,
        }
    }
}

impl Balance {
    pub(crate) fn is_on(&self) -> bool {
        !(self.users.is_empty() && self.cgroups.is_empty() && self.units.is_empty())
    }
}

/// `[owner]`: when a workstation counts as in use.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Owner {
    #[serde(deserialize_with = "positive")]
    pub(crate) max_load: f32,
    #[serde(deserialize_with = "time")]
    pub(crate) idle: Duration,
}

impl Default for Owner {
    fn default() -> Self {
        Self {
            max_load: 0.5,
            idle: Duration::from_secs(15 * 60),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_of_release_0_3_0_is_read() {
        let file = crate::config::ConfigFile::new(&crate::golden::path("pmig.toml"));
        let config = file.read().expect("read");
        assert_eq!(config.labels, ["gpu", "rack=2"]);
        assert_eq!(config.metrics, "[::]:9788".parse().ok());
        let (balance, owner) = (config.balance, config.owner.expect("a table"));
        assert_eq!(balance.users, ["alice", "@batch"]);
        assert_eq!(balance.cgroups, ["/batch.slice"]);
        assert_eq!(balance.units, ["render.service"]);
        assert_eq!(balance.labels, ["batch"]);
        assert_eq!(
            (balance.min_available_percent, balance.max_per_minute),
            (11, 12)
        );
        assert_eq!(
            (owner.idle, owner.max_load),
            (Duration::from_secs(13 * 60), 1.5)
        );
    }
}
