// SPDX-License-Identifier: GPL-2.0
//! Reads the sysctls of a namespace.

use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The kernel logs a read of these. Their `_ms` twins have the same values.
const DEPRECATED: [&str; 2] = ["base_reachable_time", "retrans_time"];

/// Reads the sysctls at `paths`, files or directories relative to `/proc/sys`, as the calling thread sees them.
/// Read-only ones are skipped.
pub(crate) fn settings(paths: &[String]) -> io::Result<Vec<(String, String)>> {
    let directory = Path::new(procfs::path::SYSCTLS);
    let mut found = Vec::new();
    for path in paths.iter().map(|path| names::unescape_path(path)) {
        let files = fs::read_dir(directory.join(&path)).unless_unreadable()?;
        let files = files
            .into_iter()
            .flatten()
            .map(|file| file.map(|file| file.path()));
        for file in files.chain([Ok(directory.join(path))]) {
            let file = file?;
            if DEPRECATED.iter().any(|name| file.ends_with(name)) {
                continue;
            }
            let mode = fs::metadata(&file)
                .unless_unreadable()?
                .map_or(0, |found| found.mode());
            let is_set = mode & libc::S_IFMT == libc::S_IFREG && mode & 0o600 == 0o600;
            // Some cannot be read before they are set.
            let text = is_set
                .then(|| procfs::read_to_string(&file).unless_unreadable())
                .transpose()?
                .flatten();
            let name = file.strip_prefix(directory).unwrap_or(&file);
            if let Some(text) = text.filter(|text| text.trim().lines().count() <= 1) {
                found.push((
                    names::escape(name.as_os_str().as_bytes()),
                    text.trim().to_owned(),
                ));
            }
        }
    }
    Ok(found)
}
