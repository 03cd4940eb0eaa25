// SPDX-License-Identifier: GPL-2.0
//! Finds process state that an unprivileged user could not have created.
//!
//! The agent restores as root whatever the image describes, and the image may be forged, so nothing in it is trusted.

use crate::authz::user::User;
use crate::filesync::image::FileAttribute;
use crate::image::process::Image;
use crate::image::thread::ThreadCredentials;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::resources::inet::image::address_of;
use crate::resources::inet::image::InetSocketImage;
use crate::resources::io_uring::image::RingImage;
use crate::resources::sockopt::capture::is_unprivileged_option;
use crate::resources::unix::image::UnixSocketImage;
use pmig_sys::process::own_capabilities;
use pmig_wire::file::LockKind;
use pmig_wire::inet;
use pmig_wire::owner::Owner;
use pmig_wire::ring;
use pmig_wire::thread::NO_NEW_PRIVS;
use pmig_wire::trace::OPTION_SUSPEND_SECCOMP;
use pmig_wire::unix;
use std::collections::HashSet;

/// The first unprivileged port.
const FIRST_UNPRIVILEGED_PORT: u32 = 1024;
/// Clocks that wake the host from suspend.
const ALARMS: [i64; 2] = [
    libc::CLOCK_REALTIME_ALARM as i64,
    libc::CLOCK_BOOTTIME_ALARM as i64,
];
/// Priorities of the class `IOPRIO_CLASS_RT` (include/uapi/linux/ioprio.h).
const REAL_TIME_IO: std::ops::Range<u32> = 1 << 13..2 << 13;

/// Returns the names whose condition is true.
fn named<const N: usize>(all: [(&'static str, bool); N]) -> impl Iterator<Item = &'static str> {
    all.into_iter()
        .filter_map(|(name, is_there)| is_there.then_some(name))
}

/// Names everything in `tree` that `user` could not have created on any host. [`crate::authz::file_access`] checks access to this
/// host's files.
pub(crate) fn violations(user: &User, tree: &Tree) -> Vec<String> {
    // No `..`: whoever adds a kind of state must decide here whether it needs privileges.
    let Tree {
        processes,
        zombies,
        contents,
        attributes,
        timerfds,
        owners,
        epoll_polling,
        fanotifies,
        terminals,
        unix_sockets,
        unix_messages,
        inet_sockets,
        netlink_sockets,
        packet_sockets,
        tuns,
        addresses,
        rings,
        sysv,
        mqueues,
        bpf_maps,
        mounts,
        spaces,
        host_names,
        boot,
        ipc_namespace,
        cgroup_namespace,
        network,
        user_namespace,
        services,
        container,
        landlock,
        // These are checked by path.
        files: _,
        socket_states: _,
        kernel_files: _,
        watches: _,
        remnants: _,
        // The link is created with the user's permissions, or not at all.
        former_names: _,
        // `Guest::confine` handles these.
        guest: _,
        access: _,
        ways: _,
        groups: _,
        group_place: _,
        // These are restored with the user's permissions and login UID, whatever the image says.
        memberships: _,
        // These need no privileges, or only occur with one of the above.
        inner_numbers: _,
        pipe_data: _,
        builds: _,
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
    } = tree;
    let mut found = Vec::new();
    for image in processes {
        found.extend(of_process(user, tree, image).map(|what| format!("{what} {}", image.pid())));
    }
    let ended = zombies.iter().filter(|one| !user.is(one.uid, one.gid));
    found.extend(ended.map(|one| format!("process {}", one.pid)));
    // A root-owned set-user-ID file, or one with file capabilities, gives privileges to whoever executes it.
    let foreign = contents
        .iter()
        .filter(|one| !user.is(one.uid, one.gid))
        .map(|one| one.file.get());
    let foreign = foreign.chain(
        attributes
            .iter()
            .filter(|one| !is_unprivileged_attribute(one))
            .map(|one| one.file),
    );
    found.extend(foreign.filter_map(|id| Some(tree.file(id)?.display())));
    let ports = inet_sockets.iter().filter(|end| !is_unprivileged_inet(end));
    found.extend(ports.map(|end| format!("port {}", end.socket.port)));
    let addresses = addresses
        .iter()
        .map(|one| address_of(one.family.get(), one.address));
    found.extend(addresses.map(|address| format!("the address {address}")));
    found.extend(services.iter().map(|one| one.name.clone()));

    let objects = sysv.segments.iter().map(|one| &one.ipc);
    let mut objects = objects
        .chain(sysv.sets.iter().map(|one| &one.set.ipc))
        .chain(sysv.queues.iter().map(|one| &one.ipc));
    let mut signed = unix_messages
        .iter()
        .map(|one| &one.message)
        .filter(|one| one.flags.get() & unix::message::CREDENTIALS != 0);
    let mut senders = owners
        .iter()
        .filter(|one| one.owner.get() != Owner::Nobody as u32);
    let mut options = netlink_sockets.iter().flat_map(|end| &end.options);
    let mut queues = mqueues.iter().map(|one| &one.queue);
    // Like a seccomp filter, a Landlock domain can subvert a set-user-ID program.
    let confined: HashSet<u32> = landlock
        .threads
        .iter()
        .filter(|one| one.subject.domain.get() != 0)
        .map(|one| one.tid.get())
        .collect();
    let threads = processes.iter().flat_map(|image| &image.threads);
    let mut confined = threads.filter(|one| confined.contains(&one.tid()));
    let may_gain_privileges = |one: &ThreadImage| one.thread.flags.get() & NO_NEW_PRIVS == 0;
    let kinds = named([
        ("a container", container.is_some() || boot.is_some()),
        ("a mount", !mounts.is_empty() || !spaces.is_empty()),
        ("a user namespace", user_namespace.is_some()),
        (
            "a namespace",
            host_names.is_some() || ipc_namespace.is_some() || cgroup_namespace.is_some(),
        ),
        (
            "a network namespace or device",
            network.is_some() || !tuns.is_empty() || !epoll_polling.is_empty(),
        ),
        ("a packet socket", !packet_sockets.is_empty()),
        ("a netlink socket", !options.all(is_unprivileged_option)),
        (
            "a unix socket",
            !unix_sockets
                .iter()
                .all(|end| is_unprivileged_unix(user, tree, end)),
        ),
        (
            "a message of another user",
            !signed.all(|one| user.is(one.uid, one.gid)),
        ),
        (
            "a file that sends signals",
            senders.any(|one| [one.uid.get(), one.euid.get()] != [user.uid; 2]),
        ),
        (
            "a Landlock domain without no_new_privs",
            confined.any(may_gain_privileges),
        ),
        ("a BPF map", !bpf_maps.is_empty()),
        ("a fanotify group", !fanotifies.is_empty()),
        (
            "an alarm",
            timerfds
                .iter()
                .any(|one| ALARMS.contains(&one.clock.get().into())),
        ),
        (
            "a terminal",
            terminals.iter().any(|one| one.uid != user.uid),
        ),
        (
            "an io_uring",
            !rings.iter().all(|one| is_unprivileged_ring(user, one)),
        ),
        (
            "a System V object",
            !objects.all(|one| user.is(one.creator_uid, one.creator_gid)),
        ),
        (
            "a message queue",
            !queues.all(|one| user.is(one.uid, one.gid) && one.payer == user.uid),
        ),
    ]);
    found.extend(kinds.map(str::to_owned));
    found
}

fn of_process(user: &User, tree: &Tree, image: &Image) -> impl Iterator<Item = &'static str> {
    let all = |is_fine: &dyn Fn(&ThreadImage) -> bool| image.threads.iter().all(is_fine);
    let is_owned = all(&|one| {
        image
            .credentials_of(one)
            .is_some_and(|own| covers(user, own))
    });
    let is_top = |id| tree.file(id).is_none_or(|of| of.path == b"/");
    let mut locks = image.tables().flat_map(|table| table.locks);
    let mut clocks = image
        .posix_timers
        .iter()
        .map(|one| i64::from(one.clock.get()));
    named([
        // The user must also be allowed to ptrace it (`__ptrace_may_access()`, kernel/ptrace.c).
        ("process", !is_owned || image.process.dumpable != 1),
        (
            "the priority of process",
            !all(&has_normal_priority) || image.process.oom_score_adj.get() < 0,
        ),
        (
            "the root directory of process",
            !image.directories().all(|own| is_top(own.root)),
        ),
        (
            "the sandbox of process",
            !all(&|one| cannot_subvert_setuid(image, one)),
        ),
        (
            "a lease of process",
            locks.any(|one| LockKind::from_wire(one.kind.get()) == Some(LockKind::Lease)),
        ),
        (
            "an alarm of process",
            clocks.any(|clock| ALARMS.contains(&clock)),
        ),
    ])
}

/// Returns whether these credentials grant no more than the user has.
fn covers(user: &User, own: &ThreadCredentials) -> bool {
    let one = &own.credentials;
    let capabilities = [one.inheritable, one.permitted, one.effective, one.ambient];
    let names = [
        (one.uid, one.gid),
        (one.euid, one.egid),
        (one.suid, one.sgid),
        (one.fsuid, one.fsgid),
    ];
    capabilities.iter().all(|set| set.get() == 0)
        && names.iter().all(|(uid, gid)| user.is(*uid, *gid))
        && own.groups.iter().all(|gid| user.groups.contains(gid))
}

fn has_normal_priority(one: &ThreadImage) -> bool {
    let usual = [libc::SCHED_OTHER, libc::SCHED_BATCH, libc::SCHED_IDLE];
    let io = one
        .placement
        .as_ref()
        .map_or(0, |own| own.placement.io_priority.get());
    usual.contains(&(one.thread.policy.get() as i32))
        && one.thread.nice.get() >= 0
        && !REAL_TIME_IO.contains(&(io & 0xffff))
}

/// Returns whether the thread cannot subvert a set-user-ID program. A seccomp filter, securebits or a reduced bounding
/// set can keep such a program from dropping its privileges.
fn cannot_subvert_setuid(image: &Image, one: &ThreadImage) -> bool {
    let is_whole = |own: &ThreadCredentials| {
        let own = &own.credentials;
        own.securebits.get() & !(libc::SECBIT_KEEP_CAPS as u32) == 0
            && own_capabilities().1 & !own.bounding.get() == 0
    };
    let is_free = one.seccomp.is_none_or(|own| own.filter == 0)
        && image.credentials_of(one).is_some_and(is_whole);
    (is_free || one.thread.flags.get() & NO_NEW_PRIVS != 0)
        && one
            .trace
            .is_none_or(|own| own.options.get() & OPTION_SUSPEND_SECCOMP == 0)
}

fn is_unprivileged_attribute(one: &FileAttribute) -> bool {
    one.name.starts_with(b"user.") || one.name == b"system.posix_acl_access"
}

fn is_unprivileged_inet(end: &InetSocketImage) -> bool {
    // Any other connection would need its IP address to move.
    let is_inside = [end.own(), end.peer()]
        .iter()
        .all(|one| one.ip().to_canonical().is_loopback());
    !(1..FIRST_UNPRIVILEGED_PORT).contains(&end.socket.port.get())
        && !end.has(inet::property::RAW)
        && (end.connection.is_none() || is_inside)
        && end.translation.is_none()
        && end.options.iter().all(is_unprivileged_option)
}

fn is_unprivileged_unix(user: &User, tree: &Tree, end: &UnixSocketImage) -> bool {
    let own = &end.socket;
    let is_log = tree.logs.iter().any(|one| one.file == own.file);
    // Root would connect by path, and by then the user could have replaced the path with a link to a socket of root's.
    let is_reached = || {
        let mut listeners = tree.socket_states.pending.values();
        !end.has(unix::property::OWN_NAME)
            || listeners.any(|id| *id == end.id())
            || tree
                .unix_sockets
                .iter()
                .any(|one| one.socket.peer == own.file)
            || tree
                .unix_messages
                .iter()
                .any(|one| one.message.file == own.file)
    };
    (is_log || !end.has(unix::property::PEER_CREDENTIALS) || user.is(own.peer_uid, own.peer_gid))
        && end
            .file
            .is_none_or(|file| user.is(file.uid, file.gid) && !is_reached())
}

/// An SQPOLL thread has root's credentials until the image gives it others.
fn is_unprivileged_ring(user: &User, one: &RingImage) -> bool {
    let own = &one.ring;
    let is_paid = own.state.get() & ring::state::CHARGED != 0 && own.payer == user.uid;
    is_paid && own.setup.get() & ring::setup::SQPOLL == 0 && one.credentials.is_empty()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::image::file::OpenFile;
    use crate::resources::sockopt::image::OptionValue;
    use pmig_wire::file::File;
    use pmig_wire::seccomp::Seccomp;
    use zerocopy::FromZeros;

    pub(crate) fn alice() -> User {
        User {
            name: "alice".to_owned(),
            uid: 1500,
            groups: vec![1500, 2000],
        }
    }

    fn own(tree: &mut Tree) -> &mut ThreadCredentials {
        let thread = &mut tree.processes[0].threads[0];
        thread.credentials.as_mut().expect("credentials")
    }

    /// Applies `change` to a process of alice that has file 1 open, and returns the findings.
    fn found(change: impl Fn(&mut Tree)) -> String {
        let mut tree = Tree::from(Image::empty(5));
        let one = &mut own(&mut tree).credentials;
        [one.uid, one.euid, one.suid, one.fsuid] = [1500.into(); 4];
        [one.gid, one.egid, one.sgid, one.fsgid] = [2000.into(); 4];
        one.bounding.set(u64::MAX);
        let file = File {
            id: 1.into(),
            ..File::new_zeroed()
        };
        tree.files.push(OpenFile {
            file,
            path: b"/tmp/x".to_vec(),
        });
        change(&mut tree);
        violations(&alice(), &tree).join(", ")
    }

    #[test]
    fn all_credentials_must_be_the_users() {
        assert_eq!(found(|_| {}), "");
        let changes: [fn(&mut Tree); 5] = [
            |tree| own(tree).credentials.suid.set(0),
            |tree| own(tree).credentials.sgid.set(27),
            |tree| own(tree).credentials.permitted.set(1),
            |tree| own(tree).groups.push(27),
            |tree| tree.processes[0].process.dumpable = 0,
        ];
        assert_eq!(changes.map(found), ["process 5"; 5]);
        assert_eq!(
            found(|tree| tree.processes[0].threads[0].thread.nice.set(-1)),
            "the priority of process 5"
        );
    }

    /// A zeroed UID or GID means root.
    #[test]
    fn objects_of_root_are_named() {
        fn add<T: FromZeros>(all: &mut Vec<T>) -> &mut T {
            all.push(T::new_zeroed());
            &mut all[0]
        }
        let is = |name: &str, change: fn(&mut Tree)| assert_eq!(found(change), name);
        is("process 0", |tree| add(&mut tree.zombies).uid.set(1500));
        is("a System V object", |tree| {
            add(&mut tree.sysv.segments).ipc.creator_uid.set(1500)
        });
        is("a System V object", |tree| {
            add(&mut tree.sysv.queues).ipc.creator_gid.set(1500)
        });
        is("a terminal", |tree| add(&mut tree.terminals).uid.set(1501));
        is("a file that sends signals", |tree| {
            add(&mut tree.owners).owner.set(Owner::Process as _)
        });
        is("an alarm", |tree| add(&mut tree.timerfds).clock.set(8));
        is("an alarm of process 5", |tree| {
            add(&mut tree.processes[0].posix_timers).clock.set(9)
        });
        is("a lease of process 5", |tree| {
            add(&mut tree.processes[0].locks)
                .kind
                .set(LockKind::Lease as _)
        });
        is("a fanotify group", |tree| {
            tree.fanotifies.push(FromZeros::new_zeroed())
        });
        is("a network namespace or device", |tree| {
            tree.epoll_polling.push(FromZeros::new_zeroed())
        });
        is("the priority of process 5", |tree| {
            tree.processes[0].process.oom_score_adj.set(-1)
        });
        is("port 80", |tree| {
            tree.inet_sockets
                .push(InetSocketImage::new(FromZeros::new_zeroed()));
            tree.inet_sockets[0].socket.port.set(80);
        });
    }

    #[test]
    fn no_setuid_program_is_created_or_subverted() {
        let of_root = |tree: &mut Tree| {
            tree.contents.push(FromZeros::new_zeroed());
            tree.contents[0].file.set(1);
        };
        assert_eq!(found(of_root), "/tmp/x");
        for (name, expected) in [("security.capability", "/tmp/x"), ("user.note", "")] {
            assert_eq!(
                found(|tree| tree.attributes.push(FileAttribute {
                    file: 1,
                    name: name.into(),
                    value: None
                })),
                expected
            );
        }
        assert_eq!(
            found(|tree| tree.processes[0].process.root_directory.set(1)),
            "the root directory of process 5"
        );
        for (flags, expected) in [(0, "the sandbox of process 5"), (NO_NEW_PRIVS, "")] {
            let filtered = |tree: &mut Tree| {
                let one = &mut tree.processes[0].threads[0];
                one.seccomp = Some(Seccomp {
                    filter: 1.into(),
                    ..Seccomp::new_zeroed()
                });
                one.thread.flags.set(flags);
            };
            assert_eq!(found(filtered), expected);
        }
    }

    #[test]
    fn a_landlock_domain_needs_no_new_privs() {
        for (flags, expected) in [
            (0, "a Landlock domain without no_new_privs"),
            (NO_NEW_PRIVS, ""),
        ] {
            let confined = |tree: &mut Tree| {
                tree.landlock = crate::resources::landlock::image::tests::tree().landlock;
                tree.processes[0].threads[0].thread.flags.set(flags);
            };
            assert_eq!(found(confined), expected);
        }
    }

    #[test]
    fn sockets_get_no_options_of_root() {
        const IPT_SO_SET_REPLACE: i32 = 64;
        for (name, expected) in [
            (libc::IP_TTL, ""),
            (libc::IP_TRANSPARENT, "port 0"),
            (IPT_SO_SET_REPLACE, "port 0"),
        ] {
            let mut end = InetSocketImage::new(FromZeros::new_zeroed());
            end.options.push(OptionValue {
                level: 0,
                name: name as u32,
                value: vec![1],
            });
            assert_eq!(found(|tree| tree.inet_sockets.push(end.clone())), expected);
        }
    }
}
