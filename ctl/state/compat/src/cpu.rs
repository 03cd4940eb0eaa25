// SPDX-License-Identifier: GPL-2.0
//! The CPU features and XSAVE layout that user space sees.

use crate::arch::SigframeArea;
use pmig_core::validate::XSTATE_MINIMUM;
use pmig_sys::process;
use pmig_sys::procfs::system;
use raw_cpuid::cpuid;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::BTreeSet;

/// XSAVE components, as bits of XCR0.
pub(crate) const PKRU: u64 = 1 << 9;
pub(crate) const TILE_DATA: u64 = 1 << 18;

/// CPU properties that a program can query once and then rely on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuFacts {
    /// CPUID vendor string.
    pub vendor: String,
    /// CPUID model name.
    pub model: String,
    /// Features usable from user space, named as in `/proc/cpuinfo`.
    pub features: BTreeSet<String>,
    /// XCR0: the enabled XSAVE components.
    pub xcr0: u64,
    /// Size in bytes of the XSAVE area for the enabled components.
    pub xstate_size: u32,
    /// Offset of each extended XSAVE component, by component number. Version 0.1 does not send it.
    pub offsets: BTreeMap<u32, u32>,
}

impl CpuFacts {
    /// Reads the facts of this host's CPU. `cpuinfo` is the content of `/proc/cpuinfo`.
    pub fn read(cpuinfo: &str) -> Self {
        let xcr0 = process::enabled_xsave_components();
        let components = (2..u64::BITS).filter(|number| xcr0 >> number & 1 != 0);
        Self {
            vendor: system::cpuinfo_values(cpuinfo, "vendor_id")
                .next()
                .unwrap_or_default()
                .to_owned(),
            model: system::cpuinfo_values(cpuinfo, "model name")
                .next()
                .unwrap_or_default()
                .to_owned(),
            features: features(cpuinfo),
            xcr0,
            xstate_size: cpuid!(0xd, 0).ebx,
            offsets: components
                .map(|number| (number, cpuid!(0xd, number).ebx))
                .collect(),
        }
    }

    /// Returns the flags of this CPU that a program can depend on, and that `other` lacks.
    pub fn missing_on<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let missing = self.features.difference(&other.features);
        let missing = missing.map(String::as_str);
        missing.filter(|flag| !HARMLESS.contains(flag)).collect()
    }

    /// Returns whether any process of this CPU can go on unchanged on `other`.
    pub(crate) fn fits(&self, other: &Self) -> bool {
        self.missing_on(other).is_empty() && self.has_layout_of(other)
    }

    /// Returns whether the two CPUs have the same XSAVE layout.
    pub(crate) fn has_layout_of(&self, other: &Self) -> bool {
        (self.xcr0, self.xstate_size) == (other.xcr0, other.xstate_size)
            && (other.offsets.is_empty() || self.is_prefix_of(other))
    }

    /// Returns whether `other` has all XSAVE components of this CPU, at the same offsets.
    pub(crate) fn is_prefix_of(&self, other: &Self) -> bool {
        self.has_offsets_of(other, u64::MAX)
    }

    /// Like [`Self::is_prefix_of`], for some `components`.
    pub(crate) fn has_offsets_of(&self, other: &Self, components: u64) -> bool {
        self.components(components)
            .all(|(number, offset)| other.offsets.get(&number) == Some(&offset))
    }

    /// Returns the size of a standard-format area with these `components`.
    pub(crate) fn area_size(&self, components: u64) -> u64 {
        // Only their offsets depend on the CPU (Intel SDM, volume 1, 13.5).
        let end = |(number, offset): (u32, u32)| match number {
            2 => u64::from(offset) + 256,
            3..=5 | 17 => u64::from(offset) + 64,
            6 => u64::from(offset) + 512,
            7 => u64::from(offset) + 1024,
            9 => u64::from(offset) + 8,
            19 => u64::from(offset) + 128,
            _ => self.xstate_size.into(),
        };
        let ends = self.components(components).map(end);
        ends.fold(XSTATE_MINIMUM as u64, u64::max)
    }

    /// Returns whether saving these `components` can write more on `other`, in the standard or the compacted format.
    pub(crate) fn saves_more_on(&self, other: &Self, components: u64) -> bool {
        // Version 0.1 sends no offsets, and then only a new component is known to need room.
        let has_moved_up =
            !self.offsets.is_empty() && other.area_size(components) > self.area_size(components);
        other.xcr0 & !self.xcr0 & components != 0 || has_moved_up
    }

    /// Returns what a signal frame holds, until the thread uses AMX.
    pub(crate) fn sigframe_area(&self) -> SigframeArea {
        SigframeArea {
            components: self.xcr0 & !TILE_DATA,
            size: self.area_size(!TILE_DATA),
        }
    }

    /// Returns the numbers and offsets of the extended components in `mask`.
    fn components(&self, mask: u64) -> impl Iterator<Item = (u32, u32)> + '_ {
        let all = self
            .offsets
            .iter()
            .map(|(number, offset)| (*number, *offset));
        all.filter(move |(number, _)| mask.checked_shr(*number).is_some_and(|rest| rest & 1 != 0))
    }
}

/// Flags on which no program depends.
const HARMLESS: &[&str] = &[
    // Only speed.
    "erms",
    "fsrm",
    // Other CPUs execute these instructions as no-ops.
    "hle",
    "mpx",
    "ibt",
    "user_shstk",
    "cldemote",
    "3dnowprefetch",
    // A subset of SSE.
    "mmxext",
    // Enabled in EFER, for the kernel's own FXSAVE.
    "fxsr_opt",
    // Enabled by a bit of MXCSR. The restore of a thread that has set it fails.
    "misalignsse",
    // SYSENTER, which 64-bit programs do not use.
    "sep",
];

/// Returns the features common to all CPUs of the host, except [`KERNEL_ONLY`].
fn features(cpuinfo: &str) -> BTreeSet<String> {
    let mut common: Option<BTreeSet<&str>> = None;
    for value in system::cpuinfo_values(cpuinfo, "flags") {
        let own: BTreeSet<&str> = value.split_ascii_whitespace().collect();
        common = Some(match common {
            Some(common) => common.intersection(&own).copied().collect(),
            None => own,
        });
    }
    common
        .unwrap_or_default()
        .into_iter()
        .filter(|feature| !KERNEL_ONLY.contains(feature))
        .map(str::to_owned)
        .collect()
}

/// `/proc/cpuinfo` flags that do not affect user space: privileged features, synthetic flags and properties of the
/// host. Whether another flag counts depends on the code of a process.
const KERNEL_ONLY: &[&str] = &[
    // Basic privileged features.
    "vme",
    "de",
    "pse",
    "msr",
    "pae",
    "mce",
    "apic",
    "mtrr",
    "pge",
    "mca",
    "pat",
    "pse36",
    "pn",
    "dts",
    "acpi",
    "ss",
    "ht",
    "tm",
    "pbe",
    "mp",
    "nx",
    "pdpe1gb",
    // Synthetic, timekeeping and topology flags.
    "constant_tsc",
    "art",
    "arch_perfmon",
    "pebs",
    "bts",
    "rep_good",
    "amd_lbr_v2",
    "acc_power",
    "nopl",
    "xtopology",
    "tsc_reliable",
    "nonstop_tsc",
    "cpuid",
    "extd_apicid",
    "amd_dcm",
    "aperfmperf",
    "rapl",
    "nonstop_tsc_s3",
    "tsc_known_freq",
    "hypervisor",
    // Debugging, virtualization, power, machine checks, interrupts.
    "dtes64",
    "monitor",
    "ds_cpl",
    "vmx",
    "smx",
    "est",
    "tm2",
    "cid",
    "sdbg",
    "xtpr",
    "pdcm",
    "pcid",
    "dca",
    "x2apic",
    "tsc_deadline_timer",
    "cmp_legacy",
    "svm",
    "extapic",
    "cr8_legacy",
    "osvw",
    "ibs",
    "skinit",
    "wdt",
    "tce",
    "nodeid_msr",
    "topoext",
    "perfctr_core",
    "perfctr_nb",
    "bpext",
    "ptsc",
    "perfctr_llc",
    "tsc_adjust",
    "cqm",
    "rdt_a",
    "intel_pt",
    "smep",
    "smap",
    "invpcid",
    "xsaves",
    "umip",
    "la57",
    "tme",
    "sgx",
    "sgx_lc",
    "bus_lock_detect",
    "lass",
    "fred",
    "irperf",
    "wbnoinvd",
    "amd_ppin",
    "cppc",
    "brs",
    "lam",
    "pconfig",
    "arch_lbr",
    "ring3mwait",
    "cpuid_fault",
    "cpb",
    "epb",
    "cat_l3",
    "cat_l2",
    "cdp_l3",
    "cdp_l2",
    "tdx_host_platform",
    "hw_pstate",
    "proc_feedback",
    "intel_ppin",
    "mba",
    "perfmon_v2",
    "tpr_shadow",
    "flexpriority",
    "ept",
    "vpid",
    "vmmcall",
    "ept_ad",
    "tdx_guest",
    "cqm_llc",
    "cqm_occup_llc",
    "cqm_mbm_total",
    "cqm_mbm_local",
    "split_lock_detect",
    "dtherm",
    "ida",
    "arat",
    "pln",
    "pts",
    "hwp",
    "hwp_notify",
    "hwp_act_window",
    "hwp_epp",
    "hwp_pkg_req",
    "hfi",
    "npt",
    "lbrv",
    "svm_lock",
    "nrip_save",
    "tsc_scale",
    "vmcb_clean",
    "flushbyasid",
    "decodeassists",
    "pausefilter",
    "pfthreshold",
    "avic",
    "v_vmsave_vmload",
    "vgif",
    "x2avic",
    "v_spec_ctrl",
    "vnmi",
    "overflow_recov",
    "succor",
    "smca",
    "sme",
    "sev",
    "sev_es",
    "sev_snp",
    "debug_swap",
    "svsm",
    "amd_lbr_pmc_freeze",
    "xsaveerptr",
    // Mitigations.
    "pti",
    "ssbd",
    "ibrs",
    "ibpb",
    "stibp",
    "ibrs_enhanced",
    "virt_ssbd",
    "md_clear",
    "flush_l1d",
    "arch_capabilities",
    "spec_ctrl",
    "core_capabilities",
    "intel_stibp",
    "rtm_always_abort",
    "hybrid_cpu",
];

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_CPUS: &str = "\
processor\t: 0
vendor_id\t: GenuineIntel
model name\t: A CPU
flags\t\t: fpu sse2 avx2 vmx hypervisor shiny_new

processor\t: 1
vendor_id\t: GenuineIntel
model name\t: A CPU
flags\t\t: fpu sse2 vmx hypervisor shiny_new
";

    #[test]
    fn features_are_those_of_all_cpus_that_programs_see() {
        let facts = CpuFacts::read(TWO_CPUS);
        let features: Vec<_> = facts.features.iter().map(String::as_str).collect();
        assert_eq!(features, ["fpu", "shiny_new", "sse2"]);
        assert_eq!(facts.vendor, "GenuineIntel");
        assert_eq!(facts.model, "A CPU");
    }

    #[test]
    fn no_kernel_only_flag_is_listed_twice() {
        let set: BTreeSet<_> = KERNEL_ONLY.iter().collect();
        assert_eq!(set.len(), KERNEL_ONLY.len());
    }
}
