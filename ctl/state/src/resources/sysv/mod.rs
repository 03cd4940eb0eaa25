// SPDX-License-Identifier: GPL-2.0
//! System V shared memory, semaphores and message queues.

pub mod capture;
pub mod image;
pub mod restore;
