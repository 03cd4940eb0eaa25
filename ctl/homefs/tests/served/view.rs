// SPDX-License-Identifier: GPL-2.0
//! The whole view: the served directory is the root, and the operating system is this host's.

use crate::rig::order;
use crate::until;
use crate::Served;
use crate::NOBODY;
use nix::mount::MsFlags;
use pmig_relay::files::Grant;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

impl Served {
    /// Runs a script of root at home.
    #[track_caller]
    pub(crate) fn at_home(&self, script: &str) {
        let mut shell = Command::new("sh");
        let status = shell.args(["-ec", script]).current_dir(&self.home).status();
        assert!(status.expect("a shell").success(), "{script}");
    }

    pub(crate) fn mount_at_home(&self, kind: &str, path: &str) {
        let (path, none) = (self.home.join(path), None::<&str>);
        fs::create_dir_all(&path).expect("made");
        nix::mount::mount(none, &path, Some(kind), MsFlags::empty(), none).expect("mounted");
    }
}

#[test]
#[ignore = "needs root"]
fn all_paths_but_the_operating_system_are_at_home() {
    let view = Served::view();
    view.at_home("install -d -m 1777 tmp var/tmp home; mkdir -p etc; echo home >etc/passwd");
    let script = "mkdir -p /home/a/src; cd /home/a/src; echo 1 >../result; echo 2 >/tmp/log; echo 3 >/top
        echo 4 >/var/tmp/new; python3 -c 'import os; os.rename(\"/var/tmp/new\", \"moved\")'; readlink /proc/self/cwd
        head -1 /etc/passwd | cut -d: -f1";
    assert_eq!(view.run(script), "/home/a/src\nroot\n");
    let found = ["home/a/result", "tmp/log", "top", "home/a/src/moved"];
    let found = found.map(|path| fs::read_to_string(view.home.join(path)).expect("at home"));
    assert_eq!(found.concat(), "1\n2\n3\n4\n");
}

#[test]
#[ignore = "needs root"]
fn what_the_operating_system_lacks_comes_from_home_and_is_read_only() {
    let view = Served::view_of(
        "mkdir -p usr/bin usr/lib/only-home etc; cp /usr/bin/echo usr/bin/home-echo; echo other >usr/bin/ls
        ln -s ../../etc/only-home usr/bin/home-link; echo data >etc/only-home; seq 4000 | (cd usr/lib/only-home; xargs touch)
        install -m 600 etc/only-home etc/secret; chmod 777 usr/lib/only-home",
    );
    let script = "home-echo runs; cat /usr/bin/home-link; ls /usr/lib/only-home | wc -l; ls /usr/bin | grep -cx -e ls -e home-echo
        cat /etc/secret 2>&1 || touch /usr/lib/only-home/new 2>&1 || test -e /usr/bin/nowhere || echo missing";
    assert_eq!(
        view.run(script),
        "runs\ndata\n4000\n2\ncat: /etc/secret: Permission denied\n\
         touch: cannot touch '/usr/lib/only-home/new': Read-only file system\nmissing\n"
    );
    view.at_home("echo a longer version >etc/new; mv etc/new etc/only-home");
    assert_eq!(view.run("cat /etc/only-home"), "a longer version\n");
}

#[test]
#[ignore = "needs root"]
fn the_operating_system_lists_the_names_of_home_first_and_in_its_order() {
    let view = Served::view_of(
        "mkdir -p usr/bin; cd usr/bin; touch $(ls /usr/bin | head -200) $(seq 200)",
    );
    let at_home = fs::read_dir(view.home.join("usr/bin")).expect("listed");
    let names =
        at_home.map(|entry| format!("{}\n", entry.expect("an entry").file_name().display()));
    let (at_home, here): (String, _) = (names.collect(), view.run("ls -U /usr/bin"));
    assert!(here.starts_with(&at_home) && here.len() > at_home.len());
}

#[test]
#[ignore = "needs root"]
fn the_operating_system_works_while_home_is_unreachable() {
    for uid in [0, NOBODY] {
        let view = Served::with(|setup| {
            (setup.uid, setup.view) = (
                uid,
                Some("mkdir -p usr/bin; cp /usr/bin/echo usr/bin/home-echo"),
            )
        });
        // Its answer follows the listings.
        view.run("ls / /usr/local >/dev/null");
        view.link.cut();
        // The attributes of the root directory are out of date now.
        view.at_home("touch new");
        let script =
            "cd /; cd /usr/share; /bin/sh -c 'id -u'; command -v nowhere || cat /proc/self/comm";
        assert_eq!(view.run(script), format!("{uid}\ncat\n"));
        let mut waiting = view.spawn("test \"$(home-echo back)\" = back");
        crate::until(|| {
            let stacks = Command::new("sh")
                .args(["-c", "cat /proc/[0-9]*/wchan"])
                .output();
            String::from_utf8_lossy(&stacks.expect("read").stdout).contains("request_wait_answer")
        });
        view.connect();
        assert!(waiting.wait().expect("a status").success());
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_that_this_host_replaces_in_etc_is_seen() {
    let view = Served::with(|setup| (setup.view, setup.etc) = (Some(""), Some("echo old >file")));
    let mut child = view.spawn("cat /etc/file; until grep new /etc/file; do sleep 0.1; done");
    let mut first = [0; 4];
    std::io::Read::read_exact(child.stdout.as_mut().expect("a pipe"), &mut first).expect("read");
    fs::write("/etc/next", "new\n").expect("written");
    fs::rename("/etc/next", "/etc/file").expect("renamed");
    crate::until(|| child.try_wait().expect("a child").is_some());
    assert_eq!(
        (&first, child.wait_with_output().expect("a status").stdout),
        (b"old\n", b"new\n".to_vec())
    );
}

#[test]
#[ignore = "needs root"]
fn files_of_different_devices_are_not_taken_for_one() {
    let view = Served::view();
    for path in ["a", "a/b"] {
        view.mount_at_home("tmpfs", path);
    }
    view.at_home("echo 1 >a/b/skip; echo 2 >a/file; echo 3 >a/b/file; test $(stat -c %i a/file) = $(stat -c %i a/b/file); chmod 666 a/file");
    assert_eq!(
        view.run("cp /a/b/file /a/file; find /a -name file | xargs cat"),
        "3\n3\n"
    );
}

#[test]
#[ignore = "needs root"]
fn the_procfs_of_home_is_not_served() {
    let view = Served::view();
    view.mount_at_home("proc", "chroot/proc");
    assert_eq!(
        view.python("print(fails(lambda: os.stat('/chroot/proc/1')))"),
        "EACCES\n"
    );
}

#[test]
#[ignore = "needs root"]
fn a_grant_opens_one_file_for_the_restore_and_nothing_beside_it() {
    let view = Served::view();
    view.at_home("mkdir -p closed/inner; chmod 700 closed; cd closed/inner; echo public >other; install -m 600 other log");
    let (mut grants, mut files) = (Vec::new(), Vec::new());
    for (directory, name, access) in [
        ("closed", "inner", None),
        ("closed/inner", "log", Some(libc::O_WRONLY)),
    ] {
        let directory = view.home.join(directory);
        let own = directory.metadata().expect("there");
        files.push(fs::File::open(directory.join(name)).expect("opened"));
        grants.push(Grant {
            directory: (own.dev(), own.ino()),
            name: name.into(),
            access,
            is_passage: access.is_none(),
        });
    }
    let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
    mailbox::send(view.server.mailbox.as_fd(), &Order::Grant(grants), &files).expect("sent");
    let program = "d = '/closed/inner'
calls = [lambda: open(d + '/log', 'a'), lambda: open(d + '/log'), lambda: open(d + '/other'), lambda: os.listdir(d)]
print(*map(fails, calls))";
    assert_eq!(view.python(program), "EACCES EACCES EACCES EACCES\n");
    // As before the commit.
    order(&view.client, &Order::Keep(None));
    assert_eq!(view.python(program), "None EACCES EACCES EACCES\n");
}

#[test]
#[ignore = "needs root"]
fn a_confined_view_has_no_setuid_programs() {
    let flags = "import os; print({bool(os.statvfs(path).f_flag & os.ST_NOSUID) for path in ['/', '/usr', '/etc', '/dev', '/proc']})";
    let view = Served::with(|setup| (setup.view, setup.is_confined) = (Some(""), true));
    assert_eq!(view.python(flags), "{True}\n");
}

#[test]
#[ignore = "needs root"]
fn a_severed_view_has_only_the_operating_system() {
    for uid in [0, NOBODY] {
        let view = Served::with(|setup| (setup.uid, setup.view) = (uid, Some("")));
        let file = view.covered.join("file");
        fs::write(&file, "local").expect("written");
        for (path, mode) in [(&file, 0o666), (&view.covered, 0o777)] {
            fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("set");
        }
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
        let address = listener.local_addr().expect("an address");
        let program = format!(
            "import socket
path = {file:?}
calls = [lambda: open(path), lambda: open(path, 'w'), lambda: os.unlink(path), lambda: os.mkdir(path + '.new'), lambda: os.stat('/usr/share/none')]
print(*map(fails, calls), 'passwd' in os.listdir('/etc'), fails(lambda: socket.socket().connect(('127.0.0.1', {}))))",
            address.port()
        );
        assert_eq!(
            view.python(&program),
            "ENOENT ENOENT ENOENT ENOENT ENOENT True None\n"
        );
        order(&view.client, &Order::Sever);
        until(|| view.python(&program) == "EIO EIO EIO EIO ENOENT True ECONNREFUSED\n");
        assert_eq!(fs::read_to_string(&file).expect("read"), "local");
    }
}

#[test]
#[ignore = "needs root"]
fn a_lock_on_a_directory_excludes_the_home_node_and_its_wait_ends_with_a_signal() {
    let view = Served::view_of("mkdir d");
    let at_home = std::fs::File::open(view.home.join("d")).expect("opened");
    let lock = |how| pmig_sys::file::flock(std::os::fd::AsFd::as_fd(&at_home), how).is_ok();
    let mut holder = view.spawn("exec flock d sh -c 'echo; read line'");
    std::io::Read::read_exact(holder.stdout.as_mut().expect("a pipe"), &mut [0]).expect("locked");
    assert!(!lock(Some(false)));
    assert_eq!(view.run("flock -n d true || echo $?"), "1\n");
    holder.wait().expect("a status");

    until(|| lock(Some(false)));
    assert_eq!(
        view.run("flock -s d echo shared; flock -w 0.1 d true || echo $?"),
        "shared\n1\n"
    );
    let waiter = view.spawn("exec flock d echo got");
    let path = format!("/proc/{}/syscall", waiter.id());
    until(|| {
        std::fs::read_to_string(&path)
            .is_ok_and(|now| now.starts_with(&format!("{} ", libc::SYS_flock)))
    });
    assert!(lock(None));
    assert_eq!(
        waiter.wait_with_output().expect("a status").stdout,
        b"got\n"
    );
}

#[test]
#[ignore = "needs root"]
fn syncfs_and_sync_wait_for_the_home_node() {
    let view = Served::view();
    for call in [libc::SYS_syncfs, libc::SYS_sync] {
        let program = format!("import ctypes, os; fd = os.open('/', 0); print(); input(); print(ctypes.CDLL(None).syscall({call}, fd))");
        let mut child = view.spawn(&format!("exec python3 -Iuc \"{program}\""));
        std::io::Read::read_exact(child.stdout.as_mut().expect("a pipe"), &mut [0])
            .expect("started");
        let (requests, _) = view.traffic(|| {
            std::io::Write::write_all(child.stdin.as_mut().expect("a pipe"), b"\n")
                .expect("written");
            assert_eq!(child.wait_with_output().expect("a status").stdout, b"0\n");
        });
        assert_ne!(requests, 0);
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_that_only_home_has_can_be_open_twice() {
    let view = Served::view_of("mkdir -p usr/share; echo text >usr/share/only-at-home");
    assert_eq!(
        view.run("exec 3</usr/share/only-at-home; ls / >/dev/null; cat /usr/share/only-at-home"),
        "text\n"
    );
}

#[test]
#[ignore = "needs root"]
fn what_home_adds_is_found_in_a_directory_that_cannot_be_listed() {
    let view = Served::view_of(
        "mkdir -p etc/only-home/d; echo text >etc/only-home/d/f; chmod 711 etc/only-home",
    );
    assert_eq!(view.run("cat /etc/only-home/d/f"), "text\n");
}

#[test]
#[ignore = "needs root"]
fn a_watch_that_would_miss_changes_at_home_fails_and_is_reported() {
    let view = Served::view_of("mkdir work; ln -s /work link; ln -s /usr/share system");
    let program = "
import ctypes
libc = ctypes.CDLL(None, use_errno=True)
watcher = libc.inotify_init()
for path in (b'/usr/bin', b'/system', b'/work', b'link', b'/missing'):
    number = libc.inotify_add_watch(watcher, path, 0x100)
    print(number if number > 0 else errno.errorcode[ctypes.get_errno()], end=' ')";
    assert_eq!(view.python(program), "1 2 ENOTSUP ENOTSUP ENOENT ");
    view.wait_for_report("a watch would miss what changes at home");
}
