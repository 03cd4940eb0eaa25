// SPDX-License-Identifier: GPL-2.0
//! Pre-copy of shmem files: shared anonymous memory, System V segments, memfds and deleted tmpfs files.
//!
//! The module tracks writes to the file, whoever makes them, so a round needs no freeze. The destination creates the
//! object from the survey and fills it. At the freeze the source sends the dirty pages and the holes. An object that has
//! changed in another way, or a deleted file, is created again and gets a local copy.
//!
//! The source cannot swap a tracked object out. Not pre-copied are objects below 256 KiB, those that are locked, swapped
//! out or in huge pages, memfds that can still be sealed, and the objects of processes with io_uring.

pub mod send;
