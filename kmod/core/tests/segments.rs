// SPDX-License-Identifier: GPL-2.0
//! Conversion and validation of x86 segment descriptors (LDT and TLS).

use pmig_core::segment;
use pmig_core::validate::Reason;
use pmig_wire::segment::Segment;
use pmig_wire::segment::ABSENT;
use pmig_wire::segment::BITS_32;
use pmig_wire::segment::CODE;
use pmig_wire::segment::FLAGS;
use pmig_wire::segment::PAGES;
use pmig_wire::segment::READ_OR_EXECUTE;
use pmig_wire::segment::USEABLE;
use proptest::prelude::*;

fn made(tid: u32, number: u32, base: u32, limit: u32, flags: u32) -> Segment {
    Segment {
        tid: tid.into(),
        number: number.into(),
        base: base.into(),
        limit: limit.into(),
        flags: flags.into(),
    }
}

/// What Linux has in its GDT for 32-bit programs, and for a segment of one byte.
#[test]
fn segment_descriptors_match_the_cpu() {
    let code = BITS_32 | CODE | PAGES;
    let data = BITS_32 | PAGES;
    for (flags, descriptor) in [(code, 0x00cf_fb00_0000_ffff), (data, 0x00cf_f300_0000_ffff)] {
        let one = made(0, 4, 0, 0xf_ffff, flags);
        assert_eq!(segment::descriptor(&one), descriptor);
        assert_eq!(segment::read(0, 4, descriptor), Some(one));
    }
    let odd = made(7, 12, 0x1234_5678, 0, BITS_32 | READ_OR_EXECUTE | USEABLE);
    assert_eq!(segment::descriptor(&odd), 0x1250_f134_5678_0000);
    assert_eq!(segment::read(0, 4, 0), None);
}

#[test]
fn tls_entries_are_data_segments() {
    let check = |tid, number, limit, flags| {
        segment::check(&made(tid, number, 0, limit, flags), |tid| tid == 7)
    };
    assert_eq!(check(7, 12, 1, BITS_32), Ok(()));
    assert_eq!(check(7, 14, 0xf_ffff, BITS_32 | PAGES), Ok(()));
    assert_eq!(check(8, 12, 1, BITS_32), Err(Reason::UnknownThread));
    for (number, flags) in [
        (11, BITS_32),
        (15, BITS_32),
        (12, 0),
        (12, BITS_32 | CODE),
        (12, BITS_32 | ABSENT),
        (12, BITS_32 | 1 << 7),
    ] {
        assert_eq!(check(7, number, 1, flags), Err(Reason::Segment));
    }
    assert_eq!(check(7, 12, 1 << 20, BITS_32), Err(Reason::Segment));
    assert_eq!(check(0, 8191, 1, CODE | ABSENT), Ok(()));
    assert_eq!(check(0, 8192, 1, BITS_32), Err(Reason::Segment));
}

proptest! {
    #[test]
    fn descriptors_say_all(base: u32, limit in 0u32..1 << 20, flags in 0..=FLAGS) {
        let one = made(0, 9, base, limit, flags);
        prop_assert_eq!(segment::read(0, 9, segment::descriptor(&one)), Some(one));
    }
}
