// SPDX-License-Identifier: GPL-2.0
//! Runs a drain: the destinations work in parallel, each on one migration at a time.

use crate::group;
use crate::infrastructure;
use crate::logins;
use crate::report::DrainReport;
use crate::report::Item;
use crate::report::Outcome;
use crate::selection::select;
use crate::selection::trees;
use crate::selection::with_relatives;
use crate::selection::Choice;
use crate::selection::Criteria;
use crate::selection::LeftAlone;
use crate::workers::concerns_all;
use crate::workers::is_gone;
use crate::workers::Work;
use pmig_host::found::Found;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_proto::Failure;
use pmig_runtime::systemd::service;
use pmig_sys::sync::lock;
use std::sync::atomic::AtomicBool;
use std::sync::Mutex;
use std::thread;

pub use crate::workers::Host;

/// How many processes are placed at once: half of an agent's default limit.
const MAX_PLACING: usize = 4;

/// A planned drain.
#[derive(Debug)]
pub struct Drain {
    report: DrainReport,
}

impl Drain {
    /// Selects the processes and checks each of them. Nothing is migrated.
    pub fn plan(
        destinations: &[String],
        processes: &[ProcessFacts],
        criteria: &Criteria,
        own: &OwnProcess,
        host: &dyn Host,
    ) -> Result<Self, Failure> {
        let mut items = Vec::new();
        let mut choices = select(processes, criteria, own);
        infrastructure::spare(&mut choices, criteria);
        logins::spare(&mut choices, processes, criteria);
        let roots = trees(&choices);
        let roots: Vec<_> = processes
            .iter()
            .filter(|process| roots.contains_key(&process.pid))
            .collect();
        // Checkpoints are taken one by one.
        let members = match destinations {
            [] => Vec::new(),
            _ => host.group(&roots)?,
        };
        let excepted = with_relatives(&criteria.excepted, processes);
        for (member, count) in group::extract(members, &mut choices, processes, &excepted) {
            let first = processes.iter().find(|process| process.pid == member.pid);
            // Alone it would be refused for its links to the others, so only the group is checked.
            items.push(Item {
                pid: member.pid,
                processes: count,
                workload: Some(member.name),
                member: Some(member.target),
                ..Item::new(
                    &first.cloned().unwrap_or_default(),
                    Outcome::WouldMove,
                    Vec::new(),
                )
            });
        }
        let trees = trees(&choices);
        for choice in choices {
            items.push(match choice {
                Choice::Selected(process) => match trees.get(&process.pid) {
                    Some(count) => Item {
                        processes: *count,
                        ..check_process(&process, host)?
                    },
                    // It moves with its selected ancestor.
                    None => continue,
                },
                Choice::Impossible(process, found) => {
                    Item::new(&process, Outcome::Refused, vec![found.report()])
                }
                Choice::Left(process, reason) => {
                    let is_daemon = matches!(
                        reason,
                        LeftAlone::SystemDaemon | LeftAlone::Plumbing(_) | LeftAlone::Excepted
                    ) && process.cgroup.starts_with("/system.slice/");
                    let workload = service::name_of(&process.cgroup)
                        .filter(|_| is_daemon)
                        .map(str::to_owned);
                    let is_unselected_daemon = reason == LeftAlone::SystemDaemon;
                    let reason = match reason {
                        LeftAlone::Protected(found) => found.message,
                        LeftAlone::SystemDaemon => "a system daemon".to_owned(),
                        LeftAlone::Plumbing(why) => format!("belongs to this host: {why}"),
                        LeftAlone::Excepted => "excepted".to_owned(),
                        LeftAlone::OwnSession => {
                            "part of the session that drain was started from".to_owned()
                        }
                    };
                    Item {
                        workload,
                        is_unselected_daemon,
                        ..Item::new(&process, Outcome::LeftAlone { reason }, Vec::new())
                    }
                }
            });
        }
        // Smallest first: if time runs out, many small migrations are worth more than one unfinished large one.
        items.sort_by_key(|item| {
            (
                item.outcome != Outcome::WouldMove,
                item.resident_bytes,
                item.pid,
            )
        });
        Ok(Self {
            report: DrainReport {
                destinations: destinations.to_vec(),
                dry_run: true,
                processes: items,
            },
        })
    }

    /// Takes the processes with the highest `value` first.
    pub fn sort_by_value(&mut self, value: impl Fn(u32) -> u64) {
        let value = |item: &Item| (item.outcome == Outcome::WouldMove).then(|| value(item.pid));
        self.report
            .processes
            .sort_by_cached_key(|item| std::cmp::Reverse(value(item)));
    }

    /// Returns the plan.
    pub fn report(&self) -> &DrainReport {
        &self.report
    }

    /// Assigns the processes to destinations by dry runs. Nothing is migrated.
    pub fn ask(&mut self, host: &dyn Host) {
        self.run_workers(host, true);
    }

    /// Migrates the movable processes, to their planned destinations if possible.
    pub fn run(mut self, host: &dyn Host) -> DrainReport {
        self.run_workers(host, false);
        self.report
    }

    /// Runs one worker thread per destination until all processes have been tried.
    fn run_workers(&mut self, host: &dyn Host, is_dry: bool) {
        let report = &mut self.report;
        report.dry_run = is_dry;
        let mut rest: Vec<Vec<&mut Item>> = Vec::new();
        for item in &mut report.processes {
            // The group is tried whole, whichever member the plan has refused.
            if item.member.is_some()
                || matches!(
                    item.outcome,
                    Outcome::WouldMove
                        | Outcome::WouldSave
                        | Outcome::Failed { .. }
                        | Outcome::NotTried
                )
            {
                (item.outcome, item.destination) = (Outcome::NotTried, None);
                match rest
                    .iter_mut()
                    .find(|batch| item.member.is_some() && batch[0].member.is_some())
                {
                    Some(group) => group.push(item),
                    None => rest.push(vec![item]),
                }
            }
        }
        let lost = report
            .destinations
            .iter()
            .take(if host.chooses() {
                MAX_PLACING
            } else {
                usize::MAX
            })
            .map(|_| AtomicBool::default())
            .collect();
        let work = &Work {
            host,
            is_dry,
            lost,
            rest: Mutex::new(rest),
        };
        thread::scope(|scope| {
            for to in 0..work.lost.len() {
                scope.spawn(move || work.run_worker(to));
            }
        });
        let mut untried = lock(&work.rest);
        untried
            .iter_mut()
            .flatten()
            .for_each(|item| work.save(item));
    }
}

fn check_process(process: &ProcessFacts, host: &dyn Host) -> Result<Item, Failure> {
    match host.explain(process) {
        Ok(found) => {
            let outcome = if found.iter().any(Found::refuses) {
                Outcome::Refused
            } else {
                Outcome::WouldMove
            };
            Ok(Item::new(
                process,
                outcome,
                found.iter().map(Found::report).collect(),
            ))
        }
        Err(failure) if is_gone(failure.code) => Ok(Item::new(process, Outcome::Gone, Vec::new())),
        // Without the module no process can be checked.
        Err(failure) if concerns_all(failure.code) => Err(failure),
        Err(failure) => Ok(Item::new(process, Outcome::Failed { failure }, Vec::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_agent::api::migrate::Migrated;
    use pmig_core::obstacle::destination;
    use pmig_core::obstacle::source;
    use pmig_proto::ExitStatus;
    use pmig_proto::FailureCode;
    use pmig_proto::MigrationReport;
    use pmig_proto::Owner;
    use pmig_proto::Side;
    use pmig_proto::Target;

    /// A fake host on which the PID determines the outcome.
    #[derive(Default)]
    struct FakeHost {
        tried: Mutex<Vec<(u32, usize)>>,
        /// The first destination is unreachable from this PID on.
        peer_lost_at: u32,
        /// The first destination is busy for this many attempts.
        busy_for: usize,
        /// A workload that belongs to the selected ones.
        linked: Option<u32>,
        is_last_chance: bool,
        /// Each first member needs the second.
        needs: Vec<(u32, u32)>,
        /// The members that have a listener.
        servers: Vec<u32>,
        /// The members that are services of a user.
        of_user: Vec<u32>,
        /// A service of a user without which no other moves.
        backend: Option<u32>,
    }

    impl FakeHost {
        fn tried(&self) -> Vec<(u32, usize)> {
            self.tried.lock().expect("not poisoned").clone()
        }

        fn migrate_one(&self, pid: u32, to: usize) -> Result<Migrated, Failure> {
            self.tried.lock().expect("not poisoned").push((pid, to));
            if to == 0 && self.tried().len() <= self.busy_for {
                return Err(Failure::new(FailureCode::Busy, "later").on(Side::Destination));
            }
            if to == 0 && self.peer_lost_at != 0 && pid >= self.peer_lost_at {
                return Err(Failure::new(FailureCode::CannotConnect, "no route"));
            }
            match pid {
                VANISHES_LATER => Err(Failure::new(FailureCode::ProcessDied, "gone")),
                FAILS => Err(Failure::new(FailureCode::LinkLost, "cut")),
                REFUSED_THERE if to == 0 => Err(Failure::not_movable(vec![Found::new(
                    &destination::FILE_MISSING,
                    "/x",
                )
                .report()])),
                _ => Ok(Migrated {
                    report: MigrationReport {
                        destination: NAMES[to].to_owned(),
                        destination_pid: pid,
                        downtime_us: 7,
                        ..MigrationReport::default()
                    },
                    ..Migrated::default()
                }),
            }
        }
    }

    const NAMES: [&str; 2] = ["b", "c"];
    const SOCKET: u32 = 10;
    const VANISHES: u32 = 11;
    const VANISHES_LATER: u32 = 12;
    const FAILS: u32 = 13;
    const REFUSED_THERE: u32 = 14;
    const NOTED: u32 = 15;

    impl Host for FakeHost {
        fn pause(&self) {}

        fn is_last_chance(&self) -> bool {
            self.is_last_chance
        }

        fn has_listener(&self, member: &Target) -> Result<bool, Failure> {
            Ok(self.servers.contains(&member.pid()))
        }

        fn links(&self, member: &Target) -> Result<Vec<String>, Failure> {
            let own = self.needs.iter().filter(|(pid, _)| *pid == member.pid());
            Ok(own.map(|(_, other)| format!("w{other}")).collect())
        }

        fn group(&self, roots: &[&ProcessFacts]) -> Result<Vec<group::Member>, Failure> {
            let member = |pid| group::Member {
                name: match self.of_user.contains(&pid) {
                    true => format!("user@7/w{pid}"),
                    false => format!("w{pid}"),
                },
                target: Target::Process(pid),
                pid,
                cgroup: contained(pid).cgroup,
            };
            let pids = roots
                .iter()
                .filter(|root| !root.cgroup.is_empty())
                .map(|root| root.pid);
            Ok(pids.chain(self.linked).map(member).collect())
        }

        fn migrate(
            &self,
            members: &[(u32, Target)],
            to: usize,
            _: bool,
        ) -> Result<Migrated, Failure> {
            if let Some(backend) = self
                .backend
                .filter(|backend| members.iter().all(|(pid, _)| pid != backend))
            {
                let mut refusal =
                    Found::new(&pmig_core::obstacle::surroundings::LOCAL_PEER, "TCP 80")
                        .about(Some(pmig_proto::Subject::Server(format!(
                            "user@7/w{backend}"
                        ))))
                        .report();
                refusal.severity = pmig_proto::Severity::Refusal;
                return Err(Failure::not_movable(vec![refusal]));
            }
            let mut migrated = Migrated::default();
            for (pid, _) in members {
                let moved = self.migrate_one(*pid, to).map_err(|mut failure| {
                    for refusal in &mut failure.obstacles {
                        refusal.set_member(&format!("w{pid}"));
                    }
                    failure
                })?;
                migrated.report = moved.report;
                migrated.members.push((format!("w{pid}"), pid + 100));
            }
            Ok(migrated)
        }

        fn explain(&self, process: &ProcessFacts) -> Result<Vec<Found>, Failure> {
            match process.pid {
                SOCKET => Ok(vec![Found::new(&source::SOCKET, "descriptor 3")]),
                VANISHES => Err(Failure::new(FailureCode::NoSuchProcess, "gone")),
                NOTED => Ok(vec![Found::process(&source::PARENT_CHANGES)]),
                _ => Ok(Vec::new()),
            }
        }
    }

    fn process(pid: u32) -> ProcessFacts {
        ProcessFacts {
            pid,
            thread_group: pid,
            session: pid,
            state: 'S',
            ..ProcessFacts::default()
        }
    }

    fn plan_for(destinations: usize, processes: &[ProcessFacts], host: &FakeHost) -> Drain {
        let names: Vec<String> = NAMES[..destinations]
            .iter()
            .map(|name| (*name).into())
            .collect();
        let own = OwnProcess::default();
        Drain::plan(&names, processes, &Criteria::default(), &own, host).expect("a plan")
    }

    fn plan(pids: &[u32], host: &FakeHost) -> Drain {
        let processes: Vec<_> = pids.iter().map(|pid| process(*pid)).collect();
        plan_for(1, &processes, host)
    }

    fn outcome(report: &DrainReport, pid: u32) -> &Outcome {
        &report
            .processes
            .iter()
            .find(|item| item.pid == pid)
            .expect("in the report")
            .outcome
    }

    fn contained(pid: u32) -> ProcessFacts {
        ProcessFacts {
            cgroup: format!("/lxc.payload.w{pid}"),
            ..process(pid)
        }
    }

    #[test]
    fn workloads_go_to_the_one_host_that_takes_them_all() {
        let host = FakeHost::default();
        let report = plan_for(2, &[5, 6, REFUSED_THERE].map(contained), &host).run(&host);
        assert!(matches!(
            outcome(&report, 6),
            Outcome::Moved {
                destination_pid: 106,
                ..
            }
        ));
        assert_eq!(
            report
                .processes
                .into_iter()
                .flat_map(|item| item.destination)
                .collect::<String>(),
            "ccc"
        );
    }

    #[test]
    fn no_workload_moves_if_one_cannot() {
        for culprit in [REFUSED_THERE, VANISHES_LATER, FAILS] {
            let host = FakeHost::default();
            let mut drain = plan_for(
                1,
                &[contained(5), contained(culprit), contained(20), process(6)],
                &host,
            );
            drain.ask(&host);
            let report = drain.run(&host);
            assert!(matches!(outcome(&report, 6), Outcome::Moved { .. }));
            assert_eq!((report.moved(), report.stayed()), (1, 3));
            if culprit == REFUSED_THERE {
                assert_eq!(
                    [5, culprit].map(|pid| outcome(&report, pid)),
                    [&Outcome::NotTried, &Outcome::Refused]
                );
            }
        }
    }

    #[test]
    fn at_shutdown_only_the_workload_that_cannot_move_stays() {
        for culprit in [REFUSED_THERE, FAILS] {
            let host = FakeHost {
                is_last_chance: true,
                ..FakeHost::default()
            };
            let mut drain = plan_for(1, &[5, culprit, 20].map(contained), &host);
            drain.ask(&host);
            let report = drain.run(&host);
            assert_eq!((report.moved(), report.stayed()), (2, 1));
            assert!(outcome(&report, culprit).stayed());
        }
    }

    #[test]
    fn at_shutdown_linked_members_stay_together() {
        for culprit in [REFUSED_THERE, FAILS] {
            let host = FakeHost {
                is_last_chance: true,
                needs: vec![(5, 6), (6, culprit), (culprit, 7), (20, 21)],
                ..FakeHost::default()
            };
            let members = [5, 6, 7, culprit, 20, 21].map(contained);
            let mut report = plan_for(1, &members, &host).run(&host);
            report.processes.retain(|item| !item.outcome.stayed());
            let moved = report.processes.iter().map(|item| item.pid);
            assert_eq!(Vec::from_iter(moved), [20, 21]);
        }
    }

    #[test]
    fn at_shutdown_nothing_leaves_a_server_behind() {
        for culprit in [REFUSED_THERE, FAILS] {
            for (servers, needs, expected) in [
                (vec![culprit], vec![], &[][..]),
                (vec![20], vec![(20, culprit)], &[]),
                (vec![20], vec![], &[5, 20]),
            ] {
                let host = FakeHost {
                    is_last_chance: true,
                    servers,
                    needs,
                    ..FakeHost::default()
                };
                let mut report = plan_for(1, &[5, culprit, 20].map(contained), &host).run(&host);
                report.processes.retain(|item| !item.outcome.stayed());
                let moved = report.processes.iter().map(|item| item.pid);
                assert_eq!(Vec::from_iter(moved), expected, "{:?}", host.servers);
            }
        }
    }

    #[test]
    fn a_service_of_a_user_holds_back_no_other_and_leaves_no_server_behind() {
        for (of_user, servers, expected) in [
            (REFUSED_THERE, vec![REFUSED_THERE], &[5][..]),
            (5, vec![REFUSED_THERE], &[]),
            (5, vec![], &[5]),
        ] {
            let host = FakeHost {
                of_user: vec![of_user],
                servers,
                ..FakeHost::default()
            };
            let mut report = plan_for(1, &[5, REFUSED_THERE].map(contained), &host).run(&host);
            report.processes.retain(|item| !item.outcome.stayed());
            let moved = report.processes.iter().map(|item| item.pid);
            assert_eq!(Vec::from_iter(moved), expected, "{of_user}");
        }
    }

    #[test]
    fn a_proxy_leaves_together_with_the_service_of_a_user_behind_it() {
        let host = FakeHost {
            of_user: vec![6],
            backend: Some(6),
            servers: vec![5, 6],
            ..FakeHost::default()
        };
        let report = plan_for(1, &[5, 6].map(contained), &host).run(&host);
        assert_eq!((report.stayed(), host.tried()), (0, vec![(5, 0), (6, 0)]));
    }

    #[test]
    fn a_linked_workload_goes_along_unless_it_is_excepted() {
        for (excepted, moved) in [(vec![], vec![(5, 0), (6, 0)]), (vec![6], vec![(5, 0)])] {
            let host = FakeHost {
                linked: Some(6),
                ..FakeHost::default()
            };
            let criteria = Criteria {
                pids: vec![5],
                excepted,
                ..Criteria::default()
            };
            let drain = Drain::plan(
                &["b".into()],
                &[5, 6].map(contained),
                &criteria,
                &OwnProcess::default(),
                &host,
            );
            assert_eq!(drain.expect("a plan").run(&host).stayed(), 0);
            assert_eq!(host.tried(), moved);
        }
    }

    #[test]
    fn a_plan_moves_nothing() {
        let host = FakeHost::default();
        let drain = plan(&[5, SOCKET, VANISHES, NOTED], &host);
        let report = drain.report();
        assert!(report.dry_run && host.tried().is_empty());
        assert_eq!((report.moved(), report.stayed()), (2, 1));
        assert_eq!(outcome(report, SOCKET), &Outcome::Refused);
        assert_eq!(outcome(report, VANISHES), &Outcome::Gone);
        assert_eq!(outcome(report, NOTED), &Outcome::WouldMove);
        assert_eq!(report.exit_status(), ExitStatus::Stayed);
    }

    #[test]
    fn movable_ones_are_moved_and_the_others_reported() {
        let host = FakeHost::default();
        let report = plan(&[5, SOCKET, VANISHES_LATER, FAILS, REFUSED_THERE], &host).run(&host);
        let tried = [5, VANISHES_LATER, FAILS, REFUSED_THERE].map(|pid| (pid, 0));
        assert_eq!(host.tried(), tried);
        assert_eq!(
            outcome(&report, 5),
            &Outcome::Moved {
                destination_pid: 5,
                downtime_us: 7
            }
        );
        assert_eq!(outcome(&report, VANISHES_LATER), &Outcome::Gone);
        assert_eq!(outcome(&report, REFUSED_THERE), &Outcome::Refused);
        assert!(matches!(
            outcome(&report, FAILS),
            Outcome::Failed { failure } if failure.owner == Owner::SourceRunning
        ));
        let refused = report
            .processes
            .iter()
            .find(|item| item.pid == REFUSED_THERE)
            .expect("there");
        assert_eq!(refused.obstacles[0].code, "file-missing");
        assert_eq!((report.moved(), report.stayed()), (1, 3));
        assert_eq!(report.exit_status(), ExitStatus::Stayed);
    }

    #[test]
    fn the_destination_is_asked_for_a_plan() {
        let host = FakeHost::default();
        let mut drain = plan(&[5, REFUSED_THERE], &host);
        drain.ask(&host);
        let report = drain.report;
        assert!(report.dry_run);
        assert_eq!(outcome(&report, 5), &Outcome::WouldMove);
        assert_eq!(outcome(&report, REFUSED_THERE), &Outcome::Refused);
        assert_eq!(report.exit_status(), ExitStatus::Stayed);
    }

    #[test]
    fn the_plan_is_followed_while_its_destination_is_there() {
        let lost_at = |peer_lost_at| FakeHost {
            peer_lost_at,
            ..FakeHost::default()
        };
        let mut drain = plan_for(2, &[5, 6, 7, 8].map(process), &lost_at(0));
        drain.ask(&lost_at(1));
        for item in &mut drain.report.processes[1..] {
            item.planned = Some(0);
        }
        let moved = drain.run(&lost_at(7)).processes.into_iter();
        assert_eq!(
            moved.flat_map(|item| item.destination).collect::<String>(),
            "cbcc"
        );
    }

    #[test]
    fn nothing_stayed_is_success() {
        let host = FakeHost::default();
        let report = plan(&[5, 6, VANISHES_LATER], &host).run(&host);
        assert_eq!(report.exit_status(), ExitStatus::Success);
        let report = plan(&[], &host).run(&host);
        assert_eq!(report.exit_status(), ExitStatus::Success);
    }

    #[test]
    fn a_lost_peer_ends_the_attempts() {
        let host = FakeHost {
            peer_lost_at: 6,
            ..FakeHost::default()
        };
        let report = plan(&[5, 6, 7, 8], &host).run(&host);
        assert_eq!(host.tried(), [(5, 0), (6, 0)]);
        assert!(matches!(outcome(&report, 6), Outcome::Failed { .. }));
        assert_eq!(outcome(&report, 7), &Outcome::NotTried);
        assert_eq!((report.moved(), report.stayed()), (1, 3));
    }

    #[test]
    fn what_one_destination_does_not_take_another_may() {
        let host = FakeHost {
            peer_lost_at: 20,
            ..FakeHost::default()
        };
        let pids = [5, FAILS, REFUSED_THERE, 20, 21, 22];
        let processes: Vec<_> = pids.iter().map(|pid| process(*pid)).collect();
        let report = plan_for(2, &processes, &host).run(&host);
        for pid in [5, REFUSED_THERE, 20, 21, 22] {
            let item = report.processes.iter().find(|item| item.pid == pid);
            let item = item.expect("in the report");
            assert!(matches!(item.outcome, Outcome::Moved { .. }), "{item:?}");
            assert!(pid == 5 || item.destination.as_deref() == Some("c"));
            assert!(item.obstacles.is_empty(), "{item:?}");
        }
        assert!(matches!(outcome(&report, FAILS), Outcome::Failed { .. }));
        let lost = host
            .tried()
            .into_iter()
            .filter(|(pid, to)| *pid >= 20 && *to == 0);
        assert!(lost.count() <= 1);
    }

    #[test]
    fn a_busy_destination_is_waited_for_only_if_there_is_no_other_and_not_for_ever() {
        for (destinations, busy_for, moved, most) in [(1, 3, 2, 5), (2, 99, 2, 4), (1, 99, 0, 14)] {
            let host = FakeHost {
                busy_for,
                ..FakeHost::default()
            };
            let drain = plan_for(destinations, &[process(5), process(6)], &host);
            assert_eq!(drain.run(&host).moved(), moved);
            assert!(host.tried().len() <= most, "{:?}", host.tried());
        }
    }

    #[test]
    fn small_ones_go_first() {
        let host = FakeHost::default();
        let sized = |pid, resident| ProcessFacts {
            resident,
            ..process(pid)
        };
        let processes = [sized(5, 300), sized(6, 100), sized(7, 200)];
        let drain = plan_for(1, &processes, &host);
        drain.run(&host);
        assert_eq!(host.tried(), [(6, 0), (7, 0), (5, 0)]);
    }

    #[test]
    fn the_report_is_json_of_a_known_form() {
        let host = FakeHost::default();
        let report = plan(&[5, FAILS], &host).run(&host);
        let json = serde_json::to_value(&report).expect("serializable");
        assert_eq!(json["processes"][0]["outcome"], "moved");
        assert_eq!(json["processes"][0]["downtime_us"], 7);
        assert_eq!(json["processes"][1]["outcome"], "failed");
        assert_eq!(json["processes"][1]["failure"]["code"], "link-lost");
    }
}
