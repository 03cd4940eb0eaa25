// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for pseudoterminals.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::parse;
use crate::codec::records::push;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::capture_mode::CaptureMode;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::limits::MAX_PROCESSES;
use crate::image::limits::MAX_TERMINALS;
use crate::image::limits::MAX_TERMINAL_BYTES;
use crate::image::tree::Tree;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::tty;
use crate::resources::tty::image::TerminalBytes;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_core::obstacle::destination;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::terminal::TerminalData;

pub(crate) struct TtyResource;

impl Resource for TtyResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::Terminal,
            Kind::TerminalFile,
            Kind::TerminalData,
            Kind::ControllingTerminal,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        let kind = record.kind;
        match kind {
            Kind::Terminal => push(&mut tree.terminals, kind, MAX_TERMINALS, *parse(record)?.0),
            Kind::TerminalFile => {
                push(&mut tree.terminal_files, kind, MAX_FILES, *parse(record)?.0)
            }
            Kind::ControllingTerminal => push(
                &mut tree.controlling_terminals,
                kind,
                MAX_PROCESSES,
                *parse(record)?.0,
            ),
            Kind::TerminalData => {
                let (data, bytes) = parse::<TerminalData>(record)?;
                // An empty line counts against the limit too.
                let cost = bytes.len().saturating_add(1);
                let size = counts.of(kind);
                *size = size.saturating_add(cost);
                let limit = tree.terminals.len().saturating_mul(MAX_TERMINAL_BYTES);
                if *size > limit {
                    return Err(ImageError::TooMany(kind));
                }
                tree.terminal_data.push(TerminalBytes {
                    data: *data,
                    bytes: bytes.to_vec(),
                });
                Ok(())
            }
            _ => Err(ImageError::Unconsumed(kind)),
        }
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        // First, because the limit on queued data depends on the number of pairs.
        out.records(&tree.terminals);
        out.records(&tree.terminal_files);
        for one in &tree.terminal_data {
            out.record(&one.data, &one.bytes);
        }
        out.records(&tree.controlling_terminals);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        tty::validate::terminals(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        tty::validate::complete_terminals(tree)
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Violations) {
        found.add_if(
            "a terminal",
            tree.terminals.iter().any(|one| one.uid != user.uid),
        );
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host && check.mode == CaptureMode::Running {
            if let Some(index) = tty::restore::taken(tree) {
                check
                    .report
                    .add(&destination::TERMINAL_TAKEN, index.to_string());
            }
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Terminal]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => tty::restore::make(restorer),
            _ => Ok(()),
        }
    }

    fn restore(
        &self,
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        if stage == RestoreStage::Sessions {
            for (index, image) in tree.processes.iter().enumerate() {
                tty::restore::settle(restore.vessel(index)?, tree, image, restore.store)?;
            }
        }
        Ok(())
    }
}
