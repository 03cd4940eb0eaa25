// SPDX-License-Identifier: GPL-2.0
//! Captures open pseudo-files (procfs, sysfs, cgroupfs): what each describes, and how far it has been read.

use nix::sys::statfs::fstatfs;
use nix::sys::statfs::FsType;
use nix::sys::statfs::CGROUP2_SUPER_MAGIC;
use nix::sys::statfs::PROC_SUPER_MAGIC;
use nix::sys::statfs::SYSFS_MAGIC;
use pmig_files::held;
use pmig_host::view::namespace_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::files::UnreadText;
use pmig_image::kernel_files::is_namespace;
use pmig_image::kernel_files::is_of_init;
use pmig_image::kernel_files::NAMESPACES;
use pmig_image::kernel_files::NAMESPACE_KINDS;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::kernel_file::KERNEL_FILE_AT_END;
use pmig_wire::kernel_file::KERNEL_FILE_HALF_READ;
use std::cell::LazyCell;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

/// Captures the open pseudo-files.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    name_namespaces(tree);
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    let alive: HashSet<u32> = threads.map(|one| one.tid()).collect();
    let uses = LazyCell::new(|| tree.uses());
    let mut all = Vec::new();
    let is_kernels = |of: &&OpenFile| of.kind() == FileKind::Kernel;
    for of in tree.files.iter().filter(is_kernels) {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        let pid = tree.processes.get(holder.place).map_or(0, Image::pid);
        let text = tree.unread_texts.get(&of.id());
        match inspect(of, text, holder.name(), &alive, capture_mode) {
            // The holder is in a nested PID namespace, so reopening the path would name other processes.
            Ok(mut one)
                if !tree.inner_numbers(pid).is_empty()
                    && (one.number.get() != 0 || of.path == b"/proc") =>
            {
                one.subject.set(Subject::Outside as u32);
                one.number.set(0);
                all.push(one);
            }
            Ok(one) => all.push(one),
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    // A half-read file migrates with its unread text instead of being refused. Other files get no text record.
    let mut texts = std::mem::take(&mut tree.unread_texts);
    for one in &mut all {
        let id = one.file.get();
        let text = texts.remove(&id).filter(|text| text.is_complete);
        if let (Some(text), KERNEL_FILE_HALF_READ) = (text, one.flags.get()) {
            one.flags.set(KERNEL_FILE_AT_END);
            tree.unread_texts.insert(id, text);
        }
    }
    tree.kernel_files = all;
    Ok(())
}

/// Gives a path to the nsfs files of the namespaces that all the processes are in.
fn name_namespaces(tree: &mut Tree) {
    let Tree {
        files, processes, ..
    } = tree;
    for of in files
        .iter_mut()
        .filter(|of| of.kind() == FileKind::Kernel && !of.path.starts_with(b"/"))
    {
        let is_own = |kind: &&&str| {
            let inode = |image: &Image| namespace_of(image.host_tid(), kind).ok().flatten();
            processes
                .iter()
                .all(|image| inode(image) == Some(of.file.inode.get()))
        };
        if let Some(kind) = NAMESPACE_KINDS.iter().find(is_own) {
            of.path = format!("{NAMESPACES}{kind}").into_bytes();
            of.file.flags &= !(open::NO_PATH | open::UNLINKED);
        }
    }
}

fn inspect(
    of: &OpenFile,
    text: Option<&UnreadText>,
    (pid, fd): (u32, u32),
    alive: &HashSet<u32>,
    capture_mode: CaptureMode,
) -> Result<KernelFile, CaptureError> {
    // The holding thread need not be the leader of its process.
    let copy = held::duplicate(of, (pid, fd), capture_mode);
    let copy = File::from(copy.map_err(io(format!("duplicate file descriptor {fd}")))?);
    let system = fstatfs(&copy).map_err(|errno| {
        io(format!("inspect the file system of {}", of.display()))(errno.into())
    })?;
    let (subject, number) = match subject(system.filesystem_type(), &of.path) {
        _ if is_namespace(&of.path) => (Subject::Host, 0),
        (Subject::Task, 1) if !alive.contains(&1) && is_of_init(&of.path) => (Subject::Host, 0),
        (Subject::Task, number) => {
            let is_there = alive.contains(&number) && is_found(of, pid) && !has_stale_mm(of, &copy);
            match is_there {
                true => (Subject::Task, number),
                false => (Subject::Outside, 0),
            }
        }
        (Subject::Host, _) if !is_found(of, pid) => (Subject::Other, 0),
        other => other,
    };
    let flags = match subject {
        Subject::Task if is_from_memory(of) => 0,
        Subject::Host | Subject::Task => progress(of, text, &copy, capture_mode),
        Subject::Outside | Subject::Other => 0,
    };
    Ok(KernelFile {
        file: of.id().into(),
        fd: 0.into(),
        tid: 0.into(),
        subject: (subject as u32).into(),
        number: number.into(),
        flags: flags.into(),
    })
}

/// Classifies the file at `path` by what it describes. Also returns the TID if that is a task.
fn subject(system: FsType, path: &[u8]) -> (Subject, u32) {
    if system == SYSFS_MAGIC || system == CGROUP2_SUPER_MAGIC {
        return (Subject::Host, 0);
    }
    let inside = path.strip_prefix(b"/proc").unwrap_or_default();
    if system != PROC_SUPER_MAGIC || (inside.is_empty() && path != b"/proc") {
        return (Subject::Other, 0);
    }
    let mut words = inside.split(|byte| *byte == b'/').skip(1);
    let mut next = || words.next().and_then(|word| std::str::from_utf8(word).ok());
    let first = next().unwrap_or("");
    let Ok(process) = first.parse::<u32>() else {
        return match first {
            // Reading it consumes messages that others would read.
            "kmsg" => (Subject::Other, 0),
            _ => (Subject::Host, 0),
        };
    };
    let (mut number, mut name) = (process, next());
    if name == Some("task")
        && let Some(thread) = next().and_then(|word| word.parse().ok())
    {
        (number, name) = (thread, next());
    }
    match name {
        // These entries exist only once the file is open or mapped. Their directories can be opened earlier.
        Some("fd" | "fdinfo" | "map_files") if next().is_some() => (Subject::Other, 0),
        _ => (Subject::Task, number),
    }
}

/// Returns whether the path still resolves to this file for the process. The PID of an exited process may have been
/// reused.
fn is_found(of: &OpenFile, pid: u32) -> bool {
    let own = [procfs::path::root(pid).as_bytes(), &of.path].concat();
    [own, of.path.clone()].into_iter().any(|path| {
        let path = CString::new(path).unwrap_or_default();
        let found = file::status_of_path(&path, false);
        found.is_ok_and(|found| {
            (found.device, found.inode) == (of.file.device.get(), of.file.inode.get())
        })
    })
}

/// Returns whether its file offsets correspond to virtual addresses.
fn is_memory(of: &OpenFile) -> bool {
    of.path.ends_with(b"/mem") || of.path.ends_with(b"/pagemap")
}

/// Returns whether each read comes from state that migrates with the process, so that the offset alone determines the
/// next bytes.
fn is_from_memory(of: &OpenFile) -> bool {
    let names: [&[u8]; 3] = [b"/cmdline", b"/environ", b"/auxv"];
    names.iter().any(|name| of.path.ends_with(name))
}

/// Returns whether it refers to an address space that `execve` has replaced; reads then return nothing.
fn has_stale_mm(of: &OpenFile, copy: &File) -> bool {
    const SOMEWHERE: u64 = 4096;
    is_memory(of)
        && !of.has(open::PATH)
        && copy
            .read_at(&mut [0; 8], SOMEWHERE)
            .is_ok_and(|read| read == 0)
}

/// Returns the flags that say how far the file has been read, without consuming anything.
fn progress(
    of: &OpenFile,
    text: Option<&UnreadText>,
    copy: &File,
    capture_mode: CaptureMode,
) -> u32 {
    let position = of.file.position.get();
    // A PSI trigger is only polled; writing the trigger has advanced the offset.
    let is_trigger = of.file.special.get() != 0;
    let is_text = of.file.mode.get() & libc::S_IFMT == libc::S_IFREG && !is_memory(of);
    if position == 0 || is_trigger || !is_text || !of.has(open::READ) || of.has(open::PATH) {
        return 0;
    }
    let rest = match (capture_mode, text) {
        // A read would consume the buffer of the seq_file.
        (CaptureMode::Frozen, Some(text)) if !text.is_complete => return KERNEL_FILE_HALF_READ,
        (CaptureMode::Frozen, Some(text)) => Ok(text.bytes.len()),
        // This is what a reader would get next.
        (CaptureMode::Frozen, None) => copy.read_at(&mut [0], position),
        // The text may have grown since it was read, though hardly to twice its length.
        (CaptureMode::Running, _) => File::open(procfs::path::fd(THREAD_SELF, copy.as_raw_fd()))
            .and_then(|fresh| fresh.read_at(&mut [0], position.saturating_mul(2))),
    };
    match rest {
        Ok(0) => KERNEL_FILE_AT_END,
        Ok(_) => KERNEL_FILE_HALF_READ,
        // The file is write-only.
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_determine_the_subject() {
        let of = |path: &str| subject(PROC_SUPER_MAGIC, path.as_bytes());
        assert_eq!(of("/proc"), (Subject::Host, 0));
        assert_eq!(of("/proc/stat"), (Subject::Host, 0));
        assert_eq!(of("/proc/sys/kernel/hostname"), (Subject::Host, 0));
        assert_eq!(of("/proc/12"), (Subject::Task, 12));
        assert_eq!(of("/proc/12/mem"), (Subject::Task, 12));
        assert_eq!(of("/proc/12/task"), (Subject::Task, 12));
        assert_eq!(of("/proc/12/task/13/mem"), (Subject::Task, 13));
        assert_eq!(of("/proc/12/fd"), (Subject::Task, 12));
        for path in [
            "/proc/kmsg",
            "/proc/12/fdinfo/3",
            "/proc/12/task/13/fd/3",
            "/mnt/proc/stat",
        ] {
            assert_eq!(of(path), (Subject::Other, 0), "{path}");
        }
        let group = b"/sys/fs/cgroup/a/memory.pressure";
        assert_eq!(subject(CGROUP2_SUPER_MAGIC, group), (Subject::Host, 0));
        assert_eq!(subject(FsType(1), b"/proc/stat"), (Subject::Other, 0));
    }

    #[test]
    fn the_offset_determines_read_progress() {
        let file = File::open("/proc/self/status").expect("a file");
        let mut of = OpenFile {
            file: zerocopy::FromZeros::new_zeroed(),
            path: b"/proc/self/status".to_vec(),
        };
        of.file.mode.set(libc::S_IFREG | 0o444);
        of.file.flags.set(open::READ);
        let mut at = |position: u64| {
            of.file.position.set(position);
            [CaptureMode::Running, CaptureMode::Frozen]
                .map(|capture_mode| progress(&of, None, &file, capture_mode))
        };
        assert_eq!(at(0), [0, 0]);
        assert_eq!(at(1), [KERNEL_FILE_HALF_READ; 2]);
        assert_eq!(at(100_000), [KERNEL_FILE_AT_END; 2]);
    }
}
