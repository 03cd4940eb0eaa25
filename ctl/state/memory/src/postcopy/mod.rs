// SPDX-License-Identifier: GPL-2.0
//! Post-copy: sends missing pages while the processes already run on the destination.
//!
//! The userfaultfd also reports `fork`, `mremap`, `munmap` and `madvise`, so each page is installed where it belongs by
//! then, or not at all. The module's session stays in the state `supplied` until all pages have arrived. If an agent is
//! killed in the microseconds between reading such an event and logging it, pages that the process has just dropped
//! come back.
//!
//! Pages pass through a buffer, because running threads must not see a half-filled one, and only `UFFDIO_COPY` installs a
//! page in another mm atomically. `UFFDIO_MOVE` refuses other mms (`userfaultfd_move()`), `vm_insert_page()` refuses anonymous
//! folios, and `folio_add_new_anon_rmap()` is not exported.
//!
//! The kernel does not wait for faults of an exiting thread. So its `clear_child_tid` word and robust futexes are sent
//! before the thaw, together with the pages that threads use first.

pub(crate) mod log;
pub mod missing_pages;
pub(crate) mod page_map;
mod readahead;
pub mod receiver;
mod replay;
pub mod request;
pub mod selection;
pub mod server;
pub(crate) mod state;
