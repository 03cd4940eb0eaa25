// SPDX-License-Identifier: GPL-2.0
//! Failures and obstacle reports, as they travel between agents and to the command line.

use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::ser::SerializeStruct;
use serde::Deserialize;
use serde::Serialize;
use serde::Serializer;

use crate::exit_status::ExitStatus;

/// Who owns the process after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Owner {
    /// It runs on the source, or was never touched there.
    SourceRunning,
    /// It runs on the destination.
    DestinationRunning,
    /// Not known: the frozen copies wait for the outcome.
    Unknown,
}

impl Owner {
    /// The stable name.
    pub fn name(self) -> &'static str {
        match self {
            Owner::SourceRunning => "source-running",
            Owner::DestinationRunning => "destination-running",
            Owner::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal => $exit:ident,)*) => {
        /// What went wrong. The names are stable.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum FailureCode {
            $($(#[$doc])* $name,)*
        }

        impl FailureCode {
            /// Every code.
            pub const ALL: &'static [FailureCode] = &[$(FailureCode::$name,)*];

            /// The stable name.
            pub fn name(self) -> &'static str {
                match self {
                    $(FailureCode::$name => $text,)*
                }
            }

            fn exit_status(self) -> ExitStatus {
                match self {
                    $(FailureCode::$name => ExitStatus::$exit,)*
                }
            }
        }
    };
}

codes! {
    /// There is no such process.
    NoSuchProcess = "no-such-process" => NoSuchProcess,
    /// Obstacles prevent the migration.
    NotMovable = "not-movable" => NotMovable,
    /// A kernel thread, an init process or pmig itself.
    Protected = "protected" => Protected,
    /// The host name does not resolve.
    UnknownHost = "unknown-host" => Unreachable,
    /// The host's agent cannot be reached.
    CannotConnect = "cannot-connect" => Unreachable,
    /// The peer has another protocol version.
    PeerVersion = "peer-version" => Protocol,
    /// The peer violated the protocol.
    ProtocolError = "protocol-error" => Protocol,
    /// The kernel module is not loaded.
    ModuleNotLoaded = "module-not-loaded" => Module,
    /// The kernel module's version does not match `pmigctl`.
    ModuleVersion = "module-version" => Module,
    /// Permission denied.
    PermissionDenied = "permission-denied" => Permission,
    /// This host or the peer is in no cluster, or may not join one.
    NotTrusted = "not-trusted" => Permission,
    /// A host presented no certificate.
    CertificateMissing = "certificate-missing" => Permission,
    /// A host's certificate is revoked.
    CertificateRevoked = "certificate-revoked" => Permission,
    /// The two hosts belong to different clusters.
    CertificateUnknown = "certificate-unknown" => Permission,
    /// One of the two agents encrypts and the other does not.
    NotEncrypted = "not-encrypted" => Permission,
    /// No agent runs on this host.
    NoAgent = "no-agent" => NoAgent,
    /// The agent is at a limit, or is already migrating this process.
    Busy = "busy" => StillHere,
    /// Another agent runs on this host.
    AgentRunning = "agent-running" => Failure,
    /// The agent is shutting down.
    ShuttingDown = "shutting-down" => StillHere,
    /// The process could not be frozen in time.
    FreezeFailed = "freeze-failed" => StillHere,
    /// The kernel module refused a step.
    KernelError = "kernel-error" => StillHere,
    /// The connection to the peer was lost.
    LinkLost = "link-lost" => StillHere,
    /// The peer took too long.
    Timeout = "timeout" => StillHere,
    /// The shared page store is missing or full.
    StoreUnavailable = "store-unavailable" => StillHere,
    /// The downtime would exceed the user's limit.
    DowntimeExceeded = "downtime-exceeded" => StillHere,
    /// The client disconnected, or the migration was cancelled.
    Cancelled = "cancelled" => StillHere,
    /// The destination could not restore the process.
    RestoreFailed = "restore-failed" => StillHere,
    /// The source could not capture the state of the process.
    CaptureFailed = "capture-failed" => StillHere,
    /// The process exited during the migration.
    ProcessDied = "process-died" => StillHere,
    /// The journal could not be written.
    JournalError = "journal-error" => StillHere,
    /// A test injected a fault.
    FaultInjected = "fault-injected" => StillHere,
    /// The outcome is not known yet.
    InDoubt = "in-doubt" => InDoubt,
    /// There is no such migration.
    NoSuchMigration = "no-such-migration" => Failure,
    /// The requested decision is not possible for this migration.
    NotResolvable = "not-resolvable" => Failure,
    /// An operating system error.
    SystemError = "system-error" => Failure,
    /// The configuration file is unreadable or invalid.
    BadConfig = "bad-config" => Failure,
    /// The policy of one of the two hosts forbids it.
    Forbidden = "forbidden" => Permission,
    /// The destination is drained and refuses incoming migrations.
    Drained = "drained" => StillHere,
    /// The migration is past its commit point.
    TooLate = "too-late" => Failure,
    /// Neither the command line nor the configuration names a host.
    NoNodes = "no-nodes" => Usage,
    /// A TLS record was modified or replayed.
    Tampered = "tampered" => Protocol,
    /// The command names a user that this host does not know.
    UnknownUser = "unknown-user" => Usage,
    /// The process has no relay, or none that can do what was asked.
    NoRelay = "no-relay" => Usage,
    /// The checkpoint does not exist, or cannot be read.
    CheckpointUnreadable = "checkpoint-unreadable" => Failure,
    /// The checkpoint is truncated, has a wrong checksum, or is none.
    CheckpointDamaged = "checkpoint-damaged" => Failure,
    /// A later release has written the checkpoint.
    CheckpointVersion = "checkpoint-version" => Failure,
    /// No given identity decrypts the checkpoint.
    CheckpointEncrypted = "checkpoint-encrypted" => Permission,
    /// The job of the checkpoint still runs, or another restore has claimed it.
    CheckpointClaimed = "checkpoint-claimed" => Failure,
    /// The path has a file, or the checkpoints of another job.
    CheckpointExists = "checkpoint-exists" => StillHere,
    /// The checkpoint cannot be written.
    CheckpointUnwritable = "checkpoint-unwritable" => StillHere,
    /// A drain has given the process up, because it would not be done by the deadline.
    Deadline = "deadline" => StillHere,
    /// No host of the cluster can take the process.
    NoDestination = "no-destination" => StillHere,
    /// Several container engines have a container of that name.
    AmbiguousName = "ambiguous-name" => Usage,
}

impl fmt::Display for FailureCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Implements `Serialize` for a struct. JSON leaves out the fields after the semicolon, since its texts say the same.
macro_rules! serialize_with_internal {
    ($type:ident: $($field:ident),*; $($internal:ident),*) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let is_binary = !serializer.is_human_readable();
                let Self { $($field,)* $($internal),* } = self;
                let internal = usize::from(is_binary) * [$(stringify!($internal)),*].len();
                let count = [$(stringify!($field)),*].len() + internal;
                let mut fields = serializer.serialize_struct(stringify!($type), count)?;
                $(fields.serialize_field(stringify!($field), $field)?;)*
                if is_binary {
                    $(fields.serialize_field(stringify!($internal), $internal)?;)*
                }
                fields.end()
            }
        }
    };
}

serialize_with_internal!(ObstacleReport: code, object, message, hint, severity, side; member, subject);
serialize_with_internal!(Failure: code, owner, phase, side, message, obstacles; member);

/// What an obstacle concerns. Decisions are taken by this and by the code, never by the texts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// A file or directory.
    Path(Vec<u8>),
    /// A local TCP address.
    Tcp(SocketAddr),
    /// A local UDP address.
    Udp(SocketAddr),
    /// A process other than the requested one, by its host PID.
    Process(u32),
    /// A server on the source, by the name of its workload, unit or program.
    Server(String),
}

impl Subject {
    /// Returns the path, if it is one.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Path(path) => Some(Path::new(OsStr::from_bytes(path))),
            _ => None,
        }
    }
}

impl From<&Path> for Subject {
    fn from(path: &Path) -> Self {
        Self::Path(path.as_os_str().as_bytes().to_vec())
    }
}

/// One obstacle, as it is displayed and sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
pub struct ObstacleReport {
    /// Stable kebab-case code.
    pub code: String,
    /// What it concerns: a file descriptor, a path, a thread. Empty for the process as a whole.
    pub object: String,
    /// The full message.
    pub message: String,
    /// The remedy, or empty if none is known.
    pub hint: String,
    /// Whether it stops the migration.
    pub severity: Severity,
    /// The host that reports it.
    pub side: Side,
    /// The member of a group that it refuses, unless it concerns all.
    pub member: Option<String>,
    /// What `object` names, if a decision depends on that. It is not [sanitized](Self::sanitized).
    pub subject: Option<Subject>,
}

impl ObstacleReport {
    /// Returns the path that it concerns, if any.
    pub fn path(&self) -> Option<&Path> {
        self.subject.as_ref()?.path()
    }

    /// Replaces control characters, so that a report from a peer is safe to print.
    pub fn sanitized(self) -> Self {
        Self {
            code: printable(&self.code),
            object: printable(&self.object),
            message: printable(&self.message),
            hint: printable(&self.hint),
            member: self.member.as_deref().map(printable),
            ..self
        }
    }

    /// Attributes it to the member `name` of a group.
    pub fn set_member(&mut self, name: &str) {
        self.message = format!("{name}: {}", self.message);
        self.member = Some(name.to_owned());
    }

    /// Undoes [`Self::set_member`], for a place that names the member anyway.
    pub fn without_member(mut self) -> Self {
        let label = self.member.take().map_or(0, |name| name.len() + 2);
        self.message = self
            .message
            .get(label..)
            .unwrap_or(&self.message)
            .to_owned();
        self
    }

    /// Whether it stops the migration.
    pub fn refuses(&self) -> bool {
        self.severity == Severity::Refusal
    }
}

/// Size limit of the texts in a list of obstacles in bytes, so that every list fits into a message. A subject is no longer than its object.
const MAX_LISTED_BYTES: usize = 256 * 1024;

/// Returns as many of the obstacles as fit into a message, refusals first. A last entry counts those omitted.
pub fn listed(mut obstacles: Vec<ObstacleReport>) -> Vec<ObstacleReport> {
    obstacles.sort_by_key(|obstacle| !obstacle.refuses());
    let mut bytes = 0usize;
    let fits = obstacles.iter().take_while(|obstacle| {
        let texts = [
            &obstacle.code,
            &obstacle.object,
            &obstacle.message,
            &obstacle.hint,
        ];
        bytes = texts.iter().fold(bytes, |sum, text| {
            sum.saturating_add(text.len()).saturating_add(8)
        });
        bytes <= MAX_LISTED_BYTES
    });
    let kept = fits.count();
    let rest = obstacles.split_off(kept);
    if let Some(first) = rest.first() {
        obstacles.push(ObstacleReport {
            code: "more".to_owned(),
            object: String::new(),
            message: format!("{} more are not listed", rest.len()),
            hint: String::new(),
            severity: first.severity,
            side: first.side,
            member: None,
            subject: None,
        });
    }
    obstacles
}

/// Returns `text` with its control characters replaced, so that it cannot inject terminal escape sequences.
pub fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}

/// The severity of an obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// The process is migrated, but could notice a difference.
    Note,
    /// The process is not migrated.
    Refusal,
}

/// The side of a migration on which an obstacle or failure arose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Side {
    /// The host that the process leaves.
    Source,
    /// The host that it goes to.
    Destination,
    /// A difference between the two hosts.
    Both,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "source",
            Side::Destination => "destination",
            Side::Both => "both",
        })
    }
}

/// A failed operation: its cause, and which host owns the process afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// What went wrong.
    pub code: FailureCode,
    /// Who owns the process now.
    pub owner: Owner,
    /// The phase that failed, or empty outside of any phase.
    pub phase: String,
    /// The side that failed.
    pub side: Option<Side>,
    /// The full message.
    pub message: String,
    /// The obstacles, if they are the cause.
    pub obstacles: Vec<ObstacleReport>,
    /// The member of a group that has failed first.
    pub member: Option<String>,
}

impl FailureCode {
    /// Returns [`Self::Tampered`] if `errno` is that of a kTLS record that failed authentication (net/tls/tls_sw.c),
    /// otherwise `self`.
    pub fn or_tampered(self, errno: Option<i32>) -> Self {
        match errno {
            Some(libc::EBADMSG) => Self::Tampered,
            _ => self,
        }
    }
}

impl Failure {
    /// Creates a failure before the commit point: the source owns the process.
    pub fn new(code: FailureCode, message: impl Into<String>) -> Self {
        Self {
            code,
            owner: Owner::SourceRunning,
            phase: String::new(),
            side: None,
            message: message.into(),
            obstacles: Vec::new(),
            member: None,
        }
    }

    /// Creates the failure for a process that `obstacles` keep from being migrated.
    pub fn not_movable(obstacles: Vec<ObstacleReport>) -> Self {
        Self::cannot_be("moved", obstacles)
    }

    /// Like [`Self::not_movable`] for a process that cannot be `done`, such as "saved".
    pub fn cannot_be(done: &str, obstacles: Vec<ObstacleReport>) -> Self {
        let refusals: Vec<&ObstacleReport> = obstacles
            .iter()
            .filter(|obstacle| obstacle.refuses())
            .collect();
        let message = match refusals.as_slice() {
            [only] => format!("the process cannot be {done}: {}", only.message),
            many => format!("the process cannot be {done}: {} obstacles", many.len()),
        };
        Self {
            obstacles: listed(obstacles),
            ..Self::new(FailureCode::NotMovable, message)
        }
    }

    /// Attributes it to the member `name` of a group.
    pub fn of_member(mut self, name: &str) -> Self {
        self.message = format!("{name}: {}", self.message);
        self.member = Some(name.to_owned());
        self
    }

    /// Sets the owner.
    pub fn owned_by(mut self, owner: Owner) -> Self {
        self.owner = owner;
        self
    }

    /// Sets the side, unless it is already set.
    pub fn on(mut self, side: Side) -> Self {
        self.side.get_or_insert(side);
        self
    }

    /// Sets the phase, unless it is already set.
    pub fn in_phase(mut self, phase: &str) -> Self {
        if self.phase.is_empty() {
            self.phase = phase.to_owned();
        }
        self
    }

    /// Replaces control characters, so that a failure from a peer is safe to print.
    pub fn sanitized(self) -> Self {
        Self {
            phase: printable(&self.phase),
            member: self.member.as_deref().map(printable),
            message: printable(&self.message),
            obstacles: self
                .obstacles
                .into_iter()
                .map(ObstacleReport::sanitized)
                .collect(),
            ..self
        }
    }

    /// Returns the exit status for this failure.
    pub fn exit_status(&self) -> ExitStatus {
        match self.owner {
            Owner::SourceRunning => self.code.exit_status(),
            Owner::DestinationRunning | Owner::Unknown => ExitStatus::InDoubt,
        }
    }
}

/// Maps an I/O error to a failure, prefixed with `what`.
pub fn system_error(what: &'static str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(FailureCode::SystemError, format!("{what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_for_administrators_has_every_code() {
        let page = include_str!("../../../docs/reference.md");
        for code in FailureCode::ALL {
            let row = format!("| `{code}` | {} |", code.exit_status().number());
            assert!(page.contains(&row), "{row}");
        }
    }

    #[test]
    fn what_a_peer_says_cannot_command_a_terminal() {
        let failure = Failure::new(FailureCode::PeerVersion, "a\x1b[2Jb\n").sanitized();
        assert_eq!(failure.message, "a\u{fffd}[2Jb\u{fffd}");
    }

    #[test]
    fn a_list_of_any_length_fits_into_a_message() {
        let report = |number: usize, severity| ObstacleReport {
            code: "socket".into(),
            object: format!("descriptor {number}"),
            message: "x".repeat(4000),
            hint: String::new(),
            severity,
            side: Side::Source,
            member: None,
            subject: None,
        };
        let mut all: Vec<_> = (0..10_000)
            .map(|number| report(number, Severity::Note))
            .collect();
        all.push(report(10_000, Severity::Refusal));
        let listed = listed(all);
        assert!(listed.len() > 10 && listed[0].refuses());
        assert!(listed
            .last()
            .expect("not empty")
            .message
            .ends_with("more are not listed"));
        assert!(serde_json::to_vec(&listed).expect("encoded").len() < 512 * 1024);
        let few = vec![report(1, Severity::Note), report(2, Severity::Note)];
        assert_eq!(super::listed(few.clone()), few);
    }

    #[test]
    fn names_are_those_of_the_json() {
        for code in FailureCode::ALL {
            let json = serde_json::to_string(code).expect("a unit variant");
            assert_eq!(json, format!("\"{}\"", code.name()));
        }
    }

    #[test]
    fn member_and_subject_travel_in_messages_and_are_no_json_keys() {
        let mut refusal = ObstacleReport {
            code: "code".into(),
            object: String::new(),
            message: "a: b".into(),
            hint: String::new(),
            severity: Severity::Refusal,
            side: Side::Source,
            member: None,
            subject: Some(Subject::Path(b"/srv/\xff".to_vec())),
        };
        let bare = refusal.clone();
        refusal.set_member("db.service");
        let failure = Failure {
            obstacles: vec![refusal.clone()],
            ..Failure::new(FailureCode::Busy, "later")
        }
        .of_member("db.service");
        let bytes = postcard::to_vec(&failure).expect("encoded");
        assert_eq!(postcard::from_bytes(&bytes), Ok(failure.clone()));
        let json = serde_json::to_string(&failure).expect("encoded");
        assert!(
            json.contains("db.service: a: b")
                && !json.contains("member")
                && !json.contains("subject"),
            "{json}"
        );
        assert_eq!(refusal.without_member(), bare);
    }
}
