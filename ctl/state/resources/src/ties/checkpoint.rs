// SPDX-License-Identifier: GPL-2.0
//! The ties of a checkpoint. The caller of `pmigctl restore` becomes a new deputy, with its own terminal and standard
//! streams. All other ties are severed.

use crate::ties::capture::new_image;
use crate::ties::capture::relayed;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_relay::setup::DeputySetup;
use pmig_relay::setup::RelayState;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_sys::terminal::Termios;
use pmig_wire::file::open;
use pmig_wire::inet::TCP;
use pmig_wire::process::stop;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::HashSet;

const PIPE_CAPACITY: u32 = 64 << 10;

/// A file of the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CallerFile {
    /// Its controlling terminal.
    Terminal,
    /// A standard stream, by its fd.
    Stream(u32),
}

/// What the caller has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerFiles {
    /// Whether it has a controlling terminal.
    pub has_terminal: bool,
    /// What each standard stream is. Standard error is stream 1 if both lead to the same file.
    pub streams: [CallerFile; 3],
}

/// What the caller needs to become the deputy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerSetup {
    /// What the deputy is told.
    pub setup: DeputySetup,
    /// The files of its first channels. It closes the others.
    pub files: Vec<CallerFile>,
    /// The settings that the job had given its terminal.
    pub termios: Option<Termios>,
}

/// Returns the fd, file ID and channel of each relayed standard stream of the job, output first.
fn standard_streams(tree: &Tree, image: &TiesImage) -> Vec<(u32, u32, ChannelSpec)> {
    let root = tree.processes.iter().find(|one| one.pid() == image.job.pid);
    let stream = |fd| {
        let file = root?
            .descriptors
            .iter()
            .find(|one| one.fd.get() == fd)?
            .file
            .get();
        let id = image.files.iter().find(|one| one.file == file)?.channel;
        Some((
            fd,
            file,
            image
                .channels()
                .find(|spec| spec.id == id && !spec.endpoint.is_inet())?
                .clone(),
        ))
    };
    [1, 2, 0].into_iter().filter_map(stream).collect()
}

/// Returns `obstacle` for each tie that no restore can give back.
pub fn unsaved(tree: &Tree, obstacle: &'static Obstacle) -> Vec<Found> {
    let mut files = Vec::new();
    if let Some(image) = &tree.ties.image {
        let streams = standard_streams(tree, image);
        let relayed = image.files_by_channel();
        for spec in image
            .channels()
            .filter(|spec| streams.iter().all(|(.., own)| own.id != spec.id))
        {
            let what = match &spec.endpoint {
                Endpoint::Terminal { .. } => continue,
                Endpoint::Pipe { .. } => "a pipe".to_owned(),
                Endpoint::Unix { .. } => "a unix socket".to_owned(),
                Endpoint::Tcp([local, peer]) | Endpoint::Udp([local, peer]) => {
                    format!("{local} to {peer}")
                }
                Endpoint::Listener { address, .. } => format!("listens on {address}"),
            };
            files.extend(relayed.of(spec.id).next().map(|one| (one.file, what)));
        }
    }
    // A migration would take these along with their address, but no peer waits for a restore, unless that is in place.
    let ends: HashSet<_> = tree
        .inet_sockets
        .iter()
        .map(|end| (end.own(), end.peer()))
        .collect();
    for end in tree
        .inet_sockets
        .iter()
        .filter(|end| end.socket.protocol.get() == TCP && !pmig_image::data::is_in_place(tree))
    {
        // A peer on loopback has closed, or the connection would be relayed.
        if end.peer().port() != 0
            && !end.peer().ip().to_canonical().is_loopback()
            && !tree.is_disconnected(end)
            && !ends.contains(&(end.peer(), end.own()))
        {
            files.push((end.id(), format!("{} to {}", end.own(), end.peer())));
        }
    }
    let uses = tree.uses();
    let found = |(file, what)| {
        let holder = uses.descriptors(file).first()?;
        let pid = tree.processes.get(holder.place)?.host_pid();
        Some(Found::new(
            obstacle,
            format!("descriptor {} of process {pid} ({what})", holder.fd()),
        ))
    };
    files.into_iter().filter_map(found).collect()
}

/// Returns whether the job reads its standard input from a pipe or socket, whose writer is not saved.
pub fn has_piped_input(tree: &Tree) -> bool {
    let mut streams = tree
        .ties
        .image
        .iter()
        .flat_map(|image| standard_streams(tree, image));
    streams.any(|(fd, _, spec)| fd == 0 && !spec.endpoint.is_terminal())
}

/// Gives a saved tree new ties: to the `caller`, or without one to a detached terminal. Returns `None` if there is no
/// caller, or the tree cannot have a proxy.
pub fn reconnect(tree: &mut Tree, caller: Option<&CallerFiles>) -> Option<CallerSetup> {
    let mut image = match tree.ties.image.take() {
        Some(image) => image,
        None if caller.is_some() && tree.can_have_proxy() => {
            new_image(tree, tree.pid(), Vec::new()).ok()?.0
        }
        None => return None,
    };
    let terminal = terminal_of(&image);
    let sources = assign(tree, &mut image, caller);
    let (mut channels, mut files, mut new) = (Vec::new(), Vec::new(), BTreeMap::new());
    let keeps_terminal = terminal.is_controlling() && caller.is_none_or(|own| own.has_terminal);
    // The deputy has files only for the first channels.
    let mut order: Vec<Source> = sources.values().copied().collect();
    order.extend(keeps_terminal.then_some(Ok(CallerFile::Terminal)));
    order.sort();
    order.dedup();
    for (id, source) in (1..).zip(order) {
        let endpoint = match source {
            Ok(CallerFile::Terminal) => terminal.clone(),
            Ok(CallerFile::Stream(fd)) => Endpoint::Pipe {
                is_input: fd == 0,
                capacity: PIPE_CAPACITY,
                has_both_ends: false,
            },
            Err(old) => image
                .channels()
                .find(|spec| spec.id == old)?
                .endpoint
                .clone(),
        };
        channels.push(ChannelSpec {
            id,
            endpoint,
            is_shared: source.is_ok(),
        });
        files.extend(source);
        new.insert(source, id);
    }
    for one in &mut image.files {
        let source = sources.get(&one.file)?;
        one.channel = *new.get(source)?;
        one.options.retain(|_| source.is_err());
        if let Ok(CallerFile::Stream(fd)) = source {
            let (flags, access) = (
                &mut tree.file_mut(one.file)?.file.flags,
                if *fd == 0 { open::READ } else { open::WRITE },
            );
            flags.set(flags.get() & !(open::READ | open::WRITE) | access);
        }
    }
    let termios = match terminal {
        Endpoint::Terminal { termios, .. } if keeps_terminal && !image.state.is_background => {
            Some(termios).filter(|own| *own != Termios::default())
        }
        _ => None,
    };
    image.leader = if keeps_terminal { image.leader } else { 0 };
    image.state = RelayState {
        channels: channels
            .iter()
            .map(|spec| (spec.clone(), Default::default()))
            .collect(),
        is_severed: caller.is_none(),
        ..RelayState::default()
    };
    let root = tree
        .processes
        .iter()
        .find(|one| one.pid() == image.job.pid)?;
    let stop = (root.process.stop.get() & stop::SIGNAL) as i32;
    tree.ties.image = Some(image);
    let setup = DeputySetup {
        name: b"pmigctl".to_vec(),
        channels,
        stop,
        ..DeputySetup::default()
    };
    caller.map(|_| CallerSetup {
        setup,
        files,
        termios,
    })
}

/// What a relayed file leads to: a file of the caller, or its old channel, which is severed.
type Source = Result<CallerFile, ChannelId>;

/// Returns the job's terminal, or one that only shows output.
fn terminal_of(image: &TiesImage) -> Endpoint {
    let all = image
        .channels()
        .map(|spec| &spec.endpoint)
        .filter(|one| one.is_terminal());
    all.max_by_key(|one| one.is_controlling())
        .cloned()
        .unwrap_or(Endpoint::Terminal {
            termios: Termios {
                output: libc::OPOST | libc::ONLCR,
                control: libc::B38400 | libc::CS8 | libc::CREAD,
                ..Termios::default()
            },
            window: Default::default(),
            is_controlling: false,
            is_output: true,
        })
}

/// Returns the source of each relayed file. Standard streams that share a file get one each if the caller's differ.
fn assign(
    tree: &mut Tree,
    image: &mut TiesImage,
    caller: Option<&CallerFiles>,
) -> BTreeMap<u32, Source> {
    let has_terminal = caller.is_none_or(|own| own.has_terminal);
    let mut sources = BTreeMap::new();
    let terminals = image.channels().filter(|spec| spec.endpoint.is_terminal());
    let by_channel = image.files_by_channel();
    for one in terminals.flat_map(|spec| by_channel.of(spec.id)) {
        sources.insert(
            one.file,
            Ok(if has_terminal {
                CallerFile::Terminal
            } else {
                CallerFile::Stream(1)
            }),
        );
    }
    for (fd, file, spec) in standard_streams(tree, image) {
        let was_terminal = spec.endpoint.is_terminal();
        let wanted = Ok(match caller.map(|own| own.streams[fd as usize]) {
            Some(CallerFile::Terminal) if !was_terminal => CallerFile::Stream(fd),
            Some(own) => own,
            None if fd == 0 && !was_terminal => CallerFile::Stream(0),
            // Output to a severed pipe would kill it.
            None => CallerFile::Terminal,
        });
        for one in image.files_by_channel().of(spec.id) {
            sources.entry(one.file).or_insert(wanted);
        }
        let Some(mut copy) = tree
            .file(file)
            .filter(|_| sources.get(&file) != Some(&wanted))
            .cloned()
        else {
            continue;
        };
        let id = tree.files.last().map_or(1, |of| of.id().saturating_add(1));
        copy.file.id.set(id);
        copy.file
            .flags
            .set(copy.file.flags.get() & !(open::ASYNC | open::OWNER));
        tree.files.push(copy);
        let descriptors = tree
            .processes
            .iter_mut()
            .flat_map(|one| &mut one.descriptors);
        descriptors
            .filter(|one| (one.fd.get(), one.file.get()) == (fd, file))
            .for_each(|one| one.file.set(id));
        let watched = tree.epoll_entries.iter_mut();
        watched
            .filter(|one| (one.fd.get(), one.target.get()) == (fd, file))
            .for_each(|one| one.target.set(id));
        image.files.push(relayed(id, spec.id));
        sources.insert(id, wanted);
    }
    for one in &image.files {
        sources.entry(one.file).or_insert(Err(one.channel));
    }
    sources
}
