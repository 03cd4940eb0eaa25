// SPDX-License-Identifier: GPL-2.0
//! Admission of a whole record stream.

mod of_events;
mod of_files;
mod of_ipc;
mod of_namespaces;
mod of_network;
mod of_process;

use self::of_events::of_event_source;
use self::of_files::of_file_state;
use self::of_files::of_open_file;
use self::of_ipc::of_shared_object;
use self::of_namespaces::of_namespaces;
use self::of_network::of_socket;
use self::of_process::of_process;
use super::sockets::Sockets;
use super::Context;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use pmig_wire::process::facts;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;

/// Reports all obstacles in a survey or capture, each with the host PID of its process.
///
/// A record that cannot be decoded is an obstacle too, and ends the scan.
pub fn records(
    records: &Reader<'_>,
    context: &Context<'_>,
    report: &mut impl FnMut(u32, &'static Obstacle, Object),
) {
    let mut seen = Seen::default();
    let mut sockets = Sockets::of(records);
    for item in records.clone() {
        let outcome = item.and_then(|item| {
            if item.kind == Kind::Process && seen.process {
                seen.finish(report);
            }
            seen.note(&item);
            let owner = (seen.host_pid, seen.first);
            record(&item, records, &mut sockets, owner, context, report)
        });
        if outcome.is_err() {
            report(seen.host_pid, &found::UNKNOWN_RECORD, Object::Process);
            return;
        }
    }
    seen.finish(report);
}

/// Tracks the mandatory records of a process. A task without an address space has only its `Process` record.
#[derive(Default)]
struct Seen {
    /// The process that the records belong to.
    host_pid: u32,
    /// The namespaces of the first process.
    first: Option<Namespaces>,
    process: bool,
    no_memory: bool,
    namespaces: bool,
    memory: bool,
    thread: bool,
}

impl Seen {
    fn note(&mut self, item: &Record<'_>) {
        match item.kind {
            Kind::Process => {
                self.process = true;
                let Ok((process, _)) = item.parse::<Process>() else {
                    return;
                };
                let gone = facts::KERNEL_THREAD | facts::EXITING;
                self.no_memory = process.facts.get() & gone != 0;
                self.host_pid = process.host_pid.get();
            }
            Kind::Namespaces => {
                self.namespaces = true;
                if let (None, Ok((own, _))) = (self.first, item.parse()) {
                    self.first = Some(*own);
                }
            }
            Kind::Sharing => {
                let shares = |sharing: &Sharing| sharing.memory.get() != 0;
                self.memory |= item.parse().is_ok_and(|(sharing, _)| shares(sharing));
            }
            Kind::Memory => self.memory = true,
            Kind::Thread => self.thread = true,
            _ => {}
        }
    }

    /// Ends the records of a process, and reports if any are missing.
    fn finish(&mut self, report: &mut impl FnMut(u32, &'static Obstacle, Object)) {
        let is_complete =
            self.process && (self.no_memory || (self.namespaces && self.memory && self.thread));
        if !is_complete {
            report(self.host_pid, &found::NO_CAPTURE, Object::Process);
        }
        *self = Self {
            first: self.first,
            ..Self::default()
        };
    }
}

/// Reports the obstacles in one record of the process `pid`. `first` are the namespaces of the first process.
pub(super) fn record(
    item: &Record<'_>,
    records: &Reader<'_>,
    sockets: &mut Sockets<'_>,
    (pid, first): (u32, Option<Namespaces>),
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::Namespaces => of_namespaces(item, records, (pid, first), context, all),
        Kind::File => of_open_file(item, records, sockets, all),
        // Each ignores the kinds of the others.
        _ => {
            of_process(item, records, pid, context, all)?;
            of_shared_object(item, records, all)?;
            of_socket(item, records, pid, context, all)?;
            of_event_source(item, records, all)?;
            of_file_state(item, records, context, all)
        }
    }
}
