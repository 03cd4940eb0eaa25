// SPDX-License-Identifier: GPL-2.0
//! The command line of `pmigctl`. Parsing, help, man page and completions all come from this one definition.

mod checkpoint;
mod cluster;
pub(crate) mod directories;
mod duration;
pub(crate) mod examples;
mod exit;
mod names;
pub(crate) mod obstacles;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod reboot;
mod remedies;
pub(crate) mod set_aside;
mod shared;
mod targets;

pub(crate) use checkpoint::CheckpointArgs;
pub(crate) use checkpoint::InputArgs;
pub(crate) use checkpoint::RestoreArgs;
pub(crate) use checkpoint::SlurmArgs;
pub(crate) use cluster::RunArgs;
pub(crate) use cluster::WhereArgs;
use duration::parse_duration;
pub(crate) use pmig_net::transport::address::DEFAULT_PORT;
use shared::RateArgs;
use shared::RequestArgs;
pub(crate) use shared::RiskArgs;
pub(crate) use shared::DEFAULT_STATE_DIR;
use targets::Targets;

use crate::cli::directories::parse_directory;
use crate::cli::duration::parse_peer_timeout;
use clap::error::ErrorKind;
use clap::Args;
use clap::CommandFactory;
use clap::Parser;
use clap::Subcommand;
use pmig_agent::config;
use pmig_agent::host::restart_probe;
use pmig_core::phase::Fault;
use pmig_host::process::SELF_TEST_VERB;
use pmig_memory::strategy::MAX_STREAMS;
use pmig_net::transport::ssh;
use pmig_net::trust;
use pmig_net::trust::invitation::Invitation;
use pmig_proto::CopyMode;
use pmig_proto::HomeMode;
use pmig_proto::StrategyName;
use pmig_proto::Target;
use pmig_runtime::container::foreground;
use pmig_runtime::container::wrapper;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The default path of the local agent's request socket.
pub(crate) const DEFAULT_SOCKET: &str = "/run/pmig/agent.sock";

/// Migrate running, unmodified processes between Linux hosts.
#[derive(Parser, Debug)]
#[command(
    name = "pmigctl",
    version = pmig_agent::VERSION,
    propagate_version = true,
    after_help = exit::HELP,
    max_term_width = 100
)]
pub(crate) struct Cli {
    /// Options common to all subcommands.
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Returns the definition of the command line.
pub fn command() -> clap::Command {
    Cli::command()
}

impl Cli {
    /// Sorts the positional arguments into targets and a host, and rejects combinations of options that clap cannot check.
    pub(crate) fn checked(mut self) -> Result<Self, clap::Error> {
        match &mut self.command {
            Command::Migrate(arguments) => {
                let words = &mut arguments.words;
                arguments.host = words
                    .pop_if(|last| !arguments.to_best || last.is_empty())
                    .unwrap_or_default();
                arguments.targets.extend(words)
            }
            Command::Explain(arguments) => arguments.targets.extend(&arguments.words),
            _ => Ok(()),
        }
        .map_err(|text| Self::command().error(ErrorKind::InvalidValue, text))?;
        let text = match &self.command {
            Command::Migrate(own)
                if own.request.home == HomeMode::Always
                    && (own.request.copy_files.is_some() || !own.request.copy_dirs.is_empty()) =>
            {
                "--home=always serves the files from this host, so none are copied"
            }
            Command::Migrate(own)
                if own.store.is_some()
                    && !matches!(own.strategy, StrategyName::Auto | StrategyName::Flush) =>
            {
                "--store is only for --strategy flush, which it implies"
            }
            Command::Migrate(MigrateArgs {
                to_best: false,
                among,
                ..
            })
            | Command::Explain(ExplainArgs {
                to_best: false,
                among,
                ..
            }) if !among.labels.is_empty() => "--where needs --to-best",
            Command::Checkpoint(own) if own.path.as_os_str() != "-" => return Ok(self),
            Command::Checkpoint(own) if own.every.is_some() || own.keep.is_some() => {
                "--every and --keep need a directory"
            }
            Command::Checkpoint(_) if self.global.json => {
                "--json and `-` both need standard output"
            }
            Command::Checkpoint(_) if std::io::stdout().is_terminal() => {
                "a checkpoint is not written to a terminal"
            }
            _ => return Ok(self),
        };
        Err(Self::command().error(ErrorKind::ArgumentConflict, text))
    }
}

/// Options common to all subcommands.
#[derive(Args, Clone, Debug)]
pub(crate) struct GlobalArgs {
    /// Print the result as one JSON document with a schema number
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print more detail; repeat for debug logging
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// Unix socket of the local agent
    #[arg(long, global = true, value_name = "PATH", env = "PMIG_SOCKET", default_value = DEFAULT_SOCKET)]
    pub(crate) socket: PathBuf,
    /// Directory of this node's TLS certificates
    #[arg(long, global = true, value_name = "DIR", env = "PMIG_TRUST_DIR", default_value = trust::DEFAULT_DIRECTORY)]
    pub(crate) trust_dir: PathBuf,
    /// Configuration file
    #[arg(long, global = true, value_name = "FILE", env = "PMIG_CONFIG", default_value = config::DEFAULT_PATH)]
    pub(crate) config: PathBuf,
}

/// The subcommands of `trust`.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum TrustCommand {
    /// Create a cluster and its certificate authority (CA), with this host as the first node
    Init {
        /// Node name [default: hostname]
        #[arg(long)]
        name: Option<String>,
        /// Lifetime of the printed invitation token (`30m`, `24h`)
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
        valid: Duration,
    },
    /// Print an invitation token for more nodes (run on the CA host)
    Invite {
        /// Lifetime of the invitation token (`30m`, `24h`)
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
        valid: Duration,
    },
    /// Join a cluster with an invitation token
    Join {
        /// The CA host, which issued the invitation; its agent must be running
        host: String,
        /// The token that `trust init` or `trust invite` printed
        invitation: Invitation,
        /// Node name [default: hostname]
        #[arg(long)]
        name: Option<String>,
        /// Port of the CA host's agent
        #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
        port: u16,
    },
    /// Replace this node's key and certificate
    Renew {
        /// The CA host, where `trust init` was run; its agent must be running
        host: String,
        /// Port of the CA host's agent
        #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
        port: u16,
    },
    /// Revoke a node's certificates, and end all invitations (run on the CA host)
    Revoke {
        /// Name of the node to revoke
        name: String,
        /// Send the revocation list to this host now; the other nodes get it by gossip (repeatable)
        #[arg(long, value_name = "HOST")]
        tell: Vec<String>,
        /// Port of the agents on the --tell hosts
        #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
        port: u16,
    },
    /// List the cluster's nodes (run on the CA host)
    List,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Migrate a process and its descendants to another host
    #[command(override_usage = "pmigctl migrate [OPTIONS] <TARGET>... <HOST|--to-best>")]
    Migrate(MigrateArgs),
    /// Run a program on the best host of the cluster, with this terminal, working directory and exit status
    Run(RunArgs),
    /// List the cluster's moved processes, with their home nodes, hosts and ties
    Ps,
    /// Show what the load balancer would move off this host next; [balance] in the configuration file switches it on
    Balance {
        /// Only print the plan (required: the agent does the balancing)
        #[arg(long, required = true)]
        dry_run: bool,
    },
    /// Save a process and its descendants to a file, once or periodically
    Checkpoint(CheckpointArgs),
    /// Resume a checkpoint, with this terminal and these standard streams, and exit with the job's status
    Restore(RestoreArgs),
    /// Verify a checkpoint and show what is in it
    Inspect(InputArgs),
    /// Write the files of a checkpoint into a new directory, without restoring it
    Extract {
        /// The checkpoint.
        #[command(flatten)]
        input: InputArgs,
        /// The directory to create. Saved files go below its `files`, and deleted ones into `deleted`
        directory: PathBuf,
    },
    /// List the processes that are checkpointed periodically
    Schedules {
        /// End the periodic checkpoints of this process
        #[arg(long, value_name = "PID")]
        remove: Option<u32>,
    },
    /// In an sbatch script, after `exec`: run a program so that it goes on after preemption, requeueing or the time limit
    Slurm(SlurmArgs),
    /// Run the agent, the daemon that sends and receives processes on this host
    Agent(AgentArgs),
    /// List every obstacle to migrating a process, without migrating it
    Explain(ExplainArgs),
    /// Show what is away from this host, its migrations that are active or in doubt (outcome unknown), and kernel module sessions
    Status,
    /// Show the cluster's nodes, load, moved processes and migrations continuously
    Top,
    /// Stream this host's events as JSON lines: one per phase started and per migration finished
    Events,
    /// Show the cluster's hosts, and whether they accept migrations
    Nodes {
        /// Hosts to query [default: `nodes` in the configuration file, or else --all]
        hosts: Vec<String>,
        /// Show all members that gossip has found, with their load, memory and labels
        #[arg(long, conflicts_with = "hosts")]
        all: bool,
    },
    /// Cancel a migration before it commits; the process resumes on the source
    Cancel {
        /// Migration ID as shown by `status`, or a unique prefix
        migration: String,
    },
    /// List migrated processes with ties: a parent, terminal, pipe, socket or directory on their original host (home node)
    Ties,
    /// Cut the ties of a migrated process for good, on its home node or where it runs
    Sever {
        /// The process, or its deputy
        #[arg(value_name = "PID")]
        pid: u32,
    },
    /// Connect to the terminal of a migrated process whose home node is gone; Ctrl-] detaches
    Attach {
        /// The process
        #[arg(value_name = "PID")]
        pid: u32,
    },
    /// List, give back or delete the data that this host keeps of services and containers that have left, or lift their fences
    SetAside(set_aside::SetAsideArgs),
    /// List past migrations from and to this host
    History(HistoryArgs),
    /// Decide an in-doubt migration by hand: resume or kill the frozen copy on this host
    Resolve(ResolveArgs),
    /// Check this host's setup and, with --peer, its compatibility with another host
    Doctor(DoctorArgs),
    /// Reboot this host, and restart none of its services, containers and jobs
    Reboot(reboot::RebootArgs),
    /// Migrate all movable processes off a host
    Drain(DrainArgs),
    /// Accept incoming migrations again after a drain
    Undrain {
        /// Also bring home the jobs, services and containers that `drain --temporary` has sent away
        #[arg(long)]
        recall: bool,
        /// Show what would come home and what would not, and change nothing
        #[arg(long, requires = "recall")]
        dry_run: bool,
        /// The accepted risks.
        #[command(flatten)]
        risks: RiskArgs,
    },
    /// Manage the cluster's TLS certificates, with which hosts authenticate each other
    #[command(subcommand)]
    Trust(TrustCommand),
    /// Print shell completions
    Completions(CompletionsArgs),
    /// Print the man page
    Man,
    /// Take a step of the boot that follows `reboot`
    #[command(hide = true)]
    Boot {
        /// The step
        step: reboot::BootStep,
    },
    /// Take a step of the twin of `reboot --via`
    #[command(hide = true, subcommand)]
    Twin(reboot::TwinStep),
    /// Relay a connection from ssh to the local agent
    #[command(hide = true, name = ssh::RELAY_VERB)]
    Relay,
    /// Block in a system call, for restart block probing
    #[command(hide = true, name = restart_probe::WAIT_VERB)]
    WaitInCall {
        /// The system call
        call: WaitCall,
    },
    /// Tell why a user may not log in
    #[command(hide = true, name = pmig_state::authz::login::VERB)]
    CheckLogin {
        /// The login name
        user: String,
        /// Where the user comes from [default: this host]
        remote_host: Option<String>,
    },
    /// Run a program of `doctor --self-test`
    #[command(hide = true, name = SELF_TEST_VERB)]
    SelfTestProgram {
        /// Its name
        name: String,
    },
    /// Act as the OCI runtime of a container engine
    #[command(hide = true, name = wrapper::RUNTIME_VERB)]
    ContainerRuntime {
        /// The real OCI runtime
        runtime: OsString,
        /// Unix socket on which the agent listens
        socket: PathBuf,
        /// Arguments for the runtime
        #[arg(last = true)]
        words: Vec<OsString>,
    },
    /// Keep the client of a container attached
    #[command(hide = true, name = foreground::VERB)]
    ContainerAttach {
        /// The host that it has left for [default: it has come here]
        #[arg(long, value_name = "HOST")]
        on: Option<String>,
        /// Its ID on the host that it has left
        id: String,
    },
}

/// A system call to block in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WaitCall {
    /// `pause`
    Pause,
    /// `clock_nanosleep`
    Nanosleep,
    /// `futex` with a timeout
    Futex,
    /// `poll` with a timeout
    Poll,
    /// `clock_nanosleep` on a CPU-time clock
    CpuSleep,
}

/// Arguments of `migrate`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MigrateArgs {
    /// What to migrate, with all descendants: a PID, the name of one running unit or program, `session:SID`,
    /// `cgroup:PATH`, `unit:NAME`, `NAME.service`, `container:[ENGINE/]NAME` or `compose:PROJECT`. Several services and
    /// containers move together, or not at all
    #[arg(value_name = "TARGET", value_parser = Targets::parse)]
    pub(crate) targets: Targets,
    /// Destination: `HOST[:PORT]` (name or address), or `USER@HOST` to connect over ssh
    #[arg(value_name = "HOST", required_unless_present = "to_best")]
    words: Vec<String>,
    /// The last of those words, after [`Cli::checked`].
    #[arg(skip)]
    pub(crate) host: String,
    /// Choose the destination among the cluster's hosts, by CPU load, memory and ties
    #[arg(long, conflicts_with = "to_port")]
    pub(crate) to_best: bool,
    /// The hosts to choose from.
    #[command(flatten)]
    pub(crate) among: WhereArgs,
    /// Only run the checks: print the obstacles and the estimated downtime, and migrate nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// What moves, and how.
    #[command(flatten)]
    pub(crate) request: RequestArgs,
    /// Memory transfer strategy
    #[arg(long, value_name = "HOW", value_enum, default_value_t)]
    pub(crate) strategy: StrategyName,
    /// Transfer memory through this directory, which both hosts share (NFS, for example), so that the source can be
    /// powered off once the process has resumed. Implies --strategy flush
    #[arg(long, value_name = "DIR", required_if_eq("strategy", "flush"))]
    pub(crate) store: Option<PathBuf>,
    /// Number of parallel connections for memory pages [default: up to 4, by CPU count and memory size]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_STREAMS)))]
    pub(crate) streams: Option<u8>,
    /// Abort and resume the process on the source if it would be frozen for longer than this (`200ms`, `2s`)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) max_downtime: Option<Duration>,
    /// Abort and resume the process on the source if the migration has not committed within this time (`30`, `1.5s`,
    /// `2min`, `1m30s`)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Arguments of `agent`.
#[derive(Args, Clone, Debug)]
pub(crate) struct AgentArgs {
    /// Use plain TCP between agents, without encryption or authentication: anyone who can reach the port can run
    /// programs on this host as any user
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Address and port to listen on, with TCP and for gossip with UDP; `[::]` includes IPv4
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, DEFAULT_PORT)))]
    pub(crate) listen: SocketAddr,
    /// Directory of the agent's journal, history and other state
    #[arg(long, value_name = "DIR", env = "PMIG_STATE_DIR", default_value = DEFAULT_STATE_DIR)]
    pub(crate) state_dir: PathBuf,
    /// Maximum number of concurrent migrations, incoming and outgoing together
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) max_migrations: u32,
    /// Treat a peer as lost after this much silence, and roll back its uncommitted migrations (`5`, `1m`)
    #[arg(long, value_name = "TIME", default_value = "5", value_parser = parse_peer_timeout)]
    pub(crate) peer_timeout: Duration,
    /// Cache the memory of processes that migrate away, so that less is sent if they return. Uses at most this
    /// percentage of available memory, and is reclaimed under memory pressure
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub(crate) keep_memory: u32,
    /// Inject a fault, for tests: `source:commit:end:kill`, `destination:rebuild:error`
    #[arg(long, value_name = "SIDE:PHASE[:EDGE]:ACTION", hide = true)]
    pub(crate) fault: Vec<Fault>,
}

/// Arguments of `history`.
#[derive(Args, Clone, Debug)]
pub(crate) struct HistoryArgs {
    /// Print counters in Prometheus text format, for the node exporter's textfile collector
    #[arg(long, conflicts_with = "json")]
    pub(crate) metrics: bool,
    /// The agent's state directory
    #[arg(long, value_name = "DIR", env = "PMIG_STATE_DIR", default_value = DEFAULT_STATE_DIR)]
    pub(crate) state_dir: PathBuf,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
#[command(
    mut_arg("copy_files", |flag| flag.requires("destination").help("Show what `migrate --copy-files` would copy to the destination")),
    mut_arg("copy_dirs", |flag| flag.requires("destination").help("Show what `migrate --copy-dir` would copy to the destination (repeatable)")),
    mut_arg("addresses", |flag| flag.help("Check as if this IP address were moved with `migrate --address` (repeatable)")),
    mut_arg("home", |flag| flag.help("Check as for `migrate --home`"))
)]
pub(crate) struct ExplainArgs {
    /// What to check, with all descendants: a PID, the name of one running unit or program, `session:SID`,
    /// `cgroup:PATH`, `unit:NAME`, `NAME.service`, `container:[ENGINE/]NAME` or `compose:PROJECT`
    #[arg(value_name = "TARGET", value_parser = Targets::parse)]
    pub(crate) targets: Targets,
    /// Further services and containers
    #[arg(value_name = "TARGET")]
    pub(crate) words: Vec<String>,
    /// Also check for obstacles on this destination
    #[arg(long, value_name = "HOST", group = "destination")]
    pub(crate) to: Option<String>,
    /// Rank the cluster's hosts as destinations, and say why
    #[arg(long, group = "destination")]
    pub(crate) to_best: bool,
    /// The hosts to choose from.
    #[command(flatten)]
    pub(crate) among: WhereArgs,
    /// What moves, and how.
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

/// Arguments of `resolve`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ResolveArgs {
    /// Migration ID as shown by `status`, or a unique prefix
    pub(crate) migration: String,
    /// What to do with the copy on this host.
    #[command(flatten)]
    pub(crate) decision: DecisionArgs,
}

/// The two choices of `resolve`.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct DecisionArgs {
    /// Resume the frozen copy on this host. Use only if the other host's copy is known to be dead
    #[arg(long)]
    pub(crate) run_here: bool,
    /// Kill the frozen copy on this host
    #[arg(long)]
    pub(crate) kill_here: bool,
}

/// Arguments of `doctor`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DoctorArgs {
    /// Also check compatibility with this host
    #[arg(long, value_name = "HOST")]
    pub(crate) peer: Option<String>,
    /// Also save and restore built-in programs that check themselves, and describe this host for a bug report
    #[arg(long)]
    pub(crate) self_test: bool,
    /// Port of the peer's agent
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub(crate) to_port: u16,
}

/// Arguments of `drain`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DrainArgs {
    /// Host to drain over ssh, as `HOST` or `USER@HOST` [default: this host]
    pub(crate) node: Option<String>,
    /// Drain the local host; passed to the remote command by `drain HOST`
    #[arg(long, hide = true)]
    pub(crate) here: bool,
    /// Destinations, comma-separated. They share the load, and a process that one refuses is offered to the others
    /// [default: `nodes` in the configuration file, or else the best host of the cluster for each process]
    #[arg(
        long,
        value_name = "HOST",
        value_delimiter = ',',
        conflicts_with = "labels"
    )]
    pub(crate) to: Vec<String>,
    /// The hosts to choose from.
    #[command(flatten)]
    pub(crate) among: WhereArgs,
    /// Port of the destinations' agents
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub(crate) to_port: u16,
    /// Show the plan and migrate nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Only processes of this user, by name or UID (repeatable)
    #[arg(long, value_name = "USER")]
    pub(crate) user: Vec<String>,
    /// Only this process (repeatable)
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) pid: Vec<u32>,
    /// Only processes in or below this cgroup, written as in /proc/PID/cgroup (repeatable)
    #[arg(long, value_name = "PATH")]
    pub(crate) cgroup: Vec<String>,
    /// Also migrate this systemd service, although it is a system daemon (repeatable)
    #[arg(long, value_name = "UNIT")]
    pub(crate) service: Vec<String>,
    /// Skip these processes, their ancestors and their descendants: a PID, `session:SID`, `cgroup:PATH`, `NAME.service`
    /// or `container:NAME` (repeatable)
    #[arg(long, value_name = "TARGET")]
    pub(crate) except: Vec<Target>,
    /// Skip this user's processes, their ancestors and their descendants (repeatable)
    #[arg(long, value_name = "USER")]
    pub(crate) except_user: Vec<String>,
    /// Also migrate system daemons, except the host's plumbing, such as sshd, cron and the container engines
    #[arg(long)]
    pub(crate) system: bool,
    /// Copy files that the destinations lack, as `migrate --copy-files` does
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "update")]
    pub(crate) copy_files: Option<CopyMode>,
    /// Also migrate processes with pipes or connections that stay on this host. They break when it shuts down
    #[arg(long)]
    pub(crate) sever: bool,
    /// This host will come back: it stays drained until `undrain --recall`, and jobs wait for its files through the reboot.
    /// With --system, all the work moves into a twin of this host
    #[arg(long, conflicts_with_all = ["sever", "checkpoint"])]
    pub(crate) temporary: bool,
    /// Move the services into the destination's own system, and not into a twin
    #[arg(long, requires = "system")]
    pub(crate) no_twin: bool,
    /// Do not give the twin this path (repeatable)
    #[arg(long, value_name = "DIR")]
    pub(crate) leave_dir: Vec<PathBuf>,
    /// Keep the twin's files on the spare, so that the next drain sends only what has changed
    #[arg(long)]
    pub(crate) keep_twin: bool,
    /// The next boot brings the work back from a twin, without a recall
    #[arg(long, hide = true, requires = "temporary")]
    pub(crate) until_boot: bool,
    /// Save what no destination takes to this directory, and end it. `restore --all DIR` resumes it
    #[arg(long, value_name = "DIR", value_parser = parse_directory)]
    pub(crate) checkpoint: Option<PathBuf>,
    /// Be done within this time: take the jobs with the most CPU time first, and give up those that would take too long
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) deadline: Option<Duration>,
    /// Time limit for each migration
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// The limit for the data of services and containers.
    #[command(flatten)]
    pub(crate) rate: RateArgs,
    /// Let `undrain --recall` bring back what this drain moves, as --temporary does
    #[arg(long)]
    pub(crate) recallable: bool,
    /// The host is rebooting: save what no host takes as `reboot` does, and one by one only what that cannot keep
    #[arg(long, hide = true, requires = "checkpoint")]
    pub(crate) for_reboot: bool,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
}

/// Arguments of `completions`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    pub(crate) shell: clap_complete::Shell,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn explain_and_migrate_make_the_same_request() {
        let flags = "--only --home never --copy-dir /a --leave-dir /b --address 192.0.2.5 --bandwidth 1MB --to-port 9";
        let request = |verb: &str| {
            let line = format!("pmigctl {verb} {flags}");
            let cli = Cli::try_parse_from(line.split(' ')).and_then(Cli::checked);
            match cli.expect(verb).command {
                Command::Migrate(MigrateArgs {
                    request, targets, ..
                })
                | Command::Explain(ExplainArgs {
                    request, targets, ..
                }) => request.for_targets(targets.first, &targets.companions),
                other => panic!("{other:?}"),
            }
        };
        let explained = request("explain 5 6 --to b");
        assert_eq!(explained, request("migrate 5 6 b"));
        assert_eq!(
            (explained.copies, explained.port),
            (Some(CopyMode::Update), 9)
        );
        assert!(Cli::try_parse_from(["pmigctl", "explain", "5", "--copy-files"]).is_err());
    }

    #[test]
    fn the_host_is_the_last_word_unless_it_is_chosen() {
        for (line, host, companions) in [
            ("migrate 5 b", "b", &[][..]),
            ("migrate 5 6 --only 7 b", "b", &[6, 7]),
            ("migrate 5 --to-best", "", &[]),
            ("migrate 5 6 --to-best", "", &[6]),
            ("explain 5 6 7 --to b", "", &[6, 7]),
        ] {
            let cli = Cli::try_parse_from(["pmigctl"].into_iter().chain(line.split(' ')));
            let (targets, named) = match cli.and_then(Cli::checked).expect(line).command {
                Command::Migrate(arguments) => (arguments.targets, arguments.host),
                Command::Explain(arguments) => (arguments.targets, String::new()),
                other => panic!("{other:?}"),
            };
            assert_eq!((targets.first.pid(), &*named), (5, host));
            assert_eq!(
                Vec::from_iter(targets.companions.iter().map(Target::pid)),
                companions
            );
        }
    }
}
