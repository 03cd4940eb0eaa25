// SPDX-License-Identifier: GPL-2.0
//! What blocks at home holds up only the calls that need it.

use crate::rig::order;
use crate::until;
use crate::Served;
use fuser::Config;
use fuser::FileAttr;
use fuser::FileHandle;
use fuser::FileType;
use fuser::Filesystem;
use fuser::Generation;
use fuser::INodeNo;
use fuser::LockOwner;
use fuser::OpenFlags;
use fuser::ReplyAttr;
use fuser::ReplyData;
use fuser::ReplyEmpty;
use fuser::ReplyEntry;
use fuser::ReplyStatfs;
use fuser::ReplyWrite;
use fuser::Request;
use fuser::Session;
use fuser::SessionACL;
use fuser::WriteFlags;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use pmig_relay::mailbox::Order;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::process::Child;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use std::time::SystemTime;

/// The file `data`, which has four bytes.
const DATA: INodeNo = INodeNo(3);

#[derive(Default)]
struct State {
    hangs: bool,
    syncs: Vec<ReplyEmpty>,
    statfs: Vec<ReplyStatfs>,
    written: Vec<u8>,
    /// Whether it leaves reads and writes unanswered.
    holds_data: bool,
    reads: Vec<ReplyData>,
    writes: Vec<(ReplyWrite, u32)>,
}

/// Has an empty file under each other name. It leaves `fsync` unanswered, and `statfs` while it hangs.
#[derive(Clone, Default)]
struct Stalling(Arc<Mutex<State>>);

fn attributes(node: INodeNo) -> FileAttr {
    let time = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino: node,
        size: if node == DATA { 4 } else { 0 },
        blocks: 0,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: match node {
            INodeNo::ROOT => FileType::Directory,
            _ => FileType::RegularFile,
        },
        perm: 0o777,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

fn answer(reply: ReplyStatfs) {
    reply.statfs(0, 0, 0, 0, 0, 4096, 255, 4096);
}

impl Filesystem for Stalling {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let node = if name == "data" { DATA } else { INodeNo(2) };
        reply.entry(&Duration::ZERO, &attributes(node), Generation(0));
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::ZERO, &attributes(node));
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.with(|state| match state.hangs {
            true => state.statfs.push(reply),
            false => answer(reply),
        });
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.with(|state| {
            state.written.extend(bytes);
            match state.holds_data {
                true => state.writes.push((reply, bytes.len() as u32)),
                false => reply.written(bytes.len() as u32),
            }
        });
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.with(|state| match state.holds_data {
            true => state.reads.push(reply),
            false => reply.data(b"text"),
        });
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.with(|state| state.syncs.push(reply));
    }
}

impl Stalling {
    /// Mounts one at `remote/mount`.
    fn mount(rig: &Served) -> Self {
        let point = rig.home.join("remote/mount");
        fs::create_dir_all(&point).expect("made");
        let device = File::options().read(true).write(true).open("/dev/fuse");
        let device = device.expect("opened");
        let options = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0,allow_other",
            device.as_raw_fd()
        );
        let (name, flags) = (Some("fuse"), MsFlags::empty());
        nix::mount::mount(name, &point, name, flags, Some(options.as_str())).expect("mounted");
        let own = Self::default();
        let session = Session::from_fd(
            own.clone(),
            device.into(),
            SessionACL::All,
            Config::default(),
        );
        let session = session.expect("a session");
        std::thread::spawn(move || session.run());
        own
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.0.lock().expect("a lock"))
    }

    fn recover(&self) {
        self.with(|state| {
            (state.hangs, state.holds_data) = (false, false);
            state.reads.drain(..).for_each(|reply| reply.data(b"text"));
            state
                .writes
                .drain(..)
                .for_each(|(reply, count)| reply.written(count));
            state.statfs.drain(..).for_each(answer);
        });
    }
}

fn assert_others_go_on(rig: &Served, stalled: &mut Child) {
    let mut other = rig.spawn("echo text >other; sync other; grep -q text $H/other");
    until(|| other.try_wait().expect("a status").is_some());
    assert!(other.wait().expect("a status").success());
    assert_eq!(stalled.try_wait().expect("a status"), None);
}

fn output(child: Child) -> String {
    let output = child.wait_with_output().expect("a status");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn unmount(rig: &Served) {
    nix::mount::umount2(&rig.home.join("remote/mount"), MntFlags::MNT_DETACH).expect("unmounted");
}

#[test]
#[ignore = "needs root"]
fn a_slow_fsync_holds_up_nothing_else_and_reports_its_error() {
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    let mut stalled = rig.spawn("sync remote/mount/file");
    until(|| remote.with(|state| !state.syncs.is_empty()));
    assert_others_go_on(&rig, &mut stalled);
    assert_eq!(rig.run("stat -c %a remote/mount/file"), "777\n");
    let reply = remote.with(|state| state.syncs.remove(0));
    reply.error(fuser::Errno::EDQUOT);
    let text = output(stalled);
    assert!(text.contains("Disk quota exceeded"), "{text}");
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn a_hung_mount_holds_up_only_its_own_users() {
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    // The server meets it for the first time, and then knows it.
    for _ in 0..2 {
        remote.with(|state| state.hangs = true);
        let mut stalled = rig.spawn("stat -c %a remote/mount/file");
        until(|| remote.with(|state| !state.statfs.is_empty()));
        assert_others_go_on(&rig, &mut stalled);
        remote.recover();
        assert_eq!(output(stalled), "777\n");
    }
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn a_mount_that_hangs_in_a_read_or_a_write_holds_up_only_its_own_users() {
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    for (script, expected) in [
        ("cat remote/mount/data", "text"),
        ("echo line >>remote/mount/file", ""),
    ] {
        remote.with(|state| state.holds_data = true);
        let mut stalled = rig.spawn(script);
        until(|| remote.with(|state| state.reads.len() + state.writes.len() == 1));
        assert_others_go_on(&rig, &mut stalled);
        remote.recover();
        assert_eq!(output(stalled), expected);
    }
    assert_eq!(remote.with(|state| state.written.clone()), b"line\n");
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn a_waiting_append_outlasts_its_client() {
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    let path = rig.away.join("remote/mount/file");
    let log = File::options().read(true).append(true).open(path);
    let mut log = log.expect("opened");
    remote.with(|state| state.hangs = true);
    // It ends at a page, and so is delayed.
    log.write_all(&[7; 4096]).expect("written");
    until(|| remote.with(|state| !state.statfs.is_empty()));
    order(&rig.client, &Order::Sever);
    until(|| remote.with(|state| state.written == [7; 4096]));
    remote.recover();
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn an_append_in_a_worker_is_not_repeated_when_its_client_goes() {
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    remote.with(|state| state.holds_data = true);
    let stalled = rig.spawn("echo line >>remote/mount/file");
    until(|| remote.with(|state| !state.writes.is_empty()));
    order(&rig.client, &Order::Sever);
    output(stalled);
    let threads = || {
        fs::read_dir(format!("/proc/{}/task", rig.server.pid))
            .expect("listed")
            .count()
    };
    // The second worker takes over the appends.
    until(|| threads() == 3);
    remote.recover();
    until(|| threads() == 1);
    assert_eq!(remote.with(|state| state.written.clone()), b"line\n");
    unmount(&rig);
}
