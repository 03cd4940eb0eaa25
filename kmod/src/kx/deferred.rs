// SPDX-License-Identifier: GPL-2.0

//! Handles requests outside generic netlink's lock.
//!
//! Generic netlink holds `cb_lock` for reading while it calls a family. Registering another family waits for that lock,
//! and every request on the host then waits behind the registration. Nearly all our requests can block on a process or
//! a peer. So the sender handles them in a task work on its return to user mode, and sends the reply and the ACK
//! itself. The caller sees no difference.

use crate::kx::base::global::Global;
use crate::kx::compat::ARef;
use crate::kx::file::FileRef;
use crate::kx::module::ModuleRef;
use crate::kx::net::sock::Sock;
use crate::kx::netlink;
use crate::kx::netlink::Failure;
use crate::kx::netlink::Handler;
use crate::kx::netlink::Parsed;
use crate::kx::prelude::*;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::sync::Mutex;

/// The request's message, and the socket that it came from.
struct Message {
    skb: NonNull<bindings::sk_buff>,
    socket: ARef<Sock>,
    header: *const bindings::nlmsghdr,
    /// Keeps the socket open: a session created after its release would never be cleaned up.
    _file: Option<FileRef>,
}

impl Drop for Message {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop.
        unsafe { bindings::consume_skb(self.skb.as_ptr()) };
    }
}

impl Message {
    fn acknowledge(&self, result: Result<(), Failure>) {
        // SAFETY: Message and socket are kept; zeroes are an empty extended acknowledgement.
        unsafe {
            let mut extack = MaybeUninit::<bindings::netlink_ext_ack>::zeroed().assume_init();
            let errno = match result {
                Ok(()) if u32::from((*self.header).nlmsg_flags) & bindings::NLM_F_ACK == 0 => {
                    return
                }
                Ok(()) => 0,
                Err(failure) => {
                    failure.write_to(&mut extack);
                    failure.errno()
                }
            };
            bindings::netlink_ack(self.skb.as_ptr(), self.header.cast_mut(), errno, &extack);
        }
    }
}

/// A request that waits to be handled by the task that sent it.
struct Pending {
    /// The address of that task.
    task: usize,
    parsed: Parsed,
    message: Message,
}

// SAFETY: All pointers lead into what `message` counts references to, and those may be dropped anywhere.
unsafe impl Send for Pending {}

// SAFETY: `init` runs in the module's init, before the family is registered.
static PENDING: Global<Mutex<KVVec<Pending>>> = unsafe { Global::new() };

/// Initializes the queue.
///
/// # Safety
///
/// Must be called once, before the family is registered.
pub(super) unsafe fn init() {
    // SAFETY: Guaranteed by the caller.
    unsafe { PENDING.init(kernel::new_mutex!(KVVec::new())) };
}

/// Frees the queue at module exit. It is empty, since each request holds a module reference.
pub(super) fn clear() {
    *PENDING.lock() = KVVec::new();
}

fn current() -> *mut bindings::task_struct {
    // SAFETY: Only reads a per-CPU variable.
    unsafe { bindings::get_current() }
}

/// The task work of one pending request. Task works run last in, first out, so each handles its task's oldest request.
#[repr(C)]
struct Work {
    head: bindings::callback_head,
    _module: ModuleRef,
}

/// Defers a request until the current task returns to user mode.
///
/// # Safety
///
/// `skb` must be the message that is being handled, `header` the request in it, and `parsed` built from that request.
pub(super) unsafe fn defer<H: Handler>(
    parsed: Parsed,
    skb: *mut bindings::sk_buff,
    header: *const bindings::nlmsghdr,
) -> Result {
    // SAFETY: The message is valid, as the caller guarantees, and its sender is in `sendmsg()` with the socket and its file.
    let message = unsafe {
        let socket = Sock::from_raw(sys::pmig_netlink_sock(skb).cast()).ok_or(EINVAL)?;
        let owner = (*socket.as_ptr()).sk_socket;
        Message {
            skb: NonNull::new(sys::net::skb_get(skb.cast()).cast()).ok_or(EINVAL)?,
            socket: socket.into(),
            header,
            _file: NonNull::new(owner)
                .and_then(|owner| FileRef::count((*owner.as_ptr()).file.cast())),
        }
    };
    let work = Work {
        head: bindings::callback_head {
            next: ptr::null_mut(),
            func: Some(run::<H>),
        },
        _module: ModuleRef::new()?,
    };
    let work = KBox::new(work, GFP_KERNEL)?;
    let request = Pending {
        task: current() as usize,
        parsed,
        message,
    };
    let mut pending = PENDING.lock();
    pending.push(request, GFP_KERNEL)?;
    let work = KBox::into_raw(work);
    // SAFETY: The current task is alive; the work stays valid until `run` takes it back.
    let result = unsafe {
        let mode = bindings::task_work_notify_mode_TWA_RESUME;
        bindings::task_work_add(current(), work.cast(), mode)
    };
    if result != 0 {
        drop(pending.pop());
        // SAFETY: It was not queued, so it is ours again.
        drop(unsafe { KBox::from_raw(work) });
        return Err(ESRCH);
    }
    Ok(())
}

fn take_oldest() -> Option<Pending> {
    let mut pending = PENDING.lock();
    let task = current() as usize;
    let index = pending.iter().position(|request| request.task == task)?;
    pending.remove(index).ok()
}

fn handle<H: Handler>(
    Pending {
        parsed, message, ..
    }: &Pending,
) {
    // SAFETY: `message` keeps what the attributes point into.
    let request = unsafe { parsed.request() };
    if !netlink::is_dump(request.command()) {
        return message.acknowledge(H::request(&request));
    }
    let started = H::dump(&request).and_then(|dump| {
        let (socket, skb) = (message.socket.as_ptr().cast(), message.skb.as_ptr());
        // SAFETY: All three are kept by `message`, and belong together.
        Ok(unsafe { dump.start(&request, socket, skb, message.header) }?)
    });
    // A dump ends with NLMSG_DONE instead.
    if started.is_err() {
        message.acknowledge(started);
    }
}

/// Handles one request.
///
/// # Safety
///
/// Must only be called as the function of a task work that `defer` has queued.
unsafe extern "C" fn run<H: Handler>(work: *mut bindings::callback_head) {
    // SAFETY: The head is the first field of what `defer` gave away.
    let work = unsafe { KBox::from_raw(work.cast::<Work>()) };
    // SAFETY: Only the current task writes its flags.
    let is_exiting = unsafe { (*current()).flags } & bindings::PF_EXITING != 0;
    if let Some(request) = take_oldest().filter(|_| !is_exiting) {
        handle::<H>(&request);
    }
    // Last: nothing may sleep in the module once it can be unloaded.
    drop(work);
}
