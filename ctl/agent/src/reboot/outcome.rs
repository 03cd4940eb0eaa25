// SPDX-License-Identifier: GPL-2.0

//! What the last reboot has done with each workload, for `pmigctl status` and the login message.

use pmig_host::stored_process::Process;
use pmig_proto::Failure;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// It lasts as long as the boot that it tells of.
pub(super) const FILE: &str = "/run/pmig/reboot.json";
/// pam_motd(8) shows the files of this directory.
const MOTD: &str = "/run/motd.d/pmig";

/// Has the [`Shutdown`] until the next boot has told of it.
const SHUTDOWN: &str = "/var/lib/pmig/shutdown.json";

/// What a shutdown could not keep, when nobody read its output.
#[derive(Serialize, Deserialize)]
struct Shutdown {
    /// It identifies the boot.
    writer: Process,
    faults: Vec<String>,
}

impl Stored for Shutdown {}

/// Adds a sentence to the [`Outcome::faults`] of the next boot.
pub fn tell_next_boot(fault: String) -> io::Result<()> {
    let earlier = Shutdown::load(Path::new(SHUTDOWN))?
        .into_iter()
        .flat_map(|own| own.faults);
    let faults = earlier.chain([fault]).collect();
    let writer = Process::of(std::process::id())?;
    Shutdown { writer, faults }.store(Path::new(SHUTDOWN), Durability::Full)
}

/// Publishes what [`tell_next_boot`] has stored in an earlier boot.
pub(super) fn publish_shutdown() -> io::Result<()> {
    let Some(shutdown) = Shutdown::load(Path::new(SHUTDOWN))? else {
        return Ok(());
    };
    if shutdown.writer.is_of_this_boot()? {
        return Ok(());
    }
    let mut outcome = Outcome::read()?.unwrap_or_default();
    shutdown
        .faults
        .into_iter()
        .for_each(|fault| outcome.add_fault(fault));
    outcome.publish()?;
    stored::remove(Path::new(SHUTDOWN)).map(drop)
}

/// A workload that has not been restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lost {
    /// Its name.
    pub name: String,
    /// Why not.
    pub cause: String,
    /// For a job, its checkpoint.
    pub checkpoint: Option<PathBuf>,
    /// Why it does not run with its own command either.
    pub not_started: Option<String>,
}

/// The outcome of a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The names of the workloads that run on.
    pub kept: Vec<String>,
    /// The others.
    pub lost: Vec<Lost>,
    /// Why files of `/tmp`, `/dev/shm` or `/run` are missing.
    pub missing_files: Vec<String>,
    /// A sentence for each other thing that has gone wrong.
    pub faults: Vec<String>,
    /// The directory that has the archives of those, and the checkpoints of lost jobs.
    pub remains: Option<PathBuf>,
    /// The versions that are not used of what both a server and its twin have changed.
    pub set_aside: Vec<PathBuf>,
    /// From their freeze to their thaw.
    pub pause_ms: u64,
    /// Why the host has not rebooted, if no client was left to be told.
    pub refusal: Option<String>,
}

impl Stored for Outcome {}

impl Outcome {
    /// Returns that of this boot.
    pub fn read() -> io::Result<Option<Self>> {
        Self::load(Path::new(FILE))
    }

    /// Returns whether nothing is lost.
    pub fn is_whole(&self) -> bool {
        self.lost.is_empty() && self.missing_files.is_empty() && self.faults.is_empty()
    }

    /// Returns why the first workload is lost.
    pub(super) fn first_cause(&self) -> String {
        let lost = self
            .lost
            .iter()
            .map(|lost| format!("{}: {}", lost.name, lost.cause));
        lost.chain(self.missing_files.iter().cloned())
            .next()
            .unwrap_or_default()
    }

    pub(super) fn add_fault(&mut self, fault: String) {
        if !self.faults.contains(&fault) {
            self.faults.push(fault);
        }
    }

    /// Notes that `name` has not been restored, unless that has an earlier cause.
    pub(super) fn lose(&mut self, name: &str, cause: impl fmt::Display) {
        self.kept.retain(|kept| kept != name);
        if self.lost.iter().all(|lost| lost.name != name) {
            self.lost.push(Lost {
                name: name.to_owned(),
                cause: cause.to_string(),
                checkpoint: None,
                not_started: None,
            });
        }
    }

    pub(super) fn write(&self) -> io::Result<()> {
        fs::create_dir_all("/run/pmig")?;
        self.store(Path::new(FILE), Durability::Volatile)
    }

    /// Writes it, and tells those who log in if anything has gone wrong. The causes are only root's.
    pub(super) fn publish(&self) -> io::Result<()> {
        self.write()?;
        let text = match (&self.refusal, self.lost.len()) {
            (Some(_), _) => "pmig: this host has not rebooted".to_owned(),
            _ if self.is_whole() => return stored::remove(Path::new(MOTD)).map(drop),
            (None, 0) => "pmig: the reboot has not kept everything".to_owned(),
            (None, lost) => format!(
                "pmig: the reboot has not kept {lost} of {} workloads",
                lost + self.kept.len()
            ),
        };
        fs::create_dir_all("/run/motd.d")?;
        let text = format!("{text}; `pmigctl status` says why.\n");
        atomic_file::replace(
            Path::new(MOTD),
            text.as_bytes(),
            0o644,
            Durability::Volatile,
        )
        .map(drop)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(refusal) = &self.refusal {
            return writeln!(out, "This host has not rebooted: {refusal}");
        }
        for same in self.lost.chunk_by(|one, next| one.cause == next.cause) {
            writeln!(out, "Not kept by the reboot, because {}", same[0].cause)?;
            for Lost {
                name,
                checkpoint,
                not_started,
                ..
            } in same
            {
                match (checkpoint, not_started) {
                    (Some(path), _) => {
                        writeln!(out, "  {name} is saved: pmigctl restore {}", path.display())?
                    }
                    (None, Some(why)) => writeln!(out, "  {name} does NOT run: {why}")?,
                    (None, None) => {
                        writeln!(out, "  {name} has been started anew, as after a crash")?
                    }
                }
            }
        }
        for fault in &self.faults {
            writeln!(out, "{fault}")?;
        }
        for path in &self.set_aside {
            writeln!(
                out,
                "The version that is not used is now {}",
                path.display()
            )?;
        }
        for cause in &self.missing_files {
            let archives = self
                .remains
                .as_deref()
                .unwrap_or(Path::new("/var/lib/pmig/reboot"));
            writeln!(
                out,
                "Not all temporary files are back ({cause}). {} has their archives.",
                archives.display()
            )?;
        }
        match self.kept.len() {
            0 => Ok(()),
            kept => writeln!(
                out,
                "The reboot has kept {kept} of {} workloads, with a pause of {:.1} s.",
                kept + self.lost.len(),
                self.pause_ms as f64 / 1000.0
            ),
        }
    }
}

/// Returns a failure in one line, with its first refusal.
pub fn cause_of(failure: &Failure) -> String {
    let Some(refusal) = failure.obstacles.iter().find(|obstacle| obstacle.refuses()) else {
        return format!("{} [{}]", failure.message, failure.code);
    };
    let member = failure.member.as_ref().map(|name| format!("{name}: "));
    format!(
        "{}{} [{}]",
        member.unwrap_or_default(),
        refusal.message,
        refusal.code
    )
}
