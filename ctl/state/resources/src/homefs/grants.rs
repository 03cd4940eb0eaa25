// SPDX-License-Identifier: GPL-2.0
//! Finds the rights of the processes: their credentials, and the served files that they have open and that their user
//! could not open by name.

use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::AtFlags;
use nix::fcntl::OFlag;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::Mode;
use nix::unistd::AccessFlags;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_host::view;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_relay::files::FileUser;
use pmig_relay::files::Grant;
use pmig_relay::files::JobRights;
use pmig_sys::credentials;
use pmig_sys::credentials::DAC_OVERRIDE;
use pmig_sys::credentials::SETUID;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::setns;
use pmig_vessels::opener;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// Returns the credentials that the processes have or can take.
pub(super) fn rights_of(tree: &Tree) -> JobRights {
    let (mut users, mut capabilities) = (Vec::new(), 0);
    for thread in tree.processes.iter().flat_map(|image| &image.threads) {
        let Some(own) = &thread.credentials else {
            continue;
        };
        let ids = &own.credentials;
        let uids = [ids.fsuid, ids.euid, ids.uid, ids.suid].map(u32::from);
        for uid in uids {
            for gid in [ids.fsgid, ids.egid, ids.gid, ids.sgid].map(u32::from) {
                let user = FileUser {
                    uid,
                    gid,
                    groups: own.groups.clone(),
                };
                if !users.contains(&user) {
                    users.push(user);
                }
            }
        }
        capabilities |= ids.permitted.get();
        // Root gets these with its next `execve` (capabilities(7)).
        if (uids.contains(&0) || ids.permitted.get() & SETUID != 0)
            && ids.securebits.get() & libc::SECBIT_NOROOT as u32 == 0
            && thread.thread.flags.get() & NO_NEW_PRIVS == 0
        {
            capabilities |= ids.bounding.get() | ids.inheritable.get();
        }
    }
    JobRights {
        users,
        capabilities,
    }
}

fn as_user<T: Send>(user: &FileUser, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    setns::outside(|| {
        process::set_thread_groups(&user.groups)?;
        process::set_thread_effective_ids(user.uid, user.gid)?;
        credentials::set_effective_capabilities(0)?;
        work()
    })
}

/// Returns the grants, each with its file.
pub(super) fn find(tree: &Tree, user: &FileUser) -> io::Result<Vec<(Grant, OwnedFd)>> {
    if user.uid == 0 && rights_of(tree).capabilities & DAC_OVERRIDE != 0 {
        return Ok(Vec::new());
    }
    let kinds = [FileKind::Regular, FileKind::Directory, FileKind::Path];
    let served = tree.files.iter().filter(|of| {
        kinds.contains(&of.kind()) && !of.has(open::UNLINKED) && tree.homefs.serves(&of.path)
    });
    let served: Vec<&OpenFile> = served.collect();
    // Each with the number of its ancestors that the user can reach.
    let denied = as_user(user, || {
        let is_denied = |path: &[u8], how| {
            let flags = AtFlags::AT_EACCESS | AtFlags::AT_SYMLINK_NOFOLLOW;
            nix::unistd::faccessat(AT_FDCWD, path, how, flags) == Err(Errno::EACCES)
        };
        let denied = served.iter().filter(|of| {
            let mut how = AccessFlags::empty();
            how.set(AccessFlags::R_OK, of.has(open::READ));
            how.set(AccessFlags::W_OK, of.has(open::WRITE));
            is_denied(&of.path, how)
        });
        let reached = |of: &OpenFile| {
            let all = ancestor_directories(&of.path).into_iter();
            all.take_while(|path| !is_denied(path, AccessFlags::F_OK))
                .count()
        };
        Ok(denied.map(|of| (*of, reached(of))).collect::<Vec<_>>())
    })?;
    let is_own = |path: &[u8]| served.iter().any(|of| of.path == path);
    let mut all = Vec::new();
    for (of, reached) in denied {
        // A running process may have removed it.
        all.extend(
            along(of, user, reached, is_own)
                .unless_gone()?
                .into_iter()
                .flatten(),
        );
    }
    Ok(all)
}

/// Returns the grants for the path of a file, without its first `reached` directories.
fn along(
    of: &OpenFile,
    user: &FileUser,
    reached: usize,
    is_own: impl Fn(&[u8]) -> bool,
) -> io::Result<Vec<(Grant, OwnedFd)>> {
    let identity =
        |file: &OwnedFd| file::status_of(file.as_fd()).map(|own| (own.device, own.inode));
    let (mut directory, mut all) = (
        OwnedFd::from(File::open(view::on_host(path_of(b"/")))?),
        Vec::new(),
    );
    // Whether the user gets there from the root directory, or from one that the processes have open.
    let mut is_reached = true;
    for path in ancestor_directories(&of.path)
        .into_iter()
        .chain([&of.path[..]])
    {
        let name = split(path).ok_or(io::ErrorKind::NotFound)?.1;
        let how = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let file = fcntl::openat(&directory, name, how, Mode::empty())?;
        let is_opened = path == of.path && (of.has(open::READ) || of.has(open::WRITE));
        let is_searched = || {
            let flags = AtFlags::AT_EACCESS | AtFlags::AT_EMPTY_PATH;
            Ok(nix::unistd::faccessat(&directory, "", AccessFlags::X_OK, flags).is_ok())
        };
        is_reached = is_own(path) || (is_reached && as_user(user, is_searched)?);
        let grant = Grant {
            directory: identity(&directory)?,
            name: name.to_vec(),
            access: is_opened.then(|| opener::access(of)),
            is_passage: !is_reached,
        };
        directory = file.try_clone()?;
        all.push((grant, file));
    }
    match identity(&directory)? == (of.file.device.get(), of.file.inode.get()) {
        true => Ok(all.split_off(reached)),
        false => Err(io::ErrorKind::NotFound.into()),
    }
}
