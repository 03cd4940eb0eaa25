// SPDX-License-Identifier: GPL-2.0
//! Chooses the rules for open files.

use crate::file_rules::listing;
use pmig_files::held;
use pmig_files::held::HeldFile;
use pmig_files::manifest::is_elsewhere;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::file_rules::Ownership;
use pmig_image::file_rules::Rule;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mount::MountSource;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::io::Read;
use std::path::PathBuf;

/// `LogsDirectory=` is below it too.
const LOGS: &str = "/var/log";
/// Their daemons rewrite these at any time, so clients check the header at each lookup.
const HOST_CACHES: [&str; 3] = ["/var/lib/sss/mc", "/var/cache/nscd", "/var/db/nscd"];
/// How many bytes tell text from binary data.
const SAMPLE: u64 = 512;

pub fn describe(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    tree.file_rules.by_file = rules(tree, mode)?;
    Ok(())
}

fn rules(tree: &Tree, mode: CaptureMode) -> Result<BTreeMap<u32, Rule>, CaptureError> {
    let (uses, places) = (
        LazyCell::new(|| tree.uses()),
        LazyCell::new(|| held::places(tree)),
    );
    let choose = |of: &OpenFile| -> io::Result<Option<Rule>> {
        let hold = || held::hold(tree, &uses, &places, of);
        if of.kind() == FileKind::Directory {
            return match listing::has_position(tree, of) && mode == CaptureMode::Frozen {
                true => listing::capture(tree, &uses, of, &hold()?).map(Some),
                false => Ok(None),
            };
        }
        if data::is_replicated(tree, &of.path) {
            return Ok(None);
        }
        let is_cache = |path: PathBuf| HOST_CACHES.iter().any(|cache| path.starts_with(cache));
        if of.can_be_offered()
            && !of.is_writable()
            && host_path(tree, &of.path).is_some_and(is_cache)
        {
            return Ok(Some(Rule::HostCache));
        }
        // Opening the file would break its write lease.
        if !of.can_be_offered() || of.has(open::WRITE_LEASE) || tree.copied.is_checkpoint {
            return Ok(None);
        }
        if let Some(path) = data::root_workload(tree).and_then(|_| host_path(tree, &of.path))
            && path.starts_with(LOGS)
        {
            // By path, since many services open their log for each line.
            return log_rule(&uses, of, &HeldFile::at(path_of(&of.path))?);
        }
        Ok(None)
    };
    let mut rules = BTreeMap::new();
    for of in &tree.files {
        let rule = held::unless_closed(choose(of), mode);
        let rule = rule.map_err(|error| io(format!("inspect {}", of.display()))(error))?;
        rules.extend(rule.flatten().map(|rule| (of.id(), rule)));
    }
    Ok(rules)
}

/// Returns where the host has what the processes see at `path`.
fn host_path(tree: &Tree, path: &[u8]) -> Option<PathBuf> {
    if tree.is_hosts(path) {
        return Some(path_of(path).to_owned());
    }
    let around = tree
        .mounts
        .iter()
        .filter(|mount| is_below(path, &mount.path));
    let mount = around.max_by_key(|mount| mount.path.len())?;
    let rest = path_of(path).strip_prefix(path_of(&mount.path)).ok()?;
    (mount.source == MountSource::Bind).then(|| path_of(&mount.from).join(rest))
}

fn log_rule(uses: &Uses<'_>, of: &OpenFile, file: &HeldFile) -> io::Result<Option<Rule>> {
    if is_elsewhere(&file.path()) {
        return Ok(None);
    }
    let is_log = match (of.has(open::APPEND), of.has(open::READ)) {
        _ if of.has(open::FOLLOWS) => true,
        _ if !of.is_writable() || !uses.vmas(of.id()).is_empty() => false,
        (true, false) => true,
        (true, true) => is_text(file)?,
        // A user of pwrite(2) has offsets of its own, and leaves the position at 0.
        (false, false) => {
            (of.file.position.get() != 0 || of.file.size.get() == 0) && is_text(file)?
        }
        (false, true) => false,
    };
    if !is_log {
        return Ok(Some(Rule::DataAmongLogs));
    }
    let ownership = |path: &[u8]| fs::metadata(path_of(path)).map(|found| Ownership::from(&found));
    let directories = ancestor_directories(&of.path).into_iter().map(ownership);
    Ok(Some(Rule::Log {
        file: ownership(&of.path)?,
        directories: directories.collect::<io::Result<_>>()?,
    }))
}

fn is_text(file: &HeldFile) -> io::Result<bool> {
    let mut head = Vec::new();
    file.read()?.take(SAMPLE).read_to_end(&mut head)?;
    // logrotate's `copytruncate` leaves a hole at the start.
    Ok(head
        .iter()
        .skip_while(|byte| **byte == 0)
        .all(|byte| *byte != 0))
}
