// SPDX-License-Identifier: GPL-2.0
//! BPF maps, through bpf(2).

use crate::check_errno;
use crate::process;
use pmig_wire::bpf::BpfMap;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;
use zerocopy::FromZeros;

/// `BPF_MAP_CREATE`. This and the following are values of `enum bpf_cmd` (include/uapi/linux/bpf.h).
pub const MAP_CREATE: u32 = 0;
/// Opens a map by its ID.
pub const MAP_GET_FD_BY_ID: u32 = 14;
const OBJ_GET_INFO_BY_FD: u32 = 15;
const MAP_FREEZE: u32 = 22;
const MAP_LOOKUP_BATCH: u32 = 24;
const PROG_QUERY: u32 = 16;
const MAP_UPDATE_BATCH: u32 = 26;

/// The `batch` member of `union bpf_attr`.
#[repr(C)]
#[derive(Default)]
struct Batch {
    from: u64,
    next: u64,
    keys: u64,
    values: u64,
    pub count: u32,
    map: i32,
    element_flags: u64,
    flags: u64,
}

/// The layout of `union bpf_attr` for the other commands used here.
#[repr(C)]
#[derive(Default)]
struct Object {
    object: u32,
    size: u32,
    place: u64,
}

/// Calls bpf(2). `T` is the member of `union bpf_attr` for `command`.
///
/// # Safety
///
/// Every pointer in `attributes` must be valid for as many bytes as the command reads or writes.
unsafe fn bpf<T>(command: u32, attributes: &mut T) -> io::Result<libc::c_long> {
    let attributes: *mut T = attributes;
    // SAFETY: the size is that of `attributes`; the caller guarantees the pointers in it.
    check_errno(unsafe { libc::syscall(libc::SYS_bpf, command, attributes, size_of::<T>()) })
}

/// Opens the map with this ID for reading and writing.
pub fn open(id: u32) -> io::Result<OwnedFd> {
    let mut attributes = Object {
        object: id,
        ..Object::default()
    };
    // SAFETY: the attributes contain no pointers.
    let fd = unsafe { bpf(MAP_GET_FD_BY_ID, &mut attributes) }?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// What a program of a cgroup filters, as in `enum bpf_attach_type` of include/uapi/linux/bpf.h.
#[derive(Clone, Copy, Debug)]
pub enum CgroupHook {
    /// Packets to its sockets.
    Ingress = 0,
    /// Packets from its sockets.
    Egress = 1,
    /// Access to devices.
    Device = 6,
}

/// Returns the number of effective programs of a cgroup, given its directory.
pub fn cgroup_programs(cgroup: BorrowedFd<'_>, hook: CgroupHook) -> io::Result<u32> {
    /// `BPF_F_QUERY_EFFECTIVE`
    const EFFECTIVE: u32 = 1;
    // The kernel writes `prog_cnt` to the seventh word, and no IDs because `prog_ids` is null.
    let mut attributes = [
        cgroup.as_raw_fd() as u32,
        hook as u32,
        EFFECTIVE,
        0,
        0,
        0,
        0,
        0,
    ];
    // SAFETY: the attributes contain no pointers.
    unsafe { bpf(PROG_QUERY, &mut attributes) }?;
    let [.., count, _] = attributes;
    Ok(count)
}

/// Returns the ID of a map, and its type and dimensions.
pub fn look(map: BorrowedFd<'_>) -> io::Result<(u32, BpfMap)> {
    // The first fields of `struct bpf_map_info`.
    let mut info = [0u32; 5];
    let mut attributes = Object {
        object: map.as_raw_fd() as u32,
        size: size_of_val(&info) as u32,
        place: info.as_mut_ptr() as u64,
    };
    // SAFETY: the pointer and size are those of `info`.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, &mut attributes) }?;
    let [kind, id, key_size, value_size, most] = info;
    let mut found = BpfMap::new_zeroed();
    found.kind.set(kind);
    found.key_size.set(key_size);
    found.value_size.set(value_size);
    found.most.set(most);
    found.cpus.set(process::possible_cpus()?);
    Ok((id, found))
}

/// Makes a map read-only for system calls (`BPF_MAP_FREEZE`).
pub fn freeze(map: BorrowedFd<'_>) -> io::Result<()> {
    let mut attributes = Object {
        object: map.as_raw_fd() as u32,
        ..Object::default()
    };
    // SAFETY: the attributes contain no pointers.
    unsafe { bpf(MAP_FREEZE, &mut attributes) }?;
    Ok(())
}

/// Returns all keys of a map, followed by all values.
pub fn read(map: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    let (_, found) = look(map)?;
    let (key, value) = (found.key_size.get() as usize, found.value_bytes() as usize);
    // Ask for one more than the maximum, so that the kernel reports the end with `ENOENT`.
    let count = found.most.get().saturating_add(1);
    // Pages that are not written to take no memory.
    let mut keys = vec![0u8; key.saturating_mul(count as usize)];
    let mut values = vec![0u8; value.saturating_mul(count as usize)];
    // The batch cursor: a key or a bucket number.
    let mut next = vec![0u8; key.max(size_of::<u32>())];
    let mut attributes = Batch {
        next: next.as_mut_ptr() as u64,
        keys: keys.as_mut_ptr() as u64,
        values: values.as_mut_ptr() as u64,
        count,
        map: map.as_raw_fd(),
        ..Batch::default()
    };
    // SAFETY: the buffers have room for `count` keys and values of this map, and for one cursor.
    match unsafe { bpf(MAP_LOOKUP_BATCH, &mut attributes) } {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
        Err(error) => return Err(error),
        Ok(_) => return Err(io::Error::from_raw_os_error(libc::E2BIG)),
    }
    keys.truncate(key.saturating_mul(attributes.count as usize));
    values.truncate(value.saturating_mul(attributes.count as usize));
    keys.append(&mut values);
    Ok(keys)
}

/// Inserts elements into a map, in the format that [`read`] returns.
pub fn write(map: BorrowedFd<'_>, elements: &[u8]) -> io::Result<()> {
    let (_, found) = look(map)?;
    let count = elements.len() as u64 / found.bytes(1).max(1);
    let keys = count.saturating_mul(found.key_size.get().into());
    let (keys, values) = elements.split_at(keys as usize);
    let mut attributes = Batch {
        keys: keys.as_ptr() as u64,
        values: values.as_ptr() as u64,
        count: count as u32,
        map: map.as_raw_fd(),
        ..Batch::default()
    };
    // SAFETY: the slices hold `count` keys and values of this map.
    unsafe { bpf(MAP_UPDATE_BATCH, &mut attributes) }?;
    Ok(())
}
