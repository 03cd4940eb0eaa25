// SPDX-License-Identifier: GPL-2.0

//! hugetlbfs files.

mod capture;

pub(crate) use capture::capture;
