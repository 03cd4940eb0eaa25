// SPDX-License-Identifier: GPL-2.0
//! Restores pipes with both ends inside the tree, and their queued data.

use crate::engine::fd_passing;
use crate::engine::fdstore::FileRestorer;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::pipe::PipeBytes;
use pmig_runtime::created::CreatedContainer;
use pmig_sys::file;
use pmig_sys::procfs;
use pmig_vessels::batch::BATCH;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

/// Bytes of data written by one list.
const BYTES: usize = 1 << 20;

/// The open files and queued data of a pipe.
#[derive(Debug, Default)]
struct Pipe<'a> {
    ends: Vec<&'a OpenFile>,
    data: Vec<&'a PipeBytes>,
}

impl Pipe<'_> {
    fn has_packets(&self) -> bool {
        let is_packets = |of: &&OpenFile| of.has(open::WRITE | open::DIRECT);
        self.ends.iter().any(is_packets)
    }

    fn capacity(&self) -> u64 {
        let all = self.ends.iter().map(|of| of.file.special.get());
        all.max().unwrap_or(0)
    }
}

/// Creates all pipes.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let mut pipes: BTreeMap<u64, Pipe<'_>> = BTreeMap::new();
    let all = restorer.tree.files.iter();
    for of in all.filter(|of| of.kind() == FileKind::Pipe) {
        pipes.entry(of.file.inode.get()).or_default().ends.push(of);
    }
    for data in &restorer.tree.pipe_data {
        if let Some(pipe) = pipes.get_mut(&data.inode) {
            pipe.data.push(data);
        }
    }
    let created = restorer
        .states
        .get::<Option<Arc<CreatedContainer>>>()
        .clone();
    if let Some((own, created)) = restorer.tree.container.as_ref().zip(created) {
        for (inode, end) in [own.input, own.outputs[0], own.outputs[1]]
            .iter()
            .zip(created.streams())
        {
            if let Some(pipe) = pipes.remove(inode) {
                adopt(restorer, &pipe, end, *inode == own.input)?;
            }
        }
    }
    let pipes: Vec<Pipe<'_>> = pipes.into_values().collect();
    for some in pipes.chunks(BATCH) {
        let made = open_ends(restorer, some)?;
        let with_ends = || some.iter().zip(made.iter().copied());
        fill(restorer, with_ends())?;
        for (pipe, ends) in with_ends() {
            settle(restorer, pipe, ends.map(Some))?;
        }
        restorer.flush()?;
    }
    Ok(())
}

/// Restores a standard stream of a container with the `end` that its engine has made.
fn adopt(
    restorer: &FileRestorer<'_>,
    pipe: &Pipe<'_>,
    end: BorrowedFd<'_>,
    is_input: bool,
) -> Result<(), VesselError> {
    let fill = || {
        let mut writer = File::options();
        let writer = writer.write(true).custom_flags(libc::O_NONBLOCK);
        let mut writer = writer.open(procfs::path::own_fd(end.as_raw_fd()))?;
        file::set_pipe_size(writer.as_fd(), pipe.capacity())?;
        pipe.data
            .iter()
            .try_for_each(|data| writer.write_all(&data.bytes))
    };
    if is_input {
        fill().map_err(VesselError::agent("fill the stdin of a container"))?;
    }
    let (own_end, mailbox) = fd_passing::make_mailbox(restorer)?;
    let number = fd_passing::give(restorer, (mailbox.as_fd(), own_end), &[end])?.pop();
    settle(
        restorer,
        pipe,
        if is_input {
            [number, None]
        } else {
            [None, number]
        },
    )?;
    restorer.flush()
}

/// Creates pipes. Returns the fds of both ends of each, in the fdstore range.
fn open_ends(
    restorer: &FileRestorer<'_>,
    pipes: &[Pipe<'_>],
) -> Result<Vec<[u32; 2]>, VesselError> {
    let mut list = List::new();
    let mut rooms = Vec::with_capacity(pipes.len());
    for pipe in pipes {
        let opener = restorer.opener_of(pipe.ends.first().map_or(0, |of| of.id()))?;
        let packets = if pipe.has_packets() {
            libc::O_DIRECT
        } else {
            0
        };
        let how = libc::O_NONBLOCK | libc::O_CLOEXEC | packets;
        let room = list.room(8);
        rooms.push(room);
        opener.begin(&mut list);
        list.call("create a pipe", libc::SYS_pipe2, args![room, how]);
        opener.end(&mut list);
    }
    let answers = restorer.restore_helper.run(&list)?;
    let mut list = List::new();
    let lifted: Vec<_> = rooms
        .into_iter()
        .map(|room| answers.two(room).map(|end| restorer.lift(&mut list, end)))
        .collect();
    let answers = restorer.restore_helper.run(&list)?;
    let number = |call| answers.of(call) as u32;
    Ok(lifted.into_iter().map(|ends| ends.map(number)).collect())
}

/// Sets the capacities and writes the queued data.
fn fill<'a>(
    restorer: &FileRestorer<'_>,
    pipes: impl Iterator<Item = (&'a Pipe<'a>, [u32; 2])>,
) -> Result<(), VesselError> {
    let mut list = List::new();
    for (pipe, [_, writer]) in pipes {
        let capacity = pipe.capacity();
        if capacity != 0 {
            let arguments = args![writer, libc::F_SETPIPE_SZ, capacity];
            list.call("set the size of a pipe", libc::SYS_fcntl, arguments);
        }
        for data in &pipe.data {
            let bytes = list.data(&data.bytes);
            let count = data.bytes.len();
            let arguments = args![writer, bytes, count];
            list.expect("fill a pipe", libc::SYS_write, arguments, count as u64);
            if list.size() >= BYTES {
                restorer.restore_helper.run(&std::mem::take(&mut list))?;
            }
        }
    }
    restorer.restore_helper.run(&list)?;
    Ok(())
}

/// Creates the open files of a pipe from its ends.
fn settle(
    restorer: &FileRestorer<'_>,
    pipe: &Pipe<'_>,
    made: [Option<u32>; 2],
) -> Result<(), VesselError> {
    let [reader, writer] = made;
    let mut taken = [false; 2];
    for of in &pipe.ends {
        let end = match (of.has(open::READ), of.has(open::WRITE)) {
            (true, false) => Some(0),
            (false, true) => Some(1),
            _ => None,
        };
        let first = end.and_then(|end| taken.get_mut(end)).is_some_and(|taken| {
            let first = !*taken;
            *taken = true;
            first
        });
        let (some, other) = match end {
            Some(1) => (writer, reader),
            _ => (reader, writer),
        };
        let first = first && some.is_some();
        let Some(made) = some.or(other) else { continue };
        let set = |list: &mut List, number: syscall_list::Argument| {
            let arguments = &[number, libc::F_SETFL.into(), status_flags(of).into()];
            list.call("set the flags of a pipe", libc::SYS_fcntl, arguments);
        };
        if first {
            restorer.add_some(|list, _| set(list, made.into()))?;
            restorer.keep(of.id(), made);
            continue;
        }
        // Another open file description of the same end.
        restorer.add(of.id(), |list| {
            let path = list.path(procfs::path::own_fd(made).as_bytes());
            let how = access(of) | libc::O_NONBLOCK | libc::O_CLOEXEC;
            let arguments = args![libc::AT_FDCWD, path, how, 0];
            let opened = list.call("reopen a pipe", libc::SYS_openat, arguments);
            let call = restorer.lift(list, opened);
            set(list, call.into());
            call
        })?;
    }
    // Close an end that no process has open, as on the source.
    let left = made.into_iter().zip(taken).filter(|(_, taken)| !taken);
    for end in left.filter_map(|(end, _)| end) {
        restorer.add_some(|list, _| {
            list.call("close a pipe", libc::SYS_close, args![end]);
        })?;
    }
    Ok(())
}
