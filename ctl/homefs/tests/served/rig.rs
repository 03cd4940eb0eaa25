// SPDX-License-Identifier: GPL-2.0
//! A server and a mounted client on this host, in a mount namespace of the calling thread.

use crate::link::Link;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use pmig_proto::MigrationId;
use pmig_relay::files::ClientSetup;
use pmig_relay::files::FileUser;
use pmig_relay::files::FilesSetup;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::Spawned;
use pmig_relay::spec::Origin;
use pmig_sys::mount;
use pmig_sys::procfs;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Child;
use std::process::Command;
use tempfile::TempDir;

/// How to set it up.
pub(crate) struct Setup<'a> {
    /// The programs of the server and of the client.
    pub(crate) programs: [&'a Path; 2],
    /// The user, who has a group of the same number.
    pub(crate) uid: u32,
    /// The options of a tmpfs for the served directory.
    pub(crate) tmpfs: Option<&'a str>,
    pub(crate) link: Link,
}

pub(crate) struct Rig {
    /// The served directory, its mount, and the directory that this covers.
    pub(crate) home: PathBuf,
    pub(crate) away: PathBuf,
    pub(crate) covered: PathBuf,
    pub(crate) link: Link,
    pub(crate) client: Spawned,
    pub(crate) server: Spawned,
    uid: u32,
    children: [Child; 2],
    _top: TempDir,
}

fn spawn(program: &Path) -> (Spawned, Child) {
    let (mailbox, theirs) = mailbox::pair().expect("a pair");
    let child = Command::new(program)
        .env(pmig_wire::netlink::DEPUTY_VARIABLE, "0")
        .stdin(theirs)
        .spawn()
        .expect("started");
    (
        Spawned {
            pid: child.id(),
            mailbox,
        },
        child,
    )
}

impl Rig {
    pub(crate) fn start(setup: Setup<'_>) -> Self {
        let [(server, first), (client, second)] = setup.programs.map(spawn);
        let top = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&top, PermissionsExt::from_mode(0o755)).expect("opened to all");
        let none = None::<&str>;
        nix::sched::unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
            .expect("private");
        let [home, away, covered] = ["home", "away", "covered"].map(|name| top.path().join(name));
        for path in [&home, &away, &covered] {
            fs::create_dir(path).expect("made");
            if setup.tmpfs.is_some() && *path == home {
                nix::mount::mount(none, path, Some("tmpfs"), MsFlags::empty(), setup.tmpfs)
                    .expect("a tmpfs");
            }
            std::os::unix::fs::chown(path, Some(setup.uid), Some(setup.uid)).expect("given");
        }
        let user = FileUser {
            uid: setup.uid,
            gid: setup.uid,
            groups: Vec::new(),
        };
        let open = |path| File::open(path).expect("opened").into();
        let (_lease, theirs) = mailbox::pair().expect("a pair");
        server
            .start(FilesSetup::Server(user.clone()), &[open(&home), theirs])
            .expect("a server");
        let roots = vec![0];
        let system = client
            .mount(
                ClientSetup {
                    user,
                    roots,
                    ..ClientSetup::default()
                },
                vec![open(&covered)],
            )
            .expect("a client");
        let name = |bytes: &[u8]| CString::new(bytes).expect("a path");
        let root = name(format!("{}/0", procfs::path::own_fd(system.as_raw_fd())).as_bytes());
        mount::attach(
            mount::copy(&root, false).expect("a copy").as_fd(),
            &name(away.as_os_str().as_bytes()),
        )
        .expect("mounted");
        let rig = Self {
            home,
            away,
            covered,
            link: setup.link,
            client,
            server,
            uid: setup.uid,
            children: [first, second],
            _top: top,
        };
        rig.connect();
        let origin = Origin {
            host: "home".to_owned(),
            port: 0,
            migration: MigrationId::HIDDEN,
            epoch: 1,
        };
        order(&rig.server, &Order::Keep(None));
        order(&rig.client, &Order::Keep(Some(origin)));
        // Its answer follows those orders.
        fs::read_dir(&rig.away).expect("served");
        rig
    }

    /// Makes a new link.
    pub(crate) fn connect(&self) {
        let ends = [
            (&self.client, Order::Link),
            (&self.server, Order::Session(1)),
        ];
        for ((end, order), socket) in ends.into_iter().zip(self.link.connect()) {
            mailbox::send(end.mailbox.as_fd(), &order, &[socket.as_fd()]).expect("sent");
        }
    }

    /// Returns a shell of the user in `directory`, which knows the other one as `$H` or `$A`.
    pub(crate) fn shell(&self, directory: &Path, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(directory)
            .uid(self.uid)
            .gid(self.uid);
        command
            .env("H", &self.home)
            .env("A", &self.away)
            .env("HOME", "/nonexistent")
            .env("LC_ALL", "C");
        command.env("PATH", "/usr/bin:/bin:/usr/local/bin");
        command
    }
}

pub(crate) fn order(end: &Spawned, order: &Order) {
    mailbox::send(end.mailbox.as_fd(), order, &[]).expect("sent");
}

impl Drop for Rig {
    fn drop(&mut self) {
        for child in &mut self.children {
            drop((child.kill(), child.wait()));
        }
        for path in [&self.away, &self.home] {
            // The second is no mount without a tmpfs.
            let _ = nix::mount::umount2(path, MntFlags::MNT_DETACH);
        }
    }
}
