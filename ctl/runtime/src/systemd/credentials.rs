// SPDX-License-Identifier: GPL-2.0
//! The credentials of a service (systemd.exec(5)). The destination's systemd loads them anew, from files that come with its data.

use crate::systemd::manager::Manager;
use crate::systemd::paths;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The stores that the destination has too: the first is searched for the service's data, the second is its package's.
const STORES: [&str; 2] = ["/etc/credstore", "/usr/lib/credstore"];

/// Returns the `$CREDENTIALS_DIRECTORY` of the service `name`.
pub(super) fn directory(name: &str) -> PathBuf {
    Manager::of(name)
        .runtime_root()
        .join("credentials")
        .join(unit_name::local(name))
}

/// Returns the names of the credentials that the running service `name` has.
pub(super) fn names(name: &str) -> io::Result<Vec<String>> {
    let _user = Manager::of(name).assume()?;
    let entries = fs::read_dir(view::on_host(&directory(name)))
        .unless_gone()?
        .into_iter()
        .flatten();
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Returns a credential that another host could not load: one that is encrypted for this host, was passed to it at boot, was read from a
/// socket, or whose file has changed since.
pub(super) fn immovable(name: &str) -> io::Result<Option<String>> {
    let held = names(name)?;
    if held.is_empty() {
        return Ok(None);
    }
    let literal: Vec<(String, Vec<u8>)> =
        Manager::of(name).value(name, "Service", "SetCredential")?;
    let loaded: Vec<(String, String)> =
        Manager::of(name).value(name, "Service", "LoadCredential")?;
    let _user = Manager::of(name).assume()?;
    for id in held {
        // The files of a directory are named `ID_FILE`.
        let is_origin = |(prefix, _): &&(String, String)| id.starts_with(&format!("{prefix}_"));
        let origin = loaded
            .iter()
            .find(|(own, _)| *own == id)
            .or(loaded.iter().find(is_origin));
        let source = origin.map_or(&id, |(_, source)| source);
        let mut can_load = literal.iter().any(|(own, _)| *own == id);
        for store in STORES {
            let path = view::on_host(&Path::new(store).join(source));
            can_load |= match fs::metadata(&path).unless_unreadable()? {
                Some(found) if found.is_file() => {
                    paths::read(&path)? == paths::read(&view::on_host(&directory(name).join(&id)))?
                }
                found => found.is_some_and(|found| found.is_dir()),
            };
        }
        if !can_load {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Fails unless the standby of the service `name` has all that were `held` on the source. systemd skips some that are missing.
pub(super) fn require(name: &str, held: &[String]) -> io::Result<()> {
    let loaded = names(name)?;
    match held.iter().find(|id| !loaded.contains(id)) {
        Some(id) => Err(io::Error::other(format!(
            "systemd finds no credential {id} there: copy its file"
        ))),
        None => Ok(()),
    }
}
