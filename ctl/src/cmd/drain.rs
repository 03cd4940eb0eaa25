// SPDX-License-Identifier: GPL-2.0
//! `pmigctl drain`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::DrainArgs;
use crate::cmd::context;
use crate::cmd::context::Context;
use crate::cmd::drain_host;
use crate::cmd::drain_host::LocalHost;
use crate::cmd::drain_notes;
use crate::cmd::table;
use crate::cmd::ties;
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
use pmig_agent::api::extension::Extension;
use pmig_agent::client::Client;
use pmig_agent::drain::cordon::Cordon;
use pmig_agent::drain::cordon::Maintenance;
use pmig_agent::drain::report::DrainReport;
use pmig_agent::drain::report::Item;
use pmig_agent::drain::report::Outcome;
use pmig_agent::drain::report::SYSTEM_DAEMON;
use pmig_agent::drain::run::Drain;
use pmig_agent::drain::selection::Criteria;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_proto::printable;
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
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long to wait for incoming migrations to finish.
const ARRIVAL_LIMIT: Duration = Duration::from_secs(60);

/// Polling interval of that wait.
const PAUSE: Duration = Duration::from_millis(500);

/// Plans the drain and, unless this is a dry run, carries it out.
pub(super) fn run(
    context: &Context,
    arguments: &DrainArgs,
    extension: &Extension,
) -> anyhow::Result<ExitStatus> {
    if let Some(node) = arguments.node.as_ref().filter(|_| !arguments.here) {
        if nix::unistd::gethostname()? != node.as_str() {
            return run_over_ssh(context, node);
        }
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
    let excepted_users: anyhow::Result<Vec<u32>> = arguments
        .except_user
        .iter()
        .map(|name| user(name))
        .collect();
    let excepted_users = excepted_users?;
    let maintenance = Maintenance::of(&context::state_directory());
    let extension = Extension {
        recallable: extension.recallable || (geteuid().is_root() && maintenance.is_set()),
        ..extension.clone()
    };
    let host = LocalHost::new(context, arguments, &extension)?;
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
    if arguments.dry_run {
        drain.ask(&host);
        return finish(context, drain.report(), &criteria, arguments);
    }
    // JSON output omits the plan, so querying the destinations would only cost time.
    if !context.json && arguments.deadline.is_none() {
        drain.ask(&host);
        print_plan(drain.report(), arguments)?;
        print_unclaimed(drain.report(), &criteria)?;
    }
    let mut report = drain.run(&host);
    host.add_checkpoint_notes(&mut report);
    let status = finish(context, &report, &criteria, arguments)?;
    for migration in &arrivals {
        eprintln!("pmigctl: the migration {migration} had not ended, so its job may be here: see `pmigctl status`, and drain again");
    }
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
    let begin = Instant::now();
    loop {
        let arrivals = incoming(&agent()?.status()?, unsettled);
        if arrivals.is_empty() || begin.elapsed() >= limit {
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
    let agent = || Client::connect(&context.socket);
    let mut all = match agent()?.ties() {
        // An agent of a release without relays hangs up on this request, but so does one that is busy or dying.
        Err(failure) if failure.code == FailureCode::NoAgent => {
            agent()?.status()?;
            match agent()?.ties() {
                Err(failure) if failure.code == FailureCode::NoAgent => Vec::new(),
                all => all?,
            }
        }
        all => all?,
    };
    all.retain(|one| one.is_home);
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
    } else if report.dry_run {
        print_plan(report, arguments)?;
        print_unclaimed(report, criteria)?;
    } else {
        print_result(report)?;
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
        writeln!(out, "Processes elsewhere whose home node this is:")?;
        ties::write(&mut out, &dependents)?;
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

fn destinations(report: &DrainReport) -> String {
    match report.destinations.as_slice() {
        [] => String::new(),
        all => format!(" to {}", all.join(", ")),
    }
}

fn saved(report: &DrainReport, words: &str) -> String {
    match report.saved() {
        0 => String::new(),
        count => format!(", {count} {words}"),
    }
}

fn print_plan(report: &DrainReport, arguments: &DrainArgs) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "Drain{}: {} to move{}, {} cannot be moved, {} left alone",
        destinations(report),
        report.moved(),
        saved(report, "to save"),
        report.stayed(),
        report.left_alone()
    )?;
    print_items(&mut out, report)?;
    let is_moving_job = |item: &Item| item.outcome == Outcome::WouldMove && item.workload.is_none();
    if arguments.temporary && report.processes.iter().any(is_moving_job) {
        writeln!(out, "At a user's last logout, logind removes that user's files in /run/user and /dev/shm, unless you run `loginctl enable-linger USER`.")?;
        writeln!(out, "The reboot empties /run/user in any case.")?;
    }
    print_daemons(&mut out, report)
}

/// Names the local data that no workload of the plan takes along.
fn print_unclaimed(report: &DrainReport, criteria: &Criteria) -> io::Result<()> {
    if !criteria.is_whole_host() || !geteuid().is_root() {
        return Ok(());
    }
    let notes = report.processes.iter().flat_map(|item| &item.obstacles);
    // The object is a path, and then its size and reason in parentheses.
    let claimed: BTreeSet<&str> = notes
        .filter(|note| obstacles::is_of_data(note))
        .flat_map(|note| {
            note.object
                .match_indices(" (")
                .map(move |(end, _)| &note.object[..end])
        })
        .collect();
    let mut out = io::stdout().lock();
    match pmig_discovery::unclaimed_data(|path| claimed.contains(&*path.to_string_lossy())) {
        Ok(paths) if paths.is_empty() => Ok(()),
        Ok(paths) => {
            writeln!(
                out,
                "These have local data that no service or container takes along:"
            )?;
            paths
                .iter()
                .try_for_each(|path| writeln!(out, "  {}", printable(&path.to_string_lossy())))
        }
        Err(error) => writeln!(out, "Cannot tell which local data stays: {error}"),
    }
}

/// Names the services that stop with this host.
fn print_daemons(out: &mut dyn Write, report: &DrainReport) -> io::Result<()> {
    let (mut unselected, mut others) = (BTreeSet::new(), BTreeSet::new());
    for item in &report.processes {
        if let (Outcome::LeftAlone { reason }, Some(unit)) = (&item.outcome, &item.workload) {
            let list = if reason == SYSTEM_DAEMON {
                &mut unselected
            } else {
                &mut others
            };
            list.insert(unit.trim_end_matches(".service"));
        }
    }
    for (units, heading) in [
        (
            unselected,
            "These services stop with this host; --system or --service UNIT takes them along:",
        ),
        (
            others,
            "These are excepted, or serve the host itself and move only with --service UNIT:",
        ),
    ] {
        if !units.is_empty() {
            writeln!(out, "{heading}\n  {}", Vec::from_iter(units).join(" "))?;
        }
    }
    Ok(())
}

fn print_result(report: &DrainReport) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "Drained{}: {} moved{}, {} stayed",
        destinations(report),
        report.moved(),
        saved(report, "saved"),
        report.stayed()
    )?;
    print_items(&mut out, report)
}

/// Prints the selected processes. Those skipped by default are only counted: they are most of a host.
fn print_items(out: &mut dyn Write, report: &DrainReport) -> io::Result<()> {
    let shown = report
        .processes
        .iter()
        .filter(|item| !matches!(item.outcome, Outcome::LeftAlone { .. }));
    let rows: Vec<Vec<String>> = shown.flat_map(rows).collect();
    table::write_rows(out, &rows)?;
    drain_notes::write(out, &report.processes)?;
    let members = |outcome| {
        report
            .processes
            .iter()
            .filter(move |item| item.outcome == outcome)
            .filter_map(|item| item.workload.as_ref())
    };
    let flags: Vec<String> = members(Outcome::Refused)
        .map(|name| format!("--except {name}"))
        .collect();
    if !flags.is_empty() && members(Outcome::NotTried).next().is_some() {
        writeln!(
            out,
            "Services and containers move together or not at all. To move the others, add: {}",
            flags.join(" ")
        )?;
    }
    Ok(())
}

fn rows(item: &Item) -> Vec<Vec<String>> {
    let name = match &item.workload {
        Some(name) => name,
        None if item.command.is_empty() => &item.name,
        None => &item.command,
    };
    let (word, detail) = match &item.outcome {
        Outcome::WouldMove => {
            let plan = item.destination.as_ref().zip(item.estimate_us);
            let plan = plan
                .map(|(to, time)| format!("to {to}, downtime about {} ms", time.div_ceil(1000)));
            ("move", plan.unwrap_or_default())
        }
        Outcome::Moved {
            destination_pid,
            downtime_us,
        } => (
            "moved",
            format!(
                "to {} as {destination_pid}, downtime {} ms",
                item.destination.as_deref().unwrap_or_default(),
                downtime_us.div_ceil(1000)
            ),
        ),
        Outcome::WouldSave => ("save", "no destination takes it".to_owned()),
        Outcome::Saved { path } => ("saved", format!("to {path}")),
        Outcome::Failed { failure } if failure.code == FailureCode::Deadline => {
            ("stays", failure.message.clone())
        }
        Outcome::Refused => ("stays", String::new()),
        Outcome::Failed { failure } => (
            "failed",
            format!(
                "{} [{}]; process: {}",
                failure.message, failure.code, failure.owner
            ),
        ),
        Outcome::Gone => ("exited", "before its turn".to_owned()),
        Outcome::NotTried if item.workload.is_some() => ("stays", "with its group".to_owned()),
        Outcome::NotTried => ("stays", "not tried after the failure above".to_owned()),
        Outcome::LeftAlone { reason } => ("left", reason.clone()),
    };
    let mut rows = vec![vec![
        format!("  {word}"),
        item.pid.to_string(),
        table::size(item.resident_bytes),
        table::shortened(name, 48),
        detail,
    ]];
    for refusal in obstacles::refusals(&item.obstacles) {
        rows.push(vec![
            String::new(),
            String::new(),
            String::new(),
            format!("→ {}", refusal.first.code),
            refusal.first.message.clone(),
        ]);
        for line in refusal.details {
            rows.push([vec![String::new(); 4], vec![line]].concat());
        }
    }
    rows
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
