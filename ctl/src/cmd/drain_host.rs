// SPDX-License-Identifier: GPL-2.0
//! Migrates and saves the jobs of `pmigctl drain`, through the local agent.

use super::context;
use crate::cli::progress::Progress;
use crate::cli::reboot::RebootArgs;
use crate::cli::DrainArgs;
use crate::cmd::checkpoint;
use crate::cmd::context::Context;
use crate::cmd::interrupt;
use crate::cmd::migrate::in_milliseconds;
use crate::cmd::reboot;
use pmig_agent::api::checkpoint::CheckpointRequest;
use pmig_agent::api::checkpoint::Place;
use pmig_agent::api::checkpoint::Settings;
use pmig_agent::api::cluster::Placement;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::client::Client;
use pmig_agent::explain::Explainer;
use pmig_agent::history::History;
use pmig_agent::host::machine::read_only;
use pmig_agent::membership;
use pmig_agent::reboot::save;
use pmig_checkpoint::series;
use pmig_cluster::placement;
use pmig_cluster::placement::Demand;
use pmig_core::obstacle::source::DIRECTORY_LOST;
use pmig_drain::deadline::storage_rate;
use pmig_drain::deadline::Deadline;
use pmig_drain::deadline::Route;
use pmig_drain::group;
use pmig_drain::group::Member;
use pmig_drain::report::DrainReport;
use pmig_drain::report::Outcome;
use pmig_drain::run::Host;
use pmig_host::found::Found;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use pmig_proto::StrategyName;
use pmig_proto::Target;
use pmig_runtime::systemd::manager;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;
use std::time::UNIX_EPOCH;

/// Returns the CPU time of a process and its descendants. It only orders the jobs.
pub(super) fn cpu_ticks(pid: u32) -> u64 {
    process_tree::below(&[pid])
        .unwrap_or_else(|_| vec![pid])
        .iter()
        .filter_map(|pid| Stat::read(pid).ok()?.cpu_ticks())
        .sum()
}

/// Returns the other hosts of the cluster that are ready and have these labels, by name.
fn members(context: &Context, labels: &[String]) -> Result<Vec<PeerAddress>, Failure> {
    let demand = Demand {
        labels: labels.to_vec(),
        ..Demand::default()
    };
    let mut all = Client::connect(&context.socket)?.nodes()?;
    all.retain(|node| !node.is_local && placement::quote(node, &demand).is_ok());
    if all.is_empty() {
        let which = if labels.is_empty() {
            "of the cluster"
        } else {
            "with these labels"
        };
        return Err(Failure::new(
            FailureCode::NoNodes,
            format!("no other host {which} is ready: see `pmigctl nodes --all`"),
        ));
    }
    Ok(all
        .into_iter()
        .map(|node| PeerAddress {
            host: node.name,
            port: node.address.port(),
        })
        .collect())
}

/// The local host's implementation of [`Host`].
pub(super) struct LocalHost<'a> {
    context: &'a Context,
    arguments: &'a DrainArgs,
    is_recallable: bool,
    addresses: Vec<PeerAddress>,
    chooses: bool,
    deadline: Option<Deadline>,
    /// The notes of each checkpoint, by PID.
    checkpoint_notes: Mutex<HashMap<u32, Vec<ObstacleReport>>>,
}

impl<'a> LocalHost<'a> {
    pub(super) fn new(
        context: &'a Context,
        arguments: &'a DrainArgs,
        is_recallable: bool,
    ) -> Result<Self, Failure> {
        let begin = Instant::now();
        let (mut chooses, labels) = (true, &arguments.among.labels);
        let addresses = match context.nodes(&arguments.to, arguments.to_port) {
            _ if !labels.is_empty() => members(context, labels),
            Err(failure)
                if failure.code == FailureCode::NoNodes && arguments.checkpoint.is_none() =>
            {
                members(context, labels).map_err(|why| context::no_members(failure, &why))
            }
            named => {
                chooses = false;
                named
            }
        };
        let addresses = match addresses {
            Err(failure)
                if failure.code == FailureCode::NoNodes && arguments.checkpoint.is_some() =>
            {
                Vec::new()
            }
            addresses => addresses?,
        };
        let directory = arguments
            .checkpoint
            .as_deref()
            .filter(|_| !arguments.dry_run);
        directory.map_or(Ok(()), checkpoint::make_directory)?;
        let deadline = |limit| {
            // If the directory fails, so does each checkpoint, and migrations go on.
            Deadline::new(
                begin,
                limit,
                History::new(&context::state_directory()).rate(),
                directory.and_then(|own| storage_rate(own).ok()),
            )
        };
        Ok(Self {
            context,
            arguments,
            is_recallable,
            addresses,
            chooses,
            deadline: arguments
                .deadline
                .filter(|_| !arguments.dry_run)
                .map(deadline),
            checkpoint_notes: Mutex::default(),
        })
    }

    pub(super) fn destinations(&self) -> Vec<String> {
        self.addresses.iter().map(ToString::to_string).collect()
    }

    /// Replaces the notes on a migration that has not happened with those of the checkpoint.
    pub(super) fn add_checkpoint_notes(&self, report: &mut DrainReport) {
        for item in &mut report.processes {
            if let Some(notes) = lock(&self.checkpoint_notes).remove(&item.pid) {
                item.obstacles.retain(ObstacleReport::refuses);
                item.obstacles.extend(notes);
            }
        }
    }

    /// Returns the request for `target`, without a destination.
    fn request(&self, target: Target) -> MigrateRequest {
        let arguments = self.arguments;
        MigrateRequest {
            // The drain has found the groups.
            targets_only: true,
            home: match (arguments.sever, arguments.temporary) {
                (true, _) => HomeMode::Sever,
                (_, true) => HomeMode::Temporary,
                _ => HomeMode::Drain,
            },
            copies: arguments.copy_files,
            accepted: arguments.risks.accept.clone(),
            bandwidth: arguments.rate.bandwidth,
            is_recallable: self.is_recallable,
            // It sends each page once, and leaves none on this host.
            strategy: arguments
                .deadline
                .map_or(StrategyName::Auto, |_| StrategyName::StopAndCopy),
            ..MigrateRequest::of(target)
        }
    }

    fn obstacles(&self, process: &ProcessFacts) -> Result<Vec<Found>, Failure> {
        let machine = read_only(self.context.machine(), &context::state_directory());
        let explainer = Explainer::new(machine, self.request(Target::Process(process.pid)));
        let mut all: Vec<_> = explainer.here()?.iter().map(Found::from).collect();
        // A checkpoint is restored where the directory is.
        all.retain(|one| self.arguments.checkpoint.is_none() || one.obstacle != &DIRECTORY_LOST);
        Ok(all)
    }

    /// Runs `work` with its timeout and a progress bar, unless it would miss the deadline.
    fn in_time<T>(
        &self,
        what: &str,
        pids: &[u32],
        route: Route,
        work: impl FnOnce(Option<u64>, &Progress) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        interrupt::check()?;
        let (begin, bytes) = (
            Instant::now(),
            process_tree::below(pids)
                .map_err(pmig_proto::system_error("the processes"))?
                .into_iter()
                .flat_map(process_tree::resident_bytes)
                .sum(),
        );
        let left = self
            .deadline
            .as_ref()
            .map(|own| own.allow(route, bytes))
            .transpose()?;
        // Parallel progress bars would overwrite each other.
        let display = if self.addresses.len() > 1 {
            Progress::plain
        } else {
            Progress::new
        };
        let title = match pids {
            [pid] => format!("{what} {pid}"),
            group => format!("{what} {} services and containers", group.len()),
        };
        let progress = display(&title, self.context.json);
        let result = work(
            left.into_iter()
                .chain(self.arguments.timeout)
                .min()
                .map(in_milliseconds),
            &progress,
        );
        progress.finish();
        result.inspect(|_| {
            self.deadline
                .iter()
                .for_each(|own| own.learn(route, bytes, begin.elapsed()))
        })
    }

    /// Saves what has stayed for the next boot: as one group, and then singly what that has not kept.
    pub(super) fn save_for_reboot(&self, report: &mut DrainReport) -> io::Result<()> {
        let Some(directory) = self
            .arguments
            .checkpoint
            .as_deref()
            .filter(|_| self.arguments.for_reboot)
        else {
            return Ok(());
        };
        let stayed = Vec::from_iter(
            report
                .processes
                .iter_mut()
                .filter(|item| item.outcome.stayed()),
        );
        let arguments = RebootArgs {
            dry_run: false,
            except: Vec::new(),
            twin: Default::default(),
            kexec: false,
            kernel: None,
            at_shutdown: true,
            drained: Some((
                stayed.iter().map(|item| item.pid).collect(),
                std::path::absolute(directory)?,
            )),
            risks: self.arguments.risks.clone(),
        };
        if !stayed.is_empty() && reboot::run(self.context, &arguments, false).is_err() {
            eprintln!("pmigctl: the work is saved one by one instead");
        }
        let has_group = save::is_committed()?;
        for item in stayed {
            item.outcome = match has_group && process_tree::is_ending(item.pid) {
                true => Outcome::Saved {
                    path: directory.display().to_string(),
                },
                false if !item.is_due_for_checkpoint() => continue,
                false => self
                    .save_alone(directory, item.pid)
                    .unwrap_or_else(|failure| Outcome::Failed { failure }),
            };
        }
        Ok(())
    }

    fn save_alone(&self, directory: &Path, pid: u32) -> Result<Outcome, Failure> {
        self.in_time("saving", &[pid], Route::Storage, |timeout_ms, progress| {
            self.save_to(directory, pid, timeout_ms, progress)
        })
    }

    fn save_to(
        &self,
        directory: &Path,
        pid: u32,
        timeout_ms: Option<u64>,
        progress: &Progress,
    ) -> Result<Outcome, Failure> {
        let process = ProcessFacts::read(pid)
            .map_err(pmig_proto::system_error("the process"))?
            .ok_or_else(|| Failure::new(FailureCode::NoSuchProcess, "it has exited"))?;
        // A checkpoint would not mind a pipe as a standard stream.
        if self.deadline.is_some() && !self.arguments.sever {
            let found = self.obstacles(&process)?;
            if found.iter().any(Found::refuses) {
                return Err(Failure::not_movable(
                    found.iter().map(Found::report).collect(),
                ));
            }
        }
        let name = process
            .comm
            .replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let request = CheckpointRequest {
            target: Target::Process(pid),
            place: Place::File(format!("{time}-{name}-{pid}{}", series::SUFFIX).into()),
            settings: Settings {
                copies: self.arguments.copy_files,
                severs: self.arguments.sever,
                ..Settings::default()
            },
            stops: true,
            forces: false,
            timeout_ms,
            with_data: false,
            accepted: self.arguments.risks.accept.clone(),
        };
        checkpoint::save(&self.context.socket, &request, directory, progress).map(|mut report| {
            // A checkpoint has no destination yet.
            report
                .obstacles
                .retain(|note| !note.refuses() && note.side == Side::Source);
            lock(&self.checkpoint_notes).insert(pid, report.obstacles);
            Outcome::Saved { path: report.path }
        })
    }
}

impl Host for LocalHost<'_> {
    fn explain(&self, process: &ProcessFacts) -> Result<Vec<Found>, Failure> {
        match self.deadline {
            // Each is checked in its turn, which may never come.
            Some(_) => Ok(Vec::new()),
            None => self.obstacles(process),
        }
    }

    fn migrate(
        &self,
        members: &[(u32, Target)],
        to: usize,
        is_dry: bool,
    ) -> Result<Migrated, Failure> {
        let (pids, mut companions): (Vec<u32>, Vec<Target>) = members.iter().cloned().unzip();
        let target = companions.remove(0);
        let unknown = || Failure::new(FailureCode::UnknownHost, "there is no such destination");
        let address = self.addresses.get(to).ok_or_else(unknown)?;
        interrupt::check()?;
        self.context.ssh().log_in(address)?;
        self.in_time(
            if is_dry { "checking" } else { "moving" },
            &pids,
            Route::Link,
            |timeout_ms, progress| {
                let placement = self.chooses.then(|| Placement {
                    labels: self.arguments.among.labels.clone(),
                    is_new: false,
                });
                let request = MigrateRequest {
                    companions,
                    host: if self.chooses {
                        String::new()
                    } else {
                        address.host.clone()
                    },
                    port: address.port,
                    placement,
                    dry_run: is_dry,
                    timeout_ms,
                    ..self.request(target)
                };
                let agent = Client::connect(&self.context.socket)?;
                let _guard = interrupt::guard(&agent)?;
                agent.migrate(&request, |event| progress.show(event))
            },
        )
    }

    fn group(&self, roots: &[&ProcessFacts]) -> Result<Vec<Member>, Failure> {
        if !nix::unistd::geteuid().is_root() {
            return Ok(Vec::new());
        }
        group::find(roots, Some(&self.context.config.read()?))
            .map_err(pmig_proto::system_error("the services and containers"))
    }

    fn has_listener(&self, member: &Target) -> Result<bool, Failure> {
        membership::has_listener(member).map_err(pmig_proto::system_error("the sockets"))
    }

    fn links(&self, member: &Target) -> Result<Vec<String>, Failure> {
        group::links(member, &self.context.config.read()?)
            .map_err(pmig_proto::system_error("the services and containers"))
    }

    fn is_last_chance(&self) -> bool {
        // At shutdown, a drain with `--sever` follows any other.
        self.arguments.sever
            && manager::is_shutting_down().unwrap_or_else(|error| {
                eprintln!("pmigctl: cannot tell whether this host shuts down: {error}");
                false
            })
    }

    fn chooses(&self) -> bool {
        self.chooses
    }

    fn has_time(&self) -> bool {
        self.deadline.is_none() && interrupt::check().is_ok()
    }

    fn save(&self, pid: u32, is_dry: bool) -> Option<Result<Outcome, Failure>> {
        let directory = self.arguments.checkpoint.as_deref()?;
        match is_dry {
            true => Some(Ok(Outcome::WouldSave)),
            false => (!self.arguments.for_reboot).then(|| self.save_alone(directory, pid)),
        }
    }
}
