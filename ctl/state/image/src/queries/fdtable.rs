// SPDX-License-Identifier: GPL-2.0
//! Which threads share which fd tables, directories and `SEM_UNDO` lists.

use crate::fdtable::FdTableView;
use crate::fdtable::FsContext;
use crate::process::Image;
use crate::records::Buffer;
use crate::tree::Tree;
use pmig_wire::file::Descriptor;
use pmig_wire::thread::Apart;
use std::collections::HashMap;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

/// TIDs of the first users of a `files_struct`, an `fs_struct` and a `SEM_UNDO` list.
type Owners = [u32; 3];

impl Tree {
    /// Encodes the records that make the module give threads the structures that they share with other tasks. The
    /// result is empty if each thread uses those of its process and no other process does.
    ///
    /// `host_tid` maps a TID of the image to that of the restored thread. Returns `None` if it fails for one.
    pub fn shares(&self, host_tid: impl Fn(u32) -> Option<u32>) -> Option<Vec<u8>> {
        let mut buffer = Buffer::default();
        let here = |tid: u32| match tid {
            0 => Some(U32::ZERO),
            tid => host_tid(tid).map(U32::new),
        };
        for image in &self.processes {
            for (tid, [descriptors, directories, undo]) in image.shared_structures() {
                let mut record = Apart::new_zeroed();
                record.tid = here(tid)?;
                record.descriptors = here(descriptors)?;
                record.directories = here(directories)?;
                record.undo = here(undo)?;
                buffer.record(&record, &[]);
            }
        }
        Some(buffer.0)
    }
}

impl Image {
    /// Returns the TID of each thread that uses a structure of another task, with the owners; 0 marks the thread's own.
    fn shared_structures(&self) -> impl Iterator<Item = (u32, Owners)> + '_ {
        let own = &self.sharing;
        let common: Owners = [own.descriptors, own.directories, own.undo].map(U32::get);
        let apart = self.apart.iter().map(|one| &one.apart);
        let apart = apart.map(|own| {
            let owners = [own.descriptors, own.directories, own.undo].map(U32::get);
            (own.tid.get(), owners)
        });
        let apart: HashMap<u32, Owners> = apart.collect();
        let all = self.threads.iter().map(move |one| {
            let tid = one.tid();
            let mut owners = apart.get(&tid).copied().unwrap_or_default();
            for (owner, common) in owners.iter_mut().zip(common) {
                *owner = match *owner {
                    0 => common,
                    owner if owner == tid => 0,
                    owner => owner,
                };
            }
            (tid, owners)
        });
        all.filter(|(_, owners)| *owners != [0; 3])
    }

    /// Returns the TID of each thread that is not the first with its fd table, and that of the first.
    pub fn fd_table_sharers(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let common = Some(self.sharing.descriptors.get()).filter(|first| *first != 0);
        let common = common.unwrap_or(self.pid());
        let apart = self
            .apart
            .iter()
            .map(|one| (one.apart.tid.get(), one.apart.descriptors.get()));
        let apart = HashMap::<u32, u32>::from_iter(apart.filter(|(_, first)| *first != 0));
        let all = self.threads.iter().map(|one| one.tid());
        let all = all.map(move |tid| (tid, apart.get(&tid).copied().unwrap_or(common)));
        all.filter(|(tid, first)| tid != first)
    }

    /// Returns whether thread `tid` uses the `SEM_UNDO` list of its process, and the process is the first user of that
    /// list.
    pub fn undoes_with_process(&self, tid: u32) -> bool {
        let mut apart = self.apart.iter().map(|one| &one.apart);
        self.sharing.undo.get() == 0
            && !apart.any(|own| own.tid.get() == tid && own.undo.get() != 0)
    }

    fn host_tid_of(&self, tid: u32) -> u32 {
        let mut threads = self.threads.iter();
        let thread = threads.find(|one| one.tid() == tid);
        thread.map_or(self.host_pid(), |one| one.thread.host_tid.get())
    }

    /// Returns the `fs_struct`s recorded with this process: its own first, unless an earlier process shares it.
    pub fn directories(&self) -> impl Iterator<Item = FsContext> + '_ {
        let common = FsContext {
            tid: 0,
            host_tid: self.host_tid(),
            working: self.process.working_directory.get(),
            root: self.process.root_directory.get(),
            umask: self.process.umask.get(),
        };
        let is_own = self.sharing.directories.get() == 0;
        let apart = self.apart.iter().filter(|one| one.has_own_directories());
        let apart = apart.map(|one| FsContext {
            tid: one.apart.tid.get(),
            host_tid: self.host_tid_of(one.apart.tid.get()),
            working: one.apart.working_directory.get(),
            root: one.apart.root_directory.get(),
            umask: one.apart.umask.get(),
        });
        is_own.then_some(common).into_iter().chain(apart)
    }

    /// Looks up `fd` in the table that `tid` names, as in [`FdTableView::tid`].
    pub fn descriptor(&self, tid: u32, fd: u32) -> Option<&Descriptor> {
        let table = self.tables().find(|one| one.tid == tid)?;
        let all = table.descriptors;
        let index = all.binary_search_by_key(&fd, |one| one.fd.get()).ok()?;
        all.get(index)
    }

    /// Returns the file descriptor tables recorded with this process: its own first, unless an earlier process shares
    /// it.
    pub fn tables(&self) -> impl Iterator<Item = FdTableView<'_>> {
        let common = FdTableView {
            tid: 0,
            host_tid: self.host_tid(),
            descriptors: &self.descriptors,
            locks: &self.locks,
        };
        let is_own = self.sharing.descriptors.get() == 0;
        let apart = self.apart.iter().filter(|one| one.has_own_descriptors());
        let apart = apart.map(|one| FdTableView {
            tid: one.apart.tid.get(),
            host_tid: self.host_tid_of(one.apart.tid.get()),
            descriptors: &one.descriptors,
            locks: &one.locks,
        });
        is_own.then_some(common).into_iter().chain(apart)
    }
}
