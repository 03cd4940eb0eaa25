// SPDX-License-Identifier: GPL-2.0

//! Multicast events.

use super::family;
use super::reply::Reply;
use super::RequestOrigin;
use crate::kx::prelude::*;
use crate::sys;
use kernel::bindings;
use kernel::error::to_result;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Command;

/// Room for the attributes of an event, bytes.
const EVENT_BYTES: usize = 128;

/// Sends an event to the multicast group in the initial network namespace. May sleep. Having no listeners is not an error.
pub(crate) fn announce(attributes: &[(Attribute, &[u8])]) -> Result {
    let nobody = RequestOrigin {
        net: core::ptr::null_mut(),
        port: 0,
        sequence: 0,
        command: Command::Event,
    };
    let mut event = Reply::to(nobody, EVENT_BYTES)?;
    for (attribute, bytes) in attributes {
        event = event.put(*attribute, bytes)?;
    }
    let message = event.into_message();
    // SAFETY: The message is complete, and sending consumes it even on failure. The family is registered: this runs
    // within a request or a socket release, which only arrive while it is.
    match unsafe {
        to_result(sys::pmig_genlmsg_multicast(
            family::raw(),
            message.as_ptr(),
            0,
            0,
            bindings::GFP_KERNEL,
        ))
    } {
        Err(error) if error == ESRCH => Ok(()),
        result => result,
    }
}
