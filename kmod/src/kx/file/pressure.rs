// SPDX-License-Identifier: GPL-2.0

//! PSI triggers: what a program has written to a file of /proc/pressure or to a cgroup's `*.pressure` (kernel/sched/psi.c).

use super::has_name;
use super::FileRef;
use crate::kx::base::atomic::atomic_load;
use crate::kx::base::atomic::Acquire;
use crate::kx::base::string::from_char_ptr;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys;
use crate::sys::btf;
use kernel::bindings;
use kernel::error::from_err_ptr;

/// Encodes threshold and window in microseconds, and in the highest bit whether the trigger is for `full`.
fn encode(trigger: Live<'_, bindings::psi_trigger>) -> u64 {
    const NSEC_PER_USEC: u64 = 1000;
    let state = read_once!(trigger, state);
    // Each resource has `some`, then `full`; IRQ has only `full` (include/linux/psi_types.h).
    let is_full = state & 1 != 0 || state > bindings::psi_states_PSI_CPU_FULL;
    let window = read_once!(trigger, win.size) / NSEC_PER_USEC;
    (u64::from(is_full) << 63) | (window << 32) | (read_once!(trigger, threshold) / NSEC_PER_USEC)
}

impl FileRef {
    /// Returns its PSI trigger as [`pmig_wire::file::File::special`]; 0 if it has none.
    pub(crate) fn pressure_trigger(&self) -> u64 {
        let seq: *mut bindings::seq_file = read_once!(self.raw(), private_data).cast();
        if self.file_type() != bindings::S_IFREG
            || seq.is_null()
            || self.mode() & sys::PMIG_FMODE_PATH != 0
        {
            return 0;
        }
        let trigger = match u32::try_from(self.magic()) {
            // SAFETY: `private_data` of these files is a `seq_file`. Its `private` is written once, and the trigger lasts as
            // long as the file is open (`psi_write()`).
            Ok(bindings::PROC_SUPER_MAGIC) if self.is_in_proc_pressure() => unsafe {
                Live::from_ptr(atomic_load(&raw mut (*seq).private, Acquire).cast()).map(encode)
            },
            // SAFETY: Each regular file of kernfs has a `seq_file` (`kernfs_fop_open()`, fs/kernfs/file.c).
            Ok(bindings::CGROUP2_SUPER_MAGIC) if self.is_cgroup_pressure() => unsafe {
                of_cgroup(seq)
            },
            _ => None,
        };
        trigger.unwrap_or(0)
    }

    /// For a file of procfs.
    fn is_in_proc_pressure(&self) -> bool {
        // SAFETY: A dentry keeps its parent, and procfs has no rename. The root is its own parent.
        unsafe {
            let directory = (*self.dentry()).d_parent;
            let above = (*directory).d_parent;
            directory != above && (*above).d_parent == above && has_name(directory, c"pressure")
        }
    }

    /// For a file of cgroup2.
    fn is_cgroup_pressure(&self) -> bool {
        // SAFETY: The file keeps its dentry, whose name is terminated and constant: cgroup2 has no rename.
        let name = unsafe { from_char_ptr(sys::pmig_dentry_name(self.dentry())) };
        name.to_bytes().ends_with(b".pressure")
    }
}

/// # Safety
///
/// `seq` belongs to an open `*.pressure` file of cgroup2.
unsafe fn of_cgroup(seq: *mut bindings::seq_file) -> Option<u64> {
    // SAFETY: Removing the cgroup releases the context and the trigger while the file is still open. A successful `start` holds
    // an active reference against that until `stop`, as for a reader (`kernfs_seq_start()`, fs/kernfs/file.c).
    unsafe {
        let operations = (*seq).op.as_ref()?;
        let (start, stop) = (operations.start?, operations.stop?);
        let mut position = 0;
        let record = start(seq, &mut position);
        let trigger = from_err_ptr(record).ok().and_then(|_| {
            let open = (*seq).private.cast::<bindings::kernfs_open_file>();
            let context = Live::from_ptr((*open).priv_.cast::<btf::cgroup_file_ctx>())?;
            Live::from_ptr(read_once!(context, psi.trigger).cast()).map(encode)
        });
        stop(seq, record);
        trigger
    }
}
