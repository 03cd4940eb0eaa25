// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for unix sockets.

use crate::engine::obstacles::of_file;
use crate::engine::prelude::*;
use crate::unix;
use crate::unix::abstract_names;
use crate::unix::socket_paths;
use crate::unix::socket_paths::SocketPaths;
use pmig_compat::kernel_features;
use pmig_core::obstacle::source;
use pmig_image::unix::UnixSocketImage;
use pmig_wire::unix::message;
use pmig_wire::unix::property;

pub(crate) struct UnixResource;

impl Resource for UnixResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::UnixSocket, Kind::UnixFile, Kind::UnixMessage],
            decode,
            sort: |tree| tree.unix_sockets.sort_by_key(UnixSocketImage::id),
            encode: unix::codec::encode,
            validate: unix::codec::validate,
            require_complete: unix::codec::complete,
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let mut sockets = tree.unix_sockets.iter();
        found.add_if(
            "a unix socket",
            !sockets.all(|end| is_unprivileged_unix(user, tree, end)),
        );
        let mut signed = tree
            .unix_messages
            .iter()
            .map(|one| &one.message)
            .filter(|one| one.flags.get() & message::CREDENTIALS != 0);
        found.add_if(
            "a message of another user",
            !signed.all(|one| user.is(one.uid, one.gid)),
        );
        let sockets = || tree.unix_sockets.iter().map(|end| &end.socket);
        found.quotas.socket_buffers(
            sockets().map(|one| one.send_buffer.get()),
            sockets().map(|one| one.receive_buffer.get()),
        );
    }

    // Stands for all address families, which `FileKind` does not tell apart.
    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Socket]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        // A socket with a closed peer needs a temporary one.
        needs.fds += tree.unix_sockets.len();
        needs
            .held_files
            .extend(tree.unix_messages.iter().flat_map(|one| &one.rights));
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureMounts(|tree, _| unix::capture::describe(tree)),
            AdmitPlan(|tree, _, found| {
                let sockets = unix::restore::one_sided(tree).into_iter();
                found.extend(sockets.map(|id| one_sided_refusal(tree, id)));
            }),
            CheckHost(|tree, check| {
                abstract_names::check(tree, &mut check.report);
                let mut sockets = tree.unix_sockets.iter();
                let refuses_rights = sockets.any(|end| !end.has(property::PASS_RIGHTS));
                kernel_features::PASS_RIGHTS.require(refuses_rights, &mut check.report);
            }),
            CheckPaths(|tree, check| socket_paths::check(tree, &mut check.report)),
            OpenChannels(unix::restore::make),
            RestoreLateFiles(unix::exchange::exchange),
            RestoreQueues(|tree, restore| unix::queues::fill(restore.helper, tree, restore.store)),
            ModulePeers(|tree, process, out| {
                out.records(&unix::codec::makers(tree, process.uses, process.index))
            }),
            UndoHandOver(|_, states, log| states.get_mut::<SocketPaths>().hand_over(log)),
        ]
    }
}

fn one_sided_refusal(tree: &Tree, id: u32) -> Found {
    let socket = tree.unix_socket(id);
    let cause = if socket.is_some_and(|socket| socket.has(property::LISTENING)) {
        "a listener in flight, with a pending connection whose client has no file descriptor"
    } else {
        "connected to an unnamed socket that is not connected to it"
    };
    let mut finding = of_file(tree, &tree.uses(), id, &source::UNIX_STATE);
    finding.message = format!("{} is {cause}", finding.object);
    finding
}

fn is_unprivileged_unix(user: &User, tree: &Tree, end: &UnixSocketImage) -> bool {
    let own = &end.socket;
    let is_log = tree.logs.iter().any(|one| one.file == own.file);
    // Root would connect by path, and by then the user could have replaced the path with a link to a socket of root's.
    // The vessels of a rootless container have only his IDs.
    let is_reached = || {
        let mut listeners = tree.socket_states.pending.values();
        !end.has(property::OWN_NAME)
            || listeners.any(|id| *id == end.id())
            || tree
                .unix_sockets
                .iter()
                .any(|one| one.socket.peer == own.file)
            || tree
                .unix_messages
                .iter()
                .any(|one| one.message.file == own.file)
    };
    (is_log || !end.has(property::PEER_CREDENTIALS) || user.is(own.peer_uid, own.peer_gid))
        && end.file.is_none_or(|file| {
            user.is(file.uid, file.gid) && (user.is_in_container() || !is_reached())
        })
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::UnixSocket => unix::codec::take_socket(tree, record),
        Kind::UnixFile => unix::codec::take_file(tree, record),
        Kind::UnixMessage => unix::codec::take_message(tree, counts.of(kind), record),
        _ => Err(ImageError::Unconsumed(kind)),
    }
}
