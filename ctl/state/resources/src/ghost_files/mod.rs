// SPDX-License-Identifier: GPL-2.0
//! Ghost files: memfds, shared anonymous memory and deleted files, whose data is sent.
//!
//! The restore helper creates them empty, and their data precedes the pages on the first page connection. A memfd keeps
//! the open file that `memfd_create` returned, because any other writable one makes `execve` fail with `ETXTBSY`.

pub mod capture;
pub(crate) mod check;
pub(crate) mod codec;
pub mod nodes;
pub mod pending_file;
pub mod precopied_shmem;
pub(crate) mod removed_directories;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod shmem;
pub(crate) mod xattr;
