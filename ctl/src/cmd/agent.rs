// SPDX-License-Identifier: GPL-2.0
//! `pmigctl agent`

use crate::cli::AgentArgs;
use crate::cmd::context::Context;
use anyhow::Context as _;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;
use nix::sys::resource::getrlimit;
use nix::sys::resource::setrlimit;
use nix::sys::resource::Resource;
use pmig_agent::agent::Agent;
use pmig_agent::cordon::Cordon;
use pmig_agent::cordon::Maintenance;
use pmig_agent::faults::Faults;
use pmig_agent::history::History;
use pmig_agent::journal::Journal;
use pmig_agent::options::Options;
use pmig_agent::reboot::boot;
use pmig_agent::requests::LocalSocket;
use pmig_core::commit::State;
use pmig_net::link::LinkOptions;
use pmig_net::transport::ktls_keys;
use pmig_net::transport::listen_gate::ClusterListener;
use pmig_net::transport::Listener;
use pmig_net::trust::Trust;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Role;
use pmig_resources::undo;
use pmig_switchover::Workloads;
use sd_notify::NotifyState;
use signal_hook::consts::SIGINT;
use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;
use std::fs::DirBuilder;
use std::fs::File;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::Weak;
use std::thread;
use std::time::Duration;

/// How long shutdown waits for migrations that are past their commit point.
const STOP_LIMIT: Duration = Duration::from_secs(60);

/// Runs the agent until `SIGTERM` or `SIGINT`.
pub(super) fn run(context: &Context, arguments: &AgentArgs) -> anyhow::Result<ExitStatus> {
    if !nix::unistd::geteuid().is_root() {
        return Err(
            Failure::new(FailureCode::PermissionDenied, "the agent must run as root").into(),
        );
    }
    let transport = context.transport_with(!arguments.insecure, arguments.peer_timeout);
    // Both are held until exit: one agent per host, and one per journal.
    let _host = lock(&context.socket.with_extension("lock"))?;
    let _state = lock(&arguments.state_dir.join("lock"))?;
    let journal = Journal::open(&arguments.state_dir)?;
    // Once per boot: later changes are the administrator's.
    let settled = context.socket.with_extension("addresses");
    if !settled.exists()
        && let Err(error) = Workloads::new(&arguments.state_dir)
            .settle_addresses()
            .and_then(|()| File::create(&settled))
    {
        tracing::error!(%error, "cannot settle the service addresses");
    }
    // Start anyway: frozen processes may be waiting for an agent.
    if let Err(failure) = context.config.read() {
        tracing::error!(%failure, "migrations are refused until the configuration is fixed");
    }
    let machine = context
        .machine()
        .with_state(&arguments.state_dir)
        .with_memories(arguments.keep_memory);
    machine.learn()?;
    pmig_agent::commit::recovery::complete_groups(&journal, &arguments.state_dir)?;
    let entry = |migration| journal.entry(migration, Role::Destination);
    machine.discard_orphans(|migration| {
        entry(migration).is_some_and(|of| of.state == State::Running)
    })?;
    // Recovery runs before the listener opens, so that peers never query an agent that does not know its own decisions
    // yet.
    let options = Options {
        max_migrations: arguments.max_migrations as usize,
        link: LinkOptions {
            silence: arguments.peer_timeout,
            ..LinkOptions::default()
        },
        history: History::new(&arguments.state_dir),
        config: context.config.clone(),
        cordon: Cordon::of(&context.socket),
        list_work: |request| Ok(pmig_drain::work::find(&request.excepted, request.caller)?.kept),
        ..Options::default()
    };
    Maintenance::of(&arguments.state_dir)
        .restore(&options.cordon)
        .context("cannot mark this host as drained")?;
    let faults = Faults::new(arguments.fault.clone());
    let agent = Agent::new(machine.into(), transport, journal, options, faults);
    undo::clean_up();
    agent.recover()?;
    if let Err(error) = pmig_agent::reboot::save::recover(&Cordon::of(&context.socket)) {
        tracing::error!(%error, "cannot complete or undo a reboot");
    }
    let trust = || (!arguments.insecure).then(|| Trust::new(&context.trust_dir));
    // Clients wait for the restore, which needs no TLS.
    if trust().is_some_and(|trust| trust.exists())
        && !boot::is_resumable()?
        && let Err(error) = ktls_keys::load_modules()
    {
        tracing::warn!(%error, "cannot load kTLS ahead; each connection tries again");
    }
    let port = ClusterListener::new(arguments.listen, trust())
        .with_context(|| format!("cannot listen on {}", arguments.listen))?;
    let socket = LocalSocket::listen(&context.socket)
        .with_context(|| format!("cannot listen at {}", context.socket.display()))?;
    raise_file_limit();
    agent.join_cluster(trust(), SocketAddr::new(arguments.listen.ip(), port.port()))?;
    let (port, socket) = (Arc::new(port), Arc::new(socket));
    stop_on_signal(
        agent.clone(),
        Arc::downgrade(&port),
        Arc::downgrade(&socket),
    )?;
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::debug!(%error, "sd_notify failed");
    }
    tracing::info!(listen = %arguments.listen, socket = %context.socket.display(), "the agent is ready");
    thread::scope(|scope| -> anyhow::Result<()> {
        let requests = scope.spawn(|| agent.serve_requests(&socket));
        let result = agent.serve(&*port);
        agent.end();
        match requests.join() {
            Ok(served) => served?,
            Err(_) => anyhow::bail!("the request thread panicked"),
        }
        Ok(result?)
    })?;
    Ok(ExitStatus::Success)
}

/// Takes an exclusive `flock` on `path`, which is released at the latest when this process exits.
fn lock(path: &Path) -> anyhow::Result<Flock<File>> {
    let at = || format!("cannot lock {}", path.display());
    if let Some(dir) = path.parent() {
        DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(dir)
            .with_context(at)?;
    }
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .with_context(at)?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| match error {
        nix::errno::Errno::EWOULDBLOCK => {
            let message = format!(
                "another agent runs on this host (it holds {})",
                path.display()
            );
            Failure::new(FailureCode::AgentRunning, message).into()
        }
        error => anyhow::Error::new(error).context(at()),
    })
}

/// Raises `RLIMIT_NOFILE` to its hard limit: every migration and connection needs file descriptors.
fn raise_file_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::debug!(%error, "cannot raise RLIMIT_NOFILE");
    }
}

/// On `SIGTERM` or `SIGINT`, cancels the uncommitted migrations, waits for the others and stops the agent.
fn stop_on_signal(
    agent: Arc<Agent>,
    port: Weak<ClusterListener>,
    socket: Weak<LocalSocket>,
) -> anyhow::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            if let Some(signal) = signals.forever().next() {
                tracing::info!(signal, "stopping");
                agent.leave_cluster();
                if !agent.stop(STOP_LIMIT) {
                    tracing::warn!(
                        "a migration is still active; the next agent will resolve its outcome"
                    );
                }
                // Otherwise they notice within a second, which a reboot's clients would wait too.
                drop(port.upgrade().map(|port| port.shut_down()));
                drop(socket.upgrade().map(|socket| socket.shut_down()));
            }
        })?;
    Ok(())
}
