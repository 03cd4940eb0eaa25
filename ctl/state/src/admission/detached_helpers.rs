// SPDX-License-Identifier: GPL-2.0
//! Detached helpers: orphans that a process has started, and that still share the position of one of its open files.
//! They move with it.

use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::process_tree;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_wire::file::FileKind;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

/// Returns those that are not in `tree`. The standard streams do not count: unrelated programs of a script share them.
pub fn find(tree: &Tree) -> io::Result<Vec<u32>> {
    let (Some(first), uses) = (tree.first().map(Image::host_pid), tree.uses()) else {
        return Ok(Vec::new());
    };
    let shared = tree
        .files
        .iter()
        .filter(|of| of.kind() == FileKind::Regular && of.file.outside.get() != 0);
    let holders = shared
        .map(|of| uses.descriptors(of.id()))
        .filter(|all| all.iter().all(|one| one.fd() > 2));
    let shared = not_inherited(first, holders.filter_map(|all| Some(all.first()?.name())))?;
    orphans_sharing(tree, first, &shared)
}

/// Drops the `files`, each a PID and an fd, that an ancestor of `first` has open. Its siblings have those too.
fn not_inherited(
    first: u32,
    files: impl IntoIterator<Item = (u32, u32)>,
) -> io::Result<Vec<(u32, u32)>> {
    let (ancestors, mut kept) = (process_tree::lineage(first), Vec::new());
    for file in files {
        if !process::is_open_in(file, ancestors.get(1..).unwrap_or_default())? {
            kept.push(file);
        }
    }
    Ok(kept)
}

/// Returns a risk for each orphan that shares a standard stream which the processes do not share with their ancestors. They
/// have probably started it, but so may a script that has exited.
pub fn left_behind(tree: &Tree) -> io::Result<Vec<Found>> {
    let Some(first) = tree.first().map(Image::host_pid) else {
        return Ok(Vec::new());
    };
    let streams = not_inherited(first, [0, 1, 2].map(|fd| (first, fd)))?;
    let orphans = orphans_sharing(tree, first, &streams)?;
    Ok(orphans
        .into_iter()
        .map(|pid| Found::new(&source::ORPHAN_STAYS, format!("process {pid}")))
        .collect())
}

/// Returns the orphans outside `tree` that `first` may have started, and that have one of the `shared` files, each a PID and an fd.
fn orphans_sharing(tree: &Tree, first: u32, shared: &[(u32, u32)]) -> io::Result<Vec<u32>> {
    let ancestors = process_tree::lineage(first);
    let owner = |pid| {
        fs::metadata(procfs::path::task(pid))
            .map(|own| own.uid())
            .unless_gone()
    };
    let (uid, started) = (owner(first)?, process_tree::start_time(first));
    let mut found = Vec::new();
    let is_reaper =
        |pid: &&u32| Stat::read(**pid).is_ok_and(|stat| stat.comm() == Some(b"systemd"));
    for reaper in ancestors.iter().filter(is_reaper).chain(&[1]) {
        for pid in process_tree::children(*reaper)? {
            let is_known = found.contains(&pid)
                || ancestors.contains(&pid)
                || tree.processes.iter().any(|image| image.host_pid() == pid);
            if is_known || process_tree::start_time(pid) < started || owner(pid)? != uid {
                continue;
            }
            for file in shared {
                if process::is_open_in(*file, &[pid])? {
                    found.push(pid);
                    break;
                }
            }
        }
    }
    Ok(found)
}

/// Returns those that the survey of one process has included.
pub fn among(survey: &Tree) -> Vec<u32> {
    let others = survey.processes.iter().skip(1);
    let is_orphan = |image: &&Image| survey.place_of(image.process.parent_pid.get()).is_none();
    others.filter(is_orphan).map(Image::host_pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::BufRead;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn an_orphan_that_shares_only_stdio_is_named() -> io::Result<()> {
        let script = "exec 3<&0; echo $(cat <&3 >/dev/null & echo $!); exec cat";
        let mut job = Command::new("sh")
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let mut orphan = String::new();
        io::BufReader::new(job.stdout.as_mut().expect("a pipe")).read_line(&mut orphan)?;
        let notes = left_behind(&Tree::from(Image::empty(job.id())))?;
        let notes: Vec<_> = notes
            .into_iter()
            .map(|note| (note.obstacle.code, note.object))
            .collect();
        assert_eq!(
            notes,
            [("orphan-stays", format!("process {}", orphan.trim()))]
        );
        job.wait().map(drop)
    }

    #[test]
    fn an_orphan_of_the_same_shell_is_not_named() -> io::Result<()> {
        let script = "exec 3<&0; cat <&3 & job=$!; (cat <&3 &); echo $job; wait";
        let mut shell = Command::new("sh")
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut job = String::new();
        io::BufReader::new(shell.stdout.as_mut().expect("a pipe")).read_line(&mut job)?;
        let job = job.trim().parse().expect("a PID");
        assert_eq!(left_behind(&Tree::from(Image::empty(job)))?.len(), 0);
        shell.wait().map(drop)
    }
}
