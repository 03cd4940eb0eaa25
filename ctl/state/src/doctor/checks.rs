// SPDX-License-Identifier: GPL-2.0
//! The checks of `pmigctl doctor`: the prerequisites of one host, and the compatibility of two.

use crate::doctor::module_file;
use nix::errno::Errno;
use nix::unistd::access;
use nix::unistd::AccessFlags;
use pmig_compat::compare::compare;
use pmig_compat::facts::HostFacts;
use pmig_compat::glibc;
use pmig_compat::read::read;
use pmig_host::found::Found;
use pmig_net::trust::Trust;
use pmig_net::trust::TrustError;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::kernel::KernelError;
use pmig_sys::kernel::ModuleInfo;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::path::SELF;
use pmig_sys::procfs::system;
use pmig_wire::thread::RestartKind;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The remedy where access is denied, which says nothing about what was to be checked.
const AS_ROOT: &str = "run pmigctl as root, outside containers";
/// The remedy for a module of another version. The packages do not always reload it.
const SAME_VERSION: &str =
    "install pmig.ko and pmigctl of the same version, then: rmmod pmig; modprobe pmig";

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckStatus {
    /// No problem.
    Ok,
    /// Migrations work, with a limitation.
    Warn,
    /// Migrations do not work.
    Fail,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// Stable name in kebab-case.
    pub name: String,
    /// The outcome.
    pub status: CheckStatus,
    /// What was found.
    pub detail: String,
    /// The remedy; empty if none is needed.
    pub hint: String,
}

impl Check {
    /// Creates one. The hint is only for one that is not `Ok`.
    pub fn new(name: &str, status: CheckStatus, detail: impl Into<String>, hint: &str) -> Self {
        let hint = if status == CheckStatus::Ok { "" } else { hint };
        Self {
            name: name.to_owned(),
            status,
            detail: detail.into(),
            hint: hint.to_owned(),
        }
    }

    fn of(name: &str, good: bool, detail: impl Into<String>, hint: &str) -> Self {
        let status = if good {
            CheckStatus::Ok
        } else {
            CheckStatus::Fail
        };
        Self::new(name, status, detail, hint)
    }
}

/// The configured paths that are checked.
#[derive(Clone, Debug)]
pub struct DoctorPaths<'a> {
    /// Socket of the agent.
    pub socket: &'a Path,
    /// Directory of the journal.
    pub state_directory: &'a Path,
    /// Directory of this node's TLS certificates.
    pub trust_directory: &'a Path,
}

/// Runs the checks of this host.
pub fn check_host(
    module: &Result<ModuleInfo, KernelError>,
    places: &DoctorPaths<'_>,
) -> Vec<Check> {
    let release = read(&procfs::path::sysctl("kernel/osrelease")).unwrap_or_default();
    let mut checks = vec![architecture(), capabilities(), proc_mount()];
    checks.extend(check_module(module, &release));
    if !matches!(module, Err(KernelError::NotLoaded)) {
        checks.extend(module_file::failed_build(&release).map(|(cause, hint)| {
            let detail = format!("the loaded module may be outdated; {cause}");
            Check::new("module-build", CheckStatus::Warn, detail, &hint)
        }));
    }
    checks.extend(audit("/sys/module/pmig/parameters/unaudited"));
    checks.extend(namespaces());
    checks.push(checkpoint_restore());
    checks.push(cgroups());
    checks.push(relay());
    checks.push(trust(places.trust_directory));
    checks.push(agent(places.socket));
    checks.push(journal(places.state_directory));
    checks
}

/// Warns if the module's build has found that an update of the kernel changes code that pmig relies on.
fn audit(parameter: &str) -> Option<Check> {
    let names = read(parameter).ok().filter(|names| !names.is_empty())?;
    let detail = format!("this kernel has changed since pmig was audited for it: {names}");
    Some(Check::new(
        "kernel-audit",
        CheckStatus::Warn,
        detail,
        "run pmigctl doctor --self-test, and upgrade pmig",
    ))
}

/// Checks cluster membership. Its absence is only a warning, because hosts can also connect over ssh.
fn trust(directory: &Path) -> Check {
    let trust = Trust::new(directory);
    let (status, detail, hint) = match trust.name().and_then(|name| trust.identity().map(|_| name))
    {
        Ok(name) => (
            CheckStatus::Ok,
            format!("this host is {name} in its cluster"),
            "",
        ),
        Err(TrustError::Missing) => (
            CheckStatus::Warn,
            "this host belongs to no cluster".to_owned(),
            "pmigctl trust init creates a cluster, pmigctl trust join joins one",
        ),
        Err(error) => {
            let hint = match &error {
                TrustError::File { source, .. } if source.kind() == ErrorKind::PermissionDenied => AS_ROOT,
                _ => "restore that file from a backup; or move the directory aside, and run pmigctl trust join",
            };
            (CheckStatus::Fail, error.to_string(), hint)
        }
    };
    Check::new("trust", status, detail, hint)
}

/// Checks the compatibility of two hosts.
pub fn check_peer(here: &HostFacts, there: &HostFacts) -> Vec<Check> {
    let found = compare(here, there);
    let status = |found: &Found| {
        if found.refuses() {
            CheckStatus::Fail
        } else {
            CheckStatus::Warn
        }
    };
    let mut checks: Vec<Check> = found
        .iter()
        .map(|found| {
            Check::new(
                found.obstacle.code,
                status(found),
                found.message.clone(),
                found.obstacle.hint,
            )
        })
        .collect();
    let named: BTreeSet<&str> = found.iter().map(|found| found.obstacle.code).collect();
    for (code, detail) in [
        ("abi-version", format!("both use version {}", here.abi)),
        (
            "module-version",
            format!("both have {}", here.module_version),
        ),
        ("kernel-release", "compatible series".to_owned()),
        ("kernel-build", format!("both run {}", here.release)),
        ("vdso", "the same code".to_owned()),
        ("page-size", format!("both have {} bytes", here.page_size)),
        (
            "cpu-older",
            "the peer has all user-space CPU features of this host".to_owned(),
        ),
        ("clock-skew", "the clocks agree".to_owned()),
    ] {
        // Builds of different series are not compared.
        let moot = code == "kernel-build" && named.contains("kernel-release")
            || code == "vdso" && named.contains("vdso-redirected");
        if !named.contains(code) && !moot {
            checks.push(Check::new(code, CheckStatus::Ok, detail, ""));
        }
    }
    let (own, other) = (&here.cpu, &there.cpu);
    checks.extend(cpu_baseline(
        &[own.missing_on(other), other.missing_on(own)].concat(),
    ));
    checks.sort_by_key(|check| std::cmp::Reverse(check.status));
    checks
}

/// Says how to start workloads for a cluster whose `hosts` have these CPU features, unless they agree.
pub fn check_cluster_cpus(hosts: &[&[String]]) -> Option<Check> {
    let all: BTreeSet<&String> = hosts.iter().copied().flatten().collect();
    let differs = |flag: &&String| !hosts.iter().all(|own| own.contains(flag));
    cpu_baseline(&Vec::from_iter(
        all.into_iter().filter(differs).map(String::as_str),
    ))
}

fn cpu_baseline(differing: &[&str]) -> Option<Check> {
    let hint = format!(
        "start workloads on a host that has none of these or, if all hosts have AVX2, with {}. Programs with vector code outside glibc need a common virtual CPU model",
        glibc::BASELINE
    );
    let detail = format!("only some hosts have {}", differing.join(", "));
    (!differing.is_empty()).then(|| Check::new("cpu-baseline", CheckStatus::Warn, detail, &hint))
}

/// Returns the failed check for an unreachable peer.
pub fn unreachable_peer(failure: &Failure) -> Check {
    let hint = match failure.code {
        FailureCode::UnknownHost => "check the name, or give an address",
        FailureCode::CannotConnect => {
            "run pmigctl doctor there: its agent must run, and opens its port only in a cluster; check the firewall too"
        }
        FailureCode::PermissionDenied => AS_ROOT,
        FailureCode::NotTrusted | FailureCode::NotEncrypted | FailureCode::CertificateMissing => {
            "have both hosts in one cluster (pmigctl trust --help), and both agents encrypt"
        }
        FailureCode::CertificateUnknown => "have both hosts in the same cluster, and check their clocks",
        FailureCode::CertificateRevoked => "find out why it was revoked before that host joins again",
        FailureCode::PeerVersion | FailureCode::ProtocolError => {
            "check that this is the port of an agent, and install the same version of pmig on both hosts"
        }
        _ => "run pmigctl doctor there, and see its agent's log",
    };
    Check::new("peer", CheckStatus::Fail, failure.message.clone(), hint)
}

fn architecture() -> Check {
    let name = std::env::consts::ARCH;
    Check::of(
        "architecture",
        name == "x86_64",
        name,
        "pmig supports only x86-64",
    )
}

/// The capabilities that the agent needs, with their numbers (include/uapi/linux/capability.h).
const CAPABILITIES: [(u32, &str); 10] = [
    (0, "chown"),
    (1, "dac_override"),
    (5, "kill"),
    (6, "setgid"),
    (7, "setuid"),
    (8, "setpcap"),
    (19, "sys_ptrace"),
    (21, "sys_admin"),
    (23, "sys_nice"),
    (24, "sys_resource"),
];

fn capabilities() -> Check {
    let (effective, _) = process::own_capabilities();
    let missing: Vec<&str> = CAPABILITIES
        .iter()
        .filter(|(number, _)| !pmig_core::has_capability(effective, *number))
        .map(|(_, name)| *name)
        .collect();
    let detail = if missing.is_empty() {
        "all present".to_owned()
    } else {
        format!("missing: {}", missing.join(", "))
    };
    Check::of("capabilities", missing.is_empty(), detail, AS_ROOT)
}

fn proc_mount() -> Check {
    let mounts = mountinfo::of("self").unwrap_or_default();
    let hides = |option: &String| option.starts_with("hidepid=");
    match mounts.iter().find(|one| one.point == b"/proc") {
        None => Check::new(
            "proc",
            CheckStatus::Fail,
            "/proc is not mounted",
            "mount -t proc proc /proc",
        ),
        Some(one)
            if one.file_system_options.iter().any(hides) && !nix::unistd::geteuid().is_root() =>
        {
            Check::new("proc", CheckStatus::Warn, "/proc hides processes", AS_ROOT)
        }
        Some(_) => Check::new("proc", CheckStatus::Ok, "mounted", ""),
    }
}

fn check_module(module: &Result<ModuleInfo, KernelError>, release: &str) -> Vec<Check> {
    let info = match module {
        Ok(info) => info,
        Err(error) => {
            let hint = match error {
                KernelError::NotLoaded => {
                    let (cause, hint) = module_file::why_not_loaded(release);
                    return vec![Check::new(
                        "module",
                        CheckStatus::Fail,
                        format!("{error}: {cause}"),
                        &hint,
                    )];
                }
                KernelError::Version { .. } => SAME_VERSION,
                KernelError::Refused {
                    errno: libc::EPERM | libc::EACCES,
                    ..
                } => AS_ROOT,
                _ => "see the kernel log",
            };
            return vec![Check::new(
                "module",
                CheckStatus::Fail,
                error.to_string(),
                hint,
            )];
        }
    };
    let tool = pmig_wire::ABI_VERSION;
    let probed = RestartKind::ALL
        .into_iter()
        .all(|kind| kind == RestartKind::None || info.has_harvested(kind));
    vec![
        Check::of(
            "module",
            info.is_usable(),
            format!(
                "loaded, {}, ABI {} (pmigctl has {tool})",
                info.version, info.abi
            ),
            SAME_VERSION,
        ),
        Check::of(
            "module-release",
            info.release == release,
            format!("built for {}, running on {release}", info.release),
            "build or install pmig.ko for the running kernel",
        ),
        Check::new(
            "restart-learnt",
            if probed {
                CheckStatus::Ok
            } else {
                CheckStatus::Warn
            },
            if probed {
                "the module can restart all interrupted system calls"
            } else {
                "the module has not probed all restart blocks yet"
            },
            "start the agent: it probes the restart blocks",
        ),
    ]
}

fn namespaces() -> Vec<Check> {
    let kind = |name: &str, file: &str, limit: &str, hint: &str| {
        let there = Path::new(&procfs::path::ns(SELF, file)).exists();
        let allowed = system::sysctl(limit).unwrap_or(0);
        let detail = match (there, allowed) {
            (false, _) => "not in this kernel".to_owned(),
            (true, 0) => format!("forbidden by {limit}"),
            (true, _) => "available".to_owned(),
        };
        Check::of(name, there && allowed > 0, detail, hint)
    };
    vec![
        kind(
            "time-namespaces",
            "time",
            "user/max_time_namespaces",
            "boot a kernel with CONFIG_TIME_NS and raise user.max_time_namespaces: clocks would jump",
        ),
        kind(
            "pid-namespaces",
            "pid",
            "user/max_pid_namespaces",
            "boot a kernel with CONFIG_PID_NS and raise user.max_pid_namespaces: PIDs that are in use could not be preserved",
        ),
    ]
}

/// Detects `CONFIG_CHECKPOINT_RESTORE` by a sysctl that only it provides. It is needed to choose PIDs and to map the
/// vDSO.
fn checkpoint_restore() -> Check {
    let there = Path::new(&procfs::path::sysctl("kernel/ns_last_pid")).exists();
    let detail = if there {
        "in this kernel"
    } else {
        "not in this kernel"
    };
    Check::of(
        "checkpoint-restore",
        there,
        detail,
        "boot a kernel with CONFIG_CHECKPOINT_RESTORE",
    )
}

/// Checks what ties need. Processes without any migrate all the same.
fn relay() -> Check {
    let (detail, hint) = match pmig_relay::program::check() {
        Err(error) => (
            format!("pmig-relay: {error}"),
            // Only root can read the copy that is executed.
            if error.kind() == ErrorKind::PermissionDenied && !nix::unistd::geteuid().is_root() {
                AS_ROOT
            } else {
                "install this version's pmig-relay in /usr/libexec/pmig: processes with ties need it"
            },
        ),
        Ok(()) if !Path::new("/dev/fuse").exists() => (
            "no /dev/fuse".to_owned(),
            "modprobe fuse: processes that use files of their home node need it",
        ),
        Ok(()) => return Check::new("relay", CheckStatus::Ok, "pmig-relay and FUSE", ""),
    };
    Check::new("relay", CheckStatus::Warn, detail, hint)
}

fn cgroups() -> Check {
    let there = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    Check::new(
        "cgroup2",
        if there {
            CheckStatus::Ok
        } else {
            CheckStatus::Warn
        },
        if there {
            "mounted"
        } else {
            "not mounted at /sys/fs/cgroup"
        },
        "mount cgroup2: drain needs it to recognize system daemons",
    )
}

fn agent(socket: &Path) -> Check {
    match UnixStream::connect(socket) {
        Ok(_) => Check::new(
            "agent",
            CheckStatus::Ok,
            format!("listening on {}", socket.display()),
            "",
        ),
        Err(error) => Check::new(
            "agent",
            CheckStatus::Fail,
            format!("{}: {error}", socket.display()),
            match error.kind() {
                ErrorKind::PermissionDenied => AS_ROOT,
                _ => "once the module is loaded: systemctl start pmig-agent, or without the package, pmigctl agent as root",
            },
        ),
    }
}

fn journal(directory: &Path) -> Check {
    // The agent creates the directory if it can.
    let there = directory
        .ancestors()
        .find(|path| path.exists())
        .unwrap_or(Path::new("/"));
    match access(there, AccessFlags::W_OK | AccessFlags::X_OK) {
        Ok(()) => Check::new(
            "journal",
            CheckStatus::Ok,
            format!("{} is writable", there.display()),
            "",
        ),
        Err(error) => Check::new(
            "journal",
            CheckStatus::Fail,
            format!("{}: {error}", there.display()),
            match error {
                Errno::EACCES => AS_ROOT,
                _ => "give the agent a writable directory (--state-dir)",
            },
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module() -> ModuleInfo {
        ModuleInfo {
            abi: pmig_wire::ABI_VERSION,
            version: env!("CARGO_PKG_VERSION").into(),
            release: "7.3.4".into(),
            harvested: u32::MAX,
        }
    }

    fn statuses(checks: &[Check]) -> Vec<(&str, CheckStatus)> {
        checks
            .iter()
            .map(|check| (check.name.as_str(), check.status))
            .collect()
    }

    #[test]
    fn a_good_module_is_ok() {
        let checks = check_module(&Ok(module()), "7.3.4");
        assert!(
            checks
                .iter()
                .all(|check| check.status == CheckStatus::Ok && check.hint.is_empty()),
            "{checks:?}"
        );
    }

    #[test]
    fn module_problems_are_reported() {
        use CheckStatus::Fail;
        use CheckStatus::Warn;
        let checks = check_module(
            &Ok(ModuleInfo {
                abi: 99,
                harvested: 0,
                ..module()
            }),
            "7.3.5",
        );
        assert_eq!(
            statuses(&checks),
            [
                ("module", Fail),
                ("module-release", Fail),
                ("restart-learnt", Warn)
            ]
        );
        assert!(checks.iter().all(|check| !check.hint.is_empty()));
        assert_eq!(
            statuses(&check_module(&Err(KernelError::NotLoaded), "7.3.4")),
            [("module", Fail)]
        );
    }

    #[test]
    fn an_unreachable_peer_gets_the_remedy_of_its_error() {
        for (code, remedy) in [
            (FailureCode::UnknownHost, "check the name"),
            (FailureCode::CannotConnect, "only in a cluster"),
            (FailureCode::NotEncrypted, "both agents encrypt"),
            (FailureCode::CertificateUnknown, "clocks"),
        ] {
            let check = unreachable_peer(&Failure::new(code, ""));
            assert!(check.hint.contains(remedy), "{check:?}");
        }
    }

    #[test]
    fn cpus_that_differ_get_a_baseline() {
        let [old, new] = [&["avx2"][..], &["avx2", "avx512f"]]
            .map(|flags| Vec::from_iter(flags.iter().map(|flag| flag.to_string())));
        assert_eq!(check_cluster_cpus(&[&new, &new]), None);
        let check = check_cluster_cpus(&[&new, &old, &new]).expect("a warning");
        assert_eq!(check.detail, "only some hosts have avx512f");
        assert!(check.hint.contains(glibc::BASELINE));
        assert!(include_str!("../../../../docs/cpus.md").contains(glibc::BASELINE));
    }

    #[test]
    fn two_hosts_are_checked_line_by_line() {
        let here = HostFacts {
            boot_id: "a".into(),
            harvested: u32::MAX,
            release: "1".into(),
            ..HostFacts::default()
        };
        let mut there = HostFacts {
            boot_id: "b".into(),
            ..here.clone()
        };
        let checks = check_peer(&here, &there);
        assert_eq!(checks.len(), 8);
        assert!(
            checks.iter().all(|check| check.status == CheckStatus::Ok),
            "{checks:?}"
        );
        there.release = "2".into();
        there.clocks.realtime = i64::MAX;
        let checks = check_peer(&here, &there);
        assert_eq!(
            statuses(&checks)[..2],
            [
                ("kernel-release", CheckStatus::Fail),
                ("clock-skew", CheckStatus::Warn)
            ]
        );
        assert!(!checks.iter().any(|check| check.name == "kernel-build"));
    }

    #[test]
    fn every_check_of_this_host_has_a_name_of_its_own() {
        let places = DoctorPaths {
            socket: Path::new("/nonexistent/socket"),
            state_directory: Path::new("/tmp/a/b"),
            trust_directory: Path::new("/nonexistent/trust"),
        };
        let checks = check_host(&Ok(module()), &places);
        let names: BTreeSet<_> = checks.iter().map(|check| &check.name).collect();
        assert_eq!(names.len(), checks.len());
        let agent = checks
            .iter()
            .find(|check| check.name == "agent")
            .expect("checked");
        assert_eq!(agent.status, CheckStatus::Fail);
        for check in &checks {
            assert_eq!(
                check.hint.is_empty(),
                check.status == CheckStatus::Ok,
                "{check:?}"
            );
        }
    }
}
