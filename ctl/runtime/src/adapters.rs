// SPDX-License-Identifier: GPL-2.0
//! The list of all [`Runtime`] adapters, and what is asked of them all.

use crate::container::rollback;
use crate::engines::Dispatch;
use crate::lifecycle::adapter::Containers;
use crate::runtime::Entries;
use crate::runtime::Event;
use crate::runtime::Runtime;
use crate::systemd::adapter::Systemd;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

/// All adapters. Each ignores the processes that it does not supervise.
pub static RUNTIMES: &[&dyn Runtime] = &[&Systemd, &Containers];

/// Undoes what a dead agent had done before it had an undo log, below `directory`, the parent of each [`Job::directory`].
/// This must precede the replay of its `logs`, which alone tell that a container has been handed over.
pub fn clean_up(logs: &[Entries], directory: &Path) {
    let claimed: Vec<String> = logs.iter().filter_map(Entries::container_id).collect();
    rollback::clean_up(directory, &claimed, &Dispatch::engine);
}

/// Has all adapters [recover](Runtime::recover).
pub fn recover(logs: &[(Entries, bool)]) {
    RUNTIMES.iter().for_each(|runtime| runtime.recover(logs));
}

/// Returns the host ports that containers other than `id` publish.
pub fn published_by_others(id: &str) -> io::Result<Vec<SocketAddr>> {
    let all: io::Result<Vec<_>> = RUNTIMES.iter().map(|one| one.published_ports(id)).collect();
    Ok(all?.concat())
}

/// Tells all adapters of `event`.
pub fn notify(event: Event, entries: &mut Entries) {
    RUNTIMES
        .iter()
        .for_each(|runtime| runtime.notify(event, entries));
}
