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
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::mailbox::Signs;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::process::Child;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use std::time::SystemTime;

/// The file `data`, which has four bytes.
const DATA: INodeNo = INodeNo(3);

#[derive(Default)]
struct State {
    /// Whether each request has to be let through, and whether one waits for that.
    is_gated: bool,
    is_at_gate: bool,
    syncs: Vec<ReplyEmpty>,
    written: Vec<u8>,
    /// Whether it leaves reads and writes unanswered.
    holds_data: bool,
    reads: Vec<ReplyData>,
    writes: Vec<(ReplyWrite, u32)>,
}

/// Has an empty file under each other name. It leaves `fsync` unanswered.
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

impl Filesystem for Stalling {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let node = if name == "data" { DATA } else { INodeNo(2) };
        reply.entry(&Duration::ZERO, &attributes(node), Generation(0));
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::ZERO, &attributes(node));
    }

    fn unlink(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(0, 0, 0, 0, 0, 4096, 255, 4096);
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
        let gate = own.gate(device);
        let session = Session::from_fd(own.clone(), gate, SessionACL::All, Config::default());
        let session = session.expect("a session");
        std::thread::spawn(move || session.run());
        own
    }

    /// Returns a socket that stands in for `device`.
    fn gate(&self, device: File) -> OwnedFd {
        let (near, far) = pmig_relay::mailbox::pair().expect("a pair");
        let ends = [Arc::new(device), Arc::new(File::from(near))];
        for (from, to) in [(0, 1), (1, 0)] {
            let (own, ends) = (self.clone(), ends.clone());
            std::thread::spawn(move || {
                let mut buffer = vec![0; 32 << 20];
                while let Ok(count @ 1..) = (&*ends[from]).read(&mut buffer) {
                    if from == 0 {
                        own.with(|state| state.is_at_gate = state.is_gated);
                        until(|| !own.with(|state| state.is_at_gate));
                    }
                    // The kernel refuses the answer to a request that has ended.
                    drop((&*ends[to]).write(&buffer[..count]));
                }
            });
        }
        far
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.0.lock().expect("a lock"))
    }

    fn recover(&self) {
        self.with(|state| {
            (state.is_gated, state.is_at_gate, state.holds_data) = (false, false, false);
            state.reads.drain(..).for_each(|reply| reply.data(b"text"));
            state
                .writes
                .drain(..)
                .for_each(|(reply, count)| reply.written(count));
        });
    }
}

fn use_other_files(rig: &Served) {
    let mut other = rig.spawn("echo text >other; flock other sync other; grep -q text $H/other");
    until(|| other.try_wait().expect("a status").is_some());
    assert!(other.wait().expect("a status").success());
}

fn assert_others_go_on(rig: &Served, stalled: &mut Child) {
    use_other_files(rig);
    assert_eq!(stalled.try_wait().expect("a status"), None);
}

fn output(child: Child) -> String {
    let output = child.wait_with_output().expect("a status");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn threads(rig: &Served) -> usize {
    let all = fs::read_dir(format!("/proc/{}/task", rig.server.pid));
    all.expect("listed").count()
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
fn a_mount_that_hangs_in_any_call_holds_up_only_its_own_users() {
    let rig = Served::with(|setup| setup.mount = Some(("tmpfs", "")));
    let remote = Stalling::mount(&rig);
    let program = "
import contextlib, fcntl, mmap, os
os.chdir('remote/mount'); print(oct(os.stat('file').st_mode), open('data').read())
with open('data', 'r+b', 0) as file, mmap.mmap(file.fileno(), 4) as pages:
    fcntl.flock(file, fcntl.LOCK_EX); fcntl.lockf(file, fcntl.LOCK_EX); file.write(b'one ')
    pages[:] = b'1234'; pages.close()
os.remove('file'); os.statvfs('.'); os.access('.', os.R_OK)
for call in (os.listdir, os.readlink, os.listxattr, os.utime, os.rmdir, lambda name: os.rename(name, 'data')):
    with contextlib.suppress(OSError): call('file')
with contextlib.suppress(OSError): os.listdir()";
    remote.with(|state| state.is_gated = true);
    let mut stalled = rig.spawn(&format!("python3 -I - <<'END'{program}\nEND"));
    let mut has_ended = || stalled.try_wait().expect("a status").is_some();
    let is_at_gate = || remote.with(|state| state.is_at_gate);
    loop {
        until(|| is_at_gate() || has_ended());
        if !is_at_gate() {
            break;
        }
        use_other_files(&rig);
        remote.with(|state| state.is_at_gate = false);
    }
    remote.recover();
    assert_eq!(output(stalled), "0o100777 text\n");
    assert_eq!(remote.with(|state| state.written.clone()), b"one 1234");
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn a_lock_is_held_until_a_delayed_append_has_landed() {
    // The append ends at a page, and so is delayed. It waits behind a read.
    let program = "
import fcntl, os
lock, log = open('lock', 'w'), open('remote/mount/file', 'a+b', 0); fcntl.flock(lock, fcntl.LOCK_EX)
os.fork() or (lock.close(), log.close(), os.read(os.open('remote/mount/data', 0), 4), os._exit(0))
os.read(3, 1); log.write(b'7' * 4096); lock.close(); os.mkdir('closed')";
    for is_severed in [false, true] {
        let rig = Served::new();
        let remote = Stalling::mount(&rig);
        remote.with(|state| state.holds_data = true);
        let mut holder = rig.spawn(&format!("python3 -I - 3<&0 <<'END'{program}\nEND"));
        until(|| remote.with(|state| !state.reads.is_empty()));
        holder.stdin.take();
        until(|| rig.home.join("closed").exists());
        if is_severed {
            order(&rig.client, &Order::Sever);
            holder.wait().expect("a status");
        }
        let try_lock = || rig.shell(&rig.home, "flock -n lock true").status();
        assert!(!try_lock().expect("a status").success());
        remote.recover();
        until(|| try_lock().expect("a status").success());
        assert_eq!(remote.with(|state| state.written.clone()), [b'7'; 4096]);
        output(holder);
        unmount(&rig);
    }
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
    until(|| rig.link.with(|link| link.is_closed_by_server));
    remote.recover();
    until(|| threads(&rig) == 1);
    assert_eq!(remote.with(|state| state.written.clone()), b"line\n");
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn an_append_that_is_sent_with_the_next_outlasts_its_client() {
    let program = "
import os
log = open('remote/mount/file', 'a+b', 0)
os.fork() or (log.close(), os.read(os.open('remote/mount/data', 0), 4), os._exit(0))
os.read(3, 1); log.write(b'7' * 4096); log.write(b'8')";
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    remote.with(|state| state.holds_data = true);
    let mut writer = rig.spawn(&format!("python3 -I - 3<&0 <<'END'{program}\nEND"));
    until(|| remote.with(|state| !state.reads.is_empty()));
    let before = rig.link.with(|link| link.requests);
    writer.stdin.take();
    until(|| rig.link.with(|link| link.requests) > before);
    // Its answer shows that the server has the append.
    rig.run("mkdir later");
    order(&rig.client, &Order::Sever);
    output(writer);
    remote.recover();
    until(|| remote.with(|state| state.written.starts_with(&[b'7'; 4096])));
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn the_agent_hears_of_a_delayed_append_that_fails_after_its_client_is_gone() {
    // When the client goes, the answer to the first append is on its way, the second is in a worker, and the third in its lane.
    let program = "
import os
log = open('remote/mount/file', 'a+b', 0)
for name in 'abc': log.write(b'7' * 4096); os.mkdir(name)
os.read(3, 1)";
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    remote.with(|state| state.holds_data = true);
    let mut writer = rig.spawn(&format!("python3 -I - 3<&0 <<'END'{program}\nEND"));
    let fail = |errno| {
        until(|| remote.with(|state| !state.writes.is_empty()));
        remote.with(|state| state.writes.remove(0).0.error(errno));
    };
    until(|| rig.home.join("c").exists());
    rig.link.with(|link| link.is_held = true);
    fail(fuser::Errno::EFBIG);
    until(|| remote.with(|state| !state.writes.is_empty()));
    order(&rig.client, &Order::Sever);
    until(|| rig.link.with(|link| link.is_closed_by_server));
    fail(fuser::Errno::EDQUOT);
    fail(fuser::Errno::ENOSPC);
    until(|| threads(&rig) == 1);
    // The agent may be down, so the server waits for it.
    let (own, theirs) = mailbox::pair().expect("a pair");
    mailbox::send(rig.server.mailbox.as_fd(), &Order::Yield, &[theirs.as_fd()]).expect("sent");
    drop(theirs);
    mailbox::receive::<()>(own.as_fd()).expect("an answer");
    let mut signs = Signs::default();
    until(|| {
        signs.read(rig.server.mailbox.as_fd());
        signs.is_closed
    });
    assert_eq!(signs.losses.len(), 3, "{:?}", signs.losses);
    let file = rig.home.join("remote/mount/file");
    let causes = ["File too large", "Disk quota", "No space left"];
    for (text, cause) in signs.losses.iter().zip(causes) {
        let has_name = text.ends_with(&*file.to_string_lossy());
        assert!(text.contains(cause) && has_name, "{text}");
    }
    writer.stdin.take();
    output(writer);
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn the_agent_is_not_told_of_an_error_that_the_process_has_got() {
    let rig = Served::with(|setup| setup.mount = Some(("tmpfs", "size=4k")));
    let text = output(rig.spawn("dd if=/dev/zero of=file bs=4k count=2 oflag=sync"));
    assert!(text.contains("No space left"), "{text}");
    order(&rig.client, &Order::Sever);
    let mut signs = Signs::default();
    until(|| {
        signs.read(rig.server.mailbox.as_fd());
        signs.is_closed
    });
    assert_eq!(signs.losses, [""; 0]);
}

#[test]
#[ignore = "needs root"]
fn the_locks_of_a_killed_job_are_dropped_after_the_request_that_has_their_file() {
    let program = "
import fcntl, os
files = [open('remote/mount/data', 'rb', 0), open('lock', 'w')]
for file in files: fcntl.flock(file, fcntl.LOCK_EX)
files[0].read(4)";
    let rig = Served::new();
    let remote = Stalling::mount(&rig);
    remote.with(|state| state.holds_data = true);
    let holder = rig.spawn(&format!("python3 -I - <<'END'{program}\nEND"));
    until(|| remote.with(|state| !state.reads.is_empty()));
    rig.link.cut();
    let is_free = |name: &str| {
        // As the agent does. The server ignores it while it has not noticed the cut.
        order(&rig.server, &Order::DropLocks);
        let mut flock = rig.shell(&rig.home, &format!("flock -n {name} true"));
        flock.status().expect("a status").success()
    };
    until(|| is_free("lock"));
    remote.recover();
    until(|| is_free("remote/mount/data"));
    rig.connect();
    rig.wait_for_report("killed with its locks");
    output(holder);
    unmount(&rig);
}

#[test]
#[ignore = "needs root"]
fn a_hung_mount_keeps_no_other_lock_of_a_severed_job() {
    let program = "
import fcntl, os
hung = [open('remote/mount/' + name) for name in ('data', 'file')]
locks = [open(f'lock{number}', 'w') for number in range(8)]
for lock in locks: fcntl.flock(lock, fcntl.LOCK_EX)
os.mkdir('locked'); os.read(3, 1)";
    let rig = Served::with(|setup| setup.mount = Some(("ramfs", "")));
    let remote = Stalling::mount(&rig);
    let mut holder = rig.spawn(&format!("python3 -I - 3<&0 <<'END'{program}\nEND"));
    until(|| rig.home.join("locked").exists());
    remote.with(|state| state.is_gated = true);
    order(&rig.client, &Order::Sever);
    let try_locks = || {
        rig.shell(&rig.home, "for lock in lock?; do flock -n $lock true; done")
            .status()
    };
    until(|| remote.with(|state| state.is_at_gate));
    until(|| try_locks().expect("a status").success());
    remote.recover();
    holder.stdin.take();
    output(holder);
    unmount(&rig);
}
