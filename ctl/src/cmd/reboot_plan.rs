// SPDX-License-Identifier: GPL-2.0

//! The plan of `pmigctl reboot`, as text and as JSON.

use crate::cmd::table;
use pmig_agent::api::reboot::RebootPlan;
use pmig_agent::api::reboot::TwinPlan;
use pmig_agent::api::reboot::Work;
use pmig_proto::Failure;
use pmig_proto::Target;
use serde::Serialize;
use std::io;
use std::io::Write;

/// So many of what would be restarted are explained, which keeps the plan within 25 lines.
const MAX_EXPLAINED: usize = 6;
/// So many names are listed in a line.
const NAMES_IN_LINE: usize = 4;
const MAX_KEPT_LINES: usize = 5;

/// A workload that is kept.
#[derive(Debug, Serialize)]
pub(super) struct Kept {
    name: String,
    bytes: u64,
}

/// One that cannot be.
#[derive(Debug, Serialize)]
pub(super) struct Restarted {
    pub(super) name: String,
    /// The argument of `--except` for it.
    except: String,
    pub(super) error: Failure,
}

/// What a reboot would do.
#[derive(Debug, Default, Serialize)]
pub(super) struct Plan {
    pub(super) kernel: String,
    pub(super) kept: Vec<Kept>,
    pub(super) restarted: Vec<Restarted>,
    pub(super) excepted: Vec<String>,
    pub(super) needed_bytes: u64,
    pub(super) free_bytes: u64,
    /// How long this boot took, without the firmware if the next skips that.
    pub(super) boot_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) spare: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) twin: Option<TwinPlan>,
}

impl Plan {
    /// Adds what the checks of `work` have `found`.
    pub(super) fn add(&mut self, work: &[Work], found: RebootPlan) {
        for (Work { name, target, .. }, result) in work.iter().cloned().zip(found.members) {
            let except = match target {
                Target::Process(pid) if !name.starts_with("container:") => pid.to_string(),
                _ => name.clone(),
            };
            match result {
                Ok(bytes) => self.kept.push(Kept { name, bytes }),
                Err(error) => self.restarted.push(Restarted {
                    name,
                    except,
                    error,
                }),
            }
        }
        self.needed_bytes +=
            found.file_bytes + self.kept.iter().map(|kept| kept.bytes).sum::<u64>();
        (self.free_bytes, self.twin) = (found.free_bytes, found.twin);
    }

    /// Writes it, and leaves nothing out if it is `verbose`.
    pub(super) fn write(&self, out: &mut dyn Write, verbose: bool) -> io::Result<()> {
        let most = |limit| if verbose { usize::MAX } else { limit };
        if !self.restarted.is_empty() {
            writeln!(out, "Cannot be kept, and would be restarted or ended:")?;
            for Restarted { name, error, .. } in self.restarted.iter().take(most(MAX_EXPLAINED)) {
                match error.obstacles.iter().find(|obstacle| obstacle.refuses()) {
                    Some(first) => writeln!(
                        out,
                        "  {name}: {} [{}]\n    {}",
                        first.message, first.code, first.hint
                    )?,
                    None => writeln!(out, "  {name}: {} [{}]", error.message, error.code)?,
                }
            }
            if let Some(more @ 1..) = self.restarted.len().checked_sub(most(MAX_EXPLAINED)) {
                writeln!(out, "  and {more} more, which --verbose shows")?;
            }
            let flags = self
                .restarted
                .iter()
                .map(|lost| format!(" --except {}", lost.except));
            writeln!(
                out,
                "To reboot without them, add{}",
                String::from_iter(flags)
            )?;
        }
        if !self.excepted.is_empty() {
            writeln!(out, "Excepted: {}", table::some_of(&self.excepted))?;
        }
        let nothing = if self.kept.is_empty() { " nothing" } else { "" };
        match &self.spare {
            Some(spare) => writeln!(out, "Kept running in a twin on {spare}:{nothing}")?,
            None => writeln!(
                out,
                "Kept through the reboot into {}:{nothing}",
                self.kernel
            )?,
        }
        let names = Vec::from_iter(self.kept.iter().map(|kept| kept.name.as_str()));
        for line in names.chunks(NAMES_IN_LINE).take(most(MAX_KEPT_LINES)) {
            writeln!(out, "  {}", line.join(", "))?;
        }
        if let Some(more @ 1..) = names
            .len()
            .checked_sub(most(MAX_KEPT_LINES * NAMES_IN_LINE))
        {
            writeln!(out, "  and {more} more")?;
        }
        writeln!(
            out,
            "The checkpoint needs up to {} of the {} free in /var/lib/pmig.",
            table::size(self.needed_bytes),
            table::size(self.free_bytes)
        )?;
        if let Some(twin) = self.twin {
            let total = twin.bytes + self.needed_bytes;
            let [bytes, free, speed] =
                [total, twin.free_bytes, twin.bytes_per_second].map(table::size);
            if twin.is_kept {
                return writeln!(out, "The spare has {free} free, and files of an earlier copy. Both hosts read those, and only what differs is sent.");
            }
            let minutes = total.div_ceil(60 * twin.bytes_per_second.max(1));
            return writeln!(out, "The twin needs up to {bytes} of the {free} free on the spare. The link sends that in {minutes} min, at {speed}/s.");
        }
        writeln!(
            out,
            "Clients wait for the shutdown and the boot; the last boot took {} s.",
            self.boot_ms.div_ceil(1000)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_core::obstacle::source::CONNECTION_OUTSIDE;
    use pmig_host::found::Found;

    #[test]
    fn a_large_server_fits_25_lines_and_names_every_exception() -> io::Result<()> {
        let work = Vec::from_iter((0..90).map(|pid| Work {
            name: format!("job ({pid})"),
            target: Target::Process(pid),
            cgroup: String::new(),
        }));
        let refused =
            Failure::not_movable(vec![Found::new(&CONNECTION_OUTSIDE, "a socket").report()]);
        let members = (0..90).map(|pid| {
            if pid % 3 == 0 {
                Err(refused.clone())
            } else {
                Ok(1 << 20)
            }
        });
        let (mut plan, mut text) = (
            Plan {
                excepted: vec!["x.service".into()],
                ..Plan::default()
            },
            Vec::new(),
        );
        plan.add(
            &work,
            RebootPlan {
                members: members.collect(),
                file_bytes: 4 << 20,
                free_bytes: 1 << 30,
                twin: None,
            },
        );
        plan.write(&mut text, false)?;
        let text = String::from_utf8_lossy(&text);
        assert!(text.lines().count() <= 25, "{text}");
        assert_eq!(text.matches("--except").count(), 30, "{text}");
        assert!(text.contains("up to 64 MiB of the 1024 MiB"), "{text}");
        Ok(())
    }
}
