// SPDX-License-Identifier: GPL-2.0
//! Model check of the commit protocol. It explores every interleaving of agent steps, lost connections, and agent and
//! host crashes from the intents before the freeze on: two copies never run at once, and in the end one runs. A parent on the source never sees
//! its child end, and the destination's copy never runs without its relay. If the process comes home, its deputy's task is
//! served as a deputy exactly while it is one.
//!
//! A service also starts afresh, at boot or when an agent settles its switchover. Its fence keeps that to one instance, on the
//! newest data, and one runs in the end even if both hosts have crashed.

use pmig_core::commit::destination_answers;
use pmig_core::commit::hears;
use pmig_core::commit::owner;
use pmig_core::commit::recovers;
use pmig_core::commit::recovers_note;
use pmig_core::commit::source_answers;
use pmig_core::commit::Answer;
use pmig_core::commit::Deed;
use pmig_core::commit::State;
use pmig_core::commit::Vessel;
use pmig_wire::netlink::Role;
use stateright::Checker;
use stateright::Model;
use stateright::Property;

/// How often agents die, and hosts lose their power.
const AGENT_CRASHES: u8 = 2;
const HOST_CRASHES: u8 = 2;

/// What has become of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Copy {
    /// It goes on as soon as its agent dies (source), or dies with it (destination).
    Frozen,
    /// It waits for an agent.
    Committed,
    Runs,
    Gone,
}

/// What an agent is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Before the freeze. The destination records `ready` and its proxy.
    Intend,
    /// Source: waits until the destination is ready. Destination: builds the copy.
    Begin,
    /// It has told the module that the copy outlives it. The source is about to write that down, and the destination to say so.
    Note,
    /// Source: it has decided, and waits for the destination. Destination: it waits for the decision.
    Wait,
    /// Destination: it has noted that the copy runs, and is about to let it.
    Thaw,
    /// It does not know how it ended, and asks.
    Doubt,
    /// It is dead.
    Dead,
    Over,
}

/// The deputy on the source, or the proxy on the destination, as `ties/transition.rs` of the agent records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Relay {
    Absent,
    /// Recorded before the module commits.
    Planned,
    Active,
}

/// The record of the deputy whose place the destination's copy takes (`ties/homecoming.rs`). Where that copy is gone, the
/// module has made its task a deputy again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Recall {
    Served,
    Recalled,
    /// The copy is about to be thawed.
    Inactive,
    Forgotten,
}

/// A host's unit and switchover record, as `pmig-switchover` keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Unit {
    is_fenced: bool,
    is_settled: bool,
    /// Before the switchover was settled.
    has_rebooted: bool,
    /// A new instance runs.
    is_started: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Host {
    unit: Unit,
    relay: Relay,
    step: Step,
    copy: Copy,
    noted: Option<State>,
    /// What the other one has answered, and this one has not heard yet.
    answer: Option<Answer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Hosts {
    source: Host,
    destination: Host,
    /// `None` unless the destination is the home node.
    recall: Option<Recall>,
    is_connected: bool,
    /// The destination has said that it is ready, and the source has decided, and said so.
    is_ready: bool,
    is_told: bool,
    is_running_told: bool,
    agent_crashes: u8,
    host_crashes: u8,
    /// A host has died that had the process, or could not run it when it had the only copy.
    is_lost: bool,
    /// The source has crashed, and the parent with it.
    is_orphan: bool,
    is_enabled: bool,
    /// The service has run on the destination, so the source's data is stale.
    has_written: bool,
    /// Its owner has crashed after the switchover, which ends any service that is not enabled.
    has_crashed_later: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Step(Role),
    Ask(Role),
    Hear(Role),
    Disconnect,
    CrashAgent(Role),
    CrashHost(Role),
    Start(Role),
    /// systemd starts the enabled service, with or without an agent.
    StartUnit(Role),
    SwitchOver(Role),
    /// The destination cannot let the copy run.
    FailThaw,
}

struct Protocol;

impl Host {
    fn serves(&self) -> bool {
        self.copy == Copy::Runs || self.unit.is_started
    }

    fn switch_over(&mut self, role: Role) -> Option<()> {
        if self.step != Step::Over || self.unit.is_settled {
            return None;
        }
        if owner(self.noted)? == role {
            self.unit.is_fenced = false;
            self.unit.is_started |= self.unit.has_rebooted;
        }
        self.unit.is_settled = true;
        Some(())
    }
}

impl Hosts {
    fn of(&mut self, role: Role) -> &mut Host {
        match role {
            Role::Source => &mut self.source,
            Role::Destination => &mut self.destination,
        }
    }

    /// Notes something, and does it.
    fn settle(&mut self, role: Role, deed: Deed) {
        if let (Deed::GiveUp, Some(Recall::Recalled | Recall::Inactive)) = (deed, self.recall) {
            self.recall = Some(Recall::Served);
        }
        let host = self.of(role);
        match deed {
            Deed::LetGo => {
                if (host.copy, host.relay) == (Copy::Committed, Relay::Planned) {
                    host.relay = Relay::Active;
                }
                host.copy = Copy::Gone;
                host.noted = Some(State::Done);
            }
            Deed::TakeBack => {
                host.relay = Relay::Absent;
                host.noted = Some(State::Aborted);
                if host.copy != Copy::Gone {
                    host.copy = Copy::Runs;
                }
            }
            Deed::Run => {
                host.noted = Some(State::Running);
                host.step = Step::Thaw;
                return;
            }
            Deed::GiveUp => {
                host.relay = Relay::Absent;
                host.noted = Some(State::Aborted);
                host.copy = Copy::Gone;
            }
            Deed::Ask | Deed::Supply => {
                host.step = Step::Doubt;
                return;
            }
        }
        host.step = Step::Over;
    }

    fn step(&mut self, role: Role) -> Option<()> {
        let is_connected = self.is_connected;
        match (role, self.of(role).step) {
            (Role::Source, Step::Intend) if !is_connected => self.settle(role, Deed::TakeBack),
            (Role::Source, Step::Intend) if self.destination.step == Step::Intend => return None,
            (Role::Source, Step::Intend) => {
                (self.source.copy, self.source.step) = (Copy::Frozen, Step::Begin);
            }
            (Role::Destination, Step::Intend) if !is_connected => self.settle(role, Deed::GiveUp),
            (Role::Destination, Step::Intend) if self.destination.noted.is_none() => {
                self.destination.noted = Some(State::Ready);
            }
            (Role::Destination, Step::Intend) => {
                (self.destination.relay, self.destination.step) = (Relay::Planned, Step::Begin);
            }
            // It waits for the image.
            (Role::Destination, Step::Begin)
                if is_connected && self.source.step == Step::Intend =>
            {
                return None
            }
            (Role::Source, Step::Begin) if self.is_ready && self.source.relay == Relay::Absent => {
                self.source.relay = Relay::Planned;
            }
            (Role::Source, Step::Begin) if self.is_ready => {
                self.source.copy = Copy::Committed;
                self.source.step = Step::Note;
            }
            (Role::Source, Step::Begin) if !is_connected => self.settle(role, Deed::TakeBack),
            (Role::Source, Step::Note) if !self.source.unit.is_fenced => {
                self.source.unit.is_fenced = true;
            }
            (Role::Source, Step::Note) => {
                self.source.noted = Some(State::Committed);
                self.source.step = Step::Wait;
                self.is_told = is_connected;
            }
            (Role::Source, Step::Wait) if self.is_running_told => self.settle(role, Deed::LetGo),
            (Role::Source, Step::Wait) if !is_connected => self.source.step = Step::Doubt,
            (Role::Destination, Step::Begin)
                if is_connected && self.recall == Some(Recall::Served) =>
            {
                self.recall = Some(Recall::Recalled);
            }
            (Role::Destination, Step::Thaw) if self.recall == Some(Recall::Recalled) => {
                self.recall = Some(Recall::Inactive);
            }
            (Role::Destination, Step::Over) if self.recall == Some(Recall::Inactive) => {
                self.recall = Some(Recall::Forgotten);
            }
            (Role::Destination, Step::Begin) if is_connected => {
                self.destination.copy = Copy::Committed;
                self.destination.step = Step::Note;
            }
            (Role::Destination, Step::Begin) => self.settle(role, Deed::GiveUp),
            (Role::Destination, Step::Note) => {
                self.destination.step = Step::Wait;
                self.is_ready = is_connected;
            }
            (Role::Destination, Step::Wait) if self.is_told => self.settle(role, Deed::Run),
            (Role::Destination, Step::Wait) if !is_connected => {
                self.destination.step = Step::Doubt;
            }
            (Role::Destination, Step::Thaw) if self.destination.relay == Relay::Planned => {
                self.destination.relay = Relay::Active;
            }
            (Role::Destination, Step::Thaw) => {
                self.destination.copy = Copy::Runs;
                self.destination.step = Step::Over;
                self.is_running_told = is_connected;
            }
            _ => return None,
        }
        Some(())
    }

    /// The other agent answers.
    fn ask(&mut self, role: Role) -> Option<()> {
        if self.of(role).step != Step::Doubt || self.of(role).answer.is_some() {
            return None;
        }
        let answer = match role {
            Role::Source => {
                let other = &mut self.destination;
                match other.step {
                    Step::Dead => return None,
                    // Who asks has committed.
                    Step::Doubt => {
                        self.settle(Role::Destination, Deed::Run);
                        return Some(());
                    }
                    _ => {}
                }
                let vessel = match other.step == Step::Over && other.copy != Copy::Committed {
                    true => Vessel::Settled,
                    false => Vessel::Waits,
                };
                destination_answers(other.noted, vessel)
            }
            Role::Destination => {
                let other = &self.source;
                if other.step == Step::Dead {
                    return None;
                }
                source_answers(other.noted, other.step != Step::Over)
            }
        };
        if answer == Answer::Undecided {
            return None;
        }
        self.of(role).answer = Some(answer);
        Some(())
    }

    fn crash_agent(&mut self, role: Role) -> Option<()> {
        let host = self.of(role);
        if host.step == Step::Dead {
            return None;
        }
        (host.step, host.answer) = (Step::Dead, None);
        host.copy = match (host.copy, role) {
            (Copy::Frozen, Role::Source) => Copy::Runs,
            (Copy::Frozen, Role::Destination) => Copy::Gone,
            (copy, _) => copy,
        };
        self.is_connected = false;
        Some(())
    }

    fn crash_host(&mut self, role: Role) -> Option<()> {
        let decided = [Some(State::Committed), Some(State::Done)].contains(&self.source.noted);
        let owned = match role {
            Role::Source => !decided || self.destination.copy == Copy::Gone,
            Role::Destination => {
                self.destination.noted == Some(State::Running) || self.source.copy == Copy::Gone
            }
        };
        self.crash_agent(role)?;
        self.is_lost |= owned;
        let unit = &mut self.of(role).unit;
        (unit.is_started, unit.has_rebooted) = (false, !unit.is_settled);
        let is_settled_owner = unit.is_settled && !unit.is_fenced;
        self.has_crashed_later |= is_settled_owner;
        self.is_orphan |= role == Role::Source;
        self.of(role).copy = Copy::Gone;
        self.of(role).relay = Relay::Absent;
        self.recall = self.recall.filter(|_| role == Role::Source);
        Some(())
    }

    /// A new agent goes on where the last one has stopped.
    fn start(&mut self, role: Role) -> Option<()> {
        let host = self.of(role);
        if host.step != Step::Dead {
            return None;
        }
        if host.copy != Copy::Committed && host.relay == Relay::Planned {
            host.relay = Relay::Absent;
        }
        let deed = match host.copy {
            Copy::Committed => Some(recovers(role, host.noted)),
            _ => host.noted.and_then(recovers_note),
        };
        host.step = Step::Over;
        if role == Role::Destination && host.copy != Copy::Committed {
            self.recall = self.recall.map(|recall| match recall {
                Recall::Served | Recall::Recalled => Recall::Served,
                Recall::Inactive | Recall::Forgotten => Recall::Forgotten,
            });
        }
        if let Some(deed) = deed {
            self.settle(role, deed);
        }
        Some(())
    }
}

impl Model for Protocol {
    type State = Hosts;
    type Action = Action;

    fn init_states(&self) -> Vec<Hosts> {
        let host = Host {
            unit: Unit::default(),
            relay: Relay::Absent,
            step: Step::Intend,
            copy: Copy::Frozen,
            noted: None,
            answer: None,
        };
        let hosts = |recall, is_enabled| Hosts {
            source: Host {
                copy: Copy::Runs,
                ..host.clone()
            },
            destination: Host {
                unit: Unit {
                    is_fenced: true,
                    ..host.unit
                },
                ..host.clone()
            },
            recall,
            is_connected: true,
            is_ready: false,
            is_told: false,
            is_running_told: false,
            agent_crashes: 0,
            host_crashes: 0,
            is_lost: false,
            is_orphan: false,
            is_enabled,
            has_written: false,
            has_crashed_later: false,
        };
        vec![
            hosts(None, true),
            hosts(None, false),
            hosts(Some(Recall::Served), false),
        ]
    }

    fn actions(&self, _: &Hosts, actions: &mut Vec<Action>) {
        actions.extend([Action::Disconnect, Action::FailThaw]);
        for role in [Role::Source, Role::Destination] {
            actions.extend([
                Action::Step(role),
                Action::Ask(role),
                Action::Hear(role),
                Action::CrashAgent(role),
                Action::CrashHost(role),
                Action::Start(role),
                Action::StartUnit(role),
                Action::SwitchOver(role),
            ]);
        }
    }

    fn next_state(&self, last: &Hosts, action: Action) -> Option<Hosts> {
        let mut next = last.clone();
        match action {
            Action::Step(role) => next.step(role)?,
            Action::Ask(role) => next.ask(role)?,
            Action::Hear(role) => {
                let host = next.of(role);
                let answer = host.answer.take()?;
                // It may have been settled meanwhile, by a question of the other one.
                if host.step == Step::Doubt {
                    next.settle(role, hears(role, answer));
                }
            }
            Action::Disconnect => next.is_connected = false,
            Action::CrashAgent(role) => {
                next.agent_crashes += 1;
                next.crash_agent(role)?;
            }
            Action::CrashHost(role) => {
                next.host_crashes += 1;
                next.crash_host(role)?;
            }
            Action::Start(role) => next.start(role)?,
            Action::StartUnit(role) => {
                let host = next.of(role);
                host.unit.is_started |=
                    last.is_enabled && !host.unit.is_fenced && host.copy == Copy::Gone;
            }
            Action::SwitchOver(role) => next.of(role).switch_over(role)?,
            Action::FailThaw if next.destination.step == Step::Thaw => {
                next.settle(Role::Destination, Deed::GiveUp);
                // The source's host has died with the other copy: two failures are more than can be borne.
                next.is_lost |= next.source.copy == Copy::Gone;
            }
            Action::FailThaw => return None,
        }
        next.has_written |= next.destination.serves();
        (next != *last).then_some(next)
    }

    fn within_boundary(&self, hosts: &Hosts) -> bool {
        hosts.agent_crashes <= AGENT_CRASHES && hosts.host_crashes <= HOST_CRASHES
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("never two copies", |_, hosts: &Hosts| {
                !hosts.source.serves() || !hosts.destination.serves()
            }),
            Property::always("stale data is never served", |_, hosts: &Hosts| {
                !hosts.has_written || !hosts.source.serves()
            }),
            Property::eventually("a service runs after the last crash", |_, hosts: &Hosts| {
                let is_over = hosts.has_crashed_later && !hosts.is_enabled;
                hosts.host_crashes == HOST_CRASHES
                    && (is_over || hosts.source.serves() || hosts.destination.serves())
            }),
            Property::always(
                "never none, unless its host has died",
                |_, hosts: &Hosts| {
                    hosts.is_lost
                        || hosts.source.copy != Copy::Gone
                        || hosts.destination.copy != Copy::Gone
                },
            ),
            Property::always(
                "the parent has its child or a deputy",
                |_, hosts: &Hosts| {
                    let has_deputy = hosts.source.relay == Relay::Active;
                    hosts.is_orphan || has_deputy == (hosts.source.copy == Copy::Gone)
                },
            ),
            Property::always("a copy that has come has its proxy", |_, hosts: &Hosts| {
                hosts.destination.copy != Copy::Runs || hosts.destination.relay == Relay::Active
            }),
            Property::always(
                "a process at home is not taken for a deputy",
                |_, hosts: &Hosts| {
                    let is_process = matches!(hosts.destination.copy, Copy::Committed | Copy::Runs);
                    !is_process || hosts.recall != Some(Recall::Served)
                },
            ),
            Property::always(
                "an intent without a commit is undone",
                |_, hosts: &Hosts| {
                    let (source, destination) = (&hosts.source, &hosts.destination);
                    let has_stayed = source.copy == Copy::Runs && source.unit.is_settled;
                    let is_given_up =
                        destination.step == Step::Over && destination.noted == Some(State::Aborted);
                    (!has_stayed || !source.unit.is_fenced)
                        && (!is_given_up || destination.relay == Relay::Absent)
                },
            ),
            Property::always("a deputy is not forgotten", |_, hosts: &Hosts| {
                let is_unserved = hosts.recall.is_some_and(|own| own != Recall::Served);
                !(is_unserved
                    && hosts.destination.copy == Copy::Gone
                    && hosts.destination.step == Step::Over)
            }),
            Property::sometimes(
                "the process takes its deputy's place",
                |_, hosts: &Hosts| {
                    hosts.recall == Some(Recall::Forgotten) && hosts.destination.copy == Copy::Runs
                },
            ),
            Property::eventually("one runs in the end", |_, hosts: &Hosts| {
                let copies = [hosts.source.copy, hosts.destination.copy];
                hosts.is_lost || copies.contains(&Copy::Runs)
            }),
            Property::sometimes("the process comes", |_, hosts: &Hosts| {
                hosts.destination.copy == Copy::Runs && hosts.source.noted == Some(State::Done)
            }),
            Property::sometimes("the process comes back", |_, hosts: &Hosts| {
                hosts.source.copy == Copy::Runs && hosts.agent_crashes == AGENT_CRASHES
            }),
        ]
    }
}

#[test]
fn exactly_one_copy_runs_whatever_happens() {
    let checker = Protocol.checker().threads(2).spawn_bfs().join();
    checker.assert_properties();
    // Otherwise it has not looked at much.
    assert!(checker.unique_state_count() > 500);
}
