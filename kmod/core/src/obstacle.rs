// SPDX-License-Identifier: GPL-2.0
//! Obstacles: the single table of reasons to refuse a migration, and of notes about one.
//!
//! Messages, exit reasons, `docs/dev/state-coverage.md` and the tests all derive from [`all`]. A code never changes its
//! meaning, and a retired code is not reused.

use core::fmt;

pub mod data;
pub mod destination;
pub mod selection;
pub mod source;
pub mod surroundings;
pub mod unit;

/// The severity of an obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// The process is migrated. A note never predicts harm.
    Note,
    /// The process could be restored, but that might lose data, change a result or expose something. The checks go on as
    /// after a note, and in the end it is refused unless the user has accepted the risk.
    Risk,
    /// The process is not migrated.
    Refusal,
}

impl Severity {
    /// `note`, `risk` or `refusal`.
    pub const fn name(self) -> &'static str {
        match self {
            Severity::Note => "note",
            Severity::Risk => "risk",
            Severity::Refusal => "refusal",
        }
    }
}

/// Which host an obstacle is found on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The source host.
    Source,
    /// The destination host.
    Destination,
    /// Found by comparing the two hosts.
    Both,
}

impl Side {
    /// `source`, `destination` or `both`.
    pub const fn name(self) -> &'static str {
        match self {
            Side::Source => "source",
            Side::Destination => "destination",
            Side::Both => "both",
        }
    }
}

/// A reason to refuse a migration, or a note about one.
#[derive(Debug)]
pub struct Obstacle {
    /// Stable name in kebab-case.
    pub code: &'static str,
    /// Whether it stops the migration.
    pub severity: Severity,
    /// Where it is found.
    pub side: Side,
    /// One line for the user; `{object}` is replaced by the affected object. See [`Obstacle::message`].
    pub template: &'static str,
    /// The remedy.
    pub hint: &'static str,
    /// The identifier of the feature that is missing, see [`crate::feature`].
    pub feature: &'static str,
}

/// Two obstacles are the same when their codes are.
impl PartialEq for Obstacle {
    fn eq(&self, other: &Self) -> bool {
        self.code == other.code
    }
}

impl Eq for Obstacle {}

impl Obstacle {
    /// Whether this stops the migration in any case.
    pub const fn refuses(&self) -> bool {
        matches!(self.severity, Severity::Refusal)
    }

    /// Whether this stops the migration unless it is accepted.
    pub const fn is_risk(&self) -> bool {
        matches!(self.severity, Severity::Risk)
    }

    /// Returns the message about `object`.
    pub fn message<'a>(&self, object: &'a dyn fmt::Display) -> Message<'a> {
        Message {
            template: self.template,
            object,
        }
    }
}

/// A template and its object. Displays as the complete message.
pub struct Message<'a> {
    template: &'static str,
    object: &'a dyn fmt::Display,
}

impl fmt::Display for Message<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MARK: &str = "{object}";
        // `split_once` can call `slice_error_fail`, which the objtool of Linux 7.0 does not know as `noreturn`.
        let mut windows = self.template.as_bytes().windows(MARK.len());
        let at = windows.position(|window| window == MARK.as_bytes());
        let parts = at.and_then(|at| {
            self.template
                .get(..at)
                .zip(self.template.get(at..)?.strip_prefix(MARK))
        });
        match parts {
            Some((before, after)) => write!(formatter, "{before}{}{after}", self.object),
            None => formatter.write_str(self.template),
        }
    }
}

/// The object that an obstacle affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Object {
    /// The process as a whole.
    Process,
    /// One thread, by its TID in its own PID namespace.
    Thread {
        /// The TID.
        tid: u32,
    },
    /// One file descriptor.
    Descriptor {
        /// Its number.
        fd: u32,
        /// ID of its [`pmig_wire::file::File`].
        file: u32,
    },
    /// An open file without a file descriptor: an executable, a directory or a mapping.
    File {
        /// ID of the [`pmig_wire::file::File`].
        file: u32,
    },
    /// One mapping.
    Mapping {
        /// First address.
        start: u64,
        /// End address, exclusive.
        end: u64,
    },
    /// A System V object.
    Ipc {
        /// What kind of object.
        what: &'static str,
        /// Its identifier.
        id: u32,
    },
    /// A bit without a meaning in this version.
    Bit {
        /// Its number.
        bit: u32,
    },
    /// A host.
    Host,
}

impl fmt::Display for Object {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Object::Process => formatter.write_str("the process"),
            Object::Thread { tid } => write!(formatter, "thread {tid}"),
            Object::Descriptor { fd, .. } => write!(formatter, "descriptor {fd}"),
            Object::File { file } => write!(formatter, "file #{file}"),
            Object::Mapping { start, end } => write!(formatter, "mapping {start:x}-{end:x}"),
            Object::Ipc { what, id } => write!(formatter, "System V {what} {id}"),
            Object::Bit { bit } => write!(formatter, "bit {bit}"),
            Object::Host => formatter.write_str("the host"),
        }
    }
}

/// Returns the obstacles of all tables.
pub fn all() -> impl Iterator<Item = &'static Obstacle> {
    selection::TABLE
        .iter()
        .chain(source::TABLE)
        .chain(destination::TABLE)
        .chain(unit::TABLE)
        .chain(surroundings::TABLE)
        .chain(data::TABLE)
        .copied()
}

/// Returns the obstacle with this code.
pub fn find(code: &str) -> Option<&'static Obstacle> {
    all().find(|obstacle| obstacle.code == code)
}

/// Declares obstacles, and the table of them in the same order.
macro_rules! obstacles {
    ($($name:ident, $severity:ident, $side:ident, $feature:literal, $code:literal, $template:literal, $hint:literal;)*) => {
        $(
            #[doc = concat!("`", $code, "`: ", $template, ".")]
            pub static $name: $crate::obstacle::Obstacle = $crate::obstacle::Obstacle {
                code: $code,
                severity: $crate::obstacle::Severity::$severity,
                side: $crate::obstacle::Side::$side,
                template: $template,
                hint: $hint,
                feature: $feature,
            };
        )*
        /// The obstacles of this file, in its order.
        pub static TABLE: &[&$crate::obstacle::Obstacle] = &[$(&$name),*];
    };
}
pub(crate) use obstacles;
