// SPDX-License-Identifier: GPL-2.0

//! Captures processes as a record stream, by calling each of the [`resources`](crate::resources) in order.
//!
//! The same code describes running processes (a survey, for admission) and frozen ones (a capture). State that can only
//! be read from a frozen process is reached through its parks: the task works in which its frozen threads block.
//!
//! A survey reads each object under the kernel's lock for it or under RCU, and copies single fields once. The objects
//! need not be consistent with each other, so the agent repeats an inconsistent survey. A survey holds a reference to
//! each open file. As with a reader of `/proc/PID/fdinfo`, a file that the process closes meanwhile keeps its port or
//! `flock` until the survey ends.

use crate::freeze::Parks;
use crate::kx::fault;
use crate::kx::inet::Hold;
use crate::kx::inet::MigratingSocket;
use crate::kx::mm::Mm;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::relations::Relations;
use crate::kx::segment;
use crate::kx::task::Task;
use crate::kx::time::RetryBudget;
#[cfg(CONFIG_AIO)]
use crate::resources::aio;
use crate::resources::apparmor::LabelNames;
use crate::resources::audit;
use crate::resources::bpf;
use crate::resources::creds;
use crate::resources::files::Files;
use crate::resources::hugetlb;
use crate::resources::inet;
#[cfg(CONFIG_IO_URING)]
use crate::resources::io_uring;
use crate::resources::kernel_files;
#[cfg(CONFIG_SECURITY_LANDLOCK)]
use crate::resources::landlock;
use crate::resources::mempolicy;
use crate::resources::mm;
use crate::resources::mqueue;
use crate::resources::pidns;
use crate::resources::process;
use crate::resources::ptrace;
use crate::resources::records::Records;
use crate::resources::seccomp;
use crate::resources::sharing;
use crate::resources::sharing::Owners;
use crate::resources::signals;
use crate::resources::sysv;
use crate::resources::threads;
use crate::resources::timers;
use crate::resources::tty;
use crate::resources::unix;
use crate::resources::usage;
use kernel::time::Msecs;

/// How long to wait for I/O requests, in milliseconds: for running processes, which keep submitting new ones, and for
/// frozen ones, whose disks may be slow.
const RUNNING: Msecs = 500;
const FROZEN: Msecs = 3000;
/// A process to capture: its leader, and its parks if it is frozen.
pub(crate) type Subject<'a> = (&'a Task, Option<&'a Parks>);

/// Captures processes, and what they share, as one stream. Processes with parks are frozen and are captured completely:
/// their TCP sockets are returned too, except those whose open files are at the sorted addresses `staying`, and `holds`
/// drop all packets from then on.
pub(crate) fn capture(
    subjects: &[Subject<'_>],
    holds: &mut [Hold],
    staying: &[usize],
) -> Result<(KVVec<u8>, KVVec<MigratingSocket>), Failure> {
    let mut leaders = KVVec::with_capacity(subjects.len(), GFP_KERNEL)?;
    for (leader, _) in subjects {
        leaders.push(*leader, GFP_KERNEL)?;
    }
    let relations = Relations::of(&leaders)?;
    let mut files = Files::new();
    let mut labels = LabelNames::new()?;
    let is_frozen = subjects.iter().all(|(_, parks)| parks.is_some());
    let retry_budget = RetryBudget::of(if is_frozen { FROZEN } else { RUNNING });
    let mut owners = Owners::of(&leaders)?;
    // Files come first in the stream, but their outside holders are known only after all processes were scanned.
    let mut sections = Records::new();
    for (place, subject) in subjects.iter().enumerate() {
        fault::point(format_args!("capturing a process"))?;
        section(
            &mut sections,
            *subject,
            place,
            &relations,
            (&mut files, &mut labels, &retry_budget, &mut owners),
        )?;
    }
    for zombie in relations.zombies() {
        sections.add(&zombie)?;
    }
    pidns::capture(&mut sections, &leaders, &relations)?;
    let mut records = Records::new();
    #[cfg(CONFIG_IO_URING)]
    io_uring::add_registered(&mut files, is_frozen)?;
    unix::add_in_flight(&mut files)?;
    files.finish(&mut records)?;
    kernel_files::capture(&mut records, &files, is_frozen)?;
    hugetlb::capture(&mut records, &files)?;
    mempolicy::of_files(&mut records, &files)?;
    tty::capture(&mut records, &files, is_frozen)?;
    unix::capture(&mut records, &files, is_frozen)?;
    let moving = inet::capture(&mut records, &files, is_frozen, holds, staying)?;
    #[cfg(CONFIG_IO_URING)]
    io_uring::capture(&mut records, &files, is_frozen, &retry_budget)?;
    sysv::capture(&mut records, &files, &owners)?;
    mqueue::capture(&mut records, &files, is_frozen)?;
    bpf::capture(&mut records, &files)?;
    labels.files(&mut records, &files)?;
    labels.finish(&mut records)?;
    #[cfg(CONFIG_SECURITY_LANDLOCK)]
    landlock::capture(&mut records, &leaders, &relations, &files)?;
    audit::capture(&mut records, &leaders, &relations)?;
    if let Some(park) = subjects.iter().find_map(|(_, parks)| (*parks)?.first()) {
        mm::vvar(&mut records, park.task())?;
    }
    for leader in leaders.iter() {
        threads::io_contexts(&mut records, leader, &relations)?;
    }
    fault::point(format_args!("the end of a capture"))?;
    records.append(&sections)?;
    Ok((records.into_bytes(), moving))
}

/// Captures only the Landlock domain of a thread.
#[cfg(CONFIG_SECURITY_LANDLOCK)]
pub(crate) fn landlock_domain(task: Task) -> Result<KVVec<u8>> {
    let mut records = Records::new();
    landlock::capture_task(&mut records, task)?;
    Ok(records.into_bytes())
}

#[cfg(not(CONFIG_SECURITY_LANDLOCK))]
pub(crate) fn landlock_domain(_: Task) -> Result<KVVec<u8>> {
    Ok(KVVec::new())
}

/// Captures the process at index `place` of `relations`.
fn section(
    records: &mut Records,
    (leader, parks): Subject<'_>,
    place: usize,
    relations: &Relations<'_>,
    (files, labels, retry_budget, owners): (&mut Files, &mut LabelNames, &RetryBudget, &mut Owners),
) -> Result<(), Failure> {
    let Some(mm) = Mm::of(leader) else {
        // A kernel thread or an exited process: its facts say so, and there is nothing else.
        process::describe_without_memory(records, leader, relations)?;
        return Ok(());
    };
    let first = leader.first_alive();
    let mut later = Records::new();
    // File descriptors first: counting the holders of mapped files needs to know which files have one.
    files.enter(&first, parks.is_some())?;
    match relations.shares_descriptors(place) {
        true => files.calls_of_sharer(&first)?,
        false => files.descriptors(&mut later, &first)?,
    }
    let threads = leader.threads()?;
    sharing::capture(&mut later, &first, &threads, files, owners)?;
    let mut facts = 0;
    if !relations.shares_memory(place) {
        mm::capture(&mut later, &mm, files)?;
        #[cfg(CONFIG_AIO)]
        aio::capture(&mut later, &mm, parks.is_some(), retry_budget)?;
        if parks.is_some() {
            for one in segment::of_memory(&mm)?.iter() {
                later.add(one)?;
            }
        }
    }
    match parks {
        Some(parks) => facts |= threads::capture(&mut later, &first, parks)?,
        None => threads::survey(&mut later, &threads)?,
    }
    ptrace::capture(&mut later, leader, parks, relations, &mm)?;
    creds::capture(&mut later, leader)?;
    labels.threads(&mut later, &threads)?;
    if let Some(parks) = parks {
        seccomp::capture(&mut later, parks)?;
        signals::capture(&mut later, parks, relations.shares_actions(place))?;
        timers::capture(&mut later, &first)?;
        usage::capture(&mut later, parks)?;
    }
    // The process record comes first, but its facts and file IDs are known only here.
    process::describe(
        records,
        (leader, &first, place),
        relations,
        &mm,
        files,
        facts,
    )?;
    Ok(records.append(&later)?)
}
