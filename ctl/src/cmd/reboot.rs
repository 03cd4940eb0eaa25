// SPDX-License-Identifier: GPL-2.0

//! `pmigctl reboot`

use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::reboot::RebootArgs;
use crate::cmd::context::Context;
use crate::cmd::interrupt;
use crate::cmd::next_kernel;
use crate::cmd::reboot_plan::Plan;
use crate::cmd::ties;
use anyhow::Context as _;
use pmig_agent::api::reboot::Ending;
use pmig_agent::api::reboot::RebootPlan;
use pmig_agent::api::reboot::RebootRequest;
use pmig_agent::api::reboot::Via;
use pmig_agent::client::Client;
use pmig_agent::cordon::Cordon;
use pmig_agent::reboot::away::Away;
use pmig_agent::reboot::outcome::cause_of;
use pmig_agent::reboot::outcome::tell_next_boot;
use pmig_agent::reboot::outcome::Outcome;
use pmig_agent::reboot::save;
use pmig_drain::work;
use pmig_drain::work::ServerWork;
use pmig_host::process_tree;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_runtime::systemd::boot;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::targets;
use pmig_sys::kexec;
use pmig_twin::inside;
use pmig_twin::store::Twin;
use serde::Serialize;
use std::io;

/// Without these units of their targets the next boot would leave the services fenced.
const BOOT_UNITS: [(&str, &str); 2] = [
    ("sysinit.target", "pmig-guard.service"),
    ("multi-user.target", "pmig-resume.service"),
];

/// Fails unless this host is at rest, and its next boot can end the reboot.
fn check_host(context: &Context, arguments: &RebootArgs) -> anyhow::Result<()> {
    let status = Client::connect(&context.socket)?.status()?;
    for (target, unit) in BOOT_UNITS {
        // Not by `WantedBy`: a shutdown has unloaded the target.
        if !manager::is_init()
            || !word(&properties(Some(target), "Wants")?, "Wants")
                .split(' ')
                .any(|wanted| wanted == unit)
            || word(&properties(Some(unit), "LoadState")?, "LoadState") != "loaded"
        {
            anyhow::bail!(
                "the next boot would not start {unit}: unmask it, or install pmig with its units"
            );
        }
    }
    let busy = |text: &str| Err(Failure::new(FailureCode::Busy, text).into());
    if inside::is_twin() {
        return busy("this is a twin: run `pmigctl reboot --recall` on its server");
    }
    for twin in Twin::all()?.iter().filter(|_| !arguments.at_shutdown) {
        if twin.is_running()? {
            return busy(&format!(
                "the twin of {} runs here: wait until its work is back",
                twin.name
            ));
        }
    }
    for path in &arguments.twin.leave_dir {
        let is_plain = path
            .canonicalize()
            .with_context(|| format!("--leave-dir {}", path.display()))?
            == *path;
        anyhow::ensure!(
            is_plain && path.parent().is_some(),
            "--leave-dir {}: name a path below /, without symlinks",
            path.display()
        );
    }
    if !status.active.is_empty() || !status.in_doubt.is_empty() {
        return busy("a migration has not ended: see `pmigctl status`");
    }
    if !arguments.at_shutdown
        && let Err(error) = boot::require_no_inhibitor()
    {
        return busy(&error.to_string());
    }
    let is_linked = Client::connect(&context.socket)?
        .ties()?
        .iter()
        .any(|relay| !relay.peer.is_empty() && ties::is_hard(relay));
    if is_linked && !arguments.at_shutdown {
        return busy("a job has ties to another host, which a reboot would break: see `pmigctl ties`, and bring it home or sever it");
    }
    Ok(())
}

/// Returns how long this boot took until systemd had started all units, or has taken so far.
fn boot_ms(skips_firmware: bool) -> anyhow::Result<u64> {
    let times = properties(None, "FirmwareTimestampMonotonic,FinishTimestampMonotonic")?;
    // The first counts backwards from the start of the kernel.
    let [firmware, finish] = ["FirmwareTimestampMonotonic", "FinishTimestampMonotonic"]
        .map(|name| word(&times, name).parse::<u64>());
    let finish = match finish? {
        0 => {
            nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC)?
                .tv_sec()
                .unsigned_abs()
                * 1_000_000
        }
        finish => finish,
    };
    Ok((finish + if skips_firmware { 0 } else { firmware? }) / 1000)
}

fn find_work(arguments: &RebootArgs, dropped: &[String]) -> anyhow::Result<ServerWork> {
    let mut excepted = Vec::new();
    for target in &arguments.except {
        excepted.extend(targets::excepted(target)?);
    }
    let mut all = work::find(&excepted, std::process::id()).context("cannot list the work")?;
    if let Some((pids, _)) = &arguments.drained {
        let mut kept = Vec::new();
        for work in all.kept {
            let own = process_tree::below(&targets::roots(&work.target)?)?;
            kept.extend(own.iter().any(|pid| pids.contains(pid)).then_some(work));
        }
        all.kept = kept;
    }
    all.excepted.extend(
        all.kept
            .extract_if(.., |work| dropped.contains(&work.name))
            .map(|work| work.name),
    );
    Ok(all)
}

fn request_for(arguments: &RebootArgs, all: &ServerWork, ending: Option<Ending>) -> RebootRequest {
    RebootRequest {
        work: all.kept.clone(),
        excepted: all.excepted_pids.clone(),
        caller: std::process::id(),
        accepted: arguments.risks.accept.clone(),
        directory: arguments.drained.clone().map(|(_, directory)| directory),
        ending,
        detaches: ending.is_some() && all.around.is_some(),
        via: arguments.twin.via.clone().map(|spare| Via {
            spare,
            left: arguments.twin.leave_dir.clone(),
            keeps_twin: arguments.twin.keep_twin,
            is_drain: arguments.twin.is_drain,
        }),
    }
}

fn ask(
    context: &Context,
    request: RebootRequest,
    title: &str,
) -> Result<Option<RebootPlan>, Failure> {
    let (agent, progress) = (
        Client::connect(&context.socket)?,
        Progress::new(title, context.json),
    );
    let _guard = interrupt::guard(&agent)?;
    let reply = agent.reboot(request, |event| progress.show(event));
    progress.finish();
    reply
}

fn make_plan(
    context: &Context,
    arguments: &RebootArgs,
    kernel: &str,
    all: &ServerWork,
) -> anyhow::Result<Plan> {
    let request = request_for(arguments, all, None);
    let mut found = ask(context, request, "checking")?.context("the agent has sent no plan")?;
    // This command is in its way. The agent checks it again once that has exited.
    for (_, result) in all
        .kept
        .iter()
        .zip(&mut found.members)
        .filter(|(work, _)| all.around.as_ref() == Some(&work.name))
    {
        *result = Ok(0);
    }
    let mut plan = Plan {
        kernel: kernel.to_owned(),
        excepted: all.excepted.clone(),
        spare: arguments.twin.via.clone(),
        boot_ms: boot_ms(arguments.kexec)?,
        ..Plan::default()
    };
    plan.add(&all.kept, found);
    Ok(plan)
}

fn print_json(plan: &Plan, reboots: bool) -> io::Result<()> {
    #[derive(Serialize)]
    struct Report<'a> {
        reboots: bool,
        #[serde(flatten)]
        plan: &'a Plan,
    }
    output::print_json("reboot", Report { reboots, plan })
}

/// Saves the work, after which the agent reboots.
fn carry_out(
    context: &Context,
    arguments: &RebootArgs,
    kernel: &str,
    all: &ServerWork,
) -> anyhow::Result<()> {
    let ending = match (arguments.at_shutdown, arguments.kexec) {
        (true, _) => Ending::Shutdown,
        _ if arguments.twin.no_reboot => Ending::Stay,
        (_, true) => next_kernel::load(kernel).map(|()| Ending::Kexec)?,
        _ => Ending::Reboot,
    };
    let request = request_for(arguments, all, Some(ending));
    let title = if arguments.twin.via.is_some() {
        "moving"
    } else {
        "saving"
    };
    match ask(context, request, title) {
        // The agent has ended, with the host or before it. The next one reboots.
        Err(_) if arguments.twin.via.is_none() && save::is_committed()? => Ok(()),
        Err(failure) if arguments.kexec => {
            kexec::unload().map_err(Into::into).and(Err(failure.into()))
        }
        saved => Ok(saved.map(drop)?),
    }
}

/// Says in the shutdown's log, and after the next boot, that `what` is not kept.
fn tell_of_shutdown(what: &str, cause: &str) {
    let fault = format!("The shutdown could not keep {what} running with its connections: {cause}");
    eprintln!("{fault}");
    if let Err(error) = tell_next_boot(fault) {
        eprintln!("pmigctl: the next boot will not tell of that: {error}");
    }
}

/// Plans the reboot, and carries it out if all the work can be kept.
fn plan_and_reboot(
    context: &Context,
    arguments: &RebootArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    check_host(context, arguments)?;
    let mut kernel = String::new();
    if !arguments.twin.no_reboot {
        kernel = arguments
            .kernel
            .clone()
            .map_or_else(next_kernel::newest, Ok)?;
        next_kernel::require_module(&kernel)?;
    }
    if arguments.kexec {
        next_kernel::files(&kernel)?;
    }
    let (mut dropped, mut attempts) = (Vec::new(), 0);
    // A twin gets all the work, or none.
    let drops = arguments.at_shutdown && arguments.twin.via.is_none();
    loop {
        let all = find_work(arguments, &dropped)?;
        let plan = make_plan(context, arguments, &kernel, &all)?;
        let mut must_repeat = |name: &str, failure: &Failure| {
            attempts += usize::from(!drops);
            if drops {
                tell_of_shutdown(name, &cause_of(failure));
                dropped.push(name.to_owned());
            }
            drops
                || [FailureCode::NoSuchProcess, FailureCode::Busy].contains(&failure.code)
                    && attempts < save::ATTEMPTS
        };
        if plan
            .restarted
            .iter()
            .filter(|lost| must_repeat(&lost.name, &lost.error))
            .count()
            != 0
        {
            continue;
        }
        if !context.json {
            plan.write(&mut io::stdout().lock(), verbose)?;
        }
        if plan.needed_bytes > plan.free_bytes {
            let text = "the checkpoint may not fit: make room in /var/lib/pmig, or except a large workload";
            return Err(Failure::new(FailureCode::CheckpointUnwritable, text).into());
        }
        let reboots = plan.restarted.is_empty() && !arguments.dry_run;
        if let Err(error) = reboots
            .then(|| carry_out(context, arguments, &kernel, &all))
            .transpose()
        {
            let failure = error
                .downcast_ref::<Failure>()
                .filter(|failure| failure.code != FailureCode::Cancelled);
            match failure.and_then(|failure| Some(must_repeat(failure.member.as_ref()?, failure))) {
                Some(true) => continue,
                _ => return Err(error),
            }
        }
        match &all.around {
            _ if context.json => print_json(&plan, reboots)?,
            _ if !reboots => {}
            Some(name) => println!("This command ends now, so that {name} can be kept. The rest follows; if not, `pmigctl status` says why."),
            None => match &arguments.twin.via {
                Some(spare) => {
                    let next = match arguments.twin.no_reboot {
                        _ if arguments.twin.is_drain => "`pmigctl undrain --recall` brings it back.",
                        true => "It comes back at the next boot, or with `pmigctl reboot --recall`.",
                        false => "This host reboots, and then takes it back.",
                    };
                    let outcome = Outcome::read()?.context("the agent has left no result")?;
                    print!("The work runs on {spare}. {next}\n{outcome}");
                }
                None => println!("The work is saved, and this host reboots."),
            },
        }
        return Ok(match plan.restarted.is_empty() {
            true => ExitStatus::Success,
            false => ExitStatus::NotMovable,
        });
    }
}

/// Reboots this host with its work.
pub(super) fn run(
    context: &Context,
    arguments: &RebootArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    run_cordoned(context, arguments, verbose).inspect_err(|error| {
        if arguments.at_shutdown {
            tell_of_shutdown("the work", &format!("{error:#}"));
        }
    })
}

/// What arrived after the work was listed would be lost, so nothing may arrive.
fn run_cordoned(
    context: &Context,
    arguments: &RebootArgs,
    verbose: bool,
) -> anyhow::Result<ExitStatus> {
    // It reports a missing agent or missing privileges.
    Client::connect(&context.socket)?.status()?;
    if arguments.at_shutdown && save::is_committed()? {
        return Ok(ExitStatus::Success);
    }
    let cordon =
        Some(Cordon::of(&context.socket)).filter(|cordon| !arguments.dry_run && !cordon.is_set());
    interrupt::catch()?;
    cordon
        .iter()
        .try_for_each(Cordon::set)
        .context("cannot mark this host as drained")?;
    let status = plan_and_reboot(context, arguments, verbose);
    // If this command ends before the freeze, the agent sets its own.
    let is_saved = save::is_committed()? || Away::current()?.is_some();
    if let Some(cordon) = cordon.filter(|_| !is_saved) {
        cordon.lift().context("cannot undrain this host")?;
    }
    status
}
