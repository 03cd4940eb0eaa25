// SPDX-License-Identifier: GPL-2.0
//! The image of a process tree: the processes that migrate together, and the objects that they share.

use crate::accounts::Accounts;
use crate::apparmor::Labels;
use crate::bpf::BpfImage;
use crate::cause::Causes;
use crate::cgroup::CgroupImage;
use crate::cgroup::CgroupLocation;
use crate::container::Streams;
use crate::fdtable::Holder;
use crate::file::OpenFile;
use crate::file_rules::FileRules;
use crate::files::UnreadText;
use crate::filesync::AncestorDirectory;
use crate::filesync::FileAttribute;
use crate::filesync::FileBuild;
use crate::filesync::StaleCopy;
use crate::filesync::StoredId;
use crate::fsnotify::Mark;
use crate::fsnotify::Watch;
use crate::homefs::ClaimedLock;
use crate::homefs::HomefsRecords;
use crate::hugetlb::HugetlbImage;
use crate::inet::InetSocketImage;
use crate::io_uring::RingImage;
use crate::landlock::Landlock;
use crate::membership::Memberships;
use crate::mempolicy::RangePolicy;
use crate::mounts::MountPoint;
use crate::mounts::Node;
use crate::mounts::Xattr;
use crate::mqueue::PosixQueue;
use crate::namespaces::NamespaceImage;
use crate::namespaces::UserNamespaceImage;
use crate::namespaces::UtsImage;
use crate::nested_namespaces::SubNamespaceImage;
use crate::netlink::NetlinkSocketImage;
use crate::packet::PacketSocketImage;
use crate::pipe::FifoBytes;
use crate::pipe::PipeBytes;
use crate::private_copies::InstalledFiles;
use crate::process::Image;
use crate::shares::Share;
use crate::socket_states::Links;
use crate::socket_states::SocketStates;
use crate::sysv::Sysv;
use crate::ties::TieRecords;
use crate::trees::CopiedTrees;
use crate::tty::TerminalBytes;
use crate::tun::TunImage;
use crate::unix::UnixQueuedMessage;
use crate::unix::UnixSocketImage;
use crate::user::User;
use crate::vdso::VdsoImage;
use pmig_host::paths::is_below;
use pmig_host::workload::Workload;
use pmig_runtime::container::image::ContainerImage;
use pmig_runtime::systemd::image::ServiceImage;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::EpollPolling;
use pmig_wire::event::Eventfd;
use pmig_wire::event::Fanotify;
use pmig_wire::event::Inotify;
use pmig_wire::event::Signalfd;
use pmig_wire::event::Timerfd;
use pmig_wire::file::FileLock;
use pmig_wire::filesync::Access;
use pmig_wire::filesync::Database;
use pmig_wire::fown::FileOwner;
use pmig_wire::ghost_files::Contents;
use pmig_wire::inet::MovedAddress;
use pmig_wire::io_uring::RingHandle;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::mount::BindDigest;
use pmig_wire::mount::MountSource;
use pmig_wire::namespace::Boot;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::process::InnerNumber;
use pmig_wire::process::Zombie;
use pmig_wire::syslog::LogSocket;
use pmig_wire::thread::CpuOrigin;
use pmig_wire::thread::IoContext;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::TERMINAL_MASTER;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeMap;
use std::collections::HashMap;

/// The state of a process tree, except its memory contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tree {
    /// The processes, parents first. The first is the root process, which the user named.
    pub processes: Vec<Image>,
    /// Their unreaped children.
    pub zombies: Vec<Zombie>,
    /// The IDs of threads, process groups and sessions in nested PID namespaces, keyed by their IDs in the namespace of
    /// the root process.
    pub inner_numbers: BTreeMap<u32, Vec<InnerNumber>>,
    /// Open files, sorted by file ID.
    pub files: Vec<OpenFile>,
    /// Data queued in pipes, in order for each pipe.
    pub pipe_data: Vec<PipeBytes>,
    /// Metadata of ghost files and offered files, sorted by file ID.
    pub contents: Vec<Contents>,
    /// Build IDs of executables and libraries, sorted by file ID.
    pub builds: Vec<FileBuild>,
    /// Owners and modes of files, sorted by file ID.
    pub access: Vec<Access>,
    /// Extended attributes of ghost files and offered files, sorted by file ID.
    pub attributes: Vec<FileAttribute>,
    /// Ancestor directories of ghost files and offered files, parents first.
    pub ways: Vec<AncestorDirectory>,
    /// Stale copies that the processes have left on other hosts.
    pub remnants: Vec<StaleCopy>,
    /// Directory trees that are copied.
    pub copied: CopiedTrees,
    /// What those copies lack at the freeze, as objects of `file-not-copied`. No record carries it.
    pub skipped: Vec<String>,
    /// How files are verified or created on the destination.
    pub file_rules: FileRules,
    /// Offered files that must keep their inode numbers.
    pub databases: Vec<Database>,
    /// Where the processes remember the inode numbers of their databases.
    pub stored_ids: Vec<StoredId>,
    /// For files that survive under another hard link: the unlinked name they were opened by, by file ID.
    pub former_names: BTreeMap<u32, Vec<u8>>,
    /// Locks of open files that have no file descriptor.
    pub detached_locks: Vec<FileLock>,
    /// Locks that a file server on this host has held for the processes. No record carries them.
    pub claimed_locks: Vec<ClaimedLock>,
    /// Unread `seq_file` text, by file ID.
    pub unread_texts: BTreeMap<u32, UnreadText>,
    /// Data queued in FIFOs, in order for each.
    pub fifo_data: Vec<FifoBytes>,
    /// Eventfd counters, sorted by file ID.
    pub eventfds: Vec<Eventfd>,
    /// Signalfd masks, sorted by file ID.
    pub signalfds: Vec<Signalfd>,
    /// Timerfd settings, sorted by file ID.
    pub timerfds: Vec<Timerfd>,
    /// Pidfd targets, sorted by file ID.
    pub pidfds: Vec<Pidfd>,
    /// Open pseudo-files (procfs, sysfs, cgroupfs), sorted by file ID.
    pub kernel_files: Vec<KernelFile>,
    /// `F_SETOWN` owners of open files, sorted by file ID.
    pub owners: Vec<FileOwner>,
    /// Busy poll parameters of epoll instances, sorted by file ID.
    pub epoll_polling: Vec<EpollPolling>,
    /// Inotify instances, sorted by file ID.
    pub inotifies: Vec<Inotify>,
    /// Inotify watches.
    pub watches: Vec<Watch>,
    /// Fanotify groups, sorted by file ID.
    pub fanotifies: Vec<Fanotify>,
    /// Fanotify marks.
    pub marks: Vec<Mark>,
    /// The interest lists of epoll instances.
    pub epoll_entries: Vec<EpollEntry>,
    /// Pty pairs.
    pub terminals: Vec<Terminal>,
    /// The open files that are pty masters or slaves.
    pub terminal_files: Vec<TerminalFile>,
    /// Data queued in ptys, in order for each.
    pub terminal_data: Vec<TerminalBytes>,
    /// The controlling terminals of processes.
    pub controlling_terminals: Vec<ControllingTerminal>,
    /// Unix sockets, sorted by file ID.
    pub unix_sockets: Vec<UnixSocketImage>,
    /// Data queued in unix sockets, in order for each.
    pub unix_messages: Vec<UnixQueuedMessage>,
    /// The unix sockets that are connected to syslog or journald.
    pub logs: Vec<LogSocket>,
    /// IPv4 and IPv6 sockets, sorted by ID.
    pub inet_sockets: Vec<InetSocketImage>,
    /// Additional state of some IP and unix sockets.
    pub socket_states: SocketStates,
    /// The sockets whose peer is in another member of the group.
    pub socket_links: Links,
    /// Netlink sockets, sorted by file ID.
    pub netlink_sockets: Vec<NetlinkSocketImage>,
    /// Packet sockets, sorted by file ID.
    pub packet_sockets: Vec<PacketSocketImage>,
    /// Open TUN/TAP devices.
    pub tuns: Vec<TunImage>,
    /// IP addresses that migrate with the processes.
    pub addresses: Vec<MovedAddress>,
    /// Open hugetlbfs files, sorted by file ID.
    pub huge_files: Vec<HugetlbImage>,
    /// NUMA policies of files, sorted by file ID and offset.
    pub file_policies: Vec<RangePolicy>,
    /// io_uring instances.
    pub rings: Vec<RingImage>,
    /// Ring fds that threads have registered (`IORING_REGISTER_RING_FDS`).
    pub ring_handles: Vec<RingHandle>,
    /// SQPOLL threads of these processes that serve rings held only outside the tree. They are obstacles.
    pub ring_strangers: Vec<RingPoller>,
    /// Threads that share an I/O context (`CLONE_IO`).
    pub io_contexts: Vec<IoContext>,
    /// System V IPC objects.
    pub sysv: Sysv,
    /// POSIX message queues.
    pub mqueues: Vec<PosixQueue>,
    /// BPF maps.
    pub bpf_maps: Vec<BpfImage>,
    /// Mounts that differ from the host's; empty if the tree sees the same mounts.
    pub mounts: Vec<MountPoint>,
    /// The inodes in those mounts whose files migrate with the tree.
    pub nodes: Vec<Node>,
    /// Extended attributes of those inodes.
    pub mount_xattrs: Vec<Xattr>,
    /// Digests of what a container has bind-mounted from its host, by mount point.
    pub bind_digests: BTreeMap<Vec<u8>, BindDigest>,
    /// The network file systems that the destination must share.
    pub shares: Vec<Share>,
    /// Mount and UTS namespaces that differ from those of the root process.
    pub spaces: Vec<SubNamespaceImage>,
    /// The names of the tree's UTS namespace, if that is not the host's.
    pub host_names: Option<UtsImage>,
    /// The boot ID that the tree sees, if it is a container.
    pub boot: Option<Boot>,
    /// The tree's private IPC namespace; `None` for the host's.
    pub ipc_namespace: Option<NamespaceImage>,
    /// The tree's cgroup namespace; `None` for the host's. It has no settings.
    pub cgroup_namespace: Option<NamespaceImage>,
    /// The tree's private network namespace; `None` for the host's.
    pub network: Option<NamespaceImage>,
    /// The tree's user namespace; `None` for the host's.
    pub user_namespace: Option<UserNamespaceImage>,
    /// Why namespaces could not be captured.
    pub namespace_causes: Causes,
    /// Systemd services whose main processes are in the tree.
    pub services: Vec<ServiceImage>,
    /// The container that the tree runs as.
    pub container: Option<ContainerImage>,
    /// Its consoles and its latest output.
    pub streams: Streams,
    /// The files that its engine has generated, by [`pmig_wire::container::etc_file`].
    pub etc_files: BTreeMap<u32, Vec<u8>>,
    /// The service or container with its data, if the destination replicates that.
    pub workload: Option<Workload>,
    /// The names of the UIDs and GIDs in use.
    pub accounts: Accounts,
    /// The tree's own cgroups, the top one first; empty if a service or container has only that one.
    pub groups: Vec<CgroupImage>,
    /// Location of the top cgroup, if it contains only the tree and belongs to neither a service nor a container.
    pub group_place: Option<CgroupLocation>,
    /// AppArmor labels.
    pub labels: Labels,
    /// SELinux contexts, by [`subject`](pmig_wire::selinux::subject) and ID.
    pub selinux: BTreeMap<(u32, u32), String>,
    /// Landlock domains.
    pub landlock: Landlock,
    /// Audit sessions, cgroup v1 memberships and autogroups.
    pub memberships: Memberships,
    /// What stays on the home node, and is relayed.
    pub ties: TieRecords,
    /// The directories that are served from the home node.
    pub homefs: HomefsRecords,
    /// The vDSO of the source.
    pub vdso: VdsoImage,
    /// How many CPUs the host had that started the processes, unless they may use all.
    pub cpu_origin: Option<CpuOrigin>,
    /// The files of which the destination may get private copies.
    pub installed: InstalledFiles,
    /// The unprivileged user of the destination whose permissions alone are used to access files. Set by the
    /// destination, never by a record.
    pub guest: Option<User>,
}

/// An index from open files to the file descriptors and mappings that refer to them.
#[derive(Debug, Default)]
pub struct Uses<'a> {
    descriptors: BTreeMap<u32, Vec<Holder<'a>>>,
    vmas: BTreeMap<u32, Vec<(usize, &'a Vma)>>,
}

impl<'a> Uses<'a> {
    /// Returns the file descriptors that refer to open file `id`.
    pub fn descriptors(&self, id: u32) -> &[Holder<'a>] {
        self.descriptors.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns the mappings of open file `id`, each with its process index.
    pub fn vmas(&self, id: u32) -> &[(usize, &'a Vma)] {
        self.vmas.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns whether open file `id` has a shared mapping that is or may become writable.
    pub fn is_mapped_for_writing(&self, id: u32) -> bool {
        let can_write =
            |flags: u64| flags & vma::SHARED != 0 && flags & (vma::WRITE | vma::MAY_WRITE) != 0;
        self.vmas(id)
            .iter()
            .any(|(_, one)| can_write(one.flags.get()))
    }

    /// Returns whether any file descriptor or mapping refers to open file `id`.
    pub fn any(&self, id: u32) -> bool {
        !self.descriptors(id).is_empty() || !self.vmas(id).is_empty()
    }

    fn add(&mut self, place: usize, image: &'a Image) {
        for table in image.tables() {
            for descriptor in table.descriptors {
                let list = self.descriptors.entry(descriptor.file.get());
                list.or_default().push(Holder {
                    place,
                    tid: table.tid,
                    host_tid: table.host_tid,
                    descriptor,
                });
            }
        }
        let runs = image.vmas.chunk_by(|one, next| one.file == next.file);
        for run in runs.filter(|run| run[0].file.get() != 0) {
            let list = self.vmas.entry(run[0].file.get()).or_default();
            list.extend(run.iter().map(|one| (place, one)));
        }
    }
}

/// Finds the entry for open file `id` in a list sorted by file ID.
fn of_file<T>(list: &[T], id: u32, file: impl Fn(&T) -> u32) -> Option<&T> {
    let index = list.binary_search_by_key(&id, file).ok()?;
    list.get(index)
}

impl Tree {
    /// Returns the root process.
    pub fn first(&self) -> Option<&Image> {
        self.processes.first()
    }

    /// Returns the PID of the root process, or 0 for an empty tree.
    pub fn pid(&self) -> u32 {
        self.first().map_or(0, Image::pid)
    }

    /// Returns the index of process `pid`.
    pub fn place_of(&self, pid: u32) -> Option<usize> {
        self.processes.iter().position(|image| image.pid() == pid)
    }

    /// Returns the index of the process that has thread `tid`.
    pub fn place_of_thread(&self, tid: u32) -> Option<usize> {
        let has = |image: &Image| image.threads.iter().any(|one| one.tid() == tid);
        self.processes.iter().position(has)
    }

    /// Returns the index of the process that records a structure which the process at `place` may share. `of` is the
    /// corresponding field of [`pmig_wire::process::Sharing`].
    fn index_of_shared(&self, place: usize, of: u32) -> usize {
        match of {
            0 => place,
            pid => self.place_of(pid).unwrap_or(place),
        }
    }

    /// Returns the index of the process that records the address space of the process at index `place`.
    pub fn memory_of(&self, place: usize) -> usize {
        let shared = |image: &Image| image.sharing.memory.get();
        self.index_of_shared(place, self.processes.get(place).map_or(0, shared))
    }

    /// Returns the index of the process that records the file descriptor table of the process at index `place`.
    pub(crate) fn descriptors_of(&self, place: usize) -> usize {
        let shared = |image: &Image| image.sharing.descriptors.get();
        self.index_of_shared(place, self.processes.get(place).map_or(0, shared))
    }

    /// Returns open file `id`.
    pub fn file(&self, id: u32) -> Option<&OpenFile> {
        let index = self.files.binary_search_by_key(&id, OpenFile::id).ok()?;
        self.files.get(index)
    }

    /// Returns open file `id` for modification.
    pub fn file_mut(&mut self, id: u32) -> Option<&mut OpenFile> {
        let index = self.files.binary_search_by_key(&id, OpenFile::id).ok()?;
        self.files.get_mut(index)
    }

    /// Returns the `Contents` record of open file `id`, if that open file represents its inode.
    pub fn contents(&self, id: u32) -> Option<&Contents> {
        of_file(&self.contents, id, |one| one.file.get())
    }

    /// Returns the hugetlbfs record of open file `id`, if any.
    pub fn huge_file(&self, id: u32) -> Option<&HugetlbImage> {
        of_file(&self.huge_files, id, HugetlbImage::id)
    }

    /// Returns the page size of open file `id`, in bytes.
    pub fn page_size_of(&self, id: u32) -> u64 {
        self.huge_file(id)
            .map_or(PAGE_SIZE, HugetlbImage::page_size)
    }

    /// Returns the open files of ghost files, grouped by inode. The first of each group represents it.
    pub fn made(&self) -> Vec<Vec<&OpenFile>> {
        let mut groups: Vec<Vec<&OpenFile>> = Vec::new();
        let mut index = HashMap::new();
        for of in self.files.iter().filter(|of| of.is_made()) {
            let place = *index.entry(of.object()).or_insert(groups.len());
            match groups.get_mut(place) {
                Some(group) => group.push(of),
                None => groups.push(vec![of]),
            }
        }
        groups
    }

    /// Returns the state of eventfd `id`.
    pub fn eventfd(&self, id: u32) -> Option<&Eventfd> {
        of_file(&self.eventfds, id, |one| one.file.get())
    }

    /// Returns the state of signalfd `id`.
    pub fn signalfd(&self, id: u32) -> Option<&Signalfd> {
        of_file(&self.signalfds, id, |one| one.file.get())
    }

    /// Returns the state of fanotify group `id`.
    pub fn fanotify(&self, id: u32) -> Option<&Fanotify> {
        of_file(&self.fanotifies, id, |one| one.file.get())
    }

    /// Returns the state of timerfd `id`.
    pub fn timerfd(&self, id: u32) -> Option<&Timerfd> {
        of_file(&self.timerfds, id, |one| one.file.get())
    }

    /// Returns the open files that are slaves of a pty pair.
    pub fn slaves_of(&self, pair: u32) -> impl Iterator<Item = &OpenFile> {
        self.ends_of(pair, false)
    }

    /// Returns the open file that is the master of a pty pair.
    pub fn master_of(&self, pair: u32) -> Option<&OpenFile> {
        self.ends_of(pair, true).next()
    }

    fn ends_of(&self, pair: u32, masters: bool) -> impl Iterator<Item = &OpenFile> {
        self.terminal_files
            .iter()
            .filter(move |end| {
                end.pair.get() == pair && (end.flags.get() & TERMINAL_MASTER != 0) == masters
            })
            .filter_map(|end| self.file(end.file.get()))
    }

    /// Returns the pty pair that is the controlling terminal of `session`.
    pub fn terminal_of_session(&self, session: u32) -> Option<&Terminal> {
        self.terminals
            .iter()
            .find(|one| session != 0 && one.session.get() == session)
    }

    /// Returns unix socket `id`.
    pub fn unix_socket(&self, id: u32) -> Option<&UnixSocketImage> {
        of_file(&self.unix_sockets, id, UnixSocketImage::id)
    }

    /// Returns IPv4 or IPv6 socket `id`.
    pub fn inet_socket(&self, id: u32) -> Option<&InetSocketImage> {
        of_file(&self.inet_sockets, id, InetSocketImage::id)
    }

    /// Returns netlink socket `id`.
    pub fn netlink_socket(&self, id: u32) -> Option<&NetlinkSocketImage> {
        of_file(&self.netlink_sockets, id, NetlinkSocketImage::id)
    }

    /// Returns packet socket `id`.
    pub(crate) fn packet_socket(&self, id: u32) -> Option<&PacketSocketImage> {
        of_file(&self.packet_sockets, id, PacketSocketImage::id)
    }

    /// Returns whether the tree has a socket record for open file `id`.
    pub fn knows_socket(&self, id: u32) -> bool {
        let is_of_network = self.inet_socket(id).is_some() || self.packet_socket(id).is_some();
        is_of_network || self.netlink_socket(id).is_some() || self.unix_socket(id).is_some()
    }

    /// Returns the state of pidfd `id`.
    pub fn pidfd(&self, id: u32) -> Option<&Pidfd> {
        of_file(&self.pidfds, id, |one| one.file.get())
    }

    /// Returns the record of pseudo-file `id`.
    pub fn kernel_file(&self, id: u32) -> Option<&KernelFile> {
        of_file(&self.kernel_files, id, |one| one.file.get())
    }

    /// Returns the `F_SETOWN` owner of open file `id`.
    pub fn owner(&self, id: u32) -> Option<&FileOwner> {
        of_file(&self.owners, id, |one| one.file.get())
    }

    /// Builds the index from open files to their file descriptors and mappings. That takes a pass over all of them, so
    /// resources that most trees lack do it lazily.
    pub fn uses(&self) -> Uses<'_> {
        let mut uses = Uses::default();
        for (place, image) in self.processes.iter().enumerate() {
            uses.add(place, image);
        }
        for one in &self.socket_states.borrowed {
            let list = uses.descriptors.entry(one.descriptor.file.get());
            list.or_default().push(Holder {
                place: 0,
                tid: 0,
                host_tid: std::process::id(),
                descriptor: &one.descriptor,
            });
        }
        uses
    }

    /// Returns the total number of threads.
    pub fn thread_count(&self) -> usize {
        self.processes.iter().map(|image| image.threads.len()).sum()
    }

    /// Returns the TIDs of all threads and the PIDs of all zombies.
    pub fn numbers(&self) -> impl Iterator<Item = u32> + '_ {
        let tids = self.processes.iter().flat_map(|image| &image.threads);
        let ended = self.zombies.iter().map(|zombie| zombie.pid.get());
        tids.map(|one| one.tid()).chain(ended)
    }
}

impl From<Image> for Tree {
    fn from(image: Image) -> Self {
        Self {
            processes: vec![image],
            ..Self::default()
        }
    }
}

impl Tree {
    /// Returns the service, if the tree is exactly one.
    pub fn service(&self) -> Option<&ServiceImage> {
        self.services.first().filter(|one| !one.is_parted)
    }

    /// Returns the mounts that cannot be recreated on another host. The files of such a tree are not inspected.
    pub fn unsupported_mounts(&self) -> impl Iterator<Item = &MountPoint> {
        let nested = self.spaces.iter().flat_map(|space| &space.mounts);
        self.mounts
            .iter()
            .chain(nested)
            .filter(|one| one.source == MountSource::Other)
    }

    /// Returns the user whose IPC objects logind would remove at his logout, if the tree has any.
    pub fn ipc_user(&self) -> Option<u32> {
        let has_sysv = !(self.sysv.segments.is_empty()
            && self.sysv.sets.is_empty()
            && self.sysv.queues.is_empty());
        let is_posix = |of: &OpenFile| is_below(&of.path, b"/dev/shm") && !of.is_deleted();
        let has_any = has_sysv || !self.mqueues.is_empty() || self.files.iter().any(is_posix);
        self.file_credentials()
            .filter(|_| has_any)
            .map(|user| user.uid)
    }
}
