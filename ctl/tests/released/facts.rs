// SPDX-License-Identifier: GPL-2.0
//! The facts of a host, which checkpoints store as JSON. Every key is optional, so a renamed one would read as its default.

use crate::golden;
use pmig_compat::facts::HostFacts;

pub(crate) fn sample() -> HostFacts {
    let mut facts = HostFacts {
        hostname: "node2".into(),
        release: "7.3.4".into(),
        build_id: "build".into(),
        vdso: "vdso".into(),
        vdso_code: "code".into(),
        page_size: 4096,
        abi: 1001,
        module_version: "0.2.0".into(),
        module_release: "7.3.3".into(),
        harvested: 1002,
        boot_id: "boot".into(),
        ..HostFacts::default()
    };
    let cpu = &mut facts.cpu;
    (cpu.vendor, cpu.model) = ("vendor".into(), "model".into());
    (cpu.features, cpu.offsets) = (["avx2".into()].into(), [(2, 576)].into());
    (cpu.xcr0, cpu.xstate_size) = (7, 832);
    let clocks = &mut facts.clocks;
    (clocks.realtime, clocks.monotonic, clocks.boottime) = (11, 12, 13);
    let ns = &mut facts.namespaces;
    (ns.mnt, ns.uts, ns.ipc, ns.net) = (21, 22, 23, 24);
    (ns.pid, ns.user, ns.cgroup, ns.time) = (25, 26, 27, 28);
    facts.limits.mmap_min_addr = 8192;
    facts.limits.time_namespaces = !facts.limits.time_namespaces;
    facts
}

#[test]
fn host_facts_keep_their_keys() {
    let name = "messages/facts.json";
    let written = sample().to_bytes().expect("encoded");
    golden::assert_json(name, &serde_json::from_slice(&written).expect("JSON"), &[]);
    let read = HostFacts::from_bytes(golden::text(name).as_bytes());
    assert_eq!(read.expect("decoded"), sample());
}
