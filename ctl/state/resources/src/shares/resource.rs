// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the witnesses of network file systems.

use crate::engine::prelude::*;
use crate::shares::touch::Verdict;
use crate::shares::witnesses;
use pmig_core::obstacle::destination::SHARE_ASSUMED;
use pmig_core::obstacle::destination::SHARE_DIFFERS;
use pmig_core::obstacle::destination::SHARE_UNPROVEN;
use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_host::paths::path_of;
use pmig_image::error;
use pmig_image::records::charge;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_image::shares::Share;
use pmig_wire::mount::MountWitnesses;

const MAX_BYTES: usize = 4 << 20;

pub(crate) struct SharesResource;

impl Resource for SharesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::MountWitnesses],
            decode,
            encode,
            ..Codec::NONE
        }
    }

    /// The witnesses are looked up with the credentials of the processes.
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {}

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| {
                // By the restore of a checkpoint, every witness may have changed.
                match capture.mode == CaptureMode::Running && !tree.copied.is_checkpoint {
                    true => witnesses::describe(tree)
                        .map_err(error::io("inspect the network file systems")),
                    false => Ok(()),
                }
            }),
            CheckPaths(|tree, check| {
                let own = tree.shares.iter();
                for share in
                    own.filter(|share| share.is_written && !tree.homefs.serves(&share.point))
                {
                    let point = path_of(&share.point).display().to_string();
                    match check
                        .report
                        .checked(&point, witnesses::verdict(share, tree))
                    {
                        // Its home's is the original, and the way out has judged the other.
                        Some(Verdict::Assumed) if tree.homefs.is_back => {}
                        Some(Verdict::Assumed) => {
                            check.report.add_at(&SHARE_ASSUMED, &share.point, "")
                        }
                        Some(Verdict::Unproven) => {
                            check.report.add_at(&SHARE_UNPROVEN, &share.point, "")
                        }
                        Some(Verdict::Differs) => {
                            check.report.add_at(&SHARE_DIFFERS, &share.point, "")
                        }
                        Some(Verdict::Proven) | None => {}
                    }
                }
            }),
        ]
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    charge(counts.of(record.kind), MAX_BYTES, record)?;
    let (header, json) = parse::<MountWitnesses>(record)?;
    let is_valid = |share: &Share| {
        let touched = share.touch.iter().map(|touch| &touch.path);
        let mut paths = share.witnesses.iter().map(|(path, _)| path).chain(touched);
        paths.all(|path| (path == b"/" || is_plain(path)) && is_below(path, &share.point))
    };
    match serde_json::from_slice(json).ok().filter(is_valid) {
        Some(share) => tree.shares.push(share),
        None => return invalid(record.kind, header.index.get().into(), "it is malformed"),
    }
    Ok(())
}

fn encode(tree: &Tree, out: &mut Buffer) {
    for (index, share) in (0u32..).zip(&tree.shares) {
        let json = serde_json::to_vec(share).unwrap_or_default();
        out.record(
            &MountWitnesses {
                index: index.into(),
            },
            &json,
        );
    }
}
