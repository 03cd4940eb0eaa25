// SPDX-License-Identifier: GPL-2.0
//! Finds system containers by their monitor processes, which wakes no daemon.

use pmig_host::namespaces::HostNamespaces;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The default `lxc.lxcpath`.
const LXC_PATH: &str = "/var/lib/lxc";

/// Returns the directory of the container in a monitor's command line: the title of a daemon (`do_lxcapi_start()`,
/// src/lxc/lxccontainer.c), or the arguments of `lxc-start --foreground`.
fn directory_in(words: &str) -> Option<PathBuf> {
    if let Some(title) = words.strip_prefix("[lxc monitor] ") {
        let (path, name) = title.split('\0').next()?.rsplit_once(' ')?;
        return Some(Path::new(path).join(name));
    }
    let words: Vec<&str> = words.split('\0').take_while(|word| *word != "--").collect();
    words
        .first()
        .filter(|program| Path::new(program).ends_with("lxc-start"))?;
    let value = |[short, long]: [&str; 2]| {
        let apart = words
            .windows(2)
            .find(|pair| [short, long].contains(&pair[0]))
            .map(|pair| pair[1]);
        apart.or_else(|| {
            words
                .iter()
                .find_map(|word| word.strip_prefix(long)?.strip_prefix('='))
        })
    };
    let name = value(["-n", "--name"]).or_else(|| {
        words[1..]
            .iter()
            .copied()
            .rfind(|word| !word.is_empty() && !word.starts_with('-'))
    })?;
    Some(Path::new(value(["-P", "--lxcpath"]).unwrap_or(LXC_PATH)).join(name))
}

/// Returns the directory of the container whose monitor is `pid`. Anybody can choose a command line, so it must be root's.
pub(crate) fn directory_of(pid: u32) -> io::Result<Option<PathBuf>> {
    let words = procfs::read(procfs::path::of(pid, "cmdline")).unless_unreadable()?;
    let Some(directory) = words.and_then(|words| directory_in(&String::from_utf8_lossy(&words)))
    else {
        return Ok(None);
    };
    let host = HostNamespaces::own();
    let status = Status::read(pid).unless_gone()?.unwrap_or_default();
    let is_roots =
        status.uids() == Some([0; 4]) && view::namespace(pid, "user")? == Some(host.user.into());
    let is_here = view::namespace(pid, "pid")? == Some(host.pid.into());
    Ok((is_roots && is_here).then_some(directory))
}

fn is_init(pid: u32) -> io::Result<bool> {
    let pids = Status::read(pid)
        .unless_gone()?
        .unwrap_or_default()
        .namespace_pids();
    Ok(pids.len() > 1 && pids.last() == Some(&1))
}

/// Returns the monitor and the directory of the container whose init is `pid`.
pub(crate) fn of_init(pid: u32) -> io::Result<Option<(u32, PathBuf)>> {
    let status = Status::read(pid).unless_gone()?;
    match status.and_then(|status| status.ppid()) {
        Some(monitor) if is_init(pid)? => {
            Ok(directory_of(monitor)?.map(|directory| (monitor, directory)))
        }
        _ => Ok(None),
    }
}

/// Returns the monitor of a container whose directory `is_wanted`.
pub(crate) fn find(is_wanted: impl Fn(&Path) -> bool) -> io::Result<Option<u32>> {
    let mut found: Option<(u32, PathBuf)> = None;
    for pid in tasks::processes()? {
        let pid = pid?;
        match (directory_of(pid)?.filter(|own| is_wanted(own)), &found) {
            (Some(own), Some((_, other))) if own != *other => {
                return Err(io::Error::other(format!(
                    "{} and {} have one name: name the PID of an init",
                    own.display(),
                    other.display()
                )));
            }
            // A hook that has just been forked has the same command line.
            (Some(own), None) => found = Some((pid, own)),
            _ => {}
        }
    }
    Ok(found.map(|(pid, _)| pid))
}

/// Like [`find`], but returns the init.
pub(crate) fn find_init(is_wanted: impl Fn(&Path) -> bool) -> io::Result<Option<u32>> {
    let children = find(is_wanted)?.map(process_tree::children).transpose()?;
    for child in children.unwrap_or_default() {
        if is_init(child)? {
            return Ok(Some(child));
        }
    }
    Ok(None)
}

/// Returns what tells this run of a container from any other. The start time of its `init` changes with the restore.
pub(crate) fn run_of(init: u32) -> io::Result<String> {
    let monitor =
        process_tree::parent(init).and_then(|pid| Some((pid, process_tree::start_time(pid)?)));
    monitor
        .map(|(pid, time)| format!("{pid} {time}"))
        .ok_or_else(|| io::Error::other("the container has ended"))
}

/// Returns whether the container in `directory` runs, but not as one of the `known` [runs](run_of).
pub(crate) fn runs_anew(directory: &Path, known: &[String]) -> io::Result<bool> {
    let init = find_init(|own| own == directory)?.filter(|pid| !process_tree::is_ending(*pid));
    Ok(init
        .map(run_of)
        .transpose()?
        .is_some_and(|run| !known.contains(&run)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_names_the_directory() {
        for (words, directory) in [
            ("[lxc monitor] /srv/my lxc web\0\0", Some("/srv/my lxc/web")),
            (
                "/usr/bin/lxc-start\0-F\0-n\0web\0",
                Some("/var/lib/lxc/web"),
            ),
            (
                "lxc-start\0--lxcpath=/srv\0-F\0web\0--\0/bin/sh\0",
                Some("/srv/web"),
            ),
            ("lxc-stop\0-n\0web\0", None),
        ] {
            assert_eq!(
                directory_in(words).as_deref(),
                directory.map(Path::new),
                "{words:?}"
            );
        }
    }
}
