// SPDX-License-Identifier: GPL-2.0
//! The `kernel` crate's prelude, with the same contents for all series.

#![allow(unused_imports, reason = "each configuration uses a part")]

pub(crate) use super::compat::alloc::*;
pub(crate) use super::compat::errno::{
    EBADMSG, EMSGSIZE, ENAMETOOLONG, ENETUNREACH, ENOBUFS, ENOTCONN, ENOTSOCK, EOPNOTSUPP,
    EOVERFLOW, EPROTOTYPE, ESTALE, ETIMEDOUT,
};
pub(crate) use core::ffi::CStr;
pub(crate) use kernel::ffi::{c_char, c_int, c_ulong, c_void};
pub(crate) use kernel::prelude::*;
pub(crate) use kernel::uaccess::UserPtr;
pub(crate) use zerocopy::{FromBytes, IntoBytes};
