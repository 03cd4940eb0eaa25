// SPDX-License-Identifier: GPL-2.0
//! Error codes that older `kernel` crates lack.

use kernel::bindings;
use kernel::error::Error;

macro_rules! codes {
    ($($name:ident),*) => {$(
        // SAFETY: `Error` wraps a negative errno of its own size (rust/kernel/error.rs), and has no public `const` constructor.
        pub(crate) const $name: Error = unsafe { core::mem::transmute::<i32, Error>(-(bindings::$name as i32)) };
    )*};
}

codes!(
    EBADMSG,
    EMSGSIZE,
    ENAMETOOLONG,
    ENETUNREACH,
    ENOBUFS,
    ENOTCONN,
    ENOTSOCK,
    EOPNOTSUPP,
    EOVERFLOW,
    EPROTOTYPE,
    ESTALE,
    ETIMEDOUT
);
