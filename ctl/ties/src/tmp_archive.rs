// SPDX-License-Identifier: GPL-2.0
//! Keeps through a reboot all that the users of suspended views own in /tmp, /dev/shm and /run/user. A job may open any of it later.
//!
//! Each user's files are archived once, after the last server is suspended, and are back before the first resumes. `tar` runs
//! with the user's rights, and nothing that exists is replaced. A session keeps logind from emptying the last two
//! before the agent stops.

use crate::record::Record;
use crate::table::TieTable;
use nix::errno::Errno;
use nix::fcntl::renameat2;
use nix::fcntl::RenameFlags;
use nix::sys::statvfs::fstatvfs;
use nix::unistd::geteuid;
use pmig_host::paths::path_of;
use pmig_proto::MigrationId;
use pmig_relay::files::FileUser;
use pmig_runtime::systemd::login;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::fchown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

const TMP: &str = "/tmp";
const SHM: &str = "/dev/shm";
/// The entries of `/run/user/UID` that a user's manager, podman and the desktop make anew, up to their first dot.
pub const OF_THE_SESSION: [&str; 9] = [
    "bus",
    "containers",
    "crun",
    "dbus-1",
    "doc",
    "gvfs",
    "libpod",
    "netns",
    "systemd",
];
/// The extensions of a [`Request`], and of its archive before and after that is complete.
const REQUEST: &str = "tmp-files";
const PARTIAL: &str = "tar.new";
const COMPLETE: &str = "tar";
/// [`PARTIAL`] in release 0.8.0.
const OLD_PARTIAL: &str = "partial";
/// The flags of a user's [`Request`]s. Time and space may run out, and /tmp matters most.
const DIRECTORIES: [(bool, bool); 3] = [(false, false), (true, false), (false, true)];
/// The extension of the archive of a user's files in the directories of others.
const STRAYS: &str = "strays.tar";
/// Less than the agent's `TimeoutStopSec=`.
const TIMEOUT: &str = "60s";

/// Lists the entries of the UID that follows, but none below another user's directory. Sockets hold no data.
const FIND: &str = "find . -mindepth 1 -xdev -ignore_readdir_race ( -path ./systemd-private-* -o -path ./.pmig-* -o -type s -o ! -uid";
const TAR: &str = "tar --file=- --xattrs --acls --numeric-owner";

/// Stored as JSON before the archive, so that the next boot reports a missing one.
#[derive(Serialize, Deserialize)]
struct Request {
    id: MigrationId,
    user: FileUser,
    /// The job for which a failure is reported.
    migration: MigrationId,
    pid: u32,
    /// Whether it is for [`SHM`].
    #[serde(default)]
    is_shm: bool,
    /// Whether it is for the user's runtime directory.
    #[serde(default)]
    is_runtime: bool,
}

impl Stored for Request {
    const SCHEMA: Option<pmig_proto::Schema> = None;
}

/// Has [`save_all`] archive the files of `user`.
pub(super) fn request(table: &TieTable, record: &Record, user: &FileUser) -> io::Result<()> {
    for (is_shm, is_runtime) in DIRECTORIES {
        let id = MigrationId::random().map_err(io::Error::other)?;
        let request = Request {
            id,
            user: user.clone(),
            migration: record.migration,
            pid: record.pid(),
            is_shm,
            is_runtime,
        };
        if request.directory().try_exists()? {
            let path = table.directory().join(format!("{id}.{REQUEST}"));
            request.store(&path, Durability::Full)?;
        }
    }
    Ok(())
}

pub(super) fn save_all(table: &TieTable) {
    for flags in DIRECTORIES {
        let mut users = HashSet::new();
        for_each_request(table, |request, path| {
            if (request.is_shm, request.is_runtime) != flags {
                return Ok(());
            }
            match users.insert(request.user.uid) {
                true => request.save(&request.directory(), path),
                false => fs::remove_file(path),
            }
        });
    }
    // A job may have created these since its admission.
    for_each_request(table, |request, path| match request.is_runtime {
        true => Ok(()),
        false => request.save_strays(&request.directory(), path),
    });
}

/// Returns a file of `user` from each place that a reboot empties and that is not restored.
pub fn unsaved(user: &FileUser) -> io::Result<Vec<PathBuf>> {
    let mut examples = Vec::new();
    for directory in [TMP, SHM].map(Path::new) {
        examples.extend(
            strays(user, directory)?
                .first()
                .map(|path| directory.join(path)),
        );
    }
    Ok(examples)
}

/// Returns the relative paths of the files of `user` below the directories of others in `directory`.
fn strays(user: &FileUser, directory: &Path) -> io::Result<Vec<PathBuf>> {
    if !directory.try_exists()? {
        return Ok(Vec::new());
    }
    let uid = user.uid;
    let own = format!("-prune -o -type f -uid {uid} -size +0 -print0");
    let words =
        format!("{FIND} {uid} ) -prune -type d -exec find {{}} -xdev -name systemd* {own} ;");
    let found = command(user, directory, &words).output()?;
    // 1 says that some directories are gone, or closed to the user.
    if !matches!(found.status.code(), Some(0 | 1)) {
        let text = format!("cannot search {} ({})", directory.display(), found.status);
        return Err(io::Error::other(text));
    }
    let paths = found.stdout.split(|byte| *byte == 0);
    let paths = paths.filter_map(|path| path.strip_prefix(b"./"));
    Ok(paths.map(|path| path_of(path).into()).collect())
}

pub(super) fn restore_all(table: &TieTable) {
    for_each_request(table, |request, path| {
        // A later attempt would bring back files that the jobs have deleted since.
        let directory = match request.is_runtime {
            true => login::make_runtime_directory(request.user.uid).map_err(|error| {
                io::Error::other(format!(
                    "{error}; all are in {}",
                    path.with_extension(COMPLETE).display()
                ))
            }),
            false => Ok(()),
        };
        directory
            .and_then(|()| request.restore(&request.directory(), path))
            .and(fs::remove_file(path))
    });
}

fn for_each_request(table: &TieTable, mut work: impl FnMut(&Request, &Path) -> io::Result<()>) {
    let mut run = || -> io::Result<()> {
        for path in stored::list(table.directory(), REQUEST)? {
            if let Some(request) = Request::load(&path)?
                && let Err(error) = work(&request, &path)
            {
                let text = format!(
                    "the temporary files of UID {} ({}): {error}",
                    request.user.uid,
                    request.directory().display()
                );
                table.failures.report(request.migration, request.pid, &text);
            }
        }
        Ok(())
    };
    if let Err(error) = run() {
        let text = format!("cannot keep files in /tmp through a reboot: {error}");
        table.failures.report(MigrationId::HIDDEN, 0, &text);
    }
}

/// Returns a command that runs as `user` in `directory`.
fn command(user: &FileUser, directory: &Path, words: &str) -> Command {
    let FileUser {
        uid, gid, groups, ..
    } = user;
    let mut command = Command::new("timeout");
    command
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .args(["--signal=KILL", TIMEOUT]);
    if *uid != geteuid().as_raw() {
        let groups = Vec::from_iter(groups.iter().chain([gid]).map(u32::to_string)).join(",");
        command.arg("setpriv").args([
            format!("--reuid={uid}"),
            format!("--regid={gid}"),
            format!("--groups={groups}"),
        ]);
    }
    command.args(words.split(' ')).current_dir(directory);
    command
}

impl Request {
    fn directory(&self) -> PathBuf {
        match (self.is_shm, self.is_runtime) {
            (true, _) => SHM.into(),
            (_, true) => login::runtime_directory(self.user.uid),
            _ => TMP.into(),
        }
    }

    /// Returns the file that shows whether a boot has emptied `tmp`.
    fn marker(&self, tmp: &Path) -> PathBuf {
        tmp.join(format!(".pmig-{}", self.id))
    }

    /// Writes the archive beside `path`.
    fn save(&self, tmp: &Path, path: &Path) -> io::Result<()> {
        File::create_new(self.marker(tmp))?;
        let mut is_exact = false;
        atomic_file::replace_with(
            &path.with_extension(COMPLETE),
            0o600,
            Durability::Full,
            |archive| {
                is_exact = self.write(tmp, archive)?;
                Ok(())
            },
        )?;
        match is_exact {
            true => Ok(()),
            false => Err(io::Error::other("another process changed some while they were archived, and those changes may be lost")),
        }
    }

    /// Archives the user's files below the directories of others, and fails if there are any: he could not create those again.
    fn save_strays(&self, tmp: &Path, path: &Path) -> io::Result<()> {
        let strays = strays(&self.user, tmp)?;
        let Some(example) = strays.first() else {
            return Ok(());
        };
        let mut list = tempfile::tempfile_in(path.parent().unwrap_or(tmp))?;
        for stray in &strays {
            list.write_all(&[stray.as_os_str().as_encoded_bytes(), b"\0"].concat())?;
        }
        list.rewind()?;
        let kept = path.with_extension(STRAYS);
        atomic_file::replace_with(&kept, 0o600, Durability::Full, |archive| {
            self.archive(tmp, list.into(), archive).map(drop)
        })?;
        Err(io::Error::other(format!(
            "those in other users' directories, such as {}, are not restored; all are in {}",
            tmp.join(example).display(),
            kept.display()
        )))
    }

    /// Returns whether no file or xattr has changed while it was read.
    fn write(&self, tmp: &Path, archive: &mut File) -> io::Result<bool> {
        let of_session = OF_THE_SESSION.iter().filter(|_| self.is_runtime);
        let skipped = String::from_iter(
            of_session.map(|name| format!(" -o -path ./{name} -o -path ./{name}.*")),
        );
        let mut find = command(
            &self.user,
            tmp,
            &format!("{FIND} {}{skipped} ) -prune -o -print0", self.user.uid),
        )
        .stdout(Stdio::piped())
        .spawn()?;
        let list = find.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let is_exact = self.archive(tmp, list.into(), archive);
        let listed = find.wait()?;
        match listed.success() {
            true => is_exact,
            false => is_exact.and(Err(io::Error::other(format!(
                "cannot list them ({listed})"
            )))),
        }
    }

    /// Writes the files that `list` names, and uses at most half of the free space. Returns whether none has changed meanwhile.
    fn archive(&self, tmp: &Path, list: Stdio, archive: &mut File) -> io::Result<bool> {
        let space = fstatvfs(&*archive)?;
        let limit = space
            .blocks_available()
            .saturating_mul(space.fragment_size())
            / 2;
        let mut tar = command(
            &self.user,
            tmp,
            &format!("{TAR} --create --sparse --no-recursion --null --files-from=-"),
        )
        .stdin(list)
        .stdout(Stdio::piped())
        .spawn()?;
        let output = tar.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let copied = io::copy(&mut output.take(limit), archive);
        let archived = tar.wait()?;
        if copied? == limit {
            return Err(io::Error::other("the state directory has no room for them"));
        }
        // 1 says that a file has changed meanwhile, which no suspended job has done.
        match archived.code() {
            Some(0 | 1) => Ok(archived.success()),
            _ => Err(io::Error::other(format!(
                "cannot archive them ({archived})"
            ))),
        }
    }

    fn restore(&self, tmp: &Path, path: &Path) -> io::Result<()> {
        let [partial, complete] =
            [PARTIAL, COMPLETE].map(|extension| path.with_extension(extension));
        fs::rename(path.with_extension(OLD_PARTIAL), &partial).unless_gone()?;
        let marker = self.marker(tmp);
        if fs::symlink_metadata(&marker)
            .unless_gone()?
            .is_some_and(|status| status.uid() == geteuid().as_raw())
        {
            return [partial, complete, marker]
                .iter()
                .try_for_each(|file| fs::remove_file(file).unless_gone().map(drop));
        }
        let Some(archive) = File::open(&complete).unless_gone()? else {
            return Err(io::Error::other(match partial.try_exists()? {
                true => format!(
                    "only some were saved, in the tar file {}",
                    partial.display()
                ),
                false => "they were not saved before the reboot".to_owned(),
            }));
        };
        self.extract(tmp, archive).map_err(|error| {
            io::Error::other(format!("{error}; all are in {}", complete.display()))
        })?;
        fs::remove_file(complete)
    }

    /// Uses a new directory, since another user may have taken a name in `tmp`.
    fn extract(&self, tmp: &Path, archive: File) -> io::Result<()> {
        let staging = tempfile::Builder::new()
            .prefix(".pmig-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(tmp)?;
        let (from, to) = (File::open(staging.path())?, File::open(tmp)?);
        // The user can rename it.
        let pinned = PathBuf::from(procfs::path::own_fd(from.as_raw_fd()));
        fchown(&from, Some(self.user.uid), None)?;
        let words =
            format!("{TAR} --extract --same-owner --same-permissions --delay-directory-restore --warning=no-timestamp");
        let output = command(&self.user, &pinned, &words)
            .stdin(archive)
            .output()?;
        let (status, messages) = (output.status, String::from_utf8_lossy(&output.stderr));
        let warning = messages.lines().next();
        if !status.success() {
            return Err(io::Error::other(format!(
                "cannot extract them ({status}): {}",
                warning.unwrap_or("tar has failed")
            )));
        }
        // tar only warns of an xattr or ACL that it cannot set.
        let mut result = warning.map_or(Ok(()), |text| Err(io::Error::other(text)));
        for entry in fs::read_dir(&pinned)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name();
            match renameat2(
                &from,
                name.as_os_str(),
                &to,
                name.as_os_str(),
                RenameFlags::RENAME_NOREPLACE,
            ) {
                Ok(()) => {}
                // The boot creates empty directories, such as .X11-unix.
                Err(Errno::EEXIST) if fs::remove_dir(entry.path()).is_ok() => {}
                Err(errno) => {
                    result = Err(io::Error::other(format!(
                        "cannot restore {}: {}",
                        name.to_string_lossy(),
                        errno.desc()
                    )))
                }
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_sys::xattr;
    use std::ffi::CString;
    use std::os::fd::AsFd;
    use std::os::unix::ffi::OsStrExt;
    use tempfile::tempdir;

    fn saved(tmp: &Path, path: &Path) -> io::Result<Request> {
        saved_as(false, tmp, path)
    }

    fn saved_as(is_runtime: bool, tmp: &Path, path: &Path) -> io::Result<Request> {
        let (id, user) = (
            MigrationId::HIDDEN,
            FileUser {
                uid: geteuid().as_raw(),
                ..FileUser::default()
            },
        );
        let request = Request {
            id,
            user,
            migration: id,
            pid: 0,
            is_shm: false,
            is_runtime,
        };
        request.save(tmp, path).map(|()| request)
    }

    #[test]
    fn closed_files_return_with_links_and_xattrs_and_replace_nothing() -> io::Result<()> {
        let directories = [tempdir()?, tempdir()?, tempdir()?];
        let [old, new, state] = directories.each_ref().map(|directory| directory.path());
        fs::create_dir(old.join("job"))?;
        fs::write(old.join("job/closed"), "kept")?;
        fs::hard_link(old.join("job/closed"), old.join("link"))?;
        xattr::set(File::open(old.join("link"))?.as_fd(), c"user.a", b"b")?;
        fs::write(old.join("taken"), "old")?;
        fs::write(new.join("taken"), "new")?;
        let path = state.join("request");
        let error = saved(old, &path)?
            .restore(new, &path)
            .expect_err("a name is taken");
        assert!(
            error.to_string().starts_with("cannot restore taken"),
            "{error}"
        );
        assert!(path.with_extension(COMPLETE).exists());
        assert_eq!(fs::read(new.join("taken"))?, b"new");
        assert_eq!(fs::read(new.join("job/closed"))?, b"kept");
        assert_eq!(fs::metadata(new.join("link"))?.nlink(), 2);
        let link = CString::new(new.join("link").as_os_str().as_bytes())?;
        assert_eq!(xattr::value(&link, c"user.a")?, Some(b"b".to_vec()));
        Ok(())
    }

    #[test]
    fn an_xattr_that_cannot_be_restored_is_reported_and_stays_in_the_archive() -> io::Result<()> {
        let (old, new, state) = (tempdir()?, tempdir()?, tempdir()?);
        fs::write(old.path().join("file"), "kept")?;
        let path = state.path().join("request");
        let (request, archive) = (saved(old.path(), &path)?, path.with_extension(COMPLETE));
        let name = "x".repeat(300);
        let words = format!("{TAR} --create --pax-option=SCHILY.xattr.user.{name}:=b file");
        fs::write(
            &archive,
            command(&request.user, old.path(), &words).output()?.stdout,
        )?;
        let error = request.restore(new.path(), &path).expect_err("a long name");
        assert!(error.to_string().contains(&name), "{error}");
        assert_eq!(fs::read(new.path().join("file"))?, b"kept");
        assert!(archive.exists());
        Ok(())
    }

    #[test]
    fn a_runtime_directory_returns_without_what_the_session_makes_anew() -> io::Result<()> {
        let (old, new, state) = (tempdir()?, tempdir()?, tempdir()?);
        for name in ["libpod", "job", "job/libpod"] {
            fs::create_dir(old.path().join(name))?;
            fs::write(old.path().join(name).join("file"), name)?;
        }
        let path = state.path().join("request");
        saved_as(true, old.path(), &path)?.restore(new.path(), &path)?;
        assert_eq!(stored::entries(new.path())?, [new.path().join("job")]);
        assert_eq!(fs::read(new.path().join("job/libpod/file"))?, b"job/libpod");
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn a_file_in_the_directory_of_another_user_is_kept_in_an_archive() -> io::Result<()> {
        let (tmp, state) = (tempdir()?, tempdir()?);
        let path = state.path().join("request");
        let request = saved(tmp.path(), &path)?;
        request.save_strays(tmp.path(), &path)?;
        fs::create_dir(tmp.path().join("other"))?;
        std::os::unix::fs::chown(tmp.path().join("other"), Some(1), None)?;
        fs::write(tmp.path().join("other/result"), "kept")?;
        let error = request.save_strays(tmp.path(), &path).expect_err("a stray");
        let kept = path.with_extension(STRAYS);
        assert!(error.to_string().ends_with(&*kept.to_string_lossy()));
        let words = format!("{TAR} --extract --to-stdout other/result");
        let mut tar = command(&request.user, tmp.path(), &words);
        assert_eq!(tar.stdin(File::open(kept)?).output()?.stdout, b"kept");
        Ok(())
    }

    #[test]
    fn nothing_returns_to_a_directory_that_has_outlived_the_reboot() -> io::Result<()> {
        let (tmp, state) = (tempdir()?, tempdir()?);
        let (file, path) = (tmp.path().join("deleted"), state.path().join("request"));
        fs::write(&file, "old")?;
        let request = saved(tmp.path(), &path)?;
        fs::remove_file(file)?;
        request.restore(tmp.path(), &path)?;
        assert_eq!(fs::read_dir(&tmp)?.chain(fs::read_dir(&state)?).count(), 0);
        Ok(())
    }
}
