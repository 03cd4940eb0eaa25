// SPDX-License-Identifier: GPL-2.0
//! `pmigctl drain`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::DrainArgs;
use crate::cmd::context;
use crate::cmd::context::Context;
use crate::cmd::drain_host;
use crate::cmd::drain_host::LocalHost;
use crate::cmd::drain_text;
use crate::cmd::interrupt;
use crate::cmd::table;
use crate::cmd::ties;
use crate::cmd::twin;
use anyhow::Context as _;
use nix::errno::Errno;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::signal::raise;
use nix::sys::signal::Signal;
use nix::unistd::geteuid;
use nix::unistd::User;
use pmig_agent::client::Client;
use pmig_agent::cordon::Cordon;
use pmig_agent::cordon::Maintenance;
use pmig_agent::reboot::away::Away;
use pmig_agent::reboot::save;
use pmig_drain::report::DrainReport;
use pmig_drain::report::Item;
use pmig_drain::report::Outcome;
use pmig_drain::run::Drain;
use pmig_drain::selection::Criteria;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_proto::StatusReport;
use pmig_proto::TieReport;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_runtime::systemd::manager;
use pmig_runtime::targets;
use pmig_switchover::Workloads;
use pmig_sys::deadline::Deadline;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::thread;
use std::time::Duration;

/// How long to wait for incoming migrations to finish.
const ARRIVAL_LIMIT: Duration = Duration::from_secs(60);

/// Polling interval of that wait.
const PAUSE: Duration = Duration::from_millis(500);

/// Plans the drain and, unless this is a dry run, carries it out.
pub(super) fn run(
    context: &Context,
    arguments: &DrainArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    if let Some(node) = arguments.node.as_ref().filter(|_| !arguments.here)
        && nix::unistd::gethostname()? != node.as_str()
    {
        return run_over_ssh(context, node);
    }
    if arguments.here {
        thread::spawn(exit_on_disconnect);
    }
    let mut criteria = Criteria {
        users: arguments
            .user
            .iter()
            .map(|name| user(name))
            .collect::<anyhow::Result<_>>()?,
        pids: arguments.pid.clone(),
        cgroups: arguments.cgroup.clone(),
        services: arguments.service.clone(),
        system: arguments.system,
        excepted: Vec::new(),
    };
    if arguments.temporary && arguments.system && !arguments.no_twin && criteria.is_whole_host() {
        if !save::is_committed()? && Away::current()?.is_none() {
            return twin::drain(context, arguments, verbose);
        }
        eprintln!("pmigctl: this host's work is already saved or in its twin, so this drains only what is left");
    } else if arguments.keep_twin || !arguments.leave_dir.is_empty() {
        anyhow::bail!("--leave-dir and --keep-twin apply only to a twin, which --temporary --system uses for a whole host: leave them out");
    }
    let excepted_users: anyhow::Result<Vec<u32>> = arguments
        .except_user
        .iter()
        .map(|name| user(name))
        .collect();
    let excepted_users = excepted_users?;
    for target in &arguments.except {
        targets::excepted(target)?;
    }
    let maintenance = Maintenance::of(&context::state_directory());
    let is_recallable = arguments.recallable || (geteuid().is_root() && maintenance.is_set());
    let host = LocalHost::new(context, arguments, is_recallable)?;
    let names = host.destinations();
    let mut arrivals = Vec::new();
    // Cordon before listing the processes: one that arrived later would be missed.
    if criteria.is_whole_host() && !arguments.dry_run {
        // Reports a missing agent or missing privileges before the cordon is set.
        Client::connect(&context.socket)?.status()?;
        Cordon::of(&context.socket)
            .set()
            .context("cannot mark this host as drained")?;
        if arguments.temporary {
            maintenance
                .begin()
                .context("cannot keep this host drained across reboots")?;
        }
        if arguments.deadline.is_none() {
            wait_for_departures(&context.socket)?;
        }
        let unsettled = match geteuid().is_root() {
            true => std::path::absolute(context::state_directory())
                .and_then(|state| Workloads::new(&state).unsettled())
                .context("cannot read the ownership records")?,
            false => Vec::new(),
        };
        arrivals = wait_for_arrivals(
            &context.socket,
            &unsettled,
            arguments
                .deadline
                .map_or(ARRIVAL_LIMIT, |all| ARRIVAL_LIMIT.min(all / 10)),
        )?;
    }
    if matches!(manager::is_booting(), Ok(true)) {
        eprintln!("pmigctl: this host is still booting, and what starts later stays here: drain again when it is up");
    }
    let processes = ProcessFacts::all().context("cannot list the processes")?;
    for unit in idle_services(&criteria.services, &processes) {
        // An earlier drain may have moved it.
        if !matches!(fence::state_of(&unit), Ok(Some(Fenced::Away))) {
            eprintln!("pmigctl: no process runs in {unit}, so neither it nor its data moves: start it, or name the unit that has its processes");
        }
    }
    let theirs = processes
        .iter()
        .filter(|one| excepted_users.contains(&one.uid));
    criteria.excepted.extend(theirs.map(|one| one.pid));
    for target in &arguments.except {
        criteria.excepted.extend(targets::roots(target)?);
    }
    let mut drain = Drain::plan(&names, &processes, &criteria, &OwnProcess::read()?, &host)?;
    if arguments.deadline.is_some() {
        drain.sort_by_value(drain_host::cpu_ticks);
    }
    // JSON output omits the plan, so querying the destinations would only cost time.
    let has_plan = arguments.dry_run || !context.json && arguments.deadline.is_none();
    let plan = has_plan.then(|| {
        drain.ask(&host);
        drain.report().clone()
    });
    if let Some(plan) = plan.as_ref().filter(|_| !context.json) {
        let warnings = warnings(plan, &criteria, arguments, verbose);
        drain_text::write_plan(&mut io::stdout().lock(), plan, &warnings, verbose)?;
    }
    if arguments.dry_run {
        return finish(context, drain.report(), &criteria, arguments);
    }
    interrupt::catch()?;
    let mut report = drain.run(&host);
    host.save_for_reboot(&mut report)?;
    host.add_checkpoint_notes(&mut report);
    if !context.json {
        drain_text::write_result(&mut io::stdout().lock(), &report, plan.as_ref(), verbose)?;
    }
    let status = finish(context, &report, &criteria, arguments)?;
    for migration in &arrivals {
        eprintln!("pmigctl: the migration {migration} had not ended, so its job may be here: see `pmigctl status`, and drain again");
    }
    interrupt::pass_on()?;
    Ok(match status {
        ExitStatus::Success if !arrivals.is_empty() => ExitStatus::Stayed,
        status => status,
    })
}

/// Returns the units among `names` that have no process.
fn idle_services(names: &[String], processes: &[ProcessFacts]) -> Vec<String> {
    let running: BTreeSet<&str> = processes
        .iter()
        .flat_map(|process| process.cgroup.split('/'))
        .collect();
    names
        .iter()
        .map(|name| format!("{}.service", name.strip_suffix(".service").unwrap_or(name)))
        .filter(|unit| !running.contains(unit.as_str()))
        .collect()
}

/// Raises `SIGHUP` when stdout is closed. Without a terminal, sshd sends no signal when its client disconnects.
fn exit_on_disconnect() {
    let out = io::stdout();
    if poll(
        &mut [PollFd::new(out.as_fd(), PollFlags::empty())],
        PollTimeout::NONE,
    )
    .is_ok()
    {
        let _ = raise(Signal::SIGHUP);
    }
}

/// Runs the same command on `node` over ssh. A login is needed because cluster members cannot order each other to
/// drain.
fn run_over_ssh(context: &Context, node: &str) -> anyhow::Result<ExitStatus> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words = shlex::try_join(words.iter().map(String::as_str).chain(["--here"]))?;
    let status = context.ssh().pmigctl(&[], node, &words).status();
    // Codes from 126 up come from the shell or from ssh.
    if let Some(code @ ..126) = status.context("cannot start ssh")?.code() {
        std::process::exit(code);
    }
    let text = format!("pmigctl did not complete over ssh on {node}: `pmigctl history` there shows what was migrated");
    Err(Failure::new(FailureCode::CannotConnect, text).into())
}

/// Returns the migrations that may yet start something on this host. A workload with an `unsettled` departure is started
/// again if it has never run elsewhere, even after a reboot.
fn incoming(status: &StatusReport, unsettled: &[(MigrationId, Role)]) -> Vec<MigrationId> {
    let active = status
        .active
        .iter()
        .filter(|active| active.role == Role::Destination)
        .map(|active| active.migration);
    let in_doubt = status
        .in_doubt
        .iter()
        .filter(|doubt| match doubt.role {
            Role::Destination => doubt.copy_here,
            Role::Source => unsettled.contains(&(doubt.migration, doubt.role)),
        })
        .map(|doubt| doubt.migration);
    active.chain(in_doubt).collect()
}

/// Cancels incoming migrations, and waits for those that can no longer be cancelled. Returns those that outlast `limit`.
fn wait_for_arrivals(
    socket: &Path,
    unsettled: &[(MigrationId, Role)],
    limit: Duration,
) -> Result<Vec<MigrationId>, Failure> {
    let agent = || Client::connect(socket);
    let deadline = Deadline::after(limit);
    loop {
        let arrivals = incoming(&agent()?.status()?, unsettled);
        if arrivals.is_empty() || deadline.has_passed() {
            return Ok(arrivals);
        }
        for migration in arrivals {
            if let Err(failure) = agent()?.cancel(&migration.to_string()) {
                tracing::debug!(%failure, "cannot cancel an incoming migration");
            }
        }
        thread::sleep(PAUSE);
    }
}

/// Waits for the outgoing migrations that are under way, such as those of an interrupted drain.
fn wait_for_departures(socket: &Path) -> Result<(), Failure> {
    let active = || Ok::<_, Failure>(Client::connect(socket)?.status()?.active);
    for earlier in active()?
        .iter()
        .filter(|earlier| earlier.role == Role::Source)
    {
        eprintln!("pmigctl: waiting for the migration {}", earlier.migration);
        while active()?
            .iter()
            .any(|now| now.migration == earlier.migration)
        {
            thread::sleep(PAUSE);
        }
    }
    Ok(())
}

fn user(name: &str) -> anyhow::Result<u32> {
    if let Ok(number) = name.parse() {
        return Ok(number);
    }
    match User::from_name(name) {
        Ok(Some(user)) => Ok(user.uid.as_raw()),
        // NSS modules also report an unknown name by these errors (getpwnam(3)).
        Ok(None) | Err(Errno::ENOENT | Errno::ESRCH) => {
            let text = format!(
                "there is no user `{name}`: give a login name or a UID, for example alice or 1000"
            );
            Err(Failure::new(FailureCode::UnknownUser, text).into())
        }
        Err(error) => Err(error).with_context(|| format!("cannot look up the user `{name}`")),
    }
}

/// Returns the processes on other hosts whose home node this is.
fn dependents(context: &Context) -> Result<Vec<TieReport>, Failure> {
    let mut all = Client::connect(&context.socket)?.ties()?;
    all.retain(|relay| relay.is_home);
    Ok(all)
}

fn finish(
    context: &Context,
    report: &DrainReport,
    criteria: &Criteria,
    arguments: &DrainArgs,
) -> anyhow::Result<ExitStatus> {
    let protects_ties = criteria.is_whole_host() && !arguments.sever;
    let (dependents, is_unsure) = match dependents(context) {
        Ok(all) => (all, false),
        // A dry run needs no agent.
        Err(failure) if protects_ties && !report.dry_run => {
            eprintln!(
                "pmigctl: cannot tell whether processes elsewhere depend on this host: {failure}"
            );
            (Vec::new(), true)
        }
        Err(_) => (Vec::new(), false),
    };
    if context.json {
        #[derive(Serialize)]
        struct Totals<'a> {
            moved: usize,
            saved: usize,
            stayed: usize,
            left_alone: usize,
            dependents: &'a [TieReport],
            #[serde(flatten)]
            report: &'a DrainReport,
        }
        let totals = Totals {
            moved: report.moved(),
            saved: report.saved(),
            stayed: report.stayed(),
            left_alone: report.left_alone(),
            dependents: &dependents,
            report,
        };
        output::print_json("drain", totals)?;
    } else if !report.dry_run {
        if geteuid().is_root() && Maintenance::of(&context::state_directory()).is_set() {
            writeln!(
                io::stdout(),
                "This host stays drained, also after a reboot, until `pmigctl undrain --recall`."
            )?;
        } else if Cordon::of(&context.socket).is_set() {
            writeln!(
                io::stdout(),
                "This host refuses incoming migrations until `pmigctl undrain` or the next boot."
            )?;
        }
    }
    let breaks = |one: &TieReport| {
        let mut own = one.clone();
        // Those wait through the reboot.
        own.ties
            .retain(|kind| !arguments.temporary || kind != "files");
        ties::is_hard(&own) || !arguments.temporary && ties::forwards_connections(one)
    };
    let would_break = protects_ties && dependents.iter().any(breaks);
    if !context.json && !dependents.is_empty() {
        let mut out = io::stdout().lock();
        // `pmigctl status` lists the services and containers whose clients are forwarded.
        let mut jobs = dependents.clone();
        jobs.retain(ties::is_of_job);
        if !jobs.is_empty() {
            writeln!(out, "Processes elsewhere whose home node this is:")?;
            ties::write(&mut out, &jobs)?;
        }
        if dependents.iter().any(ties::forwards_connections) {
            writeln!(
                out,
                "Forwarded connections are reset when this host shuts down."
            )?;
        }
        if would_break {
            writeln!(
                out,
                "Their pipes, sockets and files break if this host is switched off; --sever accepts that, and with --temporary files wait for its reboot."
            )?;
        }
    }
    Ok(match report.exit_status() {
        _ if would_break => ExitStatus::Stayed,
        ExitStatus::Success if is_unsure => ExitStatus::Stayed,
        status => status,
    })
}

/// Returns what a shutdown after this `plan` would affect, besides processes.
fn warnings(
    plan: &DrainReport,
    criteria: &Criteria,
    arguments: &DrainArgs,
    verbose: bool,
) -> Vec<String> {
    let mut all = Vec::new();
    if criteria.is_whole_host() && geteuid().is_root() {
        all.extend(unclaimed(plan, verbose));
    }
    let is_moving_job = |item: &Item| item.outcome == Outcome::WouldMove && item.workload.is_none();
    if arguments.temporary && plan.processes.iter().any(is_moving_job) {
        all.push("The reboot empties /run/user. A user's last logout removes their files in /dev/shm, unless you run `loginctl enable-linger USER`.".to_owned());
    }
    all
}

/// Names the local data that no workload of the plan takes along.
fn unclaimed(plan: &DrainReport, verbose: bool) -> Option<String> {
    // A refusal comes without the notes that say what its group would take along.
    if plan
        .processes
        .iter()
        .any(|item| item.workload.is_some() && item.outcome.stayed())
    {
        return None;
    }
    let notes = plan.processes.iter().flat_map(|item| &item.obstacles);
    let claimed: BTreeSet<_> = notes
        .filter(|note| obstacles::is_of_data(note))
        .filter_map(|note| note.path())
        .collect();
    match pmig_discovery::unclaimed_data(|path| claimed.contains(path)) {
        Ok(paths) if paths.is_empty() => None,
        Ok(paths) => {
            let paths = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy()));
            let paths = match verbose {
                true => paths.join(", "),
                false => table::some_of(&paths),
            };
            Some(format!("This data stays, unless [copy-dirs] in pmig.toml gives it to a service or container: {paths}"))
        }
        Err(error) => Some(format!("Cannot tell which local data stays: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_agent::api::Reply;
    use pmig_agent::api::Request;
    use pmig_proto::InDoubtMigration;
    use std::os::unix::net::UnixListener;

    #[test]
    fn an_arrival_that_outlasts_the_wait_is_named() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let socket = directory.path().join("agent");
        let listener = UnixListener::bind(&socket)?;
        let doubt = |byte, role| InDoubtMigration {
            migration: MigrationId::from_bytes([byte; 16]),
            role,
            pid: 5,
            peer: "b".into(),
            copy_here: true,
            attempts: 1,
            last_error: String::new(),
        };
        let rebooted = InDoubtMigration {
            copy_here: false,
            ..doubt(3, Role::Source)
        };
        let unsettled = [(rebooted.migration, rebooted.role)];
        let status = Reply::Status(StatusReport {
            agent: String::new(),
            stopping: false,
            drained: true,
            available_bytes: 0,
            active: Vec::new(),
            in_doubt: vec![
                doubt(1, Role::Source),
                doubt(2, Role::Destination),
                rebooted,
            ],
            sessions: Vec::new(),
        });
        let agent = thread::spawn(move || {
            let (mut stream, _) = listener.accept()?;
            pmig_proto::read_body::<Request>(&mut stream)?;
            anyhow::Ok(pmig_proto::write_body(&mut stream, &status)?)
        });
        assert_eq!(
            wait_for_arrivals(&socket, &unsettled, Duration::ZERO)?,
            [[2; 16], [3; 16]].map(MigrationId::from_bytes)
        );
        agent.join().expect("no panic")
    }

    #[test]
    fn a_named_service_without_processes_is_found() {
        let process = ProcessFacts {
            cgroup: "/system.slice/system-db.slice/db@main.service/worker".into(),
            ..ProcessFacts::default()
        };
        let names = ["db", "db@main", "db@main.service", "web.service"].map(str::to_owned);
        assert_eq!(
            idle_services(&names, &[process]),
            ["db.service", "web.service"]
        );
    }
}
