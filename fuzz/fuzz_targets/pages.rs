// SPDX-License-Identifier: GPL-2.0
//! Streams of pages, and their headers as the module checks them.
#![no_main]

use pmig_core::validate;
use pmig_core::validate::Span;
use pmig_memory::precopy::receive::PrecopiedPages;
use pmig_memory::precopy::receive::PrecopyReceiver;
use pmig_wire::pages::PageHeader;
use zerocopy::FromBytes;

const STUB: Span = Span {
    start: 0x10000,
    end: 0x20000,
};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| check(bytes));

fn check(bytes: &[u8]) {
    let _ = PrecopyReceiver::new(PrecopiedPages::default(), 1 << 20).receive(&mut &*bytes);
    let Ok((header, _)) = PageHeader::ref_from_prefix(bytes) else {
        return;
    };
    if let Ok(Some(span)) = validate::page_header(header, STUB) {
        assert!(span.start < span.end && (span.end <= STUB.start || STUB.end <= span.start));
    }
}
