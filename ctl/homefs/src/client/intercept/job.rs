// SPDX-License-Identifier: GPL-2.0
//! Inspects the processes of a view: those whose root directory is in its file system.

use crate::protocol::Address;
use crate::sockets;
use nix::errno::Errno;
use nix::sys::uio;
use nix::sys::uio::RemoteIoVec;
use nix::unistd::Pid;
use pmig_relay::files::FileUser;
use pmig_relay::program;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::IoSlice;
use std::io::IoSliceMut;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A task and one of its file descriptors.
pub(super) type Holder = (u32, u32);

pub(super) struct Job {
    device: u64,
}

/// Turns the refusal to inspect a task into an error without an errno, which is not the result of its call.
pub(super) fn inspecting<T>(result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            io::Error::other(format!("cannot inspect a process: {error}"))
        }
        _ => error,
    })
}

pub(super) fn open_link(task: u32, name: impl AsRef<Path>) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_PATH);
    options.open(Path::new(&procfs::path::task(task)).join(name))
}

/// Fails with `EFAULT` if the task does not have that memory. Unlike /proc/PID/mem, it waits for a missing page of a
/// post-copy (`handle_userfault()`).
pub(super) fn read_memory(tid: u32, address: u64, length: u64) -> io::Result<Vec<u8>> {
    let (base, len) = (address as usize, length as usize);
    let mut bytes = vec![0; len];
    let count = uio::process_vm_readv(
        Pid::from_raw(tid as i32),
        &mut [IoSliceMut::new(&mut bytes)],
        &[RemoteIoVec { base, len }],
    );
    ensure_whole(count, len).map(|()| bytes)
}

pub(super) fn write_memory(tid: u32, address: u64, bytes: &[u8]) -> io::Result<()> {
    let (base, len) = (address as usize, bytes.len());
    let count = uio::process_vm_writev(
        Pid::from_raw(tid as i32),
        &[IoSlice::new(bytes)],
        &[RemoteIoVec { base, len }],
    );
    ensure_whole(count, len)
}

fn ensure_whole(count: nix::Result<usize>, length: usize) -> io::Result<()> {
    let is_whole = inspecting(count.map_err(io::Error::from))? == length;
    is_whole.then_some(()).ok_or(Errno::EFAULT.into())
}

/// Returns the `struct sockaddr` of a call, or `None` if it is of no interest, or the kernel has the right error for it.
pub(super) fn read_address(tid: u32, address: u64, length: u64) -> io::Result<Option<Address>> {
    let length = u64::from(length as u32).min(size_of::<libc::sockaddr_storage>() as u64);
    match read_memory(tid, address, length) {
        Err(error) if error.raw_os_error() == Some(libc::EFAULT) => Ok(None),
        name => Ok(sockets::parse(&name?)),
    }
}

/// Returns a copy of a file descriptor, and its inode number.
pub(super) fn copy(holder: Holder) -> io::Result<(OwnedFd, u64)> {
    let copy = inspecting(process::copy_descriptor(holder))?;
    let inode = file::status_of_cached(copy.as_fd())?.inode;
    Ok((copy, inode))
}

/// Returns the inode number of a socket, or `None` for another or no file.
pub(super) fn socket_at((task, fd): Holder) -> io::Result<Option<u64>> {
    let link = fs::read_link(procfs::path::fd(task, fd)).unless_gone()?;
    Ok(link.and_then(procfs::socket_inode))
}

fn numbers(status: &Status, key: &str) -> Vec<u32> {
    procfs::numbers(status.field(key).unwrap_or_default())
}

/// Returns the effective IDs of a task.
pub(super) fn user_of(tid: u32) -> io::Result<FileUser> {
    let status = Status::read(tid)?;
    let effective = |key| {
        numbers(&status, key)
            .get(1)
            .copied()
            .ok_or(io::ErrorKind::InvalidData)
    };
    Ok(FileUser {
        uid: effective("Uid:")?,
        gid: effective("Gid:")?,
        groups: numbers(&status, "Groups:"),
    })
}

/// Returns whether a task is in the network namespace of this host.
pub(super) fn shares_network(tid: u32) -> io::Result<bool> {
    let of = |task: String| fs::metadata(procfs::path::ns(task, "net")).map(|own| own.ino());
    Ok(of(tid.to_string())? == of(procfs::path::SELF.to_owned())?)
}

impl Job {
    pub(super) fn new(device: u64) -> Self {
        Self { device }
    }

    /// Returns whether an inotify instance watches a served file (`inotify_fdinfo()`, fs/notify/fdinfo.c).
    pub(super) fn is_watched_by(&self, (task, fd): Holder) -> io::Result<bool> {
        let device = libc::major(self.device) << 20 | libc::minor(self.device);
        let text = inspecting(procfs::read_to_string(procfs::path::fdinfo(task, fd)))?;
        Ok(text.contains(&format!(" sdev:{device:x} ")))
    }

    pub(super) fn serves(&self, file: &File) -> io::Result<bool> {
        Ok(file::status_of_cached(file.as_fd())?.device == self.device)
    }

    /// Returns a live task of each process, without the proxy, which stands for the parent.
    pub(super) fn members(&self) -> io::Result<Vec<u32>> {
        let mut all = Vec::new();
        for pid in tasks::processes()? {
            let pid = pid?;
            let root = |tid: u32| {
                io::Result::Ok(
                    open_link(tid, "root")
                        .unless_unreadable()?
                        .map(|root| (tid, root)),
                )
            };
            let mut found = root(pid)?;
            // Its first thread may have exited.
            if found.is_none() {
                found = tasks::threads_unless_gone(pid)?
                    .into_iter()
                    .find_map(|tid| root(tid).transpose())
                    .transpose()?;
            }
            if let Some((tid, root)) = found {
                all.extend((self.serves(&root)? && !program::is_proxy(pid)?).then_some(tid));
            }
        }
        Ok(all)
    }

    /// Returns the inode number of each socket of the processes, with a holder.
    pub(super) fn sockets(&self) -> io::Result<Vec<(u64, Holder)>> {
        let mut all = Vec::new();
        for task in self.members()? {
            for fd in tasks::fds(task).unless_gone()?.into_iter().flatten() {
                let Some(holder) = fd.unless_gone()?.map(|fd| (task, fd)) else {
                    break;
                };
                all.extend(socket_at(holder)?.map(|inode| (inode, holder)));
            }
        }
        Ok(all)
    }

    /// Returns the status of the processes and of their descendants. A zombie has no root directory, and a sandbox another.
    fn family(&self) -> io::Result<Vec<Status>> {
        let (mut found, mut rest) = (Vec::new(), Vec::new());
        for task in self.members()? {
            found.extend(Status::read(task).unless_gone()?);
        }
        let mut pids: HashSet<u32> = found.iter().filter_map(Status::tgid).collect();
        for pid in tasks::processes()? {
            let pid = pid?;
            if !pids.contains(&pid) {
                rest.extend(Status::read(pid).unless_unreadable()?);
            }
        }
        loop {
            let is_child =
                |one: &mut Status| one.ppid().is_some_and(|parent| pids.contains(&parent));
            let children: Vec<Status> = rest.extract_if(.., is_child).collect();
            if children.is_empty() {
                return Ok(found);
            }
            pids.extend(children.iter().filter_map(Status::tgid));
            found.extend(children);
        }
    }

    /// Returns whether the first argument of a task's `kill` means something else than it would at home.
    pub(super) fn is_local_signal(&self, tid: u32, pid: i32) -> io::Result<bool> {
        let depth = Status::read(tid)?.namespace_pids().len();
        let key = if pid < 0 { "NSpgid:" } else { "NStgid:" };
        for status in self.family()? {
            let all = numbers(&status, key);
            // The caller is in a PID namespace that the processes have made.
            if all.len() < depth || all.get(depth.saturating_sub(1)) == Some(&pid.unsigned_abs()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
