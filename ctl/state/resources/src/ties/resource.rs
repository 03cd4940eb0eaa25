// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for ties.

use crate::engine::obstacles::of_file;
use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::ties;
use crate::ties::options::OPTIONS;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_image::data;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::once;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_image::ties::TiesImage;
use pmig_relay::spec::Endpoint;
use pmig_wire::ties::Ties;
use pmig_wire::unix::MAX_NAME;
use std::collections::HashSet;

/// Bytes per record.
const CHUNK: usize = 32 * 1024;
/// Maximum size of an image, nearly all of which is data in transit.
const MAX_BYTES: usize = 256 << 20;

pub(crate) struct TiesResource;

impl Resource for TiesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Ties],
            decode,
            encode,
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if(
            "a forwarded connection",
            tree.ties
                .image
                .as_ref()
                .is_some_and(TiesImage::is_forwarded),
        );
        // The proxy acts only on the processes and their new files. `endpoints` gives those the user's credentials.
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Relayed]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += ties::restore::limit(tree);
        needs.proxy = ties::restore::proxy_needs(tree);
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            AdmitTree(obstacles),
            AdmitTree(|tree, mode, found| {
                found.extend(
                    is_forbidden(tree, mode).then(|| Found::process(&source::RELAY_FORBIDDEN)),
                );
            }),
            AdmitPlan(|tree, _, found| admit_bound_sockets(tree, found)),
            CheckHost(check_host),
            OpenChannels(|restorer| {
                match (restorer.tree.ties.of_job(), &restorer.tree.ties.place) {
                    (Some(image), Some(place)) => ties::restore::inherit(restorer, image, place),
                    (Some(image), None) => ties::restore::make(restorer, image),
                    (None, _) => ties::forwarding::restore::install(restorer),
                }
            }),
            RestoreSessionLeader(|tree, restore, index| {
                let pid = tree.processes[index].pid();
                ties::restore::control(restore.vessel(index)?, tree, pid, restore.store)
            }),
            RestoreSessions(|tree, restore| match tree.ties.of_job() {
                Some(image) => ties::restore::give_terminal(restore, tree, image),
                None => Ok(()),
            }),
        ]
    }
}

fn obstacles(tree: &Tree, mode: CaptureMode, found: &mut Vec<Found>) {
    let (Some(image), CaptureMode::Running) = (&tree.ties.image, mode) else {
        return;
    };
    if image.is_forwarded() {
        let is_missing = ties::deputy::check_host().is_err();
        return found.extend(is_missing.then(|| Found::process(&source::RELAY_MISSING)));
    }
    // The proxy stands for the parent, the session and the process group.
    if image.has_parent {
        withdraw(
            found,
            &[
                &source::PARENT_CHANGES,
                &source::SESSION_CHANGES,
                &source::GROUP_CHANGES,
            ],
        );
    }
    found.extend(ties::notes::of(tree, image));
    if tree.homefs.view().is_some() {
        withdraw(found, &[&source::LOCAL_SERVICES]);
    }
    if ties::deputy::check_host().is_err() || ties::deputy::lacks_libraries(tree) {
        found.push(Found::process(&source::RELAY_MISSING));
    }
}

/// A workload's socket that is only bound to an address which stays is restored with `IP_FREEBIND`.
fn admit_bound_sockets(tree: &Tree, found: &mut Vec<Found>) {
    if tree
        .ties
        .image
        .as_ref()
        .is_some_and(TiesImage::is_forwarded)
    {
        let uses = tree.uses();
        let bound = tree.inet_sockets.iter().filter(|end| !end.has_peer());
        let refusals: HashSet<_> = bound
            .map(|end| of_file(tree, &uses, end.id(), &source::ADDRESS_STAYS).message)
            .collect();
        found.retain(|other| !refusals.contains(&other.message));
    }
}

/// Returns whether the processes have a home node, which this host forbids.
fn is_forbidden(tree: &Tree, mode: CaptureMode) -> bool {
    mode == CaptureMode::Running
        && (tree.ties.image.is_some() || tree.homefs.image.is_some())
        && ties::deputy::is_forbidden()
}

fn check_host(tree: &Tree, check: &mut Check<'_>) {
    if is_forbidden(tree, check.mode) {
        let text = "kernel.yama.ptrace_scope is 3".to_owned();
        return check.report.add(&destination::RELAY_FORBIDDEN, text);
    }
    let (Some(image), CaptureMode::Running) = (&tree.ties.image, check.mode) else {
        return;
    };
    if let Err(error) = ties::deputy::check_host() {
        check
            .report
            .add(&destination::RELAY_MISSING, error.to_string());
    }
    if image.channels().any(|spec| spec.endpoint.is_inet()) {
        ties::endpoints::prepare_scratch_network();
    }
}

/// Returns why a peer's image cannot be that of `tree`.
fn flaw(tree: &Tree, image: &TiesImage) -> Option<&'static str> {
    let ids: HashSet<_> = image.channels().map(|spec| spec.id).collect();
    if ids.len() != image.state.channels.len() || ids.len() > MAX_FILES {
        return Some("its channels are too many or not unique");
    }
    if image.files.iter().any(|one| !ids.contains(&one.channel)) {
        return Some("a file has no channel");
    }
    let mut options = image.files.iter().flat_map(|one| &one.options);
    if options.any(|(name, value)| !OPTIONS.contains(name) || value.len() > 16) {
        return Some("unknown socket option");
    }
    let is_valid = |endpoint: &Endpoint| match endpoint {
        Endpoint::Unix { kind, names, .. } => {
            [libc::SOCK_STREAM, libc::SOCK_DGRAM, libc::SOCK_SEQPACKET].contains(kind)
                && names.iter().all(|name| name.len() <= MAX_NAME)
        }
        _ => true,
    };
    if !image
        .channels()
        .all(|spec| is_valid(&spec.endpoint) && (spec.is_shared || !spec.endpoint.is_terminal()))
    {
        return Some("invalid channel");
    }
    if image
        .channels()
        .filter(|spec| spec.endpoint.is_controlling())
        .count()
        > 1
    {
        return Some("several controlling terminals");
    }
    if image.is_forwarded() {
        let is_valid = data::workload(tree).is_some()
            && image
                .channels()
                .all(|spec| spec.endpoint.is_socket() && !spec.is_shared);
        return (!is_valid).then_some("only the sockets of a workload are forwarded");
    }
    let is_member = |pid| tree.place_of(pid).is_some();
    if !is_member(image.job.pid) || (image.leader != 0 && !is_member(image.leader)) {
        return Some("it names another process");
    }
    (!tree.can_have_proxy()).then_some("such a tree cannot have a proxy")
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let (header, chunk) = parse::<Ties>(record)?;
    let (length, own) = (header.length.get() as usize, &mut tree.ties);
    own.chunks.extend_from_slice(chunk);
    if length > MAX_BYTES || own.chunks.len() > length {
        return Err(ImageError::TooMany(Kind::Ties));
    }
    if own.chunks.len() < length {
        return Ok(());
    }
    match postcard::take_from_bytes(&std::mem::take(&mut own.chunks)) {
        Ok((image, [])) => once(&mut own.image, Kind::Ties, image),
        _ => invalid(Kind::Ties, 0, "it cannot be decoded"),
    }
}

fn encode(tree: &Tree, out: &mut Buffer) {
    let encoded = tree.ties.image.as_ref().map(postcard::to_vec);
    // Without its records the relayed files make the image invalid.
    let bytes = encoded.and_then(Result::ok).unwrap_or_default();
    let length = (bytes.len() as u32).into();
    for chunk in bytes.chunks(CHUNK) {
        out.record(&Ties { length }, chunk);
    }
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    let relayed = tree
        .files
        .iter()
        .filter(|of| of.kind() == FileKind::Relayed);
    let listed = tree.ties.image.iter().flat_map(|image| &image.files);
    if !tree.ties.chunks.is_empty() || !relayed.map(|of| of.id()).eq(listed.map(|one| one.file)) {
        return invalid(Kind::Ties, 0, "it does not list the relayed files");
    }
    match tree.ties.image.as_ref().and_then(|image| flaw(tree, image)) {
        Some(reason) => invalid(Kind::Ties, 0, reason),
        None => Ok(()),
    }
}
