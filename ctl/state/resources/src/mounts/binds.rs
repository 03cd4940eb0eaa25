// SPDX-License-Identifier: GPL-2.0
//! Verifies that the bind mounts of a container that are not replicated show it the same files on the destination.
//!
//! The survey has a digest of each. The destination compares it within the container that its engine has created, so the
//! spelling of the host's path does not matter. At the freeze the source checks that the digests still hold.
//!
//! The checkpoint of a container that ends has the digests of its freeze. One that runs on may change its files.
//!
//! The calling thread must see the mounts of the container.

use crate::engine::prelude::*;
use nix::fcntl::readlinkat;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use pmig_core::obstacle::destination;
use pmig_files::trees::walk::walk;
use pmig_host::file_systems::is_shared;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_image::data;
use pmig_image::mounts::MountPoint;
use pmig_image::references::invalid;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::procfs;
use pmig_wire::mount::property;
use pmig_wire::mount::BindDigest;
use pmig_wire::mount::MountSource;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// A checkpoint, which reads them in the freeze, compares larger files by size and mtime. Stored digests depend on this value.
const MAX_READ: u64 = 1 << 20;
/// So does a migration if they exceed this together, since its admission has a time limit.
const MAX_LARGE_FILES: u64 = 1 << 30;
/// Stands for any directory that is not empty.
const NOT_EMPTY: BindDigest = BindDigest {
    contents: [0; 32],
    inodes: [0; 32],
};
/// Paths of the host that have its devices, sockets and logs.
const OF_THE_HOST: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/var/log"];
/// The exceptions among those.
const DATA_OF_USERS: [&str; 2] = ["/dev/shm", "/run/media"];
/// Mount points that engines fill.
const OF_THE_ENGINE: [&str; 6] = [
    "/dev",
    "/proc",
    "/sys",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/resolv.conf",
];
/// Paths of the operating system. So are single files in the rest of `/usr`, unless the container can write them.
const SYSTEM: [&str; 10] = [
    "/boot",
    "/etc/ssl/certs",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/sbin",
    "/usr/share/ca-certificates",
    "/usr/share/zoneinfo",
    "/usr/src",
];
/// Containers mount these without `ro` by habit. Any other directory that they can write within [`SYSTEM`] may hold data.
const WRITABLE_BY_HABIT: [&str; 6] = [
    "/boot",
    "/etc/ssl/certs",
    "/usr/lib/firmware",
    "/usr/lib/modules",
    "/usr/share/ca-certificates",
    "/usr/share/zoneinfo",
];

fn is_in(path: &[u8], directories: &[&str]) -> bool {
    directories
        .iter()
        .any(|directory| is_below(path, directory.as_bytes()))
}

/// Returns whether each host has its own version of what is mounted.
fn is_system(mount: &MountPoint, is_directory: bool) -> bool {
    let from = &mount.from[..];
    let is_programs_data = is_directory
        && is_writable(mount)
        && !SYSTEM.iter().any(|top| from == top.as_bytes())
        && !is_in(from, &WRITABLE_BY_HABIT);
    matches!(from, b"/" | b"/etc" | b"/usr" | b"/usr/share")
        || is_in(from, &SYSTEM) && !is_programs_data
        || is_below(from, b"/usr") && !is_directory && !is_writable(mount)
        || !is_directory && split(from).is_some_and(|(parent, _)| parent == b"/etc")
}

fn is_empty(directory: &[u8]) -> io::Result<bool> {
    match fs::read_dir(path_of(directory)) {
        // A file server may not trust root.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        entries => Ok(entries?.next().is_none()),
    }
}

/// Hashes what the container sees of a file. `handle` has `O_PATH`.
fn hash_contents(
    name: &[u8],
    status: &Status,
    handle: &OwnedFd,
    max_read: u64,
) -> io::Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(
        [status.mode, status.uid, status.gid]
            .map(u32::to_le_bytes)
            .as_flattened(),
    );
    hasher.update(name).update(&[0]);
    match status.kind() {
        libc::S_IFLNK => hasher.update(readlinkat(handle, "")?.as_bytes()),
        libc::S_IFREG if status.size <= max_read => {
            let how = OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
            let file = nix::fcntl::open(
                procfs::path::own_fd(handle.as_raw_fd()).as_str(),
                how,
                Mode::empty(),
            )?;
            io::copy(&mut File::from(file).take(max_read), &mut hasher)?;
            &mut hasher
        }
        libc::S_IFREG => hasher
            .update(&status.size.to_le_bytes())
            .update(&status.mtime_seconds.to_le_bytes())
            .update(&status.mtime_nanoseconds.to_le_bytes()),
        _ => &mut hasher,
    };
    Ok(hasher.finalize())
}

/// Returns the digest of the regular files, directories and symlinks of the mount at `point`; without
/// [`BindDigest::contents`] unless it reads files up to `max_read`. Also returns the bytes of those that exceed [`MAX_READ`].
fn digest(point: &[u8], max_read: Option<u64>) -> io::Result<(BindDigest, u64)> {
    let (mut sum, mut large_bytes) = (NOT_EMPTY, 0u64);
    // The order of a directory differs between hosts.
    let mix = |sum: &mut [u8; 32], hash: blake3::Hash| {
        sum.iter_mut()
            .zip(hash.as_bytes())
            .for_each(|(sum, byte)| *sum ^= byte)
    };
    let mut add = |name: &[u8], status: &Status, handle: &OwnedFd| {
        let version = match status.kind() {
            _ if status.is_mount() && !name.is_empty() => return Ok(()),
            // Its entries speak for it, and a temporary file is no change.
            libc::S_IFDIR => None,
            libc::S_IFREG | libc::S_IFLNK => Some((
                status.inode,
                status.size,
                status.ctime_seconds,
                status.ctime_nanoseconds,
            )),
            _ => return Ok(()),
        };
        let inode = format!("{:?}", (status.mode, status.uid, status.gid, version));
        mix(
            &mut sum.inodes,
            blake3::hash(&[inode.as_bytes(), name].concat()),
        );
        if status.kind() == libc::S_IFREG && status.size > MAX_READ {
            large_bytes = large_bytes.saturating_add(status.size);
        }
        if let Some(max_read) = max_read {
            mix(
                &mut sum.contents,
                hash_contents(name, status, handle, max_read)?,
            );
        }
        io::Result::Ok(())
    };
    let root = nix::fcntl::open(
        point,
        OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC,
        Mode::empty(),
    )?;
    let status = file::status_of(root.as_fd())?;
    if status.kind() == libc::S_IFDIR {
        walk(point, &HashSet::new(), None, |entry| {
            add(&entry.path[point.len()..], &entry.status, &entry.handle).map_err(|error| {
                io::Error::other(format!("{}: {error}", path_of(&entry.path).display()))
            })
        })?;
    } else {
        add(b"", &status, &root)?;
    }
    Ok((sum, large_bytes))
}

/// Returns the size of the largest file that is read in the mount at `point`.
fn max_read(point: &[u8], is_checkpoint: bool) -> io::Result<u64> {
    match is_checkpoint || digest(point, None)?.1 > MAX_LARGE_FILES {
        true => Ok(MAX_READ),
        false => Ok(MAX_LARGE_FILES),
    }
}

/// Returns what the destination must have in a bind mount, if anything.
fn expectation(
    mount: &MountPoint,
    (is_exact, is_checkpoint): (bool, bool),
    risks: &mut Vec<Found>,
) -> io::Result<Option<BindDigest>> {
    let point = path_of(&mount.path);
    let is_directory = fs::metadata(point)?.is_dir();
    let is_system = is_system(mount, is_directory);
    if is_system && is_directory && is_writable(mount) && !is_in(&mount.from, &WRITABLE_BY_HABIT) {
        risks.push(risk(
            mount,
            "a part of the operating system: mount it with :ro",
        ));
    }
    if !is_exact || is_system || is_shared(point)? {
        // An empty directory is a mount point without its file system.
        return Ok((is_directory && !is_empty(&mount.path)?).then_some(NOT_EMPTY));
    }
    let max_read = max_read(&mount.path, is_checkpoint)?;
    let (sum, _) = digest(&mount.path, Some(max_read))?;
    if max_read == MAX_READ {
        risks.push(risk(
            mount,
            "its large files exceed 1 GiB, and are compared by size and mtime",
        ));
    }
    Ok((sum != NOT_EMPTY).then_some(sum))
}

fn risk(mount: &MountPoint, reason: &str) -> Found {
    let object = format!("{} ({reason})", name(mount));
    Found::new(&destination::MOUNT_UNVERIFIED, object)
}

fn is_writable(mount: &MountPoint) -> bool {
    mount.flags & property::READ_ONLY == 0
}

fn name(mount: &MountPoint) -> String {
    let [from, point] = [&mount.from, &mount.path].map(|path| path_of(path).display());
    format!("of {from} on {point}")
}

fn refusal(mount: &MountPoint, reason: impl std::fmt::Display) -> Found {
    Found::new(
        &destination::MOUNT_DIFFERS,
        format!("{} ({reason})", name(mount)),
    )
}

/// Returns the bind mounts that the user of a container has asked for, unless they are replicated.
fn of_user(tree: &Tree) -> impl Iterator<Item = &MountPoint> {
    let container = tree
        .container
        .as_ref()
        .filter(|own| !own.engine.is_sandbox());
    tree.mounts.iter().skip(1).filter(move |mount| {
        mount.source == MountSource::Bind
            && (!is_in(&mount.from, &OF_THE_HOST) || is_in(&mount.from, &DATA_OF_USERS))
            && !is_in(&mount.path, &OF_THE_ENGINE)
            && !data::is_replicated(tree, &mount.path)
            && container.is_some_and(|container| {
                !path_of(&mount.from)
                    .ancestors()
                    .any(|path| path.ends_with(&container.id))
            })
    })
}

/// Returns the host paths of the writable bind mounts whose files the checkpoint of `tree` lacks.
pub fn unsaved(tree: &Tree) -> impl Iterator<Item = &Path> {
    of_user(tree)
        .filter(|mount| is_writable(mount))
        .map(|mount| path_of(&mount.from))
}

/// Returns whether an inode at or below the host's `path` has a ctime from `since` on, which is the time since the epoch.
fn has_changed(path: &[u8], since: Duration) -> io::Result<bool> {
    let since = (since.as_secs() as i64, i64::from(since.subsec_nanos()));
    let has_changed = |status: fs::Metadata| (status.ctime(), status.ctime_nsec()) >= since;
    let mut found = has_changed(fs::metadata(path_of(path))?);
    walk(path, &HashSet::new(), None, |entry| {
        found |= has_changed(File::from(entry.handle.try_clone()?).metadata()?);
        Ok(())
    })?;
    Ok(found)
}

/// Relaxes the digests of a checkpoint: any files will do if the container `has_run_on`, and even none if the user `insists`.
/// Returns a risk for each mount that has changed since it was `frozen_at` a time since the epoch. That is `None` on another
/// host, whose ctimes prove nothing. An exact digest settles that, unless it has only the size and mtime of a large file.
pub fn for_restore(
    tree: &mut Tree,
    frozen_at: Option<Duration>,
    has_run_on: bool,
    insists: bool,
) -> Vec<Found> {
    let mut digests = std::mem::take(&mut tree.bind_digests);
    // An exact digest does not tell whether it is of a directory with entries.
    digests.retain(|_, digest| !insists && (!has_run_on || *digest == NOT_EMPTY));
    let is_data = |mount: &&MountPoint| is_writable(mount) && !is_system(mount, false);
    let is_inexact = |mount: &MountPoint| {
        digests
            .get(&mount.path)
            .is_some_and(|sum| *sum != NOT_EMPTY)
            && digest(&mount.from, None).is_ok_and(|(_, large_bytes)| large_bytes != 0)
    };
    let judge = |mount: &MountPoint| match frozen_at.map(|time| has_changed(&mount.from, time)) {
        None => Some(risk(mount, "the checkpoint is of another host")),
        Some(Ok(true)) => Some(risk(mount, "it has changed since the checkpoint")),
        Some(Ok(false)) => None,
        Some(Err(error)) => Some(risk(mount, &error.to_string())),
    };
    let risks = of_user(tree)
        .filter(|mount| {
            !insists
                && if has_run_on {
                    is_data(mount)
                } else {
                    is_inexact(mount)
                }
        })
        .filter_map(judge)
        .collect();
    tree.bind_digests = digests;
    risks
}

/// Adds the digests to the survey of a container. Returns the refusals for what cannot be read, and risks for what is not read.
pub fn describe(tree: &mut Tree) -> Vec<Found> {
    add_digests(tree, true)
}

/// Like [`describe`], for any tree and without risks. Unless `is_exact`, it only records which mounts are not empty.
pub fn record(tree: &mut Tree, is_exact: bool) -> Vec<Found> {
    let mut found = add_digests(tree, is_exact);
    found.retain(Found::refuses);
    found
}

fn add_digests(tree: &mut Tree, is_exact: bool) -> Vec<Found> {
    let (mut digests, mut found) = (BTreeMap::new(), Vec::new());
    for mount in of_user(tree) {
        let mut left = data::workload(tree)
            .into_iter()
            .flat_map(|workload| &workload.left);
        if left.any(|path| path_of(&mount.from).starts_with(path)) {
            continue;
        }
        match tree.confined(|| expectation(mount, (is_exact, tree.has_registers()), &mut found)) {
            Ok(digest) => digests.extend(digest.map(|digest| (mount.path.clone(), digest))),
            Err(error) => found.push(refusal(mount, format!("cannot compare it: {error}"))),
        }
    }
    tree.bind_digests = digests;
    found
}

/// Returns a refusal with this `reason` for each mount of a survey whose digest `differs`.
fn verify(
    survey: &Tree,
    reason: &str,
    differs: impl Fn(&MountPoint, &BindDigest) -> io::Result<bool>,
) -> Vec<Found> {
    let judge = |mount: &MountPoint| {
        let expected = survey.bind_digests.get(&mount.path)?;
        match survey.confined(|| differs(mount, expected)) {
            Ok(differs) => differs.then(|| refusal(mount, reason)),
            Err(error) => Some(refusal(mount, format!("cannot compare it: {error}"))),
        }
    };
    survey.mounts.iter().filter_map(judge).collect()
}

/// On the destination: returns the refusals for the mounts that have other files than on the source.
pub fn differing(survey: &Tree) -> Vec<Found> {
    let reason = match survey.has_registers() {
        true => "it has changed since the checkpoint, which `restore --overwrite` accepts",
        false => "names, contents, owners or modes differ",
    };
    verify(survey, reason, |mount, expected| {
        if *expected == NOT_EMPTY {
            return is_empty(&mount.path);
        }
        let max_read = max_read(&mount.path, survey.has_registers())?;
        Ok(digest(&mount.path, Some(max_read))?.0.contents != expected.contents)
    })
}

/// On the source, at the freeze: returns the refusals for the writable mounts that have changed since the survey.
pub fn changed(survey: &Tree) -> Vec<Found> {
    verify(
        survey,
        "it was written to during the migration",
        |mount, expected| {
            let is_watched = *expected != NOT_EMPTY && is_writable(mount);
            Ok(is_watched && digest(&mount.path, None)?.0.inodes != expected.inodes)
        },
    )
}

pub(super) fn decode(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (digest, point) = record.parse::<BindDigest>().map_err(ImageError::Decode)?;
    if !tree.mounts.iter().any(|mount| mount.path == point) {
        return invalid(record.kind, 0, "it follows no such mount");
    }
    tree.bind_digests.insert(point.to_vec(), *digest);
    Ok(())
}

pub(super) fn encode(tree: &Tree, out: &mut Buffer) {
    for (point, digest) in &tree.bind_digests {
        out.record(digest, point);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_runtime::container::image::ContainerImage;
    use std::process::Command;

    fn container(from: &str, point: &Path) -> Tree {
        let mount = |path: &[u8]| MountPoint {
            source: MountSource::Bind,
            flags: 0,
            path: path.to_vec(),
            from: from.into(),
        };
        Tree {
            mounts: vec![mount(b"/"), mount(point.as_os_str().as_bytes())],
            container: Some(ContainerImage {
                id: "0f".repeat(32),
                ..ContainerImage::default()
            }),
            ..Tree::default()
        }
    }

    fn codes(found: impl IntoIterator<Item = Found>) -> Vec<&'static str> {
        found.into_iter().map(|found| found.obstacle.code).collect()
    }

    /// Returns whether a mount of `from` differs, and whether it has changed, after the script `change`.
    fn after(from: &str, change: &str) -> (bool, bool) {
        let point = tempfile::tempdir().expect("a directory");
        let shell = |script| {
            let status = Command::new("sh")
                .args(["-ec", script])
                .current_dir(&point)
                .status();
            assert!(status.expect("a shell").success(), "{script}");
        };
        shell("mkdir sub; echo one >sub/file; ln -s one link; truncate -s 2M large; touch -d 2020-01-01 large");
        let mut tree = container(from, point.path());
        assert!(record(&mut tree, true).is_empty());
        shell(change);
        (!differing(&tree).is_empty(), !changed(&tree).is_empty())
    }

    #[test]
    fn any_other_file_in_a_bind_mount_is_noticed() {
        for change in [
            "rm -r *",
            "touch new",
            "mv sub/file .",
            "sed -i s/one/two/ sub/file",
            "chmod 1700 sub",
            "ln -s two new; mv new link",
            "echo >>large",
            "echo 1<>large; touch -d 2020-01-01 large",
        ] {
            assert_eq!(after("/srv/data", change), (true, true), "{change}");
        }
        assert_eq!(
            after("/srv/data", "mkfifo fifo; touch new; rm new"),
            (false, false)
        );
        assert_eq!(
            after("/srv/data", "cp sub/file new; mv new sub/file"),
            (false, true)
        );
    }

    #[test]
    fn files_that_are_too_large_to_read_are_a_risk() -> io::Result<()> {
        let point = tempfile::tempdir()?;
        for (size, expected) in [
            (MAX_READ + 1, ""),
            (MAX_LARGE_FILES + 1, "mount-unverified"),
        ] {
            File::create(point.path().join("file"))?.set_len(size)?;
            let mut tree = container("/srv/data", point.path());
            assert_eq!(codes(describe(&mut tree)).concat(), expected);
        }
        Ok(())
    }

    #[test]
    fn the_operating_system_only_has_to_be_there() {
        assert_eq!(after("/usr/lib/modules", "touch new"), (false, false));
        assert_eq!(after("/usr/lib/modules", "rm -r *"), (true, false));
        assert_eq!(after("/etc/app", "touch new"), (true, true));
        assert_eq!(after("/usr/lib/app/data", "touch new"), (true, true));
    }

    #[test]
    fn a_system_directory_that_may_hold_data_is_compared_or_a_risk() -> io::Result<()> {
        let point = tempfile::tempdir()?;
        for (from, flags, expected) in [
            (
                "/usr/share/nginx/html",
                property::READ_ONLY,
                "mount-differs",
            ),
            ("/usr/lib", 0, "mount-unverified"),
            ("/usr/lib/modules", 0, ""),
            ("/usr/lib/modules", property::READ_ONLY, ""),
        ] {
            let mut tree = container(from, point.path());
            tree.mounts[1].flags = flags;
            fs::write(point.path().join("page"), "source")?;
            let risks = describe(&mut tree);
            fs::write(point.path().join("page"), "destination")?;
            assert_eq!(
                codes([risks, differing(&tree)].concat()).concat(),
                expected,
                "{from}"
            );
            assert_eq!(
                Vec::from_iter(unsaved(&tree)) == [Path::new(from)],
                flags == 0
            );
        }
        Ok(())
    }

    #[test]
    fn an_unchanged_bind_mount_is_no_risk_to_a_live_checkpoint() -> io::Result<()> {
        let point = tempfile::tempdir()?;
        fs::write(point.path().join("file"), "old")?;
        let later =
            std::time::UNIX_EPOCH.elapsed().map_err(io::Error::other)? + Duration::from_secs(1);
        for (frozen_at, expected) in [
            (Some(later), ""),
            (Some(Duration::ZERO), "mount-unverified"),
            (None, "mount-unverified"),
        ] {
            let mut tree = container(&point.path().to_string_lossy(), point.path());
            let risks = for_restore(&mut tree, frozen_at, true, false);
            assert_eq!(codes(risks).concat(), expected);
        }
        Ok(())
    }

    #[test]
    fn a_large_file_of_a_checkpoint_is_trusted_only_by_its_ctime() -> io::Result<()> {
        let point = tempfile::tempdir()?;
        File::create(point.path().join("file"))?.set_len(MAX_READ + 1)?;
        for (frozen_at, expected) in [
            (Some(Duration::from_secs(1 << 40)), ""),
            (Some(Duration::ZERO), "mount-unverified"),
            (None, "mount-unverified"),
        ] {
            let mut tree = container(&point.path().to_string_lossy(), point.path());
            assert!(record(&mut tree, true).is_empty());
            let risks = for_restore(&mut tree, frozen_at, false, false);
            assert_eq!(codes(risks).concat(), expected);
        }
        Ok(())
    }

    #[test]
    fn a_restore_compares_bind_mounts_or_is_a_risk() -> io::Result<()> {
        for (stops, insists, now, expected) in [
            (true, false, Some("old"), &[][..]),
            (true, false, Some("new"), &["mount-differs"]),
            (true, true, None, &[]),
            (false, true, Some("new"), &[]),
            (false, false, Some("new"), &["mount-unverified"]),
            (false, false, None, &["mount-unverified", "mount-differs"]),
        ] {
            let point = tempfile::tempdir()?;
            let (mut tree, file) = (
                container("/srv/data", point.path()),
                point.path().join("file"),
            );
            fs::write(&file, "old")?;
            assert!(record(&mut tree, stops).is_empty());
            now.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text))?;
            let risks = for_restore(&mut tree, None, !stops, insists);
            assert_eq!(codes(risks.into_iter().chain(differing(&tree))), expected);
        }
        Ok(())
    }
}
