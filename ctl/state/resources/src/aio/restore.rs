// SPDX-License-Identifier: GPL-2.0
//! Restores kernel AIO contexts. `io_setup` chooses the size and address of a ring, so the module moves each ring to
//! its original address.

use pmig_compat::kernel_features;
use pmig_core::aio;
use pmig_core::obstacle::destination;
use pmig_core::vma::MAP_ANONYMOUS;
use pmig_core::vma::MAP_FIXED_NOREPLACE;
use pmig_core::vma::MAP_NORESERVE;
use pmig_core::vma::MAP_PRIVATE;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::process;
use pmig_sys::procfs::system;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::aio::AioContext;
use pmig_wire::mm::vma;

/// Reports AIO contexts that exceed `fs.aio-max-nr`, or whose rings are too small for this host's number of CPUs.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let contexts = || tree.processes.iter().flat_map(|image| &image.aio);
    if !kernel_features::AIO.require(contexts().next().is_some(), report) {
        return;
    }
    let Some(cpus) = report.checked("the number of possible CPUs", process::possible_cpus()) else {
        return;
    };
    let wanted = contexts().map(|one| u64::from(aio::wanted(&one.context, cpus)));
    let wanted = wanted.fold(0, u64::saturating_add);
    let most = system::sysctl("fs/aio-max-nr").unwrap_or(u64::MAX);
    let free = most.saturating_sub(system::sysctl("fs/aio-nr").unwrap_or(0));
    if wanted > free {
        let text = format!("{wanted} needed, {free} available");
        report.add(&destination::AIO_LIMIT, text);
    }
    let is_tight = |one: &AioContext| !aio::has_room(one, cpus);
    if let Some(one) = contexts().find(|one| is_tight(&one.context)) {
        let requests = one.context.requests.get();
        let text = format!("{requests} requests, {cpus} CPUs");
        report.add(&destination::AIO_CPUS, text);
    }
}

/// Appends placeholder mappings that reserve the addresses of the rings.
pub(crate) fn reserve(list: &mut List, image: &Image) {
    let is_ring = |flags: u64| flags & vma::AIO != 0;
    for one in image.vmas.iter().filter(|one| is_ring(one.flags.get())) {
        let (start, end) = (one.start.get(), one.end.get());
        let how = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED_NOREPLACE;
        let arguments = args![start, end.saturating_sub(start), 0, how, u64::MAX, 0];
        let what = format!("reserve {start:x}-{end:x} for an AIO ring");
        list.expect(what, libc::SYS_mmap, arguments, start);
    }
}

/// Creates the AIO contexts of a process in image order, by which the module identifies them.
pub fn make(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    for part in image.aio.chunks(1024) {
        let cpus =
            process::possible_cpus().map_err(VesselError::agent("count the possible CPUs"))?;
        let mut list = List::new();
        for one in part {
            let address = list.words(&[0]);
            let arguments = args![aio::wanted(&one.context, cpus), address];
            let what = "create an AIO context";
            list.call(what, libc::SYS_io_setup, arguments);
        }
        vessel.run(&list)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_check;
    use pmig_image::aio::AioImage;
    use pmig_image::capture_mode::CaptureMode;
    use zerocopy::FromZeros;

    #[test]
    fn a_ring_that_so_many_cpus_would_fill_is_refused() {
        let mut image = Image::empty(5);
        let mut context = AioContext::new_zeroed();
        context.pages.set(1);
        context.requests.set(127);
        image.aio.push(AioImage {
            context,
            events: Vec::new(),
        });
        let found = host_check::check(&Tree::from(image), CaptureMode::Running, 0);
        assert!(found.iter().any(|one| one.code == "aio-cpus"));
    }
}
