// SPDX-License-Identifier: GPL-2.0
//! Takes the witnesses on the source, and compares them on the destination.

use crate::shares::probe::Probe;
use crate::shares::table;
use crate::shares::touch;
use crate::shares::touch::ctime_of;
use crate::shares::touch::status;
use crate::shares::touch::Verdict;
use crate::shares::touch::MAX_PATH;
use pmig_files::trees::select::working_directories;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_image::data;
use pmig_image::homefs::NetworkMount;
use pmig_image::homefs::KINDS;
use pmig_image::shares::Share;
use pmig_image::shares::Timestamp;
use pmig_image::tree::Tree;
use pmig_sys::credentials::or_as_root;
use pmig_sys::file::Status;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;

/// How many paths in use are taken, and how many other entries: those in use may change at any time.
const MAX_USED: usize = 4;
const MAX_ENTRIES: usize = 4;

fn ctime(path: &[u8]) -> io::Result<Option<Timestamp>> {
    Ok(status(path)?.as_ref().map(ctime_of))
}

fn is_directory(status: &Status) -> bool {
    status.mode & libc::S_IFMT == libc::S_IFDIR
}

/// Returns the paths from `point` down to `path`.
fn descent<'a>(point: &[u8], path: &'a [u8]) -> Vec<&'a [u8]> {
    let all = ancestor_directories(path).into_iter().chain([path]);
    all.filter(|above| is_below(above, point)).collect()
}

/// Takes the witnesses of the mount at `point`, where the processes use these directories and write to these files.
fn witness(point: &[u8], directories: &[&[u8]], files: &[&[u8]]) -> io::Result<Share> {
    let used = [directories, files].concat();
    // The innermost are most likely the user's.
    let (mut candidates, mut seen) = (Vec::new(), HashSet::new());
    for path in &used {
        let outwards = descent(point, path).into_iter().rev();
        candidates.extend(outwards.filter(|path| seen.insert(*path)));
    }
    let mut touch = touch::one_of(&candidates, libc::S_IFDIR)?;
    if touch.is_none() {
        // The user has no say in where that path leads.
        let denied = || io::Error::from(ErrorKind::PermissionDenied);
        let of_root = or_as_root(|| touch::one_of(&[point], libc::S_IFDIR)?.ok_or_else(denied));
        touch = match of_root {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                touch::one_of(files, libc::S_IFREG)?
            }
            touch => Some(touch?),
        };
    }
    let mut share = Share {
        point: point.to_vec(),
        touch,
        ..Share::default()
    };
    // Old ctimes would let it write to a clone.
    if share.touch.is_none() && !files.is_empty() {
        return Ok(share);
    }
    let mut paths = vec![point.to_vec()];
    paths.extend(share.touch.as_ref().map(|touch| touch.path.clone()));
    for path in used.iter().take(MAX_USED) {
        let descent = descent(point, path);
        // The outer ones change least.
        let ends = (0..descent.len()).filter(|at| *at < MAX_USED || at + 2 >= descent.len());
        paths.extend(ends.map(|at| descent[at].to_vec()));
    }
    // The user may be unable to list it.
    let entries = fs::read_dir(path_of(point)).into_iter().flatten().flatten();
    paths.extend(
        entries
            .take(MAX_ENTRIES)
            .map(|entry| entry.path().as_os_str().as_bytes().to_vec()),
    );
    paths.retain(|path| path.len() <= MAX_PATH);
    paths.sort();
    paths.dedup();
    for path in paths {
        let time = ctime(&path)?;
        share.witnesses.extend(time.map(|time| (path, time)));
    }
    Ok(share)
}

fn shares(tree: &Tree, mounts: &[MountInfo]) -> io::Result<Vec<Share>> {
    let written = (tree.files.iter())
        .filter(|of| of.kind() == FileKind::Regular && of.is_writable() && !of.has(open::UNLINKED))
        .map(|of| &of.path[..]);
    let of_data = data::workload(tree)
        .into_iter()
        .flat_map(|workload| &workload.remote_mounts);
    let directories: Vec<&[u8]> = (working_directories(tree).into_iter())
        .chain(of_data.map(|path| path.as_os_str().as_bytes()))
        .collect();
    let holder = |path: &[u8]| mountinfo::holder(mounts.iter(), path);
    let visited = tree.homefs.view().map_or(&[][..], |view| &view.network);
    let is_read_only = |point: &[u8]| holder(point).is_some_and(table::is_read_only);
    let is_used = |point: &[u8]| tree.files.iter().any(|of| is_below(&of.path, point));
    let visited = needs_proof(visited, is_read_only, is_used);
    let (mut all, mut probes) = (Vec::new(), Vec::new());
    for mount in mounts
        .iter()
        .filter(|mount| KINDS.contains(&mount.kind.as_str()) || mount.kind == "fuse.sshfs")
    {
        let is_on_it = move |path: &&[u8]| {
            is_below(path, &mount.point) && holder(path).is_some_and(|top| std::ptr::eq(top, mount))
        };
        let directories = Vec::from_iter(directories.iter().copied().filter(is_on_it));
        let files = Vec::from_iter(written.clone().filter(is_on_it));
        let is_writable = !table::is_read_only(mount);
        if !directories.is_empty() || !files.is_empty() {
            let mut share = witness(&mount.point, &directories, &files)?;
            share.witnesses.retain(|(path, _)| is_on_it(&&path[..]));
            share.is_written = is_writable;
            all.push(share);
        } else if is_on_it(&&mount.point[..]) && visited.iter().any(|one| one.point == mount.point)
        {
            let point = mount.point.clone();
            let probe = Probe::start(&mount.point, move || witness(&point, &[], &[]))?;
            probes.push((&mount.point, probe, is_writable, is_on_it));
        }
    }
    let unproven = |point: &[u8], failure| Share {
        point: point.to_vec(),
        failure,
        ..Share::default()
    };
    for (point, probe, is_writable, is_on_it) in probes {
        all.push(match probe.finish() {
            // Old ctimes would let it write to a clone.
            Some(Ok(share)) if is_writable && share.touch.is_none() => unproven(point, None),
            Some(Ok(mut share)) => {
                share.witnesses.retain(|(path, _)| is_on_it(&&path[..]));
                share
            }
            Some(Err(error)) => unproven(point, Some(format!("on the source: {error}"))),
            None => unproven(point, Some("its server does not answer the source".into())),
        });
    }
    for mount in visited {
        if all.iter().all(|share| share.point != mount.point) {
            all.push(unproven(&mount.point, None));
        }
    }
    for share in &mut all {
        let below = tree
            .homefs
            .view()
            .into_iter()
            .flat_map(|view| &view.network);
        let below =
            below.filter(|one| is_below(&one.point, &share.point) && is_read_only(&one.point));
        share.read_only = below.map(|one| one.point.clone()).collect();
    }
    Ok(all)
}

/// Leaves out what there can be hundreds of: the keys of a map that are not in use, and the submounts that come with another
/// mount. A read-only mount, which needs no touch, speaks for no writable one.
fn needs_proof(
    all: &[NetworkMount],
    is_read_only: impl Fn(&[u8]) -> bool,
    is_used: impl Fn(&[u8]) -> bool,
) -> Vec<&NetworkMount> {
    let comes_with = |inner: &NetworkMount, outer: &NetworkMount| {
        inner.is_submount_of(outer) && (!is_read_only(&outer.point) || is_read_only(&inner.point))
    };
    all.iter()
        .filter(|one| one.is_share() && !all.iter().any(|outer| comes_with(one, outer)))
        .filter(|one| !table::is_automounted(one, all) || is_used(&one.point))
        .collect()
}

/// The calling thread must see the mounts of the processes, and have their credentials.
pub(super) fn describe(tree: &mut Tree) -> io::Result<()> {
    tree.shares = shares(tree, &mountinfo::of(THREAD_SELF)?)?;
    Ok(())
}

pub(super) fn verdict(share: &Share, tree: &Tree) -> io::Result<Verdict> {
    let _user = tree.assume_user()?;
    compare(share)
}

/// The calling thread must have the credentials of the processes.
pub(super) fn compare(share: &Share) -> io::Result<Verdict> {
    if let Some(touch) = &share.touch {
        return touch::verdict(touch);
    }
    let mut verdict = match share.witnesses.is_empty() {
        true => Verdict::Unproven,
        false => Verdict::Differs,
    };
    for (path, theirs) in &share.witnesses {
        let Some(own) = status(path)? else { continue };
        // A client may keep the times of a file while it caches writes.
        if is_directory(&own) && ctime_of(&own) < *theirs {
            return Ok(Verdict::Differs);
        }
        if ctime_of(&own) == *theirs {
            verdict = Verdict::Assumed;
        }
    }
    Ok(verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_host::workload::Workload;
    use pmig_image::process::Image;

    #[test]
    fn a_clone_with_the_same_ctimes_is_told_apart() -> io::Result<()> {
        let (top, tree) = (tempfile::tempdir()?, Tree::from(Image::empty(5)));
        let results = top.path().join("results");
        fs::create_dir(&results)?;
        let [point, used] = [top.path(), &results].map(|path| path.as_os_str().as_bytes());
        let mtime = std::time::UNIX_EPOCH;
        fs::File::open(&results)?.set_modified(mtime)?;
        let cloned = [point, used].map(|path| Ok((path.to_vec(), ctime(path)?.expect("a ctime"))));
        let cloned = cloned.into_iter().collect::<io::Result<Vec<_>>>()?;
        // Past the tick of the clock that stamps files.
        let surveyed = loop {
            match witness(point, &[used], &[])?.witnesses {
                same if same == cloned => {}
                touched => break touched,
            }
        };
        assert!(surveyed[0] == cloned[0] && surveyed[1] > cloned[1]);
        assert_eq!(results.metadata()?.modified()?, mtime);
        let mut share = Share {
            witnesses: surveyed,
            ..Share::default()
        };
        assert_eq!(verdict(&share, &tree)?, Verdict::Assumed);
        // As the destination sees it if the source has touched another copy.
        share.witnesses[1].1 .0 += 1;
        assert_eq!(verdict(&share, &tree)?, Verdict::Differs);
        Ok(())
    }

    #[test]
    fn idle_keys_and_submounts_are_not_probed() {
        let all = table::tests::table(
            "/auto autofs auto.homes, /auto/ann nfs4 homes:/ann, /auto/bob nfs4 homes:/bob, /data nfs4 nas:/, \
             /data/sub nfs4 nas:/sub, /data/apart nfs4 nas:/elsewhere, /data/other nfs4 other:/other, /data/disk xfs /dev/sda, \
             /ro nfs4 nas:/apps, /ro/ro nfs4 nas:/apps/ro, /ro/out nfs4 nas:/apps/out",
        );
        let all = Vec::from_iter(all.iter().map(table::entry));
        let left = needs_proof(
            &all,
            |point| point.ends_with(b"/ro"),
            |point| point == b"/auto/ann",
        );
        let left = Vec::from_iter(
            left.iter()
                .map(|one| path_of(&one.point).display().to_string()),
        );
        assert_eq!(
            left.join(" "),
            "/auto/ann /data /data/apart /data/other /ro /ro/out"
        );
    }

    #[test]
    fn a_mount_that_is_not_in_use_yet_is_touched() -> io::Result<()> {
        let (top, tree) = (tempfile::tempdir()?, Tree::from(Image::empty(5)));
        let share = witness(top.path().as_os_str().as_bytes(), &[], &[])?;
        assert_eq!(verdict(&share, &tree)?, Verdict::Proven);
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn a_deep_directory_that_the_user_may_only_write_to_is_touched() -> io::Result<()> {
        use std::os::unix::fs::PermissionsExt;
        let top = tempfile::tempdir()?;
        let results = top.path().join("a/b/c/d/e/f");
        fs::create_dir_all(&results)?;
        fs::set_permissions(&top, PermissionsExt::from_mode(0o755))?;
        fs::set_permissions(&results, PermissionsExt::from_mode(0o777))?;
        let [point, used] = [top.path(), &results].map(|path| path.as_os_str().as_bytes());
        let (before, begin) = (ctime(used)?, std::time::Instant::now());
        pmig_sys::setns::aside(|| {
            pmig_sys::process::set_thread_effective_ids(65534, 65534)?;
            // Past the tick of the clock that stamps files.
            loop {
                let all = witness(point, &[used], &[])?.witnesses;
                let own = all.iter().find(|(path, _)| path == used);
                if own.is_some_and(|(_, time)| Some(*time) > before) {
                    return Ok(());
                }
                assert!(begin.elapsed().as_secs() < 10, "{all:?}");
            }
        })
    }

    #[test]
    #[ignore = "needs root"]
    fn a_written_file_among_read_only_directories_is_touched_or_unproven() -> io::Result<()> {
        use std::os::unix::fs::PermissionsExt;
        let (top, tree) = (tempfile::tempdir()?, Tree::from(Image::empty(5)));
        let log = top.path().join("log");
        fs::write(&log, "")?;
        fs::set_permissions(&top, PermissionsExt::from_mode(0o755))?;
        let [point, file] = [top.path(), &log].map(|path| path.as_os_str().as_bytes());
        let survey = |mode| {
            fs::set_permissions(&log, PermissionsExt::from_mode(mode))?;
            pmig_sys::setns::aside(|| {
                pmig_sys::process::set_thread_effective_ids(65534, 65534)?;
                witness(point, &[point], &[file])
            })
        };
        assert_eq!(verdict(&survey(0o644)?, &tree)?, Verdict::Unproven);
        let share = survey(0o666)?;
        let touch = share.touch.clone().expect("a touch");
        assert_eq!(touch.path, file);
        while ctime(file)? == Some(touch.ctime) {
            fs::write(&log, "result")?;
        }
        assert_eq!(verdict(&share, &tree)?, Verdict::Proven);
        // As on a clone that is written too.
        let times = fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH);
        fs::File::open(&log)?.set_times(times)?;
        assert_eq!(verdict(&share, &tree)?, Verdict::Differs);
        Ok(())
    }

    #[test]
    fn another_file_system_at_the_same_path_is_told_apart() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let (point, mut tree) = (top.path().join("home"), Tree::from(Image::empty(5)));
        let fill = || fs::create_dir_all(point.join("ann"));
        fill()?;
        let remote_mounts = vec![point.clone()];
        tree.workload = Some(Workload {
            remote_mounts,
            ..Workload::default()
        });
        let (template, bytes) = (
            mountinfo::of(THREAD_SELF)?.remove(0),
            point.as_os_str().as_bytes(),
        );
        let mount = |point: &[u8]| MountInfo {
            point: point.to_vec(),
            kind: "nfs4".into(),
            options: Vec::new(),
            ..template.clone()
        };
        tree.shares = shares(&tree, &[mount(b"/unused"), mount(bytes)])?;
        let tree = Tree::from_records(&tree.to_records()).expect("a tree");
        assert!(matches!(
            &tree.shares[..],
            [Share {
                is_written: true,
                ..
            }]
        ));
        // Past the tick of the clock that stamps files.
        while ctime(bytes)? == Some(tree.shares[0].witnesses[0].1) {
            fs::write(point.join("result"), "")
                .and_then(|()| fs::remove_file(point.join("result")))?;
        }
        assert_eq!(verdict(&tree.shares[0], &tree)?, Verdict::Proven);
        while ctime(&tree.shares[0].witnesses[1].0)? == Some(tree.shares[0].witnesses[1].1) {
            fs::remove_dir_all(&point).and_then(|()| fill())?;
        }
        assert_eq!(verdict(&tree.shares[0], &tree)?, Verdict::Differs);
        Ok(())
    }
}
