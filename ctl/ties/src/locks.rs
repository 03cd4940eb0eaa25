// SPDX-License-Identifier: GPL-2.0
//! The agent's part when processes take their locks back from their file server: see [`reclaim`].

use crate::record::End;
use crate::record::Record;
use crate::table::TieTable;
use pmig_image::tree::Tree;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_resources::homefs::locks::reclaim;
use std::io;
use std::os::fd::AsFd;

/// Returns the file server of `tree`, if it runs on this host.
fn server_of(table: &TieTable, tree: &Tree) -> io::Result<Option<Record>> {
    let image = tree.homefs.image.as_ref();
    let record = image.and_then(|image| table.get((image.export, Role::Source)));
    match record.filter(|record| matches!(record.end, End::FileServer { .. })) {
        Some(record) => Ok(record.process.find()?.map(|_| record)),
        None => Ok(None),
    }
}

/// Notes in a survey whether its locks keep it a visitor even at home.
pub fn check(table: &TieTable, tree: &mut Tree) -> io::Result<()> {
    if let Some((server, image)) = server_of(table, tree)?.zip(tree.homefs.image.as_mut()) {
        image.has_locked = image.has_locked && reclaim::has_remote_locks(server.process.pid)?;
    }
    Ok(())
}

/// Before `migration` restores the frozen `tree` without its view.
pub fn claim(table: &TieTable, tree: &mut Tree, migration: MigrationId) -> io::Result<()> {
    let Some(server) = server_of(table, tree)? else {
        return Ok(());
    };
    let files = reclaim::claim(tree, server.process.pid)?;
    if files.is_empty() {
        return Ok(());
    }
    table.update(server.key(), false, |record| {
        if let End::FileServer { reclaimed, .. } = &mut record.end {
            *reclaimed = Some((migration, files));
        }
    })
}

/// Before the thaw of `migration`: leaves the locks to its processes alone.
pub(super) fn release(table: &TieTable, migration: MigrationId) {
    for record in table.records() {
        let End::FileServer {
            reclaimed: Some((by, files)),
            ..
        } = &record.end
        else {
            continue;
        };
        let unlock = || match record.process.find()? {
            Some(server) => files
                .iter()
                .try_for_each(|file| file.unlock(server.as_fd())),
            None => Ok(()),
        };
        if let Some(Err(error)) = (*by == migration).then(unlock) {
            let text = format!("the file server holds the locks of the process too, until its frozen copy has ended: {error}");
            table.report(&record, &text);
        }
    }
}
