// SPDX-License-Identifier: GPL-2.0
//! The subcommands of `pmigctl`, one per file. They make requests and print the results; the work is done elsewhere.

mod agent;
mod attach;
mod balance;
mod boot;
mod cancel;
mod check_login;
mod checkpoint;
mod completions;
mod container_attach;
mod context;
mod doctor;
mod drain;
mod drain_host;
mod drain_notes;
mod drain_text;
mod events;
mod explain;
mod extract;
mod foreground;
mod history;
mod input;
mod inspect;
mod interrupt;
mod man;
mod migrate;
mod next_kernel;
mod nodes;
mod ps;
mod ranking;
mod reboot;
mod reboot_plan;
mod recall_text;
mod relay;
mod resolve;
mod restore;
mod run;
mod run_streams;
mod runtime;
mod schedules;
mod self_test;
mod set_aside;
mod sever;
mod slurm;
mod squashed;
mod status;
mod table;
mod target;
mod ties;
mod top;
mod top_view;
mod trust;
mod twin;
mod undrain;
mod wait_in_call;

use context::Context;

use crate::cli::examples;
use crate::cli::obstacles;
use crate::cli::output;
use crate::cli::Cli;
use crate::cli::Command;
use clap::Parser;
use pmig_agent::config::ConfigFile;
use pmig_net::transport::ssh::RELAY_VERB;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_runtime::container::wrapper;
use std::io;
use std::io::IsTerminal;
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

/// Parses the command line, runs the subcommand and returns its exit code.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse()
        .and_then(Cli::checked)
        .map_err(examples::with_example)
    {
        Ok(parsed) => parsed,
        Err(error) => {
            // A closed stdout or stderr changes nothing about the outcome.
            drop(error.print());
            let status = if error.use_stderr() {
                ExitStatus::Usage
            } else {
                ExitStatus::Success
            };
            return status.into();
        }
    };
    // The agent logs one level more verbosely than the other subcommands.
    let is_agent = matches!(cli.command, Command::Agent(_));
    start_log(cli.global.verbose.saturating_add(is_agent.into()));
    let verbose = cli.global.verbose > 0;
    let context = Context {
        json: cli.global.json,
        socket: cli.global.socket,
        trust_dir: cli.global.trust_dir,
        config: ConfigFile::new(&cli.global.config),
    };
    let (name, result) = match cli.command {
        Command::Migrate(arguments) => ("migrate", migrate::run(&context, &arguments, verbose)),
        Command::Checkpoint(arguments) => {
            ("checkpoint", checkpoint::run(&context, &arguments, verbose))
        }
        Command::Restore(arguments) => ("restore", restore::run(&context, &arguments, verbose)),
        Command::Inspect(arguments) => ("inspect", inspect::run(&context, &arguments, verbose)),
        Command::Extract { input, directory } => {
            ("extract", extract::run(&context, &input, &directory))
        }
        Command::Schedules { remove } => ("schedules", schedules::run(&context, remove)),
        Command::Slurm(arguments) => ("slurm", slurm::run(&context, &arguments)),
        Command::Agent(arguments) => ("agent", agent::run(&context, &arguments)),
        Command::Explain(arguments) => ("explain", explain::run(&context, &arguments)),
        Command::History(arguments) => ("history", history::run(&context, &arguments)),
        Command::SetAside(arguments) => ("set-aside", set_aside::run(&context, &arguments)),
        Command::Status => ("status", status::run(&context)),
        Command::Top => ("top", top::run(&context)),
        Command::Events => ("events", events::run(&context)),
        Command::Nodes { hosts, all } => ("nodes", nodes::run(&context, &hosts, all, verbose)),
        Command::Run(arguments) => ("run", run::run(&context, &arguments)),
        Command::Ps => ("ps", ps::run(&context)),
        Command::Balance { .. } => ("balance", balance::run(&context)),
        Command::Cancel { migration } => ("cancel", cancel::run(&context, &migration)),
        Command::Ties => ("ties", ties::run(&context)),
        Command::Sever { pid } => ("sever", sever::run(&context, pid)),
        Command::Attach { pid } => ("attach", attach::run(&context, pid)),
        Command::Undrain {
            recall,
            dry_run,
            risks,
        } => (
            "undrain",
            undrain::run(&context, &risks.accept, recall, dry_run, verbose),
        ),
        Command::Resolve(arguments) => ("resolve", resolve::run(&context, &arguments)),
        Command::Doctor(arguments) => ("doctor", doctor::run(&context, &arguments)),
        Command::SelfTestProgram { name } => (
            pmig_host::process::SELF_TEST_VERB,
            self_test::run_program(&name),
        ),
        Command::Drain(arguments) => ("drain", drain::run(&context, &arguments, verbose)),
        Command::Reboot(arguments) if arguments.twin.recall || arguments.twin.take_back => {
            ("reboot", twin::bring_back(&context, &arguments))
        }
        Command::Reboot(arguments) => ("reboot", reboot::run(&context, &arguments, verbose)),
        Command::Boot { step } => ("boot", boot::run(&context, step)),
        Command::Twin(step) => ("twin", twin::step(step)),
        Command::Trust(command) => ("trust", trust::run(&context, &command)),
        Command::Completions(arguments) => ("completions", completions::run(&arguments)),
        Command::Relay => (RELAY_VERB, relay::run(&context)),
        Command::Man => ("man", man::run()),
        Command::ContainerRuntime {
            runtime,
            socket,
            words,
        } => (
            wrapper::RUNTIME_VERB,
            runtime::run(&runtime, &socket, &words),
        ),
        Command::ContainerAttach { on, id } => (
            pmig_runtime::container::foreground::VERB,
            container_attach::run(&context, on.as_deref(), &id),
        ),
        Command::CheckLogin { user, remote_host } => (
            pmig_state::authz::login::VERB,
            check_login::run(&user, remote_host.as_deref()),
        ),
        Command::WaitInCall { call } => ("wait-in-call", wait_in_call::run(call)),
    };
    result
        .unwrap_or_else(|error| {
            let status = fail(name, &error, context.json, verbose);
            // If that fails, the status still says that the command has.
            drop(interrupt::pass_on());
            status
        })
        .into()
}

/// Prints the `error` of the subcommand `name` and returns the exit status.
fn fail(name: &str, error: &anyhow::Error, json: bool, verbose: bool) -> ExitStatus {
    if error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
    {
        // The reader closed the pipe, as `head` does.
        return ExitStatus::Success;
    }
    let mut failure = match error.downcast_ref::<Failure>() {
        Some(failure) => failure.clone(),
        None => Failure::new(FailureCode::SystemError, format!("{error:#}")),
    };
    failure
        .obstacles
        .retain(|one| json || verbose || !obstacles::is_routine(one));
    drop(output::print_failure(name, &failure, json));
    failure.exit_status()
}

/// Sends the log to stderr. `PMIG_LOG` overrides `verbose`.
fn start_log(verbose: u8) {
    let level = match verbose {
        0 => "warn",
        1 => "info",
        2 => "debug",
        _ => "trace",
    };
    // Targets match by prefix, so `pmig` covers all crates. `pmig_ctl` has always meant that too.
    let filter = std::env::var("PMIG_LOG")
        .ok()
        // neli traces every byte that it decodes, which includes the state of processes.
        .map(|wanted| {
            if wanted.contains("trace") {
                format!("neli=off,{wanted}")
            } else {
                wanted
            }
        })
        .and_then(|wanted| EnvFilter::try_new(wanted.replace("pmig_ctl=", "pmig=")).ok())
        .unwrap_or_else(|| EnvFilter::new(format!("pmig={level}")));
    let colors = io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(colors)
        .with_target(false)
        .init();
}
