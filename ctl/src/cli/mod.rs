// SPDX-License-Identifier: GPL-2.0
//! What can be asked of `pmigctl`: the one definition from which help, man page, completions and parsing come.
#![forbid(unsafe_code)]

mod duration;
mod examples;
mod exit;
mod names;
mod obstacles;
mod output;
mod progress;

pub use duration::parse_duration;
pub(crate) use examples::with_example;
pub use exit::ExitStatus;
pub(crate) use obstacles::is_routine;
pub(crate) use obstacles::write_obstacles;
pub use output::print_failure;
pub use output::print_json;
pub use output::Document;
pub use output::SCHEMA;
pub use progress::Progress;

use crate::config;
use crate::proto::CopyMode;
use crate::proto::StrategyName;
use crate::proto::Target;
use crate::strategy::MAX_STREAMS;
use crate::trust;
use crate::trust::Invitation;
use clap::error::ErrorKind;
use clap::Args;
use clap::CommandFactory;
use clap::Parser;
use clap::Subcommand;
use duration::parse_peer_timeout;
use names::parse_target;
use pmig_core::phase::Fault;
use std::ffi::OsString;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The TCP port on which agents listen.
pub const DEFAULT_PORT: u16 = 7788;
/// Where the agent of this host takes requests.
pub const DEFAULT_SOCKET: &str = "/run/pmig/agent.sock";
/// Where an agent keeps its journal.
pub const DEFAULT_STATE_DIR: &str = "/var/lib/pmig";

/// Move running, unmodified processes between Linux hosts.
#[derive(Parser, Debug)]
#[command(
    name = "pmigctl",
    version,
    propagate_version = true,
    after_help = exit::HELP,
    max_term_width = 100
)]
pub struct Cli {
    /// What holds for every command.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Refuses what only looks as if it made sense.
    pub fn checked(self) -> Result<Self, clap::Error> {
        let Command::Migrate(arguments) = &self.command else {
            return Ok(self);
        };
        let uses_store = matches!(arguments.strategy, StrategyName::Auto | StrategyName::Flush);
        if arguments.store.is_some() && !uses_store {
            let text = "--store is only for --strategy flush, which it implies";
            return Err(Self::command().error(ErrorKind::ArgumentConflict, text));
        }
        Ok(self)
    }
}

/// Options of every command.
#[derive(Args, Clone, Debug)]
pub struct GlobalArgs {
    /// Print the result as one JSON document with a schema number
    #[arg(long, global = true)]
    pub json: bool,
    /// Print more about what happens; twice for everything
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub verbose: u8,
    /// Socket of this host's agent
    #[arg(long, global = true, value_name = "PATH", env = "PMIG_SOCKET", default_value = DEFAULT_SOCKET)]
    pub socket: PathBuf,
    /// What this host is trusted by
    #[arg(long, global = true, value_name = "DIR", env = "PMIG_TRUST_DIR", default_value = trust::DEFAULT_DIRECTORY)]
    pub trust_dir: PathBuf,
    /// The settings of this host
    #[arg(long, global = true, value_name = "FILE", env = "PMIG_CONFIG", default_value = config::DEFAULT_PATH)]
    pub config: PathBuf,
}

/// The verbs of `trust`.
#[derive(Subcommand, Clone, Debug)]
pub enum TrustCommand {
    /// Make a cluster, with this host as its first node
    Init {
        /// Name of this node; that of the host without
        #[arg(long)]
        name: Option<String>,
        /// For how long the invitation is good that is printed (`30m`, `24h`)
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
        valid: Duration,
    },
    /// Invite more nodes; on the host where `init` was run
    Invite {
        /// For how long it is good
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
        valid: Duration,
    },
    /// Let this host belong to the cluster that it was invited to
    Join {
        /// The host that has made the invitation; its agent must run
        host: String,
        /// As `init` and `invite` print it
        invitation: Invitation,
        /// Name of this node; that of the host without
        #[arg(long)]
        name: Option<String>,
        /// Port of that host's agent
        #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
        port: u16,
    },
    /// Give this node a new key
    Renew {
        /// The host where `init` was run; its agent must run
        host: String,
        /// Port of that host's agent
        #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
        port: u16,
    },
    /// Trust a node no more; on the host where `init` was run
    Revoke {
        /// Its name
        name: String,
        /// Tell this host at once; others hear of it when one calls them that has heard
        #[arg(long, value_name = "HOST")]
        tell: Vec<String>,
        /// Port of those hosts' agents
        #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
        port: u16,
    },
    /// List the nodes; on the host where `init` was run
    List,
}

/// The verbs.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Move a process, or a tree of them, to another host
    Migrate(MigrateArgs),
    /// Run the agent of this host
    Agent(AgentArgs),
    /// List everything that keeps a process from being moved, and change nothing
    Explain(ExplainArgs),
    /// Show the migrations and the sessions of this host, and what is in doubt
    Status,
    /// Show the same again and again, with the last migrations that have ended
    Top,
    /// Print a line of JSON for each phase that begins and each migration that ends on this host
    Events,
    /// Show whether other hosts take processes in
    Nodes {
        /// The hosts; otherwise the `nodes` of the settings
        hosts: Vec<String>,
    },
    /// Call a migration off: the process goes on where it was
    Cancel {
        /// The migration, as `status` shows it, or the beginning of that
        migration: String,
    },
    /// Show what was moved, from here and to here
    History(HistoryArgs),
    /// Decide by hand where the process of a migration in doubt runs
    Resolve(ResolveArgs),
    /// Check what this host, or this host together with a peer, lacks
    Doctor(DoctorArgs),
    /// Move everything movable away from a host
    Drain(DrainArgs),
    /// Let this host take processes in again after a drain
    Undrain,
    /// Say which hosts may move processes here, and where this one may move them
    #[command(subcommand)]
    Trust(TrustCommand),
    /// Print shell completions
    Completions(CompletionsArgs),
    /// Print the manual page
    Man,
    /// Pass a connection that has come by ssh on to the agent
    #[command(hide = true, name = crate::transport::RELAY_VERB)]
    Relay,
    /// Wait in a system call
    #[command(hide = true, name = crate::agent::WAIT_VERB)]
    WaitInCall {
        /// The call
        call: WaitCall,
    },
    /// Do what podman wants of its runtime
    #[command(hide = true, name = crate::host::podman::RUNTIME_VERB)]
    ContainerRuntime {
        /// The real runtime
        runtime: OsString,
        /// Where the agent waits
        socket: PathBuf,
        /// What the runtime is told
        #[arg(last = true)]
        words: Vec<OsString>,
    },
}

/// A system call to wait in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum WaitCall {
    /// `pause`
    Pause,
    /// `clock_nanosleep`
    Nanosleep,
    /// `futex` with a time
    Futex,
    /// `poll` with a time
    Poll,
    /// `clock_nanosleep` on a clock of CPU time
    CpuSleep,
}

/// Arguments of `migrate`.
#[derive(Args, Clone, Debug)]
pub struct MigrateArgs {
    /// A process with all below it, by its PID; the name of one running unit or program; or `session:SID`, `cgroup:PATH`,
    /// `unit:NAME`, `NAME.service`, `container:NAME` of podman
    #[arg(value_parser = parse_target)]
    pub target: Target,
    /// The destination: a name or address, with `:PORT` if it is not the default; or `USER@HOST` to go there by ssh
    pub host: String,
    /// Port of the destination's agent
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub to_port: u16,
    /// Do everything up to the freeze, print the obstacles, and move nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Copy open files, programs and libraries that the destination lacks; `update` (the default) lets them take the place
    /// of older files, `replace` of newer ones too. --dry-run and `explain` say which
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "update")]
    pub copy_files: Option<CopyMode>,
    /// Take this address of the host along, besides those that are the process's own: its connections go on at the
    /// destination; may be given several times
    #[arg(long = "address", value_name = "ADDRESS")]
    pub addresses: Vec<IpAddr>,
    /// How its memory is moved
    #[arg(long, value_name = "HOW", value_enum, default_value_t)]
    pub strategy: StrategyName,
    /// Send its memory by way of this directory, which both hosts have (NFS, say): once it runs there, this host may be switched off
    #[arg(long, value_name = "DIR", required_if_eq("strategy", "flush"))]
    pub store: Option<PathBuf>,
    /// Send its memory on so many connections at a time; otherwise on up to four, if there are processors and memory for them
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_STREAMS)))]
    pub streams: Option<u8>,
    /// Let the process go on here if it would stand still for longer than this time (`200ms`, `2s`)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub max_downtime: Option<Duration>,
    /// Give up, and let the process go on here, if it is not moved after this time (`30`, `1.5s`, `2min`, `1m30s`)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Arguments of `agent`.
#[derive(Args, Clone, Debug)]
pub struct AgentArgs {
    /// Talk to other agents over plain TCP, and ask nobody who he is: anyone who can reach the port can start programs on this host as
    /// any user
    #[arg(long)]
    pub insecure: bool,
    /// Address and port to listen on
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT)))]
    pub listen: SocketAddr,
    /// Where the journal is kept
    #[arg(long, value_name = "DIR", env = "PMIG_STATE_DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
    /// Migrations that may go on at the same time
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub max_migrations: u32,
    /// A peer that says nothing for so long is lost, and a migration that may be undone is undone (`5`, `1m`)
    #[arg(long, value_name = "TIME", default_value = "5", value_parser = parse_peer_timeout)]
    pub peer_timeout: Duration,
    /// Keep the memory of processes that leave, so that less has to be sent if they come back. It may take so many per cent of what is
    /// available, and goes when others need it
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub keep_memory: u32,
    /// Do something wrong at a point of a migration, for tests: `source:commit:end:kill`, `destination:rebuild:error`
    #[arg(long, value_name = "SIDE:PHASE[:EDGE]:ACTION", hide = true)]
    pub fault: Vec<Fault>,
}

/// Arguments of `history`.
#[derive(Args, Clone, Debug)]
pub struct HistoryArgs {
    /// Print numbers for Prometheus, as its node exporter reads them from a file
    #[arg(long, conflicts_with = "json")]
    pub metrics: bool,
    /// Where the agent keeps its journal
    #[arg(long, value_name = "DIR", env = "PMIG_STATE_DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
pub struct ExplainArgs {
    /// A process with all below it, by its PID; the name of one running unit or program; or `session:SID`, `cgroup:PATH`,
    /// `unit:NAME`, `NAME.service`, `container:NAME` of podman
    #[arg(value_parser = parse_target)]
    pub target: Target,
    /// Ask this host too what it lacks for the process
    #[arg(long, value_name = "HOST")]
    pub to: Option<String>,
    /// Say what `migrate --copy-files` would copy there
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "update", requires = "to")]
    pub copy_files: Option<CopyMode>,
    /// Say what `migrate --address` would do
    #[arg(long = "address", value_name = "ADDRESS")]
    pub addresses: Vec<IpAddr>,
    /// Port of that host's agent
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub to_port: u16,
}

/// Arguments of `resolve`.
#[derive(Args, Clone, Debug)]
pub struct ResolveArgs {
    /// The migration, as `status` shows it
    pub migration: String,
    /// What becomes of the copy on this host.
    #[command(flatten)]
    pub decision: DecisionArgs,
}

/// What `resolve` decides.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
pub struct DecisionArgs {
    /// Let the copy on this host run. The other host's copy must be known to be dead
    #[arg(long)]
    pub run_here: bool,
    /// Kill the copy on this host
    #[arg(long)]
    pub kill_here: bool,
}

/// Arguments of `doctor`.
#[derive(Args, Clone, Debug)]
pub struct DoctorArgs {
    /// Compare with this host
    #[arg(long, value_name = "HOST")]
    pub peer: Option<String>,
    /// Port of that host's agent
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub to_port: u16,
}

/// Arguments of `drain`.
#[derive(Args, Clone, Debug)]
pub struct DrainArgs {
    /// Drain this host, `HOST` or `USER@HOST`, by ssh; otherwise the one that this runs on
    pub node: Option<String>,
    /// This is that host
    #[arg(long, hide = true)]
    pub here: bool,
    /// The destination; several share the work, and what one does not take goes to another. Otherwise the `nodes` of the settings
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub to: Vec<String>,
    /// Port of the destinations' agents
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub to_port: u16,
    /// Show the plan and move nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Only processes of this user, a name or number; may be given several times
    #[arg(long, value_name = "USER")]
    pub user: Vec<String>,
    /// Only this process; may be given several times
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(u32).range(1..))]
    pub pid: Vec<u32>,
    /// Only processes in this control group or below, as in /proc/PID/cgroup; may be given several times
    #[arg(long, value_name = "PATH")]
    pub cgroup: Vec<String>,
    /// Also this service of systemd, although it is a system daemon; may be given several times
    #[arg(long, value_name = "UNIT")]
    pub service: Vec<String>,
    /// Not these processes, nor those above and below them: a PID, `session:SID`, `cgroup:PATH`, `NAME.service`, `container:NAME`; may be
    /// given several times
    #[arg(long, value_name = "TARGET")]
    pub except: Vec<Target>,
    /// Not the processes of this user, nor those above and below them; may be given several times
    #[arg(long, value_name = "USER")]
    pub except_user: Vec<String>,
    /// Also consider system daemons
    #[arg(long)]
    pub system: bool,
    /// Give up on one process after this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Arguments of `completions`.
#[derive(Args, Clone, Debug)]
pub struct CompletionsArgs {
    /// The shell
    pub shell: clap_complete::Shell,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn definition_is_consistent() {
        Cli::command().debug_assert();
    }
}
