// SPDX-License-Identifier: GPL-2.0
//! Translates the UIDs and GIDs in what the source sends. See [`renumber`].

use crate::host::common::own_tree;
use crate::peer;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_core::obstacle::destination::ACCOUNT_DIFFERS;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_net::link::Link;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_resources::accounts::renumber;
use pmig_resources::codec::tree::TreeCodec;
use pmig_sys::gone::UnlessGone;
use pmig_sys::id_map::IdMap;
use std::borrow::Cow;

/// How the accounts of a service differ on its destination. The default changes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renumbering {
    pub(crate) map: IdMap,
    /// Why the map has no counterparts.
    hindrance: Option<&'static str>,
}

impl Renumbering {
    /// Asks the destination on `link` for its accounts, if a service may need them.
    pub(crate) fn of(survey: &Survey, plan: &Plan, link: &Link) -> Result<Self, Failure> {
        if !survey.has_workload() || survey.is_odd {
            return Ok(Self::default());
        }
        let map = peer::accounts(link)?.map(|accounts| renumber::towards(&accounts));
        let map = map.transpose().map_err(system_error("the accounts"))?;
        let Some(map) = map.filter(|map| *map != IdMap::default()) else {
            return Ok(Self::default());
        };
        let tree = own_tree(&survey.records)?;
        // The numbers in a container are those of its image.
        if tree.container.is_some() {
            return Ok(Self::default());
        }
        let hindrance = if plan
            .member
            .as_ref()
            .is_some_and(|member| member.shares_with_container)
        {
            Some("it shares files with a container")
        } else if let Some(cause) = renumber::hindrance(&tree) {
            Some(cause)
        } else {
            renumber::hindrance_on_host(&tree, &map).map_err(system_error("the accounts"))?
        };
        let map = match hindrance {
            Some(_) => map.without_counterparts(),
            None => map,
        };
        Ok(Self { map, hindrance })
    }

    fn translated(&self, records: &[u8]) -> Result<Tree, Failure> {
        let mut tree = own_tree(records)?;
        if let Some(cause) = renumber::hindrance(&tree) {
            let text =
                format!("its accounts have other numbers on the destination, and now {cause}");
            return Err(Failure::new(FailureCode::NotMovable, text));
        }
        renumber::apply(&mut tree, &self.map);
        Ok(tree)
    }

    /// Returns the survey that the destination gets.
    pub(crate) fn offer<'a>(&self, survey: &'a Survey) -> Result<Cow<'a, Survey>, Failure> {
        if !self.map.renumbers() {
            return Ok(Cow::Borrowed(survey));
        }
        let mut tree = self.translated(&survey.records)?;
        let mut workload = data::workload(&tree).cloned();
        let items = workload.iter_mut().flat_map(|workload| &mut workload.items);
        for item in items.filter(|item| item.digest.is_some()) {
            let digest = pmig_replica::digest_with(&item.path, &item.excluded, &self.map);
            let digest = digest.unless_gone().map_err(system_error("the data"))?;
            item.digest = digest.flatten();
        }
        tree.workload = workload;
        Ok(Cow::Owned(Survey {
            records: tree.to_records(),
            ..survey.clone()
        }))
    }

    /// Returns the records of the frozen processes that the destination gets.
    pub(crate) fn capture<'a>(&self, records: &'a [u8]) -> Result<Cow<'a, [u8]>, Failure> {
        Ok(match self.map.renumbers() {
            true => Cow::Owned(self.translated(records)?.to_records()),
            false => Cow::Borrowed(records),
        })
    }

    /// Tells in each refusal of an account why its number has not been translated.
    pub(crate) fn explain(&self, obstacles: &mut [ObstacleReport]) {
        let refusals = obstacles
            .iter_mut()
            .filter(|report| report.code == ACCOUNT_DIFFERS.code);
        for (report, cause) in refusals.zip(self.hindrance.iter().cycle()) {
            report.message += &format!(", and {cause}");
        }
    }
}
