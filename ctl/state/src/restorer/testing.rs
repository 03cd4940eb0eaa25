// SPDX-License-Identifier: GPL-2.0
//! Test fixtures: single-process trees and their vessels.

use crate::files::staging::StagedFiles;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::restorer::tree_restorer::TreeRestorer;
use crate::vessels::spawn_options::SpawnOptions;
use pmig_host::error::VesselError;
use pmig_sys::file::RIGHTS;
use pmig_sys::process;
use pmig_wire::file::Descriptor;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Access;
use pmig_wire::mm::Vma;
use std::fs;
use std::ops::Deref;
use std::ops::DerefMut;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering;
use zerocopy::FromZeros;

/// Fails unless real vessels can be created. Tests that call it are `#[ignore = "needs root"]`; `scripts/test` runs
/// them.
pub(crate) fn require_root() {
    let (effective, _) = process::own_capabilities();
    let needed = 1 << 21; // CAP_SYS_ADMIN
    assert!(effective & needed != 0, "this test needs root");
}

/// Lower PIDs belong to kernel threads.
const FIRST: u32 = 512;

/// Returns the first of `count` free PIDs, far from those that the kernel allocates next.
pub(crate) fn free_pid(count: u32) -> u32 {
    const MOST: u32 = 2048;
    assert!(count < MOST);
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let most: u32 = fs::read_to_string("/proc/sys/kernel/pid_max")
        .unwrap_or_default()
        .trim()
        .parse()
        .unwrap_or(32768);
    // The kernel allocates PIDs in order, and this process got its own recently.
    let away = std::process::id() + most / 2;
    loop {
        let next = away + NEXT.fetch_add(count + 1, Ordering::Relaxed);
        // The modulus must not depend on `count`, or tests would get the same PIDs.
        let pid = FIRST + next % (most - FIRST - MOST);
        if (pid..pid + count).all(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            return pid;
        }
    }
}

pub(crate) fn status(pid: u32, name: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_default().trim().to_owned()
}

/// Lets single-process tests treat the tree as its only image.
impl Deref for Tree {
    type Target = Image;

    fn deref(&self) -> &Image {
        &self.processes[0]
    }
}

impl DerefMut for Tree {
    fn deref_mut(&mut self) -> &mut Image {
        &mut self.processes[0]
    }
}

/// Returns a tree of one process with the limits and capabilities of the test.
pub(crate) fn image(pid: u32) -> Tree {
    let mut image = Image::empty(pid);
    for (resource, limit) in image.limits.limits.iter_mut().enumerate() {
        let (soft, hard) = process::limit(0, resource as u32).expect("own limit");
        limit.current.set(soft);
        limit.maximum.set(hard);
    }
    let (effective, bounding) = process::own_capabilities();
    let own = image.threads[0]
        .credentials
        .as_mut()
        .expect("made with them");
    own.credentials.permitted.set(effective);
    own.credentials.effective.set(effective);
    own.credentials.bounding.set(bounding);
    image.threads[0].thread.comm[..6].copy_from_slice(b"moved1");
    let memory = &mut image.memory;
    for (index, boundary) in [
        &mut memory.start_code,
        &mut memory.end_code,
        &mut memory.start_data,
        &mut memory.end_data,
        &mut memory.start_brk,
        &mut memory.brk,
        &mut memory.start_stack,
        &mut memory.arg_start,
        &mut memory.arg_end,
        &mut memory.env_start,
        &mut memory.env_end,
    ]
    .into_iter()
    .enumerate()
    {
        boundary.set(0x40_0000 + 16 * index as u64);
    }
    image.into()
}

pub(crate) fn add_vma(image: &mut Image, start: u64, pages: u64, flags: u64) -> &mut Vma {
    let mut vma = Vma::new_zeroed();
    vma.start.set(start);
    vma.end.set(start + pages * 4096);
    vma.flags.set(flags);
    image.vmas.push(vma);
    image.vmas.sort_by_key(|vma| vma.start.get());
    image
        .vmas
        .iter_mut()
        .find(|vma| vma.start.get() == start)
        .expect("just added")
}

pub(crate) fn add_file(tree: &mut Tree, kind: FileKind, path: &Path, flags: u32) -> u32 {
    let id = tree.files.len() as u32 + 1;
    let mut file = File::new_zeroed();
    file.id.set(id);
    file.kind.set(kind as u16);
    file.flags.set(flags);
    if let Ok(metadata) = fs::metadata(path) {
        file.mode.set(metadata.mode());
        file.size.set(metadata.size());
        file.device.set(metadata.dev());
        file.inode.set(metadata.ino());
        file.special.set(metadata.rdev());
        file.mtime_seconds.set(metadata.mtime());
        file.mtime_nanoseconds.set(metadata.mtime_nsec() as u32);
        tree.access.push(Access {
            file: id.into(),
            mode: (metadata.mode() & RIGHTS).into(),
            uid: metadata.uid().into(),
            gid: metadata.gid().into(),
        });
    }
    let path = path.as_os_str().as_bytes().to_vec();
    tree.files.push(OpenFile { file, path });
    id
}

pub(crate) fn add_descriptor(image: &mut Image, fd: u32, file: u32, flags: u32) {
    let mut descriptor = Descriptor::new_zeroed();
    descriptor.fd.set(fd);
    descriptor.file.set(file);
    descriptor.flags.set(flags);
    image.descriptors.push(descriptor);
    image
        .descriptors
        .sort_by_key(|descriptor| descriptor.fd.get());
}

pub(crate) fn add_threads(image: &mut Image, tids: impl Iterator<Item = u32>) {
    for tid in tids {
        let mut thread: ThreadImage = image.threads[0].clone();
        thread.thread.tid.set(tid);
        thread.credentials = None;
        thread.thread.comm = *b"worker\0\0\0\0\0\0\0\0\0\0";
        image.threads.push(thread);
    }
    image.process.threads.set(image.threads.len() as u32);
}

/// Creates a temporary directory that all users can read.
pub(crate) fn directory() -> tempfile::TempDir {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().expect("temporary directory");
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).expect("chmod");
    directory
}

/// The tree restorer of a test.
pub(crate) struct Vessel(pub(crate) TreeRestorer);

impl Vessel {
    /// Runs all stages except [`TreeRestorer::finish`].
    pub(crate) fn build(&mut self, tree: &Tree) -> Result<(), VesselError> {
        self.0.build(tree, &StagedFiles::default())?;
        while self.0.fill(tree)?.is_some() {
            self.0.filled(tree)?;
        }
        while self.0.share_memory(tree)?.is_some() {}
        self.0.settle(tree)
    }

    pub(crate) fn finish(&mut self, tree: &Tree) -> Result<(), VesselError> {
        self.0.finish(tree)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.pid(0).expect("made")
    }

    pub(crate) fn host_tid(&self, tid: u32) -> Option<u32> {
        self.0.host_tid(0, tid)
    }

    pub(crate) fn copy(&self, fd: u32) -> fs::File {
        let pidfd = process::pidfd_open(self.pid()).expect("alive");
        process::pidfd_getfd(pidfd.as_fd(), fd)
            .expect("getfd")
            .into()
    }

    pub(crate) fn kill(mut self) {
        self.0.clear();
    }
}

pub(crate) fn vessel(tree: &Tree, options: &SpawnOptions) -> Vessel {
    Vessel(TreeRestorer::spawn(tree, options).expect("spawn"))
}

/// Spawns and builds a vessel.
pub(crate) fn built(tree: &Tree, options: &SpawnOptions) -> Vessel {
    let mut vessel = vessel(tree, options);
    vessel.build(tree).expect("build");
    vessel
}
