// SPDX-License-Identifier: GPL-2.0
//! Every setting of `pmig.toml`.

use crate::golden;
use pmig_agent::config::ConfigFile;
use pmig_proto::Target;

#[test]
fn every_setting_is_read() {
    let config = ConfigFile::new(&golden::path("pmig.toml")).read();
    let config = config.expect("read");
    assert_eq!(config.nodes, ["node2", "node3:7001"]);
    let (target, addresses) = config.addresses().next().expect("addresses");
    assert_eq!(target, &Target::Unit("web.service".into()));
    assert_eq!(format!("{addresses:?}"), "[192.0.2.1, 2001:db8::1]");
    assert!(config.lets("alice", &[], "node2"));
    assert!(!config.lets("alice", &[], "node3"));
    assert!(config.lets("bob", &["batch"], "node3"));
    assert!(config.lets("bob", &[], "node4"));
    let peer = config.peer("node2");
    assert_eq!(peer.users, Some(vec!["alice".into()]));
    assert_eq!(peer.max_memory.map(|size| size.as_u64()), Some(16 << 30));
    assert_eq!((peer.max_processes, peer.max_threads), (Some(11), Some(12)));
    assert_eq!(
        (peer.max_at_once, peer.max_per_minute),
        (Some(13), Some(14))
    );
    let other = config.peer("node3").max_memory;
    assert_eq!(other.map(|size| size.as_u64()), Some(4096));
}
