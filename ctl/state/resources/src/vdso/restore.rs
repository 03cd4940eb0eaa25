// SPDX-License-Identifier: GPL-2.0
//! Maps this host's vDSO, and replaces the source's with a copy in a memfd whose entry points jump to the new one.

use pmig_compat::arch;
use pmig_compat::vdso_code::Code;
use pmig_core::obstacle::destination::VDSO;
use pmig_core::obstacle::destination::VDSO_BUSY;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::vdso::retired;
use pmig_vessels::layout;
use pmig_vessels::maps::maps;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use pmig_wire::vdso::RETIRED;
use std::ops::Range;

/// Returns the source's vDSO and this host's.
fn both(tree: &Tree) -> Option<(Code, &'static Code)> {
    let (vvar_length, bytes) = tree.vdso.code.as_ref()?;
    // The facts of this host have read it already, and `None` refuses.
    Code::parse(*vvar_length as usize, bytes).zip(Code::own().ok()?)
}

/// Returns the offsets in `range` at which calls of the process `pid` are pending.
fn calls(tree: &Tree, pid: u32, range: Range<u64>) -> impl Iterator<Item = u64> + '_ {
    let own = tree
        .vdso
        .calls
        .iter()
        .filter(move |one| one.pid == pid)
        .map(|one| one.address.get());
    let start = range.start;
    own.filter(move |address| range.contains(address))
        .map(move |address| address - start)
}

/// Turns the mappings of each vDSO that has to be retired into placeholders, which the restore replaces.
pub fn plan(tree: &mut Tree) -> Result<(), Found> {
    if tree.vdso.code.is_none() {
        return Ok(());
    }
    let (old, new) = both(tree).ok_or_else(|| Found::new(&VDSO, "it cannot be redirected"))?;

    if let Some(name) = old.missing_in(new) {
        return Err(Found::new(&VDSO, format!("the destination's lacks {name}")));
    }
    for index in 0..tree.processes.len() {
        let image = &tree.processes[index];
        let (pid, range) = (
            image.pid(),
            image.memory.vvar_start.get()..image.memory.vdso_end.get(),
        );
        // An old checkpoint has no vvar pages.
        let is_lost = calls(tree, pid, range.clone())
            .any(|offset| old.is_overwritten(offset) || tree.vdso.vvar.is_empty());
        // Even in the same code, a pending call could add this host's clock offset to the source's time.
        let is_idle = calls(tree, pid, range.clone()).next().is_none();
        if range.is_empty() || (old.digest == new.digest && (is_idle || is_lost)) {
            continue;
        }
        if range.end - range.start != old.length() {
            return Err(Found::new(&VDSO, format!("process {pid} has a third one")));
        }
        if is_lost {
            return Err(Found::new(&VDSO_BUSY, format!("process {pid}")));
        }
        tree.vdso.retiring.insert(pid, range.start);
        let Image { memory, vmas, .. } = &mut tree.processes[index];
        [memory.vvar_start, memory.vdso_start, memory.vdso_end] = [0.into(); 3];
        for one in vmas
            .iter_mut()
            .filter(|one| one.flags.get() & vma::SPECIAL != 0)
        {
            one.flags.set(0);
        }
    }
    Ok(())
}

/// Replaces the placeholder of `image`, if it has one.
pub(super) fn redirect(vessel: &Vessel, tree: &Tree, image: &Image) -> Result<(), VesselError> {
    const WHAT: &str = "redirect the vDSO";
    let Some(&start) = tree.vdso.retiring.get(&image.pid()) else {
        return Ok(());
    };
    let (old, new) = both(tree).ok_or(VesselError::Incomplete(Kind::Vdso))?;
    let is_reusable = |one: &&Vma| {
        retired(tree, one) == Some(new.digest.as_bytes())
            && one.end.get() - one.start.get() == new.length()
            && calls(tree, image.pid(), Image::range(one)).next().is_none()
    };
    let mut list = List::new();
    let address = match image.vmas.iter().find(is_reusable) {
        Some(one) => {
            list.call(WHAT, libc::SYS_munmap, args![one.start.get(), new.length()]);
            one.start.get()
        }
        None => layout::vdso_address(image, vessel.stub()),
    };
    list.call(WHAT, arch::MAP_VDSO.0, args![arch::MAP_VDSO.1, address]);

    let name = list.path(format!("{RETIRED}{}", old.digest).as_bytes());
    let bytes = list.data(&old.retire(&tree.vdso.vvar, new, address));
    // The seal forbids only `execve`, and `vm.memfd_noexec` may demand it.
    let file = list.call(
        WHAT,
        libc::SYS_memfd_create,
        args![name, libc::MFD_NOEXEC_SEAL],
    );
    list.expect(
        WHAT,
        libc::SYS_write,
        args![file, bytes, old.length()],
        old.length(),
    );
    // Users may migrate only ghost files of their own.
    let (uid, gid) = image.file_user();
    list.call(WHAT, libc::SYS_fchown, args![file, uid, gid]);
    let (prot, flags) = (
        libc::PROT_READ | libc::PROT_EXEC,
        libc::MAP_PRIVATE | libc::MAP_FIXED,
    );
    list.expect(
        WHAT,
        libc::SYS_mmap,
        args![start, old.length(), prot, flags, file, 0],
        start,
    );
    list.call(WHAT, libc::SYS_close, args![file]);
    vessel.run(&list)?;

    // The kernel takes the address as a hint.
    let end = address + new.length();
    let maps = maps(vessel.pid()).map_err(VesselError::agent("read the vessel's mappings"))?;
    match maps
        .iter()
        .any(|(range, name)| name == "[vdso]" && range.end == end)
    {
        true => Ok(()),
        false => Err(VesselError::Misplaced {
            start: address,
            end,
        }),
    }
}
