// SPDX-License-Identifier: GPL-2.0
//! Records, as the module checks them. A panic would take the host down.
#![no_main]

use pmig_core::aio;
use pmig_core::inet;
use pmig_core::ring;
use pmig_core::seccomp;
use pmig_core::segment;
use pmig_core::trace;
use pmig_core::validate;
use pmig_core::xstate;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::seccomp::Instruction;
use zerocopy::FromBytes;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| check(bytes));

/// Calls `check` if the record is of the kind that it takes.
fn with<T: Payload, R>(record: &Record<'_>, check: impl FnOnce(&T, &[u8]) -> R) {
    if let Ok((fixed, tail)) = record.parse() {
        check(fixed, tail);
    }
}

fn check(bytes: &[u8]) {
    let known = |_| true;
    let layout = |number: u32| match number {
        2 => 576..832,
        9 => 2688..2696,
        _ => 0..0,
    };
    let (mut socket, mut totals) = (None, seccomp::Totals::default());
    for record in Reader::new(bytes).map_while(Result::ok) {
        let record = &record;
        with(record, |one, _| validate::thread(one, known));
        with(record, |one, _| validate::thread_usage(one, known));
        with(record, |one, _| validate::dispatch(one, known));
        with(record, |one, _| validate::ended(one, known));
        with(record, |one, _| validate::pending(one, known));
        with(record, |one, _| segment::check(one, known));
        with(record, |one, _| trace::check(one, known));
        with(record, |one, _| validate::map_base(one));
        with(record, |one, _| validate::end_status(one));
        with(record, |one, _| validate::job_stop(one));
        with(record, |one, _| validate::deadline(one));
        with(record, |one, _| validate::process_usage(one));
        with(record, |one, _| validate::cpu_timer(one));
        with(record, |one, _| validate::cpu_interval_timer(one));
        with(record, |one, _| aio::context(one));
        with(record, |one, _| inet::datagram(one));
        with(record, |one, _| ring::ring(one));
        with(record, |one, _| ring::handle(one));
        with(record, |one, _| ring::credentials(one));
        with(record, aio::events);
        with(record, ring::data);
        with(record, ring::group);
        with(record, |one, _| validate::restart(one, 1024, known));
        with(record, |one, _| socket = Some(*one));
        with(record, |one, _| {
            socket.map(|socket| inet::connection(&socket, one))
        });
        with(record, |one, tail| {
            validate::registers(one, tail, known).ok()?;
            xstate::unpack(tail, layout, &mut [0; 2696])
        });
        with(record, |one, tail| {
            let mut program = <[Instruction]>::ref_from_bytes(tail).ok()?.to_vec();
            seccomp::filter(one, &program, &mut totals).ok()?;
            seccomp::always_allows(&program, 0, 0xc000_003e);
            seccomp::translate(&mut program).ok()
        });
    }
}
