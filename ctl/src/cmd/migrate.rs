// SPDX-License-Identifier: GPL-2.0
//! `pmigctl migrate`

use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::progress;
use crate::cli::MigrateArgs;
use crate::cmd::context::Context;
use crate::cmd::interrupt;
use crate::cmd::ties;
use crate::cmd::ties::Tie;
use pmig_agent::api::cluster::Placement;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use pmig_proto::MigrationReport;
use pmig_proto::PhaseTime;
use pmig_proto::StrategyName;
use serde::Serialize;
use std::io;
use std::io::Write;
use std::time::Duration;

/// Asks the local agent to migrate the target, and prints the report.
pub(super) fn run(
    context: &Context,
    arguments: &MigrateArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    let store = arguments.store.as_deref().map(std::path::absolute);
    let strategy = match arguments.strategy {
        StrategyName::Auto if store.is_some() => StrategyName::Flush,
        other => other,
    };
    let target = crate::cmd::target::settle(&arguments.targets.first)?;
    let request = MigrateRequest {
        host: arguments.host.clone(),
        placement: arguments.to_best.then(|| Placement {
            labels: arguments.among.labels.clone(),
            is_new: false,
        }),
        dry_run: arguments.dry_run,

        strategy,
        store: store.transpose()?,
        streams: arguments.streams,
        timeout_ms: arguments.timeout.map(in_milliseconds),
        max_downtime: arguments.max_downtime,
        ..arguments
            .request
            .for_targets(target, &arguments.targets.companions)
    };
    // The agent reports an invalid host name.
    if let Ok(peer) = request.address() {
        context.ssh().log_in(&peer)?;
    }
    let progress = progress::Progress::new(
        &format!(
            "{} → {}",
            arguments.targets.first,
            if arguments.to_best {
                "the best host"
            } else {
                &arguments.host
            }
        ),
        context.json,
    );
    let client = Client::connect(&context.socket)?;
    interrupt::catch()?;
    let _guard = interrupt::guard(&client)?;
    let result = client.migrate(&request, |event| progress.show(event));
    progress.finish();
    let mut migrated = result?;
    let members = migrated
        .members
        .iter()
        .map(|(name, pid)| match migrated.report.dry_run {
            true => format!("{name} can be moved"),
            false => format!("{name} runs there as {pid}"),
        });
    let notes = migrated
        .notes()
        .into_iter()
        .map(|remark| remark.to_string());
    migrated.report.notes = members.chain(notes).collect();
    let Migrated {
        report,
        page_wait_us,
        relay_failures,
        ..
    } = migrated;
    if context.json {
        #[derive(Serialize)]
        struct WithTies<'a> {
            #[serde(flatten)]
            report: &'a MigrationReport,
            page_wait_us: u64,
            ties: Vec<Tie>,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            relay_failures: Vec<String>,
        }
        let ties = ties::among(&report.obstacles);
        output::print_json(
            "migrate",
            WithTies {
                report: &report,
                page_wait_us,
                ties,
                relay_failures,
            },
        )?;
    } else {
        print(report, page_wait_us, verbose)?;
    }
    Ok(ExitStatus::Success)
}

pub(super) fn in_milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn print(mut report: MigrationReport, page_wait_us: u64, verbose: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if report.dry_run {
        writeln!(out, "{} can be moved to {}", report.pid, report.destination)?;
        writeln!(
            out,
            "  downtime  about {} ms, by {}",
            report.downtime_us.div_ceil(1000),
            report.strategy
        )?;
        if page_wait_us != 0 {
            writeln!(
                out,
                "  page wait up to {} ms more",
                page_wait_us.div_ceil(1000)
            )?;
        }
    } else {
        writeln!(
            out,
            "{} runs on {} as {}",
            report.pid, report.destination, report.destination_pid
        )?;
        writeln!(out, "  downtime  {}", milliseconds(report.downtime_us))?;
        if page_wait_us != 0 {
            writeln!(out, "  page wait {}", milliseconds(page_wait_us))?;
        }
        writeln!(out, "  total     {}", milliseconds(report.total_us))?;
        if verbose {
            write_details(&mut out, &report)?;
        }
    }
    report
        .obstacles
        .retain(|one| verbose || !obstacles::is_routine(one));
    if !verbose && !report.dry_run {
        report
            .obstacles
            .retain(|note| !obstacles::is_detail_of_data(note));
    }
    obstacles::write_obstacles(&mut out, &report.obstacles, &report.notes)
}

/// Writes what was sent and how, and the time of each phase.
fn write_details(out: &mut dyn Write, report: &MigrationReport) -> io::Result<()> {
    writeln!(
        out,
        "  sent      {:.1} MiB in {} pages ({} pre-copied; {} zero pages not sent)",
        report.bytes as f64 / f64::from(1 << 20),
        report.pages,
        report.pages_ahead,
        report.zero_pages
    )?;
    let reason = match report.strategy_reason.as_str() {
        "" => String::new(),
        reason => format!(" ({reason})"),
    };
    writeln!(out, "  strategy  {}{reason}", report.strategy)?;
    writeln!(out, "  streams   {}", report.streams)?;
    write_phases(out, &report.phases)
}

pub(super) fn write_phases(out: &mut dyn Write, phases: &[PhaseTime]) -> io::Result<()> {
    for (index, phase) in phases.iter().enumerate() {
        let title = if index == 0 { "phases" } else { "" };
        writeln!(
            out,
            "  {title:<8}  {:<10} {:>12}",
            phase.phase,
            milliseconds(phase.time_us)
        )?;
    }
    Ok(())
}

pub(super) fn milliseconds(microseconds: u64) -> String {
    format!("{}.{:03} ms", microseconds / 1_000, microseconds % 1_000)
}
