// SPDX-License-Identifier: GPL-2.0
//! Maps preopened files before the freeze.

use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_resources::mm;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::ops::Range;

/// The flags that the mappings of a library have.
const ORDINARY: u64 =
    vma::FILE | vma::READ | vma::WRITE | vma::EXEC | vma::ACCOUNT | vma::MAY_WRITE;
/// Mappings for which the vessel has file descriptors at one time.
const BATCH: usize = 512;

/// Creates the private file mappings of the surveyed `image` in `vessel`, except where its newer `staged` mappings are. `fds` are
/// by file ID. A staging vessel does not share them, and gets them from the process `helper`. Returns the mappings.
pub(crate) fn map(
    vessel: &Vessel,
    image: &Image,
    staged: &[Vma],
    (helper, fds): (Option<u32>, &HashMap<u32, u32>),
) -> Result<Vec<Vma>, VesselError> {
    const WHAT: &str = "get a file descriptor of the restore helper";
    let staged: Vec<_> = staged.iter().map(Image::range).collect();
    let is_wanted = |one: &&Vma| {
        let flags = one.flags.get();
        // The kernel would allocate a protection key for an execute-only mapping.
        flags & !ORDINARY == 0
            && flags & (vma::READ | vma::EXEC) != vma::EXEC
            && fds.contains_key(&one.file.get())
            && ranges::clip(&staged, &Image::range(one)).next().is_none()
    };
    let vmas: Vec<Vma> = image.vmas.iter().filter(is_wanted).copied().collect();
    for batch in vmas.chunks(BATCH) {
        let mut list = List::new();
        let Some(helper) = helper else {
            for one in batch {
                mm::restore::map(&mut list, one, Some(fds[&one.file.get()]))?;
            }
            vessel.run(&list)?;
            continue;
        };
        let pidfd = list.attempt(WHAT, libc::SYS_pidfd_open, args![helper, 0]);
        let ids: BTreeSet<u32> = batch.iter().map(|one| one.file.get()).collect();
        let get = |id| {
            (
                id,
                list.attempt(WHAT, libc::SYS_pidfd_getfd, args![pidfd, fds[&id], 0]),
            )
        };
        let calls: HashMap<_, _> = ids.into_iter().map(get).collect();
        let results = vessel.privileged(|| vessel.run(&list))?;
        let all = [pidfd].into_iter().chain(calls.values().copied());
        let (opened, errors): (Vec<i64>, Vec<i64>) =
            all.map(|call| results.of(call)).partition(|fd| *fd >= 0);
        let map = || {
            if let Some(error) = errors.first() {
                return Err(VesselError::call(WHAT, *error));
            }
            let mut list = List::new();
            for one in batch {
                mm::restore::map(
                    &mut list,
                    one,
                    Some(results.of(calls[&one.file.get()]) as u32),
                )?;
            }
            vessel.run(&list)
        };
        let mapped = map();
        // Also after a failure, which is not fatal: the process would keep them.
        let mut list = List::new();
        for fd in opened {
            list.call("close a file descriptor", libc::SYS_close, args![fd]);
        }
        vessel.run(&list).and(mapped)?;
    }
    Ok(vmas)
}

/// Returns the addresses of those `premapped` that the frozen `image` has unchanged. `ids` translates their file IDs.
pub(crate) fn kept(premapped: &[Vma], ids: &HashMap<u32, u32>, image: &Image) -> Vec<Range<u64>> {
    let kept = |old: &Vma| {
        let file = (*ids.get(&old.file.get())?).into();
        let index = image
            .vmas
            .binary_search_by_key(&old.start, |new| new.start)
            .ok()?;
        (image.vmas[index] == Vma { file, ..*old }).then(|| Image::range(old))
    };
    premapped.iter().filter_map(kept).collect()
}
