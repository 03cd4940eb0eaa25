// SPDX-License-Identifier: GPL-2.0

//! Captures the Landlock domains of threads, zombies and open files.

use crate::kx::landlock;
use crate::kx::landlock::Cred;
use crate::kx::landlock::Key;
use crate::kx::landlock::Layer;
use crate::kx::landlock::Rule;
use crate::kx::prelude::*;
use crate::kx::relations::Relations;
use crate::kx::task::Task;
use crate::resources::files::Files;
use crate::resources::records::Records;
use kernel::bindings;
use pmig_wire::landlock::file;
use pmig_wire::landlock::rule;
use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockRule;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::landlock::Subject;
use pmig_wire::landlock::MAX_DOMAINS;
use pmig_wire::landlock::MAX_RULES;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// `MAX_HANDLE_SZ`, in words.
const HANDLE_WORDS: usize = 32;

/// Captures each domain once, with its rules, when the first task or file refers to it.
struct Domains<'a> {
    records: &'a mut Records,
    /// Each [`Layer::key`] with credentials that keep it unique, in the order of [`LandlockDomain::id`].
    known: KVVec<(usize, Cred)>,
    rules: usize,
}

/// Captures all domains and the tasks and files that are in them.
#[inline(never)]
pub(crate) fn capture(
    records: &mut Records,
    leaders: &[&Task],
    relations: &Relations<'_>,
    files: &Files,
) -> Result {
    let mut domains = Domains {
        records,
        known: KVVec::new(),
        rules: 0,
    };
    for leader in leaders {
        domains.tasks(&leader.threads()?)?;
    }
    // The domains of zombies and sockets only decide what confined threads may do to them.
    let is_confined = !domains.known.is_empty();
    if is_confined {
        domains.tasks(relations.ended())?;
    }
    for (id, open) in files.all() {
        let mut record = LandlockFile::new_zeroed();
        record.file.set(id);
        landlock::describe_file(open, &mut record);
        let flags = record.flags.get();
        if flags & !file::SCOPED_OWNER != 0 || (is_confined && landlock::is_socket(open)) {
            if let Some(cred) = Cred::of_file(open).filter(Cred::is_confined) {
                record.subject = domains.subject(&cred)?;
            }
        }
        if flags != 0 || record.subject.domain.get() != 0 {
            domains.records.add(&record)?;
        }
    }
    Ok(())
}

/// Captures the domain of one task.
pub(crate) fn capture_task(records: &mut Records, task: Task) -> Result {
    let mut domains = Domains {
        records,
        known: KVVec::new(),
        rules: 0,
    };
    domains.tasks(&[task])
}

impl Domains<'_> {
    fn tasks(&mut self, tasks: &[Task]) -> Result {
        for task in tasks.iter().filter(|task| !task.is_kernel_thread()) {
            let Some(cred) = Cred::of_task(task) else {
                continue;
            };
            let subject = self.subject(&cred)?;
            if subject != Subject::new_zeroed() {
                self.records.add(&LandlockThread {
                    tid: task.own_tid().into(),
                    exited: 0.into(),
                    subject,
                })?;
            }
        }
        Ok(())
    }

    fn subject(&mut self, cred: &Cred) -> Result<Subject> {
        let mut subject = cred.subject();
        for (index, layer) in cred.layers()?.iter().enumerate() {
            let id = match self.known.iter().position(|(key, _)| *key == layer.key) {
                Some(known) => u32::try_from(known.saturating_add(1))?,
                None => self.domain(cred, index, layer, subject.domain.get())?,
            };
            subject.domain.set(id);
        }
        Ok(subject)
    }

    /// Captures the layer at `index` of a domain. Returns its [`LandlockDomain::id`].
    fn domain(&mut self, cred: &Cred, index: usize, layer: &Layer, parent: u32) -> Result<u32> {
        if self.known.len() >= MAX_DOMAINS {
            return Err(E2BIG);
        }
        self.known.push((layer.key, cred.clone()), GFP_KERNEL)?;
        let id = u32::try_from(self.known.len())?;
        self.records.add(&LandlockDomain {
            id: id.into(),
            parent: parent.into(),
            handled: layer.handled,
            quiet: layer.quiet,
            flags: layer.flags.into(),
        })?;
        let mut buffer = KVec::from_elem(0, bindings::PATH_MAX as usize, GFP_KERNEL)?;
        cred.rules(index, |one| self.rule(id, layer, &one, &mut buffer))?;
        Ok(id)
    }

    fn rule(&mut self, domain: u32, layer: &Layer, one: &Rule<'_>, buffer: &mut [u8]) -> Result {
        self.rules = self.rules.saturating_add(1);
        if self.rules > MAX_RULES {
            return Err(E2BIG);
        }
        let mut record = LandlockRule::new_zeroed();
        record.domain.set(domain);
        if one.is_quiet {
            record.flags.set(rule::QUIET);
        }
        let mut tail = KVec::new();
        match &one.key {
            Key::Port(port) => {
                record.flags.set(record.flags.get() | rule::PORT);
                record.access.set(one.access & layer.handled.net.get());
                record.object.set((*port).into());
            }
            Key::Inode(inode) => {
                record.access.set(one.access & layer.handled.fs.get());
                inode.describe(&mut record);
                if let Some((kind, words)) = inode.handle(&mut [0; HANDLE_WORDS]) {
                    tail.extend_from_slice(words.as_bytes(), GFP_KERNEL)?;
                    record.handle_type.set(kind);
                    record.handle_length.set(u32::try_from(tail.len())?);
                }
                tail.extend_from_slice(inode.path(buffer).unwrap_or_default(), GFP_KERNEL)?;
            }
        }
        self.records.add_with_tail(&record, &tail)
    }
}
