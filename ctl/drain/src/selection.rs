// SPDX-License-Identifier: GPL-2.0
//! Selects the processes that a drain migrates.

use pmig_agent::plumbing::is_lxc_monitor;
use pmig_agent::plumbing::is_system_daemon;
use pmig_core::obstacle::selection::NO_SUCH_PROCESS;
use pmig_host::found::Found;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree::is_below;
use pmig_runtime::bwrap;
use std::collections::HashMap;
use std::collections::HashSet;

/// The selection criteria. Different criteria are ANDed, and the values of one criterion are ORed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Criteria {
    /// UIDs. Empty means all.
    pub users: Vec<u32>,
    /// PIDs. Empty means all.
    pub pids: Vec<u32>,
    /// Cgroups with their descendants, written as in `/proc/PID/cgroup`. Empty means all.
    pub cgroups: Vec<String>,
    /// Services to include although they are system daemons.
    pub services: Vec<String>,
    /// Whether to include system daemons.
    pub system: bool,
    /// PIDs of processes that stay regardless of the other criteria.
    pub excepted: Vec<u32>,
}

/// Why a process is skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftAlone {
    /// It is protected and never migrated.
    Protected(Found),
    /// It is a system daemon and was not named by PID or cgroup.
    SystemDaemon,
    /// It belongs to the host, for this reason, and was not named.
    Plumbing(&'static str),
    /// It is in the session that the drain was started from, and was not named by PID.
    OwnSession,
    /// It is excepted, or an ancestor or descendant of one that is: a process takes its descendants along.
    Excepted,
}

/// The selection's verdict on one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// It is a candidate.
    Selected(ProcessFacts),
    /// It was named by PID but cannot be migrated.
    Impossible(ProcessFacts, Found),
    /// It matches the criteria but is skipped.
    Left(ProcessFacts, LeftAlone),
}

/// Selects among `processes`. Those that do not match the criteria are omitted; a PID that was named is always in the
/// result.
pub fn select(processes: &[ProcessFacts], criteria: &Criteria, own: &OwnProcess) -> Vec<Choice> {
    let excepted = with_relatives(&criteria.excepted, processes);
    let mut choices: Vec<Choice> = processes
        .iter()
        .filter(|process| criteria.fit(process))
        .map(|process| match choose(process, criteria, own) {
            Choice::Selected(process) if excepted.contains(&process.pid) => {
                Choice::Left(process, LeftAlone::Excepted)
            }
            other => other,
        })
        .collect();
    for pid in &criteria.pids {
        if processes.iter().all(|process| process.pid != *pid) {
            let missing = ProcessFacts {
                pid: *pid,
                ..ProcessFacts::default()
            };
            let found = Found::new(&NO_SUCH_PROCESS, format_args!("process {pid}"));
            choices.push(Choice::Impossible(missing, found));
        }
    }
    choices
}

/// Returns `pids` with all their ancestors and descendants.
pub(super) fn with_relatives(pids: &[u32], processes: &[ProcessFacts]) -> HashSet<u32> {
    let parents: HashMap<u32, u32> = processes
        .iter()
        .map(|process| (process.pid, process.parent))
        .collect();
    // Init is every process's ancestor, so it is left out.
    let line = |pid: &u32| {
        let all = std::iter::successors(Some(*pid), |pid| parents.get(pid).copied());
        all.take(parents.len()).take_while(|pid| *pid > 1)
    };
    let below = parents
        .keys()
        .filter(|pid| line(pid).any(|ancestor| pids.contains(&ancestor)));
    pids.iter().flat_map(line).chain(below.copied()).collect()
}

/// Returns the size of each tree of selected processes, by the PID of its root.
pub(crate) fn trees(choices: &[Choice]) -> HashMap<u32, usize> {
    let mut parents: HashMap<u32, u32> = choices
        .iter()
        .filter_map(|choice| match choice {
            Choice::Selected(process) => Some((process.pid, process.parent)),
            _ => None,
        })
        .collect();
    // The containers of a pod move together, so their inits count as children of the first.
    let mut pods: HashMap<&str, u32> = HashMap::new();
    for choice in choices {
        let Choice::Selected(process) = choice else {
            continue;
        };
        let pod = pod_of(&process.cgroup);
        if let Some(pod) = pod.filter(|_| !parents.contains_key(&process.parent)) {
            let first = *pods.entry(pod).or_insert(process.pid);
            parents.extend((first != process.pid).then_some((process.pid, first)));
        }
    }
    let mut trees: HashMap<u32, usize> = HashMap::new();
    for pid in parents.keys() {
        let mut root = *pid;
        for _ in 0..parents.len() {
            match parents.get(&root) {
                Some(parent) if parents.contains_key(parent) => root = *parent,
                _ => break,
            }
        }
        *trees.entry(root).or_default() += 1;
    }
    trees
}

/// Returns the name of the pod's cgroup that `cgroup` is in.
pub(super) fn pod_of(cgroup: &str) -> Option<&str> {
    cgroup.split('/').find(|part| part.contains(POD_CGROUP))
}

fn choose(process: &ProcessFacts, criteria: &Criteria, own: &OwnProcess) -> Choice {
    let by_pid = criteria.pids.contains(&process.pid);
    let by_cgroup = !criteria.cgroups.is_empty();
    let process = process.clone();
    match process.protected(own) {
        Some(found) if by_pid => Choice::Impossible(process, found),
        Some(found) => Choice::Left(process, LeftAlone::Protected(found)),
        None if by_pid => Choice::Selected(process),
        None if process.session == own.session && own.session != 0 => {
            Choice::Left(process, LeftAlone::OwnSession)
        }
        None if criteria.names_service(&process.cgroup) => Choice::Selected(process),
        None if !by_cgroup && !criteria.system && is_system_daemon(&process.cgroup) => {
            Choice::Left(process, LeftAlone::SystemDaemon)
        }
        // An engine starts its own helpers on the destination.
        None if ENGINE_HELPERS.contains(&process.comm.as_str())
            || is_lxc_monitor(&process.cgroup)
            || is_podman_pause(&process)
            || process.comm == "bwrap"
                && matches!(bwrap::engine::init_below(process.pid), Ok(Some(_))) =>
        {
            Choice::Left(process, LeftAlone::SystemDaemon)
        }
        None => Choice::Selected(process),
    }
}

impl Criteria {
    /// Returns whether the whole host is drained, apart from exceptions.
    pub fn is_whole_host(&self) -> bool {
        self.users.is_empty() && self.pids.is_empty() && self.cgroups.is_empty()
    }

    pub(crate) fn names_service(&self, cgroup: &str) -> bool {
        let is_it = |name: &String| {
            let stem = name.strip_suffix(".service").unwrap_or(name);
            cgroup
                .split('/')
                .any(|part| part.strip_suffix(".service") == Some(stem))
        };
        self.services.iter().any(is_it)
    }

    fn fit(&self, process: &ProcessFacts) -> bool {
        (self.users.is_empty() || self.users.contains(&process.uid))
            && (self.pids.is_empty() || self.pids.contains(&process.pid))
            && (self.cgroups.is_empty()
                || self
                    .cgroups
                    .iter()
                    .any(|path| is_below(&process.cgroup, path)))
    }
}

/// Returns whether a process only holds namespaces for podman: those of a user, or those of a pod.
fn is_podman_pause(process: &ProcessFacts) -> bool {
    process.cgroup.contains("/podman-pause-")
        || process.comm == "catatonit" && process.cgroup.contains(POD_CGROUP)
}

/// Part of the name of a pod's cgroup.
const POD_CGROUP: &str = "libpod_pod_";

/// The helpers that podman runs outside its containers, and the init of a deputy container.
const ENGINE_HELPERS: [&str; 7] = [
    "conmon",
    "aardvark-dns",
    "pasta",
    "pasta.avx2",
    "rootlessport",
    "slirp4netns",
    "pmig-deputy",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: u32, uid: u32, cgroup: &str) -> ProcessFacts {
        ProcessFacts {
            pid,
            thread_group: pid,
            parent: 1,
            session: pid,
            uid,
            state: 'S',
            comm: format!("p{pid}"),
            cgroup: cgroup.into(),
            namespace_pids: vec![pid],
            ..ProcessFacts::default()
        }
    }

    /// A host with one of everything.
    fn host() -> Vec<ProcessFacts> {
        vec![
            process(1, 0, "/init.scope"),
            ProcessFacts {
                kernel_thread: true,
                ..process(2, 0, "/")
            },
            process(10, 0, "/system.slice/cron.service"),
            process(11, 33, "/system.slice/run-u7.service"),
            process(
                20,
                1000,
                "/user.slice/user-1000.slice/user@1000.service/init.scope",
            ),
            process(
                21,
                1000,
                "/user.slice/user-1000.slice/user@1000.service/app.slice/job.service",
            ),
            process(22, 1001, "/user.slice/user-1001.slice/session-3.scope"),
            process(30, 0, "/pmig.slice"),
            ProcessFacts {
                state: 'Z',
                ..process(31, 0, "/pmig.slice")
            },
            // The shell that the drain was started from, the drain, and something else in that session.
            process(40, 1000, "/user.slice/user-1000.slice/session-1.scope"),
            ProcessFacts {
                session: 40,
                ..process(41, 0, "/user.slice/user-1000.slice/session-1.scope")
            },
            ProcessFacts {
                session: 40,
                ..process(42, 1000, "/user.slice/user-1000.slice/session-1.scope")
            },
        ]
    }

    fn own() -> OwnProcess {
        OwnProcess {
            line: vec![41, 40, 1],
            executable: "/usr/bin/pmigctl".into(),
            session: 40,
        }
    }

    fn selected(criteria: &Criteria) -> Vec<u32> {
        select(&host(), criteria, &own())
            .into_iter()
            .filter_map(|choice| match choice {
                Choice::Selected(process) => Some(process.pid),
                _ => None,
            })
            .collect()
    }

    #[test]
    fn who_would_take_an_excepted_process_along_stays_too() {
        let all =
            [(1, 0), (2, 1), (3, 2), (4, 3), (5, 2), (6, 1)].map(|(pid, parent)| ProcessFacts {
                pid,
                parent,
                ..ProcessFacts::default()
            });
        assert_eq!(with_relatives(&[3], &all), HashSet::from([2, 3, 4]));
        assert_eq!(with_relatives(&[1], &all), HashSet::new());
    }

    #[test]
    fn defaults_take_work_and_leave_the_system_alone() {
        assert_eq!(selected(&Criteria::default()), [11, 21, 22, 30]);
    }

    #[test]
    fn children_go_with_their_parents() {
        let below = |pid: u32, parent: u32| ProcessFacts {
            parent,
            ..process(pid, 1000, "/pmig.slice")
        };
        let all = [below(60, 1), below(61, 60), below(62, 61), below(63, 1)];
        let choices = select(&all, &Criteria::default(), &own());
        assert_eq!(trees(&choices), HashMap::from([(60, 3), (63, 1)]));
    }

    #[test]
    fn a_container_moves_without_its_monitor() {
        let monitor = ProcessFacts {
            comm: "conmon".to_owned(),
            ..process(70, 0, "/machine.slice/libpod-conmon-1.scope")
        };
        let first = ProcessFacts {
            parent: 70,
            ..process(71, 0, "/machine.slice/libpod-1.scope/container")
        };
        let choices = select(&[monitor, first], &Criteria::default(), &own());
        assert_eq!(trees(&choices), HashMap::from([(71, 1)]));
    }

    #[test]
    fn what_is_left_alone_is_said() {
        let left: Vec<_> = select(&host(), &Criteria::default(), &own())
            .into_iter()
            .filter_map(|choice| match choice {
                Choice::Left(process, reason) => Some((process.pid, reason)),
                _ => None,
            })
            .collect();
        let reason = |pid| {
            left.iter()
                .find(|(own, _)| *own == pid)
                .map(|(_, reason)| reason.clone())
        };
        let code = |pid| match reason(pid) {
            Some(LeftAlone::Protected(found)) => found.obstacle.code,
            _ => "",
        };
        assert_eq!(code(1), "init-process");
        assert_eq!(code(2), "kernel-thread");
        assert_eq!(code(31), "exiting");
        assert_eq!(code(40), "pmig-itself");
        assert_eq!(code(41), "pmig-itself");
        assert_eq!(reason(10), Some(LeftAlone::SystemDaemon));
        assert_eq!(reason(20), Some(LeftAlone::SystemDaemon));
        assert_eq!(reason(42), Some(LeftAlone::OwnSession));
    }

    #[test]
    fn system_takes_daemons_but_nothing_protected() {
        let criteria = Criteria {
            system: true,
            ..Criteria::default()
        };
        assert_eq!(selected(&criteria), [10, 11, 20, 21, 22, 30]);
    }

    #[test]
    fn a_service_is_work_if_it_is_named() {
        for name in ["cron", "cron.service"] {
            let criteria = Criteria {
                services: vec![name.into()],
                ..Criteria::default()
            };
            assert_eq!(selected(&criteria), [10, 11, 21, 22, 30], "{name}");
        }
    }

    #[test]
    fn what_came_from_another_host_is_work() {
        assert!(!is_system_daemon("/system.slice/pmig-agent.service"));
        assert!(!is_system_daemon("/pmig.slice/run-pmig-12ab.scope"));
        assert!(!is_system_daemon("/system.slice/run-r12ab.scope"));
        assert!(!is_system_daemon("/system.slice/docker-12ab.scope"));
        assert!(is_system_daemon("/system.slice/docker.service"));
        assert!(is_system_daemon("/system.slice/run-parts.timer"));
        assert!(is_system_daemon("/system.slice/pmig-drain.service"));
        assert!(!is_system_daemon("/"));
        assert!(!is_system_daemon(""));
    }

    #[test]
    fn criteria_narrow_each_other() {
        let users = Criteria {
            users: vec![1000, 1001],
            ..Criteria::default()
        };
        assert_eq!(selected(&users), [21, 22]);
        let both = Criteria {
            cgroups: vec!["/user.slice/user-1001.slice".into()],
            ..users
        };
        assert_eq!(selected(&both), [22]);
    }

    #[test]
    fn a_cgroup_selects_all_below_it_system_or_not() {
        let below = |path: &str| {
            selected(&Criteria {
                cgroups: vec![path.into()],
                ..Criteria::default()
            })
        };
        assert_eq!(below("/system.slice"), [10, 11]);
        assert_eq!(below("system.slice/"), [10, 11]);
        assert_eq!(below("/system"), [0; 0]);
        assert_eq!(below("/"), [10, 11, 20, 21, 22, 30]);
    }

    #[test]
    fn a_pid_overrides_every_default() {
        let criteria = Criteria {
            pids: vec![10, 42],
            ..Criteria::default()
        };
        assert_eq!(selected(&criteria), [10, 42]);
    }

    #[test]
    fn a_pid_that_cannot_be_is_told() {
        let criteria = Criteria {
            pids: vec![1, 41, 99],
            ..Criteria::default()
        };
        let codes: Vec<_> = select(&host(), &criteria, &own())
            .into_iter()
            .map(|choice| match choice {
                Choice::Impossible(process, found) => (process.pid, found.obstacle.code),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(
            codes,
            [
                (1, "init-process"),
                (41, "pmig-itself"),
                (99, "no-such-process")
            ]
        );
    }

    #[test]
    fn a_drain_without_a_session_takes_all_sessions() {
        let own = OwnProcess {
            session: 0,
            ..own()
        };
        let mut processes = host();
        processes.push(ProcessFacts {
            session: 0,
            ..process(50, 0, "/")
        });
        let choices = select(&processes, &Criteria::default(), &own);
        assert!(choices.contains(&Choice::Selected(processes[12].clone())));
    }
}
