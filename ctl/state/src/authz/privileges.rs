// SPDX-License-Identifier: GPL-2.0
//! Finds process state that an unprivileged user could not have created.
//!
//! The agent restores as root whatever the image describes, and the image may be forged, so nothing in it is trusted.

use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_resources::engine::demands::Demands;
use pmig_resources::registry::RESOURCES;

/// Names everything in `tree` that `user` could not have created on any host. [`crate::authz::file_access`] checks access to this
/// host's files.
pub(crate) fn violations(user: &User, tree: &Tree) -> Vec<String> {
    demands(user, tree).names
}

/// Like [`violations`], with the sizes that have a quota.
pub(crate) fn demands(user: &User, tree: &Tree) -> Demands {
    let (user, mut found) = (&user.for_tree(tree), Demands::default());
    for resource in RESOURCES {
        resource.authorize(user, tree, &mut found);
    }
    found
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_image::filesync::FileAttribute;
    use pmig_image::inet::InetSocketImage;
    use pmig_image::process::Image;
    use pmig_image::sockopt::OptionValue;
    use pmig_image::thread::ThreadCredentials;
    use pmig_wire::file::File;
    use pmig_wire::file::LockKind;
    use pmig_wire::fown::Owner;
    use pmig_wire::seccomp::Seccomp;
    use pmig_wire::thread::NO_NEW_PRIVS;
    use zerocopy::FromZeros;

    pub(crate) fn alice() -> User {
        User {
            name: "alice".to_owned(),
            uid: 1500,
            groups: vec![1500, 2000],
            container_ids: None,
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
                tree.landlock = pmig_fixtures::landlock_tree().landlock;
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
