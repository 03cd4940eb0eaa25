// SPDX-License-Identifier: GPL-2.0
//! The targets of `migrate` and `explain`: several words, each of which may be `compose:PROJECT`.

use crate::cli::names::parse_target;
use pmig_proto::Target;
use pmig_runtime::compose;

/// What moves under one commit.
#[derive(Clone, Debug)]
pub(crate) struct Targets {
    /// The one that is named first.
    pub(crate) first: Target,
    /// The others.
    pub(crate) companions: Vec<Target>,
}

impl Targets {
    pub(super) fn parse(word: &str) -> Result<Self, String> {
        let Some(project) = word.strip_prefix("compose:") else {
            return Ok(Self {
                first: parse_target(word)?,
                companions: Vec::new(),
            });
        };
        let inits = compose::members(project).map_err(|error| error.to_string())?;
        let mut containers = inits.into_iter().map(Target::Process);
        let first = containers
            .next()
            .ok_or_else(|| format!("the Compose project `{project}` has no running container"))?;
        Ok(Self {
            first,
            companions: containers.collect(),
        })
    }

    /// Adds what further `words` name.
    pub(super) fn extend(&mut self, words: &[String]) -> Result<(), String> {
        for word in words {
            let Self { first, companions } = Self::parse(word)?;
            let named = [first].into_iter().chain(companions);
            self.companions
                .extend(named.filter(|target| *target != self.first));
        }
        Ok(())
    }
}
