// SPDX-License-Identifier: GPL-2.0

//! The unread text of a `seq_file` (fs/seq_file.c).
//!
//! A read at `read_pos` first returns `buf[from..from + count]`, and then asks the iterator for more. So the rest of a text can
//! be produced into the buffer without the reader losing a byte, and a file whose iterator is at its end returns exactly what is
//! put into the buffer. After a seek the kernel discards the buffer and produces a fresh text.

use crate::kx::compat::container_of;
use crate::kx::file::FileRef;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::btf;
use core::ptr;
use core::slice;
use kernel::alloc::flags::GFP_KERNEL_ACCOUNT;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::page::PAGE_SIZE;

/// `FMODE_READ`, which a file opened with `O_PATH` lacks (include/linux/fs.h).
const FMODE_READ: u32 = 1;

/// Keeps a `proc_dir_entry` from being removed, which would free the `seq_file` of each open file (close_pdeo(),
/// fs/proc/inode.c).
///
/// # Invariants
///
/// The pointer is to a live entry whose `in_use` counts this value.
struct EntryGuard(*mut btf::proc_dir_entry);

impl EntryGuard {
    /// As use_pde(). `None` if the inode has no entry, or that is being removed.
    ///
    /// # Safety
    ///
    /// `inode` must be of procfs, and outlive the result.
    unsafe fn of(inode: *mut bindings::inode) -> Option<Self> {
        // SAFETY: An inode of procfs is part of a `proc_inode`, which holds a reference to its entry, if it has one.
        unsafe {
            let entry = (*container_of!(inode, btf::proc_inode, vfs_inode)).pde;
            // INVARIANT: Counted here.
            (!entry.is_null() && sys::pmig_atomic_inc_unless_negative(&raw mut (*entry).in_use))
                .then(|| Self(entry))
        }
    }

    fn is_read_as_seq_file(&self) -> bool {
        // SAFETY: The entry is of a regular file and in use, so its operations are not unloaded.
        let operations =
            unsafe { &*(*btf::proc_dir_entry::proc_ops(self.0)).cast::<sys::proc_ops>() };
        is_seq_read(operations.proc_read, operations.proc_read_iter)
    }
}

impl Drop for EntryGuard {
    /// As unuse_pde().
    fn drop(&mut self) {
        // SAFETY: By the invariant. The remover sets the completion before it biases the count by `i32::MIN`, and waits for it
        // (proc_entry_rundown(), fs/proc/inode.c).
        unsafe {
            if sys::pmig_atomic_dec_return(&raw mut (*self.0).in_use) == i32::MIN {
                bindings::complete((*self.0).pde_unload_completion);
            }
        }
    }
}

type Read = unsafe extern "C" fn(*mut bindings::file, *mut c_char, usize, *mut i64) -> isize;
type ReadIter = unsafe extern "C" fn(*mut bindings::kiocb, *mut bindings::iov_iter) -> isize;

fn is_seq_read(read: Option<Read>, read_iter: Option<ReadIter>) -> bool {
    read.is_some_and(|own| ptr::fn_addr_eq(own, bindings::seq_read as Read))
        || read_iter.is_some_and(|own| ptr::fn_addr_eq(own, bindings::seq_read_iter as ReadIter))
}

/// An open file of procfs, sysfs or cgroup2 that is read through a `seq_file`.
///
/// # Invariants
///
/// `seq` is the live `seq_file` of `file`, and has operations.
pub(crate) struct SeqFile<'a> {
    file: &'a FileRef,
    seq: *mut bindings::seq_file,
    _entry: Option<EntryGuard>,
}

impl<'a> SeqFile<'a> {
    /// Returns `None` unless `file` is a `seq_file` and open for reading.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        let raw = file.as_ptr();
        // SAFETY: The file keeps its inode, its operations and its file system; these members are constant.
        let (inode, mode, magic, operations) = unsafe {
            let inode = (*raw).f_inode;
            (
                inode,
                (*inode).i_mode,
                (*(*inode).i_sb).s_magic,
                &*(*raw).f_op,
            )
        };
        if u32::from(mode) & bindings::S_IFMT != bindings::S_IFREG || file.mode() & FMODE_READ == 0
        {
            return None;
        }
        let entry = match u32::try_from(magic).ok()? {
            // Each regular file of kernfs has one (kernfs_fop_open(), fs/kernfs/file.c).
            bindings::SYSFS_MAGIC | bindings::CGROUP2_SUPER_MAGIC => None,
            bindings::PROC_SUPER_MAGIC if is_seq_read(operations.read, operations.read_iter) => {
                None
            }
            bindings::PROC_SUPER_MAGIC => {
                // SAFETY: It is of procfs, and `file`, which keeps it, outlives the guard.
                let entry = unsafe { EntryGuard::of(inode) };
                Some(entry.filter(EntryGuard::is_read_as_seq_file)?)
            }
            _ => return None,
        };
        // SAFETY: In all cases above `private_data` is a `seq_file` that lasts as long as the file and the guard.
        let (seq, has_operations) = unsafe {
            let seq: *mut bindings::seq_file = (*raw).private_data.cast();
            (seq, !seq.is_null() && !(*seq).op.is_null())
        };
        // INVARIANT: Just checked. Binary files of kernfs have no operations.
        has_operations.then_some(Self {
            file,
            seq,
            _entry: entry,
        })
    }

    /// Returns whether it has been read from, and the next `read` continues at that position.
    pub(crate) fn is_being_read(&self) -> bool {
        // SAFETY: By the invariant; a single word, which a running reader may change.
        let end = unsafe { ptr::read_volatile(&raw const (*self.seq).read_pos) };
        end > 0 && end.unsigned_abs() == self.file.position()
    }

    /// Locks it, unless a read is in progress: that may block indefinitely on a page fault.
    pub(crate) fn try_lock(&self) -> Option<SeqGuard<'_>> {
        // SAFETY: By the invariant.
        let is_locked = unsafe { sys::pmig_mutex_trylock(&raw mut (*self.seq).lock) } != 0;
        // INVARIANT: Just locked.
        is_locked.then(|| SeqGuard(self))
    }
}

/// # Invariants
///
/// Holds the mutex of the `seq_file`, which protects its buffer and its iterator.
pub(crate) struct SeqGuard<'a>(&'a SeqFile<'a>);

impl Drop for SeqGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: Held, by the invariant.
        unsafe { bindings::mutex_unlock(&raw mut (*self.0.seq).lock) };
    }
}

impl SeqGuard<'_> {
    /// The text that has been produced and not read.
    pub(crate) fn unread(&self) -> &[u8] {
        let seq = self.0.seq;
        // SAFETY: The mutex is held. If `count` is not 0, the buffer has that many bytes at `from`.
        unsafe {
            match (*seq).count {
                0 => &[],
                count => slice::from_raw_parts((*seq).buf.add((*seq).from).cast(), count),
            }
        }
    }

    /// Moves the unread text to the beginning of a new buffer of `size` bytes.
    fn resize(&mut self, size: usize) -> Result {
        let mut buffer = KVVec::with_capacity(size, GFP_KERNEL_ACCOUNT)?;
        buffer.extend_from_slice(self.unread(), GFP_KERNEL_ACCOUNT)?;
        let (start, _, size) = buffer.into_raw_parts();
        let seq = self.0.seq;
        // SAFETY: The mutex is held. Both buffers are of kvmalloc(), and seq_release() frees the new one by kvfree().
        unsafe {
            bindings::kvfree((*seq).buf.cast());
            ((*seq).buf, (*seq).size, (*seq).from) = (start.cast(), size, 0);
        }
        Ok(())
    }

    /// Produces the rest of the text into the buffer, which grows to `limit` bytes at most. What has been produced before a failure
    /// stays there for the reader.
    pub(crate) fn read_ahead(&mut self, limit: usize) -> Result {
        let mut size = self.unread().len().saturating_add(PAGE_SIZE);
        while size <= limit {
            self.resize(size)?;
            if self.fill()? {
                return Ok(());
            }
            size = match size == limit {
                true => break,
                false => size.saturating_mul(2).min(limit),
            };
        }
        Err(E2BIG)
    }

    /// Appends whole records to the buffer, as seq_read_iter() does. Returns whether that was all. `from` is 0.
    fn fill(&mut self) -> Result<bool> {
        let seq = self.0.seq;
        // SAFETY: The file has operations, by its invariant.
        let operations = unsafe { &*(*seq).op };
        let all = (
            operations.start,
            operations.show,
            operations.next,
            operations.stop,
        );
        let (Some(start), Some(show), Some(next), Some(stop)) = all else {
            return Err(EINVAL);
        };
        // SAFETY: The mutex is held, and the calls follow Documentation/filesystems/seq_file.rst: `show` and `next` get only valid
        // records, and `stop` gets whatever was returned last. Nothing sleeps in between.
        unsafe {
            let mut record = start(seq, &raw mut (*seq).index);
            let outcome = loop {
                match from_err_ptr(record) {
                    Ok(record) if record.is_null() => break Ok(true),
                    Ok(_) => {}
                    Err(error) => break Err(error),
                }
                let (count, index) = ((*seq).count, (*seq).index);
                let shown = show(seq, record);
                let has_overflowed = (*seq).count == (*seq).size;
                if shown != 0 || has_overflowed {
                    (*seq).count = count;
                }
                if shown < 0 {
                    break Err(EIO);
                }
                // A positive result means that the record is skipped.
                if shown == 0 && has_overflowed {
                    break Ok(false);
                }
                record = next(seq, record, &raw mut (*seq).index);
                if (*seq).index == index {
                    (*seq).index = index.wrapping_add(1);
                }
            };
            stop(seq, record);
            outcome
        }
    }

    /// Discards the unread text, and makes `position` that of the file and of the next byte in the buffer. The tasks that have the
    /// file open are frozen.
    pub(crate) fn restart_at(&mut self, position: i64) {
        let seq = self.0.seq;
        // SAFETY: The mutex is held. `f_pos` is a single word, and the kernel copes with any value that differs from `read_pos`.
        unsafe {
            ((*seq).from, (*seq).count, (*seq).read_pos) = (0, 0, position);
            ptr::write_volatile(&raw mut (*self.0.file.as_ptr()).f_pos, position);
        }
    }

    /// Appends to the unread text.
    pub(crate) fn append(&mut self, text: &[u8]) -> Result {
        let seq = self.0.seq;
        let count = self.unread().len().checked_add(text.len()).ok_or(E2BIG)?;
        // SAFETY: The mutex is held.
        let has_room = unsafe { !(*seq).buf.is_null() && (*seq).from == 0 && count < (*seq).size };
        if !has_room {
            self.resize(count.saturating_mul(2).max(PAGE_SIZE))?;
        }
        // SAFETY: The mutex is held, the unread text begins the buffer, and that has more than `count` bytes.
        unsafe {
            let end = (*seq).buf.add((*seq).count);
            ptr::copy_nonoverlapping(text.as_ptr(), end.cast(), text.len());
            (*seq).count = count;
        }
        Ok(())
    }
}
