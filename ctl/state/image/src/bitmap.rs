// SPDX-License-Identifier: GPL-2.0
//! Bitmaps of CPUs and NUMA nodes.

/// Formats a bitmap as a list such as `0,2-5`.
pub fn list_of(set: &[u8]) -> String {
    let has = |cpu: usize| {
        set.get(cpu / 8)
            .is_some_and(|byte| byte >> (cpu % 8) & 1 != 0)
    };
    let mut parts = Vec::new();
    let mut cpu = 0;
    while cpu < set.len() * 8 {
        let start = cpu;
        while has(cpu) {
            cpu += 1;
        }
        match cpu - start {
            0 => cpu += 1,
            1 => parts.push(start.to_string()),
            _ => parts.push(format!("{start}-{}", cpu - 1)),
        }
    }
    parts.join(",")
}
