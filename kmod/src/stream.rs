// SPDX-License-Identifier: GPL-2.0

//! Streams page frames between the memory of a process and a socket ([`pmig_wire::pages`]).
//!
//! Pages go into the socket by reference (`MSG_SPLICE_PAGES`), and from the socket straight into the vessel's memory.

use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::fault;
use crate::kx::mm::Mapping;
use crate::kx::mm::Mm;
use crate::kx::netlink::Failure;
use crate::kx::pages;
use crate::kx::pages::Access;
use crate::kx::pages::PageBatch;
use crate::kx::prelude::*;
use crate::kx::socket::Socket;
use crate::kx::time;
use pmig_core::validate;
use pmig_core::validate::Span;
use pmig_wire::mm::vma;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::MAX_PAGES;
use pmig_wire::PAGE_SIZE;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// The totals of a stream.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) pages: u64,
    pub(crate) zero_pages: u64,
    pub(crate) bytes: u64,
}

/// Which pages of a VMA are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// Pages that are not all zeros.
    Anonymous,
    /// Copy-on-write pages, even if all zeros. The rest comes from the file.
    PrivateFile,
    /// Huge pages of this page shift: their nonzero subpages, and always the first subpage, because even a zeroed huge
    /// page is allocated to the process.
    Huge(u8),
    /// All present pages that are not all zeros.
    SharedAnonymous,
    /// All present pages, even if all zeros: an earlier round may have sent other contents.
    Whole,
}

fn content(mapping: &Mapping) -> Option<Content> {
    let flags = mapping.flags;
    if flags & (vma::SPECIAL | vma::DEVICE) != 0 {
        return None;
    }
    match (flags & vma::SHARED != 0, flags & vma::FILE != 0) {
        (false, false) if mapping.page_shift != 0 => Some(Content::Huge(mapping.page_shift)),
        (false, false) => Some(Content::Anonymous),
        (false, true) => Some(Content::PrivateFile),
        // The agent asks for pages of shared mappings only where they belong to the process alone.
        (true, _) => Some(Content::SharedAnonymous),
    }
}

/// Sends frames for the runs of wanted pages in the batch, whose first page is at `start`.
fn send_batch(
    socket: &Socket,
    batch: &PageBatch,
    start: u64,
    content: Content,
    counts: &mut Counts,
) -> Result {
    let mut run = 0;
    for index in 0..=batch.len() {
        let wanted = index < batch.len()
            && match content {
                Content::Anonymous | Content::SharedAnonymous => {
                    let zero = batch.is_zero(index);
                    counts.zero_pages = counts.zero_pages.saturating_add(u64::from(zero));
                    !zero
                }
                Content::PrivateFile => batch.is_anonymous(index),
                Content::Whole => true,
                Content::Huge(shift) => {
                    let address = start.saturating_add((index as u64).saturating_mul(PAGE_SIZE));
                    let is_first = address.trailing_zeros() >= shift.into();
                    batch.is_anonymous(index) && (is_first || !batch.is_zero(index))
                }
            };
        if wanted {
            continue;
        }
        let length = index.saturating_sub(run);
        if length > 0 {
            let address = start.saturating_add((run as u64).saturating_mul(PAGE_SIZE));
            socket.send(PageHeader::new(address, length as u32).as_bytes(), true)?;
            socket.send_pages(batch, run, length)?;
            let bytes = (length as u64).saturating_mul(PAGE_SIZE);
            counts.pages = counts.pages.saturating_add(length as u64);
            counts.bytes = counts.bytes.saturating_add(bytes);
            counts.bytes = counts.bytes.saturating_add(size_of::<PageHeader>() as u64);
        }
        run = index.saturating_add(1);
    }
    Ok(())
}

/// Marks pinned pages dirty, because DMA may still write to them and they have to be sent again.
fn touch_pinned(mm: &Mm, batch: &PageBatch, start: u64) -> Result {
    for index in 0..batch.len() {
        let address = start.saturating_add((index as u64).saturating_mul(PAGE_SIZE));
        match batch.is_pinned(index).then(|| pages::touch(mm, address)) {
            // It was unmapped meanwhile.
            Some(Err(error)) if error != EFAULT => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn send_range(
    mm: &Mm,
    socket: &Socket,
    batch: &mut PageBatch,
    (start, end): (u64, u64),
    content: Content,
    counts: &mut Counts,
) -> Result {
    let mut address = start;
    while address < end {
        let first = address;
        batch.clear();
        while address < end && batch.len() < MAX_PAGES as usize {
            let count = end.saturating_sub(address) / PAGE_SIZE;
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            let taken = match batch.take(mm, address, count) {
                // It was unmapped meanwhile.
                Err(error) if error == EFAULT && content == Content::Whole => 0,
                taken => taken?,
            };
            if taken == 0 {
                break;
            }
            address = address.saturating_add((taken as u64).saturating_mul(PAGE_SIZE));
        }
        if batch.len() == 0 {
            // GUP fails for an unmapped page before it reschedules.
            time::cond_resched();
            address = address.saturating_add(PAGE_SIZE);
            continue;
        }
        if content == Content::Whole {
            touch_pinned(mm, batch, first)?;
        }
        fault::point(format_args!("sending pages"))?;
        batch.prepare()?;
        send_batch(socket, batch, first, content, counts)?;
    }
    Ok(())
}

/// Sends the pages in `ranges` that have content, and then the end marker if `last` is set. `runs` says that the
/// process is running.
pub(crate) fn send(
    mm: &Mm,
    socket: &Socket,
    ranges: &[PageRange],
    runs: bool,
    last: bool,
) -> Result<Counts, Failure> {
    let mut counts = Counts::default();
    let mut batch = PageBatch::new(Access::Read)?;
    let mappings = mm.mappings()?;
    for range in ranges {
        let Span { start, end } = validate::page_range(range)
            .map_err(|reason| Failure::new(EINVAL, format_args!("{}", reason.message())))?;
        let first = mappings.partition_point(|mapping| mapping.end <= start);
        for mapping in mappings.get(first..).unwrap_or(&[]) {
            if mapping.start >= end {
                break;
            }
            let Some(content) = content(mapping) else {
                continue;
            };
            let content = if runs { Content::Whole } else { content };
            let part = (mapping.start.max(start), mapping.end.min(end));
            send_range(mm, socket, &mut batch, part, content, &mut counts).map_err(|errno| {
                Failure::new(
                    errno,
                    format_args!("pages at {:x}-{:x} could not be sent", part.0, part.1),
                )
            })?;
        }
    }
    if last {
        socket.send(PageHeader::new(0, 0).as_bytes(), false)?;
        counts.bytes = counts.bytes.saturating_add(size_of::<PageHeader>() as u64);
    }
    Ok(counts)
}

/// Writes the arriving frames into `mm` until the stream ends. Nothing is written into `stub`. Pages are added to
/// `received` before they are allocated; fails if that exceeds `most`.
pub(crate) fn receive(
    mm: &Mm,
    socket: &Socket,
    stub: Span,
    received: &Atomic<u64>,
    most: u64,
) -> Result<Counts, Failure> {
    let mut counts = Counts::default();
    let mut batch = PageBatch::new(Access::Write)?;
    loop {
        let mut header = PageHeader::new_zeroed();
        socket.receive(header.as_mut_bytes()).map_err(|errno| {
            Failure::new(errno, format_args!("the page stream was interrupted"))
        })?;
        counts.bytes = counts.bytes.saturating_add(size_of::<PageHeader>() as u64);
        let span = validate::page_header(&header, stub)
            .map_err(|reason| Failure::new(EBADMSG, format_args!("{}", reason.message())))?;
        let Some(Span { start, end }) = span else {
            return Ok(counts);
        };
        let bytes = end.saturating_sub(start);
        let pages = (bytes / PAGE_SIZE) as usize;
        let before = received.fetch_add(pages as u64, Relaxed);
        if before.saturating_add(pages as u64) > most {
            return Err(Failure::new(
                ENOSPC,
                format_args!("more memory comes than is allowed"),
            ));
        }
        batch.clear();
        while batch.len() < pages {
            let address = start.saturating_add((batch.len() as u64).saturating_mul(PAGE_SIZE));
            let missing = pages.saturating_sub(batch.len());
            batch.take(mm, address, missing).map_err(|errno| {
                Failure::new(
                    errno,
                    format_args!("there is no memory for a page at {address:x}"),
                )
            })?;
        }
        fault::point(format_args!("receiving pages"))?;
        batch.prepare()?;
        socket.receive_pages(&batch).map_err(|errno| {
            Failure::new(errno, format_args!("the page stream was interrupted"))
        })?;
        counts.pages = counts.pages.saturating_add(pages as u64);
        counts.bytes = counts.bytes.saturating_add(bytes);
    }
}
