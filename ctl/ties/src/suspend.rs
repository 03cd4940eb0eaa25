// SPDX-License-Identifier: GPL-2.0
//! Keeps the server of a view across a reboot of this host, in a file beside its record. Its clients wait meanwhile.

use crate::record::End;
use crate::record::Record;
use crate::table::TieTable;
use crate::tmp_archive;
use pmig_host::stored_process::Process;
use pmig_relay::files::Suspended;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::poll;
use pmig_resources::homefs::export;
use pmig_runtime::systemd::accounting::Accounting;
use pmig_runtime::systemd::manager;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::time::Duration;

/// How long a server may take to describe all its files. It is below the agent's `TimeoutStopSec=`.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// What follows the [`Suspended`] in the file, except in one of 0.4.0. Variants are only ever added.
#[derive(Serialize, Deserialize)]
enum Trailer {
    First(Accounting),
}

fn path(table: &TieTable, record: &Record) -> PathBuf {
    table
        .directory()
        .join(format!("{}.suspended", record.migration))
}

/// Returns whether an agent that stops expects its host to go away and come back. Without systemd only a drain tells.
pub(super) fn is_due(record: &Record) -> io::Result<bool> {
    let End::FileServer {
        is_view: true,
        is_temporary,
        ..
    } = record.end
    else {
        return Ok(false);
    };
    Ok(match manager::is_init() {
        true => manager::is_shutting_down()? && (is_temporary || manager::is_rebooting()?),
        false => is_temporary,
    })
}

/// Stores the state of a server, which exits.
pub(super) fn suspend(table: &TieTable, record: &Record, server: BorrowedFd<'_>) -> io::Result<()> {
    let trailer = Trailer::First(Accounting::of(record.process.pid)?);
    let (own, theirs) = mailbox::pair()?;
    mailbox::send(server, &Order::Suspend, &[theirs.as_fd()])?;
    drop(theirs);
    if !poll::wait(&[own.as_fd()], ANSWER_LIMIT)? {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let state = mailbox::receive::<Result<Suspended, String>>(own.as_fd())?.0;
    let state = state.map_err(io::Error::other)?;
    let bytes = postcard::to_vec(&(&state, trailer)).map_err(io::Error::other)?;
    let path = path(table, record);
    atomic_file::replace(&path, &bytes, 0o600, Durability::Contents)?;
    // It syncs the directory too.
    table.update(record.key(), true, |_| ())?;
    if let Err(error) = tmp_archive::request(table, record, &state.user) {
        table.report(
            record,
            &format!("its closed files in /tmp are not saved: {error}"),
        );
    }
    Ok(())
}

/// Starts the server of `record` again if it was suspended, and returns the record.
pub(super) fn resume(table: &TieTable, mut record: Record) -> io::Result<Record> {
    let path = path(table, &record);
    let Some(bytes) = fs::read(&path).unless_gone()? else {
        return Ok(record);
    };
    // An earlier agent may have got as far as the record.
    if record.process.find()?.is_none() {
        let (state, rest) = postcard::take_from_bytes(&bytes).map_err(io::Error::other)?;
        let Trailer::First(job) = match rest {
            [] => Trailer::First(Accounting::default()),
            _ => postcard::from_bytes(rest).map_err(io::Error::other)?,
        };
        let pid = export::resume(state, &job)?;
        record.process = Process::of(pid)?;
        table.update(record.key(), true, |stored| {
            stored.process = record.process.clone()
        })?;
    }
    // Once the server has answered a request, that state would repeat it.
    fs::remove_file(&path)?;
    atomic_file::sync_directory(&path).map(|()| record)
}

/// Removes the state of a server, if it is suspended.
pub(super) fn discard(table: &TieTable, record: &Record) -> io::Result<()> {
    stored::remove(&path(table, record)).map(drop)
}
