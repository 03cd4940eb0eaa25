// SPDX-License-Identifier: GPL-2.0

//! Builds and sends replies.

use super::family;
use super::Request;
use super::RequestOrigin;
use crate::kx::fault;
use crate::kx::prelude::*;
use crate::sys;
use core::marker::PhantomData;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;
use kernel::ffi::c_int;
use kernel::ffi::c_void;
use pmig_wire::netlink::Attribute;

/// A reply to a request.
pub(crate) struct Reply<'a> {
    skb: NonNull<bindings::sk_buff>,
    header: NonNull<c_void>,
    origin: RequestOrigin,
    _request: PhantomData<Request<'a>>,
}

impl Drop for Reply<'_> {
    fn drop(&mut self) {
        // SAFETY: Not sent, so still ours.
        unsafe { bindings::consume_skb(self.skb.as_ptr()) };
    }
}

impl<'a> Reply<'a> {
    /// Creates an empty reply to `request` with room for `size` bytes of attributes.
    pub(crate) fn new(request: &Request<'a>, size: usize) -> Result<Self> {
        Self::to(request.origin(), size)
    }

    /// Creates an empty reply to `origin`.
    pub(super) fn to(origin: RequestOrigin, size: usize) -> Result<Self> {
        fault::point(format_args!("answer to {:?}", origin.command))?;
        // SAFETY: Both calls return null if there is no room.
        unsafe {
            let skb =
                NonNull::new(sys::pmig_genlmsg_new(size, bindings::GFP_KERNEL)).ok_or(ENOMEM)?;
            let header = sys::genlmsg_put(
                skb.as_ptr(),
                origin.port,
                origin.sequence,
                family::raw(),
                0,
                origin.command as u8,
            );
            match NonNull::new(header) {
                Some(header) => Ok(Self {
                    skb,
                    header,
                    origin,
                    _request: PhantomData,
                }),
                None => {
                    bindings::consume_skb(skb.as_ptr());
                    Err(EMSGSIZE)
                }
            }
        }
    }

    /// Appends an attribute.
    pub(crate) fn put(self, attribute: Attribute, bytes: &[u8]) -> Result<Self> {
        put(self.skb, attribute, bytes)?;
        Ok(self)
    }

    /// Sends the reply.
    pub(crate) fn send(self) -> Result {
        let RequestOrigin { net, port, .. } = self.origin;
        let message = self.into_message();
        // SAFETY: The request keeps the namespace. The message is complete, and sending consumes it even on failure.
        to_result(unsafe { sys::net::genlmsg_unicast(net, message.as_ptr().cast(), port) })
    }

    /// Finalizes the message and passes its ownership to the caller.
    pub(super) fn into_message(self) -> NonNull<bindings::sk_buff> {
        let this = core::mem::ManuallyDrop::new(self);
        // SAFETY: The message is ours, and `header` is where it begins.
        unsafe { sys::pmig_genlmsg_end(this.skb.as_ptr(), this.header.as_ptr()) };
        this.skb
    }
}

/// Appends an attribute to a message.
pub(super) fn put(skb: NonNull<bindings::sk_buff>, attribute: Attribute, bytes: &[u8]) -> Result {
    let length = c_int::try_from(bytes.len()).map_err(|_| EMSGSIZE)?;
    // SAFETY: The message is ours; the call checks that there is room.
    to_result(unsafe {
        sys::nla_put(
            skb.as_ptr(),
            attribute as c_int,
            length,
            bytes.as_ptr().cast(),
        )
    })
}
