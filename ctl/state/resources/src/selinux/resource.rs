// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for SELinux contexts.

use crate::engine::prelude::*;
use crate::selinux::capture;
use crate::selinux::check;
use crate::selinux::contexts;
use crate::selinux::restore;
use pmig_image::error;
use pmig_image::records::charge;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_wire::selinux::subject;
use pmig_wire::selinux::SelinuxContext;
use pmig_wire::selinux::MAX_CONTEXT;

const MAX_BYTES: usize = 128 << 20;

pub(crate) struct SelinuxResource;

impl Resource for SelinuxResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::SelinuxContext],
            decode,
            encode,
            require_complete,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, demands: &mut Demands) {
        let is_foreign = !check::is_within_login(tree, &user.name);
        demands.add_if(
            "an SELinux context other than that of an unconfined login",
            is_foreign,
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, state| {
                capture::describe(tree, state.mode).map_err(error::io("read the SELinux contexts"))
            }),
            AdmitTree(|tree, _, found| check::on_source(tree, found)),
            CheckHost(|tree, state| check::on_destination(tree, &mut state.report)),
            RestoreInstalled(restore::files),
            ModuleLabels(restore::records),
        ]
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    charge(counts.of(record.kind), MAX_BYTES, record)?;
    let (header, context) = parse::<SelinuxContext>(record)?;
    let key = (header.subject.get(), header.id.get());
    let is_text =
        (1..=MAX_CONTEXT).contains(&context.len()) && context.iter().all(u8::is_ascii_graphic);
    if !is_text || !(subject::THREAD..=subject::RUNTIME_FILE).contains(&key.0) {
        return invalid(record.kind, key.1.into(), "invalid subject or context");
    }
    let context = String::from_utf8_lossy(context).into_owned();
    tree.selinux.insert(key, context);
    Ok(())
}

fn encode(tree: &Tree, out: &mut Buffer) {
    for ((subject, id), context) in &tree.selinux {
        let (subject, id) = ((*subject).into(), (*id).into());
        out.record(&SelinuxContext { subject, id }, context.as_bytes());
    }
}

/// A thread without a context would keep the agent's.
fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    let mut threads = tree.processes.iter().flat_map(|image| &image.threads);
    let is_labelled = contexts::of(tree, subject::THREAD).next().is_some();
    match threads
        .find(|thread| is_labelled && contexts::get(tree, subject::THREAD, thread.tid()).is_none())
    {
        Some(thread) => invalid(
            Kind::SelinuxContext,
            thread.tid().into(),
            "a thread has none",
        ),
        None => Ok(()),
    }
}
