// SPDX-License-Identifier: GPL-2.0
//! Intel AMX. A process asks for permission, and each thread gets room for the tiles when it first uses one
//! (Documentation/arch/x86/xstate.rst). Until then the kernel refuses to set them.

use pmig_image::process::Image;
use pmig_sys::process::enabled_xsave_components;
use pmig_vessels::abi::TOUCH_TILES;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::process::facts;

/// `XFEATURE_XTILE_DATA`
const TILE_DATA: u64 = 18;
const ARCH_REQ_XCOMP_PERM: u64 = 0x1023;

/// Returns whether the process has the permission.
pub(crate) fn is_permitted(image: &Image) -> bool {
    image.process.facts.get() & facts::AMX != 0
}

/// Returns whether the kernel would accept the alternate signal stacks with the permission (`sigaltstack_size_valid()`).
pub(crate) fn fits_stacks(image: &Image) -> bool {
    /// `AT_MINSIGSTKSZ` is 11,952 on Sapphire Rapids.
    const FRAME_BYTES: u64 = 12 << 10;
    let mut sizes = image.threads.iter().map(|one| one.thread.altstack_size);
    sizes.all(|size| !(1..FRAME_BYTES).contains(&size.get()))
}

/// Returns whether this host has AMX.
pub(crate) fn is_available() -> bool {
    enabled_xsave_components() >> TILE_DATA & 1 != 0
}

/// Appends what lets a thread have its tiles. It must precede `sigaltstack`, since the kernel checks that size against the permission.
pub(crate) fn prepare(list: &mut List, image: &Image) {
    // Admission lets a process go to a CPU without AMX only if none of its code uses that.
    if !is_permitted(image) || !is_available() {
        return;
    }
    list.call(
        "ask for AMX",
        libc::SYS_arch_prctl,
        args![ARCH_REQ_XCOMP_PERM, TILE_DATA],
    );
    // Also without tile data: a thread may be in a signal handler, and `sigreturn` takes no frame that exceeds its room.
    // Palette 1, and a first tile of one row with 4 bytes (Intel SDM, LDTILECFG).
    let mut configuration = [0u8; 64];
    (configuration[0], configuration[16], configuration[48]) = (1, 4, 1);
    let configuration = list.data(&configuration);
    list.call("use a tile", TOUCH_TILES.into(), args![configuration]);
}
