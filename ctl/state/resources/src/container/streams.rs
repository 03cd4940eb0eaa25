// SPDX-License-Identifier: GPL-2.0
//! The standard streams and consoles of a container, whose other ends its engine has. The destination's engine makes new
//! ones under the same paths.

use crate::engine::prelude::*;
use pmig_host::paths::is_plain;
use pmig_host::paths::path_of;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_runtime::container::image::Container;
use pmig_runtime::created::CreatedContainer;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::terminal;
use pmig_sys::terminal::Termios;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::List;
use pmig_wire::container::Console;
use pmig_wire::container::ContainerOutput;
use pmig_wire::file::open;
use pmig_wire::process::facts;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

/// Bytes per record.
const CHUNK: usize = 32 << 10;
const MAX_CONSOLES: usize = 64;
const OPEN_FLAGS: i32 = libc::O_NOCTTY | libc::O_NONBLOCK;

pub(super) fn decode(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let own = &mut tree.streams;
    match record.kind {
        Kind::Console => {
            parse::<Console>(record).map(|(one, path)| own.consoles.push((*one, path.to_vec())))
        }
        _ => parse::<ContainerOutput>(record)
            .map(|(one, bytes)| own.output.push((one.stream.get(), bytes.to_vec()))),
    }
}

pub(super) fn encode(tree: &Tree, out: &mut Buffer) {
    tree.streams
        .consoles
        .iter()
        .for_each(|(one, path)| out.record(one, path));
    for (stream, bytes) in &tree.streams.output {
        let stream = (*stream).into();
        bytes
            .chunks(CHUNK)
            .for_each(|chunk| out.record(&ContainerOutput { stream }, chunk));
    }
}

pub(super) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let most = tree.container.as_ref().map_or(0, |_| MAX_CONSOLES);
    if tree.streams.consoles.len() > most
        || !tree.streams.consoles.iter().all(|(_, path)| is_plain(path))
    {
        return invalid(
            Kind::Console,
            0,
            "it is no container's, or has an invalid path",
        );
    }
    match tree
        .streams
        .output
        .iter()
        .all(|(stream, _)| tree.container.is_some() && [1, 2].contains(stream))
    {
        true => Ok(()),
        false => invalid(Kind::ContainerOutput, 0, "unknown stream"),
    }
}

/// Remembers where the rest of the container's log begins.
pub(super) fn watch(tree: &mut Tree, container: Option<&Container>) {
    if let Some(own) = container {
        tree.streams.log.clone_from(&own.log);
    }
}

pub(super) fn capture(tree: &mut Tree, mode: CaptureMode) -> io::Result<()> {
    let Some(tid) = tree
        .container
        .as_ref()
        .and(tree.first())
        .map(Image::host_tid)
    else {
        return Ok(());
    };
    take_input(tree);
    take_eventfd(tree);
    let mounts = mountinfo::of(&tid.to_string())?;
    let mut consoles = Vec::new();
    for one in mounts
        .iter()
        .filter(|one| one.kind == "devpts" && ![&b"/"[..], b"/ptmx"].contains(&&one.root[..]))
    {
        // Admission refuses a container whose mounts this thread has not entered.
        if tree.unsupported_mounts().next().is_none() {
            consoles.push((take_console(tree, &one.point)?, one.point.clone()));
        }
    }
    let own = &mut tree.streams;
    own.consoles = consoles;
    if let (Some(log), CaptureMode::Frozen) = (own.log.take(), mode) {
        own.output = log.rest()?;
    }
    Ok(())
}

/// Counts as the tree's alone the eventfd by which bwrap's init tells its monitor the exit status. The next monitor learns that
/// from `wait`.
fn take_eventfd(tree: &mut Tree) {
    let is_sandbox = tree
        .container
        .as_ref()
        .is_some_and(|own| own.engine.is_sandbox());
    let init = tree.first().filter(|_| is_sandbox).into_iter();
    let ids: Vec<u32> = init
        .flat_map(|image| &image.descriptors)
        .map(|one| one.file.get())
        .collect();
    for of in tree
        .files
        .iter_mut()
        .filter(|of| of.kind() == FileKind::Eventfd && ids.contains(&of.id()))
    {
        of.file.outside.set(0);
    }
}

/// Counts the stdin pipe as the tree's alone. Once the engine has closed it, it is a pipe like any other.
fn take_input(tree: &mut Tree) {
    let Some(own) = &mut tree.container else {
        return;
    };
    let is_input =
        |of: &&mut OpenFile| of.kind() == FileKind::Pipe && of.file.inode.get() == own.input;
    let ends = tree.files.iter_mut().filter(is_input);
    if ends
        .map(|of| std::mem::take(&mut of.file.outside).get())
        .max()
        .unwrap_or(0)
        == 0
    {
        own.input = 0;
    } else if own.is_attached {
        // The deputy reads it.
        tree.pipe_data.retain(|data| data.inode != own.input);
    }
}

fn open_console(tree: &Tree, path: &[u8]) -> io::Result<File> {
    tree.confined(|| {
        File::options()
            .read(true)
            .custom_flags(OPEN_FLAGS)
            .open(path_of(path))
    })
}

/// Describes the console at `path`. Its open files become devices that are opened by path.
fn take_console(tree: &mut Tree, path: &[u8]) -> io::Result<Console> {
    let file = open_console(tree, path)?;
    let (status, termios) = (file.metadata()?, terminal::termios(file.as_fd())?);
    let (device, mut members) = (terminal::device(file.as_fd())?, Vec::new());
    for (index, image) in tree.processes.iter().enumerate() {
        let stat = Stat::read(image.host_pid()).unless_gone()?;
        members.extend(
            stat.filter(|stat| stat.terminal() == Some(device))
                .map(|stat| (index, stat)),
        );
    }
    let process = |(index, _): &(usize, Stat)| tree.processes[*index].process;
    let session = members
        .iter()
        .map(process)
        .find(|own| own.pid == own.session)
        .map_or(0, |own| own.pid.get());
    let foreground = members
        .iter()
        .find(|(_, stat)| stat.group() == stat.foreground());
    let foreground = foreground.map_or(session, |one| process(one).group.get());
    members.retain(|one| session != 0 && process(one).session.get() == session);
    let uses = tree.uses();
    let is_console = |of: &&OpenFile| match of.path == b"/dev/tty" {
        true => uses
            .descriptors(of.id())
            .iter()
            .any(|holder| members.iter().any(|(index, _)| *index == holder.place)),
        false => (of.file.device.get(), of.file.inode.get()) == (status.dev(), status.ino()),
    };
    let terminals = tree
        .files
        .iter()
        .filter(|of| of.kind() == FileKind::Terminal);
    let ids: Vec<u32> = terminals.filter(is_console).map(OpenFile::id).collect();
    for of in tree.files.iter_mut().filter(|of| ids.contains(&of.id())) {
        of.file.kind.set(FileKind::MemoryDevice as u16);
        of.file.flags &= !open::OTHER_PRIVILEGES;
        of.file.special.set(status.rdev());
        // Only a member of its session could open that.
        if of.path == b"/dev/tty" {
            of.path = path.to_vec();
        }
    }
    for (index, _) in members {
        tree.processes[index].process.facts &= !facts::TERMINAL;
    }
    Ok(Console {
        session: session.into(),
        foreground: foreground.into(),
        modes: [
            termios.input,
            termios.output,
            termios.control,
            termios.local,
        ]
        .map(Into::into),
        speeds: termios.speeds.map(Into::into),
        window: terminal::window(file.as_fd())?.map(Into::into),
        discipline: termios.discipline,
        characters: termios.characters,
    })
}

/// Writes the rest of the log, and sets the consoles up. The restore helper gives up its own.
pub(super) fn restore(tree: &Tree, restore: &Restore<'_>) -> Result<(), VesselError> {
    let Some(created) = restore
        .store
        .states
        .get::<Option<Arc<CreatedContainer>>>()
        .clone()
    else {
        return Ok(());
    };
    let work = || {
        let streams = created.streams();
        for stream in tree.streams.output.chunk_by(|one, next| one.0 == next.0) {
            let mut end = File::from(streams[stream[0].0 as usize].try_clone_to_owned()?);
            // The line discipline has processed it once.
            if let Ok(termios) = terminal::termios(end.as_fd()) {
                terminal::set_termios(end.as_fd(), termios.raw())?;
            }
            end.write_all(
                &stream
                    .iter()
                    .flat_map(|(_, bytes)| bytes)
                    .copied()
                    .collect::<Vec<u8>>(),
            )?;
        }
        for (one, path) in &tree.streams.consoles {
            let (file, [input, output, control, local]) =
                (open_console(tree, path)?, one.modes.map(|word| word.get()));
            let Console {
                discipline,
                characters,
                ..
            } = *one;
            let speeds = one.speeds.map(|word| word.get());
            terminal::set_termios(
                file.as_fd(),
                Termios {
                    input,
                    output,
                    control,
                    local,
                    discipline,
                    characters,
                    speeds,
                },
            )?;
            terminal::set_window(file.as_fd(), one.window.map(|word| word.get()))?;
        }
        Ok(())
    };
    work().map_err(VesselError::agent(
        "restore the terminal or the log of the container",
    ))?;
    leave_terminal(restore)
}

/// Has the restore helper give up the controlling terminal of the placeholder.
pub(super) fn leave_terminal(restore: &Restore<'_>) -> Result<(), VesselError> {
    // It may have none.
    let mut list = List::new();
    let path = list.path(b"/dev/tty");
    let own = list.attempt(
        "open /dev/tty",
        libc::SYS_openat,
        args![libc::AT_FDCWD, path, OPEN_FLAGS, 0],
    );
    list.attempt(
        "give up the controlling terminal",
        libc::SYS_ioctl,
        args![own, libc::TIOCNOTTY, 0],
    );
    list.attempt("close /dev/tty", libc::SYS_close, args![own]);
    restore.helper.run(&list).map(drop)
}

/// Has the leader of its session make an ioctl on a console. `request` returns the number and the argument.
fn ask(
    (tree, restore): (&Tree, &Restore<'_>),
    (one, path): &(Console, Vec<u8>),
    request: impl FnOnce(&mut List) -> [Argument; 2],
) -> Result<(), VesselError> {
    const WHAT: &str = "take control of the console of a container";
    let leader = tree
        .place_of(one.session.get())
        .ok_or(VesselError::Incomplete(Kind::Console))?;
    let mut list = List::new();
    let (path, [number, argument]) = (list.path(path), request(&mut list));
    let console = list.call(
        WHAT,
        libc::SYS_openat,
        args![libc::AT_FDCWD, path, OPEN_FLAGS, 0],
    );
    list.call(WHAT, libc::SYS_ioctl, &[console.into(), number, argument]);
    list.call(WHAT, libc::SYS_close, args![console]);
    restore.vessel(leader)?.run(&list).map(drop)
}

/// Gives the new session leader at `index` its console, which its children then inherit.
pub(super) fn control(
    tree: &Tree,
    restore: &mut Restore<'_>,
    index: usize,
) -> Result<(), VesselError> {
    let mut own = tree
        .streams
        .consoles
        .iter()
        .filter(|(one, _)| one.session.get() == tree.processes[index].pid());
    own.try_for_each(|one| ask((tree, restore), one, |_| *args![libc::TIOCSCTTY, 0]))
}

pub(super) fn set_foreground(tree: &Tree, restore: &mut Restore<'_>) -> Result<(), VesselError> {
    let mut own = tree
        .streams
        .consoles
        .iter()
        .filter(|(one, _)| one.session.get() != 0);
    own.try_for_each(|one| {
        let group = one.0.foreground.get().to_le_bytes();
        ask((tree, restore), one, |list| {
            *args![libc::TIOCSPGRP, list.data(&group)]
        })
    })
}
