// SPDX-License-Identifier: GPL-2.0
//! hugetlbfs files and the huge page pool.

pub mod check;
pub mod image;
