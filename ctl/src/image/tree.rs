// SPDX-License-Identifier: GPL-2.0
//! Processes that are moved together, and what they share.

use super::decode;
use super::encode;
use super::validate;
use super::BpfImage;
use super::ContainerImage;
use super::FifoBytes;
use super::FileAttribute;
use super::FileBuild;
use super::GroupImage;
use super::GroupPlace;
use super::Holder;
use super::HugeImage;
use super::Image;
use super::ImageError;
use super::InetEnd;
use super::Labels;
use super::Landlock;
use super::Mark;
use super::Memberships;
use super::MountPoint;
use super::NamesImage;
use super::NamespaceImage;
use super::NetlinkEnd;
use super::Node;
use super::OpenFile;
use super::PacketEnd;
use super::PipeBytes;
use super::PosixQueue;
use super::RangePolicy;
use super::Remnant;
use super::RingImage;
use super::ServiceImage;
use super::SocketStates;
use super::SpaceImage;
use super::Sysv;
use super::TerminalBytes;
use super::TunImage;
use super::UnixEnd;
use super::UnixWaiting;
use super::UnreadText;
use super::UsersImage;
use super::Watch;
use super::Way;
use crate::host::user::User;
use pmig_wire::contents::Contents;
use pmig_wire::copy::Access;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::EpollPolling;
use pmig_wire::event::Eventfd;
use pmig_wire::event::Fanotify;
use pmig_wire::event::Inotify;
use pmig_wire::event::Signalfd;
use pmig_wire::event::Timerfd;
use pmig_wire::file::FileLock;
use pmig_wire::inet::MovedAddress;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::log::LogSocket;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::namespace::Boot;
use pmig_wire::owner::FileOwner;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::process::InnerNumber;
use pmig_wire::process::Zombie;
use pmig_wire::ring::RingHandle;
use pmig_wire::ring::RingPoller;
use pmig_wire::terminal::ControllingTerminal;
use pmig_wire::terminal::Terminal;
use pmig_wire::terminal::TerminalFile;
use pmig_wire::terminal::TERMINAL_MASTER;
use pmig_wire::thread::IoContext;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeMap;
use std::collections::HashMap;

/// All that is known of some processes, except the contents of their memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tree {
    /// The processes, each behind its parent. The first is the one that was asked for.
    pub processes: Vec<Image>,
    /// Children of theirs that have ended.
    pub zombies: Vec<Zombie>,
    /// What threads, groups and sessions are called in PID namespaces below that of the first process, by what they are there.
    pub inner_numbers: BTreeMap<u32, Vec<InnerNumber>>,
    /// Open files in ascending order of their identity.
    pub files: Vec<OpenFile>,
    /// What waits in the pipes, in order for each pipe.
    pub pipe_data: Vec<PipeBytes>,
    /// How files are made that the destination cannot have, or may lack, in ascending order of their files.
    pub contents: Vec<Contents>,
    /// Which builds programs and libraries are, likewise.
    pub builds: Vec<FileBuild>,
    /// Whom files belong to, likewise.
    pub access: Vec<Access>,
    /// The extended attributes of files that are made, likewise.
    pub attributes: Vec<FileAttribute>,
    /// Directories on the way to files that are offered or made, each behind its parent.
    pub ways: Vec<Way>,
    /// What the processes have left behind on other hosts.
    pub remnants: Vec<Remnant>,
    /// The unlinked names through which files were opened that have another hard link, by open file.
    pub former_names: BTreeMap<u32, Vec<u8>>,
    /// Locks of open files that have no file descriptor.
    pub detached_locks: Vec<FileLock>,
    /// What has not been read of files of the kernel, by open file.
    pub unread_texts: BTreeMap<u32, UnreadText>,
    /// What waits in the named pipes, in order for each.
    pub fifo_data: Vec<FifoBytes>,
    /// What the eventfds hold, in ascending order of their files.
    pub eventfds: Vec<Eventfd>,
    /// What the signalfds wait for, likewise.
    pub signalfds: Vec<Signalfd>,
    /// How the timerfds are set, likewise.
    pub timerfds: Vec<Timerfd>,
    /// What the pidfds are of, likewise.
    pub pidfds: Vec<Pidfd>,
    /// What the files of the kernel are, likewise.
    pub kernel_files: Vec<KernelFile>,
    /// Whom open files signal, likewise.
    pub owners: Vec<FileOwner>,
    /// How epoll sets poll network devices, likewise.
    pub epoll_polling: Vec<EpollPolling>,
    /// What the inotify instances hold, likewise.
    pub inotifies: Vec<Inotify>,
    /// What they watch.
    pub watches: Vec<Watch>,
    /// What the fanotify groups are, in ascending order of their files.
    pub fanotifies: Vec<Fanotify>,
    /// What they watch.
    pub marks: Vec<Mark>,
    /// What the epoll sets watch.
    pub epoll_entries: Vec<EpollEntry>,
    /// Pairs of pseudo terminals.
    pub terminals: Vec<Terminal>,
    /// Which open files are their ends.
    pub terminal_files: Vec<TerminalFile>,
    /// What waits in them, in order for each.
    pub terminal_data: Vec<TerminalBytes>,
    /// Whose controlling terminals they are.
    pub controlling_terminals: Vec<ControllingTerminal>,
    /// Unix sockets, in ascending order of their files.
    pub unix_sockets: Vec<UnixEnd>,
    /// What waits in them, in order for each.
    pub unix_messages: Vec<UnixWaiting>,
    /// Those of them that lead to the log of the host.
    pub logs: Vec<LogSocket>,
    /// Sockets of IPv4 and IPv6, in ascending order of their identities.
    pub inet_sockets: Vec<InetEnd>,
    /// What only some of these and of the unix sockets have.
    pub socket_states: SocketStates,
    /// Sockets of netlink, in ascending order of their identities.
    pub netlink_sockets: Vec<NetlinkEnd>,
    /// Packet sockets, likewise.
    pub packet_sockets: Vec<PacketEnd>,
    /// Network devices whose packets they read and write.
    pub tuns: Vec<TunImage>,
    /// Addresses that move with the processes.
    pub addresses: Vec<MovedAddress>,
    /// Which open files consist of huge pages, in ascending order.
    pub huge_files: Vec<HugeImage>,
    /// NUMA policies of files, in ascending order of the files and of the bytes that they are for.
    pub file_policies: Vec<RangePolicy>,
    /// Instances of io_uring.
    pub rings: Vec<RingImage>,
    /// Those that threads have registered for their own calls.
    pub ring_handles: Vec<RingHandle>,
    /// Threads of the kernel in these processes that submit for instances which only others have: obstacles.
    pub ring_strangers: Vec<RingPoller>,
    /// Which threads have their input and output ranked together.
    pub io_contexts: Vec<IoContext>,
    /// System V objects.
    pub sysv: Sysv,
    /// POSIX message queues.
    pub mqueues: Vec<PosixQueue>,
    /// Maps of BPF.
    pub bpf_maps: Vec<BpfImage>,
    /// What is mounted for the processes and not for their host; none if they see what it sees.
    pub mounts: Vec<MountPoint>,
    /// What is in those of the mounts that have files of their own.
    pub nodes: Vec<Node>,
    /// What some of the processes see otherwise than the first one.
    pub spaces: Vec<SpaceImage>,
    /// How their host is called, if it has another name for them than for itself.
    pub host_names: Option<NamesImage>,
    /// The number of the boot that they have begun in, if they are a container.
    pub boot: Option<Boot>,
    /// The IPC namespace that only they are in; none for that of the host.
    pub ipc_namespace: Option<NamespaceImage>,
    /// The namespace of cgroups, if that is not the host's. It has no settings.
    pub cgroup_namespace: Option<NamespaceImage>,
    /// The network that only they have; none if it is that of the host.
    pub network: Option<NamespaceImage>,
    /// The user namespace that they are in; none for that of the host.
    pub user_namespace: Option<UsersImage>,
    /// Services of systemd whose main processes they are.
    pub services: Vec<ServiceImage>,
    /// The container of podman that they are.
    pub container: Option<ContainerImage>,
    /// The control groups that they have for themselves, that of all first; none if a service or a container has only that one.
    pub groups: Vec<GroupImage>,
    /// Where that of all is, if it is neither a service's nor a container's, and nobody else is in it.
    pub group_place: Option<GroupPlace>,
    /// Labels of AppArmor.
    pub labels: Labels,
    /// Landlock domains.
    pub landlock: Landlock,
    /// Audit sessions, cgroups of version 1, autogroups.
    pub memberships: Memberships,
    /// The user of the destination with whose rights alone their files are reached. No record says that: the destination does.
    pub guest: Option<User>,
}

/// Which descriptors and mappings belong to which open file, and who has them.
#[derive(Debug, Default)]
pub struct Uses<'a> {
    descriptors: HashMap<u32, Vec<Holder<'a>>>,
    vmas: HashMap<u32, Vec<(usize, &'a Vma)>>,
}

impl<'a> Uses<'a> {
    /// The descriptors that name the open file `id`.
    pub fn descriptors(&self, id: u32) -> &[Holder<'a>] {
        self.descriptors.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The mappings of the open file `id`.
    pub fn vmas(&self, id: u32) -> &[(usize, &'a Vma)] {
        self.vmas.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Whether the open file `id` is mapped so that the file can be written to.
    pub fn is_mapped_for_writing(&self, id: u32) -> bool {
        let can_write =
            |flags: u64| flags & vma::SHARED != 0 && flags & (vma::WRITE | vma::MAY_WRITE) != 0;
        self.vmas(id)
            .iter()
            .any(|(_, one)| can_write(one.flags.get()))
    }

    /// Whether anything names the open file `id`.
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
        for one in image.vmas.iter().filter(|one| one.file.get() != 0) {
            let list = self.vmas.entry(one.file.get()).or_default();
            list.push((place, one));
        }
    }
}

/// The one of a list, in ascending order of files, that belongs to the open file `id`.
fn of_file<T>(list: &[T], id: u32, file: impl Fn(&T) -> u32) -> Option<&T> {
    let index = list.binary_search_by_key(&id, file).ok()?;
    list.get(index)
}

impl Tree {
    /// Reads a tree from a whole record stream and checks it.
    pub fn from_records(bytes: &[u8]) -> Result<Self, ImageError> {
        let tree = decode::decode(bytes)?;
        validate::validate(&tree)?;
        Ok(tree)
    }

    /// The record stream of the tree.
    pub fn to_records(&self) -> Vec<u8> {
        encode::encode(self)
    }

    /// The records that the module gives to the vessel of the process at `place`: memory, children that have ended, threads,
    /// registers, restarts, seccomp filters, labels, pending signals, timers, what was used. `host_tid` says which thread of this
    /// host a thread of the image has become; none if it does not know one. `descriptor` says where the agent has an open file.
    /// `donors` are processes in the user namespace that the vessels are to enter, one for each real user.
    pub fn restore_records(
        &self,
        place: usize,
        uses: &Uses<'_>,
        host_tid: impl Fn(u32) -> Option<u32>,
        descriptor: impl Fn(u32) -> Option<u32>,
        donors: &[u32],
    ) -> Option<Vec<u8>> {
        encode::restore_records(self, place, uses, host_tid, descriptor, donors)
    }

    /// Checks that nothing is missing that the processes need to go on: a survey of running ones lacks registers.
    pub fn require_complete(&self) -> Result<(), ImageError> {
        validate::require_complete(self)
    }

    /// The process that was asked for.
    pub fn first(&self) -> Option<&Image> {
        self.processes.first()
    }

    /// Its PID, 0 without one.
    pub fn pid(&self) -> u32 {
        self.first().map_or(0, Image::pid)
    }

    /// The place of the process with this PID.
    pub fn place_of(&self, pid: u32) -> Option<usize> {
        self.processes.iter().position(|image| image.pid() == pid)
    }

    /// The place of the process that has this thread.
    pub fn place_of_thread(&self, tid: u32) -> Option<usize> {
        let has = |image: &Image| image.threads.iter().any(|one| one.tid() == tid);
        self.processes.iter().position(has)
    }

    /// The place of the process that describes what `image`, at `place`, may share: `of` is its entry in
    /// [`pmig_wire::process::Sharing`].
    fn place_of_shared(&self, place: usize, of: u32) -> usize {
        match of {
            0 => place,
            pid => self.place_of(pid).unwrap_or(place),
        }
    }

    /// The place of the process that describes the memory of the one at `place`.
    pub fn memory_of(&self, place: usize) -> usize {
        let shared = |image: &Image| image.sharing.memory.get();
        self.place_of_shared(place, self.processes.get(place).map_or(0, shared))
    }

    /// The place of the process that describes the descriptors of the one at `place`.
    pub fn descriptors_of(&self, place: usize) -> usize {
        let shared = |image: &Image| image.sharing.descriptors.get();
        self.place_of_shared(place, self.processes.get(place).map_or(0, shared))
    }

    /// The open file with this identity.
    pub fn file(&self, id: u32) -> Option<&OpenFile> {
        let index = self.files.binary_search_by_key(&id, OpenFile::id).ok()?;
        self.files.get(index)
    }

    /// The open file with this identity, to bring it up to date.
    pub fn file_mut(&mut self, id: u32) -> Option<&mut OpenFile> {
        let index = self.files.binary_search_by_key(&id, OpenFile::id).ok()?;
        self.files.get_mut(index)
    }

    /// How the file with this identity is made, if its own open file stands for it.
    pub fn contents(&self, id: u32) -> Option<&Contents> {
        of_file(&self.contents, id, |one| one.file.get())
    }

    /// What is known of the open file `id` if it consists of huge pages.
    pub fn huge_file(&self, id: u32) -> Option<&HugeImage> {
        of_file(&self.huge_files, id, HugeImage::id)
    }

    /// The size of the pages of the open file `id`, bytes.
    pub fn page_size_of(&self, id: u32) -> u64 {
        self.huge_file(id).map_or(PAGE_SIZE, HugeImage::page_size)
    }

    /// The open files that are made, each list one file; the first stands for it.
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

    /// What the eventfd with this identity holds.
    pub fn eventfd(&self, id: u32) -> Option<&Eventfd> {
        of_file(&self.eventfds, id, |one| one.file.get())
    }

    /// What the signalfd with this identity waits for.
    pub fn signalfd(&self, id: u32) -> Option<&Signalfd> {
        of_file(&self.signalfds, id, |one| one.file.get())
    }

    /// What the fanotify group with this identity is.
    pub fn fanotify(&self, id: u32) -> Option<&Fanotify> {
        of_file(&self.fanotifies, id, |one| one.file.get())
    }

    /// How the timerfd with this identity is set.
    pub fn timerfd(&self, id: u32) -> Option<&Timerfd> {
        of_file(&self.timerfds, id, |one| one.file.get())
    }

    /// The open files that are slaves of a pair.
    pub fn slaves_of(&self, pair: u32) -> impl Iterator<Item = &OpenFile> {
        self.ends_of(pair, false)
    }

    /// The open file that is the master of a pair.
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

    /// The pair that controls the session of this number.
    pub fn terminal_of_session(&self, session: u32) -> Option<&Terminal> {
        self.terminals
            .iter()
            .find(|one| session != 0 && one.session.get() == session)
    }

    /// The unix socket with this identity.
    pub fn unix_socket(&self, id: u32) -> Option<&UnixEnd> {
        of_file(&self.unix_sockets, id, UnixEnd::id)
    }

    /// The socket of IPv4 or IPv6 with this identity.
    pub fn inet_socket(&self, id: u32) -> Option<&InetEnd> {
        of_file(&self.inet_sockets, id, InetEnd::id)
    }

    /// The socket of netlink that is the open file `id`.
    pub fn netlink_socket(&self, id: u32) -> Option<&NetlinkEnd> {
        of_file(&self.netlink_sockets, id, NetlinkEnd::id)
    }

    /// The packet socket that is the open file `id`.
    pub fn packet_socket(&self, id: u32) -> Option<&PacketEnd> {
        of_file(&self.packet_sockets, id, PacketEnd::id)
    }

    /// Whether something is known of the socket that is the open file `id`.
    pub fn knows_socket(&self, id: u32) -> bool {
        let is_of_network = self.inet_socket(id).is_some() || self.packet_socket(id).is_some();
        is_of_network || self.netlink_socket(id).is_some() || self.unix_socket(id).is_some()
    }

    /// What the pidfd with this identity is of.
    pub fn pidfd(&self, id: u32) -> Option<&Pidfd> {
        of_file(&self.pidfds, id, |one| one.file.get())
    }

    /// What the file of the kernel with this identity is.
    pub fn kernel_file(&self, id: u32) -> Option<&KernelFile> {
        of_file(&self.kernel_files, id, |one| one.file.get())
    }

    /// Whom the open file with this identity signals.
    pub fn owner(&self, id: u32) -> Option<&FileOwner> {
        of_file(&self.owners, id, |one| one.file.get())
    }

    /// Which descriptors and mappings belong to which open file.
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

    /// Number of threads of all processes.
    pub fn thread_count(&self) -> usize {
        self.processes.iter().map(|image| image.threads.len()).sum()
    }

    /// Every number of a task: PIDs, TIDs, and those of processes that have ended.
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
