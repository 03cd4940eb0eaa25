// SPDX-License-Identifier: GPL-2.0

//! Netlink dumps: multipart replies.

use super::family;
use super::reply::put;
use super::Request;
use super::RequestOrigin;
use crate::kx::prelude::*;
use crate::sys;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;
use kernel::ffi::c_int;
use pmig_wire::netlink::Attribute;

/// The contents of a dump: messages made of raw attributes.
pub(crate) struct Dump {
    bytes: KVVec<u8>,
    /// Where each message's payload ends, and the attributes it is made of.
    parts: Parts,
    sent: usize,
}

/// How the bytes of a dump become messages.
enum Parts {
    /// The bytes are a record stream; each message carries as many whole records as fit.
    Records,
    /// Each element is one message: attributes as (number, length) over the bytes.
    Messages(KVVec<KVec<(Attribute, usize)>>),
}

impl Dump {
    /// A dump of a record stream.
    pub(crate) fn records(bytes: KVVec<u8>) -> Self {
        Self {
            bytes,
            parts: Parts::Records,
            sent: 0,
        }
    }

    /// A dump of messages.
    pub(crate) fn messages(bytes: KVVec<u8>, messages: KVVec<KVec<(Attribute, usize)>>) -> Self {
        Self {
            bytes,
            parts: Parts::Messages(messages),
            sent: 0,
        }
    }
}

/// Bytes of records per message. With header and alignment this fits the 16 KiB that a reader offers at first; a longer
/// record gets a larger message.
const MESSAGE_BYTES: usize = 14 * 1024;

/// Minimum buffer size that a dump requests from netlink: the longest record plus headers.
const DUMP_BYTES: u32 = pmig_wire::record::MAX_PAYLOAD as u32 + 4096;

/// Returns the length of the whole records, at least one, that go into the next message.
fn next_records(bytes: &[u8]) -> usize {
    let mut length = 0;
    for record in pmig_wire::record::Reader::new(bytes).flatten() {
        let with = record.bytes.len().saturating_add(length);
        if length > 0 && with > MESSAGE_BYTES {
            break;
        }
        length = with;
    }
    length
}

struct DumpState {
    dump: Dump,
    offset: usize,
    origin: RequestOrigin,
}

impl Dump {
    /// Sends the first messages in reply to `request`. Netlink asks for the others as they are read.
    ///
    /// # Safety
    ///
    /// `skb` must be the valid message of the request, `header` the request in it, and `socket` its sender.
    pub(in crate::kx) unsafe fn start(
        self,
        request: &Request<'_>,
        socket: *mut bindings::sock,
        skb: *mut bindings::sk_buff,
        header: *const bindings::nlmsghdr,
    ) -> Result {
        let state = DumpState {
            dump: self,
            offset: 0,
            origin: request.origin(),
        };
        // It is dropped here unless netlink gets as far as `adopt`.
        let mut state = Some(KBox::new(state, GFP_KERNEL)?);
        let mut control = bindings::netlink_dump_control {
            start: Some(adopt),
            dump: Some(dumpit),
            done: Some(done),
            extack: ptr::null_mut(),
            data: (&raw mut state).cast(),
            // SAFETY: The family was written before any request came.
            module: unsafe { (*family::raw()).module },
            min_dump_alloc: DUMP_BYTES,
            flags: 0,
        };
        // SAFETY: Guaranteed by the caller. The socket only names the network namespace and the protocol.
        match to_result(unsafe {
            bindings::__netlink_dump_start(socket, skb, header, &mut control)
        }) {
            // That is how it reports success.
            Err(error) if error == EINTR => Ok(()),
            result => result,
        }
    }
}

/// Moves the state into the netlink callback.
///
/// # Safety
///
/// Must only be called by netlink, within [`Dump::start`].
unsafe extern "C" fn adopt(cb: *mut bindings::netlink_callback) -> c_int {
    // SAFETY: `data` points to the variable of `Dump::start`, and is ours until `done`.
    unsafe {
        let Some(state) = (*(*cb).data.cast::<Option<KBox<DumpState>>>()).take() else {
            return EINVAL.to_errno();
        };
        (*cb).data = KBox::into_raw(state).cast();
    }
    0
}

fn fill(state: &mut DumpState, skb: NonNull<bindings::sk_buff>) -> Result<bool> {
    let dump = &mut state.dump;
    let rest = dump.bytes.get(state.offset..).unwrap_or(&[]);
    let (attributes, length): (&[(Attribute, usize)], usize) = match &dump.parts {
        Parts::Records => {
            let length = next_records(rest);
            if length == 0 {
                return Ok(false);
            }
            (&[(Attribute::Records, length)], length)
        }
        Parts::Messages(messages) => match messages.get(dump.sent) {
            None => return Ok(false),
            Some(parts) => (parts, parts.iter().map(|part| part.1).sum()),
        },
    };
    // SAFETY: The message belongs to the dump; the call returns null if there is no room.
    let header = unsafe {
        sys::genlmsg_put(
            skb.as_ptr(),
            state.origin.port,
            state.origin.sequence,
            family::raw(),
            bindings::NLM_F_MULTI as c_int,
            state.origin.command as u8,
        )
    };
    let header = NonNull::new(header).ok_or(EMSGSIZE)?;
    let mut from = 0;
    for (attribute, length) in attributes {
        let end = length.saturating_add(from);
        let result = match rest.get(from..end) {
            Some(bytes) => put(skb, *attribute, bytes),
            None => Err(EINVAL),
        };
        if let Err(error) = result {
            // SAFETY: Takes back what was put after `header`.
            unsafe { sys::pmig_genlmsg_cancel(skb.as_ptr(), header.as_ptr()) };
            return Err(error);
        }
        from = end;
    }
    // SAFETY: The message is complete.
    unsafe { sys::pmig_genlmsg_end(skb.as_ptr(), header.as_ptr()) };
    state.offset = state.offset.saturating_add(length);
    dump.sent = dump.sent.saturating_add(1);
    Ok(true)
}

/// Fills the next message of a dump.
///
/// # Safety
///
/// Must only be called by netlink, after [`adopt`].
unsafe extern "C" fn dumpit(
    skb: *mut bindings::sk_buff,
    cb: *mut bindings::netlink_callback,
) -> c_int {
    // SAFETY: `adopt` left the state there; only one call of a dump runs at a time (nl_cb_mutex).
    let state = unsafe { &mut *(*cb).data.cast::<DumpState>() };
    let Some(message) = NonNull::new(skb) else {
        return EINVAL.to_errno();
    };
    let mut any = false;
    loop {
        match fill(state, message) {
            Ok(true) => any = true,
            // Nothing left: 0 ends the dump once nothing was put.
            Ok(false) => break,
            Err(_) if any => break,
            Err(error) => return error.to_errno(),
        }
    }
    // SAFETY: The length is a plain word.
    unsafe { (*skb).len as c_int }
}

/// Drops the state of a dump.
///
/// # Safety
///
/// Must only be called by netlink, once, after [`adopt`].
unsafe extern "C" fn done(cb: *mut bindings::netlink_callback) -> c_int {
    // SAFETY: `adopt` left the state there.
    drop(unsafe { KBox::from_raw((*cb).data.cast::<DumpState>()) });
    0
}
