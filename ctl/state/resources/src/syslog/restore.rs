// SPDX-License-Identifier: GPL-2.0
//! Reconnects syslog and journal sockets to this host's log service.

use crate::engine::fdstore::FileRestorer;
use crate::syslog::codec::endpoint;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::tree::Tree;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::unix_address::address;
use pmig_wire::syslog::LogService;
use pmig_wire::syslog::LogSocket;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileTypeExt;

/// Reports log sockets that this host lacks.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let paths = tree
        .logs
        .iter()
        .filter_map(|own| Some(endpoint(tree, own.service.get())?.0));
    for path in paths.collect::<BTreeSet<_>>() {
        if !fs::metadata(&path).is_ok_and(|found| found.file_type().is_socket()) {
            report.add_at(&destination::LOG_MISSING, path.as_bytes(), "");
        }
    }
}

/// Returns the header of a journal stream: identifier, unit, priority, whether lines may have a level prefix, and
/// whether to forward to syslog, kmsg and the console (sd_journal_stream_fd(3)).
fn stream_header(tree: &Tree, own: &LogSocket) -> String {
    let uses = LazyCell::new(|| tree.uses());
    let holder = uses.descriptors(own.file.get()).first();
    let image = holder.and_then(|holder| tree.processes.get(holder.place));
    let name = image.and_then(|image| image.threads.first());
    let name = name.map_or(&b"pmig"[..], |first| &first.thread.comm);
    let end = name.iter().position(|byte| *byte == 0);
    let name = String::from_utf8_lossy(name.get(..end.unwrap_or(name.len())).unwrap_or_default());
    format!("{}\n\n6\n1\n0\n0\n0\n", name.replace('\n', " "))
}

/// Connects the socket at the restore helper's fd `number`.
pub(crate) fn connect(
    restorer: &FileRestorer<'_>,
    own: &LogSocket,
    number: u32,
) -> Result<(), VesselError> {
    let Some((path, _)) = endpoint(restorer.tree, own.service.get()) else {
        return Ok(());
    };
    let is_stream = own.service.get() == LogService::Lines as u32;
    let mut list = List::new();
    let (place, length) = address(&mut list, path.as_bytes());
    let what = format!("connect to {path}");
    // The journal attributes lines to the effective user that connected (`SO_PEERCRED`). A user chooses where the path of his
    // manager leads.
    let user = match restorer.opener_of(own.file.get())? {
        Opener::User { uid, gid } if is_stream || path.starts_with("/run/user/") => {
            Some((uid, gid))
        }
        _ => None,
    };
    if let Some((uid, gid)) = user {
        list.attempt("become the user", libc::SYS_setresgid, args![-1, gid, -1]);
        list.attempt("become the user", libc::SYS_setresuid, args![-1, uid, -1]);
    }
    list.call(what, libc::SYS_connect, args![number, place, length]);
    if user.is_some() {
        list.attempt("become root", libc::SYS_setresuid, args![-1, 0, -1]);
        list.attempt("become root", libc::SYS_setresgid, args![-1, 0, -1]);
    }
    if is_stream {
        let text = stream_header(restorer.tree, own);
        let bytes = list.data(text.as_bytes());
        let arguments = args![number, bytes, text.len()];
        list.expect(
            "send the journal stream header",
            libc::SYS_write,
            arguments,
            text.len() as u64,
        );
    }
    restorer.restore_helper.run(&list)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_header_names_the_program() {
        let mut tree = pmig_fixtures::image(7);
        pmig_fixtures::add_descriptor(&mut tree.processes[0], 3, 9, 0);
        let own = LogSocket {
            file: 9.into(),
            service: (LogService::Lines as u32).into(),
        };
        assert_eq!(stream_header(&tree, &own), "moved1\n\n6\n1\n0\n0\n0\n");
    }
}
