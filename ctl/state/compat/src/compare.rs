// SPDX-License-Identifier: GPL-2.0
//! Checks that two hosts are compatible for migration.

use crate::facts::HostFacts;
use pmig_core::obstacle::destination as between;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_wire::thread::RestartKind;

/// Wall clock skew above which leases and certificates are at risk, in nanoseconds. The hosts read their clocks at different times.
const CLOCK_SKEW: u64 = 60_000_000_000;

/// Returns the obstacles between the two hosts that apply to any process.
///
/// The clock comparison is meaningful only if both sides collected their facts at about the same time.
pub fn compare(source: &HostFacts, destination: &HostFacts) -> Vec<Found> {
    let mut found = Vec::new();
    if same_host(source, destination) {
        found.push(Found::process(&selection::SAME_HOST));
    }
    let mut equal = |obstacle: &'static Obstacle, here: &str, there: &str| {
        if here != there {
            found.push(Found::new(obstacle, format!("{here} here, {there} there")));
        }
    };
    equal(
        &between::ABI_VERSION,
        &source.abi.to_string(),
        &destination.abi.to_string(),
    );
    equal(
        &between::MODULE_VERSION,
        or_none(&source.module_version),
        or_none(&destination.module_version),
    );
    let negotiate = source.kernel_features.is_some() && destination.kernel_features.is_some();
    if !negotiate && series(&source.release) != series(&destination.release) {
        equal(
            &between::KERNEL_RELEASE,
            &source.release,
            &destination.release,
        );
    } else if source.release != destination.release {
        equal(
            &between::KERNEL_BUILD,
            &source.release,
            &destination.release,
        );
    } else {
        equal(
            &between::KERNEL_BUILD,
            &source.build_id,
            &destination.build_id,
        );
    }
    // Programs hold the addresses of vDSO functions, and a thread may be executing one.
    if !source.has_vdso_of(destination) {
        let obstacle = match source.redirects_vdso && destination.redirects_vdso {
            true => &between::VDSO_REDIRECTED,
            false => &between::VDSO,
        };
        equal(obstacle, short(&source.vdso), short(&destination.vdso));
    }
    equal(
        &between::PAGE_SIZE,
        &source.page_size.to_string(),
        &destination.page_size.to_string(),
    );
    let missing = source.features_missing_on(destination);
    if !missing.is_empty() {
        found.push(Found::new(&between::KERNEL_OLDER, missing.join(", ")));
    }
    cpu(source, destination, &mut found);
    if !has_probed_all(destination) && !destination.module_version.is_empty() {
        found.push(Found::new(
            &between::HARVEST_MISSING,
            "the destination's module",
        ));
    }
    let skew = source.clocks.realtime.abs_diff(destination.clocks.realtime);
    if skew > CLOCK_SKEW {
        found.push(Found::new(
            &between::CLOCK_SKEW,
            format!("{} s", skew / 1_000_000_000),
        ));
    }
    found
}

/// Returns the major and minor version of a kernel release.
fn series(release: &str) -> Vec<&str> {
    release.split(['.', '+', '-']).take(2).collect()
}

/// Two agents on one kernel count as two hosts if their network or PID namespaces differ.
fn same_host(source: &HostFacts, destination: &HostFacts) -> bool {
    let (here, there) = (source.namespaces, destination.namespaces);
    source.boot_id == destination.boot_id && here.net == there.net && here.pid == there.pid
}

fn cpu(source: &HostFacts, destination: &HostFacts, found: &mut Vec<Found>) {
    let (here, there) = (&source.cpu, &destination.cpu);
    let missing = here.missing_on(there);
    if !missing.is_empty() {
        found.push(Found::new(&between::CPU_OLDER, missing.join(", ")));
    }
}

fn has_probed_all(host: &HostFacts) -> bool {
    RestartKind::ALL
        .into_iter()
        .filter(|kind| *kind != RestartKind::None)
        .all(|kind| host.harvested & (1 << kind as u32) != 0)
}

fn or_none(text: &str) -> &str {
    if text.is_empty() {
        "none"
    } else {
        text
    }
}

/// Abbreviates a hash for display.
fn short(hash: &str) -> &str {
    or_none(hash.get(..16).unwrap_or(hash))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cpu::CpuFacts;

    fn host(name: &str) -> HostFacts {
        HostFacts {
            hostname: name.into(),
            release: "7.3.4".into(),
            build_id: "aa".into(),
            vdso: "0123456789abcdef0123".into(),
            page_size: 4096,
            abi: 1,
            module_version: "0.1.0".into(),
            module_release: "7.3.4".into(),
            harvested: u32::MAX,
            boot_id: name.into(),
            cpu: CpuFacts {
                vendor: "V".into(),
                model: "M".into(),
                features: ["sse2", "avx"].map(String::from).into(),
                xcr0: 7,
                xstate_size: 832,
                offsets: [(2, 576)].into(),
            },
            ..HostFacts::default()
        }
    }

    fn codes(change: impl FnOnce(&mut HostFacts)) -> Vec<&'static str> {
        let mut destination = host("b");
        change(&mut destination);
        compare(&host("a"), &destination)
            .iter()
            .map(|found| found.obstacle.code)
            .collect()
    }

    #[test]
    fn equal_hosts_have_no_obstacle() {
        assert_eq!(codes(|_| {}), [""; 0]);
    }

    #[test]
    fn each_difference_has_its_code() {
        assert_eq!(codes(|host| host.boot_id = "a".into()), ["same-host"]);
        assert_eq!(codes(|host| host.abi = 2), ["abi-version"]);
        assert_eq!(
            codes(|host| host.module_version = "2".into()),
            ["module-version"]
        );
        assert_eq!(
            codes(|host| host.release = "7.4.4".into()),
            ["kernel-release"]
        );
        assert_eq!(codes(|host| host.build_id = "bb".into()), ["kernel-build"]);
        assert_eq!(codes(|host| host.vdso = "ff".into()), ["vdso"]);
        assert_eq!(codes(|host| host.page_size = 65536), ["page-size"]);
        assert_eq!(codes(|host| host.cpu.model = "N".into()), [""; 0]);
        assert_eq!(codes(|host| host.harvested = 0), ["restart-unknown"]);
        assert_eq!(codes(|host| host.clocks.realtime = 50_000_000_000), [""; 0]);
        assert_eq!(
            codes(|host| host.clocks.realtime = 70_000_000_000),
            ["clock-skew"]
        );
    }

    #[test]
    fn an_update_of_the_kernel_is_no_obstacle_unless_the_code_of_its_vdso_differs() {
        let source = HostFacts {
            vdso_code: "cc".into(),
            ..host("a")
        };
        let found = |code: &str| -> Vec<_> {
            let updated = HostFacts {
                release: "7.3.8+deb13".into(),
                vdso: "ff".into(),
                vdso_code: code.into(),
                ..host("b")
            };
            let all = compare(&source, &updated);
            all.iter()
                .map(|one| (one.obstacle.code, one.refuses()))
                .collect()
        };
        assert_eq!(found("cc"), [("kernel-build", false)]);
        for code in ["dd", ""] {
            assert_eq!(found(code), [("kernel-build", false), ("vdso", true)]);
        }
    }

    #[test]
    fn the_destination_may_have_more_cpu_features() {
        assert_eq!(
            codes(|host| host.cpu.features.extend(["avx512f".to_owned()])),
            [""; 0]
        );
        assert_eq!(
            codes(|host| host.cpu.features.retain(|name| name != "avx")),
            ["cpu-older"]
        );
    }

    #[test]
    fn two_namespaces_of_one_kernel_are_two_hosts() {
        let apart = |host: &mut HostFacts| {
            host.boot_id = "a".into();
            host.namespaces.net = 1;
        };
        assert_eq!(codes(apart), [""; 0]);
    }

    #[test]
    fn all_differences_are_reported_at_once() {
        let found = codes(|host| {
            host.abi = 9;
            host.vdso.clear();
            host.cpu.features.clear();
        });
        assert_eq!(found, ["abi-version", "vdso", "cpu-older"]);
    }
}
