// SPDX-License-Identifier: GPL-2.0
//! TUN and TAP devices.

pub mod capture;
pub mod codec;
pub mod resource;
pub mod restore;
