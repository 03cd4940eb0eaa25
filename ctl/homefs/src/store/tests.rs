// SPDX-License-Identifier: GPL-2.0
//! A store on a temporary directory, with the requests of honest and hostile clients.

use super::*;
use crate::protocol::Changes;
use crate::protocol::Lock;
use crate::protocol::New;
use pmig_relay::files::LockRange;
use pmig_relay::files::Place;
use std::fs;
use std::os::unix::fs::symlink;
use std::time::SystemTime;
use tempfile::TempDir;

type Served = (Store, Roots);

/// Returns a directory with `secret` and the served directory `job`, which has `data`.
fn store() -> (TempDir, Served) {
    let top = tempfile::tempdir().expect("a directory");
    fs::create_dir(top.path().join("job")).expect("made");
    fs::write(top.path().join("secret"), "secret").expect("written");
    fs::write(top.path().join("job/data"), "data").expect("written");
    let root = File::open(top.path().join("job")).expect("opened");
    (
        top,
        (Store::default(), Roots::new([(0, root.into())].into_iter())),
    )
}

fn place(path: &str) -> Place {
    let path = path.into();
    Place { root: 0, path }
}

fn open(path: &str, flags: i32) -> Request {
    Request::Open {
        handle: 1,
        target: Target::Path(place(path)),
        flags,
        mode: 0o600,
        creator: (0, 0),
    }
}

fn outcome(store: &mut Served, session: SessionId, request: Request) -> Option<Outcome> {
    store
        .0
        .apply(&store.1, (session, 7), request, b"more")
        .map(|(outcome, _)| outcome)
}

fn lock(
    store: &mut Served,
    session: SessionId,
    is_whole: bool,
    action: LockAction,
) -> Option<Outcome> {
    let range = LockRange {
        start: 0,
        last: i64::MAX as u64,
        is_exclusive: true,
    };
    let lock = Lock {
        handle: 1,
        owner: 5,
        pid: 9,
        is_whole,
        range,
        action,
    };
    outcome(store, session, Request::Lock(lock))
}

#[test]
fn no_request_reaches_a_file_outside_the_directory() {
    let (top, mut store) = store();
    let secret = top.path().join("secret");
    symlink(&secret, top.path().join("job/link")).expect("made");
    symlink(top.path(), top.path().join("job/up")).expect("made");
    let truncate = Changes {
        size: Some(0),
        ..Changes::default()
    };
    let absolute = secret.to_str().expect("UTF-8");
    for path in ["../secret", "up/secret", absolute, "/data", "..", "link"] {
        let target = || Target::Path(place(path));
        let mut all = vec![
            open(path, libc::O_RDONLY),
            open(path, libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC),
            Request::Change(target(), truncate.clone()),
        ];
        if path != "link" {
            all.extend([
                Request::Stat(target()),
                Request::Rename(place(path), place("taken"), 0),
                Request::Rename(place("data"), place(path), 0),
                Request::Create(place("taken"), New::Link(target()), (0, 0)),
            ]);
        }
        for request in all {
            let found = outcome(&mut store, 1, request.clone());
            assert!(
                matches!(found, Some(Outcome::Failed(_))),
                "{request:?}: {found:?}"
            );
        }
    }
    let device = Request::Create(place("device"), New::Node(libc::S_IFBLK | 0o666), (0, 0));
    assert_eq!(
        outcome(&mut store, 1, device),
        Some(Outcome::Failed(libc::EPERM))
    );
    assert_eq!(fs::read_to_string(secret).expect("read"), "secret");
}

#[test]
fn a_write_appends_after_what_others_have_written() {
    let (top, mut store) = store();
    outcome(&mut store, 1, open("data", libc::O_WRONLY));
    fs::write(top.path().join("job/data"), "of home, ").expect("written");
    assert_eq!(
        outcome(&mut store, 1, Request::Write(1, None)),
        Some(Outcome::Written(4))
    );
    assert_eq!(
        outcome(&mut store, 2, Request::Write(1, None)),
        Some(Outcome::Failed(libc::EBADF))
    );
    assert_eq!(
        fs::read(top.path().join("job/data")).expect("read"),
        b"of home, more"
    );
}

#[test]
fn a_lock_is_never_free_between_two_sessions() {
    for is_whole in [true, false] {
        let (_top, mut store) = store();
        for session in 1..=3 {
            outcome(&mut store, session, open("data", libc::O_RDWR));
        }
        let (done, busy) = (Some(Outcome::Done), Some(Outcome::Failed(libc::EAGAIN)));
        assert_eq!(lock(&mut store, 1, is_whole, LockAction::Try), done);
        assert_eq!(lock(&mut store, 2, is_whole, LockAction::Restore), done);
        store.0.end(1);
        assert_eq!(lock(&mut store, 3, is_whole, LockAction::Try), busy);
        assert_eq!(lock(&mut store, 3, is_whole, LockAction::Wait), None);
        assert_eq!(store.0.retry(), []);
        outcome(&mut store, 2, Request::Close(1));
        assert_eq!(store.0.retry(), [(3, 7, (Outcome::Done, Vec::new()))]);
    }
}

#[test]
fn a_restored_reader_takes_over_no_lock_of_another_owner() {
    let (top, mut store) = store();
    let read_locks = |starts: &[i64]| {
        let file = File::open(top.path().join("job/data")).expect("opened");
        for start in starts {
            let lock = libc::flock {
                l_type: libc::F_RDLCK as i16,
                l_whence: 0,
                l_start: *start,
                l_len: 1,
                l_pid: 0,
            };
            nix::fcntl::fcntl(&file, nix::fcntl::FcntlArg::F_OFD_SETLK(&lock)).expect("locked");
        }
        file.into()
    };
    store
        .0
        .borrow(Vec::new(), vec![read_locks(&[0, 2]), read_locks(&[0])])
        .expect("borrowed");
    outcome(&mut store, 1, open("data", libc::O_RDONLY));
    let range = LockRange {
        start: 0,
        last: 0,
        is_exclusive: false,
    };
    let lock = Lock {
        handle: 1,
        owner: 5,
        pid: 9,
        is_whole: false,
        range,
        action: LockAction::Restore,
    };
    outcome(&mut store, 1, Request::Lock(lock));
    let own = (pmig_relay::files::LockOwner::Process(9), range);
    assert_eq!(
        outcome(&mut store, 1, Request::Locks(1)),
        Some(Outcome::Locks(vec![own]))
    );
}

#[test]
fn a_wait_for_a_lock_can_be_cancelled() {
    let (top, mut store) = store();
    let other = File::open(top.path().join("job/data")).expect("opened");
    file::flock(other.as_fd(), Some(true)).expect("locked");
    outcome(&mut store, 1, open("data", libc::O_RDONLY));
    assert_eq!(lock(&mut store, 1, true, LockAction::Wait), None);
    outcome(&mut store, 1, Request::Cancel(7));
    assert_eq!(store.0.retry(), [(1, 7, failed(Errno::EINTR))]);
    assert_eq!(store.0.timeout(), None);
}

#[test]
fn requests_have_the_bytes_of_version_1() {
    let all = [
        open("a", libc::O_RDWR),
        Request::Write(1, Some(300)),
        Request::Locks(2),
    ];
    let bytes = all.map(|one| postcard::to_vec(&one).expect("encoded"));
    let golden: [&[u8]; 3] = [
        b"\x08\x01\0\0\x01a\x04\x80\x03\0\0",
        b"\x0b\x01\x01\xac\x02",
        b"\x14\x02",
    ];
    assert_eq!(bytes, golden);
}

/// Returns a store whose client has read `data`, and which has only the digest of that.
fn store_with_digest() -> (TempDir, Served) {
    let (top, mut store) = store();
    outcome(&mut store, 1, open("data", libc::O_RDWR));
    outcome(&mut store, 1, Request::Read(1, 0, 4096));
    let bases = store.0.take_bases();
    let golden = [
        &b"\x01\x01\x01\x01\x01\0\x40\x01\xcb\xfa\xc9\xc5\x09"[..],
        &[0; 64],
    ]
    .concat();
    assert_eq!(postcard::to_vec(&bases), Ok(golden));
    outcome(&mut store, 1, open("data", libc::O_RDWR));
    store.0.resume_bases(&bases).expect("resumed");
    (top, store)
}

/// Writes back the first page of `data`. Returns the errno, and the content afterwards.
fn write_back(top: &TempDir, store: &mut Served, page: &str) -> (Option<i32>, String) {
    let error = store.0.write_back((1, 1), 0, page.as_bytes()).err();
    let content = fs::read_to_string(top.path().join("job/data")).expect("read");
    (error.and_then(|error| error.raw_os_error()), content)
}

#[test]
fn a_digest_follows_a_partial_change_only_if_it_has_matched() {
    let truncate = Changes {
        size: Some(3),
        ..Changes::default()
    };
    let punch = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    for (request, rest) in [
        (Request::Write(1, Some(2)), "more"),
        (Request::Write(1, None), "tamore"),
        (Request::Change(Target::Open(1), truncate), "t"),
        (Request::Allocate(1, punch, 2, 1), "\0a"),
        (Request::Read(1, 0, 4097), "ta"),
    ] {
        for (home, errno, start) in [("data", None, "Da"), ("dAta", Some(libc::EBUSY), "dA")] {
            let (top, mut store) = store_with_digest();
            fs::write(top.path().join("job/data"), home).expect("written");
            outcome(&mut store, 1, request.clone());
            let found = write_back(&top, &mut store, &format!("Da{rest}"));
            assert_eq!(found, (errno, format!("{start}{rest}")), "{request:?}");
        }
    }
}

#[test]
fn without_a_saved_base_only_a_file_that_is_unchanged_since_the_boot_is_written_back() {
    for (mtime, errno, content) in [
        (SystemTime::UNIX_EPOCH, None, "Data"),
        (SystemTime::now(), Some(libc::EBUSY), "data"),
    ] {
        let (top, mut store) = store();
        outcome(&mut store, 1, open("data", libc::O_RDWR));
        store
            .0
            .file(1, 1)
            .and_then(|file| file.set_modified(mtime))
            .expect("set");
        store.0.resume_bases(&[]).expect("resumed");
        assert_eq!(
            write_back(&top, &mut store, "Data"),
            (errno, content.to_owned())
        );
    }
}

#[test]
fn a_restored_reader_shares_no_open_file_with_another_part_of_its_job() {
    let (_top, mut store) = store();
    let mut flock = |session, action| {
        let range = LockRange {
            start: 0,
            last: i64::MAX as u64,
            is_exclusive: false,
        };
        let lock = Lock {
            handle: 1,
            owner: 5,
            pid: 9,
            is_whole: true,
            range,
            action,
        };
        outcome(&mut store, session, open("data", libc::O_RDONLY));
        assert_eq!(
            outcome(&mut store, session, Request::Lock(lock)),
            Some(Outcome::Done)
        );
    };
    flock(1, LockAction::Try);
    flock(2, LockAction::Try);
    flock(3, LockAction::Restore);
    flock(3, LockAction::Unlock);
    let held = [1, 2, 3].map(|session| store.0.locks.has_locks(session).expect("read"));
    assert_eq!(held, [true, true, false]);
}
