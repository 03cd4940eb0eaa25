// SPDX-License-Identifier: GPL-2.0

use super::*;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use pmig_sys::command;
use std::process::Command;

const VOLUME: &str = "disk/engine/volume/data";

fn shell(script: &str) -> io::Result<String> {
    command::printed(&Command::new("sh").args(["-ec", script]).output()?, script)
}

/// Runs `test` in a temporary directory and mount namespace, with a volume that is filled after the script `mounts`.
fn with_volume(
    mounts: &str,
    test: impl FnOnce(&Store, &Candidate) -> io::Result<()> + Send,
) -> io::Result<()> {
    let root = tempfile::tempdir()?;
    pmig_sys::setns::aside(|| {
        unshare(CloneFlags::CLONE_NEWNS)?;
        pmig_sys::mount::set_tree_attributes(c"/", 0, libc::MS_PRIVATE)?;
        std::env::set_current_dir(&root)?;
        shell(&format!("mkdir -p state {VOLUME}; {mounts}; mkdir -p {VOLUME}; cd {VOLUME}; echo kept >file; ln file link; chown 7:8 . file"))?;
        let candidate = Candidate {
            directory: Directory::at(&root.path().join(VOLUME))?,
            role: "volume".to_owned(),
            managed_ancestors: 1,
            may_copy: true,
        };
        test(&Store::new(&root.path().join("state")), &candidate)
    })
}

#[test]
#[ignore = "needs root"]
fn a_directory_outlives_its_parent_and_comes_back() -> io::Result<()> {
    for (mounts, holder, is_copied) in [
        ("true", "state/set-aside", false),
        (
            "mount --bind disk/engine disk/engine",
            "state/set-aside",
            false,
        ),
        ("mount -t tmpfs none disk", "disk/.pmig-set-aside", false),
        (
            "mount -t tmpfs none disk/engine/volume",
            "state/set-aside",
            true,
        ),
    ] {
        with_volume(mounts, |store, volume| {
            let look = format!("cd {VOLUME}; cat file; stat -c '%n %u %g %a %h %y' . *");
            let before = shell(&look)?;
            store.add(volume, "web", "test")?;
            let entry = store.entries()?.remove(0);
            assert!(
                entry.path.ends_with(format!("{holder}/{}", entry.id)),
                "{mounts}: {entry:?}"
            );
            assert_eq!(entry.origin.exists(), is_copied, "{mounts}");
            shell(&format!(
                "find disk/engine/volume -mindepth 1 -delete; mkdir {VOLUME}; touch {VOLUME}/new"
            ))?;
            let error = store.restore(&entry, &entry.origin).expect_err("refused");
            assert_eq!(error.kind(), io::ErrorKind::DirectoryNotEmpty);
            shell(&format!("rm {VOLUME}/new"))?;
            store.restore(&entry, &entry.origin)?;
            assert_eq!(shell(&look)?, before);
            assert!(store.entries()?.is_empty() && !entry.path.exists());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_failure_leaves_the_directory_where_it_is() -> io::Result<()> {
    for (mounts, cause) in [
        ("mount -t tmpfs -o ro none state", "Read-only file system"),
        ("touch state/set-aside", "File exists"),
        (
            "mount -t tmpfs -o size=8k none state; mount -t tmpfs none disk/engine/volume",
            "of the free space",
        ),
        (
            "mount -t tmpfs none disk; install -d -m 700 -o 7 disk/.pmig-set-aside",
            "other users have access",
        ),
    ] {
        with_volume(mounts, |store, volume| {
            let error = store.add(volume, "web", "test").expect_err("refused");
            assert!(error.to_string().contains(cause), "{error}");
            assert_eq!(shell(&format!("cat {VOLUME}/file"))?, "kept\n");
            assert_eq!(store.entries()?, []);
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_directory_is_deleted_only_when_its_time_is_over() -> io::Result<()> {
    with_volume("true", |store, volume| {
        // The second is that of an agent which recovers.
        store.add(volume, "web", "test")?;
        store.add(volume, "web", "test")?;
        store.expire(Duration::from_secs(1000), |_| true)?;
        store.expire(Duration::ZERO, |_| false)?;
        assert_eq!(store.entries()?.len(), 1);
        assert_eq!(shell("cat state/set-aside/*/file")?, "kept\n");
        store.expire(Duration::ZERO, |_| true)?;
        assert_eq!(shell("ls -A state/set-aside")?, "");
        Ok(())
    })
}

#[test]
fn the_format_of_a_record_is_stable() {
    let golden = include_str!("golden-1.json").trim();
    let entry = Entry::from_json(golden.as_bytes()).expect("a record");
    assert_eq!(entry.to_json().expect("JSON"), golden);
}

#[test]
fn the_records_of_release_0_17_0_open_whole() {
    assert_eq!(
        crate::released_records::whole::<Entry>("set-aside", "json").len(),
        2
    );
}
