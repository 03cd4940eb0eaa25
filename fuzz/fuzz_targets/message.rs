// SPDX-License-Identifier: GPL-2.0
//! Messages of peers and of users. The input is taken for a whole one, and for the body of each kind, which no checksum guards then.
#![no_main]

use pmig_agent::api;
use pmig_compat::compare;
use pmig_compat::facts::HostFacts;
use pmig_net::trust::join;
use pmig_proto::Body;
use pmig_proto::Frame;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| check(bytes));

fn check(bytes: &[u8]) {
    let _ = Frame::read(&mut &*bytes);
    if let Some(Ok(facts)) =
        body::<pmig_proto::Hello>(bytes).map(|hello| HostFacts::from_bytes(&hello.facts))
    {
        compare::compare(&facts, &HostFacts::default());
    }
    body::<pmig_proto::Abort>(bytes);
    body::<pmig_core::commit::Answer>(bytes);
    body::<pmig_proto::Accounts>(bytes);
    body::<pmig_proto::Capture>(bytes);
    body::<pmig_proto::DataStaged>(bytes);
    body::<pmig_proto::Precopied>(bytes);
    body::<pmig_proto::Obstacles>(bytes);
    body::<pmig_proto::Offer>(bytes);
    body::<pmig_proto::PagesSent>(bytes);
    body::<pmig_proto::Prepare>(bytes);
    body::<pmig_proto::Prepared>(bytes);
    body::<pmig_proto::Query>(bytes);
    body::<pmig_proto::Ready>(bytes);
    body::<api::Reply>(bytes);
    body::<api::Request>(bytes);
    body::<pmig_proto::Running>(bytes);
    body::<pmig_proto::TimeReply>(bytes);
    body::<pmig_proto::Wanted>(bytes);
    body::<pmig_proto::Welcome>(bytes);
    body::<join::JoinReply>(bytes);
    body::<join::JoinRequest>(bytes);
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
