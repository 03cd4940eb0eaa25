// SPDX-License-Identifier: GPL-2.0
//! TUN and TAP devices.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
