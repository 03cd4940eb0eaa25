// SPDX-License-Identifier: GPL-2.0

//! Makes threads of vessels share an mm, `sighand`, `files_struct`, `fs_struct` or semaphore undo list with tasks other
//! than the one that cloned them. This happens while the vessels are being built.

use crate::freeze;
use crate::freeze::Subject;
use crate::kx::netlink::Failure;
use crate::kx::park::Park;
use crate::kx::prelude::*;
use crate::kx::share;
use crate::kx::share::Pair;
use crate::kx::share::Share;
use crate::kx::task::Task;
use crate::resources::vessel::malformed;
use crate::thaw;
use kernel::sync::Arc;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::thread::Apart;

/// How long the vessels, which are idle, may take to freeze, in milliseconds.
const DEADLINE: u32 = 10_000;

/// Parses a stream that holds only [`Apart`] records.
fn records(bytes: &[u8]) -> impl Iterator<Item = Result<&Apart, Failure>> {
    Reader::new(bytes).map(|record| {
        let record = record
            .map_err(|error| Failure::new(EBADMSG, format_args!("malformed records: {error:?}")))?;
        let (one, _) = record.parse().map_err(|_| malformed(record.kind))?;
        Ok(one)
    })
}

fn task(tid: u32) -> Result<Task, Failure> {
    Task::find(tid).ok_or_else(|| Failure::new(ESRCH, format_args!("there is no thread {tid}")))
}

/// Makes threads share the structures that `bytes` describe. `check` must fail for a process that is not a vessel of
/// the session.
pub(crate) fn share(
    bytes: &[u8],
    check: impl Fn(&Task) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut subjects: KVVec<Subject> = KVVec::new();
    for one in records(bytes) {
        let one = one?;
        for tid in [one.tid, one.descriptors, one.directories, one.undo] {
            if tid.get() == 0 {
                continue;
            }
            let leader = task(tid.get())?.leader();
            if subjects.iter().all(|subject| subject.leader != leader) {
                check(&leader)?;
                subjects.push(Subject::new(leader), GFP_KERNEL)?;
            }
        }
        if one.memory.get() != 0 {
            let helper = task(one.memory.get())?;
            check(&helper.parent())?;
            subjects.push(Subject::new(helper), GFP_KERNEL)?;
        }
    }
    freeze::freeze(&mut subjects, DEADLINE)?;
    freeze::refuse_stopped(&subjects)?;
    let parks = subjects.iter().flat_map(|subject| subject.parks.iter());
    let result = sorted(parks.clone()).and_then(|parks| {
        give_memory(bytes, &parks)?;
        records(bytes).try_for_each(|one| give(one?, &parks))
    });
    thaw::release(parks);
    result
}

/// Gives the mm of `donor` to `vessel`, and kills the donor, whose code is not in the mm that it gets in exchange.
pub(crate) fn give_mm(donor: Task, vessel: Task) -> Result<(), Failure> {
    // It is not registered yet, so only its name tells it from a process that has got the same PID.
    if !vessel.comm().starts_with(b"pmig-vessel\0")
        || vessel.is_kernel_thread()
        || donor.is_kernel_thread()
    {
        return Err(Failure::new(
            EINVAL,
            format_args!("only a vessel takes an mm"),
        ));
    }
    let mut subjects = [vessel, donor].map(Subject::new);
    freeze::freeze(&mut subjects, DEADLINE)?;
    freeze::refuse_stopped(&subjects)?;
    let [vessel, donor] = &subjects;
    let result = match (vessel.parks.as_slice(), donor.parks.as_slice()) {
        ([vessel], [donor]) => share::exchange(&[(vessel, donor)]),
        _ => Err(EINVAL),
    };
    donor.leader.kill();
    thaw::release(subjects.iter().flat_map(|subject| subject.parks.iter()));
    result.map_err(|errno| Failure::new(errno, format_args!("a vessel cannot take its mm")))
}

/// Sorts parks for [`find`].
fn sorted<'a>(parks: impl Iterator<Item = &'a Arc<Park>>) -> Result<KVVec<&'a Arc<Park>>, Failure> {
    let mut all = KVVec::new();
    for park in parks {
        all.push(park, GFP_KERNEL)?;
    }
    all.sort_unstable_by_key(|park| park.task().key());
    Ok(all)
}

/// Returns the park of a thread.
fn find<'a>(parks: &[&'a Arc<Park>], tid: u32) -> Result<&'a Arc<Park>, Failure> {
    let task = task(tid)?;
    let index = parks.binary_search_by_key(&task.key(), |park| park.task().key());
    let park = index.ok().and_then(|index| parks.get(index).copied());
    park.ok_or_else(|| Failure::new(ESRCH, format_args!("thread {tid} has exited")))
}

/// Makes a process share the mm and `sighand` of others.
fn give_memory<'a>(bytes: &[u8], parks: &[&'a Arc<Park>]) -> Result<(), Failure> {
    let mut pairs: KVVec<Pair<'a>> = KVVec::new();
    for one in records(bytes) {
        let one = one?;
        if one.memory.get() != 0 {
            let [own, helper] = [one.tid, one.memory].map(|tid| find(parks, tid.get()));
            pairs.push((own?, helper?), GFP_KERNEL)?;
        }
    }
    share::exchange(&pairs).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("a process cannot share the memory of another"),
        )
    })
}

/// Makes one thread share the structures that its record names.
fn give(one: &Apart, parks: &[&Arc<Park>]) -> Result<(), Failure> {
    let find = |tid: u32| find(parks, tid);
    for (first, what) in [
        (one.descriptors, Share::Descriptors),
        (one.directories, Share::Directories),
        (one.undo, Share::Undo),
    ] {
        let (tid, first) = (one.tid.get(), first.get());
        if first == 0 {
            continue;
        }
        if first == tid {
            return Err(malformed(Kind::Apart));
        }
        // Hold the owner until the other thread has taken its reference.
        let from = find(first)?.hold()?;
        let own = task(tid)?;
        let given = match what {
            Share::Descriptors if own.is_kernel_thread() => {
                share::give_files_to_poller(&own, &from)
            }
            _ => what.give(find(tid)?, &from),
        };
        given.map_err(|errno| {
            Failure::new(
                errno,
                format_args!("thread {tid} cannot share state with thread {first}"),
            )
        })?;
    }
    Ok(())
}
