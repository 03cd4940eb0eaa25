// SPDX-License-Identifier: GPL-2.0
//! Single files, many trees, and replicas that other processes can reach.

use super::fixture::*;
use super::snapshot::assert_equal;
use super::snapshot::snapshot;
use crate::Error;
use crate::Receiver;
use crate::Sender;
use crate::Source;
use pmig_sys::memory::SharedMemory;
use std::fs;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::process::Stdio;

#[test]
#[ignore = "needs root"]
fn single_files_follow_their_names_and_share_one_watcher() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.mount("tmpfs", "source/mount", "")?;
    fixture.shell("mkdir -m 700 ../replica/{0..39}; echo a | tee {0..39} > other")?;
    let (mut sources, mut replicas) = (Vec::new(), Vec::new());
    for name in (0..40).map(|number| number.to_string()) {
        let parent = File::open(&fixture.source)?.into();
        sources.push(Source::file(
            parent,
            name.as_ref(),
            &fixture.source.join(&name),
        ));
        replicas.push(fixture.replica.join(name));
    }
    let paths: Vec<&Path> = replicas.iter().map(AsRef::as_ref).collect();
    let mut replication = fixture.start_with(sources, &paths)?;
    replication.sender.round(&[])?;
    let groups = fs::read_dir("/proc/self/fd")?
        .flatten()
        .flat_map(|entry| fs::read_link(entry.path()));
    assert_eq!(
        groups
            .filter(|link| link.ends_with("anon_inode:[fanotify]"))
            .count(),
        2
    );
    fixture.shell("ln ../replica/0/0 ../replica/link; echo b | tee 0 new > other; mv new 1; ln -sf other 2; rm 39")?;
    replication.finish(&[])?;
    for (name, replica) in replicas[..39].iter().enumerate() {
        let name = name.to_string();
        assert_equal(&fixture.source.join(&name), &replica.join(&name))?;
        assert_eq!(
            (
                fs::read_dir(replica)?.count(),
                replica.metadata()?.mode() & 0o777
            ),
            (1, 0o700)
        );
    }
    assert_eq!(fs::read_dir(&replicas[39])?.count(), 0);
    assert_eq!(fs::read(fixture.replica.join("link"))?, b"b\n");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_digest_covers_all_but_times_and_exclusions() -> TestResult {
    let fixture = Fixture::new()?;
    fixture
        .shell("mkdir d; echo a > d/f; ln -s a link; chmod -t ../replica; cp -a . ../replica; touch -d @0 d/f d/log")?;
    let digest = |path: &Path| crate::digest(path, &["d/log".into()]);
    for name in ["", "d/f", "link"] {
        assert_eq!(
            digest(&fixture.source.join(name))?.ok_or("too large")?,
            digest(&fixture.replica.join(name))?.ok_or("too large")?
        );
    }
    for script in [
        "echo b > d/f",
        "chmod 700 d",
        "chown 7 d/f",
        "ln -sf b link",
        "mv d/f d/g",
        "truncate -s 33M d/g; touch -d @0 d/g",
        "echo c 1<> d/g; touch -d @0 d/g",
    ] {
        let before = digest(&fixture.source)?;
        fixture.shell(script)?;
        assert_ne!(digest(&fixture.source)?, before, "{script}");
    }
    fixture.shell("truncate -s 2G d/g")?;
    assert_eq!(digest(&fixture.source)?, None);
    fixture.shell("rm d/g; seq 20000 | xargs touch")?;
    assert_eq!(digest(&fixture.source)?, None);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn opens_and_attribute_changes_on_the_destination_do_no_harm() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.replica = fixture.outside.join("staged");
    fixture.shell("mkdir d; seq 9999 > d/old; cp -a . ../outside/staged; echo a > f; truncate -s 99999 f; ln -s f link; cp /bin/cat .")?;
    let replication = fixture.precopy()?;
    fixture.shell("cd ../outside; mv staged placed; cd placed; chown -hR 7 .; chmod 0 d; chattr +d f; touch f; : >> d/old")?;
    fixture.replica = fixture.outside.join("placed");
    let mut running = Command::new(fixture.replica.join("cat"))
        .stdin(Stdio::piped())
        .spawn()?;
    let round = fixture.finish(replication, &[]);
    assert!(running.wait()?.success());
    assert!(round?.bytes_transferred < 2000);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn other_changes_on_the_destination_are_named() -> TestResult {
    for (script, name) in [
        ("echo b > same", "same"),
        ("truncate -s 9999 same", "same"),
        ("rm same", "same"),
        (": > d/new", "d/new"),
        ("ln -f ../kept/f d/f", "d/f"),
        ("ln -sf ../../kept/f d/f", "d/f"),
        ("mv d e; ln -s ../kept d", "d"),
    ] {
        let mut fixture = Fixture::new()?;
        let kept = fixture.replica.join("kept");
        fixture.replica.push("copy");
        fixture
            .shell("mkdir d ../replica/{copy,kept}; echo a | tee same d/f > ../replica/kept/f")?;
        let (before, replication) = (snapshot(&kept)?, fixture.precopy()?);
        fixture.shell(&format!("echo c > d/f; cd ../replica/copy; {script}"))?;
        let [error, own] = replication.fail(true);
        assert!(
            matches!(&error, Error::ReplicaChanged(path, writers) if *path == fixture.source.join(name) && writers.starts_with("process ")),
            "{script}: {error}"
        );
        assert!(matches!(own, Error::ReplicaChanged(..)), "{script}: {own}");
        assert_eq!(snapshot(&kept)?, before);
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_store_to_a_mapping_that_nobody_names_is_found_on_either_side() -> TestResult {
    const STORE: &str = "import mmap, os; m = mmap.mmap(os.open('f', os.O_RDWR), 0); m[0] = 98; os.write(1, b'.'); os.read(0, 1)";
    for is_source in [true, false] {
        let fixture = Fixture::new()?;
        fixture.shell("echo a > f")?;
        let replication = fixture.precopy()?;
        let directory = if is_source {
            &fixture.source
        } else {
            &fixture.replica
        };
        let mut writer = Command::new("python3")
            .args(["-c", STORE])
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        writer
            .stdout
            .take()
            .ok_or("no pipe")?
            .read_exact(&mut [0])?;
        if is_source {
            fixture.finish(replication, &[])?;
        } else {
            assert!(
                matches!(&replication.fail(true)[0], Error::ReplicaChanged(path, _) if path.ends_with("f"))
            );
        }
        assert!(writer.wait()?.success());
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn open_files_count_for_a_further_round_and_may_be_of_any_kind() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell("echo a > f")?;
    let path = fixture.source.join("f");
    let mapping = SharedMemory::of_file(open(&path)?.into(), 0, 2)?;
    let mut replication = fixture.start()?;
    replication.sender.round(&[path])?;
    assert!(mapping.write(0, b"b"));
    let anonymous = rustix::fs::inotify::init(rustix::fs::inotify::CreateFlags::CLOEXEC)?;
    let others = [
        path_of(&anonymous),
        path_of(&replication.socket),
        "/proc/self/ns/net".into(),
        "/dev/null".into(),
    ];
    fixture.finish(replication, &others).map(drop)
}

#[test]
#[ignore = "needs root"]
fn a_change_after_the_last_round_is_noticed_and_a_restore_is_not() -> TestResult {
    for (script, is_change) in [
        ("echo b >> d/f", true),
        (": > d/f", true),
        ("rm d/f", true),
        (": > new; mv new d/f", true),
        ("mv d e", true),
        ("echo a > d/new", true),
        ("mkdir -p e/f; echo a > e/f/new", true),
        // File times lag by up to a tick.
        ("sleep 0.02; python3 -c 'import mmap; mmap.mmap(0, 1)[0] = 98' <> d/f", true),
        ("mkdir e; : > e/marker", true),
        ("ln -s d link", true),
        ("mkdir e; mkfifo e/fifo", false),
        (": <> d/f; chown -R 7 .; mkdir point; echo a 1<> fifo; rm fifo; echo a > ghost; rm ghost", false),
    ] {
        let fixture = Fixture::new()?;
        fixture.shell("mkdir d; echo a > d/f; mkfifo fifo")?;
        let ((near, far), replica) = (UnixStream::pair()?, File::open(&fixture.replica)?);
        let thread = std::thread::spawn(move || Receiver::run(far, vec![replica.into()], None));
        let mut sender = Sender::start(near, vec![source_at(&fixture.source)?], fixture.control.clone())?;
        sender.round(&[])?;
        sender.last_round(&[])?;
        let receiver = thread.join().map_err(|_| "the receiver has panicked")??;
        fixture.shell(&format!("cd ../replica; {script}"))?;
        match receiver.verify() {
            Err(Error::ReplicaChanged(path, _)) if is_change => assert_eq!(path, fixture.source),
            result => assert!(result.is_ok() && !is_change, "{script}: {result:?}"),
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_foreign_write_is_known_after_any_failure() -> TestResult {
    for (script, is_written) in [
        ("echo b >> d/f", true),
        ("echo a > d/new", true),
        ("echo a > new; mv new ../outside", true),
        // File times lag by up to a tick.
        (
            "sleep 0.02; python3 -c 'import mmap; mmap.mmap(0, 1)[0] = 98' <> d/f",
            true,
        ),
        ("cat d/f >/dev/null; chown -R 7 .", false),
    ] {
        for follows_failure in [false, true] {
            let fixture = Fixture::new()?;
            fixture.shell("mkdir d; echo a > d/f")?;
            let ((near, far), replica) = (UnixStream::pair()?, File::open(&fixture.replica)?);
            let thread = std::thread::spawn(move || {
                let mut receiver = Receiver::default();
                (receiver.attempt(far, vec![replica.into()], None), receiver)
            });
            let (link, sources) = (near.try_clone()?, vec![source_at(&fixture.source)?]);
            let mut sender = Sender::start(near, sources, fixture.control.clone())?;
            sender.round(&[])?;
            let write = || fixture.shell(&format!("cd ../replica; {script}"));
            (!follows_failure).then(write).transpose()?;
            link.shutdown(std::net::Shutdown::Both)?;
            let (result, receiver) = thread.join().map_err(|_| "the receiver has panicked")?;
            assert!(matches!(result, Err(Error::Stream(_))), "{result:?}");
            follows_failure.then(write).transpose()?;
            assert_eq!(receiver.has_foreign_writes(0)?, is_written, "{script}");
        }
    }
    Ok(())
}
