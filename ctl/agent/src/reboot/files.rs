// SPDX-License-Identifier: GPL-2.0

//! The work's files in the directories that a boot empties. They are archived in the freeze, and are back before anything starts.

use crate::plumbing;
use nix::unistd::Uid;
use nix::unistd::User;
use pmig_host::paths::path_of;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::restore::runtime_directories;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use pmig_ties::tmp_archive::OF_THE_SESSION;
use pmig_twin::merge;
use rustix::fs::RenameFlags;
use rustix::fs::CWD;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

/// Any program may have any file in these.
const SCRATCH: [&str; 2] = ["/tmp", "/dev/shm"];
/// Each entry of these has one owner. That of a unit which runs once in a boot must not come back.
const RUNTIME: [&str; 2] = ["/run", "/run/lock"];
/// The entries of those that the host makes anew, besides those that are named like its services.
const OF_THE_HOST: [&str; 16] = [
    "containers",
    "credentials",
    "crun",
    "host",
    "libpod",
    "lock",
    "log",
    "media",
    "mount",
    "netns",
    "pmig",
    "runc",
    "systemd",
    "udev",
    "user",
    "utmp",
];
const KEEPS_ALL: [&str; 5] = [
    "--numeric-owner",
    "--acls",
    "--selinux",
    "--xattrs",
    "--xattrs-include=*",
];

/// The entries of `/run` by the names of the workloads that use them.
pub(super) type Claims = BTreeMap<String, Vec<PathBuf>>;

/// Which files an archive has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    Scratch,
    Runtime,
    /// Those in `/run/user` of this UID.
    User(u32),
}

/// A tar archive with paths relative to the root directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Archive {
    pub(super) kind: Kind,
    crc32c: u32,
}

fn checksum(file: &mut File) -> io::Result<u32> {
    let mut reader = crc32c::Crc32cReader::new(&mut *file);
    io::copy(&mut reader, &mut io::sink())?;
    let sum = reader.crc32c();
    file.rewind().map(|()| sum)
}

/// Runs tar. Its status 1 says that a file has changed, which only a process that is not kept can do.
fn run(tar: &mut Command) -> io::Result<()> {
    let output = tar
        .args(KEEPS_ALL)
        .current_dir("/")
        .env_remove("TAR_OPTIONS")
        .output()?;
    match output.status.code() {
        Some(0 | 1) => Ok(()),
        _ => {
            let errors = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!(
                "{:.200}",
                errors.lines().next().unwrap_or_default()
            )))
        }
    }
}

impl Archive {
    pub(super) fn path(&self, directory: &Path) -> PathBuf {
        directory.join(match self.kind {
            Kind::Scratch => "tmp.tar".to_owned(),
            Kind::Runtime => "run.tar".to_owned(),
            Kind::User(uid) => format!("run-user-{uid}.tar"),
        })
    }

    fn create(kind: Kind, paths: &[PathBuf], directory: &Path) -> io::Result<Self> {
        let (mut own, mut list) = (Self { kind, crc32c: 0 }, tempfile::tempfile_in(directory)?);
        for path in paths {
            list.write_all(&[&path.as_os_str().as_bytes()[1..], b"\0"].concat())?;
        }
        list.rewind()?;
        let mut file = File::create_new(own.path(directory))?;
        let mut tar = Command::new("tar");
        tar.args([
            "--create",
            "--file=-",
            "--format=posix",
            "--sparse",
            "--one-file-system",
            "--ignore-failed-read",
        ]);
        run(tar
            .args(["--null", "--files-from=-"])
            .stdin(list)
            .stdout(file.try_clone()?))?;
        file.sync_all()?;
        file.rewind()?;
        own.crc32c = checksum(&mut file)?;
        Ok(own)
    }

    /// Puts the files back. Only those of a [`Kind::User`] may be unpacked while users can log in.
    pub(super) fn unpack(&self, directory: &Path) -> io::Result<()> {
        self.extract(directory, Command::new("tar"))
    }

    /// Like [`Self::unpack`] while users can log in, who could mislead tar. Each entry is extracted out of their reach, and renamed.
    pub(super) fn unpack_privately(&self, directory: &Path) -> io::Result<()> {
        let tops = if self.kind == Kind::Scratch {
            SCRATCH
        } else {
            RUNTIME
        };
        for top in tops.map(Path::new) {
            let private = tempfile::Builder::new()
                .prefix(".pmig-")
                .permissions(fs::Permissions::from_mode(0o700))
                .tempdir_in(top)?;
            let mut tar = Command::new("tar");
            let others = tops.iter().filter(|other| !top.starts_with(other));
            tar.arg("--anchored")
                .args(others.map(|other| format!("--exclude={}", &other[1..])));
            tar.arg("--directory").arg(private.path());
            self.extract(directory, tar)?;
            for new in stored::entries(&private.path().join(top.strip_prefix("/").unwrap_or(top)))?
            {
                let to = top.join(new.file_name().unwrap_or_default());
                // What this host has in `/tmp` may be a user's work.
                if self.kind == Kind::Scratch && fs::remove_dir(&to).is_err() {
                    merge::set_aside(&to).unless_gone()?;
                }
                match rustix::fs::renameat_with(CWD, &new, CWD, &to, RenameFlags::EXCHANGE) {
                    Err(rustix::io::Errno::NOENT) => fs::rename(&new, &to)?,
                    exchanged => exchanged?,
                }
            }
        }
        Ok(())
    }

    fn extract(&self, directory: &Path, mut tar: Command) -> io::Result<()> {
        let path = self.path(directory);
        let mut file = File::open(&path)?;
        if checksum(&mut file)? != self.crc32c {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{} is damaged", path.display()),
            ));
        }
        if let Kind::User(uid) = self.kind {
            let user = User::from_uid(Uid::from_raw(uid))?
                .ok_or_else(|| io::Error::other(format!("there is no user {uid}")))?;
            tar.uid(uid).gid(user.gid.as_raw());
        }
        run(tar
            .args(["--extract", "--file=-", "--preserve-permissions"])
            .stdin(file))
    }
}

/// Returns the entries of `directory` that are no mount points.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let points = pmig_sys::procfs::mountinfo::of("self")?;
    let mut all = stored::entries(directory)?;
    all.retain(|path| points.iter().all(|mount| path_of(&mount.point) != path));
    Ok(all)
}

/// Returns a file's name up to its first dot.
fn stem(path: &Path) -> &str {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    name.split('.').next().unwrap_or(name)
}

fn scratch_files() -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for directory in SCRATCH {
        all.extend(entries(Path::new(directory))?);
    }
    // The checkpoint of a service has its private /tmp.
    all.retain(|path| !stem(path).starts_with("systemd-private-"));
    // After a boot, podman fails to allocate the locks that are still taken in these.
    all.retain(|path| !(path.starts_with("/dev/shm") && stem(path).starts_with("libpod_")));
    Ok(all)
}

/// What shows that an entry of `/run` is the work's.
#[derive(Debug, Default)]
struct Evidence {
    /// What it has open, has bound or mounted, or declares.
    paths: BTreeSet<PathBuf>,
    pids: BTreeSet<u32>,
    uids: BTreeSet<u32>,
    /// Those of its units, without their instances.
    names: BTreeSet<String>,
}

impl Evidence {
    fn of(tree: &Tree) -> io::Result<Self> {
        let mut own = Self::default();
        let sockets = tree.unix_sockets.iter().map(|end| &end.name);
        let open = tree
            .files
            .iter()
            .map(|of| &of.path)
            .chain(sockets)
            .filter(|path| tree.is_hosts(path));
        let all = open.chain(tree.mounts.iter().map(|mount| &mount.from));
        own.paths
            .extend(all.map(|path| path_of(path.strip_prefix(b"/var").unwrap_or(path)).to_owned()));
        own.pids
            .extend(tree.processes.iter().map(|image| image.host_pid()));
        own.uids.extend(
            tree.processes
                .iter()
                .filter(|_| tree.container.is_none())
                .map(|image| image.file_user().0),
        );
        if let Some(service) = tree.service() {
            own.paths.extend(runtime_directories(&service.name)?);
            own.names
                .extend(service.name.split(['@', '.']).next().map(str::to_owned));
        }
        Ok(own)
    }

    fn has_pid_in(&self, path: &Path) -> io::Result<bool> {
        let is_small_file = fs::symlink_metadata(path)?.is_file();
        let mut head = Vec::new();
        if is_small_file
            && ["pid", "lock"]
                .iter()
                .any(|end| path.as_os_str().as_bytes().ends_with(end.as_bytes()))
        {
            File::open(path)?.take(32).read_to_end(&mut head)?;
        }
        let pid = String::from_utf8_lossy(&head)
            .split_whitespace()
            .next()
            .and_then(|word| word.parse().ok());
        Ok(pid.is_some_and(|pid| self.pids.contains(&pid)))
    }

    fn covers(&self, entry: &Path) -> io::Result<bool> {
        if self.names.contains(stem(entry)) || self.paths.iter().any(|path| path.starts_with(entry))
        {
            return Ok(true);
        }
        let inside = match fs::symlink_metadata(entry)?.is_dir() {
            true => stored::entries(entry)?,
            false => Vec::new(),
        };
        for path in inside.iter().map(PathBuf::as_path).chain([entry]) {
            let is_own = || {
                let uid = fs::symlink_metadata(path)?.uid();
                io::Result::Ok(uid != 0 && self.uids.contains(&uid) || self.has_pid_in(path)?)
            };
            if is_own().unless_gone()? == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the work's entries of `directory`. Those with one stem go together, as `crond.pid` and `crond.reboot` do.
    fn select(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let (mut all, mut stems) = (entries(directory)?, BTreeSet::new());
        all.retain(|path| {
            let name = stem(path);
            !OF_THE_HOST.contains(&name)
                && !plumbing::restarts_at_reboot(&format!("{name}.service"))
        });
        for entry in &all {
            if self.covers(entry).unless_gone()? == Some(true) {
                stems.insert(stem(entry).to_owned());
            }
        }
        all.retain(|path| stems.contains(stem(path)));
        Ok(all)
    }
}

/// Archives the files of the frozen `trees` in `directory`.
pub(super) fn archive(trees: &[Tree], directory: &Path) -> io::Result<(Vec<Archive>, Claims)> {
    let (mut claims, mut uids) = (Claims::new(), BTreeSet::new());
    for tree in trees {
        let evidence = Evidence::of(tree)?;
        let workload =
            data::workload(tree).ok_or_else(|| io::Error::other("a member has no workload"))?;
        let own = claims.entry(workload.name.clone()).or_default();
        for directory in RUNTIME {
            own.extend(evidence.select(Path::new(directory))?);
        }
        uids.extend(evidence.uids);
    }
    let runtime = BTreeSet::from_iter(claims.values().flatten().cloned());
    let mut sets = vec![
        (Kind::Scratch, scratch_files()?),
        (Kind::Runtime, Vec::from_iter(runtime)),
    ];
    for uid in &uids {
        let mut own = entries(format!("/run/user/{uid}").as_ref())?;
        own.retain(|path| !OF_THE_SESSION.contains(&stem(path)));
        sets.push((Kind::User(*uid), own));
    }
    sets.retain(|(_, paths)| !paths.is_empty());
    let archives = sets
        .iter()
        .map(|(kind, paths)| Archive::create(*kind, paths, directory));
    Ok((archives.collect::<io::Result<_>>()?, claims))
}

/// Removes the files in `entries` of `/run` that are no newer than the file `than`, and so have come from the archive. A service that
/// starts anew would take them for signs that it has run in this boot.
pub(super) fn remove_stale(entries: &[&PathBuf], than: &Path) -> io::Result<()> {
    for entry in entries.iter().filter(|entry| entry.exists()) {
        let mut find = Command::new("find");
        find.arg(entry)
            .args(["-xdev", "-type", "f,p", "!", "-newer"])
            .arg(than)
            .arg("-delete");
        command::run_within(&mut find, "find", command::LONG)?;
    }
    Ok(())
}

/// Estimates the size of the archives. What is in `/run` is small.
pub(super) fn bytes() -> io::Result<u64> {
    // It fails for each file that is deleted meanwhile, and counts the others.
    let output = Command::new("du")
        .args(["--summarize", "--one-file-system", "--block-size=1"])
        .args(SCRATCH)
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text
        .lines()
        .filter_map(|line| line.split('\t').next()?.parse::<u64>().ok())
        .sum())
}
