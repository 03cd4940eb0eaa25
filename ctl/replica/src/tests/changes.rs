// SPDX-License-Identifier: GPL-2.0
//! Each kind of file and of change arrives, at the cost of what has changed.

use super::fixture::*;
use super::snapshot::assert_equal;
use super::snapshot::snapshot;
use crate::Fallback;
use pmig_sys::file_changes::AioContext;
use pmig_sys::memory::SharedMemory;
use rustix::fs::FallocateFlags;
use rustix::fs::RenameFlags;
use rustix::fs::XattrFlags;
use rustix::fs::CWD;
use rustix::io::Errno;
use std::fs;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[test]
#[ignore = "needs root"]
fn every_kind_of_inode_and_attribute_arrives() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell(
        r"mkdir acl locked; echo a > file; ln file acl/link; echo b > $'\xff\n'; echo c > locked/log; : > empty
        ln -s ../outside symlink; ln -P symlink symlink2; mkfifo fifo; mknod whiteout c 0 0; mknod disk b 240 300
        chown -h 7:8 file symlink fifo; chmod 6751 file; chmod 0 empty; touch -h -d '1960-01-01 00:00:00.5' symlink file
        chattr +a locked/log; chattr +i locked; chattr +dA empty
        for _ in {1..40}; do printf -v name %0250d 0; mkdir $name; cd $name; done; echo deep > file",
    )?;
    std::os::unix::net::UnixListener::bind(fixture.source.join("socket"))?;
    let entries = [
        2,
        0x7_0001,
        u32::MAX,
        0x5_0002,
        9,
        0x5_0004,
        u32::MAX,
        0x5_0010,
        u32::MAX,
        0x20,
        u32::MAX,
    ];
    let (acl, capability) = (
        entries.map(u32::to_le_bytes),
        [0x200_0001, 0x400, 0, 0, 0].map(u32::to_le_bytes),
    );
    for (path, name, value) in [
        ("acl", "system.posix_acl_default", acl.as_flattened()),
        ("fifo", "system.posix_acl_access", acl.as_flattened()),
        ("acl", "trusted.overlay.opaque", b"y"),
        ("symlink", "trusted.empty", b""),
        ("file", "user.large", &noise(0, 2000)),
        ("file", "security.capability", capability.as_flattened()),
    ] {
        rustix::fs::lsetxattr(fixture.source.join(path), name, value, XattrFlags::empty())?;
    }
    let replication = fixture.precopy()?;
    fixture.shell(
        "echo d >> locked/log; : > no-acl; mv no-acl acl; chattr -d empty; chown -h 9 symlink",
    )?;
    fixture.finish(replication, &[])?;
    fixture.shell("chattr -R -ia locked; rm -r locked 0* symlink; ln -s other symlink; cp file copy; mv copy acl/link")?;
    fixture.finish(fixture.start()?, &[]).map(drop)
}

#[test]
#[ignore = "needs root"]
fn holes_stay_holes() -> TestResult {
    let fixture = Fixture::new()?;
    let file = open(fixture.source.join("sparse"))?;
    file.set_len(1 << 40)?;
    file.write_all_at(&noise(0, MIB), 1 << 39)?;
    let replication = fixture.precopy()?;
    rustix::fs::fallocate(
        &file,
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        1 << 39,
        MIB / 2,
    )?;
    replication.finish(&[])?;
    let (copy, mut data) = (
        open(fixture.replica.join("sparse"))?,
        vec![0; MIB as usize / 2],
    );
    assert_eq!(
        (copy.metadata()?.len(), copy.metadata()?.blocks() * 512),
        (1 << 40, MIB / 2)
    );
    copy.read_exact_at(&mut data, (1 << 39) + MIB / 2)?;
    assert!(noise(0, MIB).ends_with(&data));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn renames_read_no_data_and_untouched_files_cost_nothing() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell(
        "mkdir -p a/b/c; for n in {1..500}; do echo $n > a/b/$n; done; seq 9999 > x; seq 8888 > y",
    )?;
    let replication = fixture.precopy()?;
    fixture.shell(
        "mv a/b b; mv a b/c/a; mv x t; mv y x; mv t y; mkdir new; mv b new; ln x new/x; rm new/b/7",
    )?;
    let round = fixture.finish(replication, &[])?;
    assert!(
        round.bytes_compared == 0 && round.inodes_compared < 12 && round.bytes_transferred < 2000,
        "{round:?}"
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn changes_that_leave_no_trace_in_names_or_open_files_arrive() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell("mkdir -p a/b c; touch -d @0 a/b c; echo a > mapped")?;
    let [first, second, mapped] = ["a/b", "c", "mapped"].map(|path| fixture.source.join(path));
    let replication = fixture.precopy()?;
    for _ in 0..2 {
        rustix::fs::renameat_with(CWD, &first, CWD, &second, RenameFlags::EXCHANGE)?;
    }
    assert!(SharedMemory::of_file(open(mapped)?.into(), 0, 2)?.write(0, b"b"));
    fixture.finish(replication, &[]).map(drop)
}

#[test]
#[ignore = "needs root"]
fn changes_from_outside_the_tree_arrive() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell("mkdir d; echo a | tee early late d/f > ../outside/new; ln early ../outside")?;
    let replication = fixture.precopy()?;
    fixture.shell("ln late ../outside; mv d ../outside; cd ../outside; echo b | tee early late > d/f; rm late; mv d new ../source")?;
    fixture.finish(replication, &[]).map(drop)
}

#[test]
#[ignore = "needs root"]
fn blocks_of_zeros_are_written_but_not_sent() -> TestResult {
    let fixture = Fixture::new()?;
    fs::write(fixture.source.join("log"), noise(0, 100 * 8192))?;
    fixture.shell("cp -a . ../replica")?;
    fs::write(
        fixture.source.join("log"),
        [vec![0; 500 * 8192], noise(1, 8192), vec![0; 9]].concat(),
    )?;
    let round = fixture.finish(fixture.start()?, &[])?;
    assert!(round.bytes_transferred < 2 * 8192, "{round:?}");
    fixture.shell("test $(du -k ../replica/log | cut -f1) -gt 4000")
}

#[test]
#[ignore = "needs root"]
fn an_earlier_copy_needs_only_deltas_and_content_decides() -> TestResult {
    let fixture = Fixture::new()?;
    fs::write(fixture.source.join("table"), noise(0, 800 * 8192))?;
    fixture.shell("echo a | tee same-time one > two; cp -a . ../replica; echo b > same-time; touch -r ../replica/same-time same-time; ln -f one two")?;
    for page in 0..8 {
        open(fixture.source.join("table"))?.write_all_at(&noise(1, 8192), page * 97 * 8192)?;
    }
    let round = fixture.finish(fixture.start()?, &[])?;
    assert!(round.bytes_transferred < 11 * 8192, "{round:?}");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn each_way_to_write_a_large_file_is_tracked() -> TestResult {
    let (mut fixture, mut aio) = (Fixture::new()?, AioContext::new()?);
    fixture.separate_replica()?;
    let (file, donor) = (
        open(fixture.source.join("large"))?,
        open(fixture.outside.join("donor"))?,
    );
    file.write_all_at(&noise(0, 16 * MIB), 0)?;
    donor.write_all_at(&noise(1, 65536), 0)?;
    let (mapping, direct) = (
        SharedMemory::of_file(file.try_clone()?.into(), 0, 16 << 20)?,
        open_direct(&file)?,
    );
    let allocate = |mode, offset| match rustix::fs::fallocate(&file, mode, offset, 65536) {
        Err(Errno::OPNOTSUPP) => Ok(()),
        result => result,
    };
    let open_files = [path_of(&file)];
    let mut replication = fixture.precopy()?;
    for step in 0..11 {
        let offset = step * MIB + 65536;
        match step {
            0 | 1 => assert!(mapping.write(1_000_000, &noise(step, 9))),
            2 | 3 => file.write_all_at(&noise(step, 9), 4 * MIB - 4)?,
            4 => write_by_aio(&mut aio, &file, step, offset)?,
            5 => write_by_aio(&mut aio, &direct, step, offset)?,
            6 => allocate(
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset + 7,
            )?,
            7 => allocate(FallocateFlags::ZERO_RANGE, offset)?,
            // A reflink, where there are any.
            8 => assert_eq!(
                rustix::fs::copy_file_range(&donor, None, &file, Some(&mut { offset }), 65536)?,
                65536
            ),
            9 => file
                .set_len(15 * MIB + 5)
                .and_then(|()| file.set_len(16 * MIB))?,
            _ => allocate(FallocateFlags::COLLAPSE_RANGE, offset)
                .and(allocate(FallocateFlags::INSERT_RANGE, 0))?,
        }
        replication.sender.round(&open_files)?;
        assert!(
            fs::read(&open_files[0])? == fs::read(fixture.replica.join("large"))?,
            "step {step}"
        );
    }
    assert!(mapping.write(1_000_000, b"last"));
    write_by_aio(&mut aio, &direct, 0, 9 * MIB)?;
    let round = fixture.finish(replication, &open_files)?;
    if fixture.has_ranges()? {
        assert!(
            round.bytes_compared < 3 * MIB && round.fallbacks.is_empty(),
            "{round:?}"
        );
    } else {
        assert!(
            matches!(round.fallbacks.first(), Some(Fallback::WholeFiles(..))),
            "{round:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn what_a_round_reads_from_disk_does_not_count_as_changed() -> TestResult {
    let fixture = Fixture::new()?;
    fixture.shell("dd if=/dev/urandom of=large bs=1M count=1 conv=fsync status=none; dd if=large iflag=nocache count=0 status=none")?;
    assert_eq!(fixture.finish(fixture.precopy()?, &[])?.bytes_compared, 0);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn an_event_that_covers_a_large_file_is_reported() -> TestResult {
    let fixture = Fixture::new()?;
    let file = open(fixture.source.join("large"))?;
    file.write_all_at(b"a", 8 * MIB)?;
    let replication = fixture.precopy()?;
    file.set_len(0)?;
    file.set_len(8 * MIB + 1)?;
    let round = fixture.finish(replication, &[])?;
    assert!(
        matches!(round.fallbacks.first(), Some(Fallback::WholeFiles(..))),
        "{round:?}"
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn lost_events_are_made_up_for_and_reported() -> TestResult {
    let fixture = Fixture::new()?;
    let (file, mut aio) = (open(fixture.source.join("large"))?, AioContext::new()?);
    file.write_all_at(&noise(0, 4 * MIB), 0)?;
    let direct = open_direct(&file)?;
    fixture.shell("mkdir d; echo a > d/old")?;
    let mut replication = fixture.precopy()?;
    // While the lock is held, nothing empties the buffers.
    if let Some(instance) = &replication.sender.tracer.lock().instance {
        let mut one_cpu = rustix::thread::CpuSet::new();
        one_cpu.set(rustix::thread::sched_getcpu());
        rustix::thread::sched_setaffinity(None, &one_cpu)?;
        instance.set("buffer_size_kb", "4")?;
        (0..300).try_for_each(|page| write_by_aio(&mut aio, &direct, 1, page * 8192))?;
    }
    fixture.shell("echo b | tee d/old > d/new")?;
    replication.sender.lose_events();
    let fallbacks = Vec::from_iter(replication.sender.round(&[])?.fallbacks);
    assert!(
        matches!(
            fallbacks[..],
            [Fallback::Rescan(..), Fallback::WholeFiles(..)]
        ),
        "{fallbacks:?}"
    );
    assert_equal(&fixture.source, &fixture.replica)?;
    assert_eq!(fixture.finish(replication, &[])?.bytes_compared, 0);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_upper_directory_of_a_mounted_overlay_is_tracked() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.shell("echo a | tee written > mapped; cd ../outside; mkdir -p work lower/d; echo a | tee lower/{a,b,c} > lower/d/f")?;
    let (upper, outside) = (fixture.source.display(), fixture.outside.display());
    let options = format!("upperdir={upper},lowerdir={outside}/lower,workdir={outside}/work");
    fixture.mount("overlay", "outside/merged", &options)?;
    let merged = fixture.outside.join("merged");
    let (written, mapping) = (
        open(merged.join("written"))?,
        SharedMemory::of_file(open(merged.join("mapped"))?.into(), 0, 2)?,
    );
    let replication = fixture.precopy()?;
    written.write_all_at(b"b", 0)?;
    assert!(mapping.write(0, b"b"));
    drop(mapping);
    fixture.shell("cd ../outside/merged; echo b >> a; rm -r b d; mkdir d; mv c e")?;
    assert!(fixture.finish(replication, &[])?.fallbacks.is_empty());
    let mapping = SharedMemory::of_file(written.try_clone()?.into(), 0, 2)?;
    let open_files = [path_of(&written)];
    assert_eq!(
        fixture
            .finish(fixture.precopy()?, &open_files)?
            .inodes_compared,
        0
    );
    let layer = source_at(&fixture.source)?.upper_layer();
    let mut replication = fixture.start_with(vec![layer], &[&fixture.replica])?;
    replication.sender.round(&[])?;
    assert!(mapping.write(0, b"m"));
    fixture.finish(replication, &open_files)?;

    fixture.source = merged;
    let replication = fixture.precopy()?;
    written.write_all_at(b"c", 0)?;
    assert!(matches!(
        fixture.finish(replication, &[])?.fallbacks.first(),
        Some(Fallback::Rescan(..))
    ));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn exclusions_go_by_path_and_a_mount_can_be_a_second_tree() -> TestResult {
    let mut fixture = Fixture::new()?;
    fixture.mount("tmpfs", "source/mount", "")?;
    let mount = fixture.source.join("mount");
    assert!(
        matches!(&fixture.start()?.fail(false)[0], crate::Error::MountPoint(path) if *path == mount)
    );
    fixture.shell(
        "mkdir a b; echo a | tee a/log config > mount/f; echo b | tee b/log > ../replica/config",
    )?;
    let excluded = ["mount", "./a/log/", "config"].map(Path::new);
    let outer = excluded
        .into_iter()
        .fold(source_at(&fixture.source)?, crate::Source::exclude);
    let mut replication = fixture.start_with(
        vec![outer, source_at(&mount)?],
        &[&fixture.replica, &fixture.outside],
    )?;
    replication.sender.round(&[])?;
    fixture.shell("mv a c; mv b a; echo c > mount/g")?;
    replication.finish(&[])?;
    assert_eq!(
        Vec::from_iter(snapshot(&fixture.replica)?.into_keys()),
        ["", "a", "c", "c/log", "config"].map(Path::new)
    );
    assert_eq!(fs::read(fixture.replica.join("config"))?, b"b\n");
    assert_equal(&mount, &fixture.outside)
}
