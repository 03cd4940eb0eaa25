// SPDX-License-Identifier: GPL-2.0
//! The memory shared by the agent and a vessel: a header, one slot per thread, and an arena for system call lists.
//!
//! Compiled into both. The file is mapped at one address in the agent and at `stub_start + code_size` in the vessel, so it
//! holds no pointers but those into the vessel's address space.
//!
//! ```text
//! vessel:  stub_start          + code_size        + PAGE            + PAGE * slots
//!          | code (r-x)        | header           | slots           | arena              |
//! file:                        0
//! ```

use core::sync::atomic::AtomicU32;

/// Size of a page, of the header, and of a slot.
pub const PAGE: u64 = 4096;

/// The first field of the header.
pub const MAGIC: u32 = 0x7634_6d70;

/// [`Header::flags`]: create a time namespace with [`Header::clock_offsets`].
pub const TIME_NAMESPACE: u32 = 1;
/// [`Header::flags`]: create a PID namespace with its own init and /proc.
pub const PID_NAMESPACE: u32 = 2;
/// [`Header::flags`]: descriptor 1 is the directory of a cgroup.
pub const INTO_CGROUP: u32 = 4;
/// [`Header::flags`]: with [`PID_NAMESPACE`], mount a new /dev/pts.
pub const TERMINALS: u32 = 8;

/// [`Header::flags`]: descriptor 2 is a mount namespace to enter.
pub const MOUNTS: u32 = 16;
/// [`Header::flags`]: with [`PID_NAMESPACE`], the vessel is its init.
pub const IS_INIT: u32 = 32;

/// [`Header::flags`]: the process is a recalled deputy or a container's placeholder, and becomes the vessel itself. It
/// keeps its session, and never exits.
pub const RECALLED: u32 = 128;

/// [`Header::state`]: not yet ready.
pub const STARTING: u32 = 0;
/// [`Header::state`]: the vessel serves its first slot.
pub const READY: u32 = 1;
/// [`Header::state`]: startup failed; see [`Header::failed_step`] and [`Header::errno`].
pub const FAILED: u32 = 2;

/// [`Header::release`]: wait.
pub const KEEP: u32 = 0;
/// [`Header::release`]: exit and leave the child running.
pub const RELEASE: u32 = 1;
/// [`Header::release`]: kill and reap the child, then exit.
pub const DISCARD: u32 = 2;

/// Name of the init process of a PID namespace created for a migrated process.
pub const INIT_NAME: &str = "pmig-init";

/// Name of the init process of a deputy container.
pub const DEPUTY_NAME: &core::ffi::CStr = c"pmig-deputy";
/// In place of a stop signal: the deputy stands for no container, and exits when its socket is closed.
pub const NO_CONTAINER: u8 = u8::MAX;

/// The steps of creating a vessel, for error reports.
pub mod step {
    /// Mapping the shared memory.
    pub const MAP: u32 = 1;
    /// Creating the time namespace.
    pub const TIME_NAMESPACE: u32 = 2;
    /// Setting its clocks.
    pub const CLOCK_OFFSETS: u32 = 3;
    /// Creating the PID and mount namespaces.
    pub const PID_NAMESPACE: u32 = 4;
    /// Creating the process.
    pub const CLONE: u32 = 5;
    /// Mounting the namespace's own /proc.
    pub const MOUNT: u32 = 6;
    /// Creating the process inside the namespace.
    pub const CLONE_INSIDE: u32 = 7;
    /// Creating a session.
    pub const SESSION: u32 = 8;
    /// Mapping the stub. This fails if the new process already uses the addresses.
    pub const STUB: u32 = 9;
    /// Moving the shared memory.
    pub const MOVE: u32 = 10;
    /// Mounting the namespace's own /dev/pts.
    pub const TERMINALS: u32 = 11;
    /// Entering the mount namespace.
    pub const ENTER_MOUNTS: u32 = 12;

    /// Returns a description of a step for error messages.
    pub fn name(step: u32) -> &'static str {
        match step {
            MAP => "map the shared memory",
            TIME_NAMESPACE => "create a time namespace",
            CLOCK_OFFSETS => "set the clocks of the time namespace",
            PID_NAMESPACE => "create a PID namespace",
            CLONE => "create the process",
            MOUNT => "mount /proc in the PID namespace",
            CLONE_INSIDE => "create the process in the PID namespace",
            SESSION => "create a session",
            STUB => "map the stub",
            MOVE => "move the shared memory",
            TERMINALS => "mount /dev/pts in the PID namespace",
            ENTER_MOUNTS => "enter the mount namespace",
            _ => "start",
        }
    }
}

/// The start of the shared memory.
#[repr(C)]
pub struct Header {
    /// [`MAGIC`].
    pub magic: u32,
    /// [`TIME_NAMESPACE`], [`PID_NAMESPACE`], [`INTO_CGROUP`], [`TERMINALS`], [`MOUNTS`], [`IS_INIT`],
    /// [`RECALLED`].
    pub flags: u32,
    /// Address of the stub in the vessel.
    pub stub_start: u64,
    /// Bytes of code, rounded up to pages.
    pub code_size: u64,
    /// Bytes of the shared memory.
    pub control_size: u64,
    /// A bit for each signal, from 1, that the program may find ignored.
    pub ignored: u64,
    /// PID of the agent. The child is killed if the agent dies before releasing it.
    pub agent: u32,
    /// The PID that the first vessel gets if it is free, or 0.
    pub pid: u32,
    /// With [`PID_NAMESPACE`]: the PID there of a process that will be a child of the spawner, and not of the init; or 0.
    pub outer_child: u32,
    /// Bytes of [`Header::clock_offsets`] in use.
    pub clock_offsets_length: u32,
    /// [`STARTING`], [`READY`] or [`FAILED`]; a futex.
    pub state: AtomicU32,
    /// One of [`step`].
    pub failed_step: AtomicU32,
    /// The errno of the failed step.
    pub errno: AtomicU32,
    /// PID of the spawner's child in the spawner's namespace: the first vessel, or the init that has forked it.
    pub child: AtomicU32,
    /// [`KEEP`], [`RELEASE`] or [`DISCARD`]: what the spawner must do with its child; a futex.
    pub release: AtomicU32,
    /// The text to write to /proc/self/timens_offsets.
    pub clock_offsets: [u8; 128],
}
const _: () = assert!(size_of::<Header>() as u64 <= PAGE);

/// The mailbox through which a thread receives system call lists. The rest of its page is the thread's stack.
#[repr(C)]
pub struct Slot {
    /// Number of lists submitted; a futex on which the thread waits.
    pub sequence: AtomicU32,
    /// [`Slot::sequence`] of the last list executed; a futex on which the agent waits.
    pub done: AtomicU32,
    /// Number of entries.
    pub length: AtomicU32,
    /// Number of entries that passed their check: the index of the failed one, or [`Slot::length`].
    pub completed: AtomicU32,
    /// Address of the first entry in the vessel.
    pub list: u64,
    /// For a thread group leader: the expected parent PID, or 0 to skip the check.
    pub parent: AtomicU32,
    /// For a thread that exits before its process: 1 until the kernel clears it; a futex on which the agent waits.
    pub runs: AtomicU32,
}

/// [`Entry::flags`]: the list ends here if the result is an error.
pub const CHECK_SUCCESS: u32 = 1 << 8;
/// [`Entry::flags`]: the list ends here if the result is not [`Entry::expected`].
pub const CHECK_EQUAL: u32 = 1 << 9;

/// [`Entry::number`]: creates a thread. Arguments: address of a `struct clone_args`, its size, address of the new
/// thread's slot.
pub const SPAWN_THREAD: u32 = 1 << 31;
/// [`Entry::number`]: creates a process, with the same arguments.
pub const SPAWN_PROCESS: u32 = 1 << 30;
/// [`Entry::number`]: uses an AMX tile, so that the kernel makes room for them. Argument: address of a tile configuration.
pub const TOUCH_TILES: u32 = 1 << 29;

/// One system call.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Entry {
    /// The system call number, or [`SPAWN_THREAD`], [`SPAWN_PROCESS`] or [`TOUCH_TILES`].
    pub number: u32,
    /// Bit n: argument n is the index of an earlier entry, whose result is substituted. Also [`CHECK_SUCCESS`],
    /// [`CHECK_EQUAL`].
    pub flags: u32,
    /// The arguments.
    pub arguments: [u64; 6],
    /// See [`CHECK_EQUAL`].
    pub expected: i64,
    /// The return value; a negative errno on failure.
    pub result: i64,
}
const _: () = assert!(size_of::<Entry>() == 72);
