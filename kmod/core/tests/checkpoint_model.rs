// SPDX-License-Identifier: GPL-2.0
//! Model check of the commit of `checkpoint --stop` and of its restores, which recover by the rules of a migration. Two hosts
//! try to restore one file while agents die: at most one copy runs, and the job is never lost.

use pmig_core::commit::recovers;
use pmig_core::commit::Deed;
use pmig_core::commit::State;
use pmig_wire::netlink::Role;
use stateright::Checker;
use stateright::Model;
use stateright::Property;

const AGENT_CRASHES: u8 = 3;
const SAVER: usize = 0;

/// What has become of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Copy {
    Absent,
    /// It goes on as soon as its agent dies (source), or dies with it (destination).
    Frozen,
    /// It waits for an agent.
    Committed,
    Runs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Host {
    copy: Copy,
    is_alive: bool,
    /// The journal of a restore.
    noted: Option<State>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Site {
    /// The host that saves, and those that restore.
    hosts: [Host; 3],
    is_published: bool,
    /// The host whose claim lies beside the file, and whether it has noted that its copy never ran.
    claim: Option<(usize, bool)>,
    crashes: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Step(usize),
    /// The file cannot be renamed, or the job's files cannot be put back.
    Fail(usize),
    Crash(usize),
    Start(usize),
}

impl Site {
    fn step(&mut self, index: usize) -> Option<()> {
        let (host, is_claimant) = (&mut self.hosts[index], self.claim == Some((index, false)));
        match (index, host.copy) {
            (_, Copy::Frozen) => host.copy = Copy::Committed,
            (SAVER, Copy::Committed) if self.is_published => host.copy = Copy::Absent,
            (SAVER, Copy::Committed) => self.is_published = true,
            (SAVER, _) | (_, Copy::Runs) => return None,
            (_, Copy::Absent) if self.claim == Some((index, true)) => self.claim = None,
            (_, Copy::Absent) => {
                host.copy = (self.is_published && self.claim.is_none()).then_some(Copy::Frozen)?
            }
            (_, Copy::Committed) if host.noted.is_some() => host.copy = Copy::Runs,
            (_, Copy::Committed) if is_claimant => host.noted = Some(State::Running),
            (_, Copy::Committed) if self.claim.is_none() => self.claim = Some((index, false)),
            (_, Copy::Committed) => host.copy = Copy::Absent,
        }
        Some(())
    }

    fn fail(&mut self, index: usize) -> Option<()> {
        let host = &mut self.hosts[index];
        match (index, host.copy, host.noted) {
            (SAVER, Copy::Frozen | Copy::Committed, _) if !self.is_published => {
                host.copy = Copy::Runs
            }
            (1.., Copy::Frozen | Copy::Committed, None) => {
                host.copy = Copy::Absent;
                self.claim = self.claim.filter(|(other, _)| *other != index);
            }
            _ => return None,
        }
        Some(())
    }

    fn recover(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let deed = match index {
            SAVER => recovers(Role::Source, self.is_published.then_some(State::Done)),
            _ => recovers(Role::Destination, host.noted),
        };
        host.copy = match deed {
            Deed::TakeBack | Deed::Run => Copy::Runs,
            Deed::LetGo | Deed::GiveUp => Copy::Absent,
            Deed::Ask | Deed::Supply => unreachable!("a file cannot be asked"),
        };
        if deed == Deed::GiveUp && self.claim == Some((index, false)) {
            self.claim = Some((index, true));
        }
    }

    fn running(&self) -> usize {
        self.hosts
            .iter()
            .filter(|host| host.copy == Copy::Runs)
            .count()
    }
}

struct Protocol;

impl Model for Protocol {
    type State = Site;
    type Action = Action;

    fn init_states(&self) -> Vec<Site> {
        let hosts = [Copy::Frozen, Copy::Absent, Copy::Absent].map(|copy| Host {
            copy,
            is_alive: true,
            noted: None,
        });
        vec![Site {
            hosts,
            is_published: false,
            claim: None,
            crashes: 0,
        }]
    }

    fn actions(&self, site: &Site, actions: &mut Vec<Action>) {
        for (index, host) in site.hosts.iter().enumerate() {
            match host.is_alive {
                true => actions.extend(
                    [Action::Step, Action::Fail, Action::Crash].map(|action| action(index)),
                ),
                false => actions.push(Action::Start(index)),
            }
        }
    }

    fn next_state(&self, last: &Site, action: Action) -> Option<Site> {
        let mut next = last.clone();
        match action {
            Action::Step(index) => next.step(index)?,
            Action::Fail(index) => next.fail(index)?,
            Action::Crash(index) => {
                let host = &mut next.hosts[index];
                (host.is_alive, next.crashes) = (false, next.crashes + 1);
                if host.copy == Copy::Frozen {
                    host.copy = if index == SAVER {
                        Copy::Runs
                    } else {
                        Copy::Absent
                    };
                }
            }
            Action::Start(index) => {
                next.hosts[index].is_alive = true;
                if next.hosts[index].copy == Copy::Committed {
                    next.recover(index);
                }
            }
        }
        Some(next)
    }

    fn within_boundary(&self, site: &Site) -> bool {
        site.crashes <= AGENT_CRASHES
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("never two copies", |_, site: &Site| site.running() <= 1),
            Property::always("a published job does not run on", |_, site: &Site| {
                !site.is_published || site.hosts[SAVER].copy != Copy::Runs
            }),
            Property::always(
                "there is a copy, or a file that can be restored",
                |_, site: &Site| {
                    let has_copy = site
                        .hosts
                        .iter()
                        .any(|host| matches!(host.copy, Copy::Committed | Copy::Runs));
                    has_copy
                        || site.hosts[SAVER].copy == Copy::Frozen
                        || site.is_published && site.claim.is_none_or(|(_, is_void)| is_void)
                },
            ),
            Property::sometimes("a claim is void", |_, site: &Site| {
                site.claim.is_some_and(|(_, is_void)| is_void)
            }),
            Property::sometimes("it is restored after all crashes", |_, site: &Site| {
                site.crashes == AGENT_CRASHES && site.hosts[2].copy == Copy::Runs
            }),
        ]
    }
}

#[test]
fn a_stopped_job_is_restored_at_most_once_and_never_lost() {
    Protocol.checker().spawn_bfs().join().assert_properties();
}
