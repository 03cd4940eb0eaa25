// SPDX-License-Identifier: GPL-2.0
//! Each failure is typed, and leaves a replica from which another attempt goes on.

use super::fixture::*;
use crate::Account;
use crate::Error;
use std::fs;
use std::num::NonZeroU64;
use std::thread;
use std::time::Duration;
use std::time::Instant;

#[test]
#[ignore = "needs root"]
fn a_full_disk_is_named_on_both_sides() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.mount("tmpfs", "replica", "size=1m")?;
    fs::write(fixture.source.join("large"), noise(0, 4 * MIB))?;
    for error in fixture.start()?.fail(false) {
        assert!(
            matches!(error, Error::NoSpace { needed, available: MIB, .. } if needed == 4 * MIB),
            "{error}"
        );
    }
    assert_eq!(fs::read(fixture.replica.join("large"))?, b"");
    for error in fixture.start()?.fail(true) {
        assert!(
            matches!(&error, Error::DiskFull(path) if *path == fixture.source.join("large")),
            "{error}"
        );
    }
    open(fixture.source.join("large"))?.set_len(MIB / 2)?;
    fixture.finish(fixture.precopy()?, &[]).map(drop)
}

#[test]
#[ignore = "needs root"]
fn a_failure_ends_a_long_round_early() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.mount("tmpfs", "source", "")?;
    // The root's attributes are refused, which come before the data.
    fixture.account = Some(Account::new(Vec::new(), Vec::new()));
    fs::write(fixture.source.join("large"), vec![1; 140 << 20])?;
    assert!(matches!(fixture.start()?.fail(false)[0], Error::Write(..)));
    assert_eq!(fixture.control.progress().bytes_done / MIB, 127);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_second_attempt_goes_on_after_a_cancellation_or_a_cut_link() -> TestResult {
    for is_cut in [false, true] {
        let mut fixture = Fixture::new()?;
        fs::write(fixture.source.join("large"), noise(0, 16 * MIB))?;
        fixture.control.set_limit(NonZeroU64::new(5 * MIB));
        let replication = fixture.start()?;
        let (socket, start) = (replication.socket.try_clone()?, Instant::now());
        let attempt = thread::spawn(|| replication.fail(false));
        while fixture.control.progress().bytes_done < MIB && !attempt.is_finished() {
            thread::sleep(Duration::from_millis(1));
        }
        assert!(start.elapsed() >= Duration::from_millis(180));
        assert_eq!(fixture.control.progress().bytes_total, 16 * MIB);
        if is_cut {
            socket.shutdown(std::net::Shutdown::Both)?;
        } else {
            fixture.control.cancel();
        }
        for error in attempt.join().expect("no panic") {
            assert!(
                matches!(
                    (&error, is_cut),
                    (Error::Stream(_), true) | (Error::Cancelled, false)
                ),
                "{error}"
            );
        }
        fixture.control = Default::default();
        let round = fixture.finish(fixture.start()?, &[])?;
        assert!(round.bytes_transferred < 15 * MIB + 65536, "{round:?}");
        assert_eq!(fixture.control.progress().bytes_done, 16 * MIB);
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_write_after_the_last_round_is_found() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell("echo a > file; touch -d @0 file")?;
    let mut replication = fixture.start()?;
    replication.sender.last_round(&[])?;
    fixture.shell("read -r < file")?;
    replication.sender.verify()?;
    fixture.shell("echo b > file; touch -d @0 file")?;
    assert!(
        matches!(replication.sender.verify(), Err(Error::NotFrozen(path)) if path.ends_with("file"))
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn links_from_an_earlier_copy_to_other_files_are_not_written_through() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.replica = fixture.outside.join("copy");
    fixture.shell("mkdir d; echo new | tee hard soft > d/kept; cd ../outside; mkdir copy; echo old > kept; ln kept copy/hard; ln -s ../kept copy/soft; ln -s .. copy/d")?;
    fixture.finish(fixture.start()?, &[])?;
    assert_eq!(fs::read(fixture.outside.join("kept"))?, b"old\n");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_user_gets_neither_other_owners_nor_devices() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.account = Some(Account::new(vec![7..8, 100..200], vec![7..8, 100..200]));
    fixture.shell("echo a > own; chown -R 7:100 .")?;
    for script in [
        ": > other; chown 0:7 other",
        ": > other; chown 7:0 other",
        "mknod other b 240 0; chown 7:7 other",
    ] {
        fixture.shell(script)?;
        let [error, _] = fixture.start()?.fail(false);
        assert!(
            matches!(&error, Error::Write(path, cause) if path.ends_with("other") && cause.raw_os_error() == Some(libc::EPERM)),
            "{error}"
        );
        fixture.shell(&format!(
            "rm other; ! find {} -mindepth 1 -uid 0 | grep .",
            fixture.replica.display()
        ))?;
    }
    fixture.finish(fixture.start()?, &[]).map(drop)
}

#[test]
#[ignore = "needs root"]
fn a_mount_after_the_first_round_is_named() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.shell("mkdir late")?;
    let replication = fixture.precopy()?;
    fixture.mount("tmpfs", "source/late", "")?;
    let [error, _] = replication.fail(true);
    assert!(
        matches!(&error, Error::MountPoint(path) if path.ends_with("late")),
        "{error}"
    );
    Ok(())
}
