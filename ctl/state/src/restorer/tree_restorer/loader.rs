// SPDX-License-Identifier: GPL-2.0
//! Changes words of the loader's data in the vessels.
//!
//! The vessels make the accesses themselves. `/proc/PID/mem` fails on a page that is behind a userfaultfd, and with
//! `CONFIG_PROC_MEM_FORCE_PTRACE` on one that is read-only.

use crate::restorer::tree_restorer::TreeRestorer;
use pmig_compat::arch;
use pmig_compat::cpu::CpuFacts;
use pmig_compat::cpu_use;
use pmig_compat::cpu_use::Vessels;
use pmig_image::tree::Tree;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::syscall_list::What;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::io;

const WORD: usize = size_of::<u64>();

/// Enlarges the XSAVE frames of the loader in processes that come from the CPU `then` to this host's, `now`. This must
/// precede [`TreeRestorer::finish`], which seals mappings.
pub fn grow_frames(
    restorer: &TreeRestorer,
    tree: &Tree,
    then: &CpuFacts,
    now: &CpuFacts,
) -> io::Result<()> {
    cpu_use::grow_loader_frames(tree, then, now, restorer)
}

impl Vessels for TreeRestorer {
    fn tid(&self, index: usize) -> Option<u32> {
        self.pid(index)
    }

    fn read_word(&self, index: usize, address: u64) -> io::Result<u64> {
        let vessel = self.node(index).map_err(io::Error::other)?;
        let mut list = List::new();
        let buffer = list.room(WORD);
        let iovec = list.access_memory(libc::SYS_process_vm_readv, address, WORD);
        list.set_word(iovec, 0, list.address_of(buffer, vessel.list_address()));
        let results = vessel.run(&list).map_err(io::Error::other)?;
        arch::word(results.bytes(buffer, WORD), 0).ok_or(io::ErrorKind::UnexpectedEof.into())
    }

    fn write_word(&self, index: usize, mapping: &Vma, address: u64, word: u64) -> io::Result<()> {
        let vessel = self.node(index).map_err(io::Error::other)?;
        // All of it, so that no split remains. RELRO was writable once, and so has `VM_ACCOUNT` already.
        let protect = |list: &mut List, prot: i32| {
            if mapping.flags.get() & vma::WRITE == 0 {
                let (start, end) = (mapping.start.get(), mapping.end.get());
                list.call(
                    What::Mapping("protect"),
                    libc::SYS_mprotect,
                    args![start, end - start, prot],
                );
            }
        };
        let mut list = List::new();
        let buffer = list.words(&[word]);
        protect(&mut list, libc::PROT_READ | libc::PROT_WRITE);
        let iovec = list.access_memory(libc::SYS_process_vm_writev, address, WORD);
        protect(&mut list, libc::PROT_READ);
        list.set_word(iovec, 0, list.address_of(buffer, vessel.list_address()));
        vessel.run(&list).map(drop).map_err(io::Error::other)
    }
}
