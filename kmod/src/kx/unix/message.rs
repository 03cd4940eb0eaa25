// SPDX-License-Identifier: GPL-2.0

//! The messages in the receive queue of a unix socket, and the files that they carry.

use super::credentials::number_of;
use super::UnixRef;
use super::MAX_MESSAGES;
use super::MAX_PENDING;
use crate::kx::compat;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::net::skb::SkBuff;
use crate::kx::prelude::*;
use crate::kx::sync::MutexGuard;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys::btf::unix_skb_parms;
use crate::sys::net;
use kernel::bindings;
use pmig_wire::unix::message;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::MAX_RIGHTS;
use zerocopy::FromZeros;

/// A queued message.
pub(crate) struct Message {
    /// Only its credentials and their flag are set.
    pub(crate) record: UnixMessage,
    /// How many of its bytes are unread.
    pub(crate) length: u32,
    /// How many of these were copied.
    pub(crate) copied: u32,
    /// The address of the sender's open file, to compare by; 0 for none.
    pub(crate) sender_file: usize,
    pub(crate) sender_has_name: bool,
}

impl UnixRef<'_> {
    /// Returns the file at `index` among those in flight (`SCM_RIGHTS`) in its queue and in those of its pending
    /// connections.
    pub(crate) fn in_flight(self, index: u32) -> Result<FileRef> {
        let mut left = index;
        let mut found = self.skip_in_flight(&mut left)?;
        let mut queue = (0..MAX_PENDING).map_while(|place| self.pending(place));
        while found.is_none() {
            let pending = queue.next().ok_or(ENOENT)?;
            found = pending.socket().skip_in_flight(&mut left)?;
        }
        found.ok_or(ENOENT)
    }

    /// Decrements `left` for each file in flight in its own queue. Returns the file at which it is zero.
    fn skip_in_flight(self, left: &mut u32) -> Result<Option<FileRef>> {
        let mut found = None;
        for index in 0..MAX_MESSAGES {
            let each = |file| {
                match left.checked_sub(1) {
                    Some(less) => *left = less,
                    None => found = found.take().or(Some(file)),
                }
                Ok(())
            };
            if self.read(None, index, 0, &mut [], each)?.is_none() || found.is_some() {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the queued message at `index`, if any. Copies its data from `offset` on into `bytes`, and calls `each`
    /// with its `SCM_RIGHTS` files.
    pub(crate) fn message(
        self,
        task: &Task,
        index: u32,
        offset: u32,
        bytes: &mut [u8],
        each: impl FnMut(FileRef) -> Result,
    ) -> Result<Option<Message>> {
        self.read(Some(task), index, offset, bytes, each)
    }

    /// Takes `iolock`. Fails with `EBUSY` after about a second: a reader holds it while it faults.
    fn exclude_readers(self) -> Result<MutexGuard> {
        for _ in 0..1000 {
            // SAFETY: The mutex is part of the borrowed socket, and the guard is dropped within that borrow.
            let guard =
                unsafe { MutexGuard::try_lock((&raw mut (*self.fields().as_ptr()).iolock).cast()) };
            if let Some(guard) = guard {
                return Ok(guard);
            }
            time::sleep_microseconds(1000);
        }
        Err(EBUSY)
    }

    /// As [`Self::message`]; without a task it reads no credentials.
    fn read(
        self,
        task: Option<&Task>,
        index: u32,
        offset: u32,
        bytes: &mut [u8],
        each: impl FnMut(FileRef) -> Result,
    ) -> Result<Option<Message>> {
        let mut files = KVec::with_capacity(MAX_RIGHTS, GFP_KERNEL)?;
        let is_exposed = !compat::net::LOCKS_PARTIAL_READS && self.0.kind() == net::SOCK_STREAM;
        let readers = is_exposed.then(|| self.exclude_readers()).transpose()?;
        let queue = self.0.receive_queue().lock();
        // The queue of a listener holds connections.
        if self.0.state() == net::TCP_LISTEN {
            return Ok(None);
        }
        // SAFETY: The spinlock protects the queue of a unix socket, and is held while the buffer is used.
        let found = unsafe {
            let skb = queue.iter().nth(index as usize);
            skb.map(|skb| describe(skb, task, offset, bytes, &mut files))
        };
        drop((queue, readers));
        files.into_iter().try_for_each(each)?;
        Ok(found)
    }
}

/// Reads a message, copies its data from `offset` on, and adds its files to `files` as far as they have room.
///
/// # Safety
///
/// `skb` must be a message in the receive queue of a unix socket, whose spinlock the caller holds.
unsafe fn describe(
    skb: &SkBuff,
    task: Option<&Task>,
    offset: u32,
    bytes: &mut [u8],
    files: &mut KVec<FileRef>,
) -> Message {
    let control = skb.control_block::<unix_skb_parms>();
    let mut record = UnixMessage::new_zeroed();
    // SAFETY: The control block is `UNIXCB()` by the caller's promise, and has references to the PID and the files. A stream
    // reader changes `consumed` and `fp` under `iolock` alone, which it can hold for as long as a page fault takes. But it
    // takes the queue's lock before it frees or installs the files (`unix_stream_read_generic()`), or the caller holds
    // `iolock`, so one snapshot stays valid here.
    let consumed = unsafe {
        let consumed = (&raw const (*control).consumed).read_volatile();
        let rights = (&raw const (*control).fp).read_volatile();
        if let Some(task) = task.filter(|_| !(*control).pid.is_null()) {
            let initial = &raw mut bindings::init_user_ns;
            record.flags.set(message::CREDENTIALS);
            record.pid.set(number_of((*control).pid, task));
            record
                .uid
                .set(bindings::from_kuid_munged(initial, (*control).uid));
            record
                .gid
                .set(bindings::from_kgid_munged(initial, (*control).gid));
        }
        if !rights.is_null() {
            let all = &(*rights).fp;
            let count = usize::try_from((*rights).count)
                .unwrap_or(0)
                .min(MAX_RIGHTS);
            for file in all
                .iter()
                .take(count)
                .filter_map(|file| FileRef::count(*file))
            {
                let _ = files.push_within_capacity(file);
            }
        }
        consumed
    };
    let sender = read_once!(skb.raw(), sk);
    // SAFETY: A buffer keeps the socket that is charged for it (`sock_wfree()`), and that is not counted here.
    let sender = unsafe { UnixRef::from_raw(sender) };
    let length = skb.len().saturating_sub(consumed);
    let wanted = bytes.len().min(length.saturating_sub(offset) as usize);
    let to = bytes.get_mut(..wanted).unwrap_or_default();
    let is_copied = wanted != 0 && skb.copy_bits(consumed.saturating_add(offset), to).is_ok();
    Message {
        record,
        length,
        copied: if is_copied { wanted as u32 } else { 0 },
        sender_file: sender.map_or(0, UnixRef::file_address),
        sender_has_name: sender.is_some_and(UnixRef::has_name),
    }
}
