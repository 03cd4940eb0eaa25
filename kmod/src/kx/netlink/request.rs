// SPDX-License-Identifier: GPL-2.0

//! Parsed requests and their attributes.

use super::Failure;
use super::SocketId;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::net;
use core::ptr::NonNull;
use kernel::bindings;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Command;

/// The attributes that generic netlink parsed, copied for use after it frees its own table.
pub(in crate::kx) struct Parsed {
    /// Indexed by attribute type; they point into the message.
    attributes: [*mut bindings::nlattr; Attribute::MAX as usize + 1],
    origin: RequestOrigin,
}

impl Parsed {
    /// Copies the attribute table and the sender from `info`.
    ///
    /// # Safety
    ///
    /// `skb` and `info` must be those of a request to our family that is being handled.
    pub(super) unsafe fn new(
        skb: *mut bindings::sk_buff,
        info: &sys::genl_info,
        command: Command,
    ) -> Self {
        // SAFETY: `attrs` has an entry for each attribute of the family's policy.
        let attributes = unsafe { *info.attrs.cast::<[_; Attribute::MAX as usize + 1]>() };
        Self {
            attributes,
            origin: RequestOrigin {
                // SAFETY: The sender is in `sendmsg()` with that socket.
                net: unsafe { net::sock_net(sys::pmig_netlink_sock(skb).cast()) },
                port: info.snd_portid,
                sequence: info.snd_seq,
                command,
            },
        }
    }

    /// The request.
    ///
    /// # Safety
    ///
    /// The message must outlive the result.
    pub(in crate::kx) unsafe fn request(&self) -> Request<'_> {
        Request(self)
    }
}

/// A request, with one method for each way to read an attribute.
pub(crate) struct Request<'a>(&'a Parsed);

impl Request<'_> {
    /// Returns the command.
    pub(crate) fn command(&self) -> Command {
        self.0.origin.command
    }

    /// Returns the sender's socket.
    pub(crate) fn sender(&self) -> SocketId {
        // SAFETY: That socket outlives the request, and keeps its namespace.
        unsafe { SocketId::new(self.0.origin.net, self.0.origin.port) }
    }

    /// The payload of an attribute, if it is there.
    pub(crate) fn bytes(&self, attribute: Attribute) -> Option<&[u8]> {
        let header = NonNull::new(*self.0.attributes.get(attribute as usize)?)?;
        // SAFETY: The message outlives the request; the policy has checked the lengths.
        unsafe {
            let length =
                usize::from(header.as_ref().nla_len).saturating_sub(size_of::<bindings::nlattr>());
            let data = header.as_ptr().add(1).cast::<u8>();
            Some(core::slice::from_raw_parts(data, length))
        }
    }

    /// Whether a flag is set.
    pub(crate) fn flag(&self, attribute: Attribute) -> bool {
        self.bytes(attribute).is_some()
    }

    fn need(&self, attribute: Attribute) -> Result<&[u8], Failure> {
        self.bytes(attribute)
            .ok_or_else(|| Failure::new(EINVAL, format_args!("attribute {attribute:?} is missing")))
    }

    /// Returns the payload of a required attribute.
    pub(crate) fn blob(&self, attribute: Attribute) -> Result<&[u8], Failure> {
        self.need(attribute)
    }

    /// Returns the payload of a required attribute of exactly `N` bytes.
    pub(crate) fn array<const N: usize>(&self, attribute: Attribute) -> Result<[u8; N], Failure> {
        self.need(attribute)?.try_into().map_err(|_| {
            Failure::new(
                EINVAL,
                format_args!("attribute {attribute:?} has a wrong length"),
            )
        })
    }

    /// Returns a required `u8` attribute.
    pub(crate) fn u8(&self, attribute: Attribute) -> Result<u8, Failure> {
        Ok(u8::from_ne_bytes(self.array(attribute)?))
    }

    /// Returns a required `u32` attribute.
    pub(crate) fn u32(&self, attribute: Attribute) -> Result<u32, Failure> {
        Ok(u32::from_ne_bytes(self.array(attribute)?))
    }

    /// Returns a required `u64` attribute.
    pub(crate) fn u64(&self, attribute: Attribute) -> Result<u64, Failure> {
        Ok(u64::from_ne_bytes(self.array(attribute)?))
    }

    /// Returns the addressee of the reply.
    pub(super) fn origin(&self) -> RequestOrigin {
        self.0.origin
    }
}

/// The sender, sequence number and command of a request.
#[derive(Clone, Copy)]
pub(super) struct RequestOrigin {
    /// The sender's network namespace, which is valid as long as the request. Null for an event.
    pub(super) net: *mut net::net,
    pub(super) port: u32,
    pub(super) sequence: u32,
    pub(super) command: Command,
}
