// SPDX-License-Identifier: GPL-2.0
//! What a tree tells about its copied files, IPC objects and BPF maps.

use crate::bpf::BpfImage;
use crate::file::OpenFile;
use crate::filesync::FileBuild;
use crate::filesync::ManifestEntry;
use crate::mqueue::PosixQueue;
use crate::tree::Tree;
use pmig_host::paths::is_plain;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Access;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::sysv::SharedMemory;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;

impl Tree {
    /// Returns the build of file `id`, if it is an ELF file with a build ID.
    pub fn build(&self, id: u32) -> Option<&FileBuild> {
        let index = self
            .builds
            .binary_search_by_key(&id, |one| one.build.file.get())
            .ok()?;
        self.builds.get(index)
    }

    /// Returns the owner and mode that file `id` had on the source, if they were recorded.
    pub fn access(&self, id: u32) -> Option<&Access> {
        let found = self.access.binary_search_by_key(&id, |one| one.file.get());
        self.access.get(found.ok()?)
    }

    /// Returns the extended attributes of the inode that open file `id` represents.
    pub fn attributes_of(&self, id: u32) -> impl Iterator<Item = (&[u8], &[u8])> {
        let first = self.attributes.partition_point(|one| one.file < id);
        let own = self.attributes.get(first..).unwrap_or_default().iter();
        own.take_while(move |one| one.file == id)
            .filter_map(|one| Some((one.name.as_slice(), one.value.as_deref()?)))
    }

    /// Returns the paths at which the destination creates something other than a copy: deleted files and directories,
    /// FIFOs, unix sockets.
    pub fn ghost_paths(&self) -> BTreeSet<&[u8]> {
        let is_in_directory = |of: &&OpenFile| of.is_made() && !of.is_memory_file();
        let files = self.files.iter().filter(is_in_directory);
        let sockets = self.unix_sockets.iter().filter(|end| self.needs_place(end));
        let paths = files.map(|of| of.path.as_slice());
        let paths = paths.chain(sockets.map(|end| self.unix_path(end)));
        paths.filter(|path| is_plain(path)).collect()
    }

    /// Returns the file manifest: the files that the source offers.
    pub fn offered(&self) -> Vec<ManifestEntry<'_>> {
        let mut of_object: HashMap<_, Vec<&OpenFile>> = HashMap::new();
        for of in self.files.iter().filter(|of| of.can_be_offered()) {
            of_object.entry(of.object()).or_default().push(of);
        }
        let is_offered = |one: &&Contents| one.flags.get() & CONTENTS_OFFERED != 0;
        let offer = |contents: &Contents| {
            let first = self.file(contents.file.get())?;
            Some(ManifestEntry {
                first,
                group: of_object.remove(&first.object())?,
                contents: *contents,
            })
        };
        self.contents
            .iter()
            .filter(is_offered)
            .filter_map(offer)
            .collect()
    }

    /// Returns the segment that an open file refers to.
    pub fn segment_of(&self, of: &OpenFile) -> Option<&SharedMemory> {
        let id = of.segment_id()?;
        let mut segments = self.sysv.segments.iter();
        segments.find(|one| one.ipc.id.get() == id)
    }

    /// Returns the open files that refer to `queue`.
    pub fn files_of_queue<'a>(
        &'a self,
        queue: &PosixQueue,
    ) -> impl Iterator<Item = &'a OpenFile> + use<'a> {
        let object = self.file(queue.id()).map(OpenFile::object);
        let is_it = move |of: &&OpenFile| Some(of.object()) == object;
        self.files.iter().filter(is_it)
    }

    /// Returns an fd of `queue` in the process at index `place`.
    pub fn descriptor_of_queue(&self, queue: &PosixQueue, place: usize) -> Option<u32> {
        let files: HashSet<u32> = self.files_of_queue(queue).map(OpenFile::id).collect();
        let image = self.processes.get(self.descriptors_of(place))?;
        let mut all = image.descriptors.iter();
        let one = all.find(|one| files.contains(&one.file.get()))?;
        Some(one.fd.get())
    }

    /// Returns the open files that refer to `map`.
    pub fn files_of_map(&self, map: &BpfImage) -> impl Iterator<Item = &OpenFile> + use<'_> {
        let number = self.file(map.map.file.get()).map(|of| of.file.special);
        let leads_there =
            move |of: &&OpenFile| of.kind() == FileKind::BpfMap && Some(of.file.special) == number;
        self.files.iter().filter(leads_there)
    }
}
