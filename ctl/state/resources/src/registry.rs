// SPDX-License-Identifier: GPL-2.0
//! The list of all resources, in the one order in which every driver calls them.
//!
//! A new resource is a folder with a `resource.rs`, a line in [`RESOURCES`] and its wire kinds.
//! If it must precede another resource in one pass and follow it in another, add a stage in [`crate::engine::stage`].
//!
//! The core of a process (threads, address space, AIO contexts, file descriptor tables with their locks, signals and
//! timers) has a section of its own in the record stream and is restored one process at a time. That part is not driven
//! from here, but by the per-process code of [`crate::codec`] and by the restorer.

use crate::accounts::resource::AccountsResource;
use crate::aio::resource::AioResource;
use crate::apparmor::resource::ApparmorResource;
use crate::bpf::resource::BpfResource;
use crate::cgroup::resource::CgroupResource;
use crate::container::resource::ContainerResource;
use crate::cpu_origin::resource::CpuOriginResource;
use crate::data::resource::DataResource;
use crate::engine::needs::Needs;
use crate::engine::resource::Resource;
use crate::engine::stage::Stage;
use crate::events::resource::EventsResource;
use crate::fdtable::resource::FdtableResource;
use crate::file_rules::resource::FileRulesResource;
use crate::files::resource::FilesResource;
use crate::filesync::resource::FilesyncResource;
use crate::fown::resource::FownResource;
use crate::fsnotify::resource::FsnotifyResource;
use crate::ghost_files::resource::GhostFilesResource;
use crate::homefs::resource::HomefsResource;
use crate::hugetlb::resource::HugetlbResource;
use crate::inet::resource::InetResource;
use crate::io_uring::resource::IoUringResource;
use crate::kernel_files::resource::KernelFilesResource;
use crate::landlock::resource::LandlockResource;
use crate::locks::resource::LocksResource;
use crate::membership::resource::MembershipResource;
use crate::mempolicy::resource::MempolicyResource;
use crate::mm::resource::MmResource;
use crate::mounts::resource::MountsResource;
use crate::mqueue::resource::MqueueResource;
use crate::name_services::resource::NameServicesResource;
use crate::namespaces::resource::NamespacesResource;
use crate::nested_namespaces::resource::NestedNamespacesResource;
use crate::netlink::resource::NetlinkResource;
use crate::netns::resource::NetnsResource;
use crate::packet::resource::PacketResource;
use crate::pidfd::resource::PidfdResource;
use crate::pidns::resource::PidnsResource;
use crate::pipe::resource::PipeResource;
use crate::private_copies::resource::PrivateCopiesResource;
use crate::process::resource::ProcessResource;
use crate::ptrace::resource::PtraceResource;
use crate::selinux::resource::SelinuxResource;
use crate::service::resource::ServiceResource;
use crate::shares::resource::SharesResource;
use crate::siblings::resource::SiblingsResource;
use crate::socket_states::resource::SocketStatesResource;
use crate::sockopt::resource::SockoptResource;
use crate::syslog::resource::SyslogResource;
use crate::sysv::resource::SysvResource;
use crate::threads::resource::ThreadsResource;
use crate::ties::resource::TiesResource;
use crate::tty::resource::TtyResource;
use crate::tun::resource::TunResource;
use crate::unix::resource::UnixResource;
use crate::vdso::resource::VdsoResource;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use std::sync::LazyLock;

/// All resources. The decoder of the previous release depends on the order of the records, so the constraints that
/// name the decoder are part of the wire format.
pub static RESOURCES: &[&dyn Resource] = &[
    // The core of a process. First, so that its findings and violations lead the lists.
    &MmResource,
    &FdtableResource,
    &ProcessResource,
    &ThreadsResource,
    &PtraceResource,
    // Before all that refer to open files: their validators rely on unique IDs and known kinds.
    &FilesResource,
    // Before `ghost_files` and `filesync`, from which its capture takes deleted files.
    &PrivateCopiesResource,
    // After `files`, whose capture finds the unlinked files that have another name, and so are no ghost files.
    &GhostFilesResource,
    &VdsoResource,
    &AccountsResource,
    &DataResource,
    &ServiceResource,
    &ContainerResource,
    &CgroupResource,
    // After `cgroup`: the capture of a cgroup namespace reads the captured cgroups.
    &NamespacesResource,
    // After `namespaces`: the decoder adds devices to the network namespace that it has seen.
    &NetnsResource,
    // After `ghost_files`: its capture adds the files of private mounts to those that are open.
    &MountsResource,
    // Before `filesync`, whose manifest has the runtime files and no logs.
    &FileRulesResource,
    // After `mounts`: files in private mounts are not added again as stale copies or temporary files.
    &FilesyncResource,
    &LocksResource,
    &HugetlbResource,
    &MempolicyResource,
    &EventsResource,
    // After `filesync`: a watched file cannot be copied.
    &FsnotifyResource,
    // After `fsnotify`: its capture opens and reads files, and those events would count as unread by the process.
    &KernelFilesResource,
    &PidfdResource,
    // After `kernel_files` and `pidfd`: a ring may have their late files registered.
    &IoUringResource,
    &AioResource,
    &FownResource,
    &PidnsResource,
    // After `namespaces`, whose capture tells whether the IPC namespace is private. After `hugetlb`, which validates
    // the page sizes that segments are rounded to.
    &SysvResource,
    &MqueueResource,
    &BpfResource,
    &PipeResource,
    &TtyResource,
    // After `netns`: once the decoder has seen a TUN device, it gives it all device and setup records.
    &TunResource,
    &SockoptResource,
    // After `tun`: sockets may use those devices. After `namespaces`: NAT is captured only for a private network.
    &InetResource,
    // After `inet`: once the decoder has seen a netlink socket, it gives it all socket options.
    &NetlinkResource,
    // After `netlink`, for the same reason. Its capture inspects only the sockets that have no record yet.
    &PacketResource,
    // After `mounts`: where a socket file is decides whether it is in a private mount.
    &UnixResource,
    // These three come after `unix`: their validators look up its sockets.
    &SocketStatesResource,
    &SiblingsResource,
    &SyslogResource,
    // After `namespaces` and `mounts`: once the decoder has seen a nested namespace, it gives it all mounts and host
    // names. After `unix`: its capture reads where the socket files are.
    &NestedNamespacesResource,
    &NameServicesResource,
    &ApparmorResource,
    // After `file_rules`, which creates the runtime files.
    &SelinuxResource,
    &SharesResource,
    &CpuOriginResource,
    // After `filesync`: a rule may name a directory that the restore creates.
    &LandlockResource,
    // After `namespaces`: cgroup v1 paths are captured relative to the cgroup namespace.
    &MembershipResource,
    // After `tty`: the tree's own ptys need their indices, and the restore helper must have no controlling terminal yet.
    &TiesResource,
    // After `locks`, whose capture replaces the lists that it adds to.
    &HomefsResource,
];

/// Iterates over the functions that the resources have for a [`Stage`](crate::engine::stage::Stage), in their order.
#[macro_export]
macro_rules! stage {
    ($name:ident) => {
        $crate::registry::stages()
            .iter()
            .filter_map(|stage| match stage {
                $crate::engine::stage::Stage::$name(run) => Some(*run),
                _ => None,
            })
    };
}
pub use stage;

/// Returns the work of all resources.
pub fn stages() -> &'static [&'static Stage] {
    static ALL: LazyLock<Vec<&Stage>> =
        LazyLock::new(|| RESOURCES.iter().flat_map(|one| one.stages()).collect());
    &ALL
}

/// Returns the resource that decodes records of `kind`, or `None` if they are in the section of a process.
pub(crate) fn owner(kind: Kind) -> Option<&'static dyn Resource> {
    // A table, because this runs for every record while the processes are frozen.
    static OWNERS: LazyLock<Vec<Option<&dyn Resource>>> = LazyLock::new(|| {
        let mut owners = Vec::new();
        for resource in RESOURCES {
            for kind in resource.codec().kinds {
                let index = *kind as usize;
                owners.resize(owners.len().max(index + 1), None);
                owners[index] = Some(*resource);
            }
        }
        owners
    });
    OWNERS.get(kind as usize).copied().flatten()
}

// No `..`: whoever adds a field to `Tree` must decide here whether it needs privileges.
const _: fn(&Tree) = |tree| {
    let Tree {
        // Their resources check these in `authorize`.
        processes: _,
        zombies: _,
        contents: _,
        attributes: _,
        copied: _,
        timerfds: _,
        owners: _,
        epoll_polling: _,
        fanotifies: _,
        terminals: _,
        unix_sockets: _,
        unix_messages: _,
        inet_sockets: _,
        netlink_sockets: _,
        packet_sockets: _,
        tuns: _,
        addresses: _,
        rings: _,
        sysv: _,
        mqueues: _,
        bpf_maps: _,
        mounts: _,
        spaces: _,
        host_names: _,
        boot: _,
        ipc_namespace: _,
        cgroup_namespace: _,
        network: _,
        user_namespace: _,
        services: _,
        container: _,
        landlock: _,
        homefs: _,
        mount_xattrs: _,
        socket_links: _,
        workload: _,
        selinux: _,
        // These are checked by path.
        files: _,
        socket_states: _,
        kernel_files: _,
        watches: _,
        remnants: _,
        // The link is created with the user's permissions, or not at all.
        former_names: _,
        // `UnprivilegedUser::confine` handles these.
        guest: _,
        access: _,
        ways: _,
        groups: _,
        group_place: _,
        // These are restored with the user's permissions and login UID, whatever the image says.
        memberships: _,
        ties: _,
        // These need no privileges, or only occur with one of the above.
        inner_numbers: _,
        pipe_data: _,
        builds: _,
        vdso: _,
        installed: _,
        databases: _,
        fifo_data: _,
        detached_locks: _,
        unread_texts: _,
        eventfds: _,
        signalfds: _,
        pidfds: _,
        inotifies: _,
        marks: _,
        epoll_entries: _,
        terminal_files: _,
        terminal_data: _,
        controlling_terminals: _,
        logs: _,
        huge_files: _,
        file_policies: _,
        ring_handles: _,
        ring_strangers: _,
        io_contexts: _,
        nodes: _,
        labels: _,
        skipped: _,
        stored_ids: _,
        claimed_locks: _,
        bind_digests: _,
        shares: _,
        namespace_causes: _,
        streams: _,
        etc_files: _,
        accounts: _,
        cpu_origin: _,
        file_rules: _,
    } = tree;
};

/// Returns what all resources need to restore `tree`.
pub fn needs(tree: &Tree) -> Needs {
    let mut needs = Needs::default();
    RESOURCES
        .iter()
        .for_each(|resource| resource.needs(tree, &mut needs));
    needs
}

/// Returns the resource that creates open files of `kind`.
pub fn file_owner(kind: FileKind) -> Option<&'static dyn Resource> {
    let mut all = RESOURCES.iter().copied();
    all.find(|resource| resource.file_kinds().contains(&kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(resource: &dyn Resource) -> usize {
        let found = RESOURCES
            .iter()
            .position(|one| one.name() == resource.name());
        found.expect("a registered resource")
    }

    #[test]
    fn each_resource_is_registered_once() {
        for (index, resource) in RESOURCES.iter().enumerate() {
            assert_eq!(position(*resource), index, "{}", resource.name());
        }
    }

    #[test]
    fn each_record_kind_of_a_tree_has_one_owner() {
        // These go to the module or into the file content stream.
        let foreign = [
            Kind::UnixPeer,
            Kind::PidfdInode,
            Kind::Blocks,
            Kind::SelinuxSocket,
        ];
        for kind in Kind::ALL {
            let owners = RESOURCES
                .iter()
                .filter(|one| one.codec().kinds.contains(&kind));
            let owners = owners.count() + usize::from(crate::codec::decode::is_of_process(kind));
            assert_eq!(owners, usize::from(!foreign.contains(&kind)), "{kind:?}");
        }
    }

    #[test]
    fn each_file_kind_has_at_most_one_owner() {
        for resource in RESOURCES {
            for kind in resource.file_kinds() {
                assert_eq!(file_owner(*kind).map(Resource::name), Some(resource.name()));
            }
        }
    }

    #[test]
    fn the_stated_order_holds() {
        let constraints: &[(&dyn Resource, &dyn Resource)] = &[
            (&FilesResource, &GhostFilesResource),
            (&GhostFilesResource, &MountsResource),
            (&MountsResource, &FilesyncResource),
            (&FileRulesResource, &FilesyncResource),
            (&CgroupResource, &NamespacesResource),
            (&NamespacesResource, &NetnsResource),
            (&KernelFilesResource, &IoUringResource),
            (&PidfdResource, &IoUringResource),
            (&NamespacesResource, &SysvResource),
            (&HugetlbResource, &SysvResource),
            (&NetnsResource, &TunResource),
            (&TunResource, &InetResource),
            (&NamespacesResource, &InetResource),
            (&InetResource, &NetlinkResource),
            (&NetlinkResource, &PacketResource),
            (&MountsResource, &UnixResource),
            (&UnixResource, &SocketStatesResource),
            (&UnixResource, &SyslogResource),
            (&NamespacesResource, &NestedNamespacesResource),
            (&MountsResource, &NestedNamespacesResource),
            (&UnixResource, &NestedNamespacesResource),
            (&FilesyncResource, &LandlockResource),
            (&NamespacesResource, &MembershipResource),
            (&TtyResource, &TiesResource),
            (&LocksResource, &HomefsResource),
            (&FilesyncResource, &FsnotifyResource),
            (&FsnotifyResource, &KernelFilesResource),
        ];
        for (first, second) in constraints {
            let names = (first.name(), second.name());
            assert!(position(*first) < position(*second), "{names:?}");
        }
    }

    #[test]
    fn only_the_core_of_a_process_precedes_the_open_files() {
        let before = RESOURCES[..position(&FilesResource)].iter();
        let kinds: Vec<Kind> = before.flat_map(|one| one.codec().kinds).copied().collect();
        assert_eq!(kinds, [Kind::IoContext]);
    }
}
