// SPDX-License-Identifier: GPL-2.0
//! What moved processes left behind on this host when they were here before, and notes of what those that live here now have left
//! elsewhere.

use super::ledger::Stamp;
use crate::host::tree::first_alive;
use crate::host::view;
use crate::image::Remnant;
use crate::image::Tree;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Where the notes are. They are gone with the processes when the host is booted.
const NOTES: &str = "/proc/self/root/run/pmig/remnants";

/// The note about a process that was moved here, and about all that it has made since: they have a time namespace that nobody
/// else is in.
fn note_of(pid: u32) -> Option<PathBuf> {
    view::own_time(first_alive(pid)).map(|own| PathBuf::from(format!("{NOTES}/{own}")))
}

/// What the process with this PID on this host, and those around it, have left behind on other hosts.
pub fn of(pid: u32) -> Vec<Remnant> {
    let bytes = note_of(pid).and_then(|note| fs::read(note).ok());
    bytes
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default()
}

/// Notes that for a process which is about to live here.
pub fn note(pid: u32, remnants: &[Remnant]) -> io::Result<()> {
    let Some(note) = note_of(pid) else {
        return Ok(());
    };
    // Numbers of namespaces come back.
    match fs::remove_file(&note) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if remnants.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(NOTES)?;
    fs::write(&note, serde_json::to_vec(remnants)?)
}

/// Removes the notes of processes that are gone.
pub(super) fn clean_up() {
    let notes: Vec<fs::DirEntry> = fs::read_dir(NOTES)
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    if notes.is_empty() {
        return;
    }
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let namespace = |process: fs::DirEntry| {
        let thread = first_alive(process.file_name().to_str()?.parse().ok()?);
        fs::metadata(format!("/proc/{thread}/ns/time")).ok()
    };
    let alive: HashSet<String> = processes
        .filter_map(namespace)
        .map(|found| found.ino().to_string())
        .collect();
    for note in notes {
        let is_alive = note
            .file_name()
            .to_str()
            .is_some_and(|name| alive.contains(name));
        if !is_alive {
            let _ = fs::remove_file(note.path());
        }
    }
}

/// What becomes of the remnants of a tree on this host.
#[derive(Debug, Default)]
pub(super) struct Fate {
    /// Is as it was left here, and gone where the processes were since.
    pub(super) removed: Vec<(Vec<u8>, Stamp)>,
    /// Is on other hosts, as far as this one can tell.
    pub(super) elsewhere: Vec<Remnant>,
}

/// Says what becomes of them. What comes along takes the place of what was left.
pub(super) fn fate(tree: &Tree) -> Fate {
    let coming = tree.files.iter().filter(|of| of.can_be_offered());
    let coming: HashSet<&[u8]> = coming.map(|of| of.path.as_slice()).collect();
    let mut fate = Fate::default();
    for one in &tree.remnants {
        let now = Stamp::of_path(&one.path).ok().flatten();
        match now.filter(|now| now.is_of(one)) {
            None => fate.elsewhere.push(one.clone()),
            Some(now) if !coming.contains(one.path.as_slice()) => {
                fate.removed.push((one.path.clone(), now));
            }
            Some(_) => {}
        }
    }
    fate
}
