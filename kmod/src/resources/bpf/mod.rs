// SPDX-License-Identifier: GPL-2.0

//! BPF maps.

mod capture;

pub(crate) use capture::capture;
