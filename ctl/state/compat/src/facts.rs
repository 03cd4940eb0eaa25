// SPDX-License-Identifier: GPL-2.0
//! Collects the facts about a host that agents exchange to check compatibility.

use crate::cpu::CpuFacts;
use crate::elf;
use crate::kernel_features;
use crate::limits::HostLimits;
use crate::read::read;
use crate::read::HostError;
use crate::vdso_code::Code;
use nix::time::clock_gettime;
use nix::time::ClockId;
use pmig_host::namespaces::HostNamespaces;
use pmig_sys::kernel::ModuleInfo;
use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_sys::procfs::system;
use serde::Deserialize;
use serde::Serialize;
use sha2::Digest;
use sha2::Sha256;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// A snapshot of a host's clocks, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostClocks {
    /// `CLOCK_REALTIME`
    pub realtime: i64,
    /// `CLOCK_MONOTONIC`
    pub monotonic: i64,
    /// `CLOCK_BOOTTIME`
    pub boottime: i64,
}

impl HostClocks {
    /// Reads the clocks.
    pub fn now() -> Result<Self, HostError> {
        let read = |clock| {
            clock_gettime(clock)
                .map(|time| {
                    time.tv_sec()
                        .saturating_mul(1_000_000_000)
                        .saturating_add(time.tv_nsec())
                })
                .map_err(|source| HostError::Call {
                    call: "clock_gettime",
                    source,
                })
        };
        Ok(Self {
            realtime: read(ClockId::CLOCK_REALTIME)?,
            monotonic: read(ClockId::CLOCK_MONOTONIC)?,
            boottime: read(ClockId::CLOCK_BOOTTIME)?,
        })
    }
}

/// The facts that decide whether two hosts are compatible. Agents exchange them as JSON, and checkpoints store them
/// so.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFacts {
    /// Hostname.
    pub hostname: String,
    /// As `uname -r`.
    pub release: String,
    /// Build ID of the kernel, in hexadecimal.
    pub build_id: String,
    /// SHA-256 of the vDSO, in hexadecimal; empty without a vDSO.
    pub vdso: String,
    /// SHA-256 of the vDSO without its notes, which name the release and the build (arch/x86/entry/vdso/common/note.S).
    /// Empty if unknown.
    pub vdso_code: String,
    /// Page size in bytes.
    pub page_size: u64,
    /// [`pmig_wire::ABI_VERSION`] of pmigctl.
    pub abi: u32,
    /// Version of the module; empty while it is not loaded.
    pub module_version: String,
    /// Kernel release that the module was built for; empty while it is not loaded.
    pub module_release: String,
    /// One bit for each kind of restart block that the module has probed.
    pub harvested: u32,
    /// The CPU.
    pub cpu: CpuFacts,
    /// Changes with every boot.
    pub boot_id: String,
    /// The clocks when the facts were collected.
    pub clocks: HostClocks,
    /// The host's namespaces.
    pub namespaces: HostNamespaces,
    /// Limits that apply to every process.
    pub limits: HostLimits,
    /// Whether its vDSO can be redirected to another, and the reverse.
    pub redirects_vdso: bool,
    /// The optional features of the kernel; `None` in a checkpoint that is restored only within its series.
    pub kernel_features: Option<BTreeSet<String>>,
}

impl HostFacts {
    /// Collects the facts about this host, and about its module if it is loaded.
    pub fn collect(module: Option<&ModuleInfo>) -> Result<Self, HostError> {
        let hostname = nix::unistd::gethostname().map_err(|errno| HostError::Read {
            path: "the host name".into(),
            source: errno.into(),
        })?;
        Ok(Self {
            hostname: hostname.to_string_lossy().into_owned(),
            module_version: module
                .map(|module| module.version.clone())
                .unwrap_or_default(),
            module_release: module
                .map(|module| module.release.clone())
                .unwrap_or_default(),
            harvested: module.map_or(0, |module| module.harvested),
            clocks: HostClocks::now()?,
            limits: HostLimits::read(),
            ..Self::lasting()?.clone()
        })
    }

    /// Returns the facts that cannot change while this program runs. They are collected once.
    pub fn lasting() -> Result<&'static Self, HostError> {
        static LASTING: OnceLock<HostFacts> = OnceLock::new();
        if let Some(known) = LASTING.get() {
            return Ok(known);
        }
        let vdso = vdso()?;
        let digest = |bytes: &[u8]| hex(&Sha256::digest(bytes));
        let unread = |what: &str| {
            let path = what.to_owned();
            |source| HostError::Read { path, source }
        };
        let found = Self {
            release: read(&procfs::path::sysctl("kernel/osrelease"))?,
            build_id: build_id()?,
            vdso: vdso.as_deref().map(digest).unwrap_or_default(),
            vdso_code: vdso
                .and_then(|bytes| elf::without_notes(&bytes))
                .map_or_else(String::new, |bytes| digest(&bytes)),
            page_size: page_size()?,
            abi: pmig_wire::ABI_VERSION,
            cpu: CpuFacts::read(&read(system::CPUINFO)?),
            boot_id: read(&procfs::path::sysctl("kernel/random/boot_id"))?,
            namespaces: HostNamespaces::own(),
            redirects_vdso: Code::own().map_err(unread("the vDSO"))?.is_some(),
            kernel_features: Some(
                kernel_features::probe().map_err(unread("the kernel's features"))?,
            ),
            ..Self::default()
        };
        Ok(LASTING.get_or_init(|| found))
    }

    /// Returns whether a process can keep its vDSO between the two hosts.
    pub fn has_vdso_of(&self, other: &Self) -> bool {
        self.vdso == other.vdso || (!self.vdso_code.is_empty() && self.vdso_code == other.vdso_code)
    }

    /// Returns the features of this kernel that the other is known to lack.
    pub(crate) fn features_missing_on<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let both = self.kernel_features.iter().zip(&other.kernel_features);
        both.flat_map(|(own, other)| own.difference(other))
            .map(String::as_str)
            .collect()
    }

    /// Encodes the facts for a peer.
    pub fn to_bytes(&self) -> Result<Vec<u8>, HostError> {
        serde_json::to_vec(self).map_err(HostError::Encoding)
    }

    /// Decodes a peer's facts. Unknown fields are skipped; missing fields are empty and so differ from those of any
    /// real host.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, HostError> {
        serde_json::from_slice(bytes).map_err(HostError::Encoding)
    }
}

fn page_size() -> Result<u64, HostError> {
    match nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE) {
        Ok(Some(size)) => Ok(u64::try_from(size).unwrap_or(0)),
        Ok(None) => Ok(0),
        Err(source) => Err(HostError::Call {
            call: "sysconf",
            source,
        }),
    }
}

const NOTES: &str = "/sys/kernel/notes";

fn build_id() -> Result<String, HostError> {
    let notes = procfs::read(NOTES).map_err(|source| HostError::Read {
        path: NOTES.to_owned(),
        source,
    })?;
    elf::build_id(&notes, 4)
        .map(|id| hex(&id))
        .ok_or(HostError::Format {
            path: NOTES.to_owned(),
            what: "build id",
        })
}

fn vdso() -> Result<Option<Vec<u8>>, HostError> {
    let maps = read(&procfs::path::of(SELF, "maps"))?;
    let Some((start, end)) = vdso_range(&maps) else {
        return Ok(None);
    };
    let path = &procfs::path::mem(SELF);
    let error = |source| HostError::Read {
        path: path.to_owned(),
        source,
    };
    let mut bytes = vec![0; usize::try_from(end - start).unwrap_or(0)];
    File::open(path)
        .and_then(|file| file.read_exact_at(&mut bytes, start))
        .map_err(error)?;
    Ok(Some(bytes))
}

fn vdso_range(maps: &str) -> Option<(u64, u64)> {
    let vdso = procfs::maps::parse(maps).find(|one| one.name == "[vdso]")?;
    let (start, end) = (vdso.range.start, vdso.range.end);
    // The limit is far above the size of any vDSO.
    (start < end && end - start <= 1 << 20).then_some((start, end))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_host_has_facts() {
        let facts = HostFacts::collect(None).expect("a Linux host");
        assert_eq!(facts.page_size, 4096);
        assert!(!facts.release.is_empty());
        assert!(facts.cpu.features.contains("sse2"));
        assert!(facts.clocks.boottime >= facts.clocks.monotonic);
        let bytes = facts.to_bytes().expect("serializable");
        assert_eq!(HostFacts::from_bytes(&bytes).expect("the same"), facts);
    }

    #[test]
    fn facts_of_other_versions_are_read() {
        let facts = HostFacts::from_bytes(br#"{"release": "7.3.4", "from_the_future": [1]}"#)
            .expect("readable");
        assert_eq!(facts.release, "7.3.4");
        assert_eq!(facts.abi, 0);
        assert!(HostFacts::from_bytes(b"{").is_err());
    }

    #[test]
    fn vdso_range_is_parsed() {
        let maps = "400000-401000 r-xp 0 00:00 0\n7ffff7fc1000-7ffff7fc3000 r-xp 00000000 00:00 0                          [vdso]\n";
        assert_eq!(vdso_range(maps), Some((0x7fff_f7fc_1000, 0x7fff_f7fc_3000)));
        assert_eq!(vdso_range("400000-401000 r-xp 0 00:00 0\n"), None);
    }
}
