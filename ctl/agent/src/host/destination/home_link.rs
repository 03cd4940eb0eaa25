// SPDX-License-Identifier: GPL-2.0
//! Connects to the home node for the directories that it serves.

use crate::host::destination::HostDestination;
use pmig_host::paths::path_of;
use pmig_proto::Failure;
use pmig_ties::homefs::LinkedClient;
use std::io;

const HOME_DIRECTORIES: &str = "the directories of the home node";

impl HostDestination {
    /// Begins to connect.
    pub(crate) fn reach_home(&mut self) -> Result<(), Failure> {
        let Some((client, image)) = self
            .homefs_client
            .take()
            .zip(self.tree.homefs.image.as_ref())
        else {
            return Ok(());
        };
        let link = || {
            let table = self.machine.ties.as_deref().zip(self.source.as_ref());
            let (table, source) = table.ok_or(io::ErrorKind::Unsupported)?;
            LinkedClient::new(table, client, image, source)
        };
        self.linked_client = Some(link().map_err(pmig_proto::system_error(HOME_DIRECTORIES))?);
        Ok(())
    }

    /// Waits for the connection, which must not add to the downtime.
    pub(crate) fn wait_for_home(&mut self) -> Result<(), Failure> {
        let Some((client, image)) = self
            .linked_client
            .as_mut()
            .zip(self.tree.homefs.image.as_ref())
        else {
            return Ok(());
        };
        let mut wait = || {
            // The client answers once it is linked.
            let mut all = image.directories.iter();
            all.try_for_each(|one| nix::sys::statvfs::statvfs(path_of(&one.path)).map(drop))?;
            client.wait_for_scope()
        };
        wait().map_err(pmig_proto::system_error(HOME_DIRECTORIES))
    }
}
