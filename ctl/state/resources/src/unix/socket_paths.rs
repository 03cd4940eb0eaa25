// SPDX-License-Identifier: GPL-2.0
//! Creates the files of unix sockets that are bound to paths.
//!
//! `bind` creates the file. An existing one, which on a shared file system is the source's own, is renamed aside for
//! that moment. The new file then waits under a temporary name until the migration commits. The socket keeps the name
//! that it was bound with.
//!
//! A socket whose file was renamed or unlinked is bound while the restore helper is chrooted into an empty directory,
//! so any name is free and has no effect outside. Its file then waits under a temporary name in the same way.

use crate::service::activation;
use nix::errno::Errno;
use nix::sys::socket::connect;
use nix::sys::socket::UnixAddr;
use pmig_core::obstacle::destination;
use pmig_files::directories;
use pmig_files::undo_log;
use pmig_files::undo_log::files::Entry;
use pmig_files::undo_log::files::Stamp;
use pmig_files::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::credentials::act;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_vessels::unix_address::address;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::MAX_NAME;
use std::collections::HashMap;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::fs::Metadata;
use std::fs::OpenOptions;
use std::fs::Permissions;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::chown;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;

/// The socket files that were created. They are removed on drop, unless they were handed over.
#[derive(Debug, Default)]
pub(crate) struct SocketPaths {
    made: Vec<Made>,
    /// Files that were renamed aside: temporary and original path.
    aside: Vec<(PathBuf, PathBuf)>,
    /// The temporary paths of sockets, by open file ID.
    temporary_paths: HashMap<u32, Vec<u8>>,
    /// Sockets that are being bound in a chroot, by open file ID.
    staged: HashMap<u32, Staged>,
    /// Who inspects and removes the files, unless root does.
    user: Option<FileCredentials>,
}

#[derive(Debug)]
struct Staged {
    /// The empty directory in which the socket is bound.
    root: PathBuf,
    /// The path of its file afterwards, next to that directory.
    file: PathBuf,
}

#[derive(Debug)]
struct Made {
    at: PathBuf,
    inode: (u64, u64),
    /// Its final path, or `None` if it is to be unlinked.
    goal: Option<PathBuf>,
}

/// Runs `work` on a path without following symlinks of other users ([`symlinks`]).
fn at<T>(path: &Path, work: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = path.as_os_str().as_bytes();
    let parent = symlinks::Parent::of(path)?;
    work(&parent.reach(path))
}

/// Renames a file within its directory.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    at(from, |from| {
        fs::rename(
            from,
            from.with_file_name(to.file_name().unwrap_or_default()),
        )
    })
}

fn remove(path: &Path) -> io::Result<()> {
    at(path, |path| fs::remove_file(path))
}

fn remove_all(path: &Path) -> io::Result<()> {
    at(path, |path| fs::remove_dir_all(path))
}

/// Opens the file itself with `O_PATH`.
fn hold(path: &Path) -> io::Result<File> {
    let mut how = OpenOptions::new();
    how.read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW);
    at(path, |path| how.open(path))
}

fn bytes_of(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Appends an `O_PATH` open of a directory.
fn open_directory(list: &mut List, opener: Opener, path: &[u8]) -> Call {
    let how = libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC;
    let (number, arguments) = opener.open(list, path, how);
    let what = format!("open {}", path_of(path).display());
    list.call(what, number, &arguments)
}

/// Appends `fchdir` to an open directory, and closes it.
pub(crate) fn enter(list: &mut List, directory: Call) {
    list.call("change directory", libc::SYS_fchdir, args![directory]);
    list.call("close a directory", libc::SYS_close, args![directory]);
}

/// Appends `fchdir` and `chroot` to an open directory, and closes it.
fn enter_root(list: &mut List, directory: Call) {
    enter(list, directory);
    let here = list.path(b".");
    list.call("change the root", libc::SYS_chroot, args![here]);
}

fn inode_of(of: &Metadata) -> (u64, u64) {
    (of.dev(), of.ino())
}

fn failed<'a>(what: &str, path: &'a Path) -> impl FnOnce(io::Error) -> VesselError + 'a {
    VesselError::agent(format!("{what} {}", path.display()))
}

fn no_socket(path: &Path) -> VesselError {
    VesselError::FileDiffers {
        path: path.display().to_string(),
        difference: "it is not a unix socket".to_owned(),
    }
}

/// Returns a random name in the same directory, since concurrent migrations, also to other hosts, may use it. The name
/// is short enough for `sun_path`.
fn temporary_name(path: &Path) -> Result<PathBuf, VesselError> {
    let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()));
    let number = random.map_err(failed("choose a temporary name for", path))?;
    Ok(path.with_file_name(format!(".pmig-{number:08x}")))
}

impl SocketPaths {
    fn as_user<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, VesselError>,
    ) -> Result<T, VesselError> {
        let done = credentials::within(self.user.clone().as_ref(), || Ok(work(self)));
        done.map_err(VesselError::agent("become the user"))?
    }

    /// Frees the path of a socket that is about to be bound.
    pub(crate) fn clear(&mut self, tree: &Tree, end: &UnixSocketImage) -> Result<(), VesselError> {
        if end.file.is_none() {
            return Ok(());
        }
        self.user = tree
            .rootless_credentials()
            .or_else(|| tree.file_credentials());
        self.as_user(|own| own.set_aside(tree, end))
    }

    fn set_aside(&mut self, tree: &Tree, end: &UnixSocketImage) -> Result<(), VesselError> {
        if tree.socket_states.places.contains_key(&end.id()) {
            return self.stage(tree, end);
        }
        let path = path_of(&end.name);
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(failed("stat", path)(error)),
            Ok(found) if found.file_type().is_socket() => {
                let other = temporary_name(path)?;
                act(tree, || rename(path, &other)).map_err(failed("set aside", path))?;
                self.aside.push((other, path.to_owned()));
                Ok(())
            }
            Ok(_) => Err(no_socket(path)),
        }
    }

    /// Creates the chroot directory for a socket whose file was renamed or unlinked. It must be on the file system of
    /// the final path.
    fn stage(&mut self, tree: &Tree, end: &UnixSocketImage) -> Result<(), VesselError> {
        let mut path = path_of(tree.unix_path(end));
        if !tree.is_reachable(end) {
            // The file will be unlinked, and its directory may be gone.
            let has_parent = |path: &&Path| path.parent().is_some_and(Path::is_dir);
            path = path.ancestors().find(has_parent).unwrap_or(path);
        }
        let (root, file) = (temporary_name(path)?, temporary_name(path)?);
        let make = || at(&root, |path| DirBuilder::new().mode(0o700).create(path));
        act(tree, make).map_err(failed("create", &root))?;
        self.staged.insert(end.id(), Staged { root, file });
        Ok(())
    }

    /// Appends the `bind` of `socket` to the name of `end`. Runs between [`Self::clear`] and [`Self::settle`].
    pub(crate) fn bind(&self, list: &mut List, socket: Call, end: &UnixSocketImage, namer: Opener) {
        let bind = |list: &mut List| {
            let (name, length) = address(list, &end.name);
            let arguments = args![socket, name, length];
            list.call("bind a unix socket", libc::SYS_bind, arguments);
        };
        let Some(staged) = self.staged.get(&end.id()) else {
            namer.begin(list);
            bind(list);
            return namer.end(list);
        };
        let (directory, file) = split(bytes_of(&staged.file)).unwrap_or_default();
        let root = open_directory(list, Opener::Root, b"/");
        let working = open_directory(list, Opener::Root, b".");
        namer.begin(list);
        let directory = open_directory(list, namer, directory);
        let empty = open_directory(list, namer, bytes_of(&staged.root));
        enter_root(list, empty);
        let slashes = (0..).zip(&end.name).filter(|(_, byte)| **byte == b'/');
        for parent in slashes.filter_map(|(length, _)| end.name.get(..length)) {
            let arguments = args![list.path(parent), 0o700];
            // `.`, `..` and the root exist. Any other failure shows in `bind`.
            list.attempt("create a directory", libc::SYS_mkdir, arguments);
        }
        bind(list);
        let (from, to) = (list.path(&end.name), list.path(file));
        let arguments = args![libc::AT_FDCWD, from, directory, to];
        list.call("move a socket's file", libc::SYS_renameat, arguments);
        namer.end(list);
        list.call("close a directory", libc::SYS_close, args![directory]);
        enter_root(list, root);
        enter(list, working);
    }

    /// Sets the owner and mode of a bound socket's file, and moves it to its temporary name if needed.
    pub(crate) fn settle(&mut self, tree: &Tree, end: &UnixSocketImage) -> Result<(), VesselError> {
        end.file.as_ref().map_or(Ok(()), |file| {
            self.as_user(|own| own.settle_file(tree, end, file))
        })
    }

    fn settle_file(
        &mut self,
        tree: &Tree,
        end: &UnixSocketImage,
        file: &UnixFile,
    ) -> Result<(), VesselError> {
        let staged = self.staged.get(&end.id()).map(|one| one.file.clone());
        let path = staged.as_deref().unwrap_or(path_of(&end.name));
        // Work through an fd: the path may be replaced at any time.
        let held = hold(path).map_err(failed("stat", path))?;
        let found = held.metadata().map_err(failed("stat", path))?;
        if !found.file_type().is_socket() {
            return Err(no_socket(path));
        }
        let own = procfs::path::own_fd(held.as_raw_fd());
        let (uid, gid) = (file.uid.get(), file.gid.get());
        if (found.uid(), found.gid()) != (uid, gid) {
            act(tree, || chown(&own, Some(uid), Some(gid)))
                .map_err(failed("set the owner of", path))?;
        }
        let mode = Permissions::from_mode(file.mode.get());
        act(tree, || fs::set_permissions(&own, mode.clone()))
            .map_err(failed("set the mode of", path))?;
        let was_there = self.aside.iter().position(|(_, of)| of == path);
        // A socket that stands in for a listener outside the tree only serves to accept connections.
        let is_found = tree.is_reachable(end);
        let mut made = Made {
            at: path.to_owned(),
            inode: inode_of(&found),
            goal: is_found.then(|| path_of(tree.unix_path(end)).to_owned()),
        };
        if let Some(Staged { root, .. }) = self.staged.remove(&end.id()) {
            self.temporary_paths
                .insert(end.id(), bytes_of(path).to_vec());
            self.made.push(made);
            return act(tree, || remove_all(&root)).map_err(failed("remove", &root));
        }
        if was_there.is_some() || !is_found {
            made.at = temporary_name(path)?;
            act(tree, || rename(path, &made.at)).map_err(failed("rename", path))?;
            self.temporary_paths
                .insert(end.id(), bytes_of(&made.at).to_vec());
        }
        self.made.push(made);
        match was_there.map(|place| self.aside.remove(place)) {
            Some((other, path)) => rename(&other, &path).map_err(failed("put back", &path)),
            None => Ok(()),
        }
    }

    /// Returns the current address of a bound socket.
    pub(crate) fn address<'a>(&'a self, end: &'a UnixSocketImage) -> &'a [u8] {
        self.temporary_paths.get(&end.id()).unwrap_or(&end.name)
    }

    /// Like [`Self::address`], but fits into `sun_path`. For a longer path this appends a change to its directory, and
    /// returns the directory to [`enter`] again afterwards.
    pub(crate) fn approach<'a>(
        &'a self,
        list: &mut List,
        end: &'a UnixSocketImage,
    ) -> (&'a [u8], Option<Call>) {
        let path = self.address(end);
        let Some((directory, name)) = split(path).filter(|_| path.len() > MAX_NAME) else {
            return (path, None);
        };
        let working = open_directory(list, Opener::Root, b".");
        let directory = open_directory(list, Opener::Root, directory);
        enter(list, directory);
        (name, Some(working))
    }

    /// Appends `connect` to the socket that was bound as `end`.
    pub(crate) fn connect(
        &self,
        list: &mut List,
        socket: impl Into<Argument>,
        end: &UnixSocketImage,
    ) {
        let (name, working) = self.approach(list, end);
        let (place, length) = address(list, name);
        let arguments = [socket.into(), place.into(), length.into()];
        list.call("connect a unix socket", libc::SYS_connect, &arguments);
        if let Some(working) = working {
            enter(list, working);
        }
    }

    /// Hands the files over to the undo log, which renames them on commit or removes them on abort.
    pub(crate) fn hand_over(&mut self, undo_log: &mut UndoLog) -> Result<(), VesselError> {
        let entries = self.as_user(|own| own.entries())?;
        // Write once for all files: this syncs the disk while the processes are frozen.
        if !entries.is_empty() {
            undo_log.entries.extend(entries);
            undo_log.write()?;
        }
        self.made.clear();
        Ok(())
    }

    /// Removes the files that are to have no name, and returns the entries of the others.
    fn entries(&self) -> Result<Vec<Entry>, VesselError> {
        let mut all = Vec::new();
        for made in &self.made {
            let at = made.at.as_os_str().as_bytes().to_vec();
            let Some(goal) = &made.goal else {
                remove(&made.at).map_err(failed("remove", &made.at))?;
                continue;
            };
            let path = goal.as_os_str().as_bytes().to_vec();
            let before = match *goal == made.at {
                true => None,
                false => Stamp::of_path(&path).map_err(failed("stat", goal))?,
            };
            let made = Stamp::of_path(&at).map_err(failed("stat", &made.at))?;
            all.push(Entry {
                temporary: at,
                path,
                before,
                made,
            });
        }
        Ok(all)
    }

    fn undo(&mut self) {
        for made in self.made.drain(..) {
            let found = fs::symlink_metadata(&made.at);
            if found.is_ok_and(|found| inode_of(&found) == made.inode)
                && let Err(error) = remove(&made.at)
            {
                tracing::warn!(path = ?made.at, %error, "cannot remove a file that was created");
            }
        }
        for (_, Staged { root, file }) in self.staged.drain() {
            // It exists only if the socket was bound.
            remove(&file).ok();
            if let Err(error) = remove_all(&root) {
                tracing::warn!(path = ?root, %error, "cannot remove a temporary directory");
            }
        }
        for (other, path) in self.aside.drain(..) {
            if let Err(error) = rename(&other, &path) {
                tracing::warn!(?path, at = ?other, %error, "cannot move a unix socket file back");
            }
        }
    }
}

impl Drop for SocketPaths {
    fn drop(&mut self) {
        undo_log::as_user(self.user.clone().as_ref(), || self.undo());
    }
}

/// Checks that the socket files can be created on this host.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let all = tree.unix_sockets.iter().filter(|end| tree.needs_place(end));
    let mut names: Vec<&[u8]> = all.map(|end| tree.unix_path(end)).collect();
    names.sort_unstable();
    names.dedup();
    names.retain(|name| !activation::binds(tree, name));
    if names.is_empty() {
        return;
    }
    let taken = procfs::read(procfs::path::net("unix"));
    let is_in_use = |name: &[u8]| match &taken {
        Ok(taken) => Ok(is_bound(taken, name) || has_socket(path_of(name))?),
        Err(error) => Err(io::Error::other(error.to_string())),
    };
    let planned = directories::restore::missing(tree);
    for name in names {
        let path = path_of(name);
        let parent = split(name).map_or(&b""[..], |(parent, _)| parent);
        let is_place = planned.iter().any(|way| way.path == parent)
            || (path_of(parent).is_dir() && symlinks::resolve(parent, true).is_ok());
        match fs::symlink_metadata(path) {
            _ if !is_place => {
                report.add_at(
                    &destination::DIRECTORY_MISSING,
                    name,
                    symlinks::explain(parent),
                );
            }
            Ok(found) if !found.file_type().is_socket() => {
                report.add_at(&destination::FILE_KIND_DIFFERS, name, "");
            }
            // On the home node the processes' own server is bound to it.
            Ok(_) if tree.homefs.is_back || tree.homefs.serves(name) => {}
            // A stale socket file is no obstacle.
            Ok(_) => match is_in_use(name) {
                Ok(false) => {}
                Ok(true) => report.add_at(&destination::UNIX_PATH_BUSY, name, ""),
                Err(error) => report.add_at(&destination::UNIX_PATH_BUSY, name, error),
            },
            Err(_) => {}
        }
    }
}

/// Returns whether a socket of this host is reachable through `path`, whatever name it was bound to. That socket
/// notices nothing: the probe is already connected, which `unix_stream_connect()` checks only after the lookup.
fn has_socket(path: &Path) -> io::Result<bool> {
    let probe = || -> io::Result<_> {
        let file = hold(path)?;
        let name = UnixAddr::new(procfs::path::own_fd(file.as_raw_fd()).as_str())?;
        let (probe, _peer) = UnixStream::pair()?;
        probe.set_nonblocking(true)?;
        match connect(probe.as_raw_fd(), &name) {
            Err(Errno::EISCONN | Errno::EAGAIN | Errno::EPROTOTYPE) => Ok(true),
            other => Ok(other.map(|()| false)?),
        }
    };
    Ok(probe().unless_unreadable()? == Some(true))
}

/// Returns whether a line of /proc/thread-self/net/unix ends with `name`.
fn is_bound(lines: &[u8], name: &[u8]) -> bool {
    lines
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.strip_suffix(name))
        .any(|rest| rest.last() == Some(&b' '))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_proto::MigrationId;
    use pmig_wire::unix::property;
    use pmig_wire::unix::UnixFile;
    use pmig_wire::unix::UnixSocket;
    use pmig_wire::unix::PATH_GONE;
    use pmig_wire::unix::STREAM;
    use std::os::unix::net::UnixListener;
    use zerocopy::FromZeros;

    fn end(path: &Path, flags: u32) -> UnixSocketImage {
        let mut socket = UnixSocket::new_zeroed();
        socket.kind.set(STREAM);
        socket.flags.set(property::PATH | property::OWN_NAME);
        let mut file = UnixFile::new_zeroed();
        let here = fs::metadata(path.parent().expect("a directory")).expect("status");
        file.uid.set(here.uid());
        file.gid.set(here.gid());
        file.mode.set(0o640);
        file.flags.set(flags);
        UnixSocketImage {
            socket,
            name: path.as_os_str().as_bytes().to_vec(),
            file: Some(file),
        }
    }

    fn directory(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("pmig-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir(&path).expect("mkdir");
        path
    }

    #[test]
    fn a_file_that_is_there_stays_until_the_new_one_takes_its_place() {
        let directory = directory("socket-paths");
        let state = std::env::temp_dir().join(format!("pmig-undo-log-{}", std::process::id()));
        let path = directory.join("name");
        let end = end(&path, 0);
        let old = UnixListener::bind(&path).expect("bind");
        let old_inode = inode_of(&fs::metadata(&path).expect("status"));
        for released in [false, true] {
            let mut paths = SocketPaths::default();
            paths.clear(&Tree::default(), &end).expect("room");
            let new = UnixListener::bind(&path).expect("bind");
            paths.settle(&Tree::default(), &end).expect("place");
            assert_eq!(
                inode_of(&fs::metadata(&path).expect("status")),
                old_inode,
                "the old one is reached until then"
            );
            let temporary_name = path_of(paths.address(&end)).to_owned();
            let mut undo_log = UndoLog::new(&state, MigrationId::from_bytes([7; 16]));
            assert_ne!(temporary_name, path);
            UnixStream::connect(&temporary_name).expect("the new one is reached beside it");
            paths.hand_over(&mut undo_log).expect("noted");
            drop(paths);
            assert_eq!(
                inode_of(&fs::metadata(&path).expect("status")),
                old_inode,
                "nothing is decided"
            );
            match released {
                true => undo_log.place(),
                false => crate::undo::discard(&mut undo_log),
            }
            let found = fs::metadata(&path).expect("status");
            assert_eq!(inode_of(&found) == old_inode, !released);
            assert_eq!(fs::read_dir(&directory).expect("list").count(), 1);
            if released {
                assert_eq!(found.mode() & 0o7777, 0o640);
                new.set_nonblocking(true).expect("fcntl");
                new.accept().expect("the first");
                UnixStream::connect(&path).expect("connect");
                new.accept().expect("the second");
            }
        }
        drop(old);
        fs::remove_dir_all(&directory).expect("rm");
        fs::remove_dir_all(&state).expect("rm");
    }

    #[test]
    fn a_file_where_there_was_none_stays_or_is_removed() {
        let directory = directory("socket-new");
        let path = directory.join("name");
        let end = end(&path, 0);
        for stays in [false, true] {
            let mut paths = SocketPaths::default();
            paths.clear(&Tree::default(), &end).expect("room");
            let _socket = UnixListener::bind(&path).expect("bind");
            paths.settle(&Tree::default(), &end).expect("place");
            let mut undo_log =
                UndoLog::new(&directory.join("state"), MigrationId::from_bytes([7; 16]));
            paths.hand_over(&mut undo_log).expect("noted");
            drop(paths);
            match stays {
                true => undo_log.place(),
                false => crate::undo::discard(&mut undo_log),
            }
            assert_eq!(path.exists(), stays);
        }
        fs::remove_dir_all(&directory).expect("rm");
    }

    #[test]
    fn a_file_that_was_removed_is_not_left() {
        let directory = directory("socket-gone");
        let path = directory.join("name");
        let end = end(&path, PATH_GONE);
        let mut paths = SocketPaths::default();
        paths.clear(&Tree::default(), &end).expect("room");
        let _socket = UnixListener::bind(&path).expect("bind");
        paths.settle(&Tree::default(), &end).expect("place");
        assert!(!path.exists());
        let mut undo_log = UndoLog::default();
        paths.hand_over(&mut undo_log).expect("nothing to note");
        assert_eq!(fs::read_dir(&directory).expect("list").count(), 0);
        fs::write(&path, "").expect("write");
        assert!(
            SocketPaths::default()
                .clear(&Tree::default(), &end)
                .is_err(),
            "no socket"
        );
        fs::remove_dir_all(&directory).expect("rm");
    }

    #[test]
    fn a_renamed_listener_is_found_and_gets_no_connection() {
        let directory = directory("socket-renamed");
        let (first, path) = (directory.join("first"), directory.join("name"));
        let listener = UnixListener::bind(&first).expect("bind");
        fs::rename(&first, &path).expect("rename");
        assert!(has_socket(&path).expect("an answer"));
        listener.set_nonblocking(true).expect("fcntl");
        listener.accept().expect_err("no connection");
        fs::remove_dir_all(&directory).expect("rm");
        assert!(!has_socket(&path).expect("an answer"));
    }

    #[test]
    fn bound_names_are_found() {
        let lines = b"Num RefCount\n0000: 00000002 00000000 00010000 0001 01 4711 /run/a b\n0000: 0002 9 /x\n";
        assert!(is_bound(lines, b"/run/a b"));
        assert!(is_bound(lines, b"/x"));
        assert!(!is_bound(lines, b"/run/a"));
        assert!(!is_bound(lines, b"a"));
    }
}
