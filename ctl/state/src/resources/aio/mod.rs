// SPDX-License-Identifier: GPL-2.0
//! Linux AIO contexts (io_setup(2)).

pub mod image;
pub mod restore;
