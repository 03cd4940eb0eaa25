// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for pseudoterminals.

use crate::engine::prelude::*;
use crate::tty;
use pmig_core::obstacle::destination;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_PROCESSES;
use pmig_image::limits::MAX_TERMINALS;
use pmig_image::limits::MAX_TERMINAL_BYTES;
use pmig_image::records::parse;
use pmig_image::records::push_record;
use pmig_image::tty::TerminalBytes;
use pmig_wire::tty::TerminalData;

pub(crate) struct TtyResource;

impl Resource for TtyResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Terminal,
                Kind::TerminalFile,
                Kind::TerminalData,
                Kind::ControllingTerminal,
            ],
            decode,
            encode,
            validate: tty::validate::terminals,
            require_complete: tty::validate::complete_terminals,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        found.add_if(
            "a terminal",
            tree.terminals.iter().any(|one| !user.has_uid(one.uid)),
        );
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Terminal]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs
            .ptys
            .extend(tree.terminals.iter().map(|one| one.index.get()));
        // All lower indices are opened on the way to the highest.
        needs.fds += needs.ptys.iter().max().map_or(0, |last| *last as usize + 2);
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CheckHost(|_, check| {
                if check.mode == CaptureMode::Running
                    && let Some(index) = check.needs.taken_pty()
                {
                    check
                        .report
                        .add(&destination::TERMINAL_TAKEN, index.to_string());
                }
            }),
            OpenChannels(tty::restore::make),
            RestoreSessionLeader(|tree, restore, index| {
                let image = &tree.processes[index];
                tty::restore::control(restore.vessel(index)?, tree, image, restore.store)
            }),
            RestoreSessions(|tree, restore| {
                for (index, image) in tree.processes.iter().enumerate() {
                    tty::restore::settle(restore.vessel(index)?, tree, image, restore.store)?;
                }
                Ok(())
            }),
        ]
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::Terminal => push_record(&mut tree.terminals, MAX_TERMINALS, record),
        Kind::TerminalFile => push_record(&mut tree.terminal_files, MAX_FILES, record),
        Kind::ControllingTerminal => {
            push_record(&mut tree.controlling_terminals, MAX_PROCESSES, record)
        }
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

fn encode(tree: &Tree, out: &mut Buffer) {
    // First, because the limit on queued data depends on the number of pairs.
    out.records(&tree.terminals);
    out.records(&tree.terminal_files);
    for one in &tree.terminal_data {
        out.record(&one.data, &one.bytes);
    }
    out.records(&tree.controlling_terminals);
}
