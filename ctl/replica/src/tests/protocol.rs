// SPDX-License-Identifier: GPL-2.0
//! Golden bytes, and malformed input.

use super::fixture::*;
use super::snapshot::snapshot;
use crate::wire::*;
use crate::Error;
use crate::Receiver;
use crate::Sender;
use pmig_sys::metadata::Attributes;
use rustix::fs::IFlags;
use std::fs::File;
use std::io::Cursor;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

fn encode(message: &impl serde::Serialize, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut channel = Channel::new(Cursor::new(&mut bytes));
    channel
        .send(message, payload)
        .and_then(|()| channel.flush())
        .expect("a small frame");
    drop(channel);
    bytes
}

fn hello(version: u32) -> Request {
    Request::Hello {
        magic: MAGIC,
        oldest: version,
        newest: version,
    }
}

fn session(requests: &[Request]) -> Vec<u8> {
    let start = [
        hello(1),
        Request::Start {
            key: [0; 32],
            trees: vec![TreeHeader {
                excluded: vec!["x".into()],
                ..TreeHeader::default()
            }],
        },
    ];
    let all = start
        .iter()
        .chain(requests)
        .chain(&[Request::End { is_last: true }]);
    all.flat_map(|request| {
        encode(
            request,
            if let Request::Write { .. } = request {
                b"data"
            } else {
                b""
            },
        )
    })
    .collect()
}

fn play<T>(input: &[u8], read: impl FnOnce(UnixStream) -> T) -> TestResult<T> {
    let (mut near, far) = UnixStream::pair()?;
    near.write_all(input)?;
    near.shutdown(std::net::Shutdown::Write)?;
    Ok(read(far))
}

fn receive(fixture: &Fixture, input: &[u8]) -> TestResult<Result<Receiver, Error>> {
    let directory = File::open(&fixture.replica)?;
    play(input, |stream| {
        Receiver::run_private(stream, vec![directory.into()], None)
    })
}

fn attributes() -> Attributes {
    Attributes {
        uid: 1,
        gid: 2,
        mode: 0o644,
        atime: (-3, 4),
        mtime: (5, 6),
        xattrs: [("trusted.a".into(), vec![7])].into(),
    }
}

fn valid_requests() -> Vec<Request> {
    vec![
        Request::Create {
            name: "d".into(),
            kind: Kind::Directory,
        },
        Request::Create {
            name: "f".into(),
            kind: Kind::File,
        },
        Request::Select {
            name: "f".into(),
            flags: 0,
        },
        Request::Resize { size: 300 },
        Request::Write { offset: 1 },
        Request::Punch {
            offset: 2,
            length: 3,
        },
        Request::SetAttributes(attributes()),
        Request::Link {
            from: "f".into(),
            name: "g".into(),
        },
        Request::Move {
            from: "d".into(),
            name: "e".into(),
        },
        Request::Enter {
            tree: 0,
            path: ".".into(),
        },
        Request::Remove { name: "e".into() },
        Request::CheckSpace(vec![1]),
        Request::Poll,
    ]
}

#[test]
fn version_1_keeps_its_bytes() -> TestResult {
    let key = crate::digest::HashKey([1; 32]);
    let tree = TreeHeader {
        label: "/t".into(),
        excluded: vec!["x".into()],
    };
    let mut requests = vec![
        hello(VERSION),
        Request::Abort,
        Request::Start {
            key: key.0,
            trees: vec![tree],
        },
        Request::End { is_last: true },
    ];
    requests.extend(valid_requests());
    let kinds = [
        Kind::Symlink("t".into()),
        Kind::Fifo,
        Kind::Socket,
        Kind::CharacterDevice(1, 2),
        Kind::BlockDevice(3, 4),
    ];
    requests.extend(kinds.map(|kind| Request::Create {
        name: "n".into(),
        kind,
    }));
    let inode = Target::Inode {
        kind: Kind::File,
        size: 9,
        attributes: crate::attributes::digest(&attributes(), IFlags::NODUMP, &key)?,
    };
    let mut replies = vec![Reply::Welcome { version: 1 }, Reply::Done];
    replies.extend(
        [inode, Target::HardLink(2), Target::Excluded].map(|target| Reply::Entry {
            parent: 1,
            name: "n".into(),
            target,
        }),
    );
    let failures = [
        Failure::Version,
        Failure::Protocol("w".into()),
        Failure::Write {
            path: "p".into(),
            errno: 5,
        },
        Failure::DiskFull { path: "p".into() },
        Failure::NoSpace {
            path: "p".into(),
            needed: 2,
            available: 1,
        },
    ];
    replies.extend(failures.map(Reply::Failed));
    let mut frames: Vec<_> = requests
        .iter()
        .map(|request| encode(request, b""))
        .collect();
    frames.extend(replies.iter().map(|reply| encode(reply, b"")));
    frames.push(encode(
        &Reply::Digests { first_block: 3 },
        &key.digest(&[0; crate::digest::BLOCK as usize]),
    ));
    frames.push(encode(
        &Request::Check {
            name: "n".into(),
            digest: [7; 16],
        },
        b"",
    ));
    for change in [
        Change::Attributes,
        Change::Contents,
        Change::Entry("n".into()),
        Change::Unknown("w".into()),
    ] {
        frames.push(encode(
            &Reply::Changed {
                tree: 1,
                node: 2,
                change,
            },
            b"",
        ));
    }
    frames.push(encode(
        &Reply::Failed(Failure::ReplicaChanged {
            path: "p".into(),
            writers: "w".into(),
        }),
        b"",
    ));
    let lines: Vec<_> = frames
        .iter()
        .map(|frame| format!("{frame:02x?}\n").replace(['[', ']', ',', ' '], ""))
        .collect();
    assert_eq!(lines.concat(), include_str!("golden-1.txt"));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn no_request_leaves_the_directory() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.replica = fixture.source.clone();
    fixture.shell(
        "echo a > ../outside/file; ln -s ../outside out; ln -s ../outside/file link; mkfifo fifo; mkdir x; ln ../outside/file x",
    )?;
    let before = snapshot(&fixture.outside)?;
    let absolute = fixture.outside.as_os_str().as_bytes();
    for directory in [
        &b"../outside"[..],
        b"..",
        b"out",
        b"out/",
        b"out/.",
        absolute,
    ] {
        let path = || [directory, b"/file"].concat();
        for requests in [
            vec![
                Request::Enter {
                    tree: 0,
                    path: directory.into(),
                },
                Request::Create {
                    name: "new".into(),
                    kind: Kind::File,
                },
            ],
            vec![Request::Create {
                name: [directory, b"/new"].concat(),
                kind: Kind::File,
            }],
            vec![Request::Link {
                from: path(),
                name: "new".into(),
            }],
            vec![Request::Move {
                from: path(),
                name: "new".into(),
            }],
            vec![Request::Select {
                name: path(),
                flags: 0,
            }],
            vec![Request::Remove {
                name: directory.into(),
            }],
        ] {
            assert!(
                receive(&fixture, &session(&requests))?.is_err(),
                "{requests:?}"
            );
        }
    }
    let enter = Request::Enter {
        tree: 0,
        path: "x".into(),
    };
    let select = Request::Select {
        name: "file".into(),
        flags: 0,
    };
    assert!(receive(
        &fixture,
        &session(&[enter, select, Request::Write { offset: 0 }])
    )?
    .is_err());
    for name in ["link", "fifo"] {
        let select = || Request::Select {
            name: name.into(),
            flags: 0,
        };
        assert!(receive(
            &fixture,
            &session(&[select(), Request::Write { offset: 0 }])
        )?
        .is_err());
        receive(
            &fixture,
            &session(&[select(), Request::SetAttributes(attributes())]),
        )??;
    }
    assert_eq!(snapshot(&fixture.outside)?, before);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_truncated_or_damaged_stream_does_no_harm() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.mount("tmpfs", "replica", "size=16m")?;
    assert!(matches!(
        receive(&fixture, &encode(&hello(2), b""))?,
        Err(Error::Version)
    ));
    assert!(matches!(
        receive(&fixture, &[0xff; 8])?,
        Err(Error::Protocol(_))
    ));
    let valid = session(&valid_requests());
    receive(&fixture, &valid)??;
    assert!(std::fs::read(fixture.replica.join("g"))?.starts_with(b"\0d\0\0\0"));
    let top = fixture.replica.clone();
    for position in 0..valid.len() {
        for flipped in [0, 1, 0x80] {
            fixture.replica = top.join(format!("{position}-{flipped}"));
            std::fs::create_dir(&fixture.replica)?;
            let mut input = valid.clone();
            input[position] ^= flipped;
            if flipped == 0 {
                assert!(matches!(
                    receive(&fixture, &input[..position])?,
                    Err(Error::Stream(_))
                ));
            } else {
                drop(receive(&fixture, &input)?);
            }
        }
    }
    assert_eq!(std::fs::read_dir(top)?.count(), 2 + 3 * valid.len());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn an_invalid_inventory_is_refused() -> TestResult {
    let fixture = Fixture::new()?;
    let entry = |parent, name: &str, target| Reply::Entry {
        parent,
        name: name.into(),
        target,
    };
    for reply in [
        entry(9, "a", Target::Excluded),
        entry(0, "..", Target::Excluded),
        entry(0, "a", Target::HardLink(0)),
        entry(0, "a", Target::HardLink(9)),
        Reply::Digests { first_block: 0 },
    ] {
        let input = [
            encode(&Reply::Welcome { version: 1 }, b""),
            encode(&reply, b""),
        ]
        .concat();
        let source = source_at(&fixture.source)?;
        let result = play(&input, |stream| {
            Sender::start(stream, vec![source], Default::default())
        })?;
        assert!(matches!(result, Err(Error::Protocol(_))), "{reply:?}");
    }
    Ok(())
}
