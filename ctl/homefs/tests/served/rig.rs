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
use pmig_relay::files::JobRights;
use pmig_relay::files::Place;
use pmig_relay::files::Suspended;
use pmig_relay::files::ViewSetup;
use pmig_relay::filter;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::Spawned;
use pmig_relay::spec::Origin;
use pmig_relay::view;
use pmig_sys::mount;
use pmig_sys::procfs;
use pmig_sys::seccomp;
use pmig_sys::setns;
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
use std::process::Stdio;
use std::sync::mpsc;
use tempfile::TempDir;

/// How to set it up.
pub(crate) struct Setup<'a> {
    /// The programs of the server and of the client.
    pub(crate) programs: [&'a Path; 2],
    /// The user, who has a group of the same number.
    pub(crate) uid: u32,
    /// The job's, if they are not just the user's. Scripts then start as root.
    pub(crate) rights: Option<JobRights>,
    /// The type and the options of a file system for the served directory.
    pub(crate) mount: Option<(&'a str, &'a str)>,
    pub(crate) link: Link,
    /// If the directory is the root of a view: a script that fills it.
    pub(crate) view: Option<&'a str>,
    pub(crate) is_confined: bool,
    /// A script that fills a tmpfs, which is then the /etc of this thread and of the view.
    pub(crate) etc: Option<&'a str>,
    /// The processes that signals go home for.
    pub(crate) pids: Vec<u32>,
    /// A file that is read in the covered directory. With one, the client is left as during a restore.
    pub(crate) twin: Option<&'a str>,
}

pub(crate) struct Rig {
    /// The served directory, its mount, and the directory that this covers.
    pub(crate) home: PathBuf,
    pub(crate) away: PathBuf,
    pub(crate) covered: PathBuf,
    pub(crate) link: Link,
    pub(crate) client: Spawned,
    pub(crate) server: Spawned,
    /// A thread in the view, which starts commands.
    starter: Option<mpsc::Sender<(Command, mpsc::Sender<Child>)>>,
    uid: u32,
    /// That of the server.
    pub(crate) program: PathBuf,
    children: [Child; 2],
    _top: TempDir,
}

pub(crate) fn spawn(program: &Path) -> (Spawned, Child) {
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

fn enter_private_mounts() {
    let none = None::<&str>;
    nix::sched::unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
    nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
        .expect("private");
}

fn new_network() -> File {
    let made = setns::aside(|| {
        nix::sched::unshare(CloneFlags::CLONE_NEWNET)?;
        let up = "import fcntl, socket; fcntl.ioctl(socket.socket(), 0x8914, b'lo'.ljust(16, bytes(1)) + bytes([1] + 23 * [0]))";
        assert!(Command::new("/usr/bin/python3")
            .args(["-c", up])
            .status()?
            .success());
        setns::file("thread-self", CloneFlags::CLONE_NEWNET)
    });
    made.expect("a network namespace")
}

fn mount_directory(client: &Spawned, setup: ClientSetup, [away, covered]: [&Path; 2]) {
    let covered = File::open(covered).expect("opened");
    let system = client.mount(setup, vec![covered.into()]).expect("a client");
    let name = |bytes: &[u8]| CString::new(bytes).expect("a path");
    let root = name(format!("{}/0", procfs::path::own_fd(system.as_raw_fd())).as_bytes());
    let copy = mount::copy(&root, false).expect("a copy");
    mount::attach(copy.as_fd(), &name(away.as_os_str().as_bytes())).expect("mounted");
}

fn mount_view(
    client: &Spawned,
    setup: ClientSetup,
    is_confined: bool,
    pids: Vec<u32>,
) -> mpsc::Sender<(Command, mpsc::Sender<Child>)> {
    let view = ViewSetup {
        mount_points: view::mount_points(std::iter::empty()).expect("found"),
        is_confined,
        ..ViewSetup::default()
    };
    let root = File::open("/").expect("opened");
    let namespace = client
        .mount_view(setup, view, root.into(), true)
        .expect("a view");
    let mailbox = client.mailbox.try_clone().expect("a copy");
    let (sender, commands) = mpsc::channel::<(Command, mpsc::Sender<Child>)>();
    std::thread::spawn(move || {
        nix::sched::unshare(CloneFlags::CLONE_FS).expect("a root of its own");
        nix::sched::setns(namespace, CloneFlags::CLONE_NEWNS).expect("entered");
        let listener = seccomp::install(&filter::program(&pids)).expect("a filter");
        mailbox::send(mailbox.as_fd(), &Order::Intercept, &[listener.as_fd()]).expect("sent");
        drop(listener);
        for (mut command, child) in commands {
            child.send(command.spawn().expect("started")).expect("sent");
        }
    });
    sender
}

impl Rig {
    pub(crate) fn start(setup: Setup<'_>) -> Self {
        if let Some(script) = setup.etc {
            enter_private_mounts();
            nix::mount::mount(
                None::<&str>,
                "/etc",
                Some("tmpfs"),
                MsFlags::empty(),
                None::<&str>,
            )
            .expect("a tmpfs");
            let filled = Command::new("sh")
                .args(["-ec", script])
                .current_dir("/etc")
                .status();
            assert!(filled.expect("a shell").success());
        }
        let (server, first) = spawn(setup.programs[0]);
        // The server stays in the network namespace of this thread, and the rest of a view has another.
        let network = setup.view.map(|_| new_network());
        let (client, second) = match &network {
            Some(own) => {
                setns::within(own.as_fd(), || Ok(spawn(setup.programs[1]))).expect("entered")
            }
            None => spawn(setup.programs[1]),
        };
        let top = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&top, PermissionsExt::from_mode(0o755)).expect("opened to all");
        let none = None::<&str>;
        enter_private_mounts();
        let [home, away, covered] = ["home", "away", "covered"].map(|name| top.path().join(name));
        for path in [&home, &away, &covered] {
            fs::create_dir(path).expect("made");
            if let Some((kind, options)) = setup.mount.filter(|_| *path == home) {
                nix::mount::mount(none, path, Some(kind), MsFlags::empty(), Some(options))
                    .expect("mounted");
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
        let role = match setup.view {
            Some(_) => FilesSetup::ViewServer(user.clone()),
            None => FilesSetup::Server(user.clone()),
        };
        server
            .start(role, &[open(&home), theirs])
            .expect("a server");
        if let Some(rights) = &setup.rights {
            order(&server, &Order::Limit(rights.clone()));
        }
        let own = ClientSetup {
            user,
            roots: vec![0],
            twins: Vec::from_iter(setup.twin.map(|path| Place {
                root: 0,
                path: path.into(),
            })),
            ..ClientSetup::default()
        };
        let starter = match setup.view {
            Some(script) => {
                let filled = Command::new("sh")
                    .args(["-ec", script])
                    .current_dir(&home)
                    .status();
                assert!(filled.expect("a shell").success());
                let mount = || {
                    Ok(mount_view(
                        &client,
                        own,
                        setup.is_confined,
                        setup.pids.clone(),
                    ))
                };
                network.map(|own| setns::within(own.as_fd(), mount).expect("entered"))
            }
            None => {
                mount_directory(&client, own, [&away, &covered]);
                None
            }
        };
        let rig = Self {
            home,
            away,
            covered,
            link: setup.link,
            client,
            server,
            starter,
            uid: setup.rights.map_or(setup.uid, |_| 0),
            program: setup.programs[0].to_owned(),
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
        order(
            &rig.client,
            &Order::Keep(setup.twin.is_none().then_some(origin)),
        );
        order(&rig.client, &Order::Thawed);
        // Its answer follows those orders.
        match rig.starter {
            Some(_) => assert!(rig
                .spawn("ls /")
                .wait_with_output()
                .expect("a status")
                .status
                .success()),
            None => drop(fs::read_dir(&rig.away).expect("served")),
        }
        rig
    }

    /// Suspends the server, and resumes it after `meanwhile`.
    pub(crate) fn reboot(&mut self, meanwhile: impl FnOnce()) {
        let (own, theirs) = mailbox::pair().expect("a pair");
        self.link.cut();
        mailbox::send(
            self.server.mailbox.as_fd(),
            &Order::Suspend,
            &[theirs.as_fd()],
        )
        .expect("sent");
        let (state, _) =
            mailbox::receive::<Result<Suspended, String>>(own.as_fd()).expect("an answer");
        assert!(self.children[0].wait().expect("a status").success());
        meanwhile();
        (self.server, self.children[0]) = spawn(&self.program);
        let root = File::open(&self.home).expect("opened").into();
        self.server
            .start(FilesSetup::Resumed(state.expect("saved")), &[root])
            .expect("a server");
        self.connect();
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

    /// Starts a script of the user in the mount, with pipes for its output.
    pub(crate) fn spawn(&self, script: &str) -> Child {
        let directory = self
            .starter
            .as_ref()
            .map_or(self.away.as_path(), |_| Path::new("/"));
        let mut shell = self.shell(directory, script);
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let Some(starter) = &self.starter else {
            return shell.spawn().expect("a shell");
        };
        let (sender, child) = mpsc::channel();
        starter.send((shell, sender)).expect("sent");
        child.recv().expect("a shell")
    }

    /// Returns a shell of the user in `directory`, which knows the other one as `$H` or `$A`.
    pub(crate) fn shell(&self, directory: &Path, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(directory)
            .uid(self.uid)
            .gid(self.uid);
        // Cargo's `LD_LIBRARY_PATH` would make each program wait for the home node.
        command
            .env_clear()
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
            // The second is not always a mount.
            let _ = nix::mount::umount2(path, MntFlags::MNT_DETACH);
        }
    }
}
