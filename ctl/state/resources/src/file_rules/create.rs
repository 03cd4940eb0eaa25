// SPDX-License-Identifier: GPL-2.0
//! Creates the logs and runtime files that the destination lacks.

use crate::file_rules::runtime_files::parse_pid_file;
use crate::file_rules::runtime_files::read_pid_file;
use pmig_host::error::VesselError;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_image::file_rules;
use pmig_image::file_rules::Claim;
use pmig_image::file_rules::Ownership;
use pmig_image::file_rules::Rule;
use pmig_image::file_rules::RuntimeFile;
use pmig_image::file_rules::RuntimeKind;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use pmig_sys::procfs;
use pmig_sys::setns;
use std::fs;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::io::Write;
use std::os::unix::fs::lchown;
use std::os::unix::fs::symlink;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Creates the missing logs. The calling thread must see the mounts of the processes.
pub(crate) fn logs(tree: &Tree) -> Result<(), VesselError> {
    for of in &tree.files {
        let Some(Rule::Log { file, directories }) = file_rules::rule(tree, of.id()) else {
            continue;
        };
        if path_of(&of.path).exists() {
            continue;
        }
        let create = || {
            let _user = tree.assume_user()?;
            for (path, ownership) in ancestor_directories(&of.path).into_iter().zip(directories) {
                unless_present(directory(&Parent::of(path)?.reach(path), *ownership))?;
            }
            unless_present(regular(&Parent::of(&of.path)?.reach(&of.path), *file, ""))
        };
        create().map_err(VesselError::agent(format!("create {}", of.display())))?;
    }
    Ok(())
}

/// Creates the runtime files. `host_pid` maps the index of a process to its PID on this host, which is the one that
/// `ExecReload=` and `ExecStop=` need.
pub fn runtime_files(
    tree: &Tree,
    host_pid: impl Fn(usize) -> Option<u32>,
) -> Result<(), VesselError> {
    for file in file_rules::runtime_files(tree) {
        let process = match file.kind {
            RuntimeKind::Offered if file.path.ends_with(b".pid") => {
                let what = format!("update {}", path_of(&file.path).display());
                update_open_pid_file(tree, &file.path, &host_pid)
                    .map_err(VesselError::agent(what))?;
                continue;
            }
            RuntimeKind::Offered => continue,
            RuntimeKind::PidFile(pid, _) => tree.place_of(pid).and_then(|index| {
                let program = tree.file(tree.processes.get(index)?.process.executable.get());
                Some((host_pid(index)?, program.map(|of| path_of(&of.path))))
            }),
            _ => None,
        };
        // The processes may see `/run` read-only.
        let created = setns::outside(|| runtime_file(file, process));
        created.map_err(VesselError::agent(format!(
            "create {}",
            path_of(&file.path).display()
        )))?;
    }
    Ok(())
}

/// Puts this host's PID into a PID file that a process has open for writing, as cron does to hold a lock.
fn update_open_pid_file(
    tree: &Tree,
    path: &[u8],
    host_pid: impl Fn(usize) -> Option<u32>,
) -> io::Result<()> {
    let uses = tree.uses();
    let open = tree
        .files
        .iter()
        .filter(|of| of.path == path && of.is_writable());
    let mut holders = open.flat_map(|of| uses.descriptors(of.id()));
    let holder = holders.find(|holder| holder.tid == 0);
    let Some((pid, fd)) =
        holder.and_then(|holder| Some((host_pid(holder.place)?, holder.descriptor.fd.get())))
    else {
        return Ok(());
    };
    let pids = Vec::from_iter((0..tree.processes.len()).map(host_pid));
    setns::outside(|| {
        // The copy may not have its name yet.
        let link = procfs::path::fd(pid, fd);
        let Some((old, rest)) = parse_pid_file(File::open(&link)?)? else {
            return Ok(());
        };
        let mut processes = tree.processes.iter();
        let index = processes.position(|image| [image.host_pid(), image.pid()].contains(&old));
        match index
            .and_then(|index| pids[index])
            .filter(|new| *new != old)
        {
            Some(new) => fs::write(&link, format!("{new}{rest}")),
            None => Ok(()),
        }
    })
}

fn runtime_file(file: &RuntimeFile, process: Option<(u32, Option<&Path>)>) -> io::Result<()> {
    let parent = Parent::of(&file.path)?;
    let (path, ownership) = (parent.reach(&file.path), file.ownership);
    match &file.kind {
        RuntimeKind::Offered => Ok(()),
        RuntimeKind::Directory(claim) => match directory(&path, ownership) {
            // After a boot, it may be as tmpfiles.d has left it, without the changes of the service's start.
            Err(error)
                if error.kind() == ErrorKind::AlreadyExists
                    && *claim != Claim::Entries
                    && !file.is_contested
                    && !path.is_symlink() =>
            {
                set_directory_ownership(&path, ownership)
            }
            created => unless_present(created),
        },
        RuntimeKind::Symlink(target) => unless_present(
            symlink(path_of(target), &path)
                .and_then(|()| lchown(&path, Some(ownership.uid), Some(ownership.gid))),
        ),
        RuntimeKind::PidFile(_, rest) => {
            let (pid, program) =
                process.ok_or_else(|| io::Error::other("its process is missing"))?;
            if let Some((other, _)) = read_pid_file(&path)?.filter(|(other, _)| *other != pid) {
                let running = fs::read_link(procfs::path::of(other, "exe")).unless_gone()?;
                if running.is_some() && running.as_deref() == program {
                    return Err(io::Error::other(format!(
                        "it belongs to process {other} of this host"
                    )));
                }
            }
            fs::remove_file(&path).unless_gone()?;
            regular(&path, ownership, &format!("{pid}{rest}"))
        }
    }
}

fn unless_present(created: io::Result<()>) -> io::Result<()> {
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

fn directory(path: &Path, ownership: Ownership) -> io::Result<()> {
    fs::create_dir(path)?;
    set_directory_ownership(path, ownership)
}

fn set_directory_ownership(path: &Path, ownership: Ownership) -> io::Result<()> {
    let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
    set_ownership(
        &File::options().read(true).custom_flags(flags).open(path)?,
        ownership,
    )
}

fn regular(path: &Path, ownership: Ownership, text: &str) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())?;
    set_ownership(&file, ownership)
}

fn set_ownership(file: &File, Ownership { uid, gid, mode }: Ownership) -> io::Result<()> {
    metadata::set_access(file, uid, gid, mode)
}
