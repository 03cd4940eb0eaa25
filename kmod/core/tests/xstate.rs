// SPDX-License-Identifier: GPL-2.0

//! Conversion of XSAVE state between CPUs with different component offsets.

use pmig_core::xstate::pack;
use pmig_core::xstate::unpack;
use std::ops::Range;

/// AVX, the masks of AVX-512, and the register of protection keys.
fn intel(number: u32) -> Range<usize> {
    match number {
        2 => 576..832,
        5 => 1088..1152,
        9 => 2688..2696,
        _ => 0..0,
    }
}

fn amd(number: u32) -> Range<usize> {
    match number {
        2 => 576..832,
        9 => 2432..2440,
        _ => 0..0,
    }
}

fn packed(masks: u8) -> Vec<u8> {
    let mut area = [0; 2696];
    area[..512].fill(1);
    area[512..514].copy_from_slice(&[0x27, 0x02]);
    for (number, value) in [(2, 2), (5, masks), (9, 9)] {
        area[intel(number)].fill(value);
    }
    pack(&area, intel, &mut [0; 2696])
        .expect("it fits")
        .to_vec()
}

#[test]
fn xsave_components_in_use_are_relocated() {
    let (packed, mut area) = (packed(0), [0; 2440]);
    assert_eq!(packed.len(), 576 + 256 + 8);
    assert_eq!(unpack(&packed, amd, &mut area), Some(()));
    assert_eq!(area[..512], [1; 512]);
    assert_eq!(area[512..514], [0x07, 0x02]);
    assert_eq!(area[amd(2)], [2; 256]);
    assert_eq!(area[amd(9)], [9; 8]);
}

#[test]
fn no_xsave_component_in_use_is_dropped() {
    assert_eq!(unpack(&packed(5), amd, &mut [0; 2440]), None);
    assert_eq!(unpack(&packed(5), intel, &mut [0; 2696]), Some(()));
}

#[test]
fn other_lengths_are_refused() {
    for length in (0..900).filter(|length| *length != 840) {
        let mut odd = packed(0);
        odd.resize(length, 0);
        assert_eq!(unpack(&odd, amd, &mut [0; 2440]), None);
    }
    assert_eq!(unpack(&packed(0), amd, &mut [0; 2439]), None);
}
