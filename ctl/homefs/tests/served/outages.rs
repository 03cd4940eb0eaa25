// SPDX-License-Identifier: GPL-2.0
//! A slow, cut or severed link.

use crate::rig::order;
use crate::until;
use crate::Served;
use pmig_relay::mailbox::Order;
use std::fs;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::thread;

#[test]
#[ignore = "needs root"]
fn many_large_reads_wait_for_a_slow_client() {
    const MIB: usize = 1 << 20;
    let rig = Served::new();
    // With a writer at home, each read is a request.
    let writer = File::create(rig.home.join("large")).expect("made");
    (0..128).for_each(|index| {
        writer
            .write_all_at(&[index as u8], ((index + 1) * MIB - 1) as u64)
            .expect("written")
    });
    let file = File::open(rig.away.join("large")).expect("opened");
    rig.link
        .with(|link| (link.is_held, link.requests) = (true, 0));
    thread::scope(|scope| {
        for index in 0..128 {
            let file = &file;
            scope.spawn(move || {
                let mut part = vec![0xff; MIB];
                file.read_exact_at(&mut part, (index * MIB) as u64)
                    .expect("read");
                assert_eq!((part[0], part[MIB - 1]), (0, index as u8));
            });
        }
        until(|| rig.link.with(|link| link.requests >= 128));
        let answered = rig
            .link
            .with(|link| (link.answered_bytes, link.is_held = false).0);
        assert!(answered < 16 * MIB, "{answered}");
    });
}

#[test]
#[ignore = "needs root"]
fn no_write_is_lost_or_doubled_across_twenty_cut_links() {
    let (rig, written) = (Served::new(), AtomicUsize::new(0));
    let count = thread::scope(|scope| {
        let cutter = scope.spawn(|| {
            for _ in 0..20 {
                let before = written.load(Ordering::Relaxed);
                until(|| written.load(Ordering::Relaxed) > before + 40);
                rig.link.cut();
                rig.connect();
            }
        });
        let mut log = File::options()
            .append(true)
            .create(true)
            .open(rig.away.join("log"))
            .expect("made");
        while !cutter.is_finished() {
            let number = written.fetch_add(1, Ordering::Relaxed);
            log.write_all(format!("{number}\n").as_bytes())
                .expect("written");
            if number % 8 == 0 {
                fs::write(rig.away.join("new"), number.to_string()).expect("written");
                fs::rename(rig.away.join("new"), rig.away.join("last")).expect("renamed");
                assert_eq!(
                    fs::read_to_string(rig.away.join("last")).expect("read"),
                    number.to_string()
                );
            }
        }
        written.load(Ordering::Relaxed)
    });
    let expected: Vec<String> = (0..count).map(|number| format!("{number}\n")).collect();
    assert!(fs::read_to_string(rig.home.join("log")).expect("read") == expected.concat());
}

#[test]
#[ignore = "needs root"]
fn a_sever_fails_delayed_writes_and_ends_the_cache() {
    let rig = Served::new();
    rig.run("mkdir d; echo home >d/f; echo >d/only; cat d/f d/only");
    fs::create_dir(rig.covered.join("d")).expect("made");
    fs::write(rig.covered.join("d/f"), "destination\n").expect("written");
    let directory = File::open(rig.away.join("d")).expect("opened");
    let mut log = File::create(rig.away.join("log")).expect("made");
    rig.link.with(|link| link.is_held = true);
    log.write_all(b"delayed").expect("written");
    order(&rig.client, &Order::Sever);
    assert_eq!(
        log.sync_all().map_err(|error| error.raw_os_error()),
        Err(Some(libc::EIO))
    );
    let is_lost = |name| {
        fs::read(rig.away.join(name)).is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
    };
    until(|| is_lost("d/f") && is_lost("d/only"));
    let found = nix::sys::stat::fstatat(&directory, "f", nix::fcntl::AtFlags::empty());
    assert_eq!(found.map(|own| own.st_size), Err(nix::errno::Errno::EIO));
}

#[test]
#[ignore = "needs root"]
fn a_suspended_server_goes_on_with_its_files_and_locks() {
    let mut view = Served::view();
    let program = "import fcntl, os, sys
os.mkdir('/work'); os.chdir('/work')
log, gone, taken = (open(name, 'ab', 0) for name in ('log', 'gone', 'taken'))
fcntl.lockf(log, fcntl.LOCK_EX); fcntl.flock(taken, fcntl.LOCK_EX)
os.mkdir('/ready')
n = 0
while not os.path.exists('stop'):
    n += 1
    log.write(b'%d\\n' % n); open('new', 'x').close(); os.rename('new', 'old')
os.fsync(log)
for file in (gone, taken):
    try: os.fsync(file)
    except OSError as error: print(error.errno)
print(n)";
    let child = view.spawn(&format!("exec python3 -I - <<'END'\n{program}\nEND"));
    let (work, mut rival) = (view.home.join("work"), None);
    let size = || std::fs::metadata(work.join("log")).map_or(0, |own| own.len());
    for round in 0..5 {
        let before = size();
        crate::until(|| size() > before + 20);
        view.0.reboot(|| {
            if round == 0 {
                std::fs::remove_file(work.join("gone")).expect("removed");
                let file = std::fs::File::open(work.join("taken")).expect("opened");
                pmig_sys::file::flock(std::os::fd::AsFd::as_fd(&file), Some(true)).expect("free");
                rival = Some(file);
            }
        });
    }
    view.at_home("! python3 -c \"import fcntl; fcntl.lockf(open('work/log', 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)\" 2>/dev/null && touch work/stop");
    let output = child.wait_with_output().expect("a status");
    let log = std::fs::read_to_string(work.join("log")).expect("read");
    let count = log.lines().count();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        format!("5\n5\n{count}\n"),
        "{output:?}"
    );
    assert!(log.lines().eq((1..=count).map(|n| n.to_string())));
}

#[test]
#[ignore = "needs root"]
fn temporary_files_outlive_a_reboot() {
    let mut view = Served::view();
    let program = "import os, stat
os.makedirs('/tmp/job', 0o750); os.chdir('/tmp/job')
os.mknod('socket', stat.S_IFSOCK | 0o600)
files = [open(name, 'w+b', 0) for name in ('named', 'deleted')]
os.unlink('deleted')
files.append(open(os.open('.', os.O_TMPFILE | os.O_RDWR), 'r+b', 0))
for file in files: file.write(b'before'); os.fsync(file)
os.mkdir('/ready')
while not os.path.exists('/stop'): pass
for file in files:
    file.write(b' after'); os.fsync(file)
    print(os.pread(file.fileno(), 99, 0).decode())
print(*sorted(os.listdir()))";
    let child = view.spawn(&format!("exec python3 -I - <<'END'\n{program}\nEND"));
    until(|| view.home.join("ready").exists());
    let job = view.home.join("tmp/job");
    view.0.reboot(|| fs::remove_dir_all(&job).expect("removed"));
    view.at_home("touch stop");
    let output = child.wait_with_output().expect("a status");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "before after\nbefore after\nbefore after\nnamed socket\n",
        "{output:?}"
    );
    view.at_home("cd tmp/job && test -S socket && test $(stat -c %a .) = 750 && grep -qx 'before after' named");
}
