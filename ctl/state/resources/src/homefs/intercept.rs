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

/// `IORING_OP_SENDMSG`, `IORING_OP_CONNECT` and `IORING_OP_SENDMSG_ZC`
const ADDRESSING_OPCODES: [u8; 3] = [9, 16, 48];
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

/// Returns whether the latest SQEs, which stay after their submission, may name a peer. A survey has none.
fn names_peers(ring: &RingImage) -> bool {
    ring.data.iter().any(|(data, bytes)| {
        let mut opcodes = bytes.iter().step_by(SQE_SIZE);
        data.region.get() == REGION_SUBMISSIONS
            && opcodes.any(|opcode| ADDRESSING_OPCODES.contains(opcode))
    })
}

/// On the home node: returns the rings by which a visitor would get around the filter.
pub(super) fn risks(tree: &Tree) -> Vec<Found> {
    let becomes_visitor = tree.homefs.view().is_some() && !tree.homefs.is_away();
    let rings = tree
        .rings
        .iter()
        .filter(|ring| becomes_visitor && names_peers(ring));
    rings
        .map(|ring| of_file(tree, &tree.uses(), ring.id(), &source::IO_URING_NETWORK))
        .collect()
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
    fn only_submissions_that_may_name_a_peer_count() {
        // libuv submits `IORING_OP_EPOLL_CTL`, which is 29.
        for (region, offset, byte, expected) in [
            (REGION_SUBMISSIONS, 64, 16, true),
            (REGION_SUBMISSIONS, 64, 29, false),
            (REGION_SUBMISSIONS, 68, 16, false),
            (REGION_QUEUES, 64, 16, false),
        ] {
            let (mut data, mut bytes) = (RingData::new_zeroed(), vec![0; 128]);
            data.region.set(region);
            bytes[offset] = byte;
            let mut ring = RingImage::from(Ring::new_zeroed());
            ring.data.push((data, bytes));
            assert_eq!(names_peers(&ring), expected, "{region} {offset} {byte}");
        }
    }
}
