// SPDX-License-Identifier: GPL-2.0
//! Captures the vDSO, and the calls that are pending in it.

use pmig_compat::arch::Context;
use pmig_compat::vdso_code::Code;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::vdso::retired;
use pmig_image::vdso::VdsoImage;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::vdso::VdsoCall;
use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// How far above the stack pointer signal frames are looked for, in bytes.
const STACK_DEPTH: u64 = 1 << 20;

/// Completes the image of frozen processes if the destination's vDSO `may_differ` or a call is pending in this one, and
/// empties it otherwise.
pub fn describe(tree: &mut Tree, may_differ: bool) -> Result<(), CaptureError> {
    let calls = pending_calls(tree, may_differ)?;
    let own = Code::own().map_err(io("read the vDSO"))?;
    match own.filter(|_| may_differ || !calls.is_empty()) {
        Some(code) => {
            tree.vdso.calls = calls;
            tree.vdso.code = Some((code.vvar_length as u32, code.bytes.clone()));
        }
        None => tree.vdso = VdsoImage::default(),
    }
    Ok(())
}

/// Returns whether a process may have signal frames. `SA_RESETHAND` clears the handler, but not the flags (`get_signal()`).
fn has_handlers(image: &Image) -> bool {
    image.actions.iter().any(|one| {
        one.handler.get() > libc::SIG_IGN as u64
            || one.flags.get() & u64::from(libc::SA_RESETHAND as u32) != 0
    })
}

fn pending_calls(tree: &Tree, may_differ: bool) -> Result<Vec<VdsoCall>, CaptureError> {
    let mut calls = BTreeSet::new();
    let is_vdso = |one: &Vma| one.flags.get() & vma::SPECIAL != 0 || retired(tree, one).is_some();
    for (index, image) in tree.processes.iter().enumerate() {
        let owner = &tree.processes[tree.memory_of(index)];
        // In the same code, a call that has fallen back to the system call ends right.
        let context = if may_differ {
            Context::of
        } else {
            Context::of_interrupted
        };
        let mut all: Vec<_> = image.threads.iter().filter_map(context).collect();
        if !image.threads.is_empty() && (may_differ || has_handlers(image)) {
            let path = procfs::path::mem(image.host_tid());
            let memory = File::open(&path).map_err(io(format!("open {path}")))?;
            let contexts = image.threads.iter().filter_map(Context::of);
            let stacks = BTreeSet::from_iter(contexts.map(|one| one.stack));
            for &stack in &stacks {
                // Without guard pages the stacks are one mapping, and the search of the next goes on from there.
                let end = stacks.range(stack..).nth(1).map_or(u64::MAX, |next| *next);
                let inner = signal_frames(owner, &memory, stack..end)?;
                // A handler on the alternate stack may have interrupted one on the thread's own.
                let outer = inner
                    .iter()
                    .find(|frame| owner.mapping_at(frame.stack) != owner.mapping_at(stack));
                if let Some(frame) = outer {
                    all.extend(signal_frames(owner, &memory, frame.stack..u64::MAX)?);
                }
                all.extend(inner);
            }
        }
        all.retain(|one| owner.mapping_at(one.instruction).is_some_and(is_vdso));
        calls.extend(all.iter().map(|one| (owner.pid(), one.instruction)));
    }
    let record = |(pid, address): (u32, u64)| VdsoCall {
        pid: pid.into(),
        address: address.into(),
    };
    Ok(calls.into_iter().map(record).collect())
}

fn signal_frames(
    image: &Image,
    memory: &File,
    stack: Range<u64>,
) -> Result<Vec<Context>, CaptureError> {
    let start = stack.start & !7;
    let length = image
        .mapping_at(start)
        .map_or(0, |one| one.end.get().min(stack.end) - start);
    let mut bytes = vec![0; length.min(STACK_DEPTH) as usize];
    // It ends early at a guard region.
    let length = memory.read_at(&mut bytes, start).unless_unreadable();
    let length = length.map_err(io("read a stack"))?.unwrap_or(0);
    Ok(Context::of_signal_frames(&bytes[..length]).collect())
}
