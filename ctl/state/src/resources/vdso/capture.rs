// SPDX-License-Identifier: GPL-2.0
//! Captures the vDSO, and the calls that are pending in it.

use crate::arch::Context;
use crate::capture::error::io;
use crate::capture::error::CaptureError;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::resources::vdso::code::Code;
use crate::resources::vdso::image::retired;
use crate::resources::vdso::image::VdsoImage;
use pmig_sys::procfs;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::vdso::VdsoCall;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// How far above the stack pointer signal frames are looked for, in bytes.
const STACK_DEPTH: u64 = 1 << 20;

/// Completes the image of frozen processes if the destination's vDSO `may_differ` or a thread is inside this one, and
/// empties it otherwise.
pub fn describe(tree: &mut Tree, may_differ: bool) -> Result<(), CaptureError> {
    let is_inside = |image: &Image| {
        let code = image.memory.vdso_start.get()..image.memory.vdso_end.get();
        image
            .threads
            .iter()
            .filter_map(Context::of_interrupted)
            .any(|one| code.contains(&one.instruction))
    };
    let Some(code) = Code::own().filter(|_| may_differ || tree.processes.iter().any(is_inside))
    else {
        tree.vdso = VdsoImage::default();
        return Ok(());
    };
    let mut calls = BTreeSet::new();
    let is_vdso = |one: &Vma| one.flags.get() & vma::SPECIAL != 0 || retired(tree, one).is_some();
    for (index, image) in tree.processes.iter().enumerate() {
        let owner = &tree.processes[tree.memory_of(index)];
        let path = procfs::path::mem(image.host_tid());
        let memory = File::open(&path).map_err(io(format!("open {path}")))?;
        for thread in image.threads.iter().filter_map(Context::of) {
            let mut all = signal_frames(owner, &memory, thread.stack);
            // A handler on the alternate stack may have interrupted one on the thread's own.
            let outer = all
                .iter()
                .find(|frame| owner.mapping_at(frame.stack) != owner.mapping_at(thread.stack));
            all.extend(outer.map_or(Vec::new(), |frame| {
                signal_frames(owner, &memory, frame.stack)
            }));
            all.push(thread);
            all.retain(|one| owner.mapping_at(one.instruction).is_some_and(is_vdso));
            calls.extend(all.iter().map(|one| (owner.pid(), one.instruction)));
        }
    }
    let record = |(pid, address): (u32, u64)| VdsoCall {
        pid: pid.into(),
        address: address.into(),
    };
    tree.vdso.calls = calls.into_iter().map(record).collect();
    tree.vdso.code = Some((code.vvar_length as u32, code.bytes.clone()));
    Ok(())
}

fn signal_frames(image: &Image, memory: &File, stack: u64) -> Vec<Context> {
    let start = stack & !7;
    let length = image
        .mapping_at(start)
        .map_or(0, |one| one.end.get() - start);
    let mut bytes = vec![0; length.min(STACK_DEPTH) as usize];
    // It ends early at a guard region.
    let length = memory.read_at(&mut bytes, start).unwrap_or(0);
    Context::of_signal_frames(&bytes[..length]).collect()
}
