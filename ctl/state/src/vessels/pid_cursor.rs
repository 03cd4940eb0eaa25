// SPDX-License-Identifier: GPL-2.0
//! Keeps new processes of this host from taking the PIDs of a tree that is about to arrive.

use crate::image::tree::Tree;
use crate::vessels::plan;
use pmig_host::process_tree::last_allocated_pid;
use pmig_sys::procfs::path;
use pmig_sys::sync::lock;
use std::fs;
use std::sync::Mutex;

/// Room for what the processes fork until they are frozen.
const MARGIN: u32 = 4096;

/// Advances `ns_last_pid` beyond the IDs in a survey. If that fails and one is taken, the tree gets a PID namespace.
pub fn spare_pids(tree: &Tree) {
    static CURSOR: Mutex<()> = Mutex::new(());
    let numbers = plan::numbers(tree);
    let _guard = lock(&CURSOR);
    let highest = numbers.iter().max().filter(|_| !numbers.contains(&1));
    let wanted = highest.map(|highest| highest.saturating_add(MARGIN));
    if let Some(wanted) = wanted.filter(|_| wanted > last_allocated_pid()) {
        if let Err(error) = fs::write(path::sysctl("kernel/ns_last_pid"), wanted.to_string()) {
            tracing::debug!(%error, "cannot advance ns_last_pid");
        }
    }
}
