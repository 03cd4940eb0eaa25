// SPDX-License-Identifier: GPL-2.0
//! Trees and files for the tests of the other crates.

use crate::image::file::OpenFile;
use crate::image::landlock::RuleImage;
use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use pmig_sys::file::RIGHTS;
use pmig_sys::process;
use pmig_wire::file::Descriptor;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Access;
use pmig_wire::landlock;
use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockRule;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::mm::Vma;
use std::fs;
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

pub(crate) fn file(id: u32, kind: FileKind, path: &str) -> OpenFile {
    let mut file = File::new_zeroed();
    file.id.set(id);
    file.kind.set(kind as u16);
    file.inode.set(1000 + u64::from(id));
    let path = path.as_bytes().to_vec();
    OpenFile { file, path }
}

/// Returns a tree with two nested Landlock domains, a rule and a file.
/// Builds a thread and a file in the inner of two nested domains, which has a rule for `/`.
pub(crate) fn landlock_tree() -> Tree {
    let mut tree = Tree::from(Image::empty(5));
    tree.files.push(file(3, FileKind::Regular, "/etc/passwd"));
    let all = &mut tree.landlock;
    for id in 1..=2 {
        let mut one = LandlockDomain::new_zeroed();
        (one.id, one.parent) = (id.into(), (id - 1).into());
        one.handled.fs.set(1);
        all.domains.push(one);
    }
    let mut one = LandlockRule::new_zeroed();
    (one.domain, one.flags, one.mode) = (
        2.into(),
        landlock::rule::LOCATED.into(),
        libc::S_IFDIR.into(),
    );
    (one.access, one.handle_length) = (1.into(), 2.into());
    all.rules.push(RuleImage {
        rule: one,
        handle: vec![7, 8],
        path: b"/".to_vec(),
    });
    let mut one = LandlockThread::new_zeroed();
    (one.tid, one.subject.domain) = (5.into(), 2.into());
    all.threads.push(one);
    let mut one = LandlockFile::new_zeroed();
    (one.file, one.subject.domain) = (3.into(), 2.into());
    (one.flags, one.truncate_layer) = (landlock::file::NO_TRUNCATE.into(), 1);
    all.files.push(one);
    tree
}
