// SPDX-License-Identifier: GPL-2.0
//! Messages of peers and of users. The input is taken for a whole one, and for the body of each kind, which no checksum guards then.
#![no_main]

use pmig_ctl::host;
use pmig_ctl::host::HostFacts;
use pmig_ctl::proto;
use pmig_ctl::proto::Body;
use pmig_ctl::proto::Frame;
use pmig_ctl::trust;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| check(bytes));

fn check(bytes: &[u8]) {
    let _ = Frame::read(&mut &*bytes);
    if let Some(Ok(facts)) =
        body::<proto::Hello>(bytes).map(|hello| HostFacts::from_bytes(&hello.facts))
    {
        host::compare(&facts, &HostFacts::default());
    }
    body::<proto::Abort>(bytes);
    body::<proto::Answer>(bytes);
    body::<proto::Capture>(bytes);
    body::<proto::Obstacles>(bytes);
    body::<proto::Offer>(bytes);
    body::<proto::PagesSent>(bytes);
    body::<proto::Prepare>(bytes);
    body::<proto::Prepared>(bytes);
    body::<proto::Query>(bytes);
    body::<proto::Ready>(bytes);
    body::<proto::Reply>(bytes);
    body::<proto::Request>(bytes);
    body::<proto::Running>(bytes);
    body::<proto::TimeReply>(bytes);
    body::<proto::Wanted>(bytes);
    body::<proto::Welcome>(bytes);
    body::<trust::JoinReply>(bytes);
    body::<trust::JoinRequest>(bytes);
}

fn body<T: Body + PartialEq>(bytes: &[u8]) -> Option<T> {
    let frame = Frame {
        kind: T::KIND,
        body: bytes.to_vec(),
    };
    let value: T = frame.parse().ok()?;
    let again = Frame::of(&value).and_then(|frame| frame.parse::<T>());
    assert!(
        again.is_ok_and(|again| again == value),
        "{:?} has changed",
        T::KIND
    );
    Some(value)
}
