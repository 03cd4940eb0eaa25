// SPDX-License-Identifier: GPL-2.0
//! Watches what a client may have cached, with inotify. Each thing is reported once, until the client fetches it again.

use crate::credentials;
use crate::paths;
use crate::protocol::Attributes;
use crate::protocol::Change;
use crate::protocol::NodeNumber;
use crate::protocol::CACHE_TIME;
use crate::server::opens::Opens;
use nix::errno::Errno;
use nix::sys::inotify::AddWatchFlags;
use nix::sys::inotify::InitFlags;
use nix::sys::inotify::Inotify;
use nix::sys::inotify::InotifyEvent;
use nix::sys::inotify::WatchDescriptor;
use pmig_sys::file;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::time::Instant;

/// Each pins an inode. Further nodes are not cached unless they are open.
const MAX_WATCHES: usize = 16_384;
/// Inotify's limits are per UID, and the user's own programs need his. UIDs from here on are assigned to nobody.
const FIRST_SPARE_UID: u32 = 1 << 31;

const ENTRY_ENDS: AddWatchFlags = AddWatchFlags::IN_DELETE.union(AddWatchFlags::IN_MOVE);
const OF_DIRECTORY: AddWatchFlags = ENTRY_ENDS
    .union(AddWatchFlags::IN_CREATE)
    .union(AddWatchFlags::IN_ATTRIB)
    .union(AddWatchFlags::IN_MOVE_SELF);
/// A write to a mapping has no event, but its file is closed some time.
const DATA: AddWatchFlags = AddWatchFlags::IN_MODIFY.union(AddWatchFlags::IN_CLOSE_WRITE);
const OPENS: AddWatchFlags = AddWatchFlags::IN_OPEN.union(AddWatchFlags::IN_CLOSE);
const OF_FILE: AddWatchFlags = DATA
    .union(OPENS)
    .union(AddWatchFlags::IN_ATTRIB)
    .union(AddWatchFlags::IN_MOVE_SELF);

/// A watched node, and what the client may have cached of it.
#[derive(Debug)]
struct Watch {
    descriptor: WatchDescriptor,
    used_at: Instant,
    has_attributes: bool,
    has_data: bool,
    names: HashSet<Vec<u8>>,
}

/// What the client has just done to a node, and need not be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Own {
    Write(NodeNumber),
    /// No other process had it open, so the close of another process follows an event for its open.
    Close(NodeNumber),
}

#[derive(Debug, Default)]
pub(super) struct Watches {
    inotify: Option<Inotify>,
    all: HashMap<NodeNumber, Watch>,
    /// An inode has one node for each mount.
    by_descriptor: HashMap<WatchDescriptor, Vec<NodeNumber>>,
    pub(super) changes: Vec<Change>,
}

impl Watch {
    fn invalidate(&mut self, number: NodeNumber, with_data: bool) -> Option<Change> {
        let had_attributes = std::mem::take(&mut self.has_attributes);
        match with_data && std::mem::take(&mut self.has_data) {
            true => Some(Change::Data(number)),
            false => had_attributes.then_some(Change::Attributes(number)),
        }
    }
}

impl Watches {
    pub(super) fn new() -> io::Result<Self> {
        let new = || {
            Ok(Inotify::init(
                InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC,
            )?)
        };
        // A user namespace may lack that UID.
        let inotify =
            credentials::as_uid(FIRST_SPARE_UID + std::process::id(), new).or_else(|_| new())?;
        Ok(Self {
            inotify: Some(inotify),
            ..Self::default()
        })
    }

    pub(super) fn fd(&self) -> Option<RawFd> {
        Some(self.inotify.as_ref()?.as_fd().as_raw_fd())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Watches a node for another [`CACHE_TIME`], if that is possible. Only what is read afterwards may be cached.
    pub(super) fn watch(
        &mut self,
        number: NodeNumber,
        file: &File,
        own: &Attributes,
        is_open: bool,
    ) -> bool {
        if let Some(watch) = self.all.get_mut(&number) {
            watch.used_at = Instant::now();
            return true;
        }
        let events = match own.mode & libc::S_IFMT {
            libc::S_IFDIR => OF_DIRECTORY,
            libc::S_IFREG => OF_FILE,
            _ => return false,
        };
        // Other hosts' changes have no events.
        if (self.all.len() >= MAX_WATCHES && !is_open) || file::may_be_shared(file.as_fd()) {
            return false;
        }
        let add = |inotify: &Inotify| {
            inotify
                .add_watch(paths::link(file).ok()?.as_c_str(), events)
                .ok()
        };
        let Some(descriptor) = self.inotify.as_ref().and_then(add) else {
            return false;
        };
        let watch = Watch {
            descriptor,
            used_at: Instant::now(),
            has_attributes: false,
            has_data: false,
            names: HashSet::new(),
        };
        self.all.insert(number, watch);
        self.by_descriptor
            .entry(descriptor)
            .or_default()
            .push(number);
        true
    }

    /// Notes that the client may cache the attributes of a node, and perhaps its data. Returns whether it is watched.
    pub(super) fn cache(&mut self, number: NodeNumber, with_data: bool) -> bool {
        let watch = self.all.get_mut(&number).map(|watch| {
            watch.has_attributes = true;
            watch.has_data |= with_data;
        });
        watch.is_some()
    }

    /// Has the end of an entry reported, if its directory is watched. Returns whether that is new.
    pub(super) fn track_entry(&mut self, directory: NodeNumber, name: &[u8]) -> bool {
        self.all
            .get_mut(&directory)
            .is_some_and(|watch| watch.names.insert(name.to_vec()))
    }

    pub(super) fn untrack_entry(&mut self, directory: NodeNumber, name: &[u8]) {
        self.all
            .get_mut(&directory)
            .map(|watch| watch.names.remove(name));
    }

    pub(super) fn tracks_entry(&self, directory: NodeNumber, name: &[u8]) -> bool {
        self.all
            .get(&directory)
            .is_some_and(|watch| watch.names.contains(name))
    }

    pub(super) fn remove(&mut self, number: NodeNumber) {
        let Some(Watch { descriptor, .. }) = self.all.remove(&number) else {
            return;
        };
        let others = self.by_descriptor.entry(descriptor).or_default();
        others.retain(|other| *other != number);
        if others.is_empty() {
            self.by_descriptor.remove(&descriptor);
            // It fails if the inode is gone, and the watch with it.
            let _ = self
                .inotify
                .as_ref()
                .map(|inotify| inotify.rm_watch(descriptor));
        }
    }

    /// Ends the watches that the client relies on no more.
    pub(super) fn expire(&mut self, opens: &Opens) {
        let is_over = |(number, watch): (&NodeNumber, &Watch)| {
            (watch.used_at.elapsed() > 2 * CACHE_TIME && !opens.is_open(*number)).then_some(*number)
        };
        let over: Vec<NodeNumber> = self.all.iter().filter_map(is_over).collect();
        over.into_iter().for_each(|number| self.remove(number));
    }

    /// Turns the events so far into changes.
    pub(super) fn collect(&mut self, opens: &mut Opens, mut own: Option<Own>) {
        /// More than the queue holds, so that a busy process at home cannot keep the server here.
        const MAX_EVENTS: usize = 20_000;
        let mut count = 0;
        while let Some(inotify) = &self.inotify {
            match inotify.read_events() {
                Err(Errno::EAGAIN) => return,
                Ok(events)
                    if count < MAX_EVENTS
                        && events
                            .iter()
                            .all(|event| !event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW)) =>
                {
                    count += events.len();
                    for event in events {
                        for number in self
                            .by_descriptor
                            .get(&event.wd)
                            .cloned()
                            .unwrap_or_default()
                        {
                            let is_own = match own.take_if(|own| *own == Own::Close(number)) {
                                Some(_) => event.mask == AddWatchFlags::IN_CLOSE_WRITE,
                                None => {
                                    event.mask == AddWatchFlags::IN_MODIFY
                                        && own == Some(Own::Write(number))
                                }
                            };
                            if !is_own {
                                self.handle(opens, number, &event);
                            }
                        }
                    }
                }
                // Events are lost.
                _ => {
                    let all: Vec<NodeNumber> = self.all.keys().copied().collect();
                    return all
                        .into_iter()
                        .for_each(|number| self.give_up(opens, number));
                }
            }
        }
    }

    fn handle(&mut self, opens: &mut Opens, number: NodeNumber, event: &InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
            return self.give_up(opens, number);
        }
        let Some(watch) = self.all.get_mut(&number) else {
            return;
        };
        if event.mask.intersects(OPENS) {
            opens.doubt(number);
        }
        let is_changed = match event.name.as_deref().map(OsStrExt::as_bytes) {
            Some(name) => {
                if event.mask.intersects(ENTRY_ENDS) && watch.names.remove(name) {
                    self.changes.push(Change::Entry(number, name.to_vec()));
                }
                // That one is about the entry's inode.
                !event.mask.contains(AddWatchFlags::IN_ATTRIB)
            }
            None if event.mask == AddWatchFlags::IN_OPEN => opens.is_open(number),
            None => event.mask != AddWatchFlags::IN_CLOSE_NOWRITE,
        };
        if is_changed {
            self.changes
                .extend(watch.invalidate(number, event.mask.intersects(DATA)));
        }
    }

    /// Invalidates all that is cached of a node, and ends its watch.
    fn give_up(&mut self, opens: &mut Opens, number: NodeNumber) {
        opens.doubt(number);
        if let Some(watch) = self.all.get_mut(&number) {
            self.changes.extend(watch.invalidate(number, true));
            self.changes
                .extend(watch.names.drain().map(|name| Change::Entry(number, name)));
        }
        self.remove(number);
    }
}
