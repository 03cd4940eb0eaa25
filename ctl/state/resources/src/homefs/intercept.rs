// SPDX-License-Identifier: GPL-2.0
//! Gives a visitor the seccomp filter by which its connections and signals reach the home node.

use crate::engine::obstacles::of_file;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_host::report::Report;
use pmig_image::io_uring::RingImage;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_relay::filter;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_sys::gone::UnlessGone;
use pmig_sys::kernel::netlink::NetlinkKernel;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use pmig_sys::seccomp;
use pmig_sys::setns;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::io_uring::REGION_SUBMISSIONS;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

const IORING_OP_NOP: u8 = 0;
const IORING_OP_EPOLL_CTL: u8 = 29;
/// The size of `struct io_uring_sqe`, which begins with its opcode.
const SQE_SIZE: usize = 64;

/// Returns the IDs of the other processes of this host and of their groups. If they are too many for the filter, those of
/// the user come first, and of these the latest.
pub(super) fn other_pids(tree: &Tree, uid: u32) -> io::Result<Vec<u32>> {
    let own: HashSet<u32> = tree.processes.iter().map(Image::host_pid).collect();
    let mut all = Vec::new();
    for pid in tasks::processes()? {
        let pid = pid?;
        let owner = std::fs::metadata(procfs::path::task(pid)).unless_unreadable()?;
        let Some((stat, owner)) = Stat::read(pid).unless_unreadable()?.zip(owner) else {
            continue;
        };
        if stat.has_any_flag(libc::PF_KTHREAD) != Some(true) {
            let rank = (owner.uid() != uid, std::cmp::Reverse(stat.start_time()));
            all.extend([pid].into_iter().chain(stat.group()).map(|id| (rank, id)));
        }
    }
    all.sort_unstable();
    let mut seen = BTreeSet::new();
    let others = all.into_iter().map(|(_, id)| id);
    let others = others.filter(|id| *id != 0 && !own.contains(id) && seen.insert(*id));
    Ok(others.take(filter::MAX_PIDS).collect())
}

/// Installs the filter in the restore helper, from which all vessels descend.
pub(crate) fn install(
    helper: &Vessel,
    tree: &Tree,
    options: &SpawnOptions,
) -> Result<(), VesselError> {
    let client = options
        .surroundings
        .as_ref()
        .and_then(|own| own.client.as_ref());
    let Some((client, view)) = client.zip(tree.homefs.view()) else {
        return Ok(());
    };
    let (program, mut list) = (filter::program(&view.pids), List::new());
    let instructions = list.data(&program);
    // `struct sock_fprog`
    let header = list.words(&[program.len() as u64 / 8, 0]);
    let arguments = args![
        libc::SECCOMP_SET_MODE_FILTER,
        seccomp::LISTENER_FLAGS,
        header
    ];
    let listener = list.call(
        "install the seccomp filter of the view",
        libc::SYS_seccomp,
        arguments,
    );
    list.set_word(
        header,
        8,
        list.address_of(instructions, helper.list_address()),
    );
    let answers = helper.run(&list)?;
    let number = answers.of(listener) as u32;
    let hand_over = || {
        let copy = process::pidfd_getfd(helper.pidfd(), number)?;
        mailbox::send(client.as_fd(), &Order::Intercept, &[copy.as_fd()])
    };
    hand_over().map_err(VesselError::agent(
        "give the homefs client the seccomp listener",
    ))?;
    helper
        .call("close the seccomp listener", libc::SYS_close, args![number])
        .map(drop)
}

fn is_sandboxed_visitor(tree: &Tree) -> bool {
    tree.homefs.view().is_some() && !tree.landlock.domains.is_empty()
}

/// On the destination: refuses a visitor whose Landlock domains the client could not get from the loaded module.
pub(super) fn check(tree: &Tree, report: &mut Report) {
    if !is_sandboxed_visitor(tree) {
        return;
    }
    let query = || {
        let records = NetlinkKernel::connect()
            .and_then(|mut kernel| kernel.landlock_domain(std::process::id()));
        records.map_err(io::Error::other)
    };
    if let Err(error) = setns::outside(query) {
        report.add(&destination::LANDLOCK_MODULE, error.to_string());
    }
}

/// Shows the client that there are Landlock domains, by a call that fails. It does not see the module restore them.
pub(super) fn announce_domains(helper: &Vessel, tree: &Tree) -> Result<(), VesselError> {
    if !is_sandboxed_visitor(tree) {
        return Ok(());
    }
    let mut list = List::new();
    list.attempt(
        "announce Landlock domains",
        libc::SYS_landlock_restrict_self,
        args![u32::MAX, 0u32],
    );
    helper.run(&list).map(drop)
}

/// Returns whether `rings` may come to connect or to send. All may but those of libuv, which only batch `epoll_ctl`, as their
/// latest SQEs show. A survey has no contents, and leaves that to the freeze.
fn may_name_peers(rings: &[RingImage]) -> bool {
    let pieces = || rings.iter().flat_map(|ring| &ring.data);
    let submissions = pieces().filter(|(data, _)| data.region.get() == REGION_SUBMISSIONS);
    let opcodes = submissions.flat_map(|(_, bytes)| bytes.iter().step_by(SQE_SIZE));
    let used = BTreeSet::from_iter(opcodes.filter(|opcode| **opcode != IORING_OP_NOP));
    pieces().next().is_some() && !used.into_iter().eq([&IORING_OP_EPOLL_CTL])
}

/// On the home node: returns the rings by which a visitor could get around the filter.
pub(super) fn risks(tree: &Tree) -> Vec<Found> {
    let becomes_visitor = tree.homefs.view().is_some() && !tree.homefs.is_away();
    if !becomes_visitor || !may_name_peers(&tree.rings) {
        return Vec::new();
    }
    let uses = tree.uses();
    let risk = |ring: &RingImage| of_file(tree, &uses, ring.id(), &source::IO_URING_NETWORK);
    tree.rings.iter().map(risk).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::homefs::HomefsImage;
    use pmig_image::homefs::View;
    use pmig_proto::MigrationId;
    use pmig_relay::files::FileUser;
    use pmig_wire::io_uring::Ring;
    use pmig_wire::io_uring::RingData;
    use pmig_wire::io_uring::REGION_QUEUES;
    use pmig_wire::landlock::LandlockDomain;
    use zerocopy::FromZeros;

    #[test]
    fn only_a_sandboxed_visitor_needs_the_module() {
        let codes = |tree: &Tree| {
            let mut report = Report::default();
            check(tree, &mut report);
            Vec::from_iter(report.0.iter().map(|finding| finding.code))
        };
        let mut tree = Tree::from(Image::empty(7));
        tree.homefs.image =
            HomefsImage::of_view(MigrationId::HIDDEN, FileUser::default(), View::default());
        assert!(codes(&tree).is_empty());
        tree.landlock.domains.push(LandlockDomain::new_zeroed());
        if NetlinkKernel::connect().is_err() {
            assert_eq!(codes(&tree), ["landlock-module"]);
        }
        tree.homefs.image = None;
        assert!(codes(&tree).is_empty());
    }

    #[test]
    fn only_rings_that_batch_epoll_ctl_are_harmless() {
        const READ: u8 = 22;
        let ring = |opcodes: &[u8]| {
            let mut ring = RingImage::from(Ring::new_zeroed());
            let sqe = |opcode: &u8| [&[*opcode][..], &[7; SQE_SIZE - 1]].concat();
            let sqes = opcodes.iter().flat_map(sqe).collect();
            for (region, bytes) in [(REGION_QUEUES, vec![READ]), (REGION_SUBMISSIONS, sqes)] {
                let mut data = RingData::new_zeroed();
                data.region.set(region);
                ring.data.push((data, bytes));
            }
            ring
        };
        let libuv = || ring(&[IORING_OP_EPOLL_CTL, IORING_OP_NOP]);
        assert!(!may_name_peers(&[libuv(), ring(&[])]));
        assert!(may_name_peers(&[libuv(), ring(&[READ])]));
        assert!(may_name_peers(&[ring(&[])]));
        assert!(!may_name_peers(&[RingImage::from(Ring::new_zeroed())]));
    }
}
