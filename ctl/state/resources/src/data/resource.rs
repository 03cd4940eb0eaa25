// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for a workload's data.

use crate::engine::prelude::*;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_image::data;
use pmig_image::records::charge;
use pmig_image::records::parse;
use pmig_runtime::lifecycle::data::workload_name;
use pmig_wire::filesync;
use pmig_wire::record::Reader;
use std::path::Component;
use std::path::Path;

const MAX_BYTES: usize = 1 << 20;

pub(crate) struct DataResource;

impl Resource for DataResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Workload],
            decode,
            encode,
            ..Codec::NONE
        }
    }

    /// Root places the data, and fences the unit.
    fn authorize(&self, user: &User, tree: &Tree, demands: &mut Demands) {
        demands.extend(
            data::workload(tree)
                .into_iter()
                .filter(|workload| {
                    !(user.is_in_container() && only_names_container(tree, workload))
                })
                .map(|workload| format!("the data of {}", workload.name)),
        );
    }
}

/// Returns whether `workload` asks for nothing but a record of who owns the container of `tree`.
fn only_names_container(tree: &Tree, workload: &Workload) -> bool {
    tree.container.as_ref().is_some_and(|container| {
        *workload
            == Workload {
                name: workload_name(container),
                lineage: workload.lineage.clone(),
                group: workload.group.clone(),
                surroundings: workload.surroundings.clone(),
                returns_to: workload.returns_to.clone(),
                ..Workload::default()
            }
    })
}

/// Returns the workload in `records`, without decoding the rest.
pub fn workload_among(records: &[u8]) -> Result<Option<Workload>, ImageError> {
    let (mut tree, mut counts) = (Tree::default(), ByteCounts::default());
    for record in Reader::new(records)
        .map_while(Result::ok)
        .filter(|record| record.kind == Kind::Workload)
    {
        decode(&mut tree, &mut counts, &record)?;
    }
    Ok(data::workload(&tree).cloned())
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    charge(counts.of(Kind::Workload), MAX_BYTES, record)?;
    let (header, json) = parse::<filesync::Workload>(record)?;
    add(&mut tree.workload, header.item.get() as usize, json).ok_or(ImageError::Invalid {
        kind: Kind::Workload,
        object: header.item.get().into(),
        reason: "it is malformed or out of order",
    })
}

fn add(workload: &mut Option<Workload>, number: usize, json: &[u8]) -> Option<()> {
    match workload {
        None if number == 0 => {
            let parsed = serde_json::from_slice::<Workload>(json).ok();
            *workload = Some(parsed.filter(|workload| workload.items.is_empty())?);
        }
        Some(workload) if number == workload.items.len() + 1 => {
            workload
                .items
                .push(serde_json::from_slice(json).ok().filter(is_valid)?);
        }
        _ => return None,
    }
    Some(())
}

fn is_valid(item: &DataItem) -> bool {
    let descends = |path: &Path| {
        path.file_name().is_some()
            && path
                .components()
                .all(|part| matches!(part, Component::Normal(_)))
    };
    item.path.strip_prefix("/").is_ok_and(descends)
        && item.excluded.iter().all(|path| descends(path))
        && item.seen_at.iter().all(|path| path.is_absolute())
}

fn encode(tree: &Tree, out: &mut Buffer) {
    let Some(mut workload) = data::workload(tree).cloned() else {
        return;
    };
    let items = std::mem::take(&mut workload.items);
    let parts = [serde_json::to_vec(&workload)]
        .into_iter()
        .chain(items.iter().map(serde_json::to_vec));
    for (item, json) in (0u32..).zip(parts) {
        // A path that is not UTF-8 gives a record that does not decode, which admission refuses.
        out.record(
            &filesync::Workload { item: item.into() },
            &json.unwrap_or_default(),
        );
    }
}
